//! The server: it binds a socket, admits clients, and bounds what each of them may cost.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::geteuid;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tierce_rpc_protocol::Call;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf, UCred};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{sleep, timeout};

use crate::frame::{Frame, FrameError, FrameReader};

/// The pause after a failed `accept`. Without it, the loop would spin while the process has no free
/// file descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The number of progress reports that are buffered for a slow client before the handler has to
/// wait.
const PROGRESS_QUEUE_LEN: usize = 4;

#[derive(Clone, Copy, Debug)]
pub struct ServerLimits {
    /// The number of connections that are served at once.
    pub max_connections: usize,
    /// The size of the longest request, including its newline.
    pub max_request_bytes: usize,
    /// The time in which a request must arrive. With `Duration::MAX`, a connection may stay idle
    /// forever.
    pub request_timeout: Duration,
    /// The time in which the client must read a reply.
    pub reply_timeout: Duration,
}

/// A bound socket. It needs no runtime, so a daemon can bind before it drops its privileges.
#[derive(Debug)]
pub struct Listener {
    socket: std::os::unix::net::UnixListener,
    /// The file's group and mode decide who may connect.
    admits_group: bool,
}

impl Listener {
    /// Binds `path` with mode 0600, and creates missing directories with mode 0700.
    ///
    /// An existing socket is replaced atomically, even if a daemon still listens on it. So the
    /// caller must hold the lock that keeps a second instance of its daemon from running.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be created, or the socket cannot be bound, restricted or
    /// renamed into place.
    pub fn bind(path: &Path) -> io::Result<Self> {
        Self::bind_with_group(path, None)
    }

    /// Like [`Self::bind`], but the members of the group `gid` may connect too. The caller must
    /// provide a directory that they can search.
    ///
    /// # Errors
    ///
    /// Fails like `bind`, or if the socket cannot be given to the group.
    pub fn bind_for_group(path: &Path, gid: u32) -> io::Result<Self> {
        Self::bind_with_group(path, Some(gid))
    }

    #[expect(clippy::disallowed_methods, reason = "it renames a socket, which has no contents")]
    fn bind_with_group(path: &Path, gid: Option<u32>) -> io::Result<Self> {
        if let Some(directory) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let mut temporary = path.as_os_str().to_owned();
        temporary.push("~");
        match fs::remove_file(&temporary) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
        let listener = std::os::unix::net::UnixListener::bind(&temporary)?;
        listener.set_nonblocking(true)?;
        if gid.is_some() {
            std::os::unix::fs::lchown(&temporary, None, gid)?;
        }
        let mode = if gid.is_some() { 0o660 } else { 0o600 };
        fs::set_permissions(&temporary, Permissions::from_mode(mode))?;
        fs::rename(&temporary, path)?;
        Ok(Self { socket: listener, admits_group: gid.is_some() })
    }
}

/// Accepts the connections of root and of this process's user, and those of a listener's group.
#[derive(Debug)]
pub struct Server {
    listener: UnixListener,
    admits_group: bool,
    limits: ServerLimits,
    connection_slots: Arc<Semaphore>,
    busy_reply: Option<Frame>,
    forbidden_reply: Option<Frame>,
}

impl Server {
    /// Registers the listener with the current runtime.
    ///
    /// # Errors
    ///
    /// Fails if the runtime's I/O driver rejects the socket.
    pub fn new(listener: Listener, limits: ServerLimits) -> io::Result<Self> {
        Ok(Self {
            listener: UnixListener::from_std(listener.socket)?,
            admits_group: listener.admits_group,
            limits,
            connection_slots: Arc::new(Semaphore::new(limits.max_connections)),
            busy_reply: None,
            forbidden_reply: None,
        })
    }

    /// Combines [`Listener::bind`] and [`Self::new`].
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot be bound or registered with the runtime.
    pub fn bind(path: &Path, limits: ServerLimits) -> io::Result<Self> {
        Self::new(Listener::bind(path)?, limits)
    }

    /// Refuses clients beyond `max_connections` with this reply. By default they have to wait.
    ///
    /// # Errors
    ///
    /// Fails if `reply` cannot be encoded as JSON.
    pub fn with_busy_reply(self, reply: &impl Serialize) -> io::Result<Self> {
        Ok(Self { busy_reply: Some(Frame::encode(reply)?), ..self })
    }

    /// Sends this reply to clients of other users. By default they get none.
    ///
    /// # Errors
    ///
    /// Fails if `reply` cannot be encoded as JSON.
    pub fn with_forbidden_reply(self, reply: &impl Serialize) -> io::Result<Self> {
        Ok(Self { forbidden_reply: Some(Frame::encode(reply)?), ..self })
    }

