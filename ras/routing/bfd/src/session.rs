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
//! The owner can hold the session down ([`Input::PathDown`]). The session then keeps telling the
//! peer not to use the path, until [`Input::PathUp`]. Even if all these packets are lost, the peer
//! notices after its detection time, because the fast packets have stopped.

use std::time::{Duration, Instant};

use crate::config::BfdConfig;
use crate::error::{Anomaly, BfdError};
use crate::limits::{MAX_ANOMALIES, SLOW_INTERVAL, UNKNOWN_DISCRIMINATOR_GRACE};
use crate::packet::{DecodeError, Diagnostic, Packet, State};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input<'a> {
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
    pub diagnostic: Diagnostic,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub state: State,
    pub state_since: Instant,
    /// The reason for the last change to Down, as we send it to the peer.
    pub diagnostic: Diagnostic,
    pub remote_state: State,
    pub remote_diagnostic: Diagnostic,
    /// The silence after which we declare the peer down. Set while the session is up.
    pub detection_time: Option<Duration>,
    /// How long we may be silent before the peer drops our routes. Set while the session is up.
    pub peer_detection_time: Option<Duration>,
    /// How often the session went from Up to Down because the peer fell silent or signalled Down. A
    /// local `Input::PathDown` is not counted. Neither is the peer's AdminDown, which means that
    /// the routes must stay (RFC 5882 section 3.2).
    pub loss_count: u64,
    pub last_loss: Option<PathLoss>,
    /// Cleared when the session comes up.
    pub anomalies: Vec<Anomaly>,
}

/// The peer's parameters, from its last valid packet.
#[derive(Debug, Clone, Copy)]
struct RemoteSession {
    discriminator: u32,
    state: State,
    diagnostic: Diagnostic,
    detect_multiplier: u8,
    desired_min_tx: Duration,
    required_min_rx: Duration,
    demand_mode: bool,
}

impl RemoteSession {
    /// The initial values. RFC 5880 section 6.8.1 sets `required_min_rx` to one microsecond.
    const UNKNOWN: Self = Self {
        discriminator: 0,
        state: State::Down,
        diagnostic: Diagnostic::NONE,
        detect_multiplier: 1,
        desired_min_tx: Duration::ZERO,
        required_min_rx: Duration::from_micros(1),
        demand_mode: false,
    };
}

#[derive(Debug)]
pub struct Session {
    config: BfdConfig,
    discriminator: u32,
    rng_state: u64,
    state: State,
    state_since: Instant,
    diagnostic: Diagnostic,
    remote: RemoteSession,
    is_held_down: bool,
    is_polling: bool,
    last_sent_at: Instant,
    next_send_at: Option<Instant>,
    detection_deadline: Option<Instant>,
    unknown_discriminator_since: Option<Instant>,
    loss_count: u64,
    last_loss: Option<PathLoss>,
    anomalies: Vec<Anomaly>,
    pending_packet: Option<Packet>,
}

