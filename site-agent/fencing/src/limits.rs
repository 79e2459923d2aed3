//! Timeouts and size limits of this crate.

use std::time::Duration;

/// Covers all attempts of one action. Existing Pacemaker configurations assume this default.
pub const DEFAULT_ACTION_TIMEOUT: Duration = Duration::from_mins(1);
/// The total number of attempts per action. It matches Pacemaker's default for `pcmk_*_retries`.
pub const DEFAULT_ACTION_ATTEMPTS: u32 = 2;
/// The largest accepted value of `pcmk_*_retries`.
pub const MAX_ACTION_ATTEMPTS: u32 = 100;
/// The upper bound for the timeout of a request, and for each configured timeout and delay.
pub const MAX_TIMEOUT_OR_DELAY: Duration = Duration::from_hours(1);
/// A command that cuts the power must leave one fifth of its level's remaining time for the status
/// check, because an unchecked "off" proves nothing. A step that prepares the command may also use
/// only one fifth.
pub const STATUS_CHECK_TIME_DIVISOR: u32 = 5;
/// A device may still report "on" for this long after it has accepted an "off". Most agents wait by
/// themselves, but some only forward the command.
pub const POWER_SETTLE_TIME: Duration = Duration::from_secs(3);
pub const POWER_SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(200);
pub const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(300);
/// For this long, a device's report that a node has power overrules an operator's confirmation.
pub const POWER_ON_REPORT_TTL: Duration = Duration::from_mins(10);
/// The wait for a crash announcement ends at least this long before the request's deadline, so that
/// the power devices still have time. The reserve is capped at half of the remaining time.
pub const TIME_RESERVED_AFTER_CRASH_WAIT: Duration = Duration::from_secs(20);
/// With this many unfinished fencings, new requests are refused. That is ample for a site, which
/// has at most 32 nodes.
pub const MAX_PENDING_REQUESTS: usize = 256;
pub const MAX_DEVICES: usize = 1_024;
pub const MAX_DEVICE_PARAMETERS: usize = 256;
pub const MAX_NAME_LEN: usize = 255;
/// Topology levels are numbered from 1 up to this value, as in Pacemaker.
pub const MAX_TOPOLOGY_LEVEL: u8 = 9;
pub const MAX_RECORDED_ATTEMPTS: usize = 64;
pub const MAX_HISTORY_RECORDS: usize = 256;
/// Progress steps are dropped while the channel is full. The outcome uses a separate channel and is
/// never dropped.
pub const PROGRESS_CHANNEL_CAPACITY: usize = 64;
pub const MAX_FAILURE_MESSAGE_CHARS: usize = 300;
/// The limit for a device's plug list. It is high because a hypervisor may list thousands of
/// guests.
pub const MAX_PLUGS: usize = 65_536;
pub const MAX_METADATA_XML_NODES: u32 = 100_000;
/// A killed agent that has not exited after this long is abandoned.
pub const KILLED_AGENT_EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// If an agent prints more, its command fails with `FailureKind::Broken`.
pub const MAX_AGENT_STDOUT_BYTES: usize = 1 << 20;
/// Only this many bytes from the start of an agent's stderr are kept.
pub const MAX_AGENT_STDERR_BYTES: usize = 16 << 10;
/// The wait before the first retransmission. It then doubles, up to four times this value. It can
/// be short because a BMC that responds at all does so within milliseconds.
pub const IPMI_RETRANSMIT_INTERVAL: Duration = Duration::from_millis(100);
pub const IPMI_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than for IPMI, because each poll needs a TLS session.
pub const REDFISH_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Leaves a wide margin: the Redfish description of a system is typically some tens of kilobytes.
pub const MAX_REDFISH_RESPONSE_BYTES: u64 = 4 << 20;
pub const MAX_AGENT_STDIN_BYTES: u64 = 1 << 20;
