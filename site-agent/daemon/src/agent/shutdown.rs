//! The five ways in which an agent shuts down.
//!
//! - *Graceful*: the agent stops and releases its tickets and closes its session, as a planned
//!   stop. Another site can take over at once.
//! - *Immediate*: the agent stops nothing. The guard stops the services before the leases run out.
//! - *Fatal*: the member cannot continue, for example because its disk failed. No lease will be
//!   renewed, so the agent stops the services, with the guard as a backstop.
//! - *Deactivated*: another node of the site takes over, and this process stands by again.
//! - *Restart*: the agent stops nothing, and the next one adopts the services.

use std::process::ExitCode;
use std::time::Duration;

use tierce_handover::HandoverCause;
use tierce_ticket::holder::StopReason;
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tokio::time::{Instant, sleep, timeout};

use super::site_stop::SiteStop;
use super::{Agent, ExitAction, ShutdownKind};
use crate::limits::SHUTDOWN_RELEASE_GRACE;
use crate::runner::{LocalTicketStatus, RunPhase, RunnerCommand, RunnerView};

const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Gives the member time to finish its last journal write.
const MEMBER_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

impl Agent {
    /// Returns true if a ticket protects this machine's root file system. Such a ticket is not
    /// released at shutdown: the early agent (see `crate::early`) takes over and keeps it.
    pub(super) fn has_root_filesystem_ticket(&self) -> bool {
        self.shared.config().root_ticket().is_some()
    }

    /// Asks the member to release all tickets and close the session. Repeated calls do nothing.
    pub(super) fn start_graceful_shutdown(&mut self) {
        if self.shutdown_deadline.is_some() {
            return;
        }
        tracing::info!("shutting down: stopping resources, then releasing tickets");
        self.shutdown_deadline = Some(Instant::now() + self.shutdown_timeout());
        self.shared.state().is_shutting_down = true;
        self.send_readiness_to_member();
        self.send_to_member(Input::Leave);
        self.shared.notify_changed();
    }

    /// An agent that has just become active needs a session first, or it would release nothing.
    pub(super) fn release_if_site_stops(&mut self, site_stop: &SiteStop) {
        if site_stop.is_site_stopping()
            && self.has_opened_session
            && self.shutdown_deadline.is_none()
            && let Some(role) = &mut self.active_role
        {
            tracing::info!("the nodes that stay cannot keep the lease of this site");
            role.releases_for_site_stop = true;
            self.start_graceful_shutdown();
        }
    }

    /// The site also reports that it is not ready, so that the tickets do not return.
    pub(super) fn move_tickets_if_site_stops(&mut self, site_stop: &SiteStop) {
        let tickets = site_stop.tickets_to_move();
        let was_moving =
            std::mem::replace(&mut self.shared.state().is_moving_for_site_stop, tickets.is_some());
        if was_moving != tickets.is_some() {
            self.send_readiness_to_member();
        }
        if self.has_opened_session
            && let Some(tickets) = tickets
        {
            let reason = "the nodes that stay cannot keep the lease".to_owned();
            self.hand_over_held_tickets(HandoverCause::SiteStopping, reason, move |name| {
                tickets.contains(name)
            });
        }
    }

    /// Returns `None` while an agent whose own node stays waits for the others to leave. A new
    /// agent would report the site as ready, and could get the tickets back.
    pub(super) fn shutdown_after_release(
        &self,
        kind: ShutdownKind,
        site_stop: &SiteStop,
    ) -> Option<ShutdownKind> {
        let is_for_site = self.active_role.as_ref().is_some_and(|role| role.releases_for_site_stop);
        match (kind, site_stop.is_node_leaving()) {
            // Only a successful exit stops the node process.
            (ShutdownKind::Immediate { .. }, true) => {
                Some(ShutdownKind::Immediate { is_success: true })
            }
            // Nobody has asked this agent to end, so it also stays after a timeout.
            (ShutdownKind::Immediate { .. }, false) if is_for_site => {
                Some(ShutdownKind::Deactivated("the release of the tickets timed out".to_owned()))
            }
            (ShutdownKind::Graceful, false) if is_for_site => (!site_stop.is_site_stopping())
                .then(|| ShutdownKind::Deactivated("it has released the tickets".to_owned())),
            (kind, _) => Some(kind),
        }
    }

    fn shutdown_timeout(&self) -> Duration {
        let config = self.shared.config();
        let longest = config.ticket_policies().iter().map(|(_, p)| p.stop_budget).max();
        longest.unwrap_or_default().max(config.timing().stop_budget) + SHUTDOWN_RELEASE_GRACE
    }

