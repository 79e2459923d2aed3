//! Every bound of this crate, in one place.

use std::ops::Range;
use std::time::Duration;

/// Timeout of an action when nothing else is said; the value existing configurations assume.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);
/// Actions that may run at once, beside stops.
pub const DEFAULT_PARALLEL: usize = 8;
/// Most that may be asked for.
pub const MAX_PARALLEL: usize = 256;
/// Between TERM and KILL.
pub const TERM_GRACE: Duration = Duration::from_secs(1);
/// How long a killed process may take to disappear before the action is reported unkillable.
pub const KILL_WAIT: Duration = Duration::from_secs(5);
/// Tail kept of each of stdout and stderr.
pub const MAX_OUTPUT_BYTES: usize = 8 << 10;
/// Output kept when it is the answer: an agent's metadata.
pub const MAX_METADATA_BYTES: usize = 1 << 20;
/// XML nodes in an agent's metadata.
pub const MAX_METADATA_NODES: u32 = 100_000;
/// Longest resource id, agent or provider name.
pub const MAX_NAME_BYTES: usize = 255;
/// Parameters of one resource.
pub const MAX_PARAMETERS: usize = 1000;
/// Time to reach the system bus.
pub const BUS_CONNECT: Duration = Duration::from_secs(5);
/// The time between two searches for the sockets, timers and parts of the managed units.
pub const UNIT_REDISCOVERY: Duration = Duration::from_secs(10);
/// The same while a unit waits to be claimed or given back.
pub const UNIT_RETRY: Duration = Duration::from_secs(1);
/// How long a start waits for the drop-ins to follow a change of the configuration.
pub const UNIT_CLAIM_WAIT: Duration = Duration::from_secs(2);
/// The time for each command that gives a unit back. It exceeds systemd's default for a stop.
pub const UNIT_RELEASE: Duration = Duration::from_secs(100);
/// New mounts and addresses count as a unit's until its first monitor this long after its start.
pub const UNIT_STARTUP: Range<Duration> = Duration::from_secs(5)..Duration::from_secs(35);
/// A service that exits sooner has failed, whatever its exit code.
pub const MIN_UPTIME: Duration = Duration::from_secs(2);
/// systemd may be unreachable for this many discoveries, as during an upgrade.
pub const MAX_FAILED_DISCOVERIES: u32 = 5;
/// A unit that is still down this long after a regular exit has failed: systemd skips its start.
pub const RESTART_WINDOW: Duration = Duration::from_secs(10);
/// How long the processes that a unit's stop has left may end by themselves, before SIGTERM.
pub const LEFTOVER_GRACE: Duration = Duration::from_secs(1);
/// The default timeout of an action on a unit exceeds systemd's by this, so systemd acts first.
pub const UNIT_TIMEOUT_MARGIN: Duration = Duration::from_secs(10);
/// The greatest such default. It stands for `TimeoutStopSec=infinity`.
pub const MAX_UNIT_TIMEOUT: Duration = Duration::from_hours(1);
/// The polling interval for a unit that is changing its state.
pub const UNIT_POLL: Duration = Duration::from_millis(100);

/// How long the check of a unit of Pacemaker waits for the end of a start or a stop.
pub const FOREIGN_MONITOR: Duration = Duration::from_secs(2);
/// The time for systemd to describe a unit.
pub const SYSTEMD_ANSWER: Duration = Duration::from_secs(5);
/// The same for the description before a stop, which must not wait for a hanging bus.
pub const OBSERVATION_BEFORE_STOP: Duration = Duration::from_millis(250);
/// The polling interval for a cgroup whose processes are ending.
pub const CGROUP_POLL: Duration = Duration::from_millis(4);
/// How often a stop reads its lease, which a forced revoke can shorten.
pub const LEASE_POLL: Duration = Duration::from_millis(50);
/// The least time for the stop action that cleans up after the kill of a contained resource.
pub const MIN_CLEANUP: Duration = Duration::from_millis(100);
/// The most time for that action.
pub const MAX_CLEANUP: Duration = Duration::from_secs(1);
/// How long a planned stop lets the peers acknowledge queued data.
pub const DRAIN: Duration = Duration::from_secs(1);
/// How long the kill of a contained resource answers further stops, unless a probe objects.
pub const KILL_PROOF_LIFETIME: Duration = Duration::from_mins(1);

/// The pause before an emergency stop repeats the stops that have failed.
pub const EMERGENCY_RETRY: Duration = Duration::from_millis(100);
/// Processes that one search looks at.
pub const MAX_PROCESSES: usize = 65_536;
/// Characters of an agent's exit reason that go into the CIB, which every node holds.
pub const MAX_EXIT_REASON: usize = 256;