    /// Waits for the next admitted client. Cancelling the future loses no client.
    pub async fn accept(&self) -> Connection {
        loop {
            let reserved = match self.busy_reply {
                None => Arc::clone(&self.connection_slots).acquire_owned().await.ok(),
                Some(_) => None,
            };
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "a client could not be accepted");
                    sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            let is_admitted =
                |peer: &UCred| self.admits_group || [0, geteuid().as_raw()].contains(&peer.uid());
            let Some(peer) = stream.peer_cred().ok().filter(is_admitted) else {
                tracing::warn!("a client of another user was refused");
                refuse_client(stream, self.forbidden_reply.as_ref());
                continue;
            };
            let Some(slot) =
                reserved.or_else(|| Arc::clone(&self.connection_slots).try_acquire_owned().ok())
            else {
                refuse_client(stream, self.busy_reply.as_ref());
                continue;
            };
            let (reader, writer) = stream.into_split();
            let reader = FrameReader::new(reader);
            return Connection { reader, writer, peer, limits: self.limits, _slot: slot };
        }
    }

    /// Spawns a task for each client, until the future is dropped. Running tasks then continue.
    pub async fn serve<F>(self, handler: impl Fn(Connection) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        loop {
            let connection = self.accept().await;
            tokio::spawn(handler(connection));
        }
    }
}

/// Writes `reply` without waiting, and closes the connection. The write does not block, because a
/// short reply fits into a new socket's buffer.
fn refuse_client(stream: UnixStream, reply: Option<&Frame>) {
    if let (Some(reply), Ok(mut stream)) = (reply, stream.into_std()) {
        let _ = io::Write::write_all(&mut stream, reply.as_bytes());
    }
}

/// The server's end of a connection. It counts against `ServerLimits::max_connections` until it is
/// dropped.
#[derive(Debug)]
pub struct Connection {
    reader: FrameReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
    peer: UCred,
    limits: ServerLimits,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    /// The client's process and user at the time of connecting, according to the kernel.
    pub fn peer(&self) -> UCred {
        self.peer
    }

    /// Reads the next request, within the limits of size and time.
    ///
    /// # Errors
    ///
    /// Fails if the connection ends, or the request is late, too long or malformed.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, FrameError> {
        let read = self.reader.read(self.limits.max_request_bytes);
        let frame = timeout(self.limits.request_timeout, read).await;
        frame.map_err(|_| FrameError::TimedOut)??.decode()
    }

    /// Writes one reply.
    ///
    /// # Errors
    ///
    /// Fails if the reply cannot be encoded, or the client is gone or does not read it in time.
    pub async fn send(&mut self, reply: impl Serialize) -> io::Result<()> {
        let frame = Frame::encode(&reply)?;
        self.send_frame(&frame).await
    }

    /// Like [`Self::send`], for a reply that another server has encoded.
    ///
    /// # Errors
    ///
    /// Fails if the client is gone or does not read the frame in time.
    pub async fn send_frame(&mut self, frame: &Frame) -> io::Result<()> {
        timeout(self.limits.reply_timeout, self.writer.write_all(frame.as_bytes())).await?
    }

    /// Runs `handler` on `call`, and sends its result. The signature ensures that the reply has the
    /// type that the client expects for this call.
    ///
    /// # Errors
    ///
    /// Fails if `send` does. A refusal by the handler is an ordinary reply.
    pub async fn respond<C: Call, F: Future<Output = C::Reply>>(
        &mut self,
        call: C,
        handler: impl FnOnce(C) -> F,
    ) -> io::Result<()> {
        let reply = handler(call).await;
        self.send(reply).await
    }

    /// Sends what the handler puts into the channel, and then its result. The handler is dropped
    /// if the client hangs up.
    ///
    /// # Errors
    ///
    /// Returns `BrokenPipe` if the client hangs up first. Otherwise fails like `send`.
    pub async fn respond_with_progress<R: Serialize, F: Future<Output = R>>(
        &mut self,
        handler: impl FnOnce(mpsc::Sender<R>) -> F,
    ) -> io::Result<()> {
        let (sender, mut progress) = mpsc::channel(PROGRESS_QUEUE_LEN);
        let mut work = pin!(handler(sender));
        let reply = loop {
            tokio::select! {
                biased;
                reply = &mut work => break reply,
                Some(report) = progress.recv() => self.send(report).await?,
                () = self.closed() => return Err(io::ErrorKind::BrokenPipe.into()),
            }
        };
        while let Ok(report) = progress.try_recv() {
            self.send(report).await?;
        }
        self.send(reply).await
    }

    /// Runs `work`, but drops it and returns `None` if the client hangs up.
    pub async fn run_until_closed<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.closed() => None,
            result = work => Some(result),
        }
    }

    /// Completes when the client hangs up or has sent another `max_request_bytes`. That input is
    /// discarded.
    pub async fn closed(&mut self) {
        let mut rest = (&mut self.reader.stream).take(self.limits.max_request_bytes as u64);
        let _ = tokio::io::copy_buf(&mut rest, &mut tokio::io::sink()).await;
    }

    /// Returns the underlying stream, on which both sides speak another protocol after the client's
    /// `Client::switch_protocol`.
    pub fn raw_stream(&mut self) -> (&mut BufReader<OwnedReadHalf>, &mut OwnedWriteHalf) {
        (&mut self.reader.stream, &mut self.writer)
    }
}
