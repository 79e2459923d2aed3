//! Reloads agent.toml, and writes its tickets and lease timing to the ledger.
//!
//! Only the site whose name sorts first creates the configured tickets that the ledger lacks, so
//! that sites with different configurations do not overwrite each other in turn. If a ticket's
//! configured policy differs from the ledger's, that site only raises an alarm. The ledger's policy
//! applies until a command or a reload changes it.
//!
//! The configured lease timing is written to the ledger once all sites have the same configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tierce_api::control::Caller;
use tierce_config::{Config, TicketConfig};
use tierce_link::Tenant;
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_ticket::command::{Command, CommandOutcome, RefusalCode};
use tierce_ticket::entry::TicketPolicy;
use tierce_ticket::ids::{MemberName, TicketName};
use tierce_ticket::member::{Input, Member, MemberSettings, Participation};
use tierce_ticket::registry::Registry;
use tierce_ticket::timing::Timing;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Agent;
use super::config_loader::{find_unreachable_member, load_config};
use super::standby_routes::{has_standby_route, refresh_remote_prefixes};
use super::startup::peer_addresses;
use crate::authority::parse_tenant;
use crate::backend::ReloadError;
use crate::background_write::write_in_background;
use crate::duplicates::reject_new_duplicates;
use crate::endpoint_report::{find_address_conflicts, find_more_specific_standby};
use crate::lending::{bind_api, lender_options};
use crate::limits::{CERTIFICATE_RELOAD_WAIT, MAX_LEDGER_COMMANDS_IN_FLIGHT};
use crate::reload::{
    find_protection_regression, note_reload, reject_gate_on_host_source, reject_second_ospf_speaker,
};
use crate::report::build_redactor;
use crate::routes::find_unusable_new_routes;
use crate::runner::{LocalTicketStatus, RunPhase};
use crate::shared::AgentContext;

/// Settings of the configuration file that are missing or different in the ledger.
struct ConfigDiff {
    missing_tickets: Vec<(TicketName, TicketPolicy)>,
    mismatched_policies: Vec<TicketName>,
    /// Policies that differ only because their stop budget follows the lease times.
    outdated_stop_budgets: Vec<(TicketName, TicketPolicy)>,
    ledger_timing: Timing,
    /// Set only if all sites are configured with this timing and the ledger has another.
    new_timing: Option<Timing>,
}

/// Returns the ledger's lease times, with the file's stop budget if that is shorter. A running
/// service keeps its budget, which must already fit when the file's shorter lease takes effect.
pub(super) fn runner_timing(ledger: Timing, config: &Config) -> Timing {
    Timing { stop_budget: ledger.stop_budget.min(config.timing().stop_budget), ..ledger }
}

fn diff_tickets(
    registry: &Registry,
    configured: Vec<(TicketName, TicketPolicy)>,
    ledger_timing: Timing,
    file_timing: &Timing,
) -> ConfigDiff {
    let mut diff = ConfigDiff {
        missing_tickets: Vec::new(),
        mismatched_policies: Vec::new(),
        outdated_stop_budgets: Vec::new(),
        ledger_timing,
        new_timing: None,
    };
    for (name, policy) in configured {
        let follows_timing = |current: &TicketPolicy| {
            let stop_budget = ledger_timing.stop_budget;
            policy.stop_budget == file_timing.stop_budget
                && *current == TicketPolicy { stop_budget, ..policy.clone() }
        };
        match registry.ticket_by_name(&name) {
            None => diff.missing_tickets.push((name, policy)),
            Some(t) if t.policy == policy => {}
            Some(t) if follows_timing(&t.policy) => diff.outdated_stop_budgets.push((name, policy)),
            Some(_) => diff.mismatched_policies.push(name),
        }
    }
    diff
}

