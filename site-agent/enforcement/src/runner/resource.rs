//! The settings, observed state and pending action of one of a ticket's resources.

use std::fmt;
use std::time::Duration;

use tierce_ticket::time::HolderTime;

use crate::limits::{MIN_STANDBY_PROBE_INTERVAL, RESTART_COUNT_EXPIRY};

/// Settings of one resource, with defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceRunPlan {
    pub name: String,
    pub start_timeout: Duration,
    /// Applies to planned stops. An urgent stop is also limited by the ticket's stop budget.
    pub stop_timeout: Duration,
    /// Also applies to probes.
    pub monitor_timeout: Duration,
    /// `None` disables recurring monitors.
    pub monitor_interval: Option<Duration>,
    /// If the resource fails again after this many restarts, the ticket's start is abandoned.
    pub max_restarts: u32,
    pub kind: ResourceKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    /// Runs on this machine.
    Local,
    /// The site's whole cluster. A planned stop drains it first.
    SiteCluster,
    /// The programs that borrow the ticket. They end by themselves with the lease, so their stop is
    /// never cut short, and an urgent stop of the other resources does not wait for it (L3).
    Borrowers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A one-off monitor (interval zero) that detects whether the resource is running.
    Probe,
    Start,
    /// Lets a cluster stop its resources while its nodes keep the lease. A stop follows, unless the
    /// result is `NotRunning`.
    Drain,
    Stop,
    /// The recurring health check of a running resource.
    Monitor,
}

