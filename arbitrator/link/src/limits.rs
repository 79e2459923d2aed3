//! The link's size, rate and time limits, and the settings that a daemon may choose.
//!
//! An arbitrator must serve 2,000 connections of unrelated tenants in 300 MB. So each connection
//! may use only a little memory, and each tenant's work is metered. The strictest limits apply to
//! clients that have not shown a certificate yet.

use std::time::Duration;

use crate::error::LinkError;

/// A larger message must be split across several frames. For example, ledger snapshots are sent in
/// chunks of 256 KiB.
pub const MAX_FRAME_BYTES: usize = 4 << 20;
/// Larger than the current hello, which leaves room for fields of later versions.
pub const MAX_HELLO_BYTES: usize = 256;
/// Large enough for a response that holds two certificates, a full CRL and a full key list.
pub const MAX_JOIN_MESSAGE_BYTES: usize = 256 << 10;
/// Enough for a join string with eight addresses, each of the maximum length.
pub const MAX_JOIN_STRING_BYTES: usize = 4_096;
/// The most `host:port` addresses that one join string or one peer may list.
pub const MAX_ADDRESSES_PER_LIST: usize = 8;
/// Enough for a DNS name of the maximum 253 bytes, a colon and a port.
pub const MAX_ADDRESS_BYTES: usize = 260;
/// Limits the socket addresses that are dialled for one resolved host name.
pub const MAX_DIAL_TARGETS_PER_HOST: usize = 16;
/// Limits the incoming packets of each connection. With full packets, this is about 5 MB/s, which
/// is enough to transfer a ledger snapshot or a diagnostic report.
pub const CONNECTION_PACKETS_PER_SECOND: u32 = 4_000;
pub const CONNECTION_PACKET_BURST: u32 = 8_000;
/// Bounds the table of per-connection packet limiters. A large arbitrator has 2,000 connections.
pub const MAX_RATE_LIMITED_SENDERS: usize = 8_192;
/// The slots that one tenant's unprocessed messages may occupy. This limits the tenant to 8 MiB
/// (see `QUEUE_SLOT_BYTES`) and to a small part of the shared event queue.
pub const TENANT_QUEUE_SLOTS: u32 = 128;
/// A queued message occupies one of its tenant's slots, plus one for each multiple of this size.
pub const QUEUE_SLOT_BYTES: usize = 64 << 10;
/// An incoming frame costs one token of its tenant's `frames_per_second` quota, plus one for each
/// multiple of this size, because large frames take more work.
pub const FRAME_BYTES_PER_QUOTA_TOKEN: usize = 4 << 10;
/// Applies separately to joins and to certificate renewals. The limit is low, because each request
/// costs a signature and up to two disk syncs.
pub const MAX_CONCURRENT_JOINS: usize = 8;
/// Limits join connections that have not sent a request yet. At the limit, the oldest is closed.
pub const MAX_IDLE_JOIN_CONNECTIONS: usize = 128;
/// Limits each step of a join or a certificate renewal, such as reading the request. The client and
/// the server both enforce it.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the open requests in which half of a split site asks whether it may continue. The limit
/// can be high, because [`VERDICT_TIMEOUT`] keeps each request short.
pub const MAX_CONCURRENT_VERDICT_REQUESTS: usize = 1_024;
/// Enforced by both client and server. It is short, so that a client can try several times before
/// its last verdict expires.
pub const VERDICT_TIMEOUT: Duration = Duration::from_secs(1);
pub const MAX_VERDICT_MESSAGE_BYTES: usize = 128;
/// The limit is low, because building a diagnostic report reads and compresses recorded events,
/// which is expensive.
pub const MAX_CONCURRENT_REPORTS: usize = 3;
pub const MAX_CONCURRENT_REPORTS_PER_TENANT: usize = 2;
/// Enforced by both sides. Allows for tens of megabytes over a slow link.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
/// A member that is not reached within this time is left out of a report.
pub const REPORT_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Limits the compressed diagnostic report that one process returns.
pub const MAX_REPORT_BYTES: usize = 64 << 20;
/// Limits the lease-query and control-relay connections from the site's other nodes, counted
/// together. A site has at most a few dozen nodes.
pub const MAX_FOLLOWER_CONNECTIONS: usize = 128;
/// Limits one lease query, at both the client and the server. The client also uses it as its
/// connect timeout.
pub const LEASE_QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits connecting to the site's active agent, not the duration of the relayed command.
pub const RELAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Enough for 10,000 tickets.
pub const MAX_LEASE_MESSAGE_BYTES: usize = 2 << 20;
pub const REQUEST_KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(50);
/// A request fails if its server acknowledges no keep-alive for this long.
pub const REQUEST_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// QUIC fixes its idle timeout at the handshake, but lease times can change. So this exceeds every
/// lease, and the link itself enforces [`ConnectionTimers::idle_timeout`].
pub const QUIC_IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// A peer may delay an acknowledgement by this much (RFC 9000, 18.2).
pub const MAX_ACK_DELAY: Duration = Duration::from_millis(25);
pub const MAX_PKI_FILE_BYTES: u64 = 16 << 20;
pub const MAX_TENANTS: usize = 10_000;
/// Bounds the resources that unauthenticated clients can hold.
pub const MAX_OPEN_HANDSHAKES: usize = 256;
/// Without this limit, a process that dialled thousands of peers at once would spend all its time
/// on handshakes, time them out and start again. In a measurement on half a core, 2,000
/// simultaneous dials never settled. A site has only a handful of peers, so it never reaches the
/// limit.
pub const MAX_CONCURRENT_DIALS: usize = 64;
/// When at least this many handshakes are open, a new client must first prove that it owns its
/// source address (QUIC Retry).
pub const ADDRESS_VALIDATION_THRESHOLD: usize = 192;