impl Agent {
    /// Writes missing tickets and new lease timing from agent.toml to the ledger, in the
    /// background. Has an effect only at the site whose name sorts first.
    pub(super) fn sync_config_to_ledger(&mut self) {
        if self.is_config_sync_running.swap(true, Ordering::AcqRel) {
            return;
        }
        self.is_config_sync_due = false;
        let (shared, syncing) = (self.shared.clone(), self.is_config_sync_running.clone());
        let (reported, needs_retry) =
            (self.reported_policy_mismatches.clone(), self.needs_config_sync_retry.clone());
        tokio::spawn(async move {
            if let Some(diff) = diff_against_ledger(&shared).await {
                for name in &diff.mismatched_policies {
                    let is_new = reported
                        .lock()
                        .unwrap_or_else(std::sync::PoisonError::into_inner)
                        .insert(name.to_string());
                    if is_new {
                        shared.raise_alarm(format!(
                            "the policy of {name} in the ledger differs from this site's file; \
                             reload after a change, or {}",
                            Tierce::TicketsSet(&name)
                        ));
                    }
                }
                let timing_settled = match diff.new_timing {
                    Some(timing) if needs_two_steps(&diff.ledger_timing, &timing) => {
                        lengthen_timing(&shared, diff.ledger_timing, timing).await
                    }
                    Some(timing) => {
                        commit_timing(&shared, timing).await
                            && commit_policies(&shared, diff.outdated_stop_budgets).await
                    }
                    None => true,
                };
                if !commit_policies(&shared, diff.missing_tickets).await || !timing_settled {
                    needs_retry.store(true, Ordering::Release);
                }
            }
            syncing.store(false, Ordering::Release);
        });
    }

    /// Reloads, and enters what has changed into the audit trail. `site_file` is another node's
    /// file, which then takes the place of the file on disk.
    pub(super) async fn reload_and_record(
        &mut self,
        caller: Caller,
        site_file: Option<Config>,
    ) -> Result<String, ReloadError> {
        let old = self.shared.config();
        let record = crate::trail::reload_record(caller.clone(), site_file.as_ref());
        let reserved = self.shared.state().claim_overrides.reserved.clone();
        let result = self.reload_config(caller, site_file).await;
        if Arc::ptr_eq(&old, &self.shared.config()) {
            self.shared.state().claim_overrides.reserved = reserved;
        }
        self.claim_snapshot = None;
        self.tickets_with_addresses =
            super::addresses::tickets_with_addresses(&self.shared.config());
        self.release_closed_endpoints();
        crate::trail::record_reload(&self.shared, old, record);
        result
    }

