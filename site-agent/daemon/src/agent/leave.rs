//! The four ways in which an agent ends.
//!
//! - *In order*: the agent stops and releases its tickets and closes its session, as a planned
//!   stop. Another site can take over at once.
//! - *At once*: the agent stops nothing. The guard stops the services before the leases run out.
//! - *Fatal*: the member cannot continue, for example because its disk failed. No lease will be
//!   renewed, so the agent stops the services, with the guard as a backstop.
//! - *Moved*: another node of the site takes over, and this process waits for its next turn.

use std::process::ExitCode;
use std::time::Duration;

use tierce_ticket::holder::StopReason;
use tierce_ticket::member::Input;
use tierce_ticket::time::HolderTime;
use tokio::time::{Instant, sleep, timeout};

use super::{After, Agent, End};
use crate::limits::LEAVE_GRACE;
use crate::runner::{RunPhase, RunnerOrder, RunnerView, TicketRun};

/// How often the agent checks whether everything has stopped.
const LOOK: Duration = Duration::from_millis(50);
/// The member's last write.
const MEMBER_ENDS: Duration = Duration::from_secs(2);

impl Agent {
    /// Whether the early agent follows this one. It keeps the root ticket.
    pub(super) fn has_keeper(&self) -> bool {
        self.shared.config().root_ticket().is_some()
    }

    /// Gives all tickets up and closes the session.
    pub(super) fn begin_leaving(&mut self) {
        if self.leave_by.is_some() {
            return;
        }
        tracing::info!("leaving: the resources stop, and then the tickets are released");
        self.leave_by = Some(Instant::now() + self.longest_stop());
        self.shared.state().leaving = true;
        self.report_readiness();
        self.give(Input::Leave);
        self.shared.tell_changed();
    }

    fn longest_stop(&self) -> Duration {
        let config = self.shared.config();
        let longest = config.policies().iter().map(|(_, p)| p.stop_budget).max();
        longest.unwrap_or_default().max(config.timing().stop_budget) + LEAVE_GRACE
    }

    /// Whether leaving has finished or timed out.
    pub(super) async fn has_left(&mut self, by: Instant) -> Option<End> {
        let read = self
            .shared
            .member
            .read(|m, _| m.holder().is_none_or(|h| h.has_left() || h.session().is_none()));
        let left = read.await.unwrap_or(true);
        let view = self.shared.runner.view().await;
        // The resources' own timeouts bound this phase.
        if view.tickets.values().any(|run| run.phase == RunPhase::Stopping) {
            self.leave_by = Some(Instant::now() + self.longest_stop());
            return None;
        }
        if left && !anything_runs(&view) {
            return Some(End::InOrder);
        }
        if Instant::now() < by {
            return None;
        }
        tracing::warn!("leaving took too long: what still runs is left to the node guard");
        Some(End::AtOnce { asked: false })
    }

    /// Ends all parts in their order.
    pub(super) async fn finish(mut self, end: End) -> After {
        self.tell_losses();
        let in_order = matches!(end, End::InOrder);
        let after = match end {
            End::InOrder | End::AtOnce { asked: true } => After::Exit(ExitCode::SUCCESS),
            End::AtOnce { asked: false } => After::Exit(ExitCode::FAILURE),
            End::Moved(why) => {
                tracing::warn!("this agent's turn has ended: {why}");
                After::Again
            }
            End::Fatal(why) => {
                self.fatal(&why).await;
                After::Exit(ExitCode::FAILURE)
            }
        };
        self.shared.runner.shutdown().await;
        let ended = timeout(MEMBER_ENDS, self.shared.member.shutdown()).await;
        // The rest can take a second, so hand over first. The next agent needs that time.
        if let Some(turn) = self.turn.take().filter(|_| ended.is_ok()) {
            turn.give_up();
        }
        self.shared.host.shutdown("the agent ends").await;
        let shared = self.shared.clone();
        let _ = tokio::task::spawn_blocking(move || shared.history.close()).await;
        let _ = std::fs::remove_file(self.shared.config().control_path());
        // Only an agent that has given up its tickets has time: no successor waits for it.
        if in_order {
            self.shared.hooks.finish().await;
        }
        tracing::info!("the agent has ended");
        after
    }

    /// Stops what runs, as far as time allows, and keeps the recording.
    async fn fatal(&mut self, why: &str) {
        tracing::error!("the member cannot go on: {why}; what runs here is stopped");
        let dir = self.shared.config().data.join("dumps");
        let dumped = tokio::task::spawn_blocking(move || tierce_trace::dump("fatal", &dir));
        let timing = self.shared.config().timing();
        let now = tierce_member::now().holder;
        let by =
            self.deadline.minus(timing.watchdog_stretched()).minus(timing.stop_budget).max(now);
        let until = Instant::now() + self.longest_stop();
        self.stop_everything(by).await;
        while anything_runs(&self.shared.runner.view().await) && Instant::now() < until {
            self.runner_events.try_recv().ok(); // room for the runner to go on
            sleep(LOOK).await;
        }
        let _ = dumped.await;
    }

    async fn stop_everything(&mut self, by: HolderTime) {
        let view = self.shared.runner.view().await;
        let names = self.shared.state().names.clone();
        for (name, run) in view.tickets {
            let Some((ticket, _)) = names.iter().find(|(_, n)| **n == name) else { continue };
            let (ticket, term) = (*ticket, run.term);
            let why = StopReason::NotOurs;
            self.shared.runner.order(RunnerOrder::Stop { ticket, name, term, why, by });
        }
    }
}

fn anything_runs(view: &RunnerView) -> bool {
    view.tickets.values().any(TicketRun::is_active)
}
