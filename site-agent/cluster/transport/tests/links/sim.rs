//! A simulated network of `Links` on virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use tierce_ring::{NodeId, Recipients, Time};
use tierce_transport::SiteKey;
use tierce_transport::link::{
    Effect, Input, LinkFault, LinkSettings, LinkTiming, Links, Reachability,
};

const ONE_WAY_LATENCY: Duration = Duration::from_micros(100);

#[derive(Clone, Debug)]
pub(crate) struct InFlightDatagram {
    pub(crate) arrives_at: Time,
    pub(crate) from: u32,
    pub(crate) to: u32,
    pub(crate) path: usize,
    pub(crate) bytes: Vec<u8>,
}

/// Returns false to drop the datagram.
pub(crate) type DeliveryFilter = Box<dyn FnMut(&InFlightDatagram) -> bool>;

pub(crate) struct SimNode {
    pub(crate) links: Links,
    pub(crate) settings: LinkSettings,
    pub(crate) received_messages: Vec<(u32, Vec<u8>)>,
    pub(crate) reachability_changes: Vec<(Time, u32, Reachability)>,
    pub(crate) faults: Vec<LinkFault>,
}

pub(crate) struct SimNetwork {
    pub(crate) now: Time,
    pub(crate) nodes: BTreeMap<u32, SimNode>,
    pub(crate) delivery_filter: DeliveryFilter,
    /// While `Some`, records every delivered datagram for later replay.
    pub(crate) captured_datagrams: Option<Vec<InFlightDatagram>>,
    in_flight: VecDeque<InFlightDatagram>,
    last_incarnation: u64,
}

pub(crate) fn test_key(n: u8) -> SiteKey {
    SiteKey::new(&[n; 32]).expect("long enough")
}

pub(crate) fn node_address(node: u32, path: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, path as u8, node as u8], 5_411))
}

impl SimNetwork {
    /// Node ids start at 1. All nodes share one key, and use a token timeout of 600 ms.
    pub(crate) fn new(nodes: u32, paths: usize) -> Self {
        let mut net = Self {
            now: Time::from_nanos(1_000_000_000),
            nodes: BTreeMap::new(),
            delivery_filter: Box::new(|_| true),
            captured_datagrams: None,
            in_flight: VecDeque::new(),
            last_incarnation: 0,
        };
        for local_id in 1..=nodes {
            let others = (1..=nodes).filter(|n| *n != local_id);
            let addresses = |n| (0..paths).map(|path| node_address(n, path)).collect();
            let settings = LinkSettings {
                local_id: NodeId(local_id),
                peers: others.map(|n| (NodeId(n), addresses(n))).collect(),
                keys: vec![test_key(1)],
                timing: LinkTiming::from_token_timeout(Duration::from_millis(600)),
            };
            net.start_node(local_id, settings);
        }
        net
    }

    /// Starts `node` with a new incarnation. If it is already running, its state is discarded.
    pub(crate) fn start_node(&mut self, node: u32, settings: LinkSettings) {
        self.last_incarnation += 1;
        let links = Links::new(&settings, self.last_incarnation, self.now);
        let (received, reach, faults) = (Vec::new(), Vec::new(), Vec::new());
        self.nodes.insert(
            node,
            SimNode {
                links,
                settings,
                received_messages: received,
                reachability_changes: reach,
                faults,
            },
        );
    }

    pub(crate) fn restart_node(&mut self, node: u32) {
        let settings = self.nodes[&node].settings.clone();
        self.start_node(node, settings);
    }

    pub(crate) fn node_mut(&mut self, node: u32) -> &mut SimNode {
        self.nodes.get_mut(&node).expect("a node")
    }

    pub(crate) fn reconfigure(&mut self, node: u32, change: impl FnOnce(&mut LinkSettings)) {
        let now = self.now;
        let node = self.node_mut(node);
        change(&mut node.settings);
        node.links.reconfigure(now, &node.settings);
    }

    pub(crate) fn send_message(&mut self, from: u32, to: &[u32], message: &[u8]) {
        let to = match to {
            [one] => Recipients::One(NodeId(*one)),
            all => Recipients::Many(all.iter().copied().map(NodeId).collect()),
        };
        let now = self.now;
        let links = &mut self.node_mut(from).links;
        links.step(now, Input::Send { to: &to, message });
        links.step(now, Input::Flush);
        self.drain_effects();
    }

    /// Bypasses the filter and the latency, so tests can inject forged datagrams.
    pub(crate) fn deliver_immediately(&mut self, mut datagram: InFlightDatagram) {
        let (now, source) = (self.now, node_address(datagram.from, datagram.path));
        if let Some(node) = self.nodes.get_mut(&datagram.to) {
            let input = Input::Datagram { path: datagram.path, source, bytes: &mut datagram.bytes };
            node.links.step(now, input);
        }
        self.drain_effects();
    }

    fn drain_effects(&mut self) {
        for (id, node) in &mut self.nodes {
            while let Some(effect) = node.links.poll_effect() {
                match effect {
                    Effect::Transmit(transmit) => {
                        let SocketAddr::V4(remote) = transmit.remote else {
                            panic!("{}", transmit.remote)
                        };
                        let [_, _, path, to] = remote.ip().octets().map(u32::from);
                        for bytes in transmit.bytes.chunks(transmit.segment_size) {
                            let (arrives_at, bytes) = (self.now + ONE_WAY_LATENCY, bytes.to_vec());
                            let datagram = InFlightDatagram {
                                arrives_at,
                                from: *id,
                                to,
                                path: path as usize,
                                bytes,
                            };
                            self.in_flight.push_back(datagram);
                        }
                    }
                    Effect::Message { from, message } => {
                        node.received_messages.push((from.0, message.to_vec()));
                    }
                    Effect::ReachabilityChanged { node: peer, reachability: reach } => {
                        node.reachability_changes.push((self.now, peer.0, reach));
                    }
                    Effect::FaultDetected(fault) => node.faults.push(fault),
                }
            }
        }
    }

    pub(crate) fn run_for_ms(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        loop {
            self.drain_effects();
            let timer = self.nodes.values().map(|n| n.links.poll_deadline()).min();
            let timer = timer.unwrap_or(end).max(self.now);
            let next =
                self.in_flight.front().map_or(timer, |datagram| datagram.arrives_at.min(timer));
            if next > end {
                self.now = end;
                return;
            }
            self.now = next;
            // Like the real driver, deliver datagrams before firing timers.
            if let Some(datagram) =
                self.in_flight.pop_front_if(|datagram| datagram.arrives_at <= next)
            {
                if (self.delivery_filter)(&datagram) {
                    self.captured_datagrams
                        .iter_mut()
                        .for_each(|captured| captured.push(datagram.clone()));
                    self.deliver_immediately(datagram);
                }
            } else {
                for node in self.nodes.values_mut() {
                    if node.links.poll_deadline() <= next {
                        node.links.step(next, Input::Tick);
                    }
                }
            }
        }
    }

    pub(crate) fn reachability(&self, node: u32, peer_id: u32) -> Reachability {
        let statuses = self.nodes[&node].links.peer_statuses(self.now);
        statuses
            .iter()
            .find(|peer| peer.node == NodeId(peer_id))
            .map_or(Reachability::Unreachable, |peer| peer.reachability)
    }
}
