//! Shares a few TCP connections to each name server among all names and tickets.
//!
//! Requests are pipelined (RFC 7766 section 6.2.1.1), so none waits here for another's response.
//! Round trips therefore overlap, and so do the timeouts at a dead server. A connection closes
//! when its last user drops it.
//!
//! The caller writes its own request. A multiplexer with a queue could still send an update after
//! the caller has lost its lease.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use hickory_proto::rr::Name;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::runtime;
use tokio::sync::{OnceCell, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use crate::limits::{
    MAX_CHECK_CONNECTIONS, MAX_RETRY_CONNECTIONS, MAX_UPDATE_CONNECTIONS, TCP_EXCHANGE_TIMEOUT,
};

/// Updates have their own connections, because a server may answer each connection in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Changes nothing at the server, and so may be repeated.
    Check,
    Update,
    /// Follows a lost response. Each zone has one connection, because the server may have stalled
    /// at another zone.
    Retry,
}

/// Includes the runtime, because a socket works only while the runtime that opened it runs.
type PoolKey = (runtime::Id, SocketAddr, TrafficClass);

static POOL: Mutex<Vec<(PoolKey, Weak<Pipeline>)>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(crate) struct Pipeline {
    class: TrafficClass,
    /// The zone of the first user.
    zone: Name,
    connect_deadline: Instant,
    socket: OnceCell<Result<Socket, String>>,
    state: Arc<Mutex<PipelineState>>,
}

