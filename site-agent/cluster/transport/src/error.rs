//! Why a node's membership fails to start, or ends. Each error gives its effect and the next step.

use std::net::SocketAddr;
use std::path::PathBuf;

use tierce_remedy::Tierce;
use tierce_ring::{NodeId, SettingsError};

use crate::limits::{MAX_KEYS, MAX_PATHS, SECRET};

/// Errors of this crate.
#[derive(Debug, thiserror::Error)]
pub enum MembershipError {
    /// The site's secret is too short, or no secret.
    #[error(
        "a site key has {} to {} octets, and this one {octets}; the membership does not \
         start; make one with `{}`",
        SECRET.start(),
        SECRET.end(),
        Tierce::PkiNewRingKey(&"FILE")
    )]
    Secret {
        /// Its length.
        octets: usize,
    },
    /// No key, or too many.
    #[error("{0} site keys were given, and 1 to {MAX_KEYS} can be; the settings are not used")]
    Keys(usize),
    /// Addresses do not fit together.
    #[error("node {node}: {what}; the settings are not used; correct its addresses")]
    Addresses {
        /// The node.
        node: NodeId,
        /// What is wrong.
        what: &'static str,
    },
    /// More networks than there can be.
    #[error("node {node} has {paths} addresses, and 1 to {MAX_PATHS} can be used")]
    Paths {
        /// The node.
        node: NodeId,
        /// Its addresses.
        paths: usize,
    },
    /// The ring does not run with these settings.
    #[error("{0}; the settings are not used")]
    Ring(#[from] SettingsError),
    /// The system refused a socket.
    #[error(
        "UDP {address} cannot be used ({why}); the node does not join; check that the address is \
         of this host and that no other program has the port (`ss -lunp` names it)"
    )]
    Socket {
        /// Our address.
        address: SocketAddr,
        /// The system's words.
        why: std::io::Error,
    },
    /// The file of the ring's number cannot be read.
    #[error(
        "{} is damaged ({why}); the node does not join, for it might take part in a ring \
         twice; when \
         the disk is healthy, remove the file while the other nodes of the site run",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        why: &'static str,
    },
    /// It cannot be read or written.
    #[error(
        "{} cannot be {what} ({why}); the node does not join; check the disk and the \
         folder's rights",
        path.display()
    )]
    Store {
        /// The file or folder.
        path: PathBuf,
        /// Read, locked or written.
        what: &'static str,
        /// The system's words.
        why: std::io::Error,
    },
    /// Any other system error.
    #[error("{what} ({why}); the node does not join")]
    System {
        /// What failed.
        what: &'static str,
        /// The system's words.
        why: std::io::Error,
    },
    /// The membership has ended.
    #[error("the membership has ended; see its last words in the log")]
    Ended,
}