    /// Applies the configuration file and returns a summary for the operator.
    async fn reload_config(
        &mut self,
        caller: Caller,
        site_file: Option<Config>,
    ) -> Result<String, ReloadError> {
        let (new, route_backends) =
            self.renew_while(load_config(self.shared.config_path.clone(), site_file)).await?;
        let old = self.shared.config();
        let mut refused = old.non_reloadable_changes(&new);
        refused.extend(find_unsafe_member_change(&self.shared, &old, &new).await?);
        // After an earlier reload, the old file no longer tells which socket is bound.
        if refused.is_empty()
            && let Some(socket) = self.shared.host.link().local_addr()
            && let Some(member) =
                self.renew_while(find_unreachable_member(&old, &new, socket)).await
        {
            refused.push(format!("{member} cannot be reached from {socket}; restart the agent"));
        }
        refused.extend(self.renew_while(Box::pin(find_unusable_new_routes(&old, &new))).await);
        refused.extend(self.renew_while(Box::pin(reject_new_duplicates(&old, &new))).await.err());
        if !refused.is_empty() {
            return Err(ReloadError::UnsupportedChanges(refused));
        }
        self.renew_while(reject_gate_on_host_source(&old, &new)).await?;
        let tenant = parse_tenant(&new)?;
        let lender = self.shared.runner.lender().clone();
        let api_error = |error| ReloadError::UnsupportedChanges(vec![format!("api: {error}")]);
        let api_listener =
            if lender.is_started() { None } else { bind_api(&new).map_err(api_error)? };
        let runs = self.shared.runner.view().await.tickets;
        let is_removed = |(name, run): &(&String, &LocalTicketStatus)| {
            run.is_active() && new.ticket(name).is_none()
        };
        if let Some((name, _)) = runs.iter().find(is_removed) {
            return Err(ReloadError::RunningTicketRemoved(name.clone()));
        }
        reject_second_ospf_speaker(&new.tickets, &runs)?;
        self.reserve_routes_in_force(&runs);
        for (resource, name) in old.resources_moved_between_tickets(&new) {
            let ticket = name.parse().ok();
            let may_run = self.shared.member.inspect(move |member, _| {
                let ticket =
                    member.registry().and_then(|registry| registry.ticket_by_name(&ticket?));
                ticket
                    .is_some_and(|t| t.holder().is_some() || t.unmet_regrant_condition().is_some())
            });
            if may_run.await != Some(false)
                || runs.get(&name).is_some_and(LocalTicketStatus::is_active)
            {
                return Err(ReloadError::ResourceReassigned { resource, ticket: name });
            }
        }
        if let Some(name) = self.shared.find_held_ticket_with_changed_lending(&old, &new).await {
            return Err(ReloadError::LendingChanged(name));
        }
        reject_new_endpoint_conflict(&self.shared, new.clone()).await?;
        // Another site may have changed its prefixes a moment ago.
        refresh_remote_prefixes(&self.shared, has_standby_route(&old))
            .await
            .ok_or(ReloadError::MemberBusy)?;
        self.reject_unsafe_freeze_changes(&new, &runs).await?;
        let regression = |t: &TicketConfig| {
            let run = runs.get(&t.name).map(|run| (&run.protection_assessment, run.is_active()));
            find_protection_regression(&old, &new, t, run)
        };
        if let Some(finding) = new.tickets.iter().find_map(regression) {
            return Err(ReloadError::Unprotected(finding));
        }
        Box::pin(self.claim_addresses_for_reload(&new, &runs)).await?;
        let active = runs.iter().filter(|(_, run)| run.is_active());
        let active: Vec<_> = active.map(|(name, _)| name.clone()).collect();
        let shared = self.shared.clone();
        self.renew_while(shared.runner.backend().reload_config(&old, &new, &active)).await?;
        if let Some(listener) = api_listener {
            lender_options(&new, &shared.member, self.lease_timing, self.previous_lease_end)
                .and_then(|options| lender.start(listener, options))
                .map_err(api_error)?;
        }
        let sent = self
            .shared
            .member
            .try_send_core_input(Input::ConfigReloaded(new.shared_settings_digest()));
        sent.map_err(|_| ReloadError::MemberBusy)?;
        let mut messages = Vec::new();
        super::startup::avoid_service_addresses(&self.shared.host, &new);
        if peer_addresses(&old) != peer_addresses(&new) {
            let sent = self.shared.member.set_peer_addresses(peer_addresses(&new));
            sent.map_err(|_| ReloadError::AddressesNotApplied)?;
            let next = remedy!(
                "for a new member, or if you cannot change the file of some site: {}",
                Tierce::SitesAdmit(&"NAME")
            );
            let old_peers = peer_addresses(&old);
            if peer_addresses(&new).iter().any(|peer| !old_peers.contains(peer)) {
                messages.push(format!("this site uses the new addresses; {next}"));
            }
        }
        self.shared.runner.preload_route_backends(route_backends);
        self.shared.runner.reconfigure(new.tickets.clone(), runner_timing(self.lease_timing, &new));
        // Wait until the runner has applied the new settings. The runner gives commands priority
        // over a reconfiguration, so a later start could otherwise use the old settings.
        let runs = self.shared.runner.view().await.tickets;
        // A ticket that had nothing to run here has no id in the runner yet.
        self.shared.state().has_unsent_ticket_names = true;
        self.schedule_runner_sync();
        self.freeze_policy_tickets = new.tickets_with_freeze_policy();
        let pending = tickets_with_old_settings(&runs);
        let endpoint_error = runs.into_values().find_map(|run| run.endpoint_reload_error);
        messages.extend(describe_ticket_changes(&old, &new, &pending));
        let before = old.ticket_policies();
        let mut policies = new.ticket_policies();
        policies.retain(|p| before.iter().any(|b| b.0 == p.0) && !before.contains(p));
        if !policies.is_empty() {
            let names: Vec<&str> = policies.iter().map(|(n, _)| n.as_str()).collect();
            messages
                .push(format!("the policy of {} is being written to the ledger", names.join(", ")));
        }
        if old.shared_settings_digest() != new.shared_settings_digest() {
            messages.push("the other sites' files must match: reload them too".to_owned());
        }
        self.retry_blocked_tickets(|_, _| true);
        if let Err(e) = new.save_reloaded_runtime_copy(&pending) {
            tracing::warn!("cannot save the active configuration: {e}");
            messages.push(format!("the guard's copy of the file is not up to date: {e}"));
        }
        self.tickets_with_old_settings = pending;
        let saved = new.clone();
        write_in_background(move || {
            crate::authority::withdraw_stale_invitations(&saved);
            if let Err(e) = saved.save_boot_copy() {
                tracing::warn!("cannot save the configuration for the next boot: {e}");
            }
        })
        .await;
        self.redactor = Arc::new(build_redactor(&new));
        note_reload(&new, caller);
        self.shared.set_config(new);
        crate::alerts::configure_hooks(&self.shared);
        self.load_fence_devices();
        self.reported_policy_mismatches
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clear();
        self.send_readiness_to_member();
        self.is_config_sync_due = true;
        tokio::spawn(async move {
            if !commit_policies(&shared, policies).await {
                shared.raise_alarm(format!(
                    "the ledger has not confirmed the policies of the reloaded file; once \
                     this site has a majority: {}",
                    Verb::TicketsSet
                ));
            }
        });
        // This comes last, because other events see the configuration while it waits.
        messages.push(self.reload_certificate(&tenant).await);
        match endpoint_error {
            Some(reason) => Err(ReloadError::EndpointsNotApplied(reason)),
            None => Ok(format!("the configuration was reloaded; {}", messages.join("; "))),
        }
    }

