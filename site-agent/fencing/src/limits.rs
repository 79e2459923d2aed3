//! Timeouts and size limits of this crate.

use std::time::Duration;

/// Covers all attempts of one action. Existing Pacemaker configurations assume this default.
pub const DEFAULT_ACTION_TIMEOUT: Duration = Duration::from_mins(1);
/// Pacemaker's default for `pcmk_*_retries`.
pub const DEFAULT_ACTION_ATTEMPTS: u32 = 2;
/// The largest accepted value of `pcmk_*_retries`.
pub const MAX_ACTION_ATTEMPTS: u32 = 100;
/// Also limits configured delays.
pub const MAX_TIMEOUT: Duration = Duration::from_hours(1);
/// A level's remaining time divided by this is reserved for the status check, because an unchecked
/// "off" proves nothing.
pub const STATUS_TIME_DIVISOR: u32 = 5;
/// A device may still report "on" for this long after it has accepted an "off". Most agents wait by
/// themselves, but some only forward the command.
pub const POWER_SETTLE_TIME: Duration = Duration::from_secs(3);
pub const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(200);
pub const COMMAND_RETRY_DELAY: Duration = Duration::from_millis(300);
/// For this long, a device's report that a node has power overrules an operator's confirmation.
pub const POWER_ON_REPORT_TTL: Duration = Duration::from_mins(10);
/// The wait for a crash kernel leaves the devices this long, or half of the remaining time if that
/// is less.
pub const TIME_RESERVED_AFTER_GRACE: Duration = Duration::from_secs(20);
/// Ample for a site, which has at most 32 nodes.
pub const MAX_PENDING_REQUESTS: usize = 256;
pub const MAX_DEVICES: usize = 1_024;
pub const MAX_DEVICE_PARAMETERS: usize = 256;
pub const MAX_NAME_LEN: usize = 255;
/// Levels are numbered from 1 to this, as in existing configurations.
pub const MAX_LEVEL: u8 = 9;
pub const MAX_RECORDED_ATTEMPTS: usize = 64;
pub const MAX_HISTORY_RECORDS: usize = 256;
/// Further steps are dropped. The outcome uses a separate channel and is never dropped.
pub const PROGRESS_CHANNEL_CAPACITY: usize = 64;
pub const MAX_MESSAGE_CHARS: usize = 300;
/// A hypervisor may list several thousand guests.
pub const MAX_PLUGS: usize = 65_536;
pub const MAX_METADATA_XML_NODES: u32 = 100_000;
/// A killed agent that has not exited after this long is abandoned.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// An agent that prints more fails with `Broken`.
pub const MAX_STDOUT_BYTES: usize = 1 << 20;
/// The start of the output is kept.
pub const MAX_STDERR_BYTES: usize = 16 << 10;
/// The interval doubles, up to four times this value. A BMC responds within milliseconds, unless it
/// has lost the request or lacks the cipher suite.
pub const IPMI_RETRANSMIT_INTERVAL: Duration = Duration::from_millis(100);
pub const IPMI_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than for IPMI, because each poll needs a TLS session.
pub const REDFISH_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A system resource typically has some tens of kilobytes.
pub const MAX_REDFISH_RESPONSE_BYTES: u64 = 4 << 20;
pub const MAX_STDIN_BYTES: u64 = 1 << 20;
