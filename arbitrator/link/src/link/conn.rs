//! The I/O tasks of one established member connection.
//!
//! One task reads datagrams, and removes the connection from the peer table when it closes. The
//! other reads and writes frames.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::hello::{ConnectionOrigin, Hello};
use super::liveness::{Liveness, LivenessTracker};
use super::mtu_probe::{self, EchoCounts};
use super::state::LinkState;
use super::{ConnId, LinkEvent, congestion};
use crate::budget::TenantBudget;
use crate::counters::Counters;
use crate::error::{DisconnectReason, Refusal};
use crate::frame::{FRAME_HEADER_BYTES, FrameDecoder, encode_frame_header};
use crate::limits::{MAX_FRAME_BYTES, MAX_HELLO_BYTES, STREAM_RECEIVE_WINDOW, TenantQuota};
use crate::memory::MemoryAccount;
use crate::pki::CertInfo;
use crate::sync::lock;
use crate::tls::TenantTls;
use crate::token_bucket::TokenBucket;

/// Exists only after the peer is authenticated and its hello has been read.
pub(super) struct PeerConnection {
    pub(super) id: ConnId,
    pub(super) quic: quinn::Connection,
    pub(super) peer_cert: CertInfo,
    pub(super) alpn: Bytes,
    pub(super) origin: ConnectionOrigin,
    pub(super) frame_tx: mpsc::Sender<Bytes>,
    pub(super) queued_frame_bytes: AtomicUsize,
    pub(super) liveness: Mutex<LivenessTracker>,
    /// The value of the latest `Reachability` event.
    pub(super) is_reachable: AtomicBool,
    pub(super) echo_counts: watch::Sender<EchoCounts>,
    local_close_reason: Mutex<Option<DisconnectReason>>,
}

pub(super) struct ConnectionIo {
    pub(super) send: SendStream,
    /// Sent before the first frame. `None` on the dialling side, which has already sent its hello.
    pub(super) hello_reply: Option<Hello>,
    pub(super) recv: RecvStream,
    pub(super) decoder: FrameDecoder,
    pub(super) frame_rx: mpsc::Receiver<Bytes>,
}

impl PeerConnection {
    pub(super) fn new(
        state: &LinkState,
        quic: quinn::Connection,
        peer: CertInfo,
        alpn: Bytes,
        origin: ConnectionOrigin,
    ) -> (Arc<Self>, mpsc::Receiver<Bytes>) {
        let (frame_tx, frame_rx) = mpsc::channel(state.settings.frame_queue_capacity);
        let conn = Self {
            id: state.allocate_conn_id(),
            quic,
            peer_cert: peer,
            alpn,
            origin,
            frame_tx,
            queued_frame_bytes: AtomicUsize::new(0),
            liveness: Mutex::default(),
            is_reachable: AtomicBool::new(true),
            echo_counts: watch::Sender::default(),
            local_close_reason: Mutex::default(),
        };
        (Arc::new(conn), frame_rx)
    }

    pub(super) fn is_suspect(&self) -> bool {
        let acks = self.quic.stats().frame_rx.acks;
        let tracker = lock(&self.liveness);
        tracker.liveness >= Liveness::Suspect && tracker.acks_received == acks
    }

    /// Sends an empty datagram, which the peer acknowledges and discards.
    pub(super) fn send_probe(&self) {
        let _ = congestion::send_datagram(&self.quic, Bytes::new());
    }

    /// The close is delayed by up to `linger`, because the peer may still be using this connection.
    pub(super) fn close_superseded(self: Arc<Self>, linger: Duration) {
        if linger.is_zero() {
            return self.close(DisconnectReason::ClosedByPeer(None), Refusal::DuplicateConnection);
        }
        tokio::spawn(async move {
            let _ = timeout(linger, self.quic.closed()).await;
            self.close(DisconnectReason::ClosedByPeer(None), Refusal::DuplicateConnection);
        });
    }

    /// Closes the connection and sends `refusal` to the peer. `reason` goes into the local `Down`
    /// event; a connection that has already ended keeps its reason.
    pub(super) fn close(&self, reason: DisconnectReason, refusal: Refusal) {
        if self.quic.close_reason().is_some() {
            return;
        }
        lock(&self.local_close_reason).get_or_insert(reason);
        self.quic.close(refusal.close_code(), refusal.as_str().as_bytes());
    }
}

/// Bytes that arrived after the hello remain in the returned decoder.
pub(super) async fn read_hello(recv: &mut RecvStream) -> Option<(Hello, FrameDecoder)> {
    let mut decoder = FrameDecoder::new(MAX_HELLO_BYTES);
    loop {
        if let Some(frame) = decoder.next_frame().ok()? {
            decoder.set_max_frame_bytes(MAX_FRAME_BYTES);
            return Some((Hello::decode(&frame)?, decoder));
        }
        decoder.push(&recv.read_chunk(MAX_HELLO_BYTES, true).await.ok()??.bytes);
    }
}

/// Starts the tasks of a connection that `adopt_connection` has accepted. Do not await between the
/// two calls: a caller that is cancelled there would leave a connection that nobody reads or
/// releases.
pub(super) fn spawn_io_tasks(
    state: &Arc<LinkState>,
    conn: Arc<PeerConnection>,
    streams: ConnectionIo,
    tls: &TenantTls,
) {
    let ConnectionIo { send, hello_reply, recv, decoder, frame_rx } = streams;
    let (task_state, task_conn, task_budget) = (state.clone(), conn.clone(), tls.budget.clone());
    let account = MemoryAccount::for_tenant(conn.peer_cert.identity.tenant.as_str());
    tokio::spawn(account.charge_task_allocations(async move {
        tokio::join!(
            write_frames(&task_state, &task_conn, send, hello_reply, frame_rx),
            read_frames(&task_state, &task_conn, &task_budget, account, recv, decoder),
        );
    }));
    let (state, quota, budget) = (state.clone(), tls.quota, tls.budget.clone());
    tokio::spawn(async move {
        let error = read_datagrams(&state, &conn, quota, &budget).await;
        let reason = lock(&conn.local_close_reason)
            .unwrap_or_else(|| DisconnectReason::from_connection_error(&error));
        state.remove_closed_connection(&conn, reason).await;
    });
}

