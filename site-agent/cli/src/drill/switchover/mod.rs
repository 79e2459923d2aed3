//! The steps of a switch-over (baseline, move, hold, move back), and the reasons to abort it.
//!
//! During each step, the drill watches for an outage that lasts too long, the loss of the majority
//! or of a member, a ticket at an unexpected site, a service at two sites, and signals. Any of
//! these aborts the drill and moves the ticket back (`rollback`). Before the rollback, the drill
//! waits for the result of a pending move, because the ledger may still commit it.
//!
//! Invariant: the outcome is `Passed` only if every phase went as predicted, every validation check
//! passed, the ticket is back at its original site, and the service was observed directly at a
//! site.

mod verdict;

use std::path::PathBuf;
use std::time::Duration;

use tierce_api::check::Check;
use tierce_api::control::{CommandSuccess, ControlOp, TicketState, TicketView};
use tierce_api::query::GetPlan;
use tierce_remedy::{Tierce, remedy};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::limits::{
    ABORT_CHECK_INTERVAL, CLUSTER_FAULT_ABORT_DELAY, DAEMON_REPLY_GRACE,
    LINEARIZABLE_QUERY_TIMEOUT, MOVE_SUBMISSION_GRACE, POST_MOVE_WATCH_TIME, QUERY_TIMEOUT,
    ROLLBACK_POLL_INTERVAL, SERVICE_SEEN_RUNNING_TIMEOUT,
};
use super::preflight::PreflightContext;
use super::rollback::{Rollback, RollbackOutcome, read_ticket_linearizable};
use super::spec::DrillSpec;
use super::switch::{log_checks, predict_outage};
use super::watcher::{TicketWatcher, WatchConfig, WatchedMember};
use super::writer::RpoWriter;
use crate::codes;
use crate::evidence::clock::{MonotonicTime, to_fractional_ms};
use crate::evidence::phase::{
    ActivePhase, OutagePrediction, PhaseOutcome, known_start_duration, most_reliable_plan,
};
use crate::evidence::query::{QueryError, call_daemon};
use crate::evidence::report::Report;
use crate::evidence::timeline::{EventCategory, Timeline};
use crate::evidence::writes::WriteStats;
use crate::format::format_duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DrillOutcome {
    Passed,
    Failed,
    /// Contains the exit code.
    Aborted(u8),
    /// Nothing was moved, because the service was not running steadily before the first move.
    Refused,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AbortReason {
    message: String,
    exit_code: u8,
}

impl AbortReason {
    fn new(code: u8, text: impl Into<String>) -> Self {
        Self { message: text.into(), exit_code: code }
    }
}

fn move_phase_name(to: &str, home: &str) -> String {
    if to == home { format!("switch back to {to}") } else { format!("move to {to}") }
}

/// Holds the name of the most recent signal, such as "SIGINT".
type SignalReceiver = watch::Receiver<&'static str>;

pub(super) struct Switchover<'a> {
    drill: &'a DrillSpec,
    timeline: &'a Timeline,
    report: &'a mut Report,
    watcher: TicketWatcher,
    rpo_writer: Option<RpoWriter>,
    signals: SignalReceiver,
    local_member_socket: PathBuf,
    /// Member names and their control sockets. The two sites involved are queried for plans, and
    /// any member during a rollback.
    member_sockets: Vec<(String, PathBuf)>,
    sites: Vec<String>,
    home_site: String,
    target_site: String,
    initial_ticket: TicketView,
    outage_budget: Duration,
    current_phase: Option<ActivePhase>,
    ticket_history_note: String,
}