#[derive(Debug)]
struct Socket {
    /// Taken out for each write, so that nothing can follow a partly written request.
    writer: tokio::sync::Mutex<Option<OwnedWriteHalf>>,
    reader: AbortHandle,
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

#[derive(Debug, Default)]
struct PipelineState {
    /// Keyed by message id. A cancelled request stays, so that no other gets its response.
    pending: HashMap<u16, oneshot::Sender<Vec<u8>>>,
    last_response_at: Option<Instant>,
    /// Keeps new users away. The present ones may still get their responses.
    has_failed: bool,
    is_closed: bool,
    was_shared: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pipeline {
    /// Opens a connection or, at the limit, joins the one with the fewest users.
    pub(crate) async fn acquire(
        server: SocketAddr,
        class: TrafficClass,
        zone: &Name,
        deadline: Instant,
    ) -> Result<Arc<Self>, String> {
        let pipeline = Self::select(server, class, zone);
        if matches!(pipeline.socket.get(), Some(Ok(_))) {
            return Ok(pipeline);
        }
        let connect = pipeline.socket.get_or_init(|| pipeline.connect(server));
        let reason = match timeout_at(deadline.min(pipeline.connect_deadline), connect).await {
            Ok(Ok(_)) => return Ok(Arc::clone(&pipeline)),
            Ok(Err(reason)) => reason.clone(),
            Err(_) => "connection timed out".to_owned(),
        };
        lock(&pipeline.state).has_failed = true;
        Err(reason)
    }

    fn select(server: SocketAddr, class: TrafficClass, zone: &Name) -> Arc<Self> {
        let limit = match class {
            TrafficClass::Check => MAX_CHECK_CONNECTIONS,
            TrafficClass::Update => MAX_UPDATE_CONNECTIONS,
            TrafficClass::Retry => MAX_RETRY_CONNECTIONS,
        };
        let key = (runtime::Handle::current().id(), server, class);
        let mut pool = lock(&POOL);
        pool.retain(|(_, entry)| entry.upgrade().is_some_and(|open| open.is_reusable()));
        let entries = pool.iter().filter(|(other, _)| *other == key);
        let open: Vec<Arc<Self>> = entries.filter_map(|(_, entry)| entry.upgrade()).collect();
        let same_zone = open.iter().find(|other| other.is_for_retries() && other.zone == *zone);
        let least_used = open.iter().min_by_key(|other| Arc::strong_count(other));
        if let Some(shared) = same_zone.or(least_used.filter(|_| open.len() >= limit)) {
            lock(&shared.state).was_shared = true;
            return Arc::clone(shared);
        }
        let pipeline = Arc::new(Self {
            class,
            zone: zone.clone(),
            connect_deadline: Instant::now() + TCP_EXCHANGE_TIMEOUT,
            socket: OnceCell::new(),
            state: Arc::default(),
        });
        pool.push((key, Arc::downgrade(&pipeline)));
        pipeline
    }

    async fn connect(&self, server: SocketAddr) -> Result<Socket, String> {
        let tcp = TcpStream::connect(server).await.map_err(|error| error.to_string())?;
        // Nagle's algorithm would hold a request back until the previous one is acknowledged.
        tcp.set_nodelay(true).map_err(|error| error.to_string())?;
        let (reader, writer) = tcp.into_split();
        let task = tokio::spawn(dispatch_responses(reader, Arc::clone(&self.state)));
        Ok(Socket { writer: tokio::sync::Mutex::new(Some(writer)), reader: task.abort_handle() })
    }

    pub(crate) fn is_reusable(&self) -> bool {
        let state = lock(&self.state);
        !state.has_failed && !state.is_closed
    }

    pub(crate) fn is_for_retries(&self) -> bool {
        self.class == TrafficClass::Retry
    }

    /// A server may limit a connection's requests, or stall at another user's. A retry needs an
    /// answer to somebody as evidence, so that a server that answers nobody ends the retries.
    pub(crate) fn may_have_failed_from_sharing(&self) -> bool {
        let state = lock(&self.state);
        state.was_shared && (!self.is_for_retries() || state.last_response_at.is_some())
    }

    /// Returns a free message id, `preferred` if possible, and the receiver of its response.
    /// Returns `None` if the connection can take no request.
    pub(crate) fn reserve_id(&self, preferred: u16) -> Option<(u16, oneshot::Receiver<Vec<u8>>)> {
        let mut state = lock(&self.state);
        if state.is_closed {
            return None;
        }
        let mut ids = (preferred..=u16::MAX).chain(0..preferred);
        let id = ids.find(|id| !state.pending.contains_key(id));
        state.has_failed |= id.is_none();
        let id = id?;
        let (sender, receiver) = oneshot::channel();
        state.pending.insert(id, sender);
        Some((id, receiver))
    }

    /// Returns `None` if the response is lost. Only silence counts towards `TCP_EXCHANGE_TIMEOUT`,
    /// because a server that answers our other requests is not at fault.
    pub(crate) async fn exchange(
        &self,
        framed: &[u8],
        receiver: oneshot::Receiver<Vec<u8>>,
        deadline: Instant,
    ) -> Option<Vec<u8>> {
        let mut exchange = std::pin::pin!(async {
            // After a failure, the reader first delivers what the server has answered.
            let _ = self.send(framed).await;
            receiver.await.ok()
        });
        let mut silent_since = Instant::now();
        let response = loop {
            let limit = deadline.min(silent_since + TCP_EXCHANGE_TIMEOUT);
            if let Ok(response) = timeout_at(limit, exchange.as_mut()).await {
                break response;
            }
            let last_response_at = lock(&self.state).last_response_at;
            match last_response_at {
                Some(at) if at > silent_since && limit < deadline => silent_since = at,
                _ => break None,
            }
        };
        lock(&self.state).has_failed |= response.is_none();
        response
    }

    async fn send(&self, framed: &[u8]) -> Option<()> {
        let socket = self.socket.get()?.as_ref().ok()?;
        let mut slot = socket.writer.lock().await;
        let mut writer = slot.take()?;
        writer.write_all(framed).await.ok()?;
        *slot = Some(writer);
        Some(())
    }
}

async fn dispatch_responses(mut reader: OwnedReadHalf, state: Arc<Mutex<PipelineState>>) {
    let unmatched = loop {
        let Ok(response) = read_frame(&mut reader).await else { break None };
        let mut state = lock(&state);
        let id = response.first_chunk::<2>().copied().map(u16::from_be_bytes);
        let Some(sender) = id.and_then(|id| state.pending.remove(&id)) else {
            break Some(response);
        };
        state.last_response_at = Some(Instant::now());
        let _ = sender.send(response);
    };
    let mut state = lock(&state);
    state.is_closed = true;
    for sender in std::mem::take(&mut state.pending).into_values() {
        // Each caller rejects the message, and so reports an invalid response instead of silence.
        if let Some(response) = &unmatched {
            let _ = sender.send(response.clone());
        }
    }
}

async fn read_frame(reader: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let length = reader.read_u16().await?;
    let mut frame = vec![0; usize::from(length)];
    reader.read_exact(&mut frame).await?;
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hickory_proto::op::{Message, MessageType, OpCode};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;
    use crate::transport::DnsConnection;

    async fn respond(writer: &mut OwnedWriteHalf, id: u16) {
        let response = Message::response(id, OpCode::Query).to_vec().unwrap();
        writer.write_u16(response.len().try_into().unwrap()).await.unwrap();
        writer.write_all(&response).await.unwrap();
    }

    #[tokio::test]
    async fn server_that_limits_requests_per_connection_answers_all_names() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let (mut reader, mut writer) = tcp.into_split();
                    let request = read_frame(&mut reader).await.unwrap();
                    respond(&mut writer, Message::from_vec(&request).unwrap().id).await;
                });
            }
        });
        let mut connections = Vec::new();
        for _ in 0..3 * MAX_CHECK_CONNECTIONS {
            let opened =
                DnsConnection::connect(server, None, TrafficClass::Check, Name::root(), deadline)
                    .await;
            connections.push(opened.unwrap());
        }
        let mut queries = JoinSet::new();
        for mut connection in connections {
            queries.spawn(
                async move { connection.exchange(Message::query(), deadline).await.unwrap() },
            );
        }
        queries.join_all().await;
    }

    /// The server accepts only the permitted connections and never answers a check. It answers a
    /// connection's updates once it has them all, in reverse order. All requests want the same id.
    #[tokio::test]
    async fn many_names_share_connections_and_updates_overtake_checks() {
        const NAMES: usize = 20 * MAX_UPDATE_CONNECTIONS;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = listener.local_addr().unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let spawn_requests = |class: TrafficClass| {
            let mut tasks = JoinSet::new();
            for _ in 0..NAMES {
                tasks.spawn(async move {
                    let opened =
                        DnsConnection::connect(server, None, class, Name::root(), deadline).await;
                    let request = Message::new(u16::MAX, MessageType::Query, OpCode::Query);
                    opened.unwrap().exchange(request, deadline).await.is_ok()
                });
            }
            tasks
        };
        let _checks = spawn_requests(TrafficClass::Check);
        let mut silent = Vec::new();
        while silent.len() < MAX_CHECK_CONNECTIONS {
            silent.push(listener.accept().await.unwrap());
        }
        let updates = spawn_requests(TrafficClass::Update);
        for _ in 0..MAX_UPDATE_CONNECTIONS {
            let (tcp, _) = timeout_at(deadline, listener.accept()).await.unwrap().unwrap();
            let (mut reader, mut writer) = tcp.into_split();
            let mut ids = Vec::new();
            while ids.len() < NAMES / MAX_UPDATE_CONNECTIONS {
                ids.push(Message::from_vec(&read_frame(&mut reader).await.unwrap()).unwrap().id);
            }
            for id in ids.into_iter().rev() {
                respond(&mut writer, id).await;
            }
        }
        assert_eq!(updates.join_all().await, [true; NAMES]);
    }
}
