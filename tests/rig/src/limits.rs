//! Size limits, timeouts and intervals of the test rig.

use std::time::Duration;

pub const MAX_MACHINES: usize = 16;
/// Per switch. Excess packets are dropped and counted.
pub const MAX_PACKETS_IN_FLIGHT: usize = 65_536;
pub const MAX_QUEUE_DELAY: Duration = Duration::from_millis(200);
pub const MAX_RECORDED_PACKETS: usize = 4_096;
/// Above the interfaces' MTU of 1,500 bytes.
pub const MAX_PACKET_BYTES: usize = 2_048;
/// Connects each machine to the switch.
pub const TUN_INTERFACE: &str = "rig0";
pub const INTERFACE_TX_QUEUE_LEN: u32 = 10_000;
/// For waiting on logs and sockets. Measurements use recorded timestamps, so this does not affect
/// them.
pub const POLL_INTERVAL: Duration = Duration::from_millis(4);
/// A daemon that is silent for this long is considered broken.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// Generous, because builds may be running on the same host.
pub const CLUSTER_FORMATION_TIMEOUT: Duration = Duration::from_mins(1);
pub const WITNESS_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2);
/// Real-time priority: below booth's 99 and the guard's, above all other processes.
pub const SWITCH_PRIORITY: i32 = 40;
pub const LOG_TAIL_LINES: usize = 40;
pub const POWER_OFF_TIMEOUT: Duration = Duration::from_secs(5);
/// The daemons of each lab node need memory in the order of ten megabytes.
pub const MAX_NODES: usize = 32;
pub const MAX_LINKS: usize = 48;
pub const MAX_EXEC_COMMANDS: usize = 64;
pub const MAX_TOPOLOGY_BYTES: u64 = 1 << 20;
/// Allows for a host that is busy with builds.
pub const DAEMON_START_TIMEOUT: Duration = Duration::from_secs(30);
pub const UDP_PROBE_INTERVAL: Duration = Duration::from_millis(1);
pub const HTTP_PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// Five minutes of replies at `UDP_PROBE_INTERVAL`.
pub const MAX_REPLIES: usize = 300_000;
pub const MAX_REQUEST_BYTES: u64 = 4_096;
/// Fits the status of the largest lab.
pub const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// Bounds a VM's boot and each command in it. Allows for emulation on a busy host.
pub const GUEST_TIMEOUT: Duration = Duration::from_mins(3);
