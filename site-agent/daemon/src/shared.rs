//! The state that the main loop, the control socket and the metrics share.
//!
//! The main loop writes most of the state. The other tasks mainly read it and wait for changes.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tierce_api::control::AlarmView;
use tierce_api::differences::DifferenceView;
use tierce_api::finding::Finding;
use tierce_config::Config;
use tierce_member::{Host, MemberHandle};
use tierce_remedy::Tierce;
use tierce_ticket::headroom::{DelayCause, Lapse};
use tierce_ticket::ids::{LogIndex, MemberName, SessionId, Term, TicketId, TicketName};
use tierce_ticket::limits::MAX_NOTE_BYTES;
use tierce_ticket::message::{Readiness, TicketReadiness};
use tierce_ticket::registry::Registry;
use tierce_ticket::report::{Fault, StartReport};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::address_claims::ClaimOverrides;
use crate::backend::ReloadError;
use crate::format::{format_truncated_note, format_utc};
use crate::health::MissingPrerequisites;
use crate::history::History;
use crate::limits::{EXPORT_CONFIRMATION_INTERVAL, MAX_RETAINED_ALARMS};
use crate::runner::RunnerHandle;
use crate::shared_services::SharedService;
use tierce_handover::{HandoverCause, LastHandover};

/// A request that a client of the control socket sends to the main loop.
#[derive(Debug)]
pub(crate) enum MainLoopRequest {
    ReloadConfig(Option<tierce_api::control::Caller>, oneshot::Sender<Result<String, ReloadError>>),
    Shutdown {
        /// Release the held tickets before exiting.
        release_tickets: bool,
        /// Signalled when the shutdown begins, not when it completes.
        reply: oneshot::Sender<()>,
    },
}

/// A failure that makes this site ineligible for a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TicketFailure {
    pub(crate) term: Term,
    pub(crate) cause: HandoverCause,
    /// Already redacted, because other members receive it.
    pub(crate) reason: String,
    /// The time of the next start attempt. `None` after a failed stop.
    pub(crate) retry_at: Option<Instant>,
    pub(crate) handover_considered_at: Option<Instant>,
}

impl TicketFailure {
    /// After a failed stop, a resource may still be running.
    pub(crate) fn is_stop_failure(&self) -> bool {
        self.cause == HandoverCause::StopFailed
    }
}

/// A service that has started here, and is not yet known to be reachable by clients.
#[derive(Clone, Debug)]
pub(crate) struct PendingReachability {
    /// The grant is older than this agent, so the service may have had clients for long.
    pub(crate) is_inherited: bool,
    pub(crate) term: Term,
    pub(crate) started_at: Instant,
    pub(crate) moved_from: Option<MemberName>,
}

#[derive(Clone, Debug)]
pub(crate) struct ProbeStatus {
    /// The last result for the operator, or the reason that the probe does not run.
    pub(crate) state: String,
    pub(crate) failure: Option<Fault>,
}

/// The ticket's name, and the probe's position among the ticket's probes.
pub(crate) type ProbeKey = (String, usize);

/// Measurements of a ticket's starts and stops at this site, which plans use to predict an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StartStopStats {
    pub(crate) last_start_duration: Option<Duration>,
    pub(crate) last_stop_duration: Option<Duration>,
    pub(crate) last_stopped_at: Option<Instant>,
    pub(crate) consecutive_failed_starts: u32,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LapseTotals {
    pub(crate) count: u64,
    pub(crate) duration: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct SiteComparison {
    /// The sites whose descriptions were compared.
    pub(crate) sites: Vec<String>,
    /// The most serious kind comes first.
    pub(crate) differences: Vec<DifferenceView>,
}

#[derive(Debug, Default)]
pub(crate) struct AgentState {
    /// The time at which each node's agent last sent a request about its copies.
    pub(crate) node_last_seen: BTreeMap<String, Instant>,
    pub(crate) claim_overrides: ClaimOverrides,
    /// `None` until the first search has ended.
    pub(crate) shared_services: Option<Arc<[SharedService]>>,
    pub(crate) alarms: VecDeque<AlarmView>,
    pub(crate) ticket_names: BTreeMap<TicketId, String>,
    /// The runner may lack an entry of `ticket_names`.
    pub(crate) has_unsent_ticket_names: bool,
    pub(crate) ticket_failures: BTreeMap<TicketId, TicketFailure>,
    pub(crate) start_stop_stats: BTreeMap<TicketId, StartStopStats>,
    pub(crate) last_handovers: BTreeMap<TicketId, LastHandover>,
    pub(crate) pending_reachability: BTreeMap<TicketId, PendingReachability>,
    pub(crate) probe_statuses: BTreeMap<ProbeKey, ProbeStatus>,
    /// The result of the start after each ticket's latest grant to this site.
    pub(crate) start_reports: BTreeMap<TicketId, StartReport>,
    /// The names of the cluster's nodes and resources. The redaction of fault messages must not
    /// mistake them for secrets.
    pub(crate) cluster_object_names: Vec<String>,
    pub(crate) site_comparison: Arc<SiteComparison>,
    /// The members of the ring on which the site's `agent.toml` is not in force.
    pub(crate) nodes_with_other_file: Vec<String>,
    pub(crate) is_disk_full: bool,
    pub(crate) is_disk_stalled: bool,
    pub(crate) are_key_files_unusable: bool,
    pub(crate) peers_with_small_mtu: Vec<MemberName>,
    /// Keyed by ticket name.
    pub(crate) missing_prerequisites: BTreeMap<String, MissingPrerequisites>,
    /// Keyed by the site that the faulty devices should fence.
    pub(crate) fence_device_findings: BTreeMap<String, Vec<Finding>>,
    pub(crate) runner_readiness: Option<Readiness>,
    pub(crate) session: Option<SessionId>,
    pub(crate) is_shutting_down: bool,
    /// True while single tickets move away, because a node's stop is about to end the lease.
    pub(crate) is_moving_for_site_stop: bool,
    pub(crate) start_count: u64,
    pub(crate) start_failures: u64,
    pub(crate) stop_failures: u64,
    pub(crate) lease_losses: u64,
    pub(crate) lapse_totals: BTreeMap<DelayCause, LapseTotals>,
    /// Oldest first.
    pub(crate) unpublished_lapses: VecDeque<(TicketName, Lapse)>,
}

/// The current configuration, which a reload replaces. It is shared between the agent's active and
/// standby phases.
#[derive(Clone)]
pub(crate) struct SharedConfig(Arc<Mutex<Arc<Config>>>);

impl SharedConfig {
    pub(crate) fn new(config: Config) -> Self {
        Self(Arc::new(Mutex::new(Arc::new(config))))
    }

    pub(crate) fn get(&self) -> Arc<Config> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, config: Config) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(config);
    }
}

