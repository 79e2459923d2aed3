//! Timers and size limits of the BGP speaker. They bound how long it waits for a peer, and how much
//! memory a peer can make it use.

use std::time::Duration;

/// Longest BGP message (RFC 4271 section 4; extended messages are never negotiated).
pub const MAX_MESSAGE_BYTES: usize = 4_096;

/// The shortest hold time that RFC 4271 section 4.2 allows. Zero (no hold timer) is refused,
/// because the hold time is what makes a router drop a dead site.
pub const MIN_HOLD_TIME: Duration = Duration::from_secs(3);

/// OPEN encodes the hold time as 16 bits of seconds.
pub const MAX_HOLD_TIME: Duration = Duration::from_secs(65_535);

/// How long to wait for the peer's OPEN. RFC 4271 suggests 4 minutes, but a peer that takes over 10
/// s is of no use for moving a service.
pub const OPEN_MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);

pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The first pause before reconnecting. It doubles up to [`MAX_RECONNECT_DELAY`], and is reset when
/// a session comes up.
pub const MIN_RECONNECT_DELAY: Duration = Duration::from_millis(100);

pub const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(5);

/// Limits the rate of responses to ROUTE-REFRESH, so that a peer cannot make us flood it.
pub const MIN_ROUTE_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Withdrawn prefixes count too, because the speaker remembers their terms. A ticket normally has
/// only a few prefixes.
pub const MAX_PREFIXES_PER_SPEAKER: usize = 4_096;

/// 150 IPv6 prefixes of 17 octets each fit into 4,096 octets together with their attributes.
pub const MAX_PREFIXES_PER_UPDATE: usize = 150;

/// Limits the standard and the large communities separately, so that a route's attributes fit into
/// one UPDATE.
pub const MAX_COMMUNITIES: usize = 32;

pub const MAX_AS_PREPENDS: u8 = 16;

/// If more unsent data than this is queued, the peer counts as stalled and the session ends.
pub const MAX_SEND_BACKLOG_BYTES: usize = 1 << 20;

pub const READ_BUFFER_BYTES: usize = 16 * 1_024;

/// Allows a final NOTIFICATION to be sent before the connection closes.
pub const CLOSE_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

pub const COMMAND_QUEUE_CAPACITY: usize = 256;

/// Applies per speaker. Further anomalies are logged, but left out of the status.
pub const MAX_RECORDED_ANOMALIES: usize = 32;

/// Limits the peers of a `SpeakerGroup`, which runs one speaker per peer. Sites usually have two to
/// four edge routers.
pub const MAX_SPEAKERS_PER_GROUP: usize = 8;

/// How long a preflight waits for BFD once BGP is up. BFD starts with one packet a second.
pub const PREFLIGHT_BFD_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a running speaker's BGP session may be up without BFD before that is reported. Some
/// routers delay BFD after a session has come up.
pub const BFD_DOWN_GRACE: Duration = Duration::from_secs(30);

/// How long the search for another process's session may delay a connection attempt.
pub const CONFLICT_SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
