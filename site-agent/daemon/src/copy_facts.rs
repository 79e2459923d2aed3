//! Extracts the ledger state that a copy task needs from the member.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use tierce_api::control::CopyFacts;
use tierce_ticket::holder::Holder;
use tierce_ticket::member::Member;
use tierce_ticket::registry::Ownership;

use crate::shared::AgentContext;

/// Omits tickets that have no data in the ledger.
pub(crate) async fn read_copy_facts(
    shared: &AgentContext,
    tickets: Vec<String>,
) -> BTreeMap<String, CopyFacts> {
    let read = shared.member.inspect(move |m, _| {
        tickets
            .into_iter()
            .filter_map(|name| copy_facts_for_ticket(m, &name).map(|f| (name, f)))
            .collect()
    });
    read.await.unwrap_or_default()
}

fn copy_facts_for_ticket(member: &Member, name: &str) -> Option<CopyFacts> {
    let registry = member.registry()?;
    let ticket = registry.ticket_by_name(&name.parse().ok()?)?;
    let (data, sites) =
        (ticket.data.as_deref()?, ticket.sites_needing_copy(&registry.voting_site_names()));
    let alive = data
        .copies_at_sites(sites.iter().filter(|site| registry.newest_open_session(site).is_some()));
    let has_position: Vec<bool> =
        data.copies.values().map(|c| c.report.position.is_some()).collect();
    let is_moving = matches!(ticket.ownership, Ownership::Held { handover: Some(_), .. });
    let mut hasher = DefaultHasher::new();
    (
        ticket.holder(),
        is_moving,
        &alive,
        has_position,
        data.latest_fork(),
        data.primary_demoted,
        member.leader(),
    )
        .hash(&mut hasher);
    Some(CopyFacts {
        applied_index: registry.last_applied().0,
        data: data.clone(),
        session: member.holder().and_then(Holder::session).unwrap_or_default(),
        copies: data.copies_at_sites(&sites),
        live_copies: alive,
        is_moving,
        lease: registry.configuration().timing.promise,
        state_hash: hasher.finish(),
    })
}