impl Action {
    pub(crate) fn is_stop_or_drain(self) -> bool {
        matches!(self, Self::Stop | Self::Drain)
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Action::Probe => "probe",
            Action::Start => "start",
            Action::Stop | Action::Drain => "stop",
            Action::Monitor => "monitor",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResourceActionResult {
    /// For a monitor or probe, this means that the resource is running.
    Ok,
    /// The resource is cleanly stopped.
    NotRunning,
    /// Probes only: the resource has not failed, but parts of it may be running.
    PartiallyRunning,
    /// Probes and stops only: the resource cannot be running, and its agent could not start it.
    Unusable(String),
    /// Includes timeouts. `is_fatal` means that a retry cannot help (not installed, not configured,
    /// not permitted) or would take too long (a start that timed out).
    Failed { reason: String, is_fatal: bool },
    /// The action was killed on request, and says nothing about the resource.
    Cancelled,
}

impl ResourceActionResult {
    pub(crate) fn format_summary(&self, action: Action) -> String {
        match self {
            ResourceActionResult::Ok => format!("{action}: ok"),
            ResourceActionResult::NotRunning => format!("{action}: not running"),
            ResourceActionResult::PartiallyRunning => format!("{action}: not stopped yet"),
            ResourceActionResult::Unusable(reason)
            | ResourceActionResult::Failed { reason, .. } => format!("{action}: {reason}"),
            ResourceActionResult::Cancelled => format!("{action}: cancelled"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ResourceRunState {
    /// Not probed yet, or invalidated by a start, a stop or an external change.
    #[default]
    Unknown,
    Stopped,
    Running,
    /// Needs a start to count as running, and a stop to count as stopped.
    PartiallyRunning,
    /// A failed resource may still be running, so it needs a stop.
    Failed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InFlightAction {
    pub(crate) action: Action,
    pub(crate) operation_id: u64,
    /// Set if the action's timeout may outlast the current lease. Such an action is cancelled if
    /// the lease expires.
    pub(crate) relies_on_lease_renewal: bool,
    /// The action began after the current grant, or after its last retry.
    pub(crate) is_part_of_start: bool,
    pub(crate) is_cancelled: bool,
}

#[derive(Clone, Debug, Default)]
pub struct TrackedResource {
    pub state: ResourceRunState,
    pub(crate) in_flight: Option<InFlightAction>,
    /// Reset when the ticket is started anew or retried, and when the resource is seen running
    /// `RESTART_COUNT_EXPIRY` after its last failure.
    pub(crate) restart_count: u32,
    /// Reset whenever the resource is observed running.
    pub consecutive_failure_count: u32,
    pub(crate) last_failed_at: Option<HolderTime>,
    pub(crate) observed_at: HolderTime,
    /// Makes the monitor due. Cleared when the next action begins.
    pub(crate) is_crash_suspected: bool,
    /// The resource must be stopped before anything else is started.
    pub(crate) needs_restart: bool,
    /// While this is set, the resource's stop is being retried, and the stops of other resources do
    /// not wait for it.
    pub(crate) has_stop_failed: bool,
    /// Set when a `Drain` action succeeds, and cleared when the ticket's next stop begins.
    pub(crate) is_drained: bool,
    pub(crate) stop_retry_at: Option<HolderTime>,
    /// Set if the last probe failed, or found the resource running at a standby.
    pub(crate) unfit_reason: Option<String>,
    /// Display text, such as `monitor: ok`.
    pub last_result_summary: String,
}

impl TrackedResource {
    pub(crate) fn mark_running(&mut self, now: HolderTime) {
        self.state = ResourceRunState::Running;
        self.observed_at = now;
        self.consecutive_failure_count = 0;
        if self.last_failed_at.is_some_and(|at| now.since(at) >= RESTART_COUNT_EXPIRY) {
            self.last_failed_at = None;
            self.restart_count = 0;
        }
    }

    pub(crate) fn mark_stopped(&mut self, now: HolderTime) {
        self.state = ResourceRunState::Stopped;
        self.observed_at = now;
        self.needs_restart = false;
        self.has_stop_failed = false;
    }

    /// Clears old failures, and forces a new probe if the last one is stale or has failed.
    pub(crate) fn reset_for_start(&mut self, now: HolderTime, max_probe_age: Duration) {
        if let Some(action) = &mut self.in_flight {
            action.is_part_of_start = false;
        }
        self.restart_count = 0;
        self.last_failed_at = None;
        self.needs_restart = false;
        self.has_stop_failed = false;
        self.stop_retry_at = None;
        let needs_probe =
            self.unfit_reason.take().is_some() || now.since(self.observed_at) >= max_probe_age;
        if self.state == ResourceRunState::Stopped && needs_probe {
            self.state = ResourceRunState::Unknown;
        }
    }

    /// Keeps the `Failed` state, because a failed resource still needs its stop.
    pub(crate) fn invalidate_state(&mut self) {
        if self.state != ResourceRunState::Failed {
            self.state = ResourceRunState::Unknown;
        }
    }

    /// Returns `None` unless the resource is monitored, running and idle.
    pub(crate) fn next_monitor_at(&self, plan: &ResourceRunPlan) -> Option<HolderTime> {
        let interval = plan.monitor_interval?;
        let idle = self.state == ResourceRunState::Running
            && self.in_flight.is_none()
            && !self.needs_restart;
        let delay = if self.is_crash_suspected { Duration::ZERO } else { interval };
        idle.then(|| self.observed_at + delay)
    }

    /// A standby keeps probing, because an operator may have started or broken the resource.
    pub(crate) fn next_standby_probe_at(&self, plan: &ResourceRunPlan) -> Option<HolderTime> {
        // At a standby, only a probe clears `unfit_reason`, so an unfit resource is probed even if
        // it has no monitor interval.
        let recheck = self.unfit_reason.is_some().then_some(MIN_STANDBY_PROBE_INTERVAL);
        let interval = plan.monitor_interval.or(recheck)?.max(MIN_STANDBY_PROBE_INTERVAL);
        self.in_flight.is_none().then(|| self.observed_at + interval)
    }

    pub fn current_action(&self) -> Option<Action> {
        self.in_flight.as_ref().map(|pending| pending.action)
    }
}
