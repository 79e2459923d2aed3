//! Every bound of this crate, in one place, with its reason.

use std::time::Duration;

/// Hello interval unless configured: RFC 2328 appendix C.3, and what routers come with.
pub const HELLO: Duration = Duration::from_secs(10);

/// A neighbour silent for this long is gone, unless configured: four hellos (appendix C.3).
pub const DEAD: Duration = Duration::from_secs(40);

/// Hellos out of turn, for a neighbour just heard, are at least this far apart: who invents
/// neighbours must not make us flood the link.
pub const HELLO_GAP: Duration = Duration::from_secs(1);

/// Least time between two contents of one LSA (RFC 2328's `MinLSInterval`).
pub const CHANGE_INTERVAL: Duration = Duration::from_secs(5);

/// Least time between any two instances of one LSA: routers drop without a word what comes
/// within `MinLSArrival`, one second, of the last one. The tenth is for their clocks.
pub const ARRIVAL_GAP: Duration = Duration::from_millis(1_100);

/// An LSA goes a second time after this long. Routers keep acknowledgements back to send many at
/// once (FRR for 1 s, BIRD for up to 2.5 s), but answer a repeated LSA at once. So for one packet
/// more we know early that they have it, and a lost packet does not hold up a move.
pub const SECOND_SEND: Duration = Duration::from_millis(100);

/// Whatever else was not answered is sent again after this long. RFC 2328 suggests 5 s; but this
/// heals what a router dropped for coming too early, and then a route waits for it.
pub const RETRANSMIT: Duration = Duration::from_millis(1_500);

/// Our LSAs get a fresh instance at this age (`LSRefreshTime`).
pub const REFRESH: Duration = Duration::from_mins(30);

/// The age at which an LSA leaves the area, in seconds (`MaxAge`).
pub const MAX_AGE: u16 = 3_600;

/// Prefixes that one speaker announces; a ticket has a few. A router-LSA with as many stub links
/// still fits one packet.
pub const MAX_PREFIXES: usize = 100;

/// LSAs in our database beyond which none of an earlier life is taken over: those that this one
/// wants, and as many again.
pub const MAX_OLD_LSAS: usize = 256;

/// Longest LSA of an earlier life that is taken back to be flushed, in octets. Ours are shorter
/// than 1,300; a longer one is left to its age.
pub const MAX_OLD_LSA: usize = 4_096;

/// Neighbours on the link. All of them are named in each hello, which has to fit one packet.
pub const MAX_NEIGHBOURS: usize = 128;

/// Findings kept at once.
pub const MAX_FINDINGS: usize = 32;

/// Commands waiting for a speaker's task.
pub const MAX_COMMANDS: usize = 256;

/// Time to get everything flushed and acknowledged at the end: a flush may have to wait for
/// [`ARRIVAL_GAP`], and be sent twice.
pub const SHUTDOWN_WAIT: Duration = Duration::from_millis(3_500);

/// Pause before a broken link is opened again.
pub const REOPEN: Duration = Duration::from_secs(1);

/// Longest IPv4 packet: what one read may give.
pub const MAX_PACKET: usize = 65_535;

/// Least MTU of a link: what every IPv4 host takes (RFC 791).
pub const MIN_MTU: u16 = 576;
