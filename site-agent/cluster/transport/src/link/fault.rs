//! Link faults that an operator should fix, and their deduplication.

use std::fmt;
use std::net::SocketAddr;

use tierce_ring::Time;

use super::keys::KeyId;
use crate::limits::{FAULT_RETENTION, MAX_RECENT_FAULTS_OR_ALARMS};
use tierce_ring::NodeId;

/// A misconfiguration or network problem. `Display` gives the cause, the effect and the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFault {
    VersionMismatch {
        source: SocketAddr,
        version: u8,
    },
    /// A ping was sealed with a key that this node does not have.
    UnknownKey {
        source: SocketAddr,
        /// Claimed by the header, and not authenticated.
        node: NodeId,
        key: KeyId,
    },
    /// A ping names a known key, but its authentication tag is wrong.
    AuthenticationFailed {
        source: SocketAddr,
        /// Claimed by the header, and not authenticated.
        node: NodeId,
    },
    /// Another process uses this node's id.
    DuplicateLocalId {
        source: SocketAddr,
    },
    /// Two live processes use the same peer id.
    DuplicatePeerId {
        node: NodeId,
        /// The address of the second process, which is ignored.
        source: SocketAddr,
    },
    /// The sender has the site's key, but is not in the settings.
    UnknownNode {
        node: NodeId,
        source: SocketAddr,
    },
    /// A ping for another node arrived here.
    Misaddressed {
        /// The node that sent the ping, not the one for which it was meant.
        node: NodeId,
    },
    /// The peer lists the networks in a different order.
    CrossedPaths {
        node: NodeId,
        remote_path: usize,
        local_path: usize,
    },
    /// Small datagrams still arrive, but a size that used to work no longer does.
    MtuBlackHole {
        node: NodeId,
        path: usize,
        /// The datagram length in bytes that is being lost.
        size: usize,
    },
}

impl fmt::Display for LinkFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::VersionMismatch { source, version } => write!(
                f,
                "{source} uses version {version} of the membership protocol, and this node version \
                 1; they cannot form a ring; upgrade the older one"
            ),
            Self::UnknownKey { source, node, key } => write!(
                f,
                "{source} (node {node}) uses the site key {key}, which this node does not have; it \
                 cannot join; give all nodes the same key file"
            ),
            Self::AuthenticationFailed { source, node } => write!(
                f,
                "datagrams from {source} claim to be from node {node} but fail authentication; \
                 they are dropped; look for whoever sends them, or for a network that damages \
                 packets"
            ),
            Self::DuplicateLocalId { source } => write!(
                f,
                "{source} has this node's number; its packets are ignored; give each node a number \
                 of its own"
            ),
            Self::DuplicatePeerId { node, source } => write!(
                f,
                "two processes claim to be node {node}; the second one, at {source}, is ignored; \
                 stop one of them, or give it a number of its own"
            ),
            Self::UnknownNode { node, source } => write!(
                f,
                "node {node} at {source} has the site's key and is not in this node's settings; it \
                 does not join; add it here, or stop it there"
            ),
            Self::Misaddressed { node } => write!(
                f,
                "node {node} has this node's address under another node number; they cannot form a \
                 ring; compare numbers and addresses in the settings of both"
            ),
            Self::CrossedPaths { node, remote_path, local_path } => write!(
                f,
                "path {remote_path} of node {node} ends at this node's path {local_path}; it is \
                 not used; list the addresses of all nodes in the same order of networks"
            ),
            Self::MtuBlackHole { node, path, size } => write!(
                f,
                "on path {path} to node {node} datagrams of {size} bytes are lost while small ones \
                 arrive; smaller datagrams are used, which reduces throughput; compare the MTU of \
                 every interface and switch on the way"
            ),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct RecentFaults(Vec<(LinkFault, Time)>);

impl RecentFaults {
    /// Returns true if the fault was not observed within `FAULT_RETENTION`.
    pub(crate) fn record(&mut self, now: Time, fault: &LinkFault) -> bool {
        self.0.retain(|(_, seen_at)| now.duration_since(*seen_at) < FAULT_RETENTION);
        if let Some((_, seen_at)) = self.0.iter_mut().find(|(known, _)| known == fault) {
            *seen_at = now;
            return false;
        }
        if self.0.len() >= MAX_RECENT_FAULTS_OR_ALARMS {
            self.0.remove(0);
        }
        self.0.push((fault.clone(), now));
        true
    }

    pub(crate) fn unexpired(&self, now: Time) -> Vec<LinkFault> {
        let recent = |seen_at: &Time| now.duration_since(*seen_at) < FAULT_RETENTION;
        self.0
            .iter()
            .filter(|(_, seen_at)| recent(seen_at))
            .map(|(fault, _)| fault.clone())
            .collect()
    }
}