    /// Removes retired addresses and routes from the guard's copy of the file. An emergency stop
    /// would otherwise take down an address that may have a new owner.
    pub(super) async fn refresh_runtime_copy(&mut self) {
        if self.tickets_with_old_settings.is_empty() {
            return;
        }
        let pending = tickets_with_old_settings(&self.shared.runner.view().await.tickets);
        if pending != self.tickets_with_old_settings {
            if let Err(e) = self.shared.config().save_reloaded_runtime_copy(&pending) {
                tracing::warn!("cannot save the active configuration: {e}");
            }
            self.tickets_with_old_settings = pending;
            self.release_closed_endpoints();
        }
    }

    /// Returns the outcome for the operator. A slow read goes on in the background.
    async fn reload_certificate(&mut self, tenant: &Tenant) -> String {
        let shared = self.shared.clone();
        // A device that hangs blocks reads too.
        let is_disk_stalled = shared.state().is_disk_stalled;
        let wait = if is_disk_stalled { Duration::ZERO } else { CERTIFICATE_RELOAD_WAIT };
        let reading = timeout(wait, shared.host.link().reload_tenant_async(tenant));
        match self.renew_while(reading).await {
            Ok(Ok(_)) => "the certificate was reloaded".to_owned(),
            Ok(Err(e)) => format!("the certificate was not reloaded: {e}"),
            Err(_) => "the certificate is not reloaded yet: the disk is slow".to_owned(),
        }
    }
}

/// The file only says whom this site dials, and the ledger says who votes. So the file may gain a
/// member at any time, but must not lose one that the ledger still has.
async fn find_unsafe_member_change(
    shared: &AgentContext,
    old: &Config,
    new: &Config,
) -> Result<Option<String>, ReloadError> {
    let names = |config: &Config| -> BTreeSet<MemberName> {
        config.founding_plan().members.into_iter().map(|member| member.name).collect()
    };
    let (old, new) = (names(old), names(new));
    if old == new {
        return Ok(None);
    }
    let check = shared.member.inspect(move |member, _| {
        let Some(ledger) = member.ledger() else {
            return Some(
                "this site has no cluster yet; restart the agent to change members".into(),
            );
        };
        let is_member = |name: &&MemberName| ledger.configuration().0.member_id(name).is_some();
        let name = old.difference(&new).find(is_member)?;
        Some(format!("{name} is still a member; first: {}", Tierce::SitesRemove(name)))
    });
    check.await.ok_or(ReloadError::MemberBusy)
}

