//! Timeouts, intervals, defaults and size limits of drills.

use std::time::Duration;

/// How often each member is asked for the ticket's state. If the drill has no service probe, this
/// interval limits the precision of the measured outage.
pub(super) const TICKET_POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(super) const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Bounds a read-only request to a daemon.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// A linearizable read waits for the ledger, where a decision takes at most 10 s.
pub(super) const LINEARIZABLE_QUERY_TIMEOUT: Duration = Duration::from_secs(12);
/// The drill waits for the daemon's reply this much longer than the timeout of the move or grant
/// that it requested, so that the daemon can report that timeout itself.
pub(super) const DAEMON_REPLY_GRACE: Duration = Duration::from_secs(5);
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The most probe requests in flight for one target. Further requests count as failed.
pub(super) const MAX_CONCURRENT_PROBES: usize = 32;
/// A drill may have this many probes, and also this many observers.
pub(super) const MAX_PROBES_OR_OBSERVERS: usize = 16;
/// The most responses that the watcher stores in one list, enough to watch two members for an hour.
/// Further responses are dropped, which aborts the drill.
pub(super) const MAX_RECORDED_RESPONSES: usize = 400_000;
/// The time for which the service is watched before the first move.
pub(super) const DEFAULT_BASELINE_DURATION: &str = "3s";
/// The time that the ticket stays at the other site.
pub(super) const DEFAULT_HOLD_DURATION: &str = "10s";
/// The service is watched for this long after a move, so that the end of its outage is recorded.
pub(super) const POST_MOVE_WATCH_TIME: Duration = Duration::from_millis(500);
/// A phase may exceed its predicted duration by this much.
pub(super) const DEFAULT_ALLOWED_OVERRUN_MS: u64 = 500;
/// The default outage budget is twice the predicted outage plus this time.
pub(super) const OUTAGE_BUDGET_MARGIN: Duration = Duration::from_secs(5);
/// A lost member or majority aborts the drill only after this long, so that a leader election does
/// not cause an abort.
pub(super) const CLUSTER_FAULT_ABORT_DELAY: Duration = Duration::from_secs(4);
pub(super) const ABORT_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An aborted move may still reach the ledger within this time.
pub(super) const MOVE_SUBMISSION_GRACE: Duration = Duration::from_secs(1);
pub(super) const ROLLBACK_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the drill waits for a site to report the service as running. The report lags a little
/// behind the actual start.
pub(super) const SERVICE_SEEN_RUNNING_TIMEOUT: Duration = Duration::from_secs(5);
/// The upper limit for a drill's `hold` and `baseline` times. It is needed because all responses
/// are kept in memory.
pub(super) const MAX_HOLD_OR_BASELINE: Duration = Duration::from_hours(1);
pub(super) const DEFAULT_PROBE_INTERVAL: &str = "100ms";
pub(super) const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const DEFAULT_DRILLS_DIR: &str = "/etc/tierce/drills";
/// This file in the drill directory is not a drill. It blocks days for all drills.
pub(super) const BLOCKED_DAYS_FILE: &str = "blocked.toml";
pub(super) const DEFAULT_REPORTS_DIR: &str = "/var/lib/tierce/drills";
/// Further files in the directory are ignored.
pub(super) const MAX_DRILL_FILES: usize = 1_000;
/// The number of reports kept per drill, enough for eight years of monthly runs.
pub(super) const MAX_STORED_RUNS: usize = 100;
pub(super) const MAX_TREND_RUNS: usize = 12;
/// A drill that the preflight refused is not due again for this long. Otherwise it would be retried
/// each time that the systemd timer fires.
pub(super) const REFUSED_DRILL_RETRY_DELAY: Duration = Duration::from_hours(1);
/// Unless its schedule sets `until`, a drill may start up to this long after the time of day in
/// `at`.
pub(super) const DEFAULT_START_WINDOW: Duration = Duration::from_hours(2);
/// The search for a day on which a drill may run gives up after this many days, which is two years.
pub(super) const SCHEDULE_HORIZON_DAYS: usize = 731;
/// The length of a drill's name is limited, because it also names the directory of its reports.
pub(super) const MAX_DRILL_NAME_LEN: usize = 64;
/// A write command that runs longer is killed, and its write is not acknowledged.
pub(super) const WRITE_COMMAND_TIMEOUT: Duration = Duration::from_secs(3);
/// A read command that runs longer is killed, and its phase fails.
pub(super) const READ_COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// A trial keeps its files on the file system of this directory.
pub(super) const DEFAULT_SCRATCH_DIR: &str = "/var/tmp";
/// The free space that a trial needs in addition to its copy of the data.
pub(super) const TRIAL_MIN_SPARE_DISK_BYTES: u64 = 256 << 20;
/// A trial's disk is capped at twice the size of the data plus this much.
pub(super) const TRIAL_MAX_SPARE_DISK_BYTES: u64 = 8 << 30;
/// A trial fails if a probe has not succeeded this long after the last resource has started.
pub(super) const DEFAULT_TRIAL_PROBE_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const SNAPSHOT_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const TRIAL_NICE_INCREMENT: i32 = 5;
