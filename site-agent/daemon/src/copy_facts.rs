//! Extracts the ledger state that a copy task needs from the member.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tierce_api::control::CopyFacts;
use tierce_ticket::data::{
    CopyReport, CopyRole, DataOp, Maintenance, ReplicationState, StoreHealth,
};
use tierce_ticket::entry::{EntryPayload, Op};
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{CopyName, LogIndex, MemberName, TicketId};
use tierce_ticket::member::Member;
use tierce_ticket::registry::Ownership;
use tierce_ticket::time::ClockReadings;

use crate::shared::AgentContext;

/// Omits tickets that have no data in the ledger.
pub(crate) async fn read_copy_facts(
    shared: &AgentContext,
    tickets: Vec<String>,
) -> BTreeMap<String, CopyFacts> {
    let site = shared.member_name.clone();
    let read = shared.member.inspect(move |m, now| {
        tickets
            .into_iter()
            .filter_map(|name| copy_facts_for_ticket(m, now, &site, &name).map(|f| (name, f)))
            .collect()
    });
    read.await.unwrap_or_default()
}

/// After its start, a member applies its newest entries once a leader has confirmed them. Until
/// then, the agent must neither start a paused server nor repeat a restart.
fn replay_maintenance(member: &Member, id: TicketId, data: &mut ReplicationState) {
    let (Some(ledger), Some(registry)) = (member.ledger(), member.registry()) else { return };
    let first = LogIndex(registry.last_applied().0 + 1);
    for entry in ledger.entries_between(first, member.last_index_at_start()) {
        let EntryPayload::Batch(ops) = &entry.payload else { continue };
        for op in ops {
            let Op::Data { ticket, op } = op else { continue };
            let (copy, state) = match &**op {
                _ if *ticket != id => continue,
                DataOp::Maintain { copy, state } if *state != Maintenance::Restarting => {
                    (copy, *state)
                }
                DataOp::Restarted { copy, .. } if !data.is_paused(copy) => {
                    (copy, Maintenance::Managed)
                }
                _ => continue,
            };
            data.copies.entry(copy.clone()).or_default().maintenance = state;
        }
    }
}

/// A standby must report twice after `before`, because its first report may have been under way.
pub(crate) fn is_standby_report_stale(
    before: &ReplicationState,
    now: &ReplicationState,
    copy: &CopyName,
) -> bool {
    now.copies.get(copy).is_some_and(|record| {
        record.report.role == CopyRole::Standby
            && record.revision.wrapping_sub(before.copy_revision(copy)) < 2
    })
}

/// Returns true if the copy's agent runs, but its store has not told its role (O1). The report that
/// replaces a silent agent's has the default health.
pub(crate) fn is_store_unresponsive(report: &CopyReport) -> bool {
    report.role == CopyRole::Unknown
        && matches!(report.health, StoreHealth::Busy | StoreHealth::Unknown)
}

fn copy_facts_for_ticket(
    member: &Member,
    now: ClockReadings,
    local_site: &MemberName,
    name: &str,
) -> Option<CopyFacts> {
    let registry = member.registry()?;
    let ticket = registry.ticket_by_name(&name.parse().ok()?)?;
    let (mut data, sites) = (
        member.replication_state(now, ticket)?,
        ticket.sites_needing_copy(&registry.voting_site_names()),
    );
    replay_maintenance(member, ticket.id, &mut data);
    let alive = data
        .copies_at_sites(sites.iter().filter(|site| registry.newest_open_session(site).is_some()));
    let has_position: Vec<bool> =
        data.copies.values().map(|c| c.report.position.is_some()).collect();
    let is_moving = matches!(ticket.ownership, Ownership::Held { handover: Some(_), .. });
    // The primary waits for these reports (O5). At the target, each would trigger the next.
    let target = data.preparing_move_to.as_ref().filter(|to| *to != local_site);
    let target_revisions: Vec<u64> =
        data.copies_at_sites(target).iter().map(|copy| data.copy_revision(copy)).collect();
    let mut hasher = DefaultHasher::new();
    (
        ticket.holder(),
        is_moving,
        &alive,
        has_position,
        data.copies.values().map(|copy| copy.maintenance).collect::<Vec<_>>(),
        data.latest_fork(),
        data.primary_demoted,
        (&data.preparing_move_to, target_revisions),
        &data.disputes,
        member.leader(),
    )
        .hash(&mut hasher);
    Some(CopyFacts {
        applied_index: registry.last_applied().0,
        session: member.holder().and_then(Holder::session).unwrap_or_default(),
        copies: data.copies_at_sites(&sites),
        live_copies: alive,
        is_moving,
        lease: registry.configuration().timing.promise,
        state_hash: hasher.finish(),
        data,
    })
}
