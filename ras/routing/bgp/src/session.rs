//! A BGP session on one TCP connection, used by the speaker and by the tests' route collector.
//!
//! ```text
//! connected ─ our OPEN ─► OpenSent ─ their OPEN, our KEEPALIVE ─► OpenConfirm ─ KEEPALIVE ─►
//! Established ─ hold time without a message, error, NOTIFICATION, close ─► Closed
//! ```
//! A session has no I/O and no clock: octets and the time go in, and [`SessionEvent`]s come out. A
//! closed session stays closed. To reconnect, the owner makes a new one.
//!
//! Invariants:
//! - Every wait has a deadline: [`BgpSession::next_deadline`] is `Some` until the session is
//!   closed.
//! - Exactly one [`SessionEvent::Down`] ends a session, and only [`SessionEvent::Close`] follows
//!   it.

use std::collections::VecDeque;
use std::fmt;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use netgauze_bgp_pkt::capabilities::BgpCapability;
use netgauze_bgp_pkt::open::BgpOpenMessage;
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use netgauze_iana::address_family::AddressType;

use crate::anomaly::Anomaly;
use crate::limits::{MAX_HOLD_TIME, MIN_HOLD_TIME, OPEN_MESSAGE_TIMEOUT};
use crate::med::Asn;
use crate::wire::{self, Deframer, Notification, ReceivedMessage};

/// How to treat a peer whose OPEN offers graceful restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GracefulRestartPolicy {
    /// Reports an anomaly and continues. Our OPEN lacks the capability, so the peer must not keep
    /// our routes (RFC 4724 section 4.2), but a faulty router might.
    #[default]
    Report,
    /// Refuses a peer that offers graceful restart for IPv4 or IPv6 unicast. An offer that lists no
    /// address family is harmless, and is only reported. BIRD and FRR send such an offer by
    /// default.
    Refuse,
}

#[derive(Debug, Clone)]
pub struct SessionConfig {
    pub local_as: Asn,
    pub router_id: Ipv4Addr,
    /// The session uses the lower of this value and the peer's.
    pub hold_time: Duration,
    /// An empty list accepts any AS.
    pub allowed_peer_as: Vec<Asn>,
    pub graceful_restart_policy: GracefulRestartPolicy,
    /// Whether received UPDATEs are decoded or ignored. A speaker ignores them, so that a malformed
    /// one cannot end its session.
    pub decodes_updates: bool,
}

/// The peer's identity and capabilities from its OPEN, with the negotiated hold time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NegotiatedParams {
    pub peer_as: Asn,
    pub peer_router_id: Ipv4Addr,
    /// The peer drops our routes this long after our last message.
    pub hold_time: Duration,
    pub supports_ipv4: bool,
    pub supports_ipv6: bool,
    /// True for both ordinary (RFC 4724) and long-lived (RFC 9494) graceful restart.
    pub offers_graceful_restart: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DownReason {
    ConnectFailed(ErrorKind),
    /// Another process has a session between the same addresses, or has only just lost it.
    SessionInUse,
    ConnectionLost,
    HoldTimerExpired,
    /// We found the peer's message or settings unacceptable, and sent it this NOTIFICATION.
    RefusedLocally(Notification),
    NotificationReceived(Notification),
    LocalShutdown,
    /// The peer stopped reading from the connection (RFC 9687).
    SendStalled,
    /// BFD has detected a path failure, or the site has declared its path down. The peer is sent
    /// the Cease subcode "BFD Down" (RFC 9384).
    BfdDown,
}

impl DownReason {
    /// Returns true if the peer usually refuses the session from now on, until its operator acts.
    pub(crate) fn is_shut_by_peer(&self) -> bool {
        let Self::NotificationReceived(notification) = self else { return false };
        [Notification::MAX_PREFIXES_REACHED, Notification::ADMIN_SHUTDOWN]
            .contains(&(notification.code, notification.subcode))
    }
}

impl fmt::Display for DownReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ConnectFailed(ErrorKind::ConnectionRefused) => f.write_str("connection refused"),
            Self::ConnectFailed(ErrorKind::TimedOut) => f.write_str("no answer"),
            Self::ConnectFailed(kind) => write!(f, "no connection: {kind}"),
            Self::SessionInUse => f.write_str("another program on this host has the BGP session"),
            Self::ConnectionLost => f.write_str("connection lost"),
            Self::HoldTimerExpired => f.write_str("hold timer expired"),
            Self::RefusedLocally(reason) => write!(f, "refused by us: {reason}"),
            Self::NotificationReceived(reason) => write!(f, "ended by the peer: {reason}"),
            Self::LocalShutdown => f.write_str("ended by us"),
            Self::SendStalled => f.write_str("peer stopped reading data"),
            Self::BfdDown => f.write_str("BFD reports that the path is down"),
        }
    }
}

