//! Errors from starting, reconfiguring or calling the membership thread. The messages are written
//! for operators.

use std::net::SocketAddr;
use std::path::PathBuf;

use tierce_remedy::Tierce;
use tierce_ring::{NodeId, SettingsError};

use crate::limits::{MAX_NETWORK_PATHS, MAX_SITE_KEYS, SECRET_LEN_RANGE};

#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    #[error(
        "a site key must have {} to {} bytes, but this one has {len}; the membership does not \
         start; create one with `{}`",
        SECRET_LEN_RANGE.start(),
        SECRET_LEN_RANGE.end(),
        Tierce::PkiNewRingKey(&"FILE")
    )]
    InvalidKeyLength { len: usize },
    #[error(
        "{0} site keys were given, but 1 to {MAX_SITE_KEYS} are required; the settings are not used"
    )]
    InvalidKeyCount(usize),
    #[error("node {node}: {reason}; the settings are not used; correct its addresses")]
    InvalidAddresses { node: NodeId, reason: &'static str },
    #[error("node {node} has {count} addresses, but 1 to {MAX_NETWORK_PATHS} are required")]
    InvalidAddressCount { node: NodeId, count: usize },
    #[error("{0}; the settings are not used")]
    InvalidRingSettings(#[from] SettingsError),
    #[error(
        "UDP {address} cannot be used ({cause}); the node does not join; check that the address \
         belongs to this host and that no other program has the port (`ss -lunp` names it)"
    )]
    OpenSocket { address: SocketAddr, cause: std::io::Error },
    #[error(
        "{} is damaged ({reason}); the node does not join, because it might reuse a ring \
         number; when the disk is healthy, remove the file while the other nodes of the site run",
        path.display()
    )]
    CorruptStore { path: PathBuf, reason: &'static str },
    #[error(
        "{} cannot be {operation} ({cause}); the node does not join; check the disk and the \
         directory's permissions",
        path.display()
    )]
    StoreIo {
        path: PathBuf,
        /// A past participle that completes "cannot be ...", such as "written".
        operation: &'static str,
        cause: std::io::Error,
    },
    #[error("{context} ({cause}); the node does not join")]
    SystemResourceUnavailable { context: &'static str, cause: std::io::Error },
    /// The membership thread has exited.
    #[error("the membership has stopped; see the log for the cause")]
    Stopped,
}