async fn read_datagrams(
    state: &LinkState,
    conn: &PeerConnection,
    quota: TenantQuota,
    budget: &TenantBudget,
) -> quinn::ConnectionError {
    let counters = &state.counters;
    let mut bucket =
        TokenBucket::new(Instant::now(), quota.datagrams_per_second, quota.datagram_burst);
    loop {
        let bytes = match conn.quic.read_datagram().await {
            Ok(probe) if probe.is_empty() => continue,
            Ok(bytes) => bytes,
            Err(error) => return error,
        };
        let len = bytes.len();
        let is_within_rate = bucket.try_take(Instant::now());
        if is_within_rate && mtu_probe::handle_datagram(conn, &bytes) {
            continue;
        }
        let bytes = if is_within_rate { budget.try_admit_datagram(bytes) } else { None };
        let Some(bytes) = bytes else {
            Counters::increment(&counters.datagrams_over_quota);
            Counters::increment(&budget.counters.datagrams_over_quota);
            continue;
        };
        let event = LinkEvent::Datagram { peer: conn.peer_cert.identity.clone(), bytes };
        if state.is_event_queue_nearly_full() || state.event_tx.try_send(event).is_err() {
            Counters::increment(&counters.datagrams_queue_full);
            continue;
        }
        Counters::increment(&counters.datagrams_in);
        Counters::add(&counters.datagram_bytes_in, len);
    }
}

async fn write_frames(
    state: &LinkState,
    conn: &PeerConnection,
    mut send: SendStream,
    hello_reply: Option<Hello>,
    mut frame_rx: mpsc::Receiver<Bytes>,
) {
    let counters = &state.counters;
    if let Some(hello) = hello_reply {
        // A closed connection is detected by the loop below.
        let _ = send.write_all(&hello.encode_frame()).await;
    }
    loop {
        let next = tokio::select! {
            next = frame_rx.recv() => next,
            // Stop when the connection closes. Otherwise this task would wait for a frame for ever
            // and keep the connection's memory allocated.
            _ = conn.quic.closed() => None,
        };
        let Some(frame) = next else { break };
        let len = frame.len();
        let sent = write_frame(&mut send, frame).await;
        conn.queued_frame_bytes.fetch_sub(len + FRAME_HEADER_BYTES, Ordering::Relaxed);
        if sent.is_none() {
            Counters::increment(&counters.frames_lost);
            // Either the connection is closed, or the peer stopped the stream, which violates the
            // protocol.
            conn.close(DisconnectReason::ProtocolViolation, Refusal::ProtocolViolation);
            break;
        }
        Counters::increment(&counters.frames_out);
        Counters::add(&counters.frame_bytes_out, len);
    }
    frame_rx.close();
    while frame_rx.try_recv().is_ok() {
        Counters::increment(&counters.frames_lost);
    }
}

async fn write_frame(send: &mut SendStream, frame: Bytes) -> Option<()> {
    let header = encode_frame_header(frame.len(), MAX_FRAME_BYTES).ok()?;
    let mut parts = [Bytes::copy_from_slice(&header), frame];
    send.write_all_chunks(&mut parts).await.ok()
}

async fn read_frames(
    state: &LinkState,
    conn: &PeerConnection,
    budget: &TenantBudget,
    account: &MemoryAccount,
    mut recv: RecvStream,
    mut decoder: FrameDecoder,
) {
    let counters = &state.counters;
    loop {
        loop {
            let frame = match decoder.next_frame() {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => {
                    tracing::warn!(peer = %conn.peer_cert.identity, %error, "bad frame");
                    return conn
                        .close(DisconnectReason::ProtocolViolation, Refusal::ProtocolViolation);
                }
            };
            let len = frame.len();
            let bytes = budget.admit_frame(frame).await;
            let event = LinkEvent::Frame { peer: conn.peer_cert.identity.clone(), bytes };
            if state.event_tx.send(event).await.is_err() {
                return conn.close(DisconnectReason::Shutdown, Refusal::Shutdown);
            }
            Counters::increment(&counters.frames_in);
            Counters::add(&counters.frame_bytes_in, len);
        }
        match recv.read_chunk(STREAM_RECEIVE_WINDOW as usize, true).await {
            // Appending the chunk may double the decoder's buffer, so the tenant's memory budget
            // must have room for that. The member's task cannot check this, because it sees only
            // complete frames.
            Ok(Some(_)) if !account.fits_or_count_refusal(decoder.buffered_len()) => {
                return conn.close(DisconnectReason::TransportError, Refusal::TooManyConnections);
            }
            Ok(Some(chunk)) => decoder.push(&chunk.bytes),
            // The datagram task reports the close reason.
            Err(quinn::ReadError::ConnectionLost(_)) => return,
            // The stream lives as long as the connection; a member neither ends nor resets it.
            Ok(None) | Err(_) => {
                return conn.close(DisconnectReason::ProtocolViolation, Refusal::ProtocolViolation);
            }
        }
    }
}