impl Session {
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
            discriminator: (seed >> 32) as u32 | 1,
            rng_state: seed | 1,
            state: State::Down,
            state_since: now,
            diagnostic: Diagnostic::NONE,
            remote: RemoteSession::UNKNOWN,
            is_held_down: false,
            is_polling: false,
            last_sent_at: now,
            next_send_at: Some(now),
            detection_deadline: None,
            unknown_discriminator_since: None,
            loss_count: 0,
            last_loss: None,
            anomalies: Vec::new(),
            pending_packet: None,
        })
    }

    /// Call `poll_transmit` after each input, because the next input may replace the pending
    /// packet.
    pub fn handle_input(&mut self, now: Instant, input: Input<'_>) {
        match input {
            Input::Received { octets, ttl } => self.handle_packet(now, octets, ttl),
            Input::PathDown => {
                self.is_held_down = true;
                self.enter_state(now, State::Down, Diagnostic::PATH_DOWN);
            }
            Input::PathUp => self.is_held_down = false,
            Input::SendFailed(anomaly) => self.record_anomaly(anomaly),
            Input::Tick => self.check_detection_timeout(now),
        }
        // Check the send timer on every input, not only on `Tick`, so that a flood of incoming
        // packets cannot delay our periodic packet.
        if self.next_send_at.is_some_and(|at| now >= at) {
            self.queue_packet(now, false);
        }
    }

    /// Each input produces at most one packet.
    pub fn poll_transmit(&mut self) -> Option<Packet> {
        self.pending_packet.take()
    }

    /// Returns the time at which the next `Input::Tick` is due.
    pub fn poll_deadline(&self) -> Option<Instant> {
        [self.next_send_at, self.detection_deadline].into_iter().flatten().min()
    }

    pub fn status(&self) -> Status {
        let is_up = self.state == State::Up;
        let peer_detection_time = self.send_interval() * self.config.detect_multiplier.into();
        Status {
            state: self.state,
            state_since: self.state_since,
            diagnostic: self.diagnostic,
            remote_state: self.remote.state,
            remote_diagnostic: self.remote.diagnostic,
            detection_time: is_up.then(|| self.detection_time()),
            peer_detection_time: is_up.then_some(peer_detection_time),
            loss_count: self.loss_count,
            last_loss: self.last_loss,
            anomalies: self.anomalies.clone(),
        }
    }

    /// Implements the reception rules of RFC 5880 section 6.8.6.
    fn handle_packet(&mut self, now: Instant, octets: &[u8], ttl: u8) {
        let min_ttl = self.config.hop_mode.min_ttl();
        if ttl < min_ttl {
            return self.record_anomaly(Anomaly::TtlTooLow { ttl, min_ttl });
        }
        let packet = match Packet::decode(octets) {
            Ok(packet) => packet,
            Err(DecodeError::UnsupportedAuth(auth_type)) => {
                return self.record_anomaly(Anomaly::AuthenticationUnsupported { auth_type });
            }
            Err(error) => return self.record_anomaly(Anomaly::Malformed(error)),
        };
        if packet.your_discriminator != 0 && packet.your_discriminator != self.discriminator {
            let since = *self.unknown_discriminator_since.get_or_insert(now);
            if now.saturating_duration_since(since) >= UNKNOWN_DISCRIMINATOR_GRACE {
                self.record_anomaly(Anomaly::UnknownDiscriminator);
            }
            return;
        }
        self.unknown_discriminator_since = None;
        let previous_pacing = (self.remote.required_min_rx, self.remote.demand_mode);
        self.remote = RemoteSession {
            discriminator: packet.my_discriminator,
            state: packet.state,
            diagnostic: packet.diagnostic,
            detect_multiplier: packet.detect_multiplier,
            desired_min_tx: packet.desired_min_tx,
            required_min_rx: packet.required_min_rx,
            demand_mode: packet.demand_mode,
        };
        self.is_polling &= !packet.is_final;
        self.detection_deadline = Some(now + self.detection_time());
        self.handle_remote_state(now, packet.state);
        if packet.is_poll {
            self.queue_packet(now, true);
        } else if previous_pacing != (packet.required_min_rx, packet.demand_mode) {
            self.schedule_next_send();
        }
    }

    fn handle_remote_state(&mut self, now: Instant, remote_state: State) {
        match (self.state, remote_state) {
            _ if self.is_held_down => {}
            (State::Up | State::Init, State::AdminDown) => {
                self.enter_state(now, State::Down, Diagnostic::NEIGHBOUR_DOWN);
            }
            (State::Up, State::Down) => self.handle_path_loss(now, Diagnostic::NEIGHBOUR_DOWN),
            (State::Down, State::Down) => self.enter_state(now, State::Init, self.diagnostic),
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => {
                self.anomalies.clear();
                self.enter_state(now, State::Up, Diagnostic::NONE);
            }
            _ => {}
        }
    }

    fn check_detection_timeout(&mut self, now: Instant) {
        if self.detection_deadline.is_some_and(|at| now >= at) {
            self.detection_deadline = None;
            self.remote = RemoteSession::UNKNOWN;
            match self.state {
                State::Up => self.handle_path_loss(now, Diagnostic::DETECTION_TIME_EXPIRED),
                State::Init => {
                    self.enter_state(now, State::Down, Diagnostic::DETECTION_TIME_EXPIRED);
                }
                // Resume sending if the silent peer had asked for no periodic packets. It may
                // restart with other settings and then wait for our packets.
                State::Down | State::AdminDown => self.schedule_next_send(),
            }
        }
    }

    /// Returns how long the peer may be silent before it counts as down (RFC 5880 section 6.8.4).
    fn detection_time(&self) -> Duration {
        self.config.interval.max(self.remote.desired_min_tx) * self.remote.detect_multiplier.into()
    }

    fn desired_min_tx(&self) -> Duration {
        if self.state == State::Up {
            self.config.interval
        } else {
            self.config.interval.max(SLOW_INTERVAL)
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
        let both_up = self.state == State::Up && self.remote.state == State::Up;
        let is_demand_active = self.remote.demand_mode && both_up && !self.is_polling;
        if self.remote.required_min_rx.is_zero() || is_demand_active {
            self.next_send_at = None;
            return;
        }
        // xorshift64: jitter needs no better randomness.
        self.rng_state ^= self.rng_state << 13;
        self.rng_state ^= self.rng_state >> 7;
        self.rng_state ^= self.rng_state << 17;
        let jitter_range = if self.config.detect_multiplier == 1 { 150 } else { 250 };
        let permille = 750 + (self.rng_state % jitter_range) as u32;
        self.next_send_at = Some(self.last_sent_at + self.send_interval() * permille / 1_000);
    }

    fn handle_path_loss(&mut self, now: Instant, diagnostic: Diagnostic) {
        self.loss_count += 1;
        self.last_loss = Some(PathLoss { lost_at: now, diagnostic });
        self.enter_state(now, State::Down, diagnostic);
    }

    fn enter_state(&mut self, now: Instant, state: State, diagnostic: Diagnostic) {
        if self.state != state {
            self.state = state;
            self.state_since = now;
            // In the Up state we switch to the fast interval. RFC 5880 section 6.8.3 requires a
            // Poll Sequence for such a change.
            self.is_polling = state == State::Up;
        }
        self.diagnostic = diagnostic;
        self.queue_packet(now, false);
    }

    fn queue_packet(&mut self, now: Instant, is_final: bool) {
        self.pending_packet = Some(Packet {
            diagnostic: self.diagnostic,
            state: self.state,
            is_poll: self.is_polling && !is_final,
            is_final,
            demand_mode: false,
            detect_multiplier: self.config.detect_multiplier,
            my_discriminator: self.discriminator,
            your_discriminator: self.remote.discriminator,
            desired_min_tx: self.desired_min_tx(),
            required_min_rx: self.config.interval,
        });
        self.last_sent_at = now;
        self.schedule_next_send();
    }

    fn record_anomaly(&mut self, anomaly: Anomaly) {
        if self.anomalies.len() < MAX_ANOMALIES && !self.anomalies.contains(&anomaly) {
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
        sessions: [Session; 2],
        is_link_cut: bool,
        packets_sent: [u32; 2],
    }

    impl SessionPair {
        fn new(intervals_ms: [u64; 2]) -> Self {
            let now = Instant::now();
            let mut seed = 0x5eed_0123_4567_89ab_u64;
            let sides = intervals_ms.map(|interval| {
                let mut config = BfdConfig::new("198.51.100.1".parse().unwrap());
                config.interval = Duration::from_millis(interval);
                seed = seed.rotate_left(21);
                Session::new(config, seed, now).unwrap()
            });
            Self { now, sessions: sides, is_link_cut: false, packets_sent: [0; 2] }
        }

        /// Advances virtual time until `done` or `timeout`, and returns the elapsed time. Packets
        /// arrive without delay.
        fn run_until(
            &mut self,
            timeout: Duration,
            done: impl Fn(&[Session; 2]) -> bool,
        ) -> Duration {
            let started_at = self.now;
            while !done(&self.sessions) && self.now - started_at < timeout {
                self.now += TIME_STEP;
                for side in &mut self.sessions {
                    if side.poll_deadline().is_some_and(|at| self.now >= at) {
                        side.handle_input(self.now, Input::Tick);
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
                        let input = Input::Received { octets: &octets, ttl: 255 };
                        self.sessions[1 - from].handle_input(self.now, input);
                    }
                }
                if !moved {
                    return;
                }
            }
        }

        fn states(&self) -> [State; 2] {
            [self.sessions[0].state, self.sessions[1].state]
        }
    }

    fn are_both_up(sides: &[Session; 2]) -> bool {
        sides.iter().all(|side| side.state == State::Up && !side.is_polling)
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
        let elapsed = pair.run_until(Duration::from_secs(5), |sides| sides[0].state == State::Down);
        assert!((100..=151).contains(&elapsed.as_millis()), "{elapsed:?}");
        let status = pair.sessions[0].status();
        assert_eq!((status.loss_count, status.diagnostic), (1, Diagnostic::DETECTION_TIME_EXPIRED));
        // The session must recover without intervention.
        pair.is_link_cut = false;
        pair.run_until(Duration::from_secs(5), are_both_up);
        assert!(are_both_up(&pair.sessions));
    }

    #[test]
    fn path_down_holds_session_down_until_path_up() {
        let mut pair = established_pair([300, 300]);
        pair.sessions[0].handle_input(pair.now, Input::PathDown);
        pair.deliver_packets();
        let peer = pair.sessions[1].status();
        assert_eq!((peer.state, peer.loss_count), (State::Down, 1));
        assert_eq!(peer.remote_diagnostic, Diagnostic::PATH_DOWN);
        pair.run_until(Duration::from_secs(10), are_both_up);
        assert_eq!(pair.sessions[0].state, State::Down);
        assert_eq!(
            pair.sessions[0].status().loss_count,
            0,
            "a local path-down must not count as a loss"
        );
        pair.sessions[0].handle_input(pair.now, Input::PathUp);
        pair.run_until(Duration::from_secs(5), are_both_up);
        assert!(are_both_up(&pair.sessions));
    }

    #[test]
    fn remote_admin_down_does_not_count_as_loss() {
        let mut pair = established_pair([300, 300]);
        let my_discriminator = pair.sessions[0].remote.discriminator;
        let your_discriminator = pair.sessions[0].discriminator;
        let packet = Packet {
            state: State::AdminDown,
            detect_multiplier: 3,
            my_discriminator,
            your_discriminator,
            ..Packet::default()
        };
        let input = Input::Received { octets: &packet.encode(), ttl: 255 };
        pair.sessions[0].handle_input(pair.now, input);
        let status = pair.sessions[0].status();
        assert_eq!((status.state, status.loss_count), (State::Down, 0));
        assert_eq!(status.remote_state, State::AdminDown);
    }

    #[test]
    fn packet_with_low_ttl_is_dropped_and_reported() {
        let mut pair = established_pair([300, 300]);
        let your_discriminator = pair.sessions[0].discriminator;
        let packet = Packet {
            state: State::Down,
            detect_multiplier: 3,
            my_discriminator: 7,
            your_discriminator,
            ..Packet::default()
        };
        let octets = packet.encode();
        pair.sessions[0].handle_input(pair.now, Input::Received { octets: &octets, ttl: 254 });
        let status = pair.sessions[0].status();
        assert_eq!(status.state, State::Up);
        assert_eq!(status.anomalies, [Anomaly::TtlTooLow { ttl: 254, min_ttl: 255 }]);
    }

    #[test]
    fn authenticated_packet_is_reported() {
        let mut pair = SessionPair::new([300, 300]);
        let mut octets = [0; 28];
        octets[..24].copy_from_slice(
            &Packet { detect_multiplier: 3, my_discriminator: 7, ..Packet::default() }.encode(),
        );
        octets[1] |= 0x04;
        octets[3] = 28;
        octets[24] = 1;
        pair.sessions[0].handle_input(pair.now, Input::Received { octets: &octets, ttl: 255 });
        assert_eq!(
            pair.sessions[0].status().anomalies,
            [Anomaly::AuthenticationUnsupported { auth_type: 1 }]
        );
    }
}
