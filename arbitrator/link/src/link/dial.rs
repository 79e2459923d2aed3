//! Dials a peer and keeps redialling it, for as long as it is registered.
//!
//! All addresses of a peer race, and preferred ones get a head start. Only the first connection
//! that finishes its handshake sends a hello, so the peer never adopts the others. Attempts start
//! between `backoff_min` and `backoff_max` apart, including the time of the attempt itself. So
//! while a peer is down, an attempt is always under way or about to start, and a peer that returns
//! is found within one retransmission.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aws_lc_rs::rand;
use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout, timeout_at};

use super::accept::peer_certificate;
use super::conn::{self, ConnectionIo, PeerConnection, read_hello};
use super::hello::{ConnectionOrigin, DialSeq};
use super::liveness::Liveness;
use super::state::LinkState;
use super::{LinkEvent, PeerToDial, STANDBY_ALPN, crl_exchange, transport};
use crate::counters::Counters;
use crate::error::{DisconnectReason, Refusal, RefusedBy, classify_handshake_error};
use crate::limits::MAX_ACK_DELAY;
use crate::resolver::Resolver;
use crate::sync::lock;
use crate::tls::{self, ServerTrust, TenantTls};

/// Several, so that one lost packet does not end a working connection.
const PROBES_BEFORE_REPLACEMENT: u32 = 3;

/// Replaces any existing dialler of the peer. Fails if the link is stopped or the tenant already
/// has `max_peers` other peers.
pub(super) fn start_dialler(
    state: &Arc<LinkState>,
    spec: PeerToDial,
    max_peers: usize,
) -> Result<(), ()> {
    let identity = spec.identity.clone();
    state.register_dialler(&identity, max_peers, |connection_changed| {
        state.runtime.spawn(dial_loop(state.clone(), spec, connection_changed)).abort_handle()
    })
}

/// Probes, reports and closes the connections of silent peers, whichever side dialled.
pub(super) async fn monitor_connections(state: Arc<LinkState>) {
    let period = state.settings.timers.unresponsive_after / 8;
    let period = period.clamp(Duration::from_millis(5), Duration::from_millis(500));
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_tick = std::time::Instant::now();
    loop {
        ticks.tick().await;
        let now = std::time::Instant::now();
        // If this process woke late, responses may be waiting unread, so the delay must not count
        // against the peer.
        let overslept = now.saturating_duration_since(last_tick).saturating_sub(period * 2);
        last_tick = now;
        for conn in state.connections() {
            let stats = conn.quic.stats();
            let sent = count_ack_eliciting_frames(&stats.frame_tx);
            let timers =
                lock(&state.timers_by_tenant).get(&conn.peer_cert.identity.tenant).copied();
            let timers = timers.unwrap_or(state.settings.timers);
            let mut tracker = lock(&conn.liveness);
            tracker.discount_local_stall(overslept);
            let liveness = tracker.update(now, sent, stats.frame_rx.acks, timers);
            if tracker.poll_probe(now, timers) {
                conn.send_probe();
            }
            drop(tracker);
            if liveness == Liveness::Expired {
                Counters::increment(&state.counters.silent_drops);
                conn.close(DisconnectReason::IdleTimeout, Refusal::Timeout);
            } else if liveness >= Liveness::Suspect || !conn.is_reachable.load(Ordering::Relaxed) {
                state.publish_reachability(&conn, liveness < Liveness::Unresponsive);
            }
        }
    }
}

/// Counts the sent frames that a live peer must acknowledge. Sent acknowledgements are left out,
/// because the peer does not answer them. So are other frames that only respond to the peer's
/// traffic. Handshake and connection ID frames count, because they may be the only frames that QUIC
/// resends after an outage.
fn count_ack_eliciting_frames(sent: &quinn::FrameStats) -> u64 {
    let handshake_done = u64::from(sent.handshake_done);
    sent.ping + sent.datagram + sent.stream + sent.crypto + sent.new_connection_id + handshake_done
}

