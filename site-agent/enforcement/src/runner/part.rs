//! One resource of a ticket: what is known of it, and what is being done to it.

use std::fmt;
use std::time::Duration;

use tierce_ticket::time::HolderTime;

use crate::limits::{FORGIVE_AFTER, STANDBY_PROBE};

/// Settings of one resource, with defaults filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartPlan {
    /// Its name.
    pub name: String,
    /// Time for a start.
    pub start_timeout: Duration,
    /// Time for a planned stop. An urgent one must also fit into the ticket's budget.
    pub stop_timeout: Duration,
    /// Time for a monitor or probe.
    pub monitor_timeout: Duration,
    /// Spacing of monitors; none: not monitored.
    pub monitor_interval: Option<Duration>,
    /// Failures that are answered by a restart.
    pub restarts: u32,
    /// The part stands for the site's cluster, so a planned stop drains it first.
    pub is_cluster: bool,
}

/// What is done to a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A monitor of interval zero: is it running at all?
    Probe,
    /// Start.
    Start,
    /// Lets a cluster stop its resources while its nodes keep the lease. A stop follows, unless
    /// the verdict is [`Verdict::NotRunning`].
    Drain,
    /// Stop.
    Stop,
    /// Recurring monitor.
    Monitor,
}

impl Action {
    pub(crate) fn is_stop(self) -> bool {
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

/// How an action ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Verdict {
    /// Success; of a monitor: it runs.
    Ok,
    /// It does not run, cleanly.
    NotRunning,
    /// Of a probe: some of it may run, though it has not failed.
    Lingering,
    /// Of a probe or a stop: it has not run since the boot, and its agent could not start it.
    Unusable(String),
    /// Anything else, a timeout too. `fatal`: trying again cannot help (not installed, not
    /// configured, not permitted), or takes too long (a start that timed out).
    Failed { why: String, fatal: bool },
    /// It was killed on request, and nothing is known.
    Cancelled,
}

impl Verdict {
    pub(crate) fn words(&self, action: Action) -> String {
        match self {
            Verdict::Ok => format!("{action}: ok"),
            Verdict::NotRunning => format!("{action}: not running"),
            Verdict::Lingering => format!("{action}: not stopped yet"),
            Verdict::Unusable(why) | Verdict::Failed { why, .. } => format!("{action}: {why}"),
            Verdict::Cancelled => format!("{action}: cancelled"),
        }
    }
}

/// What is known of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PartState {
    /// Nothing, or not any more.
    #[default]
    Unknown,
    /// Confirmed not running.
    Stopped,
    /// It answered as running.
    Running,
    /// Some of it may run. It needs a start to count as running, and a stop to count as stopped.
    Lingering,
    /// It answered otherwise: it may run.
    Failed,
}

/// The action under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Busy {
    pub(crate) action: Action,
    pub(crate) serial: u64,
    /// Its timeout may outlast the lease.
    pub(crate) needs_renewal: bool,
    pub(crate) cancelled: bool,
}

/// A resource at run time.
#[derive(Clone, Debug, Default)]
pub struct Part {
    /// What is known of it.
    pub state: PartState,
    pub(crate) busy: Option<Busy>,
    /// Restarts used since it was last well for long.
    pub(crate) restarts: u32,
    /// Failures since the last success.
    pub failures: u32,
    pub(crate) failed_at: Option<HolderTime>,
    /// When the state was last seen.
    pub(crate) seen_at: HolderTime,
    /// To be stopped before anything else is started.
    pub(crate) redo: bool,
    /// A stop has failed and is repeated. The other resources do not wait for it.
    pub(crate) stop_failed: bool,
    /// [`Action::Drain`] has succeeded during this stop.
    pub(crate) drained: bool,
    pub(crate) retry_at: Option<HolderTime>,
    /// Why its last probe failed while this site stood by.
    pub(crate) unfit: Option<String>,
    /// The last result in words.
    pub last: String,
}

impl Part {
    pub(crate) fn seen_running(&mut self, now: HolderTime) {
        self.state = PartState::Running;
        self.seen_at = now;
        self.failures = 0;
        if self.failed_at.is_some_and(|at| now.since(at) >= FORGIVE_AFTER) {
            self.failed_at = None;
            self.restarts = 0;
        }
    }

    pub(crate) fn seen_stopped(&mut self, now: HolderTime) {
        self.state = PartState::Stopped;
        self.seen_at = now;
        self.redo = false;
        self.stop_failed = false;
    }

    /// A new order to run: old failures do not count, and what was seen long ago is seen anew.
    pub(crate) fn begin(&mut self, now: HolderTime, fresh: Duration) {
        self.restarts = 0;
        self.failed_at = None;
        self.redo = false;
        self.stop_failed = false;
        self.retry_at = None;
        let doubtful = self.unfit.take().is_some() || now.since(self.seen_at) >= fresh;
        if self.state == PartState::Stopped && doubtful {
            self.state = PartState::Unknown;
        }
    }

    /// Somebody else has acted on it. A failed resource still needs its stop.
    pub(crate) fn forget(&mut self) {
        if self.state != PartState::Failed {
            self.state = PartState::Unknown;
        }
    }

    /// When its next monitor is due; none while something else is done to it.
    pub(crate) fn monitor_due(&self, plan: &PartPlan) -> Option<HolderTime> {
        let interval = plan.monitor_interval?;
        let idle = self.state == PartState::Running && self.busy.is_none() && !self.redo;
        idle.then(|| self.seen_at + interval)
    }

    /// When a standby probes it next: somebody may have started it by hand, or broken it.
    pub(crate) fn probe_due(&self, plan: &PartPlan) -> Option<HolderTime> {
        // Only a probe ends "unfit", so an unfit part needs one even if it has no monitor.
        let recheck = self.unfit.is_some().then_some(STANDBY_PROBE);
        let interval = plan.monitor_interval.or(recheck)?.max(STANDBY_PROBE);
        self.busy.is_none().then(|| self.seen_at + interval)
    }

    /// The action under way.
    pub fn action(&self) -> Option<Action> {
        self.busy.as_ref().map(|busy| busy.action)
    }
}
