//! The follower: the agent on a Pacemaker node that does not run the site's active agent.
//!
//! The follower polls the active agent for the tickets that may run and the remaining lease time.
//! Until the lease ends, Pacemaker may run the tickets' dependent resources on this node, and the
//! local guard enforces that deadline. If the responses stop, the follower stops those resources
//! before the lease ends.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use tierce_config::{Config, TicketConfig};
use tierce_link::lease::{LeaseClient, LeaseConnection};
use tierce_ticket::delegation::DelegatedLease;
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::time::HolderTime;
use tierce_ticket::timing::Timing;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::config_sync::runner_timing;
use super::standby::StandbyServices;
use super::startup::StartError;
use super::{ExitAction, SignalAction, SignalListener};
use crate::backend::SiteBackend;
use crate::backend::limits::MAX_FOLLOWER_POLL_INTERVAL;
use crate::backend::pacemaker::followers::{LeaseRequest, LeaseResponse};
use crate::limits::FOLLOWER_RECONNECT_DELAY;
use crate::runner::{Runner, RunnerCommand, RunnerEvent, RunnerOptions, now};

/// The guard enforces the previous lease during this wait.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

struct TimedLeaseResponse {
    /// The lease counts from this time, because the response may have been delayed.
    requested_at: HolderTime,
    response: LeaseResponse,
}

pub(super) async fn run(
    backend: Arc<dyn SiteBackend>,
    config: Config,
    path: PathBuf,
    stop_command: Option<Vec<String>>,
    signals: &mut SignalListener,
) -> Result<ExitAction, StartError> {
    let fixed_config = crate::shared::SharedConfig::new(config.clone());
    let standby = StandbyServices::start(
        backend.clone(),
        &fixed_config,
        "crm_mon -1".to_owned(),
        path.clone(),
    )
    .await?;
    let (request_tx, request_rx) = watch::channel(LeaseRequest::default());
    let (response_tx, mut response_rx) = mpsc::channel(1);
    let poller = tokio::spawn(poll_active_agent(config.clone(), request_rx, response_tx));
    // The margins in this node's file may not fit into the lease under which services already run.
    let first_response = timeout(FIRST_RESPONSE_TIMEOUT, response_rx.recv()).await.ok().flatten();
    let timing = first_response.as_ref().map_or(config.timing(), |timed| timed.response.timing);
    let mut lease = FollowerLease::new(runner_timing(timing, &config), &config.tickets);
    let mut options = RunnerOptions::with_backend(backend, config.clone(), path);
    options.guard_stop_command = stop_command;
    // Only the active agent manages service addresses, routes and DNS names, so remove them here.
    options.config.tickets = config.tickets.iter().map(lease_only_config).collect();
    options.timing = lease.timing;
    let (runner, mut events) = Runner::spawn(options)?;
    if let Some(timed) = first_response {
        for command in lease.handle_lease_response(timed.requested_at, timed.response) {
            runner.send_command(command);
        }
    }
    let exit_action = loop {
        standby.set_promise(lease.timing.promise);
        let stop_time = lease
            .next_stop_begin_time()
            .map_or_else(far_future, |at| Instant::now() + at.since(now()));
        let commands = tokio::select! {
            biased;
            action = signals.recv() => match action {
                SignalAction::Terminate => break ExitAction::Exit(ExitCode::SUCCESS),
                SignalAction::Restart(exit_action) => break exit_action,
                SignalAction::Reload | SignalAction::ApplySiteFile(_) => {
                    tracing::warn!("reload ignored: restart the agent on a follower node instead");
                    continue;
                }
            },
            () = sleep_until(stop_time) => lease.stop_expiring_tickets(now()),
            Some(timed) = response_rx.recv() => {
                let timing = runner_timing(timed.response.timing, &config);
                if std::mem::replace(&mut lease.timing, timing) != timing {
                    let tickets = config.tickets.iter().map(lease_only_config);
                    runner.reconfigure(tickets.collect(), timing);
                }
                lease.handle_lease_response(timed.requested_at, timed.response)
            }
            Some(event) = events.recv() => {
                lease.handle_runner_event(&event);
                Vec::new()
            }
        };
        for command in commands {
            runner.send_command(command);
        }
        // The node name is empty until Pacemaker has reported it. The request is sent anyway,
        // because the follower already needs its lease.
        let node = runner.backend().follower_node_name().unwrap_or_default();
        let idle_tickets = runner.backend().locally_idle_tickets();
        request_tx.send_replace(LeaseRequest { node, idle_tickets, ..lease.build_request() });
    };
    poller.abort();
    // Leave running services to the guard while the lease lasts, so an upgrade interrupts nothing.
    runner.shutdown().await;
    standby.stop().await;
    Ok(exit_action)
}

