//! A client for BMCs that speak IPMI 2.0 over RMCP+.
//!
//! It replaces `fence_ipmilan`, which starts a Python interpreter and then `ipmitool` for each
//! request, with the password among its arguments. After an "off", that agent waits two seconds
//! before it checks. It gives the same error for a wrong password, a missing privilege and a wrong
//! cipher suite.
//!
//! Here one session logs in, sends the command, and polls until the power is off. The responses are
//! signed with the password, and identify the machine (`IpmiTarget::expected_guid`).
//!
//! The client is a state machine without I/O. A [`Network`] carries its datagrams and has the
//! clock. [`UdpNetwork`] is the real network. `tests/replay` has a simulated one.

pub mod agent;
mod client;
pub mod packet;
#[cfg(test)]
mod tests;

use std::io::{self, ErrorKind};
use std::net::{ToSocketAddrs as _, UdpSocket};
use std::time::{Duration, Instant};

pub use client::{IpmiTarget, Privilege};
pub use packet::CipherSuite;

use crate::failure::{Failure, FailureKind};
use crate::io::{CassetteKey, Recorder};
pub use crate::program::{HasPower, PowerCommand};
use client::IpmiClient;

/// Carries datagrams to and from one BMC, and provides the clock.
pub trait Network {
    fn now(&self) -> Instant;
    /// Sends one datagram, without any guarantee of delivery.
    ///
    /// # Errors
    ///
    /// Fails if the socket reports an error.
    fn send(&mut self, datagram: &[u8]) -> io::Result<()>;
    /// Waits for the next datagram. Returns `None` on timeout or interruption.
    ///
    /// # Errors
    ///
    /// Fails if the socket reports an error, such as an ICMP "port unreachable".
    fn receive(&mut self, deadline: Instant) -> io::Result<Option<Vec<u8>>>;
}

#[derive(Debug)]
pub struct UdpNetwork(UdpSocket);

impl UdpNetwork {
    /// Connects the socket, so that it receives datagrams only from this BMC.
    ///
    /// # Errors
    ///
    /// Fails if `host` does not resolve, or the socket cannot be bound or connected.
    pub fn connect(host: &str, port: u16) -> io::Result<Self> {
        let address = (host, port).to_socket_addrs()?.next().ok_or(ErrorKind::NotFound)?;
        let local_address = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(local_address)?;
        socket.connect(address)?;
        Ok(Self(socket))
    }
}

impl Network for UdpNetwork {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn send(&mut self, datagram: &[u8]) -> io::Result<()> {
        self.0.send(datagram).map(drop)
    }

    fn receive(&mut self, deadline: Instant) -> io::Result<Option<Vec<u8>>> {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(None);
        }
        self.0.set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
        // This buffer is larger than any response to this client's requests, so none is truncated.
        let mut bytes = [0; 1_024];
        match self.0.recv(&mut bytes) {
            Ok(length) => Ok(Some(bytes[..length].to_vec())),
            Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(None),
            Err(e) if e.kind() == ErrorKind::Interrupted => Ok(None),
            Err(e) => Err(e),
        }
    }
}

/// Sends a command and polls until it has taken effect. `random` must be new for each session. The
/// recorder gets the BMC's responses, decrypted and without secrets.
///
/// # Errors
///
/// Fails if the BMC is unreachable, rejects the login or the command, has another GUID, or does not
/// report the requested power state in time.
pub fn execute_power_command(
    network: &mut impl Network,
    target: &IpmiTarget,
    command: PowerCommand,
    random: [u8; 32],
    recorder: Option<&Recorder>,
) -> Result<HasPower, Failure> {
    let mut client = IpmiClient::new(target.clone(), command, random, network.now());
    loop {
        if let Some(datagram) = client.poll_transmit(network.now()) {
            network.send(&datagram).map_err(unreachable_failure)?;
        }
        if let Some(result) = client.result() {
            return result;
        }
        if let Some(datagram) =
            network.receive(client.next_deadline()).map_err(unreachable_failure)?
        {
            let exchange = client.handle_datagram(network.now(), &datagram);
            if let (Some(recorder), Some(exchange)) = (recorder, exchange) {
                let key = CassetteKey {
                    request: exchange.request,
                    changes_power: exchange.changes_power,
                };
                recorder.record(&key, exchange.latency, exchange.response);
            }
        }
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
fn unreachable_failure(error: io::Error) -> Failure {
    Failure::new(FailureKind::Unreachable, error.to_string())
}
