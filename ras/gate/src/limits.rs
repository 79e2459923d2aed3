//! Every bound of the gate, in one place.

use std::time::Duration;

/// Service addresses of one node.
pub const MAX_ADDRESSES: usize = 1024;
/// Elements of one message: an attribute's length has 16 bits.
pub const MAX_ELEMENTS: usize = 256;
/// A shorter lease does not open the gate. The kernel counts in ticks of up to 10 ms, and a timeout
/// of zero ticks would never end.
pub const MIN_OPEN: Duration = Duration::from_millis(25);
/// A longer time is a bug in the caller, not a lease.
pub const MAX_OPEN: Duration = Duration::from_hours(24);
/// The timeout of an address that stays open until it is shut: ten years. Without a timeout, it
/// would look like an element that somebody added by hand.
pub const UNTIL_SHUT: Duration = Duration::from_hours(24 * 3650);
/// How long to wait for the kernel. It answers within the call, unless it is broken.
pub const ANSWER: Duration = Duration::from_secs(1);
/// If the clocks move apart by more than this, the machine was suspended.
pub const CLOCK_JUMP: Duration = Duration::from_millis(50);
/// Bytes received at a time; the kernel's dumps come in pieces of at most this.
pub const RECEIVE: usize = 32 * 1024;
/// The most packets in one answer. A dump of [`MAX_ADDRESSES`] needs far fewer.
pub const MAX_PIECES: usize = 256;
/// How often a repair begins anew because the ruleset has changed meanwhile.
pub const REPAIR_ATTEMPTS: usize = 8;
