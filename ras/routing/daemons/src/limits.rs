//! Bounds on what this crate sends to a routing daemon, how much of a response it reads, and how
//! long it waits.

use std::time::Duration;

/// The largest response is the JSON list of routes advertised to one neighbour. This allows 500
/// bytes for each of 30,000 prefixes; a site's router announces only a few.
pub const MAX_RESPONSE_BYTES: usize = 16 << 20;

pub const READ_CHUNK_BYTES: usize = 16 * 1_024;

pub const RECONNECT_INTERVAL: Duration = Duration::from_millis(20);

pub const DAEMON_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long BIRD may take to learn a kernel route. Normally it takes 0.2 ms. If it takes this long,
/// BIRD is not watching that table.
pub const BIRD_ROUTE_LEARN_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps a route's attributes within one UPDATE, as in `tierce-bgp`.
pub const MAX_COMMUNITIES: usize = 32;

/// The number of a daemon's neighbours that are examined; any others are ignored. A site's router
/// has far fewer.
pub const MAX_EXAMINED_PEERS: usize = 256;

/// Applies to the BIRD protocol names, the FRR route map name and the VRF name in the settings.
pub const MAX_PROTOCOL_OR_MAP_NAME_LEN: usize = 63;

/// An external route's metric has 24 bits. All ones means "unreachable" (RFC 2328 section 12.4.4),
/// and some daemons treat zero as unset.
pub const OSPF_METRIC_RANGE: std::ops::RangeInclusive<u32> = 1..=0xff_fffe;

/// The number of commands in the random pattern that resynchronizes ExaBGP's pipes. Each command
/// encodes one bit, so eight stale responses match the pattern by chance in 1 of 256 cases.
pub const EXABGP_SYNC_COMMAND_COUNT: u8 = 8;