async fn dial_loop(state: Arc<LinkState>, spec: PeerToDial, connection_changed: Arc<Notify>) {
    let settings = &state.settings;
    let mut backoff = Backoff::new(settings.backoff_min, settings.backoff_max);
    let mut first_index = 0;
    let mut next_crl_exchange = Instant::now();
    loop {
        wait_until_dial_is_needed(&state, &spec, &connection_changed).await;
        // Acquiring cannot fail, because the semaphore is never closed. Only a process that dials
        // more than `MAX_CONCURRENT_DIALS` peers at once waits here.
        let permit = state.dial_permits.acquire().await;
        let started_at = Instant::now();
        let result = connect_to_peer(&state, &spec, first_index).await;
        drop(permit);
        match result {
            Ok(index) => {
                first_index = index;
                wait_until_dial_is_needed(&state, &spec, &connection_changed).await;
                if started_at.elapsed() > settings.backoff_max {
                    backoff.reset();
                    continue;
                }
                // The connection ended at once, so something is wrong. Back off instead of
                // spinning.
            }
            // The existing connection works, so this attempt says nothing about the peer.
            Err(_)
                if state
                    .connection_to(&spec.identity.tenant, &spec.identity.name)
                    .is_some_and(|conn| !conn.is_suspect()) =>
            {
                backoff.reset();
            }
            Err(failure) => {
                first_index = (first_index + 1) % spec.addresses.len();
                Counters::increment(&state.counters.dials_failed);
                report_dial_failure(&state, &spec, &failure);
                if let DialFailure { remote: Some(remote), reason: Refusal::Revoked, .. } = failure
                    && Instant::now() >= next_crl_exchange
                    && crl_exchange::swap_crls_with_peer(&state, &spec.identity.tenant, remote)
                        .await
                        .is_some()
                {
                    next_crl_exchange = Instant::now() + crl_exchange::MIN_EXCHANGE_INTERVAL;
                }
            }
        }
        sleep_until(started_at + backoff.next_delay()).await;
    }
}

/// Returns once there is no responsive connection to the peer, whichever side dialled it.
async fn wait_until_dial_is_needed(
    state: &LinkState,
    spec: &PeerToDial,
    connection_changed: &Notify,
) {
    let peer = &spec.identity;
    while state.connection_to(&peer.tenant, &peer.name).is_some_and(|conn| !conn.is_suspect()) {
        connection_changed.notified().await;
    }
}

fn report_dial_failure(state: &LinkState, spec: &PeerToDial, failure: &DialFailure) {
    let DialFailure { remote, reason, refused_by: by } = *failure;
    // These refusals occur in normal operation, so they are not reported to the operator.
    if matches!(reason, Refusal::DuplicateConnection | Refusal::StandbyNode) {
        return;
    }
    if reason == Refusal::ClonedMachine {
        state.record_clone(&spec.identity, None, None);
    }
    state.record_dial_refusal(&spec.identity, reason, by);
    let is_stopped = reason == Refusal::Timeout && state.has_shut_down(&spec.identity);
    let (reason, by) = if is_stopped { (Refusal::Shutdown, RefusedBy::Peer) } else { (reason, by) };
    if by == RefusedBy::Local {
        state.counters.count_refusal(reason);
    }
    state.emit_refusal(LinkEvent::Refused {
        remote,
        peer: Some(spec.identity.clone()),
        reason,
        refused_by: by,
    });
}

/// Exponential backoff with jitter, measured between the starts of attempts.
struct Backoff {
    min: Duration,
    max: Duration,
    next_max_delay: Duration,
}

impl Backoff {
    fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next_max_delay: min }
    }

    fn reset(&mut self) {
        self.next_max_delay = self.min;
    }

    /// Returns a random delay between half and all of `next_max_delay`, but at least `min`. Then
    /// doubles `next_max_delay`, up to `max`. The jitter keeps members that lost the same peer from
    /// redialling together.
    fn next_delay(&mut self) -> Duration {
        let max_delay = self.next_max_delay;
        self.next_max_delay = (max_delay * 2).min(self.max);
        let mut random = [0; 2];
        // A failure only removes the jitter, which is harmless.
        let _ = rand::fill(&mut random);
        let fraction = f64::from(u16::from_be_bytes(random)) / f64::from(u16::MAX);
        max_delay.mul_f64(0.5 + fraction / 2.0).max(self.min)
    }
}

#[derive(Debug)]
struct DialFailure {
    remote: Option<SocketAddr>,
    reason: Refusal,
    refused_by: RefusedBy,
}

impl DialFailure {
    fn refused_locally(reason: Refusal) -> Self {
        Self { remote: None, reason, refused_by: RefusedBy::Local }
    }

    fn from_connection_error(error: &quinn::ConnectionError, remote: Option<SocketAddr>) -> Self {
        let (reason, by) = classify_handshake_error(error);
        Self { remote, reason, refused_by: by }
    }

