//! Bounds on the gate's addresses, lease durations and netlink exchanges. Several follow from the
//! kernel's timer resolution and message format.

use std::time::Duration;

/// The limit applies per node, to IPv4 and IPv6 addresses together.
pub const MAX_GUARDED_ADDRESSES: usize = 1024;
/// Limits the set elements per netlink message, because an attribute's length has 16 bits.
pub const MAX_ELEMENTS_PER_MESSAGE: usize = 256;
/// A shorter lease does not open the gate. The kernel counts in ticks of up to 10 ms, and a timeout
/// of zero ticks would never end.
pub const MIN_LEASE: Duration = Duration::from_millis(25);
/// A longer lease indicates a bug in the caller.
pub const MAX_LEASE: Duration = Duration::from_hours(24);
/// The timeout of an address that stays open until it is shut: ten years. An explicit value is
/// needed, because an element without one gets the set's default timeout of one second.
pub const OPEN_UNTIL_SHUT_TIMEOUT: Duration = Duration::from_hours(24 * 3650);
/// The receive timeout of a netlink socket. It is only a safeguard, because a working kernel has
/// queued its response by the time the send call returns.
pub const NETLINK_TIMEOUT: Duration = Duration::from_secs(1);
/// If `CLOCK_BOOTTIME` and `CLOCK_MONOTONIC` move apart by more than this, the machine is assumed
/// to have been suspended.
pub const CLOCK_JUMP_THRESHOLD: Duration = Duration::from_millis(50);
/// The kernel splits a dump into datagrams of at most this size.
pub const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;
/// Limits the datagrams read for one netlink response. A dump of `MAX_GUARDED_ADDRESSES` elements
/// needs far fewer.
pub const MAX_RESPONSE_DATAGRAMS: usize = 256;
/// A repair starts over if another process changes the ruleset meanwhile. After this many attempts,
/// it fails with `EBUSY`.
pub const MAX_REPAIR_ATTEMPTS: usize = 8;
