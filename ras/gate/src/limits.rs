//! Limits and timeouts of the gate.

use std::time::Duration;

/// Limits the guarded service addresses per node.
pub const MAX_ADDRESSES: usize = 1024;
/// Limits the set elements per netlink message, because an attribute's length has 16 bits.
pub const MAX_ELEMENTS: usize = 256;
/// A shorter lease does not open the gate. The kernel counts in ticks of up to 10 ms, and a timeout
/// of zero ticks would never end.
pub const MIN_LEASE: Duration = Duration::from_millis(25);
/// A longer lease indicates a bug in the caller.
pub const MAX_LEASE: Duration = Duration::from_hours(24);
/// The timeout of an address that stays open until it is shut: ten years. Without a timeout, it
/// would look like an element that somebody added by hand.
pub const INDEFINITE_TIMEOUT: Duration = Duration::from_hours(24 * 3650);
/// Only a safeguard: a working kernel responds during the send call.
pub const NETLINK_TIMEOUT: Duration = Duration::from_secs(1);
/// If the clocks move apart by more than this, the machine was suspended.
pub const CLOCK_JUMP_THRESHOLD: Duration = Duration::from_millis(50);
/// The kernel splits a dump into datagrams of at most this size.
pub const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;
/// A dump of `MAX_ADDRESSES` elements needs far fewer.
pub const MAX_RESPONSE_DATAGRAMS: usize = 256;
/// A repair is retried if the ruleset has changed concurrently.
pub const MAX_REPAIR_ATTEMPTS: usize = 8;
