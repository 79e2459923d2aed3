//! Protocol servers that pass an agent's requests to the attached simulated device.
//!
//! The servers listen on the standard ports, so they need their own network namespace.

pub(crate) mod disk;
mod http;
pub(crate) mod ipmi;
mod smapi;
mod snmp;
mod terminal;
pub(crate) mod tls;

use std::io::{self, BufRead as _, BufReader, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection, StreamOwned};

use crate::device::{DeviceResponse, SharedDevice};
use crate::fault::DeviceFaultKind;
use crate::script::DeviceTransport;

pub(crate) const DEVICE_USER: &str = "fence";
pub(crate) const DEVICE_PASSWORD: &str = "secret";
/// The ssh server's login shell connects to the device on this port.
pub(crate) const LOGIN_SHELL_PORT: u16 = 2200;
/// The stub that replaces an agent's external tool connects to the device on this port.
pub(crate) const TOOL_STUB_PORT: u16 = 2201;
pub(crate) const TLS_TERMINAL_PORT: u16 = 2202;
/// How long the `pause` fault stalls in the middle of a response. It must be long enough for the
/// agent to read the first part on its own.
const PAUSE_FAULT_DURATION: Duration = Duration::from_millis(1_500);

/// A device, with the state that its transports need.
#[derive(Clone)]
pub(crate) struct AttachedDevice {
    pub(crate) device: SharedDevice,
    pub(crate) tls_config: Arc<ServerConfig>,
    pub(crate) bmc: Arc<Mutex<ipmi::Bmc>>,
}

/// A handle to the protocol servers, which serve one attached device at a time. An open connection
/// keeps the device that was attached when the connection was accepted.
#[derive(Clone, Default)]
pub(crate) struct DeviceServers(Arc<Mutex<Option<AttachedDevice>>>);

impl DeviceServers {
    pub(crate) fn start() -> io::Result<Self> {
        let servers = Self::default();
        servers.spawn_tcp_server(23, |attached, stream| {
            terminal::serve_connection(&attached.device, stream, true)
        })?;
        servers.spawn_tcp_server(LOGIN_SHELL_PORT, |attached, stream| {
            terminal::serve_connection(&attached.device, stream, false)
        })?;
        servers.spawn_tcp_server(TLS_TERMINAL_PORT, |attached, stream| {
            terminal::serve_connection(&attached.device, attached.accept_tls(stream)?, false)
        })?;
        servers.spawn_tcp_server(80, |attached, stream| {
            http::serve_connection(&attached.device, stream)
        })?;
        servers.spawn_tcp_server(443, |attached, stream| {
            attached.serve_tls_request(stream, |tls| http::serve_connection(&attached.device, tls))
        })?;
        servers.spawn_tcp_server(44_444, |attached, stream| {
            attached.serve_tls_request(stream, |tls| smapi::serve_connection(&attached.device, tls))
        })?;
        servers.spawn_tcp_server(TOOL_STUB_PORT, |attached, stream| {
            serve_tool_invocation(&attached.device, &stream)
        })?;
        servers.spawn_udp_server(161, |attached, datagram| {
            snmp::handle_datagram(&mut attached.device.lock(), datagram)
        })?;
        servers.spawn_udp_server(623, |attached, datagram| {
            if !attached.device.lock().script.transports.contains(&DeviceTransport::Ipmi) {
                return Vec::new();
            }
            attached.bmc.lock().unwrap_or_else(PoisonError::into_inner).handle_datagram(datagram)
        })?;
        Ok(servers)
    }