/// The output of a session. The owner must handle the events in order.
#[derive(Debug, Clone, PartialEq)]
pub enum SessionEvent {
    Send(Bytes),
    Up(NegotiatedParams),
    /// A route update (only with [`SessionConfig::decodes_updates`]).
    Update(Box<BgpUpdateMessage>),
    /// The peer requests all routes again (RFC 2918).
    RouteRefresh,
    Anomaly(Anomaly),
    Down(DownReason),
    /// The owner must close the TCP connection after flushing the earlier `Send` events.
    Close,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionState {
    OpenSent,
    OpenConfirm,
    Established,
    Closed,
}

#[derive(Debug)]
pub struct BgpSession {
    config: SessionConfig,
    state: SessionState,
    deframer: Deframer,
    negotiated_params: Option<NegotiatedParams>,
    hold_deadline: Instant,
    next_keepalive_at: Option<Instant>,
    pending_events: VecDeque<SessionEvent>,
}

impl BgpSession {
    /// Starts a session on a new connection, and queues our OPEN.
    pub fn new(config: SessionConfig, now: Instant) -> Self {
        // The cast cannot overflow, because `MAX_HOLD_TIME` is 65,535 seconds.
        let hold_secs = config.hold_time.clamp(MIN_HOLD_TIME, MAX_HOLD_TIME).as_secs() as u16;
        let open = wire::encode_open(config.local_as, hold_secs, config.router_id);
        Self {
            config,
            state: SessionState::OpenSent,
            deframer: Deframer::default(),
            negotiated_params: None,
            hold_deadline: now + OPEN_MESSAGE_TIMEOUT,
            next_keepalive_at: None,
            pending_events: VecDeque::from([SessionEvent::Send(open)]),
        }
    }

    /// Processes all complete messages, and buffers an incomplete one for the next call.
    pub fn handle_received_bytes(&mut self, now: Instant, octets: &[u8]) {
        self.deframer.push(octets);
        while self.state != SessionState::Closed {
            match self.deframer.next_message() {
                Ok(Some(message)) => self.handle_message(now, message),
                Ok(None) => return,
                Err(error) => self.refuse_peer(error),
            }
        }
    }

