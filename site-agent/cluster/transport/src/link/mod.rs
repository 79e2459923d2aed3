//! Links between a site's nodes: authenticated, encrypted datagrams on one to eight networks, and
//! knowledge of which nodes reach each other.
//!
//! Corosync notices a lost node only from silence on its ring, after several timeouts. If a single
//! path between two nodes is missing, it cannot say which. Here every node pings every other node
//! on each path, several times a second. A ping says what the sender has heard from the receiver,
//! and how long ago ([`wire::Ping`]). So the ring knows which nodes reach each other in both
//! directions. Pings also provide round-trip times, failover between networks, and each path's MTU.
//!
//! The links also prevent two problems:
//! - *Replays.* A node's messages are accepted only after a ping of the same incarnation has echoed
//!   a recent ping of ours. From then on, each datagram counts once (`replay`).
//! - *Unexplained silence.* There is a [`LinkFault`] for a wrong key, a second node with the same
//!   number, crossed networks, another version, and large packets that vanish.
//!
//! Invariants:
//! - `one-nonce`: no two datagrams are sealed with the same key and counter, even across restarts.
//! - `proved-first`: a datagram that is not authenticated can at most be counted and reported as a
//!   fault.
//! - `read-before-judged` (kept by the driver): the sockets are drained before time advances here.
//!
//! This module does no I/O and reads no clock: see [`Links::step`], [`Links::poll_effect`] and
//! [`Links::poll_deadline`]. A good reading order is `wire`, `keys`, `replay`, `path`, `mtu`,
//! `peer`, and then this file. `pack` can be read separately.

mod fault;
mod keys;
mod mtu;
mod pack;
mod path;
mod peer;
mod receive;
mod replay;
pub mod wire;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use tierce_ring::{NodeId, Recipients, Time};

use crate::limits::SAFE_DATAGRAM_BYTES;
pub use fault::LinkFault;
use fault::RecentFaults;
use keys::{DatagramDecryptor, DatagramEncryptor};
pub use keys::{KeyId, SiteKey};
use pack::DatagramPacker;
use path::ReceivedPing;
pub use path::{LinkTiming, PathHealth};
use peer::Peer;
pub use peer::Reachability;
use wire::{AUTH_TAG_BYTES, HEADER_BYTES, Ping, PingEcho, Stream};

/// All fields except `local_id` may change at run time.
#[derive(Clone, Debug)]
pub struct LinkSettings {
    pub local_id: NodeId,
    /// The other nodes with their addresses, one for each network, in the same order everywhere.
    pub peers: Vec<(NodeId, Vec<SocketAddr>)>,
    /// The site's keys; the last one is used as soon as all nodes that can be reached know it.
    pub keys: Vec<SiteKey>,
    pub timing: LinkTiming,
}

#[derive(Debug)]
pub enum Input<'a> {
    /// A received datagram, which is decrypted in place.
    Datagram {
        /// The index of the local network on which the datagram arrived.
        path: usize,
        source: SocketAddr,
        bytes: &'a mut [u8],
    },
    /// Buffers a message until `Input::Flush`, so that small messages can share a datagram.
    Send { to: &'a Recipients, message: &'a [u8] },
    /// Seals and transmits all buffered messages.
    Flush,
    /// The local interface rejected a datagram with `EMSGSIZE`.
    DatagramTooLarge {
        path: usize,
        remote: SocketAddr,
        /// The datagram's length in bytes.
        size: usize,
    },
    /// The time from `Links::poll_deadline` has been reached.
    Tick,
    /// This node is leaving on purpose. The others need not wait for it to time out.
    Leave,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Transmit(Transmit),
    Message {
        from: NodeId,
        message: Bytes,
    },
    ReachabilityChanged {
        node: NodeId,
        reachability: Reachability,
    },
    /// Emitted only for a fault that was not observed within the last minute.
    FaultDetected(LinkFault),
}