    pub(crate) fn attach_device(&self, attached: AttachedDevice) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(attached);
    }

    fn attached_device(&self) -> Option<AttachedDevice> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn spawn_tcp_server(
        &self,
        port: u16,
        serve: fn(&AttachedDevice, TcpStream) -> io::Result<()>,
    ) -> io::Result<()> {
        let (listener, servers) = (TcpListener::bind(("0.0.0.0", port))?, self.clone());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(attached) = servers.attached_device() else { continue };
                // The result is ignored, because an error means that the agent has hung up, which
                // the agent reports itself.
                thread::spawn(move || stream.set_nodelay(true).and(serve(&attached, stream)));
            }
        });
        Ok(())
    }

    fn spawn_udp_server(
        &self,
        port: u16,
        handler: fn(&AttachedDevice, &[u8]) -> Vec<Vec<u8>>,
    ) -> io::Result<()> {
        let (socket, servers) = (UdpSocket::bind(("127.0.0.1", port))?, self.clone());
        thread::spawn(move || {
            let mut buffer = [0; 2_048];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
                for response in servers
                    .attached_device()
                    .iter()
                    .flat_map(|attached| handler(attached, &buffer[..length]))
                {
                    let _ = socket.send_to(&response, peer);
                }
            }
        });
        Ok(())
    }
}

type TlsStream = StreamOwned<ServerConnection, TcpStream>;

impl AttachedDevice {
    /// Sends `close_notify` after the single request.
    fn serve_tls_request(
        &self,
        stream: TcpStream,
        serve: impl FnOnce(&mut TlsStream) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut stream = self.accept_tls(stream)?;
        serve(&mut stream)?;
        stream.conn.send_close_notify();
        stream.conn.write_tls(&mut stream.sock).map(drop)
    }

    fn accept_tls(&self, stream: TcpStream) -> io::Result<TlsStream> {
        let connection =
            ServerConnection::new(Arc::clone(&self.tls_config)).map_err(io::Error::other)?;
        Ok(StreamOwned::new(connection, stream))
    }
}

/// The request is one line of arguments. The response is a one-byte exit code, then the output.
fn serve_tool_invocation(device: &SharedDevice, mut stream: &TcpStream) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let response = device.lock().respond_to_request(line.trim_end());
    let Some(response) = response else { return stream.write_all(&[2]) };
    let code =
        if response.injected_error.is_some() { 1 } else { response.status_code.unwrap_or(0) as u8 };
    stream.write_all(&[code])?;
    if send_response(&mut stream, &response, "\n")?
        && response.transport_fault == Some(DeviceFaultKind::Silence)
    {
        io::copy(&mut stream, &mut io::sink())?;
    }
    Ok(())
}

/// Encodes as UTF-8, or as Latin-1 under the `NotUtf8` fault.
fn encode_text(text: &str, fault: Option<DeviceFaultKind>) -> Vec<u8> {
    match fault {
        Some(DeviceFaultKind::NotUtf8) => text.chars().map(|c| c as u8).collect(),
        _ => text.into(),
    }
}

/// Applies the response's fault while writing. Returns `false` if the connection must be closed.
fn send_response(
    stream: &mut impl Write,
    response: &DeviceResponse,
    newline: &str,
) -> io::Result<bool> {
    let (head, tail) = response.split_at_power_state();
    let [head, tail] = [head, tail]
        .map(|half| encode_text(&half.replace('\n', newline), response.transport_fault));
    match response.transport_fault {
        Some(DeviceFaultKind::Silence) => {}
        Some(DeviceFaultKind::TruncatedResponse) => stream.write_all(&head)?,
        Some(DeviceFaultKind::Pause) if !tail.is_empty() => {
            stream.write_all(&head)?;
            stream.flush()?;
            thread::sleep(PAUSE_FAULT_DURATION);
            stream.write_all(&tail)?;
        }
        Some(DeviceFaultKind::DuplicateResponse) => {
            stream.write_all(&[head, tail].concat().repeat(2))?;
        }
        _ => stream.write_all(&[head, tail].concat())?,
    }
    stream.flush()?;
    Ok(response.transport_fault != Some(DeviceFaultKind::TruncatedResponse))
}

/// Returns the zero, one or two datagrams to send.
fn apply_datagram_fault(mut datagram: Vec<u8>, fault: Option<DeviceFaultKind>) -> Vec<Vec<u8>> {
    match fault {
        Some(DeviceFaultKind::Silence) => return Vec::new(),
        Some(DeviceFaultKind::DuplicateResponse) => return vec![datagram; 2],
        Some(DeviceFaultKind::TruncatedResponse) => drop(datagram.pop()),
        _ => {}
    }
    vec![datagram]
}
