//! The liveness of one network path to a peer, in each direction.
//!
//! Pings are not requests and replies, but two steady streams. Each ping echoes the last ping of
//! the other stream, with its age. That gives the round-trip time, and distinguishes a one-way path
//! from a dead one. It also tolerates loss, because any ping that arrives describes both
//! directions.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use tierce_ring::Time;

use super::mtu::MtuDiscovery;
use super::wire::{Ping, PingEcho};
use crate::limits::PING_HISTORY_LEN;

/// The ping interval and the timeouts of a path. They derive from the ring's token timeout, so
/// that a dead node is already reported as unreachable when the token times out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkTiming {
    pub ping_interval: Duration,
    /// After this much silence, a path is `PathHealth::Late`, and traffic moves to another path if
    /// one is up.
    pub late_after: Duration,
    pub down_after: Duration,
}

impl LinkTiming {
    /// Sends six pings per base interval of the ring. A path is late after 2.5 ping intervals of
    /// silence, and down one ping interval before the token times out.
    pub fn from_token_timeout(token_timeout: Duration) -> Self {
        let ping_interval = tierce_ring::Timing { token_timeout }.base_interval() / 6;
        Self {
            ping_interval,
            late_after: ping_interval * 5 / 2,
            down_after: token_timeout.saturating_sub(ping_interval),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathHealth {
    /// Both directions were confirmed within `late_after`.
    Up,
    /// Both directions were confirmed within `down_after`, but pings are overdue.
    Late,
    /// The peer's datagrams arrive, but the peer does not confirm ours.
    ReceiveOnly,
    /// No datagram has arrived within `down_after`.
    Down,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceivedPing {
    pub(crate) incarnation: u64,
    pub(crate) seq: u32,
    pub(crate) received_at: Time,
    pub(crate) last_mtu_probe_seq: u32,
}

#[derive(Debug)]
pub(crate) struct NetworkPath {
    pub(crate) remote: SocketAddr,
    last_sent_ping_seq: u32,
    unechoed_ping_send_times: VecDeque<(u32, Time)>,
    /// When the last authenticated datagram arrived on this path. Other datagrams do not show that
    /// the peer is alive.
    pub(crate) last_received_at: Option<Time>,
    /// When the peer last received a ping of ours, estimated from its echo.
    last_acked_at: Option<Time>,
    pub(crate) last_received_ping: Option<ReceivedPing>,
    pub(crate) smoothed_rtt: Option<Duration>,
    pub(crate) up_since: Option<Time>,
    /// The extra pings sent in direct reply during the current ping interval, at most
    /// `MAX_IMMEDIATE_PING_REPLIES`.
    pub(crate) ping_replies_this_interval: u8,
    pub(crate) mtu_discovery: MtuDiscovery,
}

impl NetworkPath {
    pub(crate) fn new(remote: SocketAddr) -> Self {
        Self {
            remote,
            last_sent_ping_seq: 0,
            unechoed_ping_send_times: VecDeque::new(),
            last_received_at: None,
            last_acked_at: None,
            last_received_ping: None,
            smoothed_rtt: None,
            up_since: None,
            ping_replies_this_interval: 0,
            mtu_discovery: MtuDiscovery::default(),
        }
    }

    pub(crate) fn next_ping_seq(&self) -> u32 {
        self.last_sent_ping_seq + 1
    }

    /// Returns the ping's sequence number.
    pub(crate) fn record_ping_sent(&mut self, now: Time) -> u32 {
        self.last_sent_ping_seq += 1;
        if self.unechoed_ping_send_times.len() >= PING_HISTORY_LEN {
            self.unechoed_ping_send_times.pop_front();
        }
        self.unechoed_ping_send_times.push_back((self.last_sent_ping_seq, now));
        self.last_sent_ping_seq
    }

    /// True if `echo` refers to a recent ping of this node's current incarnation. That proves that
    /// the ping carrying the echo is not an old replay.
    pub(crate) fn is_echo_fresh(&self, local_incarnation: u64, echo: &PingEcho) -> bool {
        let behind = self.last_sent_ping_seq.checked_sub(echo.seq);
        let recent = behind.is_some_and(|n| (n as usize) < PING_HISTORY_LEN);
        echo.incarnation == local_incarnation && echo.seq > 0 && recent
    }

    /// Updates the path's liveness, MTU and round-trip time from a ping. The caller must have
    /// checked that the ping is authentic and not a replay.
    pub(crate) fn handle_ping(
        &mut self,
        now: Time,
        local_incarnation: u64,
        ping: &Ping,
        mut received: ReceivedPing,
    ) {
        let previous =
            self.last_received_ping.filter(|last| last.incarnation == received.incarnation);
        received.last_mtu_probe_seq =
            received.last_mtu_probe_seq.max(previous.map_or(0, |last| last.last_mtu_probe_seq));
        self.last_received_ping = Some(received);
        self.last_received_at = Some(now);
        if !self.is_echo_fresh(local_incarnation, &ping.echo) {
            return;
        }
        let age = Duration::from_micros(ping.echo.echo_delay_us.into());
        self.last_acked_at = self.last_acked_at.max(Some(subtract_saturating(now, age)));
        self.mtu_discovery.handle_probe_ack(ping.echo.last_mtu_probe_seq);
        // Take only one RTT sample for each ping, although it may be echoed several times.
        if let Some(index) =
            self.unechoed_ping_send_times.iter().position(|(n, _)| *n == ping.echo.seq)
        {
            let (_, sent_at) = self.unechoed_ping_send_times[index];
            self.unechoed_ping_send_times.drain(..=index);
            let sample = now.duration_since(sent_at).saturating_sub(age);
            self.smoothed_rtt =
                Some(self.smoothed_rtt.map_or(sample, |rtt| (rtt * 7 + sample) / 8));
        }
    }

    /// Called when the peer leaves or restarts. The round-trip time and the MTU are kept.
    pub(crate) fn reset_liveness(&mut self) {
        (self.last_received_at, self.last_acked_at, self.last_received_ping, self.up_since) =
            (None, None, None, None);
    }

    pub(crate) fn health(&self, now: Time, timing: &LinkTiming) -> PathHealth {
        let within = |at: Option<Time>, limit| at.is_some_and(|at| now.duration_since(at) < limit);
        let both =
            |limit| within(self.last_received_at, limit) && within(self.last_acked_at, limit);
        if both(timing.late_after) {
            PathHealth::Up
        } else if both(timing.down_after) {
            PathHealth::Late
        } else if within(self.last_received_at, timing.down_after) {
            PathHealth::ReceiveOnly
        } else {
            PathHealth::Down
        }
    }

    /// When the path stops counting as working in both directions, if nothing more arrives.
    pub(crate) fn bidirectional_until(&self, timing: &LinkTiming) -> Option<Time> {
        Some(self.last_received_at?.min(self.last_acked_at?) + timing.down_after)
    }
}

fn subtract_saturating(now: Time, duration: Duration) -> Time {
    let duration = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Time::from_nanos(now.as_nanos().saturating_sub(duration))
}
