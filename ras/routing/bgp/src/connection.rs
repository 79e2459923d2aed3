//! The TCP connection of a session, with bounded buffers and a send hold timer (RFC 9687). That
//! timer detects a peer that has stopped reading, even if the peer still sends keepalives.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, sleep_until, timeout};

use crate::config::SpeakerConfig;
use crate::limits::{
    CLOSE_FLUSH_TIMEOUT, CONNECT_TIMEOUT, MAX_SEND_BACKLOG_BYTES, READ_BUFFER_BYTES,
};
use crate::tcp_security;

pub struct BgpConnection {
    stream: TcpStream,
    read_buffer: Vec<u8>,
    send_buffer: BytesMut,
    send_stall_deadline: Option<Instant>,
    send_hold_time: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub enum ConnectionEvent {
    /// Carries the length to pass to `BgpConnection::received_bytes`.
    Received(usize),
    Closed,
    /// The peer has accepted no data for the send hold time.
    SendStalled,
}

impl BgpConnection {
    /// The connection counts as stalled once the peer accepts no data for `send_hold_time`.
    pub fn new(stream: TcpStream, send_hold_time: Duration) -> Self {
        // Disable Nagle's algorithm, because it would delay an UPDATE, which is one small segment.
        let _ = stream.set_nodelay(true);
        let read_buffer = vec![0; READ_BUFFER_BYTES];
        Self {
            stream,
            read_buffer,
            send_buffer: BytesMut::new(),
            send_stall_deadline: None,
            send_hold_time,
        }
    }

    pub(crate) async fn connect(config: SpeakerConfig) -> std::io::Result<Self> {
        let peer = config.peer;
        let socket = if peer.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        tcp_security::apply_security_options(
            &socket,
            peer.ip(),
            config.tcp_auth.as_ref(),
            config.ttl_security_max_routers,
        )?;
        if let Some(name) = &config.peer_interface {
            socket.bind_device(Some(name.as_bytes()))?;
        }
        if let Some(local) = config.local_addr {
            socket.bind((local, 0).into())?;
        }
        let stream = timeout(CONNECT_TIMEOUT, socket.connect(peer)).await??;
        Ok(Self::new(stream, config.hold_time))
    }

    pub(crate) fn local_ip(&self) -> std::io::Result<std::net::IpAddr> {
        Ok(self.stream.local_addr()?.ip())
    }

    /// Returns false if the backlog now exceeds `MAX_SEND_BACKLOG_BYTES`.
    pub fn queue_send(&mut self, octets: &Bytes) -> bool {
        self.send_buffer.extend_from_slice(octets);
        self.send_stall_deadline.get_or_insert_with(|| Instant::now() + self.send_hold_time);
        self.send_buffer.len() <= MAX_SEND_BACKLOG_BYTES
    }

    /// Returns the `length` octets that the last [`ConnectionEvent::Received`] reported.
    pub fn received_bytes(&self, length: usize) -> &[u8] {
        &self.read_buffer[..length]
    }

    /// Writes the queued octets while waiting. This method is cancel safe.
    pub async fn next_event(&mut self) -> ConnectionEvent {
        let (mut read, mut write) = self.stream.split();
        loop {
            let stalled = async {
                match self.send_stall_deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                sent = write.write_buf(&mut self.send_buffer),
                    if !self.send_buffer.is_empty() => match sent
                {
                    Ok(1..) => {
                        let has_backlog = !self.send_buffer.is_empty();
                        self.send_stall_deadline =
                            has_backlog.then(|| Instant::now() + self.send_hold_time);
                    }
                    Ok(0) | Err(_) => return ConnectionEvent::Closed,
                },
                received = read.read(&mut self.read_buffer) => return match received {
                    Ok(length @ 1..) => ConnectionEvent::Received(length),
                    Ok(0) | Err(_) => ConnectionEvent::Closed,
                },
                () = stalled => return ConnectionEvent::SendStalled,
            }
        }
    }

    /// Waits up to `CLOSE_FLUSH_TIMEOUT` to send the queued octets, which usually end with a
    /// NOTIFICATION.
    pub async fn close(mut self) {
        let flush = async {
            self.stream.write_all(&self.send_buffer).await?;
            self.stream.shutdown().await
        };
        let _ = timeout(CLOSE_FLUSH_TIMEOUT, flush).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn peer_that_never_reads_stalls_after_send_hold_time() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (_silent, _) = listener.accept().await.unwrap();
        let hold = Duration::from_millis(300);
        let mut connection = BgpConnection::new(stream, hold);
        // Sending blocks only after several megabytes have filled the kernel buffers on both sides.
        let octets = Bytes::from(vec![0; 64 * 1_024]);
        let poll_interval = hold / 10;
        let (mut event, mut last_progress) = (None, Instant::now());
        while event.is_none() {
            let backlog = connection.send_buffer.len();
            assert!(
                connection.queue_send(&octets),
                "the backlog limit was reached before the stall"
            );
            event = timeout(poll_interval, connection.next_event()).await.ok();
            if connection.send_buffer.len() < backlog + octets.len() {
                last_progress = Instant::now();
            }
        }
        assert_eq!(event, Some(ConnectionEvent::SendStalled));
        assert!(
            last_progress.elapsed() + 2 * poll_interval >= hold,
            "{:?}",
            last_progress.elapsed()
        );
    }
}
