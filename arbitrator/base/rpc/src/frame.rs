//! The framing: one line of JSON for each message.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};

/// The reason why no message was received.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The peer closed the connection between two messages.
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer closed the connection in the middle of a message")]
    Truncated,
    /// The line is longer than this limit.
    #[error("the message does not end within {0} bytes")]
    TooLong(usize),
    #[error("timed out waiting for a message")]
    TimedOut,
    /// The line is not JSON of the expected type.
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// One encoded message, including its newline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame(Vec<u8>);

impl Frame {
    /// Encodes a message as one line of JSON.
    ///
    /// # Errors
    ///
    /// Fails if JSON cannot represent the message, such as a path that is not UTF-8.
    pub fn encode(message: &impl Serialize) -> io::Result<Self> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        Ok(Self(line))
    }

    /// Parses the line as JSON.
    ///
    /// # Errors
    ///
    /// Returns `FrameError::Malformed` if the line is not a valid `T`.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, FrameError> {
        Ok(serde_json::from_slice(&self.0)?)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Collects the pieces of a line, so that an interrupted read loses nothing.
#[derive(Debug, Default)]
pub(crate) struct LineDecoder {
    partial_line: Vec<u8>,
}

impl LineDecoder {
    /// Returns how many bytes it has consumed, and the frame if they complete one. Empty `input`
    /// means the end of the stream.
    pub(crate) fn feed(
        &mut self,
        input: &[u8],
        max_bytes: usize,
    ) -> Result<(usize, Option<Frame>), FrameError> {
        if input.is_empty() {
            let between_frames = self.partial_line.is_empty();
            return Err(if between_frames { FrameError::Closed } else { FrameError::Truncated });
        }
        let mut allowed =
            &input[..input.len().min(max_bytes.saturating_sub(self.partial_line.len()))];
        let consumed = io::BufRead::read_until(&mut allowed, b'\n', &mut self.partial_line)?;
        if self.partial_line.ends_with(b"\n") {
            Ok((consumed, Some(Frame(std::mem::take(&mut self.partial_line)))))
        } else if self.partial_line.len() >= max_bytes {
            Err(FrameError::TooLong(max_bytes))
        } else {
            Ok((consumed, None))
        }
    }
}

#[derive(Debug)]
pub struct FrameReader<R> {
    pub(crate) stream: BufReader<R>,
    decoder: LineDecoder,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(stream: R) -> Self {
        Self { stream: BufReader::new(stream), decoder: LineDecoder::default() }
    }

    /// Waits for a frame of at most `max_bytes`. Cancelling the future loses no bytes.
    ///
    /// # Errors
    ///
    /// Fails if the stream ends or breaks before a newline, or if the line exceeds `max_bytes`.
    pub async fn read(&mut self, max_bytes: usize) -> Result<Frame, FrameError> {
        loop {
            let (consumed, frame) = self.decoder.feed(self.stream.fill_buf().await?, max_bytes)?;
            self.stream.consume(consumed);
            if let Some(frame) = frame {
                return Ok(frame);
            }
        }
    }
}
