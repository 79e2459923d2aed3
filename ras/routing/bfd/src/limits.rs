//! Bounds on BFD packet intervals, packet sizes and ports. Where RFC 5880 or RFC 5881 prescribes a
//! value, the constant cites the section.

use std::ops::RangeInclusive;
use std::time::Duration;

/// The shortest allowed interval. With a shorter one, a busy host sends its packets too late.
pub const MIN_PACKET_INTERVAL: Duration = Duration::from_millis(10);

/// The longest allowed interval. A longer one is of no use, because the BGP hold timer would
/// normally detect a failure first.
pub const MAX_PACKET_INTERVAL: Duration = Duration::from_secs(10);

/// RFC 5880 section 6.8.3 requires a transmit interval of at least one second while the session is
/// not up.
pub const MIN_INTERVAL_UNTIL_UP: Duration = Duration::from_secs(1);

/// How long the peer may keep sending an unknown discriminator before that is reported as an
/// anomaly. After a restart, such packets are normal until the peer's old session times out.
pub const UNKNOWN_DISCRIMINATOR_GRACE: Duration = Duration::from_secs(10);

/// No packet can be longer, because its Length field has one octet (RFC 5880 section 4.1).
pub const MAX_PACKET_BYTES: usize = 255;

/// RFC 5881 section 4 requires the UDP source port of control packets to be in this range.
pub const SOURCE_PORTS: RangeInclusive<u16> = 49_152..=65_535;

/// How many source ports to try. There are 16,384, so one or two attempts usually suffice.
pub const MAX_BIND_ATTEMPTS: u16 = 16;

/// Bounds the memory that a misbehaving peer can consume.
pub const MAX_RECORDED_ANOMALIES: usize = 16;

/// A peer that is silent for this long has no session with another program on this host. Usual
/// intervals are at most a second.
pub const CONFLICT_LISTEN_TIME: Duration = Duration::from_secs(2);

/// How long a session stays reserved for another program that has lost it. A restarted BIRD
/// connects after 5 s.
pub const MAX_CONFLICT_HOLD_DOWN: Duration = Duration::from_secs(30);
