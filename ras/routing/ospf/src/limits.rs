//! Protocol timers and size limits of this crate.

use std::time::Duration;

/// The value of RFC 2328 appendix C.3, and the usual default of routers.
pub const DEFAULT_HELLO_INTERVAL: Duration = Duration::from_secs(10);

/// Four hello intervals (RFC 2328 appendix C.3).
pub const DEFAULT_DEAD_INTERVAL: Duration = Duration::from_secs(40);

/// The speaker answers a new neighbour with an early hello, but no sooner than this after its
/// previous hello. Otherwise, an attacker who invents neighbours could make it flood the link.
pub const MIN_EARLY_HELLO_GAP: Duration = Duration::from_secs(1);

/// The default minimum time between two originations of one LSA (RFC 2328 appendix B).
pub const MIN_LS_INTERVAL: Duration = Duration::from_secs(5);

/// The minimum time between two instances of one LSA. Routers silently drop an instance that comes
/// within `MinLSArrival` (one second) of the last. The extra tenth allows for their clocks.
pub const MIN_LSA_ARRIVAL_GAP: Duration = Duration::from_millis(1_100);

/// An unacknowledged LSA is sent a second time after this long. Routers delay acknowledgements to
/// batch them (FRR for 1 s, BIRD for up to 2.5 s), but answer a repeated LSA at once. So one extra
/// packet gets us an early confirmation, and a lost packet hardly delays a move.
pub const FIRST_RETRANSMIT_DELAY: Duration = Duration::from_millis(100);

/// Shorter than the 5 s that RFC 2328 suggests, because a route is delayed by this long if a router
/// has dropped an LSA that came too early.
pub const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(1_500);

/// An exchange with the designated router counts as stalled after this many retransmissions in
/// ExStart. They take longer than a router's usual retransmit interval of 5 s.
pub const MAX_EXSTART_RETRANSMISSIONS: u8 = 5;

/// Our LSAs get a fresh instance at this age (`LSRefreshTime`).
pub const LS_REFRESH_TIME: Duration = Duration::from_mins(30);

/// The age at which an LSA leaves the area, in seconds (`MaxAge`).
pub const MAX_AGE: u16 = 3_600;

/// A router-LSA with this many stub links still fits one packet. A ticket has only a few prefixes.
pub const MAX_PREFIXES: usize = 100;

/// The speaker stores (adopts) LSAs that an earlier run left in the area, in order to replace or
/// flush them. It adopts no more once its database has this many entries. The value leaves room for
/// `MAX_PREFIXES` current LSAs and as many old ones.
pub const MAX_ADOPTED_LSAS: usize = 256;

/// The longest LSA of an earlier run that the speaker stores in order to flush it. The speaker's
/// own LSAs are normally shorter than 1,300 bytes. An LSA above the limit is left to age out.
pub const MAX_ADOPTED_LSA_BYTES: usize = 4_096;

/// Each hello lists all neighbours, and has to fit one packet.
pub const MAX_NEIGHBOURS: usize = 128;

pub const MAX_ANOMALIES: usize = 32;

pub const MAX_QUEUED_COMMANDS: usize = 256;

/// Long enough for the final flush of an LSA to wait for `MIN_LSA_ARRIVAL_GAP`, and then to be
/// retransmitted twice.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(3_500);

pub const SOCKET_REOPEN_INTERVAL: Duration = Duration::from_secs(1);

/// The largest possible IPv4 packet, so that a read is never truncated.
pub const MAX_PACKET_BYTES: usize = 65_535;

/// Every IPv4 host must accept packets of this size (RFC 791).
pub const MIN_MTU: u16 = 576;

/// A router's anomalies are dropped after this time without a new one. Our own dead interval could
/// be too short, because that router's hello interval may be the mismatch.
pub const ANOMALY_LIFETIME: Duration = Duration::from_mins(2);
