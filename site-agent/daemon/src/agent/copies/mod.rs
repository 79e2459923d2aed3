//! Manages this site's copies of the tickets' data (rules D1 to D10 in
//! docs/explanation/protocol.md).
//!
//! - This module writes the configured `max-loss` and list of copies to the ledger.
//! - `task` manages one copy, by executing the steps that `CopyManager` chooses.
//! - `host` gives a task access to the ledger and to the state of the local service.
//! - `node` runs the tasks on each node of a multi-node site.
//! - `progress` computes the log offsets by which a primary bounds the data loss.
//! - `drain` delays the release of a ticket until the next holder has all the data.
//! - `shutdown` prepares the primaries' handover before the agent stops.

mod drain;
mod host;
pub(super) mod node;
mod progress;
mod shutdown;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::data::{CopyReport, CopyRole, DataOp, MaxLoss, ProgressStamp};
use tierce_ticket::ids::{CopyName, TicketId};
use tierce_ticket::member::Member;
use tierce_ticket::registry::Registry;
use tokio::time::sleep;

pub(super) use drain::release_after_catch_up;
use host::CopyHost;
pub(super) use shutdown::spawn_shutdown_preparations;

use super::config_sync::all_site_configs_match;
use super::start_failure::try_hand_over;
use crate::backend::AgentRole;
use crate::copy_facts::is_store_unresponsive;
use crate::data::driver::CopyTasks;
use crate::limits::{
    COPY_FAST_POLL_INTERVAL, HOUSEKEEPING_INTERVAL, NODE_HEARTBEAT_TIMEOUT,
    STUCK_PRIMARY_SITE_GRACE,
};
use crate::shared::AgentContext;
use tierce_handover::HandoverCause;

/// Writes the configured data settings to the ledger, and either starts the copy tasks (on a single
/// machine) or reports lost nodes (at a multi-node site). Runs until the member has ended.
pub(super) async fn supervise_copies(shared: Arc<AgentContext>) {
    // The log index at which the ledger matched the configuration. It lets most iterations skip the
    // comparison.
    let mut synced_index = None;
    let mut stuck_since = BTreeMap::new();
    let (mut config, started_at) = (shared.config(), Instant::now());
    let mut digest = config.shared_settings_digest();
    loop {
        if !Arc::ptr_eq(&config, &shared.config()) {
            (config, synced_index) = (shared.config(), None);
            digest = config.shared_settings_digest();
        }
        let with_data =
            config.tickets.iter().filter_map(|ticket| Some((&ticket.name, ticket.data.as_ref()?)));
        let configured: DataConfigByTicket = with_data
            .map(|(name, data)| {
                let copies = data.copies_at_site(&config, &config.site);
                (name.clone(), SiteDataConfig { max_loss: data.max_loss(), copies })
            })
            .collect();
        let backend = shared.runner.backend();
        if !backend.is_clustered() {
            spawn_copy_tasks(&CopyHost::Standalone(shared.clone()), shared.runner.copy_tasks());
        } else if let AgentRole::Elected(socket) = backend.agent_role()
            && !configured.is_empty()
        {
            mark_lost_node_copies_unknown(
                &shared,
                node::query_ring_members(socket).await,
                started_at,
            )
            .await;
        }
        if !configured.is_empty() {
            hand_over_stuck_primaries(&shared, &mut stuck_since).await;
        }
        let read = shared.member.inspect(move |member, _| {
            let applied = member.registry()?.last_applied();
            let changes = if synced_index == Some(applied) {
                Vec::new()
            } else {
                commands_to_sync_data_config(member, &configured)
            };
            let configs_match = all_site_configs_match(member, member.registry()?, digest);
            Some((
                changes.is_empty().then_some(applied),
                if configs_match { changes } else { Vec::new() },
            ))
        });
        let Some(found) = read.await else { return };
        let changes;
        (synced_index, changes) = found.unwrap_or_default();
        let mut any_committed = false;
        for command in changes {
            let outcome = shared.member.execute_command(command).await;
            tracing::info!(%outcome, "submitted the configured replication settings");
            any_committed |= matches!(outcome, CommandOutcome::Done { .. });
        }
        sleep(if any_committed { COPY_FAST_POLL_INTERVAL } else { HOUSEKEEPING_INTERVAL }).await;
    }
}