    /// Ranks failures, so that the most informative one is reported. A timeout ranks lowest.
    fn informativeness(&self) -> u8 {
        match self.reason {
            Refusal::Timeout => 0,
            Refusal::Other | Refusal::Unresolved => 1,
            Refusal::StandbyNode => 2,
            _ => 3,
        }
    }
}

type DialResult = Result<quinn::Connection, DialFailure>;
type DialFuture = Pin<Box<dyn Future<Output = DialResult> + Send>>;

/// Races all addresses, starting at `first_index`, and returns the index of the one that connected.
async fn connect_to_peer(
    state: &Arc<LinkState>,
    spec: &PeerToDial,
    first_index: usize,
) -> Result<usize, DialFailure> {
    let tenant = &spec.identity.tenant;
    let unknown = || DialFailure::refused_locally(Refusal::UnknownTenant);
    let tls = state.tenants.get(tenant).ok_or_else(unknown)?;
    let count = spec.addresses.len();
    let dial_timeout = state.settings.dial_timeout;
    let deadline = Instant::now() + dial_timeout;
    let order: Vec<usize> = (0..count).map(|i| (first_index + i) % count).collect();
    let dials = order
        .iter()
        .map(|&i| resolve_and_dial(state, &tls, spec, spec.addresses[i].clone(), deadline))
        .collect();
    let (winner, quic) = race_dials(dials, state.settings.dial_stagger, deadline).await?;
    let remote = Some(quic.remote_address());
    close_stale_connection(state, spec, quic.rtt()).await;
    // The hello needs a round trip of its own, so it gets a fresh timeout.
    let hello_result = timeout(dial_timeout, exchange_hellos(state, &tls, spec, &quic)).await;
    let reason = match hello_result {
        Ok(Ok(())) => return Ok(order[winner]),
        Ok(Err(reason)) => reason,
        Err(_) => Refusal::Timeout,
    };
    // The peer's close reason is more informative than our own error.
    if let Some(error) = quic.close_reason() {
        return Err(DialFailure::from_connection_error(&error, remote));
    }
    quic.close(reason.close_code(), reason.as_str().as_bytes());
    Err(DialFailure { remote, reason, refused_by: RefusedBy::Local })
}

/// A handshake has just shown that the peer answers within `rtt`. If the existing connection
/// answers too, a cut has ended, and the connection stays. Otherwise the peer has lost it.
async fn close_stale_connection(state: &LinkState, spec: &PeerToDial, rtt: Duration) {
    let Some(conn) = state.connection_to(&spec.identity.tenant, &spec.identity.name) else {
        return;
    };
    for _ in 0..PROBES_BEFORE_REPLACEMENT {
        conn.send_probe();
        sleep((rtt + MAX_ACK_DELAY) / 2).await;
        if !conn.is_suspect() {
            return;
        }
    }
    Counters::increment(&state.counters.silent_drops);
    conn.close(DisconnectReason::PeerUnresponsive, Refusal::Timeout);
    state.remove_closed_connection(&conn, DisconnectReason::PeerUnresponsive).await;
}

/// Starts the dials `stagger` apart, and returns the first success with its index. If all dials
/// fail or `deadline` passes, returns the most informative failure.
async fn race_dials(
    futures: Vec<DialFuture>,
    stagger: Duration,
    deadline: Instant,
) -> Result<(usize, quinn::Connection), DialFailure> {
    let mut running = JoinSet::new();
    for (i, future) in futures.into_iter().enumerate() {
        let delay = stagger * i as u32;
        running.spawn(async move {
            sleep(delay).await;
            (i, future.await)
        });
    }
    let mut best_failure = DialFailure::refused_locally(Refusal::Timeout);
    while let Ok(Some(finished)) = timeout_at(deadline, running.join_next()).await {
        match finished {
            Ok((i, Ok(quic))) => return Ok((i, quic)),
            Ok((_, Err(failure)))
                if failure.informativeness() >= best_failure.informativeness() =>
            {
                best_failure = failure;
            }
            Ok(_) | Err(_) => {}
        }
    }
    Err(best_failure)
}

