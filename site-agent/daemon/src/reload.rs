//! The parts of a reload that do not need an active agent.
//!
//! An agent on standby refuses what the active agent would refuse, because it may become active,
//! and because the other nodes get its file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use tierce_api::control::{Caller, PolicyView};
use tierce_api::finding::Finding;
use tierce_api::query::GetTicket;
use tierce_cluster::control::{ControlError, call_node_async};
use tierce_cluster::request::ObserveTickets;
use tierce_cluster::site_file::SiteFileDigest;
use tierce_config::{Config, GateMode, RouteConfig, TicketConfig};
use tierce_executor::protection::ProtectionAssessment;
use tierce_gate::vip::source_selection::find_preferred_sources;
use tierce_reconciler::preferred_source_finding;
use tierce_sys::task::spawn_blocking;
use tierce_ticket::entry::LossPolicy;
use tokio::time::Instant;

use crate::authority::withdraw_stale_invitations;
use crate::backend::cluster::node_process::is_ticket_in_use;
use crate::backend::{AgentRole, ReloadError, SiteBackend};
use crate::background_write::write_in_background;
use crate::limits::{SITE_FILE_CALL_TIMEOUT, STANDBY_POLICY_QUERY_TIMEOUT};
use crate::runner::LocalTicketStatus;

/// The last file that a reload has accepted in this process, and who has asked for it.
static LAST_RELOAD: Mutex<Option<(SiteFileDigest, Caller)>> = Mutex::new(None);

/// Call this before `config` comes in force. The first caller of equal files stays their author.
pub(crate) fn note_reload(config: &Config, caller: Caller) {
    let digest = config.site_file_digest();
    let mut last = LAST_RELOAD.lock().unwrap_or_else(PoisonError::into_inner);
    if last.as_ref().is_none_or(|(known, _)| *known != digest) {
        *last = Some((digest, caller));
    }
}

/// Returns `None` if the agent has started with this file, and nobody has reloaded it.
pub(crate) fn find_reloader(digest: SiteFileDigest) -> Option<Caller> {
    let last = LAST_RELOAD.lock().unwrap_or_else(PoisonError::into_inner).clone();
    last.filter(|(known, _)| *known == digest).map(|(_, caller)| caller)
}

/// Returns a finding if reloading from `old` to `new` would newly leave resources of `ticket`
/// unprotected, that is, able to keep running after the lease has ended (C5). `run` has the
/// ticket's current assessment, and whether the ticket is active at this site.
pub(crate) fn find_protection_regression(
    old: &Config,
    new: &Config,
    ticket: &TicketConfig,
    run: Option<(&ProtectionAssessment, bool)>,
) -> Option<Finding> {
    let mut planned = new.assess_protection(ticket);
    let Some((run, before)) = run.and_then(|run| Some((run, old.ticket(&ticket.name)?))) else {
        return planned.newly_unprotected_finding(&ProtectionAssessment::default());
    };
    let ((current, is_active), timing) = (run, new.timing());
    // A reload writes a policy to the ledger only if it changed in agent.toml. Otherwise the
    // ledger's policy stays in force, so assess with that one.
    if before.to_ledger_policy(&timing) == ticket.to_ledger_policy(&timing) {
        (planned.policy.mode, planned.policy.regrant) =
            (current.policy.mode, current.policy.regrant);
    }
    let in_file = planned.newly_unprotected_finding(current);
    // Also assess the new policy against the current resources, if they stay in effect. Running
    // resources keep their settings until their next start, and a cluster's resources are not
    // defined in agent.toml.
    let keeps_inventory =
        is_active || (before.resources == ticket.resources && !before.has_freeze_policy());
    planned.inventory.clone_from(&current.inventory);
    in_file.or_else(|| planned.newly_unprotected_finding(current).filter(|_| keeps_inventory))
}

/// Refuses a new gate for an address that the host sends from. A failed search refuses nothing,
/// because status repeats it.
pub(crate) async fn reject_gate_on_host_source(
    old: &Config,
    new: &Config,
) -> Result<(), ReloadError> {
    let [before, after] = [old, new].map(|config| -> BTreeSet<IpAddr> {
        let addresses = config.tickets.iter().flat_map(|ticket| &ticket.addresses);
        addresses.filter(|address| address.gate != GateMode::Off).map(|a| a.ip).collect()
    });
    if after.is_subset(&before) {
        return Ok(());
    }
    let sources = spawn_blocking(move || find_preferred_sources(&after)).await;
    match sources.into_iter().flatten().flatten().find(|ip| !before.contains(ip)) {
        Some(ip) => Err(ReloadError::AddressConflict(preferred_source_finding(ip))),
        None => Ok(()),
    }
}

/// A ticket keeps its OSPF speaker if it is starting, has an adjacency, or cannot be updated.
/// Another ticket with new settings would start a competing speaker on the interface.
pub(crate) fn reject_second_ospf_speaker(
    tickets: &[TicketConfig],
    runs: &BTreeMap<String, LocalTicketStatus>,
) -> Result<(), ReloadError> {
    for (name, run) in runs.iter().filter(|(name, _)| tickets.iter().any(|t| t.name == **name)) {
        for route in &run.route_settings {
            let RouteConfig::Ospf(current) = route else { continue };
            // The file's tables for one interface are equal, so one of them stands for all.
            let sharing = tickets.iter().filter(|other| other.name != *name).find_map(|other| {
                let ospf = other.ospf.as_deref()?;
                (ospf.interface == current.interface).then_some((&other.name, ospf))
            });
            if let Some((other, ospf)) = sharing
                && RouteConfig::Ospf(ospf.clone()).speaker_sharing_key()
                    != route.speaker_sharing_key()
            {
                return Err(ReloadError::UnsupportedChanges(vec![format!(
                    "{other} cannot get a new [ticket.ospf] on {} while {name} has the old one; \
                     move both to another site if they serve clients, then restart the agent",
                    current.interface
                )]));
            }
        }
    }
    Ok(())
}

