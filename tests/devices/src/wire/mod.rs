//! The servers. Each turns its transport into requests for the device that is plugged in.
//!
//! They listen on the usual ports, so they need a network namespace of their own.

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

use crate::device::{Answer, Shared};
use crate::fault::Kind;
use crate::script::Wire;

pub(crate) const USER: &str = "fence";
pub(crate) const PASSWORD: &str = "secret";
/// Where the login shell behind the ssh server finds the device.
pub(crate) const SHELL_PORT: u16 = 2200;
/// Where the stand-in for an agent's tool finds it.
pub(crate) const PROGRAM_PORT: u16 = 2201;
/// Where lines of text are spoken over TLS.
pub(crate) const TLS_PORT: u16 = 2202;
/// The length of the fault `pause`. An agent must have read the first half by then.
const PAUSE: Duration = Duration::from_millis(1_500);

/// A device, with the state that its transports need.
#[derive(Clone)]
pub(crate) struct Plugged {
    pub(crate) device: Shared,
    pub(crate) tls: Arc<ServerConfig>,
    pub(crate) bmc: Arc<Mutex<ipmi::Bmc>>,
}

/// All servers. A connection stays with the device that it found.
#[derive(Clone, Default)]
pub(crate) struct Servers(Arc<Mutex<Option<Plugged>>>);

impl Servers {
    pub(crate) fn start() -> io::Result<Self> {
        let servers = Self::default();
        servers.tcp(23, |to, stream| terminal::serve(&to.device, stream, true))?;
        servers.tcp(SHELL_PORT, |to, stream| terminal::serve(&to.device, stream, false))?;
        servers
            .tcp(TLS_PORT, |to, stream| terminal::serve(&to.device, to.secure(stream)?, false))?;
        servers.tcp(80, |to, stream| http::serve(&to.device, stream))?;
        servers.tcp(443, |to, stream| to.once(stream, |tls| http::serve(&to.device, tls)))?;
        servers.tcp(44_444, |to, stream| to.once(stream, |tls| smapi::serve(&to.device, tls)))?;
        servers.tcp(PROGRAM_PORT, |to, stream| program(&to.device, &stream))?;
        servers.udp(161, |to, datagram| snmp::hear(&mut to.device.lock(), datagram))?;
        servers.udp(623, |to, datagram| {
            if !to.device.lock().script.speaks.contains(&Wire::Ipmi) {
                return Vec::new();
            }
            to.bmc.lock().unwrap_or_else(PoisonError::into_inner).hear(datagram)
        })?;
        Ok(servers)
    }

    pub(crate) fn plug_in(&self, plugged: Plugged) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(plugged);
    }

    fn plugged(&self) -> Option<Plugged> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn tcp(&self, port: u16, serve: fn(&Plugged, TcpStream) -> io::Result<()>) -> io::Result<()> {
        let (listener, servers) = (TcpListener::bind(("0.0.0.0", port))?, self.clone());
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(plugged) = servers.plugged() else { continue };
                // An error means that the agent has hung up, which the agent reports itself.
                thread::spawn(move || stream.set_nodelay(true).and(serve(&plugged, stream)));
            }
        });
        Ok(())
    }

    fn udp(&self, port: u16, hear: fn(&Plugged, &[u8]) -> Vec<Vec<u8>>) -> io::Result<()> {
        let (socket, servers) = (UdpSocket::bind(("127.0.0.1", port))?, self.clone());
        thread::spawn(move || {
            let mut octets = [0; 2_048];
            while let Ok((length, from)) = socket.recv_from(&mut octets) {
                for answer in servers.plugged().iter().flat_map(|to| hear(to, &octets[..length])) {
                    let _ = socket.send_to(&answer, from);
                }
            }
        });
        Ok(())
    }
}

type Secured = StreamOwned<ServerConnection, TcpStream>;

impl Plugged {
    /// Serves one request over TLS, and closes the connection properly.
    fn once(
        &self,
        stream: TcpStream,
        serve: impl FnOnce(&mut Secured) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut stream = self.secure(stream)?;
        serve(&mut stream)?;
        stream.conn.send_close_notify();
        stream.conn.write_tls(&mut stream.sock).map(drop)
    }

    fn secure(&self, stream: TcpStream) -> io::Result<Secured> {
        let connection = ServerConnection::new(Arc::clone(&self.tls)).map_err(io::Error::other)?;
        Ok(StreamOwned::new(connection, stream))
    }
}

/// The request is a tool's arguments. The answer is its exit code in one octet, then its output.
fn program(device: &Shared, mut stream: &TcpStream) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let answer = device.lock().request(line.trim_end());
    let Some(answer) = answer else { return stream.write_all(&[2]) };
    let code = if answer.error.is_some() { 1 } else { answer.status.unwrap_or(0) as u8 };
    stream.write_all(&[code])?;
    if send(&mut stream, &answer, "\n")? && answer.fault == Some(Kind::Silence) {
        io::copy(&mut stream, &mut io::sink())?;
    }
    Ok(())
}

/// UTF-8, or Latin-1 if that is the fault.
fn encode(text: &str, fault: Option<Kind>) -> Vec<u8> {
    match fault {
        Some(Kind::NotUtf8) => text.chars().map(|c| c as u8).collect(),
        _ => text.into(),
    }
}

/// Writes an answer to a stream, with its fault. Returns whether the connection stays open.
fn send(stream: &mut impl Write, answer: &Answer, newline: &str) -> io::Result<bool> {
    let (head, tail) = answer.halves();
    let [head, tail] = [head, tail].map(|half| encode(&half.replace('\n', newline), answer.fault));
    match answer.fault {
        Some(Kind::Silence) => {}
        Some(Kind::Cut) => stream.write_all(&head)?,
        Some(Kind::Pause) if !tail.is_empty() => {
            stream.write_all(&head)?;
            stream.flush()?;
            thread::sleep(PAUSE);
            stream.write_all(&tail)?;
        }
        Some(Kind::Twice) => stream.write_all(&[head, tail].concat().repeat(2))?,
        _ => stream.write_all(&[head, tail].concat())?,
    }
    stream.flush()?;
    Ok(answer.fault != Some(Kind::Cut))
}

/// What arrives of a datagram with this fault.
fn datagrams(mut datagram: Vec<u8>, fault: Option<Kind>) -> Vec<Vec<u8>> {
    match fault {
        Some(Kind::Silence) => return Vec::new(),
        Some(Kind::Twice) => return vec![datagram; 2],
        Some(Kind::Cut) => drop(datagram.pop()),
        _ => {}
    }
    vec![datagram]
}
