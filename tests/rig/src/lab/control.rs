//! The control socket of a lab. One process owns the machines and serves requests from others.
//!
//! The socket has the abstract name `tierce-lab/NAME`, so it disappears with its owner and lab
//! names are unique. Requests and responses are single lines of JSON. Only root and the owner's
//! user are served.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use serde::{Deserialize, Serialize};
use tierce_remedy::{Diagnose, Diagnosis};

use super::{Fault, Lab, LabStatus};
use crate::error::{Result, RigError};
use crate::limits::{
    DAEMON_RESPONSE_TIMEOUT, DAEMON_START_TIMEOUT, MAX_LAB_REQUEST_BYTES, MAX_LAB_RESPONSE_BYTES,
};

const SOCKET_NAME_PREFIX: &str = "tierce-lab/";
const CLIENT_IO_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabRequest {
    Status,
    Fault(Fault),
    Shutdown,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LabResponse {
    Status(Box<LabStatus>),
    Done,
    Refused { kind: RefusalKind, diagnosis: Diagnosis },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalKind {
    NotFound,
    /// The node is powered off, or delay or loss was requested for a link that bypasses the switch.
    InvalidState,
    Failed,
}

impl From<&RigError> for RefusalKind {
    fn from(e: &RigError) -> Self {
        match e {
            RigError::NotFound { .. } => Self::NotFound,
            RigError::UnswitchedLink(_) | RigError::MachineOff(_) => Self::InvalidState,
            _ => Self::Failed,
        }
    }
}

fn socket_address(name: &str) -> std::io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{SOCKET_NAME_PREFIX}{name}"))
}

pub fn list_running_labs() -> Vec<String> {
    let text = std::fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let name =
        |line: &str| Some(line.split_once(&format!("@{SOCKET_NAME_PREFIX}"))?.1.trim().to_owned());
    let mut names: Vec<String> = text.lines().filter_map(name).collect();
    names.sort_unstable();
    names.dedup();
    names
}

#[derive(Debug)]
pub struct LabServer {
    name: String,
    listener: UnixListener,
}

impl LabServer {
    /// Reserves the lab's name. Clients block until `serve` is called.
    pub fn bind(name: &str) -> Result<Self> {
        let listener = socket_address(name).and_then(|addr| UnixListener::bind_addr(&addr));
        let listener = listener.map_err(|e| match e.kind() {
            std::io::ErrorKind::AddrInUse => RigError::LabAlreadyRunning(name.to_owned()),
            _ => RigError::io("binding the lab's control socket")(e),
        })?;
        Ok(Self { name: name.to_owned(), listener })
    }

    /// Returns after a `Shutdown` request.
    pub fn serve(self, mut lab: Lab) -> Result<()> {
        let Self { name, listener } = self;
        loop {
            let accepted = listener.accept();
            let (mut stream, _) =
                accepted.map_err(RigError::io(format!("accepting a client of lab {name}")))?;
            let Some(request) = read_request(&stream) else { continue };
            if request == LabRequest::Shutdown {
                drop(lab);
                // Release the name before responding, so that the client no longer finds the lab
                // afterwards.
                drop(listener);
                write_response(&mut stream, &LabResponse::Done);
                return Ok(());
            }
            write_response(&mut stream, &handle_request(&mut lab, &request));
        }
    }
}

fn handle_request(lab: &mut Lab, request: &LabRequest) -> LabResponse {
    let result = match request {
        LabRequest::Status => return LabResponse::Status(Box::new(lab.status())),
        LabRequest::Fault(fault) => lab.apply_fault(fault),
        LabRequest::Shutdown => Ok(()),
    };
    let refused =
        |e: RigError| LabResponse::Refused { kind: RefusalKind::from(&e), diagnosis: e.diagnose() };
    result.map_or_else(refused, |()| LabResponse::Done)
}

/// Returns `None` for an unauthorized user, a timeout or malformed JSON.
fn read_request(stream: &UnixStream) -> Option<LabRequest> {
    let peer_uid = getsockopt(stream, PeerCredentials).ok()?.uid();
    if peer_uid != 0 && peer_uid != nix::unistd::geteuid().as_raw() {
        return None;
    }
    stream.set_read_timeout(Some(CLIENT_IO_TIMEOUT)).ok()?;
    stream.set_write_timeout(Some(CLIENT_IO_TIMEOUT)).ok()?;
    let mut line = String::new();
    BufReader::new(stream).take(MAX_LAB_REQUEST_BYTES).read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

fn write_response(stream: &mut UnixStream, response: &LabResponse) {
    // A write error only means that the client has stopped waiting.
    let line = serde_json::to_string(response).unwrap_or_default() + "\n";
    let _ = stream.write_all(line.as_bytes());
}

#[derive(Clone, Debug)]
pub struct LabClient {
    lab_name: String,
}

impl LabClient {
    /// Without a name, exactly one lab must be running.
    pub fn find(name: Option<&str>) -> Result<Self> {
        let running = list_running_labs();
        let found = match (name, &running[..]) {
            (Some(name), _) => running.iter().find(|n| *n == name),
            (None, [only]) => Some(only),
            (None, _) => None,
        };
        found.map(|name| Self { lab_name: name.clone() }).ok_or(RigError::NoUniqueLab(running))
    }

    pub fn lab_name(&self) -> &str {
        &self.lab_name
    }

    /// Blocks until the response arrives. A refusal is returned as an error.
    pub fn request(&self, request: &LabRequest) -> Result<LabResponse> {
        let map_error = || RigError::io(format!("asking the lab {}", self.lab_name));
        let mut stream = socket_address(&self.lab_name)
            .and_then(|addr| UnixStream::connect_addr(&addr))
            .map_err(map_error())?;
        // The timeout is long, because the lab answers a power-on request only after the node's
        // daemons have started.
        stream
            .set_read_timeout(Some(DAEMON_START_TIMEOUT + DAEMON_RESPONSE_TIMEOUT))
            .map_err(map_error())?;
        let line = serde_json::to_string(request)
            .map_err(|e| map_error()(std::io::Error::from(e)))?
            + "\n";
        stream.write_all(line.as_bytes()).map_err(map_error())?;
        let mut line = String::new();
        BufReader::new(stream)
            .take(MAX_LAB_RESPONSE_BYTES)
            .read_line(&mut line)
            .map_err(map_error())?;
        match serde_json::from_str(&line) {
            Ok(LabResponse::Refused { kind, diagnosis }) => {
                Err(RigError::Refused { kind, diagnosis })
            }
            Ok(response) => Ok(response),
            Err(_) => Err(RigError::UnexpectedResponse {
                request: format!("asking the lab {}", self.lab_name),
                response: "no response: the process that owns the lab has exited".to_owned(),
            }),
        }
    }
}