/// Ignores the conflicts that exist already, so that a reload can resolve them one by one.
async fn reject_new_endpoint_conflict(
    shared: &AgentContext,
    new: Config,
) -> Result<(), ReloadError> {
    let old = shared.config();
    let conflict = shared.member.inspect(move |member, _| {
        let registry = member.registry()?;
        if let Some(reason) = find_more_specific_standby(registry, &new) {
            return Some(ReloadError::UnsupportedChanges(vec![reason]));
        }
        let known = find_address_conflicts(registry, &old);
        let mut conflicts = find_address_conflicts(registry, &new).into_iter();
        conflicts.find(|finding| !known.contains(finding)).map(ReloadError::AddressConflict)
    });
    conflict.await.ok_or(ReloadError::MemberBusy)?.map_or(Ok(()), Err)
}

fn describe_ticket_changes(old: &Config, new: &Config, pending: &[String]) -> Vec<String> {
    let mut messages = Vec::new();
    let (kept, removed): (Vec<_>, Vec<_>) =
        old.changed_tickets(new).into_iter().partition(|name| new.ticket(name).is_some());
    if !removed.is_empty() {
        messages.push(format!("this site no longer has settings for {}", removed.join(", ")));
    }
    let (applied, changed): (Vec<_>, Vec<_>) = kept
        .into_iter()
        .partition(|name| old.differs_only_in_live_settings(new, name) && !pending.contains(name));
    if !applied.is_empty() {
        let names = applied.join(", ");
        messages.push(format!(
            "the addresses, routes, names, probes and handlers of {names} are in force"
        ));
    }
    if !changed.is_empty() {
        messages.push(format!("settings of {} apply at their next start", changed.join(", ")));
    }
    messages
}

/// Returns the tickets whose endpoints may still be open with the settings from before a reload.
fn tickets_with_old_settings(runs: &BTreeMap<String, LocalTicketStatus>) -> Vec<String> {
    let may_be_open = |run: &LocalTicketStatus| run.is_active() || run.phase == RunPhase::Failed;
    let pending = runs.iter().filter(|(_, run)| run.has_pending_settings && may_be_open(run));
    pending.map(|(name, _)| name.clone()).collect()
}

/// Compares agent.toml with the ledger. Only the site whose name sorts first writes the
/// differences, so every other site gets `None`. The result is also `None` without a majority.
async fn diff_against_ledger(shared: &Arc<AgentContext>) -> Option<ConfigDiff> {
    let (config, local_site) = (shared.config(), shared.member_name.clone());
    let (configured, timing) = (config.ticket_policies(), config.timing());
    let is_responsible = shared.member.inspect(move |member, _| {
        let first = member
            .registry()
            .is_some_and(|registry| registry.voting_site_names().first() == Some(&local_site));
        first && *member.participation() == Participation::Active && member.leader().is_some()
    });
    if is_responsible.await != Some(true) {
        return None;
    }
    // Bring the local registry up to date first. A stale one could lack existing tickets, and
    // creating those again would reset their policies.
    if !matches!(shared.member.execute_command(Command::Read).await, CommandOutcome::Done { .. }) {
        return None;
    }
    let digest = config.shared_settings_digest();
    let compared = shared.member.inspect(move |member, _| {
        let registry = member.registry()?;
        let ledger_timing = member.ledger()?.configuration().0.timing;
        let diff = diff_tickets(registry, configured, ledger_timing, &timing);
        let timing = Some(timing).filter(|timing| {
            *timing != ledger_timing && all_site_configs_match(member, registry, digest)
        });
        Some(ConfigDiff { new_timing: timing, ..diff })
    });
    compared.await.flatten()
}