/// The handles and state that all tasks of an active agent share.
pub(crate) struct AgentContext {
    config: SharedConfig,
    pub(crate) config_path: PathBuf,
    pub(crate) member_name: MemberName,
    /// The first session of this agent. Older grants are inherited.
    pub(crate) first_session: Arc<std::sync::OnceLock<SessionId>>,
    pub(crate) host: Host,
    pub(crate) member: MemberHandle,
    pub(crate) runner: RunnerHandle,
    pub(crate) history: History,
    pub(crate) alert_hooks: tierce_hooks::HookDispatcher,
    pub(crate) active_since: Instant,
    pub(crate) main_loop_requests: mpsc::Sender<MainLoopRequest>,
    pub(crate) state_change_counter: watch::Sender<u64>,
    /// Wakes the task that publishes this site's faults.
    pub(crate) health_changed: Notify,
    /// The ledger entry up to which the runner knows the other sites' prefixes.
    pub(crate) remote_prefixes_index: tokio::sync::Mutex<Option<LogIndex>>,
    state: Mutex<AgentState>,
}

impl AgentContext {
    #[allow(clippy::too_many_arguments)] // one argument per component
    pub(crate) fn new(
        config: SharedConfig,
        config_path: PathBuf,
        name: MemberName,
        host: Host,
        member: MemberHandle,
        runner: RunnerHandle,
        history: History,
        requests: mpsc::Sender<MainLoopRequest>,
    ) -> Self {
        Self {
            config,
            config_path,
            member_name: name,
            first_session: Arc::default(),
            host,
            member,
            runner,
            history,
            alert_hooks: tierce_hooks::HookDispatcher::default(),
            active_since: Instant::now(),
            main_loop_requests: requests,
            state_change_counter: watch::Sender::new(0),
            health_changed: Notify::new(),
            remote_prefixes_index: tokio::sync::Mutex::default(),
            state: Mutex::default(),
        }
    }

    pub(crate) fn config(&self) -> Arc<Config> {
        self.config.get()
    }

    pub(crate) fn set_config(&self, config: Config) {
        self.config.set(config);
    }

    /// Locks the state. Hold the guard only to copy values, and never across an `await`.
    pub(crate) fn state(&self) -> MutexGuard<'_, AgentState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all tasks that wait for a state change.
    pub(crate) fn notify_changed(&self) {
        self.state_change_counter.send_modify(|n| *n += 1);
    }

    /// Logs an alarm and shows it in the status. Repeating the newest alarm only updates its time.
    pub(crate) fn raise_alarm(&self, text: impl Into<String>) {
        let text = text.into();
        tracing::warn!("{text}");
        self.raise_alarm_without_logging(text);
    }

    /// Shows an alarm in the status. Use this instead of `raise_alarm` if the cause has already
    /// been logged.
    pub(crate) fn raise_alarm_without_logging(&self, text: String) {
        let at = format_utc(tierce_member::now().wall_ms);
        let mut state = self.state();
        if state.alarms.front().is_some_and(|a| a.text == text) {
            state.alarms.pop_front();
        }
        state.alarms.push_front(AlarmView { raised_at: at, text });
        state.alarms.truncate(MAX_RETAINED_ALARMS);
        drop(state);
        self.notify_changed();
    }

