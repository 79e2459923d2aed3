//! Limits and intervals of BFD sessions.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The shortest allowed interval. With a shorter one, a busy host sends its packets too late.
pub const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// With a longer interval, the BGP hold timer would detect a failure first.
pub const MAX_INTERVAL: Duration = Duration::from_secs(10);

/// Interval until the session is up (RFC 5880 section 6.8.3 asks for at least this).
pub const SLOW_INTERVAL: Duration = Duration::from_secs(1);

/// After our restart, packets with an old discriminator are normal until the peer notices. If they
/// still come this long after the first, we report a finding.
pub const UNKNOWN_DISCRIMINATOR_GRACE: Duration = Duration::from_secs(10);

/// The Length field of RFC 5880 is one octet.
pub const MAX_PACKET_BYTES: usize = 255;

/// Required by RFC 5881 section 4.
pub const SOURCE_PORTS: RangeInclusive<u16> = 49_152..=65_535;

/// How many source ports to try. There are 16,384, so one or two attempts usually suffice.
pub const MAX_BIND_ATTEMPTS: u16 = 16;

/// Bounds the memory that a misbehaving peer can consume.
pub const MAX_ANOMALIES: usize = 16;