/// Moves each ticket whose primary is stuck at this site, if another copy may take over (O2).
/// The site's other nodes come first.
async fn hand_over_stuck_primaries(
    shared: &Arc<AgentContext>,
    stuck_since: &mut BTreeMap<TicketId, Instant>,
) {
    let read = shared.member.inspect(|member, _| {
        let stuck = member.registry()?.tickets().filter_map(|ticket| {
            let grant = ticket.holder().filter(|grant| *grant.site == member.settings().name)?;
            let data = ticket.data.as_ref().filter(|data| data.primary_stuck)?;
            let primary = &data.latest_fork()?.copy;
            let has_sibling = data.copies.keys().any(|copy| data.can_replace_stuck_primary(copy));
            (primary.is_at_site(grant.site) && !data.is_paused(primary)).then_some((
                ticket.id,
                grant.term,
                has_sibling,
            ))
        });
        Some(stuck.collect::<Vec<_>>())
    });
    let stuck = read.await.flatten().unwrap_or_default();
    stuck_since.retain(|id, _| stuck.iter().any(|(ticket, ..)| ticket == id));
    for (ticket, term, has_sibling) in stuck {
        let since = stuck_since.entry(ticket).or_insert_with(Instant::now);
        if has_sibling && since.elapsed() < STUCK_PRIMARY_SITE_GRACE {
            continue;
        }
        let reason = "its storage or its server finishes no writes".to_owned();
        try_hand_over(shared.clone(), ticket, term, HandoverCause::StoreStuck, reason, None).await;
    }
}

/// The data settings of one ticket that this site writes to the ledger.
struct SiteDataConfig {
    max_loss: MaxLoss,
    copies: Vec<CopyName>,
}

type DataConfigByTicket = BTreeMap<String, SiteDataConfig>;

/// Starts a task for each copy on this machine that has none.
fn spawn_copy_tasks(host: &CopyHost, copies: &CopyTasks) {
    let config = host.config();
    for ticket in &config.tickets {
        if let Some(local_copy) =
            ticket.data.as_ref().and_then(|data| data.local_copy_name(&config))
            && let Some(requests) = copies.register(&ticket.name)
        {
            tokio::spawn(task::run(host.clone(), ticket.name.clone(), local_copy, requests));
        }
    }
}

/// Reports the copies of lost nodes as unknown. The site's session outlives a node, so the ledger
/// would not notice the loss otherwise.
async fn mark_lost_node_copies_unknown(
    shared: &AgentContext,
    members: Option<Vec<String>>,
    started_at: Instant,
) {
    let (config, last_contact) = (shared.config(), shared.state().node_last_seen.clone());
    let timeout = NODE_HEARTBEAT_TIMEOUT.max(config.max_node_failover_time());
    let silent = config.local_site_nodes().iter().map(|node| node.name.clone()).filter(|node| {
        members.as_ref().is_some_and(|members| !members.contains(node))
            || last_contact.get(node).unwrap_or(&started_at).elapsed() >= timeout
    });
    let silent: BTreeSet<String> = silent.collect();
    let read = shared.member.inspect(move |member, _| {
        let (local_site, session) = (&member.settings().name, member.holder()?.session()?);
        let mut commands = Vec::new();
        for (ticket, data) in
            member.registry()?.tickets().filter_map(|ticket| Some((ticket, ticket.data.as_ref()?)))
        {
            for (name, copy) in data.copies.iter().filter(|(name, _)| name.is_at_site(local_site)) {
                let is_silent = name.node().is_some_and(|node| silent.contains(node));
                let is_outdated =
                    copy.report.role != CopyRole::Unknown || is_store_unresponsive(&copy.report);
                if is_silent && is_outdated {
                    let report = CopyReport { session, ..CopyReport::default() };
                    let op = DataOp::Report {
                        copy: name.clone(),
                        revision: copy.revision,
                        report: Box::new(report),
                        stamp: ProgressStamp::default(),
                    };
                    commands.push(Command::Data { name: ticket.name.clone(), op: Box::new(op) });
                }
            }
        }
        Some(commands)
    });
    for command in read.await.flatten().unwrap_or_default() {
        shared.member.execute_command(command).await;
    }
}

/// Returns the commands that make the ledger's data settings match the configuration.
fn commands_to_sync_data_config(member: &Member, configured: &DataConfigByTicket) -> Vec<Command> {
    let site = &member.settings().name;
    let change = member.registry().into_iter().flat_map(Registry::tickets).filter_map(|ticket| {
        let op = match (ticket.data.as_deref(), configured.get(ticket.name.as_str())) {
            (None, None) => return None,
            (Some(data), Some(SiteDataConfig { max_loss, copies }))
                if data.max_loss == *max_loss =>
            {
                // Keep the primary's copy declared, even if this node's configuration has dropped
                // it. The primary's own node rejects such a configuration and continues to serve.
                let known = data.copies_at_sites([site]);
                let primary =
                    data.latest_fork().map(|head| &head.copy).filter(|_| !data.primary_demoted);
                let kept = primary.filter(|copy| copy.node().is_some() && known.contains(copy));
                let copies: BTreeSet<_> = copies.iter().chain(kept).cloned().collect();
                let copies = Vec::from_iter(copies);
                let same = known == copies || copies.is_empty() && known == [site.into()];
                (!same).then(|| DataOp::DeclareCopies { site: site.clone(), copies })?
            }
            (_, configured) => {
                DataOp::Configure { max_loss: configured.map(|settings| settings.max_loss) }
            }
        };
        Some(Command::Data { name: ticket.name.clone(), op: Box::new(op) })
    });
    change.collect()
}