/// Returns true if all sites have announced `digest`. A site whose digest is unknown counts as a
/// mismatch.
///
/// `digest` must be that of the configuration which the caller would write to the ledger. A reload
/// announces the new digest while other tasks still have the old configuration.
pub(super) fn all_site_configs_match(
    member: &Member,
    registry: &Registry,
    digest: [u8; 16],
) -> bool {
    let MemberSettings { name, config_digest, .. } = member.settings();
    let same =
        |site: &MemberName| member.peer_hello(site).is_some_and(|h| h.config_digest == digest);
    *config_digest == digest
        && registry.voting_site_names().iter().all(|site| site == name || same(site))
}

/// Also holds between the steps, because the ledger does not say whether anybody has waited.
fn needs_two_steps(current: &Timing, target: &Timing) -> bool {
    let stop_window = |timing: &Timing| timing.stop_budget + timing.watchdog_with_drift();
    match target.promise.cmp(&current.promise) {
        std::cmp::Ordering::Equal => stop_window(target) > stop_window(current),
        order => order.is_gt(),
    }
}

/// Longer margins would not fit into the current leases, and would stop the services. So the
/// promise grows first, and the rest follows a lease later. Returns false if a retry is needed.
async fn lengthen_timing(shared: &Arc<AgentContext>, current: Timing, target: Timing) -> bool {
    let interim = Timing { promise: target.promise, ..current };
    if interim != current && !commit_timing(shared, interim).await {
        return false;
    }
    tokio::time::sleep(current.promise).await;
    let Some(diff) = diff_against_ledger(shared).await else { return false };
    (diff.ledger_timing, diff.new_timing) == (interim, Some(target))
        && commit_timing(shared, target).await
        && commit_policies(shared, diff.outdated_stop_budgets).await
}

/// Returns false if the caller should retry. If the ledger refuses the timing as unsafe, a retry
/// cannot help, so this raises an alarm and returns true.
async fn commit_timing(shared: &Arc<AgentContext>, timing: Timing) -> bool {
    match shared.member.execute_command(Command::SetTiming(timing)).await {
        CommandOutcome::Done { .. } => {
            tracing::info!(
                promise_ms = timing.promise.as_millis() as u64,
                "new lease timing applied"
            );
            true
        }
        CommandOutcome::Refused(refusal) if refusal.code == RefusalCode::Unsafe => {
            shared.raise_alarm(format!("the lease times of the files are not in force: {refusal}"));
            true
        }
        outcome => {
            tracing::info!(reason = %outcome, "new lease timing not applied yet; will retry");
            false
        }
    }
}

/// Commits with bounded concurrency. Returns false if a retry is needed, because there was no
/// quorum or an outcome is unknown.
async fn commit_policies(
    shared: &Arc<AgentContext>,
    policies: Vec<(TicketName, TicketPolicy)>,
) -> bool {
    let (mut in_flight, mut all_settled) = (JoinSet::new(), true);
    for (name, policy) in policies {
        while in_flight.len() >= MAX_LEDGER_COMMANDS_IN_FLIGHT {
            all_settled &= matches!(in_flight.join_next().await, Some(Ok(true)));
        }
        let shared = shared.clone();
        in_flight.spawn(async move {
            let command = Command::SetTicket { name: name.clone(), policy };
            match shared.member.execute_command(command).await {
                CommandOutcome::Done { .. } => tracing::debug!(ticket = %name, "ticket configured"),
                CommandOutcome::Refused(refusal) if refusal.code == RefusalCode::NoQuorum => {
                    return false;
                }
                CommandOutcome::Refused(refusal) => {
                    shared.raise_alarm(format!("ticket {name} was not set: {refusal}"));
                }
                CommandOutcome::Unknown { reason } => {
                    tracing::info!(
                        ticket = %name,
                        reason = reason,
                        "ticket not configured yet; will retry"
                    );
                    return false;
                }
            }
            true
        });
    }
    while let Some(result) = in_flight.join_next().await {
        all_settled &= matches!(result, Ok(true));
    }
    all_settled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_lengthening_waits_again() {
        use tierce_ticket::timing::Profile;

        let (short, long) = (Profile::Lan.timing(), Profile::Wan.timing());
        assert!(needs_two_steps(&short, &long));
        assert!(needs_two_steps(&Timing { promise: long.promise, ..short }, &long));
        assert!(!needs_two_steps(&long, &short));
    }
}