fn far_future() -> Instant {
    Instant::now() + Duration::from_hours(1)
}

fn lease_only_config(ticket: &TicketConfig) -> TicketConfig {
    TicketConfig {
        name: ticket.name.clone(),
        stop_budget: ticket.stop_budget,
        loss_policy: ticket.loss_policy,
        ..TicketConfig::default()
    }
}

/// Runs until the receiver of the responses is dropped.
async fn poll_active_agent(
    config: Config,
    request_rx: watch::Receiver<LeaseRequest>,
    response_tx: mpsc::Sender<TimedLeaseResponse>,
) {
    let local_member = config.members.iter().filter(|member| member.name == config.site);
    let addresses: Vec<String> = local_member.flat_map(|member| member.addresses.clone()).collect();
    let poll_interval =
        |timing: Timing| (timing.renew_interval / 2).min(MAX_FOLLOWER_POLL_INTERVAL);
    let mut interval = poll_interval(config.timing());
    let mut last_error = String::new();
    let pki_dir = config.pki_dir();
    let load = move || LeaseClient::new(&pki_dir, addresses).map_err(|e| e.to_string());
    let mut loader = BackgroundLoader { loading: JoinSet::new(), latest: None };
    loop {
        // Reload after each failure, because the certificate may have been replaced.
        let connected = match loader.refresh(load.clone()).await {
            Ok(client) => connect_to_active_agent(&client).await,
            Err(reason) => Err(reason),
        };
        let reason = match connected {
            Err(reason) => reason,
            Ok(follower) => loop {
                let requested_at = now();
                let payload = serde_json::to_vec(&*request_rx.borrow()).unwrap_or_default();
                let response = follower.query(&payload).await.map_err(|e| e.to_string());
                let response = response.and_then(|text| {
                    serde_json::from_slice::<Option<LeaseResponse>>(&text)
                        .map_err(|e| format!("invalid response: {e}"))
                });
                match response {
                    // The active agent has just restarted. The last lease stays in force.
                    Ok(None) => sleep(interval / 4).await,
                    Ok(Some(response)) => {
                        interval = poll_interval(response.timing);
                        if !std::mem::take(&mut last_error).is_empty() {
                            tracing::info!("connected to the active agent of {}", config.site);
                        }
                        if response_tx
                            .send(TimedLeaseResponse { requested_at, response })
                            .await
                            .is_err()
                        {
                            return;
                        }
                        sleep(interval.saturating_sub(now().since(requested_at))).await;
                    }
                    Err(reason) => break reason,
                }
            },
        };
        if reason != last_error {
            tracing::warn!("cannot reach the active agent of {}: {reason}", config.site);
            last_error = reason;
        }
        sleep(FOLLOWER_RECONNECT_DELAY).await;
    }
}

/// Keeps the last good result of a read, so that a stalled disk cannot delay a reconnect.
struct BackgroundLoader<T> {
    loading: JoinSet<Result<T, String>>,
    latest: Option<T>,
}

