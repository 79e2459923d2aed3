//! Timeouts, polling intervals and size limits of the executor.

use std::ops::Range;
use std::time::Duration;

/// Equals Pacemaker's default, which existing cluster configurations assume.
pub const DEFAULT_ACTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Stops do not count towards the limit.
pub const DEFAULT_MAX_PARALLEL_ACTIONS: usize = 8;
pub const MAX_PARALLEL_ACTIONS: usize = 256;
/// The time between two attempts to run the missing script of a started resource.
pub(crate) const MISSING_SCRIPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The time between SIGTERM and SIGKILL.
pub const SIGTERM_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// A process that outlives SIGKILL by this long is reported as unkillable.
pub const SIGKILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Only the tail is kept, separately for stdout and stderr.
pub const MAX_ACTION_OUTPUT_BYTES: usize = 8 << 10;
/// Replaces `MAX_ACTION_OUTPUT_BYTES` for the `meta-data` action, whose output must be complete.
pub const MAX_METADATA_BYTES: usize = 1 << 20;
pub const MAX_METADATA_XML_NODES: u32 = 100_000;
/// Applies to resource ids, and to the names of agents, providers and parameters.
pub const MAX_NAME_BYTES: usize = 255;
pub const MAX_PARAMS_PER_RESOURCE: usize = 1000;
pub const DBUS_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two searches for the sockets, timers and `PartOf=` units that belong to the
/// managed units.
pub const UNIT_DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// Replaces `UNIT_DISCOVERY_INTERVAL` while a unit's drop-ins still have to be installed or
/// removed.
pub const UNIT_DISCOVERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a start waits for the drop-ins to follow a change of the configuration.
pub const DROP_IN_UPDATE_TIMEOUT: Duration = Duration::from_secs(2);
/// Applies to each `systemctl` command that takes a unit out of Tierce's control. Exceeds systemd's
/// default stop timeout.
pub const UNIT_RELEASE_TIMEOUT: Duration = Duration::from_secs(100);
/// Bounds how long after a unit's start new mounts and addresses are attributed to the unit.
/// Attribution ends with the first observation inside this range, or else at the range's end.
pub const UNIT_EFFECT_ATTRIBUTION_WINDOW: Range<Duration> =
    Duration::from_secs(5)..Duration::from_secs(35);
/// A service that exits sooner has failed, whatever its exit code.
pub const MIN_UPTIME_FOR_CLEAN_EXIT: Duration = Duration::from_secs(2);
/// After this many failed unit discoveries in a row, further failures are reported as faults. Fewer
/// are tolerated, because systemd is briefly unreachable during an upgrade.
pub const MAX_FAILED_UNIT_DISCOVERIES: u32 = 5;
/// Tierce restarts a cleanly exited unit only within this time. A unit that is still down
/// afterwards counts as failed, because systemd is evidently skipping its start.
pub const CLEAN_EXIT_RESTART_WINDOW: Duration = Duration::from_secs(10);
/// Processes that remain after a unit's stop get this long to exit before they receive SIGTERM.
pub const LEFTOVER_PROCESS_GRACE_PERIOD: Duration = Duration::from_secs(1);
/// Added to a unit's own timeout to derive the default action timeout, so that systemd times out
/// first.
pub const UNIT_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// Caps the action timeout that is derived from a unit's own timeout, which may be `infinity`.
pub const MAX_UNIT_ACTION_TIMEOUT: Duration = Duration::from_hours(1);
/// The polling interval for a unit that is changing its state.
pub const UNIT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Bounds the wait for a start or stop that Pacemaker has in progress.
pub const PACEMAKER_UNIT_MONITOR_TIMEOUT: Duration = Duration::from_secs(2);
pub const SYSTEMD_RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because a hung bus must not delay a stop.
pub const PRE_STOP_OBSERVATION_TIMEOUT: Duration = Duration::from_millis(250);
/// The polling interval for a cgroup whose processes are ending.
pub const CGROUP_POLL_INTERVAL: Duration = Duration::from_millis(4);
/// How often a stop reads its lease, which a forced revoke can shorten.
pub const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Applies to the stop action that cleans up after the kill of a contained resource, and to the
/// probe that looks for a daemon outside the empty cgroup.
pub const MIN_POST_KILL_CLEANUP_TIMEOUT: Duration = Duration::from_millis(100);
pub const MAX_POST_KILL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a planned stop waits for remote TCP peers to acknowledge the resource's queued data.
pub const CONNECTION_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// For this long after a contained resource was killed, further stops succeed at once, unless a
/// probe finds the resource running again.
pub const KILL_PROOF_LIFETIME: Duration = Duration::from_mins(1);

pub const EMERGENCY_STOP_RETRY_INTERVAL: Duration = Duration::from_millis(100);
pub const MAX_SCANNED_PROCESSES: usize = 65_536;
/// Exit reasons go into the CIB, which is replicated to every node.
pub const MAX_EXIT_REASON_CHARS: usize = 256;

/// How long a stop waits for the end of a unit's reload, during which systemd skips `ExecStop=`.
pub(crate) const UNIT_RELOAD_GRACE_PERIOD: Duration = Duration::from_millis(250);