/// A batch of datagrams to one address, laid out for UDP segmentation offload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transmit {
    /// The index of the local socket to send from.
    pub path: usize,
    pub remote: SocketAddr,
    /// The length of every datagram except the last, which may be shorter.
    pub segment_size: usize,
    /// The datagrams, concatenated.
    pub bytes: Bytes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DropCounters {
    /// Datagrams that were malformed, not authentic, or addressed to another node.
    pub invalid: u64,
    /// Datagrams that could be replays, because their sender has not yet proved to be live by
    /// echoing a recent ping.
    pub unverified: u64,
    /// Datagrams that were duplicates, or older than the replay window.
    pub replayed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub node: NodeId,
    pub reachability: Reachability,
    pub paths: Vec<PathStatus>,
    pub key_ids: Vec<KeyId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathStatus {
    pub remote: SocketAddr,
    pub health: PathHealth,
    /// Ring messages are currently sent on this path. Pings use all paths.
    pub in_use: bool,
    /// The smoothed round-trip time. `None` until the first measurement.
    pub round_trip: Option<Duration>,
    /// The largest UDP payload that is sent on this path. It is `SAFE_DATAGRAM_BYTES` until probing
    /// confirms a larger size.
    pub max_datagram_bytes: usize,
}

/// The state machine for the links from this node to all its peers.
#[derive(Debug)]
pub struct Links {
    local_id: NodeId,
    timing: LinkTiming,
    keys: Vec<SiteKey>,
    encryptor: DatagramEncryptor,
    peers: BTreeMap<NodeId, Peer>,
    packer: DatagramPacker,
    effects: VecDeque<Effect>,
    recent_faults: RecentFaults,
    drop_counters: DropCounters,
    next_ping_at: Time,
    /// Counts the pings from senders that have not yet proved to be live. Those beyond
    /// `MAX_UNVERIFIED_PINGS_PER_INTERVAL` are dropped.
    unverified_pings_this_interval: u16,
    /// The key that encrypts outgoing messages: the newest one that all reachable peers have, or
    /// the newest local key if they have none in common.
    active_key: KeyId,
    /// The largest datagram that the paths to all reachable peers carry.
    max_multicast_datagram_bytes: usize,
}

impl Links {
    /// `incarnation` must be 64 fresh random bits, because the uniqueness of nonces depends on it.
    pub fn new(settings: &LinkSettings, incarnation: u64, now: Time) -> Self {
        let mut links = Self {
            local_id: settings.local_id,
            timing: settings.timing,
            keys: Vec::new(),
            encryptor: DatagramEncryptor::new(settings.local_id, incarnation),
            peers: BTreeMap::new(),
            packer: DatagramPacker::default(),
            effects: VecDeque::new(),
            recent_faults: RecentFaults::default(),
            drop_counters: DropCounters::default(),
            next_ping_at: now,
            unverified_pings_this_interval: 0,
            active_key: KeyId(0),
            max_multicast_datagram_bytes: SAFE_DATAGRAM_BYTES,
        };
        links.reconfigure(now, settings);
        links
    }

    /// Applies new settings without interrupting the traffic to peers whose id and addresses are
    /// unchanged.
    pub fn reconfigure(&mut self, now: Time, settings: &LinkSettings) {
        self.timing = settings.timing;
        self.keys.clone_from(&settings.keys);
        self.encryptor.set_keys(&self.keys);
        let listed = |node: &NodeId| settings.peers.iter().any(|(id, _)| id == node);
        self.peers.retain(|node, _| listed(node));
        for (node, addresses) in &settings.peers {
            let peer = self.peers.entry(*node).or_insert_with(|| Peer::new(*node));
            peer.set_addresses(addresses);
            if let Some(session) = &mut peer.decryption_session {
                session.decryptor =
                    DatagramDecryptor::new(&self.keys, *node, session.decryptor.incarnation);
            }
        }
        self.next_ping_at = now;
        self.reselect_paths_and_key(now);
    }

    /// Processes one input. Afterwards the caller must drain `poll_effect`.
    pub fn step(&mut self, now: Time, input: Input<'_>) {
        match input {
            Input::Datagram { path, source, bytes } => {
                self.handle_datagram(now, path, source, bytes);
            }
            Input::Send { to, message } => self.queue_outgoing_message(to, message),
            Input::Flush => {
                self.send_pings_if_almost_due(now);
                self.flush_queued_messages();
            }
            Input::DatagramTooLarge { path, remote, size } => {
                self.handle_datagram_too_large(now, path, remote, size);
            }
            Input::Tick => self.tick(now),
            Input::Leave => self.ping_all_paths(now, true),
        }
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The latest time for the next `Input::Tick`.
    pub fn poll_deadline(&self) -> Time {
        let expires_at =
            self.peers.values().filter_map(|peer| peer.bidirectional_until(&self.timing)).min();
        expires_at.map_or(self.next_ping_at, |expires_at| expires_at.min(self.next_ping_at))
    }

    pub fn peer_statuses(&self, now: Time) -> Vec<PeerStatus> {
        self.peers.values().map(|peer| peer.status(now, &self.timing)).collect()
    }

    /// Returns the faults observed within the last minute.
    pub fn recent_faults(&self, now: Time) -> Vec<LinkFault> {
        self.recent_faults.unexpired(now)
    }

    /// Totals since the links were created.
    pub fn drop_counters(&self) -> DropCounters {
        self.drop_counters
    }

    pub fn active_key(&self) -> KeyId {
        self.active_key
    }

    fn queue_outgoing_message(&mut self, to: &Recipients, message: &[u8]) {
        let max_datagram = match to {
            Recipients::Many(_) => self.max_multicast_datagram_bytes,
            Recipients::One(node) => {
                self.peers.get(node).map_or(SAFE_DATAGRAM_BYTES, Peer::max_datagram_bytes)
            }
        };
        self.packer.push_message(
            to,
            message,
            max_datagram,
            &mut message_seal_fn(&mut self.encryptor, self.active_key),
        );
    }

    fn flush_queued_messages(&mut self) {
        self.packer.seal_open_datagram(&mut message_seal_fn(&mut self.encryptor, self.active_key));
        while let Some(batch) = self.packer.pop_batch() {
            let bytes = Bytes::from(batch.bytes);
            let nodes = match &batch.to {
                Recipients::One(node) => std::slice::from_ref(node),
                Recipients::Many(nodes) => nodes,
            };
            for node in nodes {
                let Some(peer) = self.peers.get_mut(node) else { continue };
                for path in &peer.active_paths {
                    peer.paths[*path].mtu_discovery.record_datagram_sent(batch.segment_size);
                    let (remote, bytes) = (peer.paths[*path].remote, bytes.clone());
                    let transmit =
                        Transmit { path: *path, remote, segment_size: batch.segment_size, bytes };
                    self.effects.push_back(Effect::Transmit(transmit));
                }
            }
        }
    }

    fn tick(&mut self, now: Time) {
        if now >= self.next_ping_at {
            self.send_periodic_pings(now);
        }
        self.reselect_paths_and_key(now);
    }

    /// Called when messages are about to be sent. Sending the periodic pings along with them saves
    /// both nodes a wake-up. This works in an idle ring too, because its token passes slightly more
    /// often than pings are due.
    fn send_pings_if_almost_due(&mut self, now: Time) {
        if now + self.timing.ping_interval / 4 >= self.next_ping_at {
            self.send_periodic_pings(now);
        }
    }

    fn send_periodic_pings(&mut self, now: Time) {
        // Schedule from `now`, so that a process pause does not cause a burst of pings.
        self.next_ping_at = now + self.timing.ping_interval;
        self.unverified_pings_this_interval = 0;
        self.ping_all_paths(now, false);
    }

    fn ping_all_paths(&mut self, now: Time, leaving: bool) {
        let mut faults = Vec::new();
        for peer in self.peers.values_mut() {
            for path in 0..peer.paths.len() {
                let health = peer.paths[path].health(now, &self.timing);
                let up = health == PathHealth::Up;
                peer.paths[path].ping_replies_this_interval = 0;
                let mut params = PingParams {
                    path_index: path,
                    echo_override: None,
                    pad_to_bytes: 0,
                    is_leaving: leaving,
                };
                // Send two pings on a path whose replies are overdue, so that a few consecutive
                // losses do not get the path declared down.
                for _ in 0..if health == PathHealth::Late { 2 } else { 1 } {
                    let encryptor = (&mut self.encryptor, &self.keys[..], self.active_key);
                    self.effects.extend(peer.build_ping(now, encryptor, params));
                }
                let next = peer.paths[path].next_ping_seq();
                let mtu::MtuPollResult { probe_size, black_hole_size } = if up {
                    peer.paths[path].mtu_discovery.poll_probe(now, next)
                } else {
                    mtu::MtuPollResult::default()
                };
                let (node, path) = (peer.id, path);
                faults.extend(black_hole_size.map(|size| LinkFault::MtuBlackHole {
                    node,
                    path,
                    size,
                }));
                if let Some(size) = probe_size.filter(|_| !leaving) {
                    params.pad_to_bytes = size;
                    let encryptor = (&mut self.encryptor, &self.keys[..], self.active_key);
                    self.effects.extend(peer.build_ping(now, encryptor, params));
                }
            }
        }
        for fault in faults {
            self.report_fault(now, fault);
        }
    }

    fn handle_datagram_too_large(
        &mut self,
        now: Time,
        path: usize,
        remote: SocketAddr,
        size: usize,
    ) {
        let is_addressee =
            |peer: &&mut Peer| peer.paths.get(path).is_some_and(|p| p.remote == remote);
        if let Some(peer) = self.peers.values_mut().find(is_addressee)
            && size <= peer.paths[path].mtu_discovery.current_size()
        {
            peer.paths[path].mtu_discovery.reset_to_safe_size();
            self.reselect_paths_and_key(now);
        }
    }

    fn report_fault(&mut self, now: Time, fault: LinkFault) {
        if self.recent_faults.record(now, &fault) {
            self.effects.push_back(Effect::FaultDetected(fault));
        }
    }

    /// Recomputes the active paths, reachability, the active key and the multicast datagram size.
    fn reselect_paths_and_key(&mut self, now: Time) {
        for peer in self.peers.values_mut() {
            let reachability = peer.select_paths(now, &self.timing);
            if std::mem::replace(&mut peer.reachability, reachability) != reachability {
                self.effects.push_back(Effect::ReachabilityChanged { node: peer.id, reachability });
            }
        }
        let reachable =
            || self.peers.values().filter(|peer| peer.reachability == Reachability::Bidirectional);
        let known =
            |key: &&SiteKey| reachable().all(|peer| peer.advertised_key_ids.contains(&key.id()));
        let newest = self.keys.iter().rev().find(known).or(self.keys.last());
        self.active_key = newest.map_or(KeyId(0), SiteKey::id);
        self.max_multicast_datagram_bytes =
            reachable().map(Peer::max_datagram_bytes).min().unwrap_or(SAFE_DATAGRAM_BYTES);
    }
}

fn message_seal_fn(encryptor: &mut DatagramEncryptor, key: KeyId) -> impl pack::SealFn {
    move |to: &Recipients, bytes: &mut Vec<u8>, start| {
        let to = match to {
            Recipients::One(node) => Some(*node),
            Recipients::Many(_) => None,
        };
        encryptor.seal(key, Stream::Messages, to, bytes, start)
    }
}

#[derive(Clone, Copy, Debug)]
struct PingOrigin {
    local_path: usize,
    source: SocketAddr,
    /// The path index in the ping's header. It differs from `local_path` if the two nodes list
    /// their networks in different orders.
    sender_path: usize,
}

#[derive(Clone, Copy, Debug)]
struct PingParams {
    path_index: usize,
    /// A ping to echo although its sender has not yet proved to be live. If `None`, the last ping
    /// accepted on the path is echoed.
    echo_override: Option<ReceivedPing>,
    /// The ping is padded to this length, for MTU probing.
    pad_to_bytes: usize,
    is_leaving: bool,
}

impl Peer {
    fn build_ping(
        &mut self,
        now: Time,
        (encryptor, keys, newest): (&mut DatagramEncryptor, &[SiteKey], KeyId),
        params: PingParams,
    ) -> Option<Effect> {
        let path_state = &mut self.paths[params.path_index];
        let number = path_state.record_ping_sent(now);
        let received = params.echo_override.or(path_state.last_received_ping);
        let echo = received.map_or(PingEcho::default(), |received| PingEcho {
            incarnation: received.incarnation,
            seq: received.seq,
            echo_delay_us: u32::try_from(now.duration_since(received.received_at).as_micros())
                .unwrap_or(u32::MAX),
            last_mtu_probe_seq: received.last_mtu_probe_seq,
        });
        let remote = path_state.remote;
        // Use the active key if the peer has it, or else the key that the peer last used. If
        // neither applies, try each local key in turn.
        let peer_key =
            self.last_received_ping_key.filter(|key| keys.iter().any(|ours| ours.id() == *key));
        let next_key = || keys.get(number as usize % keys.len().max(1)).map(SiteKey::id);
        let key = if self.advertised_key_ids.contains(&newest) {
            newest
        } else {
            peer_key.or_else(next_key)?
        };
        let has_session =
            received.is_some_and(|received| self.has_verified_incarnation(received.incarnation));
        let keys = keys.iter().map(SiteKey::id).collect();
        let mut bytes = vec![0; HEADER_BYTES];
        Ping {
            seq: number,
            accepts_messages: has_session,
            is_leaving: params.is_leaving,
            echo,
            known_key_ids: keys,
        }
        .encode(&mut bytes);
        if bytes.len() + AUTH_TAG_BYTES < params.pad_to_bytes {
            bytes.resize(params.pad_to_bytes - AUTH_TAG_BYTES, 0);
        }
        let stream = Stream::Pings(params.path_index as u8);
        encryptor.seal(key, stream, Some(self.id), &mut bytes, 0).then(|| {
            let (segment_size, bytes) = (bytes.len(), Bytes::from(bytes));
            Effect::Transmit(Transmit { path: params.path_index, remote, segment_size, bytes })
        })
    }

    fn status(&self, now: Time, timing: &LinkTiming) -> PeerStatus {
        let path = |(n, path): (usize, &path::NetworkPath)| PathStatus {
            remote: path.remote,
            health: path.health(now, timing),
            in_use: self.active_paths.contains(&n),
            round_trip: path.smoothed_rtt,
            max_datagram_bytes: path.mtu_discovery.current_size(),
        };
        let paths = self.paths.iter().enumerate().map(path).collect();
        PeerStatus {
            node: self.id,
            reachability: self.reachability,
            paths,
            key_ids: self.advertised_key_ids.clone(),
        }
    }
}
