//! Size limits, timeouts and retry intervals.

use std::time::Duration;

/// Longest DNS message: the two-octet length of RFC 1035 section 4.2.2.
pub const MAX_MESSAGE_BYTES: usize = 65_535;

/// Largest answer sent over UDP; 1,232 octets pass every usual path unfragmented.
pub const MAX_UDP_RESPONSE_BYTES: u16 = 1_232;

/// The receive buffer for UDP. It fits any datagram, so nothing is silently truncated.
pub const UDP_BUFFER_BYTES: usize = 65_535;

/// The longest silence in a TCP exchange. If an update times out, the fence record is read back to
/// learn its outcome. The timeout must leave time for that within the caller's deadline, yet exceed
/// a slow journal write at the name server.
pub const TCP_EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// For each name server. Up to this many names have a connection each, and cannot delay each other.
pub const MAX_CHECK_CONNECTIONS: usize = 4;

/// For each name server. Together with those for checks, they fit BIND's listen queue of 10.
pub const MAX_UPDATE_CONNECTIONS: usize = 6;

/// For each name server. After lost responses, this many zones can retry without delaying each
/// other.
pub const MAX_RETRY_CONNECTIONS: usize = 4;

/// An update is retried if it loses a race or its response is lost. A lost race means that another
/// writer has succeeded, so even if four sites write at once, each loses at most three times. The
/// remaining attempts allow for lost responses.
pub const MAX_UPDATE_ATTEMPTS: u8 = 12;

/// The first pause between attempts to read back an update whose response was lost. It doubles up
/// to [`MAX_READ_BACK_DELAY`], because the server may be restarting, which takes BIND half a second
/// or more.
pub const INITIAL_READ_BACK_DELAY: Duration = Duration::from_millis(50);

pub const MAX_READ_BACK_DELAY: Duration = Duration::from_secs(1);

/// Limits `Settings::verify_servers`, the servers that are polled to confirm that an update has
/// propagated. A zone rarely has more than six authoritative servers.
pub const MAX_VERIFY_SERVERS: usize = 16;

/// Applies to each poll of an authoritative server, so a lost datagram is retried after this time.
pub const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The first pause before we ask a lagging server again. It doubles up to
/// [`MAX_PROPAGATION_POLL_DELAY`]. Notified secondaries follow within milliseconds, others within
/// seconds.
pub const INITIAL_PROPAGATION_POLL_DELAY: Duration = Duration::from_millis(5);

pub const MAX_PROPAGATION_POLL_DELAY: Duration = Duration::from_millis(250);

/// Far more than a key file needs: a TSIG key takes about 100 bytes.
pub const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

/// A tenth of `TSIG_FUDGE_SECS`, so that the preflight warns long before updates fail.
pub const CLOCK_SKEW_WARN_SECS: u64 = 30;

/// The preflight warns if the TTL is longer than this. Browsers cache addresses for about a minute
/// anyway, so only a longer TTL delays them further.
pub const TTL_WARN_SECS: u32 = 60;

/// A service has only a few addresses at one site, so a longer list indicates a configuration
/// mistake.
pub const MAX_ADDRESSES_PER_UPDATE: usize = 32;

/// How many datagrams that do not match the query are skipped before we give up.
pub const MAX_MISMATCHED_RESPONSES: u16 = 64;

/// Allowed clock difference for TSIG, seconds (RFC 8945 section 10 recommends 300).
pub const TSIG_FUDGE_SECS: u16 = 300;

/// Longest site name: one DNS label.
pub const MAX_SITE_NAME_BYTES: usize = 63;

/// Longest fence text: one DNS character-string.
pub const MAX_FENCE_TEXT_BYTES: usize = 255;

/// AWS says that a change generally reaches all name servers of Route 53 within this time.
pub const ROUTE53_PROPAGATION_DELAY: Duration = Duration::from_mins(1);

/// The longest wait for one request to Route 53, with a TLS handshake across an ocean.
pub const ROUTE53_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest wait for one request to EC2's metadata service, which runs on the same host.
pub const EC2_METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an access key is reused. This must stay below five minutes, because EC2 may hand out an
/// instance role's key until five minutes before it expires.
pub const AWS_KEY_CACHE_TTL: Duration = Duration::from_mins(1);

/// The first backoff after throttling. It is a fifth of a second, because Route 53 accepts five
/// requests per second from an account.
pub const INITIAL_THROTTLE_DELAY: Duration = Duration::from_millis(200);

pub const MAX_THROTTLE_DELAY: Duration = Duration::from_secs(2);

/// The page size when listing record sets. Without routing policies, a name has one set per record
/// type. Route 53 supports fewer types than this, so one page holds all sets of a name.
pub const ROUTE53_RECORD_SETS_PER_PAGE: usize = 20;

/// The limit is large, because a Route 53 listing continues past the requested name into the
/// records of other names.
pub const MAX_ROUTE53_RESPONSE_BYTES: u64 = 2 * 1024 * 1024;

/// A Route 53 listing nests only six levels deep. The margin is needed because the depth check
/// counts each self-closing element as a level that is never closed.
pub const MAX_ROUTE53_XML_DEPTH: usize = 48;

pub const MAX_ROUTE53_ERROR_CHARS: usize = 400;
