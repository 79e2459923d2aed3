//! One session's states and timers (RFC 5880 section 6.8), without I/O or a clock.
//!
//! ```text
//!          recv Down              recv Init or Up
//!   Down ─────────────► Init ─────────────────────► Up
//!    ▲ └──────────── recv Init  ────────────────────▲│
//!    └──── timeout, recv Down, `PathDown` ───────────┘
//! ```
//! Until both sides are up, they send about once a second. Each side then announces its configured
//! interval in a packet with the Poll bit, and the other confirms with the Final bit. A change of
//! state is sent at once, without waiting for the next periodic packet.
//!
//! The owner can hold the session down ([`SessionInput::PathDown`]). The session then keeps telling
//! the peer not to use the path, until [`SessionInput::PathUp`]. Even if all these packets are
//! lost, the peer notices after its detection time, because the fast packets have stopped.

use std::time::{Duration, Instant};

use crate::config::BfdConfig;
use crate::error::{Anomaly, BfdError};
use crate::limits::{MAX_RECORDED_ANOMALIES, MIN_INTERVAL_UNTIL_UP, UNKNOWN_DISCRIMINATOR_GRACE};
use crate::packet::{ControlPacket, DecodeError, DiagnosticCode, SessionState};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionInput<'a> {
    Received {
        octets: &'a [u8],
        ttl: u8,
    },
    /// Holds the session down, because the site has lost its ticket.
    PathDown,
    /// Undoes `PathDown`.
    PathUp,
    SendFailed(Anomaly),
    /// Makes the session check its timers. Send this at the time that `poll_deadline` returns.
    Tick,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PathLoss {
    pub lost_at: Instant,
    /// Distinguishes a detection timeout from a Down that the peer signalled.
    pub diagnostic: DiagnosticCode,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionStatus {
    pub state: SessionState,
    pub state_since: Instant,
    /// The diagnostic code that we send to the peer. It gives the reason for the last change to
    /// Down, and is cleared when the session comes up.
    pub diagnostic: DiagnosticCode,
    pub remote_state: SessionState,
    pub remote_diagnostic: DiagnosticCode,
    /// The silence after which we declare the peer down. Set while the session is up.
    pub detection_time: Option<Duration>,
    /// How long we may be silent before the peer drops our routes. Set while the session is up.
    pub peer_detection_time: Option<Duration>,
    /// How often the session went from Up to Down because the peer fell silent or signalled Down. A
    /// local `SessionInput::PathDown` is not counted. Neither is the peer's AdminDown, which means
    /// that the routes must stay (RFC 5882 section 3.2).
    pub path_loss_count: u64,
    pub last_path_loss: Option<PathLoss>,
    /// Cleared when the session comes up.
    pub anomalies: Vec<Anomaly>,
}

/// The values from the peer's last valid packet. They are reset to `UNKNOWN` when the detection
/// time expires.
#[derive(Debug, Clone, Copy)]
struct RemoteParams {
    discriminator: u32,
    state: SessionState,
    diagnostic: DiagnosticCode,
    detect_multiplier: u8,
    desired_min_tx: Duration,
    required_min_rx: Duration,
    requests_demand_mode: bool,
}

impl RemoteParams {
    /// The initial values. RFC 5880 section 6.8.1 sets `required_min_rx` to one microsecond.
    const UNKNOWN: Self = Self {
        discriminator: 0,
        state: SessionState::Down,
        diagnostic: DiagnosticCode::NONE,
        detect_multiplier: 1,
        desired_min_tx: Duration::ZERO,
        required_min_rx: Duration::from_micros(1),
        requests_demand_mode: false,
    };
}

#[derive(Debug)]
pub struct BfdSession {
    config: BfdConfig,
    local_discriminator: u32,
    jitter_rng_state: u64,
    state: SessionState,
    state_since: Instant,
    diagnostic: DiagnosticCode,
    remote: RemoteParams,
    is_held_down: bool,
    is_in_poll_sequence: bool,
    last_sent_at: Instant,
    next_send_at: Option<Instant>,
    detection_deadline: Option<Instant>,
    unknown_discriminator_since: Option<Instant>,
    path_loss_count: u64,
    last_path_loss: Option<PathLoss>,
    anomalies: Vec<Anomaly>,
    pending_packet: Option<ControlPacket>,
}

impl BfdSession {
    /// Creates a session in the Down state. `seed` determines its discriminator and its jitter.
    ///
    /// # Errors
    ///
    /// Fails if `config` does not pass `BfdConfig::validate`.
    pub fn new(config: BfdConfig, seed: u64, now: Instant) -> Result<Self, BfdError> {
        config.validate()?;
        Ok(Self {
            config,
            // Set the lowest bit, because a discriminator must not be 0 (RFC 5880 section 6.8.1).
            local_discriminator: (seed >> 32) as u32 | 1,
            jitter_rng_state: seed | 1,
            state: SessionState::Down,
            state_since: now,
            diagnostic: DiagnosticCode::NONE,
            remote: RemoteParams::UNKNOWN,
            is_held_down: false,
            is_in_poll_sequence: false,
            last_sent_at: now,
            next_send_at: Some(now),
            detection_deadline: None,
            unknown_discriminator_since: None,
            path_loss_count: 0,
            last_path_loss: None,
            anomalies: Vec::new(),
            pending_packet: None,
        })
    }

    /// Call `poll_transmit` after each input, because the next input may replace the pending
    /// packet.
    pub fn handle_input(&mut self, now: Instant, input: SessionInput<'_>) {
        match input {
            SessionInput::Received { octets, ttl } => self.handle_packet(now, octets, ttl),
            SessionInput::PathDown => {
                self.is_held_down = true;
                self.enter_state(now, SessionState::Down, DiagnosticCode::PATH_DOWN);
            }
            SessionInput::PathUp => self.is_held_down = false,
            SessionInput::SendFailed(anomaly) => self.record_anomaly(anomaly),
            SessionInput::Tick => self.go_down_if_peer_timed_out(now),
        }
        // Check the send timer on every input, not only on `Tick`, so that a flood of incoming
        // packets cannot delay our periodic packet.
        if self.next_send_at.is_some_and(|at| now >= at) {
            self.queue_packet(now, false);
        }
    }

    /// Takes the packet that the last input produced, if any. An input produces at most one packet.
    pub fn poll_transmit(&mut self) -> Option<ControlPacket> {
        self.pending_packet.take()
    }

    /// Returns the time at which the next `SessionInput::Tick` is due.
    pub fn poll_deadline(&self) -> Option<Instant> {
        [self.next_send_at, self.detection_deadline].into_iter().flatten().min()
    }

    pub fn status(&self) -> SessionStatus {
        let is_up = self.state == SessionState::Up;
        let peer_detection_time = self.send_interval() * self.config.detect_multiplier.into();
        SessionStatus {
            state: self.state,
            state_since: self.state_since,
            diagnostic: self.diagnostic,
            remote_state: self.remote.state,
            remote_diagnostic: self.remote.diagnostic,
            detection_time: is_up.then(|| self.detection_time()),
            peer_detection_time: is_up.then_some(peer_detection_time),
            path_loss_count: self.path_loss_count,
            last_path_loss: self.last_path_loss,
            anomalies: self.anomalies.clone(),
        }
    }

    /// Implements the reception rules of RFC 5880 section 6.8.6.
    fn handle_packet(&mut self, now: Instant, octets: &[u8], ttl: u8) {
        let min_ttl = self.config.hop_mode.min_ttl();
        if ttl < min_ttl {
            return self.record_anomaly(Anomaly::TtlTooLow { ttl, min_ttl });
        }
        let packet = match ControlPacket::decode(octets) {
            Ok(packet) => packet,
            Err(DecodeError::UnsupportedAuth(auth_type)) => {
                return self.record_anomaly(Anomaly::AuthenticationUnsupported { auth_type });
            }
            Err(error) => return self.record_anomaly(Anomaly::Malformed(error)),
        };
        if packet.your_discriminator != 0 && packet.your_discriminator != self.local_discriminator {
            let since = *self.unknown_discriminator_since.get_or_insert(now);
            if now.saturating_duration_since(since) >= UNKNOWN_DISCRIMINATOR_GRACE {
                self.record_anomaly(Anomaly::UnknownDiscriminator);
            }
            return;
        }
        self.unknown_discriminator_since = None;
        let previous_pacing = (self.remote.required_min_rx, self.remote.requests_demand_mode);
        self.remote = RemoteParams {
            discriminator: packet.my_discriminator,
            state: packet.state,
            diagnostic: packet.diagnostic,
            detect_multiplier: packet.detect_multiplier,
            desired_min_tx: packet.desired_min_tx,
            required_min_rx: packet.required_min_rx,
            requests_demand_mode: packet.requests_demand_mode,
        };
        self.is_in_poll_sequence &= !packet.is_final;
        self.detection_deadline = Some(now + self.detection_time());
        self.handle_remote_state(now, packet.state);
        if packet.is_poll {
            self.queue_packet(now, true);
        } else if previous_pacing != (packet.required_min_rx, packet.requests_demand_mode) {
            self.schedule_next_send();
        }
    }

    fn handle_remote_state(&mut self, now: Instant, remote_state: SessionState) {
        match (self.state, remote_state) {
            _ if self.is_held_down => {}
            (SessionState::Up | SessionState::Init, SessionState::AdminDown) => {
                self.enter_state(now, SessionState::Down, DiagnosticCode::NEIGHBOUR_DOWN);
            }
            (SessionState::Up, SessionState::Down) => {
                self.handle_path_loss(now, DiagnosticCode::NEIGHBOUR_DOWN);
            }
            (SessionState::Down, SessionState::Down) => {
                self.enter_state(now, SessionState::Init, self.diagnostic);
            }
            (SessionState::Down, SessionState::Init)
            | (SessionState::Init, SessionState::Init | SessionState::Up) => {
                self.anomalies.clear();
                self.enter_state(now, SessionState::Up, DiagnosticCode::NONE);
            }
            _ => {}
        }
    }

    fn go_down_if_peer_timed_out(&mut self, now: Instant) {
        if self.detection_deadline.is_some_and(|at| now >= at) {
            self.detection_deadline = None;
            self.remote = RemoteParams::UNKNOWN;
            match self.state {
                SessionState::Up => {
                    self.handle_path_loss(now, DiagnosticCode::DETECTION_TIME_EXPIRED);
                }
                SessionState::Init => {
                    self.enter_state(
                        now,
                        SessionState::Down,
                        DiagnosticCode::DETECTION_TIME_EXPIRED,
                    );
                }
                // Resume sending if the silent peer had asked for no periodic packets. It may
                // restart with other settings and then wait for our packets.
                SessionState::Down | SessionState::AdminDown => self.schedule_next_send(),
            }
        }
    }

    /// Returns how long the peer may be silent before it counts as down (RFC 5880 section 6.8.4).
    fn detection_time(&self) -> Duration {
        self.config.packet_interval.max(self.remote.desired_min_tx)
            * self.remote.detect_multiplier.into()
    }

    fn desired_min_tx(&self) -> Duration {
        if self.state == SessionState::Up {
            self.config.packet_interval
        } else {
            self.config.packet_interval.max(MIN_INTERVAL_UNTIL_UP)
        }
    }

    fn send_interval(&self) -> Duration {
        self.desired_min_tx().max(self.remote.required_min_rx)
    }

    /// Schedules the next periodic packet, unless the peer wants none (RFC 5880 section 6.8.7). The
    /// interval is shortened at random by up to 25 %, so that sessions do not synchronize. With a
    /// detect multiplier of 1, it is shortened by at least 10 %, because one late packet would take
    /// the session down.
    fn schedule_next_send(&mut self) {
        let both_up = self.state == SessionState::Up && self.remote.state == SessionState::Up;
        let is_demand_active =
            self.remote.requests_demand_mode && both_up && !self.is_in_poll_sequence;
        if self.remote.required_min_rx.is_zero() || is_demand_active {
            self.next_send_at = None;
            return;
        }
        // xorshift64: jitter needs no better randomness.
        self.jitter_rng_state ^= self.jitter_rng_state << 13;
        self.jitter_rng_state ^= self.jitter_rng_state >> 7;
        self.jitter_rng_state ^= self.jitter_rng_state << 17;
        let jitter_range = if self.config.detect_multiplier == 1 { 150 } else { 250 };
        let permille = 750 + (self.jitter_rng_state % jitter_range) as u32;
        self.next_send_at = Some(self.last_sent_at + self.send_interval() * permille / 1_000);
    }

    fn handle_path_loss(&mut self, now: Instant, diagnostic: DiagnosticCode) {
        self.path_loss_count += 1;
        self.last_path_loss = Some(PathLoss { lost_at: now, diagnostic });
        self.enter_state(now, SessionState::Down, diagnostic);
    }

    fn enter_state(&mut self, now: Instant, state: SessionState, diagnostic: DiagnosticCode) {
        if self.state != state {
            self.state = state;
            self.state_since = now;
            // In the Up state we switch to the fast interval. RFC 5880 section 6.8.3 requires a
            // Poll Sequence for such a change.
            self.is_in_poll_sequence = state == SessionState::Up;
        }
        self.diagnostic = diagnostic;
        self.queue_packet(now, false);
    }

    fn queue_packet(&mut self, now: Instant, is_final: bool) {
        self.pending_packet = Some(ControlPacket {
            diagnostic: self.diagnostic,
            state: self.state,
            is_poll: self.is_in_poll_sequence && !is_final,
            is_final,
            requests_demand_mode: false,
            detect_multiplier: self.config.detect_multiplier,
            my_discriminator: self.local_discriminator,
            your_discriminator: self.remote.discriminator,
            desired_min_tx: self.desired_min_tx(),
            required_min_rx: self.config.packet_interval,
        });
        self.last_sent_at = now;
        self.schedule_next_send();
    }

    fn record_anomaly(&mut self, anomaly: Anomaly) {
        if self.anomalies.len() < MAX_RECORDED_ANOMALIES && !self.anomalies.contains(&anomaly) {
            self.anomalies.push(anomaly);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIME_STEP: Duration = Duration::from_millis(1);

    /// Two sessions on virtual time and a link that can be cut.
    struct SessionPair {
        now: Instant,
        sessions: [BfdSession; 2],
        is_link_cut: bool,
        packets_sent: [u32; 2],
    }

    impl SessionPair {
        fn new(intervals_ms: [u64; 2]) -> Self {
            let now = Instant::now();
            let mut seed = 0x5eed_0123_4567_89ab_u64;
            let sides = intervals_ms.map(|interval| {
                let mut config = BfdConfig::new("198.51.100.1".parse().unwrap());
                config.packet_interval = Duration::from_millis(interval);
                seed = seed.rotate_left(21);
                BfdSession::new(config, seed, now).unwrap()
            });
            Self { now, sessions: sides, is_link_cut: false, packets_sent: [0; 2] }
        }

        /// Advances virtual time until `done` or `timeout`, and returns the elapsed time. Packets
        /// arrive without delay.
        fn run_until(
            &mut self,
            timeout: Duration,
            done: impl Fn(&[BfdSession; 2]) -> bool,
        ) -> Duration {
            let started_at = self.now;
            while !done(&self.sessions) && self.now - started_at < timeout {
                self.now += TIME_STEP;
                for side in &mut self.sessions {
                    if side.poll_deadline().is_some_and(|at| self.now >= at) {
                        side.handle_input(self.now, SessionInput::Tick);
                    }
                }
                self.deliver_packets();
            }
            self.now - started_at
        }

        fn deliver_packets(&mut self) {
            loop {
                let mut moved = false;
                for from in [0, 1] {
                    let Some(packet) = self.sessions[from].poll_transmit() else { continue };
                    self.packets_sent[from] += 1;
                    moved = true;
                    if !self.is_link_cut {
                        let octets = packet.encode();
                        let input = SessionInput::Received { octets: &octets, ttl: 255 };
                        self.sessions[1 - from].handle_input(self.now, input);
                    }
                }
                if !moved {
                    return;
                }
            }
        }

        fn states(&self) -> [SessionState; 2] {
            [self.sessions[0].state, self.sessions[1].state]
        }
    }

    fn are_both_up(sides: &[BfdSession; 2]) -> bool {
        sides.iter().all(|side| side.state == SessionState::Up && !side.is_in_poll_sequence)
    }

    fn established_pair(intervals_ms: [u64; 2]) -> SessionPair {
        let mut pair = SessionPair::new(intervals_ms);
        pair.run_until(Duration::from_secs(5), are_both_up);
        assert!(are_both_up(&pair.sessions), "{:?}", pair.states());
        pair
    }

    #[test]
    fn sessions_come_up_and_negotiate_slower_interval() {
        let pair = established_pair([50, 300]);
        for side in &pair.sessions {
            let status = side.status();
            assert_eq!(status.detection_time, Some(Duration::from_millis(900)));
            assert_eq!(status.peer_detection_time, Some(Duration::from_millis(900)));
        }
    }

    #[test]
    fn down_session_sends_about_once_per_second() {
        let mut pair = SessionPair::new([50, 50]);
        pair.is_link_cut = true;
        pair.run_until(Duration::from_secs(100), |_| false);
        assert!((100..=135).contains(&pair.packets_sent[0]), "{:?}", pair.packets_sent);
    }

    #[test]
    fn silent_peer_is_detected_after_detection_time() {
        let mut pair = established_pair([50, 50]);
        pair.run_until(Duration::from_secs(1), |_| false);
        assert!(are_both_up(&pair.sessions));
        pair.is_link_cut = true;
        let elapsed =
            pair.run_until(Duration::from_secs(5), |sides| sides[0].state == SessionState::Down);
        assert!((100..=151).contains(&elapsed.as_millis()), "{elapsed:?}");
        let status = pair.sessions[0].status();
        assert_eq!(
            (status.path_loss_count, status.diagnostic),
            (1, DiagnosticCode::DETECTION_TIME_EXPIRED)
        );
        // The session must recover without intervention.
        pair.is_link_cut = false;
        pair.run_until(Duration::from_secs(5), are_both_up);
        assert!(are_both_up(&pair.sessions));
    }

    #[test]
    fn path_down_holds_session_down_until_path_up() {
        let mut pair = established_pair([300, 300]);
        pair.sessions[0].handle_input(pair.now, SessionInput::PathDown);
        pair.deliver_packets();
        let peer = pair.sessions[1].status();
        assert_eq!((peer.state, peer.path_loss_count), (SessionState::Down, 1));
        assert_eq!(peer.remote_diagnostic, DiagnosticCode::PATH_DOWN);
        pair.run_until(Duration::from_secs(10), are_both_up);
        assert_eq!(pair.sessions[0].state, SessionState::Down);
        assert_eq!(
            pair.sessions[0].status().path_loss_count,
            0,
            "a local path-down must not count as a loss"
        );
        pair.sessions[0].handle_input(pair.now, SessionInput::PathUp);
        pair.run_until(Duration::from_secs(5), are_both_up);
        assert!(are_both_up(&pair.sessions));
    }

    #[test]
    fn remote_admin_down_does_not_count_as_loss() {
        let mut pair = established_pair([300, 300]);
        let my_discriminator = pair.sessions[0].remote.discriminator;
        let your_discriminator = pair.sessions[0].local_discriminator;
        let packet = ControlPacket {
            state: SessionState::AdminDown,
            detect_multiplier: 3,
            my_discriminator,
            your_discriminator,
            ..ControlPacket::default()
        };
        let input = SessionInput::Received { octets: &packet.encode(), ttl: 255 };
        pair.sessions[0].handle_input(pair.now, input);
        let status = pair.sessions[0].status();
        assert_eq!((status.state, status.path_loss_count), (SessionState::Down, 0));
        assert_eq!(status.remote_state, SessionState::AdminDown);
    }

    #[test]
    fn packet_with_low_ttl_is_dropped_and_reported() {
        let mut pair = established_pair([300, 300]);
        let your_discriminator = pair.sessions[0].local_discriminator;
        let packet = ControlPacket {
            state: SessionState::Down,
            detect_multiplier: 3,
            my_discriminator: 7,
            your_discriminator,
            ..ControlPacket::default()
        };
        let octets = packet.encode();
        pair.sessions[0]
            .handle_input(pair.now, SessionInput::Received { octets: &octets, ttl: 254 });
        let status = pair.sessions[0].status();
        assert_eq!(status.state, SessionState::Up);
        assert_eq!(status.anomalies, [Anomaly::TtlTooLow { ttl: 254, min_ttl: 255 }]);
    }

    #[test]
    fn authenticated_packet_is_reported() {
        let mut pair = SessionPair::new([300, 300]);
        let mut octets = [0; 28];
        octets[..24].copy_from_slice(
            &ControlPacket {
                detect_multiplier: 3,
                my_discriminator: 7,
                ..ControlPacket::default()
            }
            .encode(),
        );
        octets[1] |= 0x04;
        octets[3] = 28;
        octets[24] = 1;
        pair.sessions[0]
            .handle_input(pair.now, SessionInput::Received { octets: &octets, ttl: 255 });
        assert_eq!(
            pair.sessions[0].status().anomalies,
            [Anomaly::AuthenticationUnsupported { auth_type: 1 }]
        );
    }
}