    /// Returns `Some` once the shutdown has completed or timed out.
    pub(super) async fn poll_graceful_shutdown(
        &mut self,
        deadline: Instant,
    ) -> Option<ShutdownKind> {
        let read = self
            .shared
            .member
            .inspect(|m, _| m.holder().is_none_or(|h| h.has_left() || h.session().is_none()));
        let has_left = read.await.unwrap_or(true);
        let view = self.shared.runner.view().await;
        // Extend the deadline while resources are stopping. Their own stop timeouts bound the wait.
        if view.tickets.values().any(|run| run.phase == RunPhase::Stopping) {
            self.shutdown_deadline = Some(Instant::now() + self.shutdown_timeout());
            return None;
        }
        if has_left && !has_active_tickets(&view) {
            return Some(ShutdownKind::Graceful);
        }
        if Instant::now() < deadline {
            return None;
        }
        tracing::warn!("shutdown timed out; the guard will stop the remaining resources");
        Some(ShutdownKind::Immediate { is_success: false })
    }

    pub(super) async fn shut_down(mut self, kind: ShutdownKind) -> ExitAction {
        self.raise_ticket_loss_alarms();
        let is_graceful = matches!(kind, ShutdownKind::Graceful);
        let exit_action = match kind {
            ShutdownKind::Graceful | ShutdownKind::Immediate { is_success: true } => {
                ExitAction::Exit(ExitCode::SUCCESS)
            }
            ShutdownKind::Immediate { is_success: false } => ExitAction::Exit(ExitCode::FAILURE),
            ShutdownKind::Deactivated(reason) => {
                tracing::warn!("this agent is no longer active: {reason}");
                super::site_file::mark_involuntary_restart(&self.shared.config());
                ExitAction::Restart
            }
            ShutdownKind::Restart(action) => action,
            ShutdownKind::Fatal(reason) => {
                self.handle_fatal_error(&reason).await;
                ExitAction::Exit(ExitCode::FAILURE)
            }
        };
        self.shared.runner.shutdown().await;
        let member_stopped = timeout(MEMBER_SHUTDOWN_TIMEOUT, self.shared.member.shutdown()).await;
        // Resign before the remaining cleanup, which can take a second. The next agent needs that
        // time to renew the lease.
        if let Some(role) = self.active_role.take().filter(|_| member_stopped.is_ok()) {
            role.resign();
        }
        self.shared.host.shut_down_link("the agent ends").await;
        let shared = self.shared.clone();
        let _ = tierce_sys::task::spawn_blocking(move || shared.history.close()).await;
        let _ = std::fs::remove_file(self.shared.config().control_socket());
        // Wait for the hooks only after a graceful shutdown, when no successor waits for this
        // agent.
        if is_graceful {
            self.shared.alert_hooks.flush().await;
        }
        tracing::info!("agent stopped");
        exit_action
    }

    /// Stops all tickets, waits a bounded time for them, and dumps the flight recorder.
    async fn handle_fatal_error(&mut self, reason: &str) {
        tracing::error!("stopping all resources after a fatal error: {reason}");
        let dir = self.shared.config().data.join("dumps");
        let dumped = tierce_sys::task::spawn_blocking(move || tierce_trace::dump("fatal", &dir));
        let timing = self.shared.config().timing();
        let now = tierce_member::now().holder;
        let deadline = self
            .lease_deadline
            .minus(timing.watchdog_with_drift())
            .minus(timing.stop_budget)
            .max(now);
        let until = Instant::now() + self.shutdown_timeout();
        self.stop_all_tickets(deadline).await;
        while has_active_tickets(&self.shared.runner.view().await) && Instant::now() < until {
            self.runner_events.try_recv(); // a full queue would block the runner
            sleep(STOP_POLL_INTERVAL).await;
        }
        let _ = dumped.await;
    }

    async fn stop_all_tickets(&mut self, deadline: HolderTime) {
        let view = self.shared.runner.view().await;
        let names = self.shared.state().ticket_names.clone();
        for (name, run) in view.tickets {
            let Some((ticket, _)) = names.iter().find(|(_, n)| **n == name) else { continue };
            let (ticket, term) = (*ticket, run.term);
            let reason = StopReason::NoLongerHeld;
            self.shared.runner.send_command(RunnerCommand::Stop {
                ticket,
                name,
                term,
                reason,
                deadline,
            });
        }
    }
}

fn has_active_tickets(view: &RunnerView) -> bool {
    view.tickets.values().any(LocalTicketStatus::is_active)
}