    /// Closes the session if the hold timer has expired, and otherwise sends a KEEPALIVE if one is
    /// due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.state == SessionState::Closed {
            return;
        }
        if now >= self.hold_deadline {
            let notification = Notification::new(Notification::HOLD_TIMER_EXPIRED, []);
            self.notify_and_close(&notification, DownReason::HoldTimerExpired);
        } else if self.next_keepalive_at.is_some_and(|at| now >= at) {
            self.send_keepalive(now);
        }
    }

    pub fn handle_connection_lost(&mut self) {
        self.close(DownReason::ConnectionLost);
    }

    /// Closes the session. A NOTIFICATION is still queued, in case the peer resumes reading.
    pub fn handle_send_stalled(&mut self) {
        self.notify_and_close(
            &Notification::new(Notification::SEND_HOLD_TIMER_EXPIRED, []),
            DownReason::SendStalled,
        );
    }

    /// Closes the session without waiting for the hold timer.
    pub fn handle_bfd_down(&mut self) {
        self.notify_and_close(&Notification::new(Notification::BFD_DOWN, []), DownReason::BfdDown);
    }

    /// Sends `notification` and closes the session with `DownReason::LocalShutdown`.
    pub fn cease(&mut self, notification: &Notification) {
        self.notify_and_close(notification, DownReason::LocalShutdown);
    }

    /// Sends `notification` and closes the session, because the peer's message or settings are
    /// unacceptable.
    pub fn refuse_peer(&mut self, notification: Notification) {
        self.notify_and_close(&notification.clone(), DownReason::RefusedLocally(notification));
    }

    /// Returns when `handle_timeout` is due next, or `None` once the session is closed.
    pub fn next_deadline(&self) -> Option<Instant> {
        let is_open = self.state != SessionState::Closed;
        is_open.then(|| {
            self.next_keepalive_at.map_or(self.hold_deadline, |at| at.min(self.hold_deadline))
        })
    }

    pub fn poll_event(&mut self) -> Option<SessionEvent> {
        self.pending_events.pop_front()
    }

    pub fn is_established(&self) -> bool {
        self.state == SessionState::Established
    }

    /// The peer's OPEN was accepted, and its first KEEPALIVE is awaited.
    pub fn is_open_confirm(&self) -> bool {
        self.state == SessionState::OpenConfirm
    }

    /// Returns `None` until the peer's OPEN has been accepted.
    pub fn negotiated_params(&self) -> Option<&NegotiatedParams> {
        self.negotiated_params.as_ref()
    }

    fn handle_message(&mut self, now: Instant, message: ReceivedMessage) {
        match (self.state, message) {
            (SessionState::Closed, _) => {}
            (_, ReceivedMessage::Notification(notification)) => {
                self.close(DownReason::NotificationReceived(notification));
            }
            (SessionState::OpenSent, ReceivedMessage::Open(open)) => self.handle_open(now, &open),
            (SessionState::OpenConfirm, ReceivedMessage::Keepalive) => {
                self.state = SessionState::Established;
                self.restart_hold_timer(now);
                if let Some(peer) = self.negotiated_params.clone() {
                    self.pending_events.push_back(SessionEvent::Up(peer));
                }
            }
            (SessionState::Established, ReceivedMessage::Keepalive) => self.restart_hold_timer(now),
            (SessionState::Established, ReceivedMessage::RouteRefresh) => {
                self.restart_hold_timer(now);
                self.pending_events.push_back(SessionEvent::RouteRefresh);
            }
            (SessionState::Established, ReceivedMessage::Update(octets)) => {
                self.restart_hold_timer(now);
                if self.config.decodes_updates {
                    match wire::decode_update(&octets) {
                        Ok(update) => {
                            self.pending_events.push_back(SessionEvent::Update(Box::new(update)));
                        }
                        Err(error) => self.refuse_peer(error),
                    }
                }
            }
            _ => self.refuse_peer(Notification::new(Notification::UNEXPECTED_MESSAGE, [])),
        }
    }

    /// Applies the checks of RFC 4271 section 6.2. Also requires four-octet AS numbers and a
    /// nonzero hold time, and enforces the graceful restart policy.
    fn handle_open(&mut self, now: Instant, open: &BgpOpenMessage) {
        let capabilities = open.capabilities();
        let four_octet_asn = capabilities.iter().find_map(|capability| match capability {
            BgpCapability::FourOctetAs(asn) => Some(Asn(asn.asn4())),
            _ => None,
        });
        let Some(asn) = four_octet_asn else {
            // The NOTIFICATION must contain the missing capability (RFC 5492 section 3): code 65
            // for four-octet AS numbers, length 4, and our AS number.
            let mut missing = vec![65, 4];
            missing.extend_from_slice(&self.config.local_as.0.to_be_bytes());
            return self
                .refuse_peer(Notification::new(Notification::UNSUPPORTED_CAPABILITY, missing));
        };
        if asn.0 == 0
            || !(self.config.allowed_peer_as.is_empty()
                || self.config.allowed_peer_as.contains(&asn))
        {
            self.pending_events
                .push_back(SessionEvent::Anomaly(Anomaly::PeerAsMismatch { actual: asn }));
            return self.refuse_peer(Notification::new(Notification::BAD_PEER_AS, []));
        }
        let router_id = open.bgp_id();
        let same_as = asn == self.config.local_as;
        if router_id.is_unspecified() || (same_as && router_id == self.config.router_id) {
            return self.refuse_peer(Notification::new(Notification::BAD_BGP_IDENTIFIER, []));
        }
        let offered_hold_time = Duration::from_secs(open.hold_time().into());
        if offered_hold_time < MIN_HOLD_TIME {
            return self.refuse_peer(Notification::new(Notification::UNACCEPTABLE_HOLD_TIME, []));
        }
        let offers_family = |wanted| {
            capabilities.iter().any(|capability| {
                matches!(capability, BgpCapability::MultiProtocolExtensions(offers_family)
                    if offers_family.address_type() == wanted)
            })
        };
        let is_multiprotocol =
            capabilities.iter().any(|c| matches!(c, BgpCapability::MultiProtocolExtensions(_)));
        let anomalies: Vec<_> = capabilities
            .iter()
            .filter_map(|c| Anomaly::from_graceful_restart_capability(c))
            .collect();
        let peer = NegotiatedParams {
            peer_as: asn,
            peer_router_id: router_id,
            hold_time: offered_hold_time
                .min(self.config.hold_time.clamp(MIN_HOLD_TIME, MAX_HOLD_TIME)),
            // A peer that offers no multiprotocol capability (RFC 4760 section 8) implicitly
            // supports IPv4 unicast.
            supports_ipv4: !is_multiprotocol || offers_family(AddressType::Ipv4Unicast),
            supports_ipv6: offers_family(AddressType::Ipv6Unicast),
            offers_graceful_restart: !anomalies.is_empty(),
        };
        let may_keep_routes = anomalies.iter().any(Anomaly::may_keep_stale_routes);
        self.pending_events.extend(anomalies.into_iter().map(SessionEvent::Anomaly));
        if may_keep_routes && self.config.graceful_restart_policy == GracefulRestartPolicy::Refuse {
            return self.refuse_peer(Notification::new(Notification::CONNECTION_REJECTED, []));
        }
        self.negotiated_params = Some(peer);
        self.state = SessionState::OpenConfirm;
        self.send_keepalive(now);
        self.restart_hold_timer(now);
    }

    fn hold_time(&self) -> Duration {
        self.negotiated_params.as_ref().map_or(OPEN_MESSAGE_TIMEOUT, |peer| peer.hold_time)
    }

    fn restart_hold_timer(&mut self, now: Instant) {
        self.hold_deadline = now + self.hold_time();
    }

    /// Also schedules the next KEEPALIVE after a third of the hold time, as RFC 4271 section 4.4
    /// suggests.
    fn send_keepalive(&mut self, now: Instant) {
        self.pending_events.push_back(SessionEvent::Send(wire::encode_keepalive()));
        self.next_keepalive_at = Some(now + self.hold_time() / 3);
    }

    fn notify_and_close(&mut self, notification: &Notification, reason: DownReason) {
        if self.state != SessionState::Closed {
            self.pending_events.push_back(SessionEvent::Send(notification.encode()));
            self.close(reason);
        }
    }

    fn close(&mut self, reason: DownReason) {
        if self.state != SessionState::Closed {
            self.state = SessionState::Closed;
            self.pending_events.push_back(SessionEvent::Down(reason));
            self.pending_events.push_back(SessionEvent::Close);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use netgauze_bgp_pkt::BgpMessage;
    use netgauze_bgp_pkt::capabilities::{
        FourOctetAsCapability, GracefulRestartAddressFamily, GracefulRestartCapability,
    };
    use netgauze_bgp_pkt::open::BgpOpenMessageParameter;
    use netgauze_parse_utils::WritablePdu;

    fn session_config(asn: u32, id: u8) -> SessionConfig {
        SessionConfig {
            local_as: Asn(asn),
            router_id: Ipv4Addr::new(10, 0, 0, id),
            hold_time: Duration::from_secs(9),
            allowed_peer_as: vec![],
            graceful_restart_policy: GracefulRestartPolicy::Report,
            decodes_updates: false,
        }
    }

    fn drain_events(session: &mut BgpSession) -> Vec<SessionEvent> {
        std::iter::from_fn(|| session.poll_event()).collect()
    }

    fn deliver_messages(
        from: &mut BgpSession,
        to: &mut BgpSession,
        now: Instant,
    ) -> Vec<SessionEvent> {
        let mut other_events = Vec::new();
        for event in drain_events(from) {
            match event {
                SessionEvent::Send(octets) => to.handle_received_bytes(now, &octets),
                other => other_events.push(other),
            }
        }
        other_events
    }

    fn encode_open_with(capabilities: Vec<BgpCapability>, hold_secs: u16) -> Vec<u8> {
        let parameter = BgpOpenMessageParameter::new_capabilities(capabilities);
        let open =
            BgpOpenMessage::new(65_001, hold_secs, Ipv4Addr::new(10, 0, 0, 9), vec![parameter]);
        let mut octets = Vec::new();
        BgpMessage::Open(open).write(&mut octets).unwrap();
        octets
    }

    fn four_octet_as_capability(number: u32) -> BgpCapability {
        BgpCapability::FourOctetAs(FourOctetAsCapability::new(number))
    }

    #[test]
    fn sessions_establish_with_lower_hold_time() {
        let now = Instant::now();
        let mut a = BgpSession::new(session_config(65_001, 1), now);
        let mut b = BgpSession::new(
            SessionConfig { hold_time: Duration::from_secs(3), ..session_config(65_002, 2) },
            now,
        );
        for _ in 0..3 {
            deliver_messages(&mut a, &mut b, now);
            deliver_messages(&mut b, &mut a, now);
        }
        assert!(a.is_established() && b.is_established());
        assert_eq!(a.negotiated_params().unwrap().hold_time, Duration::from_secs(3));
        assert!(
            a.negotiated_params().unwrap().supports_ipv4
                && a.negotiated_params().unwrap().supports_ipv6
        );
        // A KEEPALIVE is due after a third of the hold time, and the hold timer expires after 3 s.
        a.handle_timeout(now + Duration::from_secs(1));
        assert_matches!(drain_events(&mut a)[..], [SessionEvent::Send(_)]);
        a.handle_timeout(now + Duration::from_secs(3));
        let expiry_events = drain_events(&mut a);
        assert_matches!(
            expiry_events[..],
            [
                SessionEvent::Send(_),
                SessionEvent::Down(DownReason::HoldTimerExpired),
                SessionEvent::Close
            ]
        );
        assert_eq!(a.next_deadline(), None);
    }

    #[test]
    fn unacceptable_open_is_refused_with_specific_subcode() {
        let wrong_as =
            SessionConfig { allowed_peer_as: vec![Asn(65_009)], ..session_config(65_002, 2) };
        let same_id = SessionConfig { local_as: Asn(65_001), ..session_config(0, 9) };
        let cases = [
            (wrong_as, encode_open_with(vec![four_octet_as_capability(65_001)], 9), (2, 2)),
            (same_id, encode_open_with(vec![four_octet_as_capability(65_001)], 9), (2, 3)),
            (
                session_config(65_002, 2),
                encode_open_with(vec![four_octet_as_capability(65_001)], 0),
                (2, 6),
            ),
            (session_config(65_002, 2), encode_open_with(vec![], 9), (2, 7)),
            (
                session_config(65_002, 2),
                wire::encode_keepalive().to_vec(),
                Notification::UNEXPECTED_MESSAGE,
            ),
        ];
        for (config, octets, code) in cases {
            let now = Instant::now();
            let mut session = BgpSession::new(config, now);
            session.handle_received_bytes(now, &octets);
            let down = drain_events(&mut session).into_iter().find_map(|event| match event {
                SessionEvent::Down(DownReason::RefusedLocally(notification)) => {
                    Some((notification.code, notification.subcode))
                }
                _ => None,
            });
            assert_eq!(down, Some(code));
        }
    }

    #[test]
    fn graceful_restart_is_reported_or_refused_according_to_policy() {
        let family = GracefulRestartAddressFamily::new(true, AddressType::Ipv4Unicast);
        let restart = GracefulRestartCapability::new(false, false, 120, vec![family]);
        let octets = encode_open_with(
            vec![
                four_octet_as_capability(65_001),
                BgpCapability::GracefulRestartCapability(restart),
            ],
            9,
        );
        let now = Instant::now();
        let anomaly = Anomaly::GracefulRestart {
            affects_our_families: true,
            restart_time: Duration::from_mins(2),
        };

        let mut lenient = BgpSession::new(session_config(65_002, 2), now);
        lenient.handle_received_bytes(now, &octets);
        assert!(lenient.is_open_confirm());
        assert!(drain_events(&mut lenient).contains(&SessionEvent::Anomaly(anomaly)));

        let strict_config = || SessionConfig {
            graceful_restart_policy: GracefulRestartPolicy::Refuse,
            ..session_config(65_002, 2)
        };
        let mut strict = BgpSession::new(strict_config(), now);
        strict.handle_received_bytes(now, &octets);
        let refused = |event: &SessionEvent| {
            matches!(event, SessionEvent::Down(DownReason::RefusedLocally(_)))
        };
        assert!(drain_events(&mut strict).iter().any(refused));

        // An offer without families is harmless, and BIRD and FRR send one by default.
        let aware = GracefulRestartCapability::new(false, false, 120, vec![]);
        let octets = encode_open_with(
            vec![four_octet_as_capability(65_001), BgpCapability::GracefulRestartCapability(aware)],
            9,
        );
        let mut strict = BgpSession::new(strict_config(), now);
        strict.handle_received_bytes(now, &octets);
        assert!(strict.is_open_confirm());
    }
}