/// Flow control: the bytes that a peer may have in flight on one stream.
pub const STREAM_RECEIVE_WINDOW: u32 = 256 << 10;
/// Flow control: the bytes that a peer may have in flight on all streams together.
pub const CONNECTION_RECEIVE_WINDOW: u32 = 1 << 20;
/// Unacknowledged bytes kept for retransmission, per peer.
pub const SEND_WINDOW: u64 = 1 << 20;
/// Per connection and direction. On overflow, the oldest datagrams are dropped.
pub const DATAGRAM_BUFFER_BYTES: usize = 64 << 10;
/// The requested size of each kernel buffer of the shared UDP socket. It holds about 17 ms of
/// traffic at 1 Gbit/s.
pub const SOCKET_BUFFER_BYTES: usize = 2 << 20;
/// quinn buffers at most this much for each connection attempt that has not been accepted yet.
pub const PRE_ACCEPT_BUFFER_BYTES: u64 = 16 << 10;
pub const PRE_ACCEPT_BUFFER_TOTAL_BYTES: u64 = 4 << 20;
/// The default; `Ca::with_certificate_lifetime` overrides it.
pub const MEMBER_CERTIFICATE_LIFETIME: Duration = Duration::from_hours(90 * 24);
pub const CA_CERTIFICATE_LIFETIME: Duration = Duration::from_hours(3_650 * 24);
/// An honest machine needs one certificate in two months.
pub const MAX_CERTIFICATES_PER_MACHINE_AND_DAY: usize = 8;
/// Limits the certificates and invitations that a member can request. Setting up a site of 32 nodes
/// takes 64.
pub const MAX_RECORDS_PER_MEMBER_AND_DAY: usize = 160;
/// An entry takes up to 41 bytes.
pub const MAX_CRL_ENTRIES: usize = 1_024;
/// Keeps one member from pushing the revocations of others out of the list.
pub const MAX_REVOKED_SERIALS_PER_MEMBER: usize = 64;
pub const MAX_KEYS_PER_MEMBER: usize = 64;
pub const MAX_REMEMBERED_REMOVED_MEMBERS: usize = 64;
/// Limits an exchange of key lists between two nodes of a site.
pub const KEY_EXCHANGE_TIMEOUT: Duration = Duration::from_secs(3);
/// A certificate's validity starts this long before it is issued, so that a member whose wall clock
/// is an hour slow still accepts it.
pub const CERTIFICATE_BACKDATE: Duration = Duration::from_mins(70);

/// Limits that keep one tenant from starving the others on a shared socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TenantQuota {
    pub max_connections: usize,
    /// Applies to each connection separately. Excess incoming datagrams are dropped.
    pub datagrams_per_second: u32,
    pub datagram_burst: u32,
    /// Applies to all of the tenant's connections together, and is also the burst size. Large
    /// frames count several times; see `FRAME_BYTES_PER_QUOTA_TOKEN`.
    pub frames_per_second: u32,
}

impl Default for TenantQuota {
    fn default() -> Self {
        Self {
            max_connections: 64,
            datagrams_per_second: 2_000,
            datagram_burst: 500,
            frames_per_second: 20_000,
        }
    }
}

/// The timers of a member connection, which follow its tenant's lease times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionTimers {
    /// Each side probes a connection that has been quiet for 1.5 times this interval.
    pub keep_alive_interval: Duration,
    /// The link reports a peer that acknowledges nothing for this long. After half of this time,
    /// it starts to dial a replacement.
    pub unresponsive_after: Duration,
    /// The link closes a connection on which nothing is acknowledged for this long (I4).
    pub idle_timeout: Duration,
}

#[derive(Debug, Clone)]
pub struct QuicLinkSettings {
    /// Application protocols between members, the preferred first.
    pub alpns: Vec<Vec<u8>>,
    /// Apply to a tenant until `Link::set_connection_timers` is called. They also determine how
    /// often the link checks its connections.
    pub timers: ConnectionTimers,
    /// The round-trip time that QUIC assumes until it has measured one. A handshake is first
    /// retransmitted after three times this duration.
    pub initial_rtt: Duration,
    /// One attempt at all addresses of a peer takes at most this long.
    pub dial_timeout: Duration,
    /// The delay between dialling one address of a peer and dialling the next, which gives
    /// preferred addresses a head start.
    pub dial_stagger: Duration,
    /// Backoff is measured from the start of one dial attempt to the start of the next.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// Applies separately to the TLS handshake and to the hello of an incoming connection.
    pub handshake_timeout: Duration,
    /// Counts the connections of all tenants together.
    pub max_connections: usize,
    /// New handshakes that are answered per second. The rest get no answer, and honest clients
    /// retry.
    pub handshakes_per_second: u32,
    pub handshake_burst: u32,
    pub event_queue_capacity: usize,
    /// The number of outgoing frames that may be queued for one peer.
    pub frame_queue_capacity: usize,
    /// Limits the total size of the outgoing frames queued for one peer, including their headers.
    pub frame_queue_bytes: usize,
    /// Limits how long a clean shutdown waits for its close frames to reach the peers.
    pub shutdown_timeout: Duration,
}