impl<T: Clone + Send + 'static> BackgroundLoader<T> {
    /// Starts `load` unless one is under way. Waits or fails only if none has succeeded yet.
    async fn refresh(
        &mut self,
        load: impl FnOnce() -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        if self.loading.is_empty() {
            self.loading.spawn(tierce_sys::task::run_blocking(load));
        }
        let finished = if self.latest.is_some() {
            self.loading.try_join_next()
        } else {
            self.loading.join_next().await
        };
        match finished {
            Some(Ok(Ok(value))) => Ok(self.latest.insert(value).clone()),
            Some(Ok(Err(reason))) => self.latest.clone().ok_or(reason),
            _ => self.latest.clone().ok_or_else(|| "the read was interrupted".to_owned()),
        }
    }
}

/// Dials all addresses in overlapping attempts, and returns the first result. One attempt would
/// repeat its handshake only after a second, which a lease cannot spare at the end of a cut.
async fn connect_to_active_agent(client: &LeaseClient) -> Result<LeaseConnection, String> {
    let mut attempts = JoinSet::new();
    loop {
        attempts.spawn(client.clone().connect());
        if let Ok(Some(Ok(result))) =
            timeout(MAX_FOLLOWER_POLL_INTERVAL, attempts.join_next()).await
        {
            return result.map_err(|errors| {
                errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
            });
        }
    }
}

/// The tickets whose dependents may run on this node, and their deadlines.
struct FollowerLease {
    timing: Timing,
    stop_budgets: BTreeMap<String, Duration>,
    deadline: HolderTime,
    tickets: BTreeMap<TicketId, FollowedTicket>,
    guard_error: Option<String>,
}

#[derive(Clone, Debug)]
struct FollowedTicket {
    name: String,
    term: Term,
    deadline_override: Option<HolderTime>,
    state: DependentsState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DependentsState {
    Allowed,
    Stopping,
    Stopped,
}

impl FollowerLease {
    fn new(timing: Timing, tickets: &[TicketConfig]) -> Self {
        let budget =
            |ticket: &TicketConfig| Some((ticket.name.clone(), ticket.stop_budget?.into()));
        let budgets = tickets.iter().filter_map(budget).collect();
        let deadline = HolderTime::default();
        Self {
            timing,
            stop_budgets: budgets,
            deadline,
            tickets: BTreeMap::new(),
            guard_error: None,
        }
    }

    /// The time at which the ticket's dependents must begin to stop (R14).
    fn stop_begin_time(&self, ticket: &FollowedTicket) -> HolderTime {
        let budget =
            self.stop_budgets.get(&ticket.name).copied().unwrap_or(self.timing.stop_budget);
        let deadline = ticket.deadline_override.unwrap_or(self.deadline);
        deadline.minus(self.timing.watchdog_with_drift()).minus(budget.min(self.timing.stop_budget))
    }

    fn next_stop_begin_time(&self) -> Option<HolderTime> {
        let running =
            self.tickets.values().filter(|ticket| ticket.state == DependentsState::Allowed);
        running.map(|ticket| self.stop_begin_time(ticket)).min()
    }

    fn stop_expiring_tickets(&mut self, now: HolderTime) -> Vec<RunnerCommand> {
        let running =
            self.tickets.iter().filter(|(_, ticket)| ticket.state == DependentsState::Allowed);
        let due = running.filter(|(_, ticket)| self.stop_begin_time(ticket) <= now);
        let due: Vec<TicketId> = due.map(|(id, _)| *id).collect();
        due.into_iter().filter_map(|id| self.stop_ticket(id, StopReason::LeaseEnding)).collect()
    }

    fn stop_ticket(&mut self, id: TicketId, reason: StopReason) -> Option<RunnerCommand> {
        let stop_deadline = self.stop_begin_time(self.tickets.get(&id)?);
        let ticket =
            self.tickets.get_mut(&id).filter(|ticket| ticket.state == DependentsState::Allowed)?;
        ticket.state = DependentsState::Stopping;
        Some(RunnerCommand::Stop {
            ticket: id,
            name: ticket.name.clone(),
            term: ticket.term,
            reason,
            deadline: stop_deadline,
        })
    }

