//! Size limits, timeouts and intervals of the test rig.

use std::time::Duration;

pub const MAX_MACHINES: usize = 16;
/// The most packets that one switch queues. Excess packets are dropped and counted.
pub const MAX_PACKETS_IN_FLIGHT: usize = 65_536;
pub const MAX_RATE_LIMIT_DELAY: Duration = Duration::from_millis(200);
pub const MAX_RECORDED_PACKETS: usize = 4_096;
/// The size of the switch's read buffer. It exceeds the interfaces' MTU of 1,500 bytes, so no
/// packet is truncated.
pub const MAX_PACKET_BYTES: usize = 2_048;
/// The name of the interface that connects each machine to the switch.
pub const TUN_INTERFACE: &str = "rig0";
pub const INTERFACE_TX_QUEUE_LEN: u32 = 10_000;
/// How often the rig checks a log or socket while it waits. The interval does not affect
/// measurements, because they use recorded timestamps.
pub const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// A daemon that is silent for this long is considered broken.
pub const DAEMON_RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a move that is requested beside other faults may take.
pub const BACKGROUND_MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Generous, because builds may be running on the same host.
pub const CLUSTER_FORMATION_TIMEOUT: Duration = Duration::from_mins(1);
pub const WITNESS_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2);
/// The `SCHED_FIFO` priority of the switch, probe and responder threads. It is below booth's
/// priority (99) and the guard's, and above that of all other processes.
pub const NETWORK_THREAD_PRIORITY: i32 = 40;
pub const LOG_TAIL_LINES: usize = 40;
pub const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds a lab's memory use, because the daemons of each node need roughly ten megabytes.
pub const MAX_LAB_NODES: usize = 32;
pub const MAX_LAB_LINKS: usize = 48;
pub const MAX_EXEC_COMMANDS_PER_NODE: usize = 64;
pub const MAX_TOPOLOGY_BYTES: u64 = 1 << 20;
/// The timeout is generous, because builds may be running on the same host.
pub const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(30);
pub const UDP_PROBE_INTERVAL: Duration = Duration::from_millis(1);
pub const HTTP_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Five minutes of replies at `UDP_PROBE_INTERVAL`.
pub const MAX_PROBE_REPLIES: usize = 300_000;
pub const MAX_LAB_REQUEST_BYTES: u64 = 4_096;
/// Limits a response on the lab's control socket. The status of the largest lab fits.
pub const MAX_LAB_RESPONSE_BYTES: u64 = 1 << 20;
/// Bounds a VM's boot and each command in it. Allows for emulation on a busy host.
pub const GUEST_TIMEOUT: Duration = Duration::from_mins(3);