/// Checks `new` and applies it to the backend. The agent must then use the returned configuration.
pub(crate) async fn reload_standby_config(
    backend: &dyn SiteBackend,
    old: &Config,
    new: Config,
    caller: Caller,
) -> Result<Config, ReloadError> {
    let refused = old.non_reloadable_changes(&new);
    if !refused.is_empty() {
        return Err(ReloadError::UnsupportedChanges(refused));
    }
    reject_gate_on_host_source(old, &new).await?;
    if let AgentRole::Elected(node_socket) = backend.agent_role() {
        reject_unsafe_policies(node_socket, old, &new).await?;
    }
    backend.reload_config(old, &new, &[]).await?;
    let saved = new.clone();
    write_in_background(move || withdraw_stale_invitations(&saved)).await;
    note_reload(&new, caller);
    Ok(new)
}

/// The old file's policy stands in for the ledger's if no agent is active.
async fn reject_unsafe_policies(
    node_socket: &Path,
    old: &Config,
    new: &Config,
) -> Result<(), ReloadError> {
    let protection_inputs = |config: &Config, ticket: &TicketConfig| {
        (config.assess_protection(ticket), ticket.has_freeze_policy())
    };
    let old_tickets: BTreeMap<_, _> = old.tickets.iter().map(|t| (&t.name, t)).collect();
    let mut changed = Vec::new();
    for ticket in &new.tickets {
        match old_tickets.get(&ticket.name) {
            Some(before) if protection_inputs(old, before) == protection_inputs(new, ticket) => {}
            Some(before) => changed.push((before, ticket)),
            None => reject_regression(old, new, ticket, None)?,
        }
    }
    if changed.is_empty() {
        return Ok(());
    }
    let request = ObserveTickets { tickets: Vec::new(), unless_version: None };
    let inventories = match call_node_async(node_socket, request, SITE_FILE_CALL_TIMEOUT).await {
        Ok(observation) => observation.unwrap_or_default().inventories,
        Err(ControlError::Unreachable { .. }) => BTreeMap::new(),
        Err(error) => return Err(ReloadError::Node(error)),
    };
    let (socket, deadline) = (old.control_socket(), Instant::now() + STANDBY_POLICY_QUERY_TIMEOUT);
    for (before, ticket) in changed {
        let query = GetTicket { name: ticket.name.clone() };
        let time_left = deadline.saturating_duration_since(Instant::now());
        let (ledger, is_held) = match tierce_rpc::call(&socket, query, time_left).await {
            Ok(view) => (view.policy, view.site.is_some()),
            Err(_) => (PolicyView::default(), false),
        };
        let is_in_use = is_ticket_in_use(node_socket, &ticket.name).await?;
        // A node that was off may lack a change that the ledger already has.
        let freezes = ticket.has_freeze_policy();
        if (is_in_use || is_held)
            && freezes != before.has_freeze_policy()
            && ledger.loss.is_none_or(|loss| (loss == LossPolicy::Freeze) != freezes)
        {
            return Err(ReloadError::LossPolicyChangedInUse(ticket.name.clone()));
        }
        let mut policy = old.protection_policy(before);
        policy.mode = ledger.mode.unwrap_or(policy.mode);
        policy.regrant = ledger.regrant.unwrap_or(policy.regrant);
        let resources = inventories.get(&ticket.name).into_iter().flat_map(|i| &i.resources);
        let inventory = before.build_resource_inventory(resources.cloned());
        let current = ProtectionAssessment { policy, inventory };
        reject_regression(old, new, ticket, Some((&current, is_in_use)))?;
    }
    Ok(())
}

fn reject_regression(
    old: &Config,
    new: &Config,
    ticket: &TicketConfig,
    run: Option<(&ProtectionAssessment, bool)>,
) -> Result<(), ReloadError> {
    find_protection_regression(old, new, ticket, run)
        .map_or(Ok(()), |finding| Err(ReloadError::Unprotected(finding)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_starts_no_second_ospf_speaker_on_an_interface() {
        let ticket = |name: &str, interface: &str, tag: u32| -> TicketConfig {
            let text = format!(
                "name = '{name}'\n[ospf]\ninterface = '{interface}'\ntag = {tag}\n\
                 router-id = '10.0.0.1'\nprefix = '192.0.2.10/32'"
            );
            toml::from_str(&text).unwrap()
        };
        let accepts = |new: &[TicketConfig]| {
            let route_settings = ticket("web", "eth1", 1).routes();
            let run = LocalTicketStatus { route_settings, ..Default::default() };
            reject_second_ospf_speaker(new, &BTreeMap::from([("web".to_owned(), run)])).is_ok()
        };
        assert!(!accepts(&[ticket("web", "eth1", 2), ticket("mail", "eth1", 2)]));
        assert!(accepts(&[ticket("web", "eth1", 1), ticket("mail", "eth1", 1)]));
        assert!(accepts(&[ticket("web", "eth1", 1), ticket("mail", "eth2", 2)]));
        assert!(accepts(&[ticket("web", "eth1", 2)]));
        assert!(accepts(&[ticket("mail", "eth1", 2)]));
    }
}
