//! The asynchronous client, and the errors of both clients.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use thiserror::Error;
use tierce_rpc_protocol::{Call, Outcome};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use crate::frame::{Frame, FrameError, FrameReader};

/// The reason why a call has no response. `E` is the protocol's own error.
#[derive(Debug, Error)]
pub enum CallError<E> {
    /// The server has not received a whole request, so it has done nothing.
    #[error(transparent)]
    NotSent(io::Error),
    /// No final reply came. The server may have carried the request out.
    #[error(transparent)]
    NoReply(#[from] FrameError),
    #[error("the response does not match the request")]
    UnexpectedReply,
    /// The server has replied with an error.
    #[error("{0}")]
    Refused(E),
}

impl<E> CallError<E> {
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::NoReply(FrameError::TimedOut))
    }
}

/// Returns the response, or the text of a progress report.
pub(crate) fn decode_reply<C: Call>(
    frame: &Frame,
) -> Result<ControlFlow<C::Response, String>, CallError<C::Error>> {
    match C::interpret(frame.decode()?) {
        Outcome::Progress(text) => Ok(ControlFlow::Continue(text)),
        Outcome::Done(response) => Ok(ControlFlow::Break(response)),
        Outcome::Refused(error) => Err(CallError::Refused(error)),
        Outcome::Mismatch => Err(CallError::UnexpectedReply),
    }
}

/// Makes one call on a new connection. `timeout` covers all of it.
///
/// # Errors
///
/// Returns `NotSent` if connecting fails, and `NoReply` if `timeout` expires. Otherwise fails like
/// `Client::call`.
pub async fn call<C: Call>(
    socket: &Path,
    call: C,
    timeout: Duration,
) -> Result<C::Response, CallError<C::Error>> {
    let exchange = async {
        let mut client = Client::connect(socket).await.map_err(CallError::NotSent)?;
        client.call(call).await
    };
    tokio::time::timeout(timeout, exchange).await.map_err(|_| FrameError::TimedOut)?
}

#[derive(Debug)]
pub struct Client {
    reader: FrameReader<OwnedReadHalf>,
    writer: OwnedWriteHalf,
}

impl Client {
    /// Connects without waiting for room in the server's backlog.
    ///
    /// # Errors
    ///
    /// Fails if no server listens at `socket`, access is denied, or the backlog is full.
    pub async fn connect(socket: &Path) -> io::Result<Self> {
        let (reader, writer) = UnixStream::connect(socket).await?.into_split();
        Ok(Self { reader: FrameReader::new(reader), writer })
    }

    /// Waits for the response without a time limit, and skips progress reports. Drop the client
    /// after cancelling a call: the next call would get the late reply.
    ///
    /// # Errors
    ///
    /// Returns `NotSent` if the request cannot be written, `NoReply` if no valid frame arrives,
    /// `Refused` for the server's error, and `UnexpectedReply` for a reply of the wrong kind.
    pub async fn call<C: Call>(&mut self, call: C) -> Result<C::Response, CallError<C::Error>> {
        self.send(call).await.map_err(CallError::NotSent)?;
        loop {
            let frame = self.reader.read(C::MAX_REPLY_BYTES).await?;
            if let ControlFlow::Break(response) = decode_reply::<C>(&frame)? {
                return Ok(response);
            }
        }
    }

    /// Sends a request after which both sides speak another protocol, and returns the stream.
    ///
    /// # Errors
    ///
    /// Fails if the request cannot be encoded or written.
    pub async fn switch_protocol(
        mut self,
        call: impl Call,
    ) -> io::Result<(BufReader<OwnedReadHalf>, OwnedWriteHalf)> {
        self.send(call).await?;
        Ok((self.reader.stream, self.writer))
    }

    async fn send(&mut self, call: impl Call) -> io::Result<()> {
        let frame = Frame::encode(&call.into_request())?;
        self.writer.write_all(frame.as_bytes()).await
    }
}