impl<'a> Switchover<'a> {
    /// Blocks until the drill has finished. Fails only during setup, before anything has moved.
    pub(super) fn run(
        drill: &'a DrillSpec,
        cluster: &PreflightContext,
        home: &str,
        to: &str,
        report: &'a mut Report,
        timeline: &'a Timeline,
    ) -> std::io::Result<DrillOutcome> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let sites = cluster.site_names();
        let first = cluster.local_member_observation().ticket.clone();
        let members = cluster.observations.iter().map(|s| WatchedMember {
            socket: s.socket.clone(),
            site_index: sites.iter().position(|name| *name == s.status.member),
        });
        let watch = TicketWatcher::start(WatchConfig {
            ticket: drill.ticket().to_owned(),
            sites: sites.clone(),
            members: members.collect(),
            probes: drill.probe_targets(),
            probe_interval: drill.probe_interval(),
            initial_term: first.term.unwrap_or(0),
        })?;
        let note = format!("{} {} by {}", Tierce::Drill, drill.level.as_str(), report.operator);
        let note = note.chars().filter(|c| !c.is_control()).take(200).collect();
        let commands = drill.write_command.as_ref().zip(drill.read_command.as_ref());
        runtime.block_on(async {
            let mut switchover = Switchover {
                drill,
                timeline,
                report,
                watcher: watch,
                rpo_writer: commands
                    .map(|(write, read)| RpoWriter::start(write, read, drill.probe_interval())),
                signals: listen_for_signals()?,
                local_member_socket: cluster.local_member_observation().socket.clone(),
                member_sockets: cluster
                    .observations
                    .iter()
                    .map(|s| (s.status.member.clone(), s.socket.clone()))
                    .collect(),
                sites,
                home_site: home.to_owned(),
                target_site: to.to_owned(),
                initial_ticket: first,
                outage_budget: drill.outage_budget(Some(Duration::ZERO)),
                current_phase: None,
                ticket_history_note: note,
            };
            Ok(switchover.run_and_evaluate(cluster).await)
        })
    }

    async fn run_and_evaluate(&mut self, cluster: &PreflightContext) -> DrillOutcome {
        let names: Vec<String> =
            cluster.observations.iter().map(|s| s.status.member.clone()).collect();
        let outcome = match self.measure_baseline().await {
            Err(reason) if reason.exit_code == codes::INTERRUPTED => {
                self.abort_and_roll_back(&reason).await
            }
            Err(reason) => {
                let next = remedy!("check the probes and the service: {}", Tierce::Status);
                let check = Check::bad("baseline", reason.message, next);
                log_checks(std::slice::from_ref(&check), self.timeline);
                self.report.preflight.push(check);
                DrillOutcome::Refused
            }
            Ok(()) => match self.run_phases().await {
                Ok(()) => DrillOutcome::Passed, // Provisional until evaluated below.
                Err(reason) => self.abort_and_roll_back(&reason).await,
            },
        };
        self.finalize_report(outcome, &names)
    }

    async fn run_phases(&mut self) -> Result<(), AbortReason> {
        let (home, away) = (self.home_site.clone(), self.target_site.clone());
        let hold = self.drill.hold_duration();
        if !self.drill.level.moves_ticket() {
            self.start_phase(&format!("watch at {home}"), &home, self.steady_state_prediction());
            self.run_abortable(sleep(hold)).await?;
            self.audit_writes_and_end_phase(Vec::new()).await?;
            return self.validate_final_state().await;
        }
        self.run_move_phase(&away).await?;
        self.start_phase(&format!("hold at {away}"), &away, self.steady_state_prediction());
        self.run_abortable(sleep(hold)).await?;
        self.audit_writes_and_end_phase(Vec::new()).await?;
        self.run_move_phase(&home).await?;
        self.validate_final_state().await
    }

    /// Observes the undisturbed service. Fails if the service is already down or has gaps.
    async fn measure_baseline(&mut self) -> Result<(), AbortReason> {
        let home = self.home_site.clone();
        let first_observation = async {
            let deadline = Instant::now() + SERVICE_SEEN_RUNNING_TIMEOUT;
            while self.watcher.observations().last_serving_sample().is_none()
                && Instant::now() < deadline
            {
                sleep(ABORT_CHECK_INTERVAL).await;
            }
        };
        first_observation.await;
        if self.watcher.observations().last_serving_sample().is_none() {
            let text = format!("the service was not seen to run at {home}");
            return Err(AbortReason::new(codes::INVALID_STATE, text));
        }
        self.start_phase("baseline", &home, self.steady_state_prediction());
        self.run_abortable(sleep(self.drill.baseline_duration())).await?;
        self.audit_writes_and_end_phase(Vec::new()).await?;
        let last = self.report.phases.last().filter(|p| !p.passed);
        match last.map(|p| p.failures.join("; ")) {
            Some(problems) => Err(AbortReason::new(codes::INVALID_STATE, problems)),
            None => Ok(()),
        }
    }

    /// Predicts the outage, moves the ticket, and validates the resulting state.
    async fn run_move_phase(&mut self, to: &str) -> Result<(), AbortReason> {
        let name = self.drill.ticket().to_owned();
        let from =
            if to == self.home_site { self.target_site.clone() } else { self.home_site.clone() };
        let before = self.read_ticket().await?;
        let plan = self.fetch_move_plan(&from, to).await?;
        let fallback_start_ms = before.starts.get(&from).and_then(|s| s.took_ms);
        let predicted =
            predict_outage(&plan, fallback_start_ms, self.drill.max_outage_measurement_error());
        let known = known_start_duration(&plan).is_some() || fallback_start_ms.is_some();
        self.outage_budget = self.drill.outage_budget(known.then_some(predicted.max));
        let text = predicted.describe();
        self.start_phase(&move_phase_name(to, &self.home_site), to, predicted);
        self.timeline.log(EventCategory::Drill, text);
        self.timeline.log(EventCategory::Fault, Tierce::TicketsMove(&name, &to).to_string());
        self.move_ticket_and_wait(&name, &from, to).await?;
        let problems = self.wait_for_service_at(to).await?;
        self.run_abortable(sleep(POST_MOVE_WATCH_TIME + self.drill.max_outage_measurement_error()))
            .await?;
        self.audit_writes_and_end_phase(problems).await?;
        let after = self.read_ticket().await?;
        let checks = self.check_completed_move(&before, &after, &from, to);
        log_checks(&checks, self.timeline);
        self.report.validation.extend(checks);
        Ok(())
    }

    async fn fetch_move_plan(
        &self,
        from: &str,
        to: &str,
    ) -> Result<tierce_api::control::PlanView, AbortReason> {
        let involved =
            self.member_sockets.iter().filter(|(member, _)| member == from || member == to);
        let mut sockets: Vec<&PathBuf> = involved.map(|(_, socket)| socket).collect();
        if sockets.is_empty() {
            sockets.push(&self.local_member_socket);
        }
        let mut plans = Vec::new();
        for socket in sockets {
            let name = self.drill.ticket().to_owned();
            let request = GetPlan { name, to: Some(to.to_owned()) };
            let plan = call_daemon(socket, request, QUERY_TIMEOUT)
                .await
                .map_err(|e| abort_reason_from_query_error("the plan", &e))?;
            if let Some(reason) = &plan.refusal {
                let text = format!("the move to {to} would be refused: {reason}");
                return Err(AbortReason::new(codes::ERROR, text));
            }
            plans.push(plan);
        }
        most_reliable_plan(plans)
            .ok_or_else(|| AbortReason::new(codes::ERROR, "no member has a plan".to_owned()))
    }

    /// Waits until the move completes or times out. Tries to cancel the move if the drill aborts.
    async fn move_ticket_and_wait(
        &mut self,
        name: &str,
        from: &str,
        to: &str,
    ) -> Result<(), AbortReason> {
        let deadline = self.drill.move_timeout();
        let wait_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
        let request = ControlOp::Move {
            name: name.to_owned(),
            to: to.to_owned(),
            note: self.ticket_history_note.clone(),
            wait_ms,
        };
        let socket = self.local_member_socket.clone();
        let mut move_task = tokio::spawn(async move {
            call_daemon(&socket, request, deadline + DAEMON_REPLY_GRACE).await
        });
        match self.run_abortable(&mut move_task).await {
            Ok(Ok(Ok(CommandSuccess { took_ms, .. }))) => {
                let text = format!("moved and running {took_ms} ms after the request");
                self.timeline.log(EventCategory::Drill, text);
                Ok(())
            }
            Ok(Ok(Err(e))) => Err(abort_reason_from_query_error("the move", &e)),
            Ok(Err(e)) => Err(AbortReason::new(codes::ERROR, format!("the move: {e}"))),
            Err(reason) => {
                self.cancel_move(name, from, move_task).await;
                Err(reason)
            }
        }
    }

    /// Cancels the move if that is still possible. Waits up to `LINEARIZABLE_QUERY_TIMEOUT` to
    /// learn whether the move was committed, so that the rollback starts from a stable state.
    async fn cancel_move(
        &mut self,
        name: &str,
        from: &str,
        move_task: tokio::task::JoinHandle<Result<CommandSuccess, QueryError>>,
    ) {
        let mut signals = self.signals.clone();
        let deadline = Instant::now() + LINEARIZABLE_QUERY_TIMEOUT;
        // The end of the connection ends a move that still runs its tests, so the service stays.
        move_task.abort();
        let settled_at = Instant::now() + MOVE_SUBMISSION_GRACE;
        while Instant::now() < deadline {
            match read_ticket_linearizable(&self.local_member_socket, name).await {
                Ok(t) if t.state == TicketState::Handover => {
                    let (name, note) = (name.to_owned(), self.ticket_history_note.clone());
                    let response = call_daemon(
                        &self.local_member_socket,
                        ControlOp::CancelMove { name, note },
                        LINEARIZABLE_QUERY_TIMEOUT,
                    )
                    .await;
                    let text = match &response {
                        Ok(_) => "the handover was cancelled".to_owned(),
                        Err(e) => format!("cannot cancel the handover: {e}"),
                    };
                    self.timeline.log(EventCategory::Drill, text);
                    if response.is_ok() {
                        break;
                    }
                }
                Ok(_) if Instant::now() >= settled_at => break,
                Ok(t) if t.site.as_deref() != Some(from) => break, // The move was committed.
                _ => {}
            }
            tokio::select! {
                () = sleep(ROLLBACK_POLL_INTERVAL) => {}
                _ = wait_for_signal(&mut signals) => break,
            }
        }
    }

    /// Waits until the service is seen running at `to`. A timeout does not abort the drill, but is
    /// returned as a message that fails the current phase.
    async fn wait_for_service_at(&mut self, to: &str) -> Result<Vec<String>, AbortReason> {
        let site_index = self.sites.iter().position(|s| s == to);
        let deadline = Instant::now() + SERVICE_SEEN_RUNNING_TIMEOUT;
        loop {
            if self.watcher.observations().last_serving_sample().map(|h| h.site_index) == site_index
            {
                return Ok(Vec::new());
            }
            if Instant::now() >= deadline {
                return Ok(vec![format!("the service was not seen to run at {to}")]);
            }
            self.run_abortable(sleep(ABORT_CHECK_INTERVAL)).await?;
        }
    }

    /// The read is linearizable, so it reflects every committed move.
    async fn read_ticket(&self) -> Result<TicketView, AbortReason> {
        let observation =
            read_ticket_linearizable(&self.local_member_socket, self.drill.ticket()).await;
        observation.map_err(|e| abort_reason_from_query_error("the ticket's state", &e))
    }

    /// Awaits `step`, unless an abort condition or a signal comes first.
    async fn run_abortable<T>(&mut self, step: impl Future<Output = T>) -> Result<T, AbortReason> {
        let mut signals = self.signals.clone();
        let outcome = tokio::select! {
            biased;
            reason = self.wait_for_abort_condition() => Err(reason),
            name = wait_for_signal(&mut signals) => Err(AbortReason::new(codes::INTERRUPTED, name)),
            done = step => Ok(done),
        };
        // Mark the signal as consumed, so that only a second one interrupts the rollback.
        self.signals = signals;
        outcome
    }

    async fn wait_for_abort_condition(&self) -> AbortReason {
        loop {
            if let Some(reason) = self.check_abort_conditions() {
                return reason;
            }
            sleep(ABORT_CHECK_INTERVAL).await;
        }
    }

    fn check_abort_conditions(&self) -> Option<AbortReason> {
        let observations = self.watcher.observations();
        let silence = observations.time_since_last_response();
        if silence > self.outage_budget {
            let (silence, budget) = (format_duration(silence), format_duration(self.outage_budget));
            let text = format!("no answer for {silence}; {budget} is the budget");
            return Some(AbortReason::new(codes::ERROR, text));
        }
        let errors = observations.max_probe_failures();
        if let Some(max) = self.drill.abort.max_errors.filter(|max| errors > *max) {
            let text = format!("{errors} probe requests failed; {max} is the budget");
            return Some(AbortReason::new(codes::ERROR, text));
        }
        if let Some((_, detail)) =
            observations.cluster_fault().filter(|(since, _)| *since > CLUSTER_FAULT_ABORT_DELAY)
        {
            return Some(AbortReason::new(codes::ERROR, format!("a second fault: {detail}")));
        }
        let (overlap, stale) = observations.overlap_and_stale_term_count();
        if !overlap.is_zero() || stale > 0 {
            let text = format!("the service ran at two sites for {} ms", to_fractional_ms(overlap));
            return Some(AbortReason::new(codes::ERROR, text));
        }
        let site = observations
            .latest_ticket()
            .filter(|t| t.state == TicketState::Held)
            .and_then(|t| t.site.as_ref());
        let is_expected = |s: &String| {
            *s == self.home_site || (self.drill.level.moves_ticket() && *s == self.target_site)
        };
        if let Some(site) = site.filter(|s| !is_expected(s)) {
            return Some(AbortReason::new(
                codes::ERROR,
                format!("the ticket moved to {site} unexpectedly"),
            ));
        }
        if observations.dropped_sample_count() > 0 {
            return Some(AbortReason::new(codes::ERROR, "too many responses to record"));
        }
        None
    }

    /// Records in the report anything that the rollback could not restore.
    async fn abort_and_roll_back(&mut self, reason: &AbortReason) -> DrillOutcome {
        self.timeline.log(EventCategory::Drill, format!("ABORTED: {}", reason.message));
        self.report.abort_reason = Some(reason.message.clone());
        self.end_phase(vec![format!("aborted: {}", reason.message)], None);
        if !self.drill.level.moves_ticket() {
            // This level never moves the ticket, so it must not undo a move either.
            self.report.leftovers = Some("nothing: the drill only observed".to_owned());
            return DrillOutcome::Aborted(reason.exit_code);
        }
        let longest = self.report.phases.iter().map(|p| p.bound_ms).fold(0.0, f64::max);
        let max = Duration::from_secs_f64(longest / 1e3);
        let basis = "the longest prediction of the earlier phases".to_owned();
        let predicted = OutagePrediction { typical: max, max, max_explanation: basis };
        let home = self.home_site.clone();
        self.start_phase(&format!("way back to {home}"), &home, predicted);
        let rollback = Rollback {
            member_sockets: self.member_sockets.iter().map(|(_, socket)| socket.clone()).collect(),
            ticket: self.drill.ticket().to_owned(),
            home_site: home.clone(),
            home_socket: self
                .member_sockets
                .iter()
                .find(|(m, _)| *m == home)
                .map(|(_, s)| s.clone()),
            target_site: self.target_site.clone(),
            step_timeout: self.outage_budget.max(SERVICE_SEEN_RUNNING_TIMEOUT),
            total_timeout: self.drill.move_timeout(),
            ticket_history_note: self.ticket_history_note.clone(),
            timeline: self.timeline,
        };
        let mut signals = self.signals.clone();
        let end = tokio::select! {
            end = rollback.run() => end,
            _ = wait_for_signal(&mut signals) => {
                RollbackOutcome::NotRestored("a signal interrupted the rollback".to_owned())
            }
        };
        let (leftovers, code) = match end {
            RollbackOutcome::AtHome { moved } => {
                let problems = self.wait_for_service_at_home(&home).await;
                let how = if moved { "was brought back to" } else { "is at" };
                let leftovers = match problems.as_slice() {
                    [] => format!("nothing: the ticket {how} {home}, and it runs"),
                    problems => format!("the ticket {how} {home}, but {}", problems.join("; ")),
                };
                let (writes, failed) = audit_writes(&mut self.rpo_writer).await;
                self.end_phase([problems, failed].concat(), writes);
                (leftovers, reason.exit_code)
            }
            RollbackOutcome::NotRestored(detail) => {
                self.end_phase(vec![detail.clone()], None);
                (format!("the ticket is not at {home}: {detail}"), reason.exit_code)
            }
            RollbackOutcome::Unknown(detail) => {
                self.end_phase(vec![detail.clone()], None);
                (format!("the ticket's location is unknown: {detail}"), codes::OUTCOME_UNKNOWN)
            }
        };
        self.timeline.log(EventCategory::Drill, format!("left: {leftovers}"));
        self.report.leftovers = Some(leftovers);
        DrillOutcome::Aborted(code)
    }

    /// Waits until the service is seen running at `home`. Samples from before this wait are
    /// ignored, because a cancelled handover may have stopped the service since. Returns a failure
    /// message on timeout, and an empty list otherwise.
    async fn wait_for_service_at_home(&self, home: &str) -> Vec<String> {
        let site_index = self.sites.iter().position(|s| s == home);
        let since = MonotonicTime::now();
        let deadline = Instant::now() + self.outage_budget.max(SERVICE_SEEN_RUNNING_TIMEOUT);
        let is_running = || {
            let last = self.watcher.observations().last_serving_sample();
            last.is_some_and(|h| Some(h.site_index) == site_index && h.instance_alive_at > since)
        };
        while !is_running() {
            if Instant::now() >= deadline {
                return vec!["the service was not seen to run there".to_owned()];
            }
            sleep(ABORT_CHECK_INTERVAL).await;
        }
        sleep(POST_MOVE_WATCH_TIME).await;
        Vec::new()
    }

    /// Falls back to the initial holder until the service has been observed.
    fn serving_site_and_term(&self) -> (String, u64) {
        let observations = self.watcher.observations();
        let observation = observations
            .last_serving_sample()
            .and_then(|h| Some((self.sites.get(h.site_index)?.clone(), h.term)));
        let first = || (self.home_site.clone(), self.initial_ticket.term.unwrap_or(0));
        observation.unwrap_or_else(first)
    }

    /// Predicts the measured outage for a phase without a move. It is not zero, because polling
    /// alone can produce a gap of up to two polling intervals.
    fn steady_state_prediction(&self) -> OutagePrediction {
        let max = self.drill.max_outage_measurement_error();
        OutagePrediction { typical: max / 2, max, max_explanation: "nothing happens".to_owned() }
    }

    fn start_phase(&mut self, name: &str, expected: &str, predicted: OutagePrediction) {
        let (site, term) = self.serving_site_and_term();
        let number = self.report.phases.len() + 1;
        self.timeline
            .log(EventCategory::Phase, format!("{number} {name} ({site} serves, term {term})"));
        self.current_phase = Some(ActivePhase {
            name: name.to_owned(),
            started_at: MonotonicTime::now(),
            initial_site: site,
            initial_term: term,
            expected_site: expected.to_owned(),
            prediction: predicted,
            allowed_overrun: self.drill.allowed_overrun(),
        });
    }

    /// Reads the test writes back, and ends the current phase. Each phase needs its own read,
    /// because a later move back to the old copy could make a lost write reappear and so hide the
    /// loss.
    async fn audit_writes_and_end_phase(
        &mut self,
        problems: Vec<String>,
    ) -> Result<(), AbortReason> {
        let mut writer = self.rpo_writer.take();
        let counted = self.run_abortable(audit_writes(&mut writer)).await;
        self.rpo_writer = writer;
        let (writes, failed) = counted?;
        self.end_phase([problems, failed].concat(), writes);
        Ok(())
    }

    fn end_phase(&mut self, problems: Vec<String>, writes: Option<WriteStats>) {
        let Some(phase) = self.current_phase.take() else { return };
        let to = MonotonicTime::now();
        let gap = self.watcher.observations().longest_outage(phase.started_at, to);
        let (site, term) = self.serving_site_and_term();
        let measurement = PhaseOutcome {
            ended_at: to,
            longest_outage: gap,
            final_site: site,
            final_term: term,
            failures: problems,
            milestones: Vec::new(),
            writes,
        };
        let report = phase.evaluate(measurement, self.timeline);
        report.log_result(self.timeline);
        self.report.phases.push(report);
    }
}