    /// Falls back to the ticket's number if its name is unknown.
    pub(crate) fn ticket_name(&self, id: TicketId) -> String {
        self.state().ticket_names.get(&id).cloned().unwrap_or_else(|| format!("number {id}"))
    }

    pub(crate) async fn local_fault(&self, ticket: &str) -> Option<Fault> {
        let status = self.runner.ticket_status(ticket).await?;
        crate::health::local_ticket_fault(&status, self.state().missing_prerequisites.get(ticket))
    }

    pub(crate) async fn has_pending_export(&self, ticket: &str) -> bool {
        let status = self.runner.ticket_status(ticket).await;
        status.is_some_and(|s| s.is_active() && crate::routes::has_pending_export(&s.routes))
    }

    /// Waits until each new route of `ticket` has reached a router, or is known not to.
    pub(crate) async fn wait_for_export(&self, ticket: &str) {
        while self.has_pending_export(ticket).await {
            tokio::time::sleep(EXPORT_CONFIRMATION_INTERVAL).await;
        }
    }

    /// Returns true if the runner must be sent the list, because it has changed since it was last
    /// sent.
    pub(crate) fn replace_ticket_names(&self, names: BTreeMap<TicketId, String>) -> bool {
        let mut state = self.state();
        let changed =
            std::mem::take(&mut state.has_unsent_ticket_names) || state.ticket_names != names;
        if changed {
            state.ticket_names = names;
        }
        changed
    }

    /// Caches one ticket's name ahead of the next full refresh, and marks the list as unsent. The
    /// runner must still learn the ticket's id, or it could never report that a handler blocks the
    /// ticket.
    pub(crate) fn insert_ticket_name(&self, ticket: TicketId, name: String) {
        let mut state = self.state();
        state.has_unsent_ticket_names |= state.ticket_names.insert(ticket, name).is_none();
    }

    /// Combines the runner's readiness with this agent's failed starts and stops. Returns `None`
    /// before the runner's first report.
    pub(crate) fn readiness_with_failures(&self) -> Option<Readiness> {
        self.state().readiness_with_failures()
    }
}

impl AgentState {
    fn readiness_with_failures(&self) -> Option<Readiness> {
        let mut merged = self.runner_readiness.clone()?;
        if self.is_disk_stalled {
            merged.not_ready_reason = Some("its disk is stalled".to_owned());
        }
        if self.is_moving_for_site_stop {
            merged.not_ready_reason = Some("a required node is stopping".to_owned());
        }
        if self.is_shutting_down {
            merged.not_ready_reason = Some("the site's agent is leaving".to_owned());
        }
        for (id, failure) in &self.ticket_failures {
            let cause = format!("{}: ", failure.cause);
            let reason = if failure.is_stop_failure() {
                format_truncated_note(&cause, &failure.reason, "")
            } else {
                let name = self.ticket_names.get(id).map_or("TICKET", String::as_str);
                let next = format!("; once repaired: {}", Tierce::TicketsResume(&name));
                format_truncated_note(&cause, &failure.reason, &next)
            };
            match merged.tickets.iter_mut().find(|(t, _)| t == id) {
                Some((_, entry)) => entry.blocked_reason = Some(reason),
                None => {
                    merged.tickets.push((*id, TicketReadiness { blocked_reason: Some(reason) }));
                }
            }
        }
        // Other members drop the whole report if any reason exceeds the length limit.
        let reasons = merged.tickets.iter_mut().filter_map(|(_, t)| t.blocked_reason.as_mut());
        for reason in reasons.chain(&mut merged.not_ready_reason) {
            reason.truncate(reason.floor_char_boundary(MAX_NOTE_BYTES));
        }
        Some(merged)
    }
}

pub(crate) fn collect_ticket_names(registry: &Registry) -> BTreeMap<TicketId, String> {
    registry.tickets().map(|t| (t.id, t.name.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use tierce_ticket::durable::StoreProgress;
    use tierce_ticket::ids::{ClusterId, MemberId};
    use tierce_ticket::message::{Envelope, Message};
    use tierce_ticket::signature::Signature;

    use super::*;

    #[test]
    fn readiness_with_long_reasons_still_decodes() {
        let failure = Some("ü".repeat(400));
        let tickets = vec![(TicketId(1), TicketReadiness { blocked_reason: failure })];
        let readiness =
            Readiness { not_ready_reason: Some("x".repeat(400)), tickets, ..Readiness::default() };
        let state = AgentState { runner_readiness: Some(readiness), ..AgentState::default() };
        let envelope = Envelope {
            cluster: ClusterId::default(),
            from: MemberId(1),
            age: StoreProgress::default(),
            age_signature: Signature::default(),
            message: Message::Readiness(state.readiness_with_failures().unwrap()),
        };
        let sent = tierce_wire::encode_envelope(0, &envelope).unwrap();
        assert_eq!(tierce_wire::decode_envelope(&sent).map(|d| d.envelope), Ok(envelope));
    }
}
