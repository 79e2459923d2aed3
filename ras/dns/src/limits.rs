//! Size limits, timeouts and retry intervals.

use std::time::Duration;

/// Longest DNS message: the two-octet length of RFC 1035 section 4.2.2.
pub const MAX_MESSAGE_BYTES: usize = 65_535;

/// Largest answer sent over UDP; 1,232 octets pass every usual path unfragmented.
pub const MAX_UDP_RESPONSE_BYTES: u16 = 1_232;

/// The receive buffer for UDP. It fits any datagram, so nothing is silently truncated.
pub const UDP_BUFFER_BYTES: usize = 65_535;

/// The longest wait for one TCP exchange of an update. After that, we read back to see what
/// happened. It must be well below the callers' deadlines (seconds), and above the time of a slow
/// journal write.
pub const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// The attempts of one update. Each lost race means that another writer has won, so four racing
/// sites lose at most three times each. The rest is for lost answers.
pub const MAX_UPDATE_ATTEMPTS: u8 = 12;

/// The first pause before we retry a server that vanished during our update. It doubles up to
/// [`MAX_READ_BACK_DELAY`]. A killed BIND is back after half a second or more.
pub const INITIAL_READ_BACK_DELAY: Duration = Duration::from_millis(50);

pub const MAX_READ_BACK_DELAY: Duration = Duration::from_secs(1);

/// Excludes the primary. A zone rarely has more than six authoritative servers.
pub const MAX_VERIFY_SERVERS: usize = 16;

/// Applies to each poll of an authoritative server, so a lost datagram is retried after this time.
pub const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// The first pause before we ask a lagging server again. It doubles up to [`MAX_VERIFY_DELAY`].
/// Notified secondaries follow within milliseconds, others within seconds.
pub const INITIAL_VERIFY_DELAY: Duration = Duration::from_millis(5);

pub const MAX_VERIFY_DELAY: Duration = Duration::from_millis(250);

/// Ample: one key takes about 100 bytes.
pub const MAX_KEY_FILE_BYTES: u64 = 16 * 1024;

/// A tenth of `TSIG_FUDGE_SECS`, so that the preflight warns long before updates fail.
pub const CLOCK_SKEW_WARN_SECS: u64 = 30;

/// The preflight warns of a longer TTL, in seconds. Above this, the record delays clients more than
/// their own caches do. Browsers keep addresses for about a minute.
pub const TTL_WARN_SECS: u32 = 60;

/// Addresses in one update; more than a few under a failover name is a mistake in configuration.
pub const MAX_ADDRESSES: usize = 32;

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
pub const API_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest wait for one request to EC2's metadata service, which runs on the same host.
pub const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// Must stay below five minutes: EC2 rotates a role's key that long before it expires.
pub const API_CREDENTIALS_TTL: Duration = Duration::from_mins(1);

/// Route 53 accepts five requests per second from an account.
pub const INITIAL_THROTTLE_DELAY: Duration = Duration::from_millis(200);

pub const MAX_THROTTLE_DELAY: Duration = Duration::from_secs(2);

/// The page size of a listing. Route 53 has fewer record types, so all simple sets of a name fit.
pub const MAX_API_RECORD_SETS: usize = 20;

/// Large, because a listing also contains the records of the names that follow.
pub const MAX_API_RESPONSE_BYTES: u64 = 2 * 1024 * 1024;

/// A listing has six levels, and each empty element counts as one more.
pub const MAX_API_XML_DEPTH: usize = 48;

pub const MAX_API_ERROR_CHARS: usize = 400;