/// A host name may resolve to several socket addresses, which race each other.
fn resolve_and_dial(
    state: &Arc<LinkState>,
    tls: &Arc<TenantTls>,
    spec: &PeerToDial,
    address: String,
    deadline: Instant,
) -> DialFuture {
    let (state, tls, spec) = (state.clone(), tls.clone(), spec.clone());
    Box::pin(async move {
        let stagger = state.settings.dial_stagger;
        // Give up before the race does, so that the failure names the resolver.
        let resolved = timeout_at(deadline - stagger, Resolver::global().resolve(&address)).await;
        let targets = resolved.unwrap_or_default();
        if targets.is_empty() {
            return Err(DialFailure::refused_locally(Refusal::Unresolved));
        }
        let dials = targets
            .iter()
            .map(|&target| dial_socket_addr(state.clone(), tls.clone(), spec.clone(), target))
            .collect();
        let (winner, quic) = race_dials(dials, stagger, deadline).await?;
        Resolver::global().record_good_target(&address, targets[winner]);
        Ok(quic)
    })
}

fn dial_socket_addr(
    state: Arc<LinkState>,
    tls: Arc<TenantTls>,
    spec: PeerToDial,
    target: SocketAddr,
) -> DialFuture {
    Box::pin(async move {
        let failed =
            |reason| DialFailure { remote: Some(target), reason, refused_by: RefusedBy::Local };
        let trust = ServerTrust::TenantCa { tls: tls.clone(), peer: Some(spec.identity.clone()) };
        let mut alpns = state.settings.alpns.clone();
        alpns.push(STANDBY_ALPN.to_vec());
        let (config, verify_failure) =
            tls::client_config(trust, Some(&tls), alpns).map_err(|_| failed(Refusal::Other))?;
        let config = transport::client_config(config, state.dialler_transport_config.clone())
            .map_err(|_| failed(Refusal::Other))?;
        let sni = spec.identity.tenant.to_sni();
        let connecting = state
            .endpoint
            .connect_with(config, target, &sni)
            .map_err(|_| failed(Refusal::Other))?;
        let quic = connecting.await.map_err(|error| match verify_failure.get() {
            Some(reason) => failed(reason),
            None => DialFailure::from_connection_error(&error, Some(target)),
        })?;
        // A standby node must not win the race against the site's active node.
        if negotiated_alpn(&quic).is_some_and(|alpn| alpn == STANDBY_ALPN) {
            let reason = Refusal::StandbyNode;
            quic.close(reason.close_code(), reason.as_str().as_bytes());
            return Err(DialFailure { remote: Some(target), reason, refused_by: RefusedBy::Peer });
        }
        Ok(quic)
    })
}

fn negotiated_alpn(quic: &quinn::Connection) -> Option<Vec<u8>> {
    quic.handshake_data().and_then(|d| d.downcast::<HandshakeData>().ok())?.protocol
}

/// On success, the connection is adopted and its I/O tasks are running.
async fn exchange_hellos(
    state: &Arc<LinkState>,
    tls: &TenantTls,
    spec: &PeerToDial,
    quic: &quinn::Connection,
) -> Result<(), Refusal> {
    let peer = peer_certificate(quic).ok_or(Refusal::BadCertificate)?;
    // Defence in depth: the TLS verifier has already checked the identity.
    if peer.identity != spec.identity {
        return Err(Refusal::NameMismatch);
    }
    let alpn = negotiated_alpn(quic).ok_or(Refusal::NoCommonVersion)?;
    let local_hello = state.next_dial_hello(&spec.identity)?;
    let mut send = quic.open_uni().await.map_err(|_| Refusal::Other)?;
    send.write_all(&local_hello.encode_frame()).await.map_err(|_| Refusal::Other)?;
    let mut recv = quic.accept_uni().await.map_err(|_| Refusal::Other)?;
    let (peer_hello, decoder) = read_hello(&mut recv).await.ok_or(Refusal::ProtocolViolation)?;
    let origin = ConnectionOrigin {
        dialled_locally: true,
        peer_incarnation: peer_hello.incarnation,
        dial_seq: local_hello.dial_seq,
        last_accepted_by_peer: DialSeq(0),
    };
    let (conn, queue) = PeerConnection::new(state, quic.clone(), peer, Bytes::from(alpn), origin);
    state.adopt_connection(&tls.local_cert.identity.name, &conn).await?;
    let streams = ConnectionIo { send, hello_reply: None, recv, decoder, frame_rx: queue };
    conn::spawn_io_tasks(state, conn, streams, tls);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_within_min_and_max() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(1));
        let mut backoff = Backoff::new(min, max);
        for _ in 0..100 {
            let next = backoff.next_delay();
            assert!(next >= min && next <= max, "{next:?}");
        }
        assert!(backoff.next_delay() >= max / 2);
        backoff.reset();
        assert_eq!(backoff.next_delay(), min);
    }
}