impl Default for QuicLinkSettings {
    fn default() -> Self {
        Self::for_renewal_period(Duration::from_millis(200), 3)
    }
}

impl QuicLinkSettings {
    /// For a link that knows no lease times. A silent connection lasts `idle_periods` renewal
    /// periods, and at least three.
    pub fn for_renewal_period(period: Duration, idle_periods: u32) -> Self {
        Self::new(ConnectionTimers {
            keep_alive_interval: period,
            unresponsive_after: period * 5 / 2,
            idle_timeout: period * idle_periods.max(3),
        })
    }

    pub fn new(timers: ConnectionTimers) -> Self {
        Self {
            alpns: vec![crate::alpn::MEMBER_ALPN.to_vec()],
            timers,
            // With this estimate, QUIC retransmits a handshake after 180 and 540 ms, so a peer that
            // comes back is found within half a second. On a slow path, the only cost is two
            // needless packets.
            initial_rtt: Duration::from_millis(60),
            dial_timeout: Duration::from_secs(1),
            dial_stagger: Duration::from_millis(100),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            handshake_timeout: Duration::from_secs(3),
            max_connections: 4_096,
            handshakes_per_second: 500,
            handshake_burst: 2_000,
            event_queue_capacity: 1_024,
            // In one step, a member may answer all pending requests of a site (64 from clients and
            // 32 from the site itself) and send as many ledger entries. The queue must hold all of
            // these, because a frame that does not fit is lost, and its client then gets an unknown
            // outcome after ten seconds. A large capacity is cheap, because the queue allocates on
            // demand.
            frame_queue_capacity: 1_024,
            frame_queue_bytes: 8 << 20,
            shutdown_timeout: Duration::from_secs(1),
        }
    }

    /// Checks that the timeouts, rates and queue sizes are consistent.
    ///
    /// # Errors
    ///
    /// Returns `InvalidSettings` with the first violated constraint.
    pub fn validate(&self) -> Result<(), LinkError> {
        let invalid = |reason: &str| Err(LinkError::InvalidSettings(reason.to_owned()));
        if self.alpns.is_empty() || self.alpns.iter().any(|a| a.is_empty() || a.len() > 32) {
            return invalid("protocol names: at least one, each of 1 to 32 bytes");
        }
        if self.timers.keep_alive_interval.is_zero() {
            return invalid("keep_alive_interval must be above zero");
        }
        if self.timers.idle_timeout <= self.timers.unresponsive_after {
            return invalid("idle_timeout must be above unresponsive_after");
        }
        if self.backoff_min.is_zero() || self.backoff_max < self.backoff_min {
            return invalid("backoff_min must be above zero and at most backoff_max");
        }
        if self.dial_timeout.is_zero()
            || self.handshake_timeout.is_zero()
            || self.initial_rtt.is_zero()
        {
            return invalid("dial_timeout, handshake_timeout and initial_rtt must be above zero");
        }
        if self.event_queue_capacity < 16
            || self.frame_queue_capacity == 0
            || self.max_connections == 0
        {
            return invalid(
                "event_queue_capacity must be at least 16, frame_queue_capacity and \
                 max_connections at least 1",
            );
        }
        if self.frame_queue_bytes < MAX_FRAME_BYTES + 4 {
            return invalid("frame_queue_bytes must hold the largest frame");
        }
        if self.handshakes_per_second == 0 || self.handshake_burst == 0 {
            return invalid("handshakes_per_second and handshake_burst must be above zero");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_for_all_renewal_periods_are_valid() {
        for period in [100, 200, 1_000, 4_000] {
            for idle_periods in [0, 3, 5] {
                QuicLinkSettings::for_renewal_period(Duration::from_millis(period), idle_periods)
                    .validate()
                    .unwrap();
            }
        }
    }

    #[test]
    fn validate_rejects_inconsistent_settings() {
        let mut idle = QuicLinkSettings::default();
        idle.timers.idle_timeout = idle.timers.unresponsive_after;
        assert!(idle.validate().is_err());
        assert!(
            QuicLinkSettings { alpns: vec![], ..QuicLinkSettings::default() }.validate().is_err()
        );
        assert!(
            QuicLinkSettings { backoff_min: Duration::ZERO, ..QuicLinkSettings::default() }
                .validate()
                .is_err()
        );
        assert!(
            QuicLinkSettings { frame_queue_bytes: 1, ..QuicLinkSettings::default() }
                .validate()
                .is_err()
        );
    }
}