async fn audit_writes(writer: &mut Option<RpoWriter>) -> (Option<WriteStats>, Vec<String>) {
    let Some(writer) = writer else { return (None, Vec::new()) };
    let (writes, failed) = writer.read_back_and_audit().await;
    (Some(writes), failed.iter().map(ToString::to_string).collect())
}

fn abort_reason_from_query_error(operation: &str, e: &QueryError) -> AbortReason {
    let code = match e {
        QueryError::Refused(view) if view.exit_code == codes::TIMEOUT => codes::TIMEOUT,
        _ => codes::ERROR,
    };
    AbortReason::new(code, format!("{operation}: {e}"))
}

/// Installs handlers for SIGTERM, SIGINT and SIGHUP. Needs a Tokio runtime.
pub(super) fn listen_for_signals() -> std::io::Result<SignalReceiver> {
    let (sender, receiver) = watch::channel("");
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        loop {
            let name = tokio::select! {
                _ = terminate.recv() => "SIGTERM",
                _ = interrupt.recv() => "SIGINT",
                _ = hangup.recv() => "SIGHUP",
            };
            sender.send_replace(name);
        }
    });
    Ok(receiver)
}

/// Returns the name of the next signal that this receiver has not seen yet.
pub(super) async fn wait_for_signal(signals: &mut SignalReceiver) -> &'static str {
    if signals.changed().await.is_err() {
        std::future::pending::<()>().await; // The listener has exited, so no signal can arrive.
    }
    *signals.borrow_and_update()
}
