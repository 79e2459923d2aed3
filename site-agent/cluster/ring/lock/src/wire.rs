//! The requests of a node's lock socket, and their responses.
//!
//! All instants are on `CLOCK_BOOTTIME`. Fields may be added but never changed or removed, because
//! clients keep running while the node is upgraded.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The file name of CTDB's cluster lock helper, which is installed as a link to the node's binary.
pub const CTDB_HELPER_NAME: &str = "tierce-ctdb-lock";
pub const MAX_LINE_BYTES: usize = 4096;
const MAX_LOCK_NAME_BYTES: usize = 100;

pub fn lock_socket_path(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("lend")
}

/// 1 to 100 ASCII letters, digits, `.`, `_` or `-`, not starting with `-`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct LockName(String);

#[derive(Debug, thiserror::Error)]
#[error("{0:?} cannot name a lock: use 1 to {MAX_LOCK_NAME_BYTES} letters, digits, . _ or -")]
pub struct InvalidLockName(String);

impl TryFrom<String> for LockName {
    type Error = InvalidLockName;

    fn try_from(name: String) -> Result<Self, InvalidLockName> {
        let has_valid_chars =
            name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if has_valid_chars
            && !name.starts_with('-')
            && (1..=MAX_LOCK_NAME_BYTES).contains(&name.len())
        {
            return Ok(Self(name));
        }
        Err(InvalidLockName(name))
    }
}

impl fmt::Display for LockName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

tierce_rpc_protocol::protocol! {
    /// A request of a process to its node.
    pub enum Request: error = Denied, max_reply_bytes = MAX_LINE_BYTES;
    Acquire => Duration,
    GetLockStatus => LockStatus,
}

/// Takes or renews the lock. The response is the instant at which the lease ends. Closing the
/// connection releases the lock.
#[derive(Debug, Serialize, Deserialize)]
pub struct Acquire(pub LockName);

/// Reads a lock's holder, and the deadlines that apply to the resource of the same name. This
/// request is never denied.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetLockStatus {
    /// The name of both the resource and the lock.
    pub name: LockName,
    /// This node's number in the client's application, such as its CTDB node number. Until the
    /// client disconnects, all nodes report it as `LockHolder::published_number` whenever this node
    /// holds the lock.
    pub publish: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denied {
    /// Another process holds the lock, or may hold it.
    #[error("another process holds the lock")]
    Contended,
    #[error("this node has no quorum")]
    NoQuorum,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockStatus {
    /// The end of this node's quorum lease: no ring without this node can become quorate earlier.
    /// `None` if this node has no quorum.
    #[serde(rename = "quorum")]
    pub quorum_deadline: Option<Duration>,
    /// The earliest expiry among the resource's tickets. `None` if the resource needs no ticket.
    #[serde(rename = "ticket")]
    pub ticket_deadline: Option<Duration>,
    pub holder: Option<LockHolder>,
    #[serde(rename = "token")]
    pub token_timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    pub node: u32,
    /// Unique only among the claims of one node.
    #[serde(rename = "claim")]
    pub claim_id: u32,
    /// The application's own number for the holder's node, such as its CTDB node number. `None`
    /// unless a client on that node has set `GetLockStatus::publish`.
    #[serde(rename = "number")]
    pub published_number: Option<u32>,
}
