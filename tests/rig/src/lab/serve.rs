//! A lab that others command: one process owns the machines, the others ask it over a socket.
//!
//! The socket has an abstract name (`tierce-lab/NAME`), so that it goes with its owner, however
//! that ends, and one name has one lab. A question is one line of JSON, and so is its answer. Only
//! the owner's user and root are heard.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use serde::{Deserialize, Serialize};
use tierce_remedy::{Diagnose, Diagnosis};

use super::{Fault, Lab, Status};
use crate::error::{Result, RigError};
use crate::limits::{ANSWER, MAX_ANSWER_BYTES, MAX_ASK_BYTES, STARTS};

const PREFIX: &str = "tierce-lab/";
/// Who asks has written the question by then.
const PATIENCE: Duration = Duration::from_secs(1);

/// A question.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ask {
    /// How it is.
    Status,
    /// Break or mend something.
    Fault(Fault),
    /// End the lab.
    Down,
}

/// An answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answer {
    /// How it is.
    Status(Box<Status>),
    /// It is done.
    Done,
    /// It is not.
    Refused {
        /// What kind of no it is.
        no: No,
        /// Why.
        why: Diagnosis,
    },
}

/// Why somebody is refused, for programs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum No {
    /// There is no such thing.
    Such,
    /// Not as things stand.
    Now,
    /// Something went wrong.
    Luck,
}

impl From<&RigError> for No {
    fn from(e: &RigError) -> Self {
        match e {
            RigError::NoSuch { .. } => Self::Such,
            RigError::PlainCable(_) | RigError::Off(_) => Self::Now,
            _ => Self::Luck,
        }
    }
}

fn address(name: &str) -> std::io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("{PREFIX}{name}"))
}

/// Names of the labs that run on this host.
pub fn running() -> Vec<String> {
    let text = std::fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let name = |line: &str| Some(line.split_once(&format!("@{PREFIX}"))?.1.trim().to_owned());
    let mut names: Vec<String> = text.lines().filter_map(name).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// The owner's end.
#[derive(Debug)]
pub struct Server {
    name: String,
    listener: UnixListener,
}

impl Server {
    /// Takes the name; who asks from now on waits for [`Server::serve`].
    pub fn claim(name: &str) -> Result<Self> {
        let listener = address(name).and_then(|at| UnixListener::bind_addr(&at));
        let listener = listener.map_err(|e| match e.kind() {
            std::io::ErrorKind::AddrInUse => RigError::Taken(name.to_owned()),
            _ => RigError::system("the lab's socket")(e),
        })?;
        Ok(Self { name: name.to_owned(), listener })
    }

    /// Answers until somebody ends the lab.
    pub fn serve(self, mut lab: Lab) -> Result<()> {
        let Self { name, listener } = self;
        loop {
            let accepted = listener.accept();
            let (mut stream, _) =
                accepted.map_err(RigError::system(format!("the socket of {name}")))?;
            let Some(ask) = hear(&stream) else { continue };
            if ask == Ask::Down {
                drop(lab);
                // Before the answer: whoever has it finds no lab of this name any more.
                drop(listener);
                say(&mut stream, &Answer::Done);
                return Ok(());
            }
            say(&mut stream, &answer(&mut lab, &ask));
        }
    }
}

fn answer(lab: &mut Lab, ask: &Ask) -> Answer {
    let done = match ask {
        Ask::Status => return Answer::Status(Box::new(lab.status())),
        Ask::Fault(fault) => lab.fault(fault),
        Ask::Down => Ok(()),
    };
    let refused = |e: RigError| Answer::Refused { no: No::from(&e), why: e.diagnose() };
    done.map_or_else(refused, |()| Answer::Done)
}

/// One question of somebody who may ask; nothing of all others.
fn hear(stream: &UnixStream) -> Option<Ask> {
    let from = getsockopt(stream, PeerCredentials).ok()?.uid();
    if from != 0 && from != nix::unistd::geteuid().as_raw() {
        return None;
    }
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    stream.set_write_timeout(Some(PATIENCE)).ok()?;
    let mut line = String::new();
    BufReader::new(stream).take(MAX_ASK_BYTES).read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

fn say(stream: &mut UnixStream, answer: &Answer) {
    // Who does not wait for the answer does not get it.
    let line = serde_json::to_string(answer).unwrap_or_default() + "\n";
    let _ = stream.write_all(line.as_bytes());
}

/// Somebody who asks.
#[derive(Clone, Debug)]
pub struct Client {
    name: String,
}

impl Client {
    /// The lab of this name, or the only one that runs.
    pub fn find(name: Option<&str>) -> Result<Self> {
        let there = running();
        let found = match (name, &there[..]) {
            (Some(name), _) => there.iter().find(|n| *n == name),
            (None, [one]) => Some(one),
            (None, _) => None,
        };
        found.map(|name| Self { name: name.clone() }).ok_or(RigError::WhichLab(there))
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Asks and waits for the answer; a refusal is an error.
    pub fn ask(&self, ask: &Ask) -> Result<Answer> {
        let what = || RigError::system(format!("asking the lab {}", self.name));
        let mut stream =
            address(&self.name).and_then(|at| UnixStream::connect_addr(&at)).map_err(what())?;
        // A node that boots starts its programs one after another.
        stream.set_read_timeout(Some(STARTS + ANSWER)).map_err(what())?;
        let line = serde_json::to_string(ask).map_err(|e| what()(std::io::Error::from(e)))? + "\n";
        stream.write_all(line.as_bytes()).map_err(what())?;
        let mut line = String::new();
        BufReader::new(stream).take(MAX_ANSWER_BYTES).read_line(&mut line).map_err(what())?;
        match serde_json::from_str(&line) {
            Ok(Answer::Refused { no, why }) => Err(RigError::Refused { no, why }),
            Ok(answer) => Ok(answer),
            Err(_) => Err(RigError::Answer {
                what: format!("asking the lab {}", self.name),
                said: "no answer: its owner has ended".to_owned(),
            }),
        }
    }
}
