//! A blocking client, for programs without an async runtime.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::ops::ControlFlow;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};
use tierce_rpc_protocol::Call;

use crate::client::{CallError, decode_reply};
use crate::frame::{Frame, FrameError, LineDecoder};

/// A shorter timeout is raised to this, because the kernel counts socket timeouts in microseconds
/// and takes zero to mean "wait forever".
const MIN_SOCKET_TIMEOUT: Duration = Duration::from_micros(1);

/// Makes one call on a new connection, and gives up after `timeout`.
///
/// # Errors
///
/// Returns `NotSent` if connecting fails. Otherwise fails like `Client::call`.
pub fn call<C: Call>(
    socket: &Path,
    call: C,
    timeout: Duration,
) -> Result<C::Response, CallError<C::Error>> {
    let start = Instant::now();
    let mut client = Client::connect(socket, timeout).map_err(CallError::NotSent)?;
    client.call(call, timeout.saturating_sub(start.elapsed()))
}

#[derive(Debug)]
pub struct Client {
    stream: BufReader<UnixStream>,
    decoder: LineDecoder,
}

impl Client {
    /// Connects to the socket at `path`. `timeout` limits the connecting, and also each later
    /// write.
    ///
    /// # Errors
    ///
    /// Fails if the path is too long, no server listens there, access is denied, or `timeout`
    /// expires.
    pub fn connect(path: &Path, timeout: Duration) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // On Linux, the write timeout also limits `connect`, which blocks if the daemon is frozen
        // and its backlog is full.
        socket.set_write_timeout(Some(timeout.max(MIN_SOCKET_TIMEOUT)))?;
        socket.connect(&SockAddr::unix(path)?)?;
        let stream = BufReader::new(UnixStream::from(OwnedFd::from(socket)));
        Ok(Self { stream, decoder: LineDecoder::default() })
    }

    /// Waits up to `timeout` for the response, and skips progress reports. Drop the client after a
    /// timeout: the next call would get the late reply.
    ///
    /// # Errors
    ///
    /// Returns `NotSent` if the request cannot be written. Otherwise fails like `receive`.
    pub fn call<C: Call>(
        &mut self,
        call: C,
        timeout: Duration,
    ) -> Result<C::Response, CallError<C::Error>> {
        let start = Instant::now();
        self.send(call).map_err(CallError::NotSent)?;
        loop {
            let remaining = timeout.saturating_sub(start.elapsed());
            if let ControlFlow::Break(response) = self.receive::<C>(remaining)? {
                return Ok(response);
            }
        }
    }

    /// Sends a request without waiting for the response. A caller that wants the progress reports
    /// uses this and [`Self::receive`] instead of `call`.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded, or if the write fails or times out.
    pub fn send(&mut self, call: impl Call) -> io::Result<()> {
        self.stream.get_mut().write_all(Frame::encode(&call.into_request())?.as_bytes())
    }

    /// Returns the response (`Break`) or a progress report (`Continue`). After a timeout, the
    /// caller may wait again.
    ///
    /// # Errors
    ///
    /// Returns `NoReply` if no valid frame arrives within `timeout`, `Refused` for the server's
    /// error, and `UnexpectedReply` for a reply of the wrong kind.
    pub fn receive<C: Call>(
        &mut self,
        timeout: Duration,
    ) -> Result<ControlFlow<C::Response, String>, CallError<C::Error>> {
        decode_reply::<C>(&self.read_frame(C::MAX_REPLY_BYTES, timeout)?)
    }

    fn read_frame(&mut self, max_bytes: usize, timeout: Duration) -> Result<Frame, FrameError> {
        let start = Instant::now();
        while let Some(remaining) = timeout.checked_sub(start.elapsed()) {
            self.stream.get_ref().set_read_timeout(Some(remaining.max(MIN_SOCKET_TIMEOUT)))?;
            let (consumed, frame) = match self.stream.fill_buf() {
                Ok(input) => self.decoder.feed(input, max_bytes)?,
                Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {
                    continue;
                }
                Err(e) => return Err(e.into()),
            };
            self.stream.consume(consumed);
            if let Some(frame) = frame {
                return Ok(frame);
            }
        }
        Err(FrameError::TimedOut)
    }
}