    fn handle_lease_response(
        &mut self,
        requested_at: HolderTime,
        response: LeaseResponse,
    ) -> Vec<RunnerCommand> {
        // A `DelegatedLease` never shortens its deadline within a term, so use a fresh one each
        // time. The deadline must be able to move backwards, because a new session may have a
        // shorter lease, and the response does not show that the session has changed.
        let deadline_after = |remaining| {
            let mut delegated = DelegatedLease::default();
            delegated.extend(requested_at, Term::default(), remaining, response.timing.rho_ppm);
            delegated.latest_grant().map_or(requested_at, |(_, deadline)| deadline)
        };
        let mut removed = self.tickets.clone();
        self.deadline = deadline_after(response.remaining);
        let mut commands = vec![RunnerCommand::RenewLease { deadline: self.deadline }];
        for leased in response.tickets {
            let (id, term, deadline_override) = (
                TicketId(leased.id),
                Term(leased.term),
                leased.remaining_override.map(deadline_after),
            );
            removed.remove(&id);
            let known = self.tickets.get(&id).filter(|known| known.term == term);
            let state = known.map_or(DependentsState::Stopped, |known| known.state);
            let ticket =
                FollowedTicket { name: leased.name.clone(), term, deadline_override, state };
            if let Some(deadline) = deadline_override {
                let name = leased.name.clone();
                commands.push(RunnerCommand::PinTicketDeadline { ticket: id, name, deadline });
            }
            // Do not start a ticket whose lease is about to expire.
            let should_start =
                state != DependentsState::Allowed && self.stop_begin_time(&ticket) > now();
            if should_start {
                commands.push(RunnerCommand::Run { ticket: id, name: leased.name, term });
            }
            let state = if should_start { DependentsState::Allowed } else { state };
            self.tickets.insert(id, FollowedTicket { state, ..ticket });
        }
        for (id, ticket) in removed {
            commands.extend(self.stop_ticket(id, StopReason::NoLongerHeld));
            if ticket.state == DependentsState::Stopped {
                self.tickets.remove(&id);
            }
        }
        commands
    }

    fn handle_runner_event(&mut self, event: &RunnerEvent) {
        match event {
            RunnerEvent::Stopped { ticket, term, .. } => {
                let ticket = self.tickets.get_mut(ticket).filter(|t| t.term == *term);
                if let Some(ticket) = ticket.filter(|t| t.state == DependentsState::Stopping) {
                    ticket.state = DependentsState::Stopped;
                }
            }
            // Marking the ticket as stopped makes the next lease response retry the start.
            RunnerEvent::StartFailed { ticket, reason, .. } => {
                tracing::debug!(ticket = ticket.0, "start will be retried: {reason}");
                if let Some(ticket) = self.tickets.get_mut(ticket) {
                    ticket.state = DependentsState::Stopped;
                }
            }
            RunnerEvent::GuardLost(reason) => self.guard_error = Some(reason.clone()),
            RunnerEvent::GuardRestored => self.guard_error = None,
            _ => {}
        }
    }

