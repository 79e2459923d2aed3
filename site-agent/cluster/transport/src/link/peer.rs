//! The state of one peer: the keys and counters for receiving from it, its network paths, and the
//! choice of the path in use.

use std::net::SocketAddr;

use tierce_ring::Time;

use super::keys::{DatagramDecryptor, KeyId, SiteKey};
use super::pack::Reassembler;
use super::path::{LinkTiming, NetworkPath, PathHealth, ReceivedPing};
use super::replay::ReplayWindow;
use super::wire::{DatagramHeader, Ping};
use crate::limits::{MAX_NETWORK_PATHS, PATH_FAILBACK_DELAY, SAFE_DATAGRAM_BYTES};
use tierce_ring::NodeId;

/// The best state among all paths to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reachability {
    #[default]
    Unreachable,
    /// The peer's datagrams arrive, but the peer does not receive ours.
    ReceiveOnly,
    Bidirectional,
}

impl Reachability {
    /// Returns the state's name as it appears in logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "down",
            Self::ReceiveOnly => "receive-only",
            Self::Bidirectional => "up",
        }
    }
}

/// The state for receiving from one incarnation of a peer. A session starts when that incarnation
/// echoes a recent ping, which proves that its datagrams are not replays.
#[derive(Debug)]
pub(crate) struct DecryptionSession {
    pub(crate) decryptor: DatagramDecryptor,
    pub(crate) replay_window: ReplayWindow,
    /// The highest datagram counter for each path. Pings at or below it are replays.
    pub(crate) last_ping_counter_by_path: [u64; MAX_NETWORK_PATHS],
}

#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) id: NodeId,
    pub(crate) paths: Vec<NetworkPath>,
    pub(crate) decryption_session: Option<DecryptionSession>,
    pub(crate) reassembler: Reassembler,
    /// The site keys that the peer has, as listed in its last ping.
    pub(crate) advertised_key_ids: Vec<KeyId>,
    pub(crate) last_received_ping_key: Option<KeyId>,
    /// The indices of the `paths` on which messages are sent. This is a single path if any is up,
    /// and otherwise all paths that are not down.
    pub(crate) active_paths: Vec<usize>,
    pub(crate) reachability: Reachability,
    /// Counts pings that carry this peer's id but not the incarnation of `decryption_session`.
    /// Several of them suggest that two processes use the same node id.
    pub(crate) pings_from_other_incarnations: u8,
}

impl Peer {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            paths: Vec::new(),
            decryption_session: None,
            reassembler: Reassembler::default(),
            advertised_key_ids: Vec::new(),
            last_received_ping_key: None,
            active_paths: Vec::new(),
            reachability: Reachability::Unreachable,
            pings_from_other_incarnations: 0,
        }
    }

    /// A path whose address has changed loses its health, round-trip time and MTU. The other paths
    /// keep theirs.
    pub(crate) fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        let mut old = std::mem::take(&mut self.paths).into_iter();
        let path = |remote: &SocketAddr| {
            old.next()
                .filter(|path| path.remote == *remote)
                .unwrap_or_else(|| NetworkPath::new(*remote))
        };
        self.paths = addresses.iter().take(MAX_NETWORK_PATHS).map(path).collect();
        self.active_paths.clear();
    }

    pub(crate) fn has_verified_incarnation(&self, incarnation: u64) -> bool {
        self.decryption_session
            .as_ref()
            .is_some_and(|session| session.decryptor.incarnation == incarnation)
    }

    /// `header` belongs to the ping that showed the peer to be live. Datagrams with an earlier
    /// counter are treated as replays.
    pub(crate) fn start_decryption_session(&mut self, keys: &[SiteKey], header: &DatagramHeader) {
        self.end_decryption_session();
        self.decryption_session = Some(DecryptionSession {
            decryptor: DatagramDecryptor::new(keys, header.from, header.incarnation),
            replay_window: ReplayWindow::starting_after(header.datagram_counter),
            last_ping_counter_by_path: [header.datagram_counter; MAX_NETWORK_PATHS],
        });
    }

    pub(crate) fn end_decryption_session(&mut self) {
        self.decryption_session = None;
        self.reassembler = Reassembler::default();
        self.pings_from_other_incarnations = 0;
        self.paths.iter_mut().for_each(NetworkPath::reset_liveness);
    }

    pub(crate) fn handle_ping(
        &mut self,
        now: Time,
        local_incarnation: u64,
        path: usize,
        counter: u64,
        ping: &Ping,
        received: ReceivedPing,
    ) {
        if let Some(session) = &mut self.decryption_session {
            session.last_ping_counter_by_path[path] =
                session.last_ping_counter_by_path[path].max(counter);
        }
        self.advertised_key_ids.clone_from(&ping.known_key_ids);
        self.paths[path].handle_ping(now, local_incarnation, ping, received);
    }

    /// Updates `active_paths`, and returns the peer's reachability. The working path with the
    /// lowest index is preferred, but traffic returns to it only once it has been up for
    /// `PATH_FAILBACK_DELAY`.
    pub(crate) fn select_paths(&mut self, now: Time, timing: &LinkTiming) -> Reachability {
        let conditions: Vec<_> = self.paths.iter().map(|path| path.health(now, timing)).collect();
        for (path, condition) in self.paths.iter_mut().zip(&conditions) {
            let is_up = *condition == PathHealth::Up;
            path.up_since = is_up.then(|| path.up_since.unwrap_or(now));
        }
        let is_up = |path: &usize| conditions[*path] == PathHealth::Up;
        let is_stable = |path: &usize| {
            self.paths[*path].up_since.is_some_and(|since| now >= since + PATH_FAILBACK_DELAY)
        };
        let indices = 0..conditions.len();
        let in_use = match *self.active_paths {
            [path] if path < conditions.len() && is_up(&path) => Some(path),
            _ => None,
        };
        let preferred = match in_use {
            Some(path) => {
                (0..path).find(|better| is_up(better) && is_stable(better)).or(Some(path))
            }
            None => indices.clone().find(is_up),
        };
        self.active_paths = match preferred {
            Some(path) => vec![path],
            // No path is up, but a late one may just be slow. Send on all paths that are not down,
            // because the receiver discards duplicates.
            None => indices.filter(|path| conditions[*path] != PathHealth::Down).collect(),
        };
        if conditions.iter().any(|c| matches!(c, PathHealth::Up | PathHealth::Late)) {
            Reachability::Bidirectional
        } else if conditions.contains(&PathHealth::ReceiveOnly) {
            Reachability::ReceiveOnly
        } else {
            Reachability::Unreachable
        }
    }

    /// The largest datagram that all paths in use carry.
    pub(crate) fn max_datagram_bytes(&self) -> usize {
        let sizes =
            self.active_paths.iter().map(|path| self.paths[*path].mtu_discovery.current_size());
        sizes.min().unwrap_or(SAFE_DATAGRAM_BYTES)
    }

    /// When the peer stops being `Reachability::Bidirectional` if nothing more arrives. `None` if
    /// it is not in that state now.
    pub(crate) fn bidirectional_until(&self, timing: &LinkTiming) -> Option<Time> {
        let expires_at =
            self.paths.iter().filter_map(|path| path.bidirectional_until(timing)).max();
        expires_at.filter(|_| self.reachability == Reachability::Bidirectional)
    }
}
