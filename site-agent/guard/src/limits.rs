//! Limits of the guard. The tables are sized from them once, at start.

use std::time::Duration;

/// 10,000 tickets per site plus headroom, rounded to a power of two.
pub const MAX_TICKETS: usize = 16_384;
/// Further stop commands wait, because they would only contend for the same disks and locks.
pub const MAX_PARALLEL_STOPS: usize = 64;
/// Keeps every arm, disarm and list packet within one memory page.
pub const MAX_BATCH_ENTRIES: usize = 64;
/// The size limit of a stop command, including its path, its arguments and their NUL terminators.
pub const MAX_STOP_COMMAND_BYTES: usize = 512;
/// The limit for a stop command's arguments, counting the program path as one.
pub const MAX_STOP_COMMAND_ARGS: usize = 16;
/// The number of process groups that can be registered per ticket. Only the last resort `kill` uses
/// them.
pub const MAX_PROCESS_GROUPS: usize = 8;
/// Clients at a time: the agent, its successor while it reconnects, and two observers.
pub const MAX_CLIENTS: usize = 4;
pub const MAX_PACKET_BYTES: usize = 2_560;
/// Bounds the reads from one client between deadline checks, so that a flood cannot delay a stop.
pub const MAX_PACKETS_PER_POLL: usize = 256;
/// A failed stop command is run again after this long, until the last resort is due.
pub const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// An overdue ticket's cgroups are killed repeatedly at this interval, because systemd reacts to a
/// kill by starting the unit's stop command in the same cgroup.
pub const CGROUP_KILL_INTERVAL: Duration = Duration::from_millis(20);
/// The guard refuses a longer lease, which could only come from a faulty agent.
pub const MAX_LEASE_DURATION: Duration = Duration::from_hours(24);
/// The watchdog is petted four times per timeout, but at least this often.
pub const MAX_PET_INTERVAL: Duration = Duration::from_secs(1);
/// More frequent pets would only waste power.
pub const MIN_PET_INTERVAL: Duration = Duration::from_millis(50);
/// Fixed capacity of the core's effect queue, which must never reallocate.
pub const MAX_PENDING_EFFECTS: usize = 128;
