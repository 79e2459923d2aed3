//! Limits of the guard. The tables are sized from them once, at start.

use std::time::Duration;

/// 10,000 tickets per site plus headroom, rounded to a power of two.
pub const MAX_TICKETS: usize = 16_384;
/// More commands would only contend for the same disks and locks.
pub const MAX_PARALLEL_STOPS: usize = 64;
/// Keeps every arm, disarm and list packet within one memory page.
pub const MAX_BATCH_ENTRIES: usize = 64;
/// Includes the path, the arguments and their NUL terminators.
pub const MAX_COMMAND_BYTES: usize = 512;
/// Includes the program path.
pub const MAX_COMMAND_ARGS: usize = 16;
/// Per ticket. Only the last resort `kill` uses process groups.
pub const MAX_PROCESS_GROUPS: usize = 8;
/// Clients at a time: the agent, its successor while it reconnects, and two observers.
pub const MAX_CLIENTS: usize = 4;
pub const MAX_PACKET_BYTES: usize = 2_560;
/// Bounds the reads from one client between deadline checks, so that a flood cannot delay a stop.
pub const MAX_PACKETS_PER_POLL: usize = 256;
/// Retries continue until the reset is due.
pub const STOP_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The kill is repeated because systemd reacts to it by running the unit's stop command in the
/// cgroup.
pub const KILL_RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A longer lease can only come from a faulty agent.
pub const MAX_LEASE_DURATION: Duration = Duration::from_hours(24);
/// Below this limit, the watchdog is petted four times per timeout.
pub const MAX_PET_INTERVAL: Duration = Duration::from_secs(1);
/// More frequent pets would only waste power.
pub const MIN_PET_INTERVAL: Duration = Duration::from_millis(50);
/// Fixed capacity of the core's effect queue, which must never reallocate.
pub const MAX_PENDING_EFFECTS: usize = 128;