    fn build_request(&self) -> LeaseRequest {
        let active =
            self.tickets.values().filter(|ticket| ticket.state != DependentsState::Stopped);
        let active_names = active.map(|ticket| ticket.name.clone()).collect();
        LeaseRequest {
            node: String::new(),
            active_tickets: active_names,
            idle_tickets: Vec::new(),
            guard_error: self.guard_error.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use tierce_ticket::timing::Profile;

    use super::*;
    use crate::backend::pacemaker::followers::LeasedTicket;

    const TICKET_ID: TicketId = TicketId(1);

    fn lease_response(remaining: Duration, held: bool) -> LeaseResponse {
        let ticket =
            LeasedTicket { id: 1, name: "web".to_owned(), term: 7, remaining_override: None };
        LeaseResponse {
            remaining,
            timing: Profile::Lan.timing(),
            tickets: Vec::from_iter(held.then_some(ticket)),
        }
    }

    fn new_lease() -> FollowerLease {
        let ticket = TicketConfig { name: "web".to_owned(), ..TicketConfig::default() };
        FollowerLease::new(Profile::Lan.timing(), &[ticket])
    }

    fn contains_run_command(commands: &[RunnerCommand]) -> bool {
        commands.iter().any(|command| matches!(command, RunnerCommand::Run { .. }))
    }

    #[test]
    fn dependents_stop_before_lease_expiry_without_responses() {
        let mut lease = new_lease();
        let (requested_at, remaining) = (now(), lease.timing.promise);
        assert!(contains_run_command(
            &lease.handle_lease_response(requested_at, lease_response(remaining, true))
        ));
        assert!(
            !contains_run_command(
                &lease.handle_lease_response(requested_at, lease_response(remaining, true))
            ),
            "the start is not repeated"
        );
        assert!(lease.deadline < requested_at + remaining, "clocks may differ");
        let stop_time = lease.next_stop_begin_time().unwrap();
        assert!(
            stop_time < lease.deadline
                && lease.stop_expiring_tickets(stop_time.minus(Duration::from_nanos(1))).is_empty()
        );
        let [
            RunnerCommand::Stop {
                reason: StopReason::LeaseEnding, deadline: stop_deadline, ..
            },
        ] = &lease.stop_expiring_tickets(stop_time)[..]
        else {
            panic!("expected one stop command")
        };
        assert_eq!((*stop_deadline, lease.next_stop_begin_time()), (stop_time, None));
        assert_eq!(lease.build_request().active_tickets, ["web"], "it may still run");
        lease.handle_runner_event(&RunnerEvent::Stopped {
            ticket: TICKET_ID,
            term: Term(7),
            elapsed: Duration::ZERO,
        });
        assert!(lease.build_request().active_tickets.is_empty());
        assert!(
            contains_run_command(
                &lease.handle_lease_response(now(), lease_response(remaining, true))
            ),
            "a renewal restarts the ticket"
        );
    }

    #[test]
    fn ticket_missing_from_response_is_stopped_and_removed() {
        let mut lease = new_lease();
        let remaining = lease.timing.promise;
        lease.handle_lease_response(now(), lease_response(remaining, true));
        let commands = lease.handle_lease_response(now(), lease_response(remaining, false));
        assert!(commands.iter().any(|command| matches!(command, RunnerCommand::Stop { .. })));
        assert_eq!(lease.build_request().active_tickets, ["web"]);
        lease.handle_runner_event(&RunnerEvent::Stopped {
            ticket: TICKET_ID,
            term: Term(7),
            elapsed: Duration::ZERO,
        });
        lease.handle_lease_response(now(), lease_response(remaining, false));
        assert!(lease.tickets.is_empty());
        // A response that arrives after its lease has expired starts nothing.
        assert!(!contains_run_command(
            &lease.handle_lease_response(now().minus(remaining), lease_response(remaining, true))
        ));
    }

    #[test]
    fn deadline_uses_clock_drift_bound_of_active_agent() {
        let mut lease = new_lease();
        let sent = now();
        lease.handle_lease_response(
            sent,
            LeaseResponse {
                timing: Timing { rho_ppm: 100_000, ..Profile::Lan.timing() },
                ..lease_response(Duration::from_secs(11), true)
            },
        );
        assert_eq!(lease.deadline, sent + Duration::from_secs(9));
    }

    #[tokio::test]
    async fn stalled_reload_leaves_the_previous_credentials_in_use() {
        let mut loader = BackgroundLoader::<u8> { loading: JoinSet::new(), latest: None };
        assert_eq!(loader.refresh(|| Ok(1)).await, Ok(1));
        let (disk_tx, disk_rx) = std::sync::mpsc::channel::<u8>();
        let limit = Duration::from_secs(20);
        let stalled = move || Ok(disk_rx.recv_timeout(limit).unwrap_or_default());
        assert_eq!(loader.refresh(stalled).await, Ok(1));
        disk_tx.send(2).unwrap();
        let reloaded = async {
            while loader.refresh(|| Ok(3)).await != Ok(2) {
                tokio::task::yield_now().await;
            }
        };
        timeout(limit, reloaded).await.unwrap();
    }
}
