//! The announce-only speaker of one link: hellos, neighbours and our LSAs.
//!
//! The caller says which prefixes to announce, and with which ticket term. The speaker brings the
//! area to that state, and restores it after lost neighbours and restarts. It computes no routes
//! and stores no LSAs of others. So a faulty area cannot harm the host through it, or fill its
//! memory.
//!
//! Drive it with [`Speaker::step`], [`Speaker::poll_effect`] and [`Speaker::poll_deadline`]. Each
//! step handles one input (`receive.rs` handles packets), and then reconciles the designated
//! router, the adjacencies and the LSAs to flood.
//!
//! The speaker originates LSAs only when it is *attached*, which means that it has a full adjacency
//! with the designated router or with a point-to-point neighbour. A router-LSA sent earlier would
//! lack the link to that neighbour, and routers would drop the corrected LSA if it followed within
//! a second. By waiting, the speaker needs to send each LSA only once.
//!
//! A prefix keeps its newest term even after it is withdrawn. So a late command from an older grant
//! cannot announce it again.

mod receive;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Instant;

use ipnet::Ipv4Net;

use crate::anomaly::{Anomaly, TopologyFault, TopologyState};
use crate::config::{AnnounceMethod, NetworkKind, OspfConfig};
use crate::database::{FloodState, LsaDatabase};
use crate::error::OspfError;
use crate::limits::{
    ANOMALY_LIFETIME, MAX_ANOMALIES, MAX_NEIGHBOURS, MAX_PREFIXES, MIN_EARLY_HELLO_GAP,
    SHUTDOWN_TIMEOUT,
};
use crate::metric::{Metric, OspfTerm};
use crate::neighbour::{LocalRouterParams, Neighbour, NeighbourState};
use crate::wire::lsa::{self, Lsa, LsaKey, ROUTER_FLAG_EXTERNAL, ROUTER_FLAG_HOST, RouterLink};
use crate::wire::{ALL_D_ROUTERS, ALL_SPF_ROUTERS, Hello, PacketBody, max_body_len};

#[derive(Debug, Clone, Copy)]
pub enum Input<'a> {
    /// Also reports a new MTU or mask. The neighbours are kept.
    LinkUp(LinkInfo),
    LinkDown,
    /// `octets` excludes the IP header.
    Received {
        from: Ipv4Addr,
        octets: &'a [u8],
    },
    /// Announce a prefix; `metric` comes from [`OspfConfig::metric_for_term`] for this term.
    Announce {
        prefix: Ipv4Net,
        term: OspfTerm,
        metric: Metric,
    },
    Withdraw {
        prefix: Ipv4Net,
    },
    /// Flushes all LSAs and ends the adjacencies; see `Speaker::has_stopped`.
    Shutdown,
    /// A deadline may have passed.
    Tick,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkInfo {
    /// Our address and the link's mask.
    pub address: Ipv4Net,
    /// In bytes, including the IP header.
    pub mtu: u16,
}

/// The driver must apply effects in the order in which they are polled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    Send {
        /// A neighbour's address or a multicast group.
        to: Ipv4Addr,
        /// The packet, without IP header.
        octets: Vec<u8>,
    },
    NeighbourLost {
        /// The router id, not the address.
        neighbour: Ipv4Addr,
        reason: LossReason,
    },
    Anomaly(Anomaly),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossReason {
    DeadIntervalExpired,
    /// The neighbour's hellos no longer list this host, for example after a restart.
    OneWay,
    LinkDown,
}

impl fmt::Display for LossReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DeadIntervalExpired => "silent for the dead interval",
            Self::OneWay => "it no longer receives this host's hellos, or has restarted",
            Self::LinkDown => "this host's link is down",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InterfaceState {
    Down,
    /// The link is up, but no neighbour floods our LSAs yet. On a link with several routers, they
    /// may still be waiting a dead interval before they elect a designated router.
    Waiting,
    /// A Full neighbour floods our LSAs into the area.
    Attached,
}

impl InterfaceState {
    /// Returns the state's name as it appears in logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Waiting => "waiting",
            Self::Attached => "attached",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnnouncementStatus {
    pub term: OspfTerm,
    pub metric: Metric,
    pub flood_state: FloodState,
    /// Set while the LSA is delayed because its previous change was too recent.
    pub flood_delayed_until: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NeighbourStatus {
    pub address: Ipv4Addr,
    pub state: NeighbourState,
    pub state_since: Instant,
    pub is_designated_router: bool,
}

#[derive(Debug, Clone, Copy)]
struct PrefixState {
    /// Kept after a withdrawal, so that an older term cannot announce the prefix again.
    newest_term: OspfTerm,
    /// `None` after withdrawal.
    metric: Option<Metric>,
}

/// Interface addresses of the designated router and its backup.
#[derive(Debug, Clone, Copy, Default)]
struct DesignatedRouters {
    dr: Option<Ipv4Addr>,
    bdr: Option<Ipv4Addr>,
}

#[derive(Debug)]
pub struct Speaker {
    config: OspfConfig,
    started_at: Instant,
    sequence_seed: u32,
    link: Option<LinkInfo>,
    neighbours: BTreeMap<Ipv4Addr, Neighbour>,
    designated_routers: DesignatedRouters,
    /// The result of `find_topology_fault`, and since when there is one.
    topology_fault: Option<(TopologyFault, Instant)>,
    database: LsaDatabase,
    prefix_states: BTreeMap<Ipv4Net, PrefixState>,
    /// Announcements that wait until another prefix gives up their LSA id.
    blocked_prefixes: BTreeMap<Ipv4Net, (OspfTerm, Metric)>,
    anomalies: Vec<Anomaly>,
    /// When the anomalies of each sender are dropped, unless it causes another one.
    anomaly_expiries: BTreeMap<Ipv4Addr, Instant>,
    next_hello_at: Option<Instant>,
    last_hello_at: Option<Instant>,
    shutdown_deadline: Option<Instant>,
    has_stopped: bool,
    effects: VecDeque<Effect>,
}

impl Speaker {
    /// A speaker without a link; see [`Input::LinkUp`]. `epoch` seeds the sequence numbers of
    /// packets and LSAs, and is used for nothing else. It must be greater than in any earlier run.
    /// The seconds since 1970 will do.
    ///
    /// # Errors
    ///
    /// Returns `OspfError::InvalidConfig` if `config` fails validation.
    pub fn new(config: OspfConfig, now: Instant, epoch: u32) -> Result<Self, OspfError> {
        config.validate()?;
        Ok(Self {
            database: LsaDatabase::new(config.min_ls_interval, epoch),
            config,
            started_at: now,
            sequence_seed: epoch,
            link: None,
            neighbours: BTreeMap::new(),
            designated_routers: DesignatedRouters::default(),
            topology_fault: None,
            prefix_states: BTreeMap::new(),
            blocked_prefixes: BTreeMap::new(),
            anomalies: Vec::new(),
            anomaly_expiries: BTreeMap::new(),
            next_hello_at: None,
            last_hello_at: None,
            shutdown_deadline: None,
            has_stopped: false,
            effects: VecDeque::new(),
        })
    }

    /// Handles `input` and all expired timers. Drain `poll_effect` afterwards.
    pub fn step(&mut self, now: Instant, input: Input<'_>) {
        match input {
            Input::LinkUp(link) => {
                self.link = Some(link);
                self.next_hello_at = Some(now);
            }
            Input::LinkDown => {
                self.link = None;
                self.next_hello_at = None;
                for (neighbour, _) in std::mem::take(&mut self.neighbours) {
                    self.effects.push_back(Effect::NeighbourLost {
                        neighbour,
                        reason: LossReason::LinkDown,
                    });
                }
            }
            Input::Received { from, octets } => self.handle_packet(now, from, octets),
            Input::Announce { prefix, term, metric } if self.shutdown_deadline.is_none() => {
                self.announce(prefix, term, metric);
            }
            Input::Withdraw { prefix } => self.withdraw(prefix),
            Input::Shutdown => {
                self.blocked_prefixes.clear();
                self.database.withdraw_all();
                self.shutdown_deadline.get_or_insert(now + SHUTDOWN_TIMEOUT);
            }
            Input::Announce { .. } | Input::Tick => {}
        }
        self.handle_timers(now);
        self.expire_anomalies(now);
        self.reconcile_adjacencies_and_lsas(now);
        let since = self.topology_fault.map_or(now, |(_, since)| since);
        self.topology_fault = self.find_topology_fault().map(|fault| (fault, since));
    }

    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Input::Tick`] is due next.
    pub fn poll_deadline(&self) -> Option<Instant> {
        if self.has_stopped || self.link.is_none() {
            return None;
        }
        let neighbours = self.neighbours.values().map(Neighbour::next_deadline);
        let timers = [
            self.next_hello_at,
            self.shutdown_deadline,
            self.database.next_deadline(self.is_attached()),
        ];
        timers.into_iter().flatten().chain(neighbours).min()
    }

    /// Becomes true after `Input::Shutdown`, once all LSAs are flushed, no neighbour is left to
    /// flood them, or `SHUTDOWN_TIMEOUT` has passed.
    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    pub fn interface_state(&self) -> InterfaceState {
        match self.link {
            None => InterfaceState::Down,
            Some(_) if self.is_attached() => InterfaceState::Attached,
            Some(_) => InterfaceState::Waiting,
        }
    }

    /// Keyed by router id.
    pub fn neighbours(&self) -> BTreeMap<Ipv4Addr, NeighbourStatus> {
        let status = |n: &Neighbour| NeighbourStatus {
            address: n.address,
            state: n.state,
            state_since: n.state_since,
            is_designated_router: self.designated_routers.dr == Some(n.address),
        };
        self.neighbours.iter().map(|(id, neighbour)| (*id, status(neighbour))).collect()
    }

    pub fn topology(&self) -> TopologyState {
        let Some((fault, since)) = self.topology_fault else { return TopologyState::Consistent };
        if self.last_hello_at.is_some_and(|at| at >= since + 2 * self.config.hello_interval) {
            TopologyState::Faulty(fault)
        } else {
            TopologyState::Converging
        }
    }

    fn find_topology_fault(&self) -> Option<TopologyFault> {
        let full = || self.neighbours.values().filter(|n| n.state == NeighbourState::Full);
        let mismatch = TopologyFault::NetworkTypeMismatch { router: full().next()?.address };
        // Only the hellos of a broadcast link name a designated router.
        let mut named = full().map(|n| n.dr).filter(|dr| !dr.is_unspecified());
        match self.config.network_kind {
            NetworkKind::PointToPoint => (named.count() == full().count()).then_some(mismatch),
            NetworkKind::Broadcast if full().any(|n| full().any(|dr| dr.address == n.dr)) => None,
            NetworkKind::Broadcast => Some(
                named
                    .next()
                    .map_or(mismatch, |router| TopologyFault::DesignatedRouterLost { router }),
            ),
        }
    }

    /// Omits withdrawn prefixes.
    pub fn announcements(&self) -> BTreeMap<Ipv4Net, AnnouncementStatus> {
        let announced = |(prefix, route): (&Ipv4Net, &PrefixState)| {
            let key = match self.config.announce_method {
                AnnounceMethod::External { .. } => self.external_lsa_key(*prefix),
                AnnounceMethod::StubLink { .. } => self.router_lsa_key(),
            };
            let flood_state = self.database.flood_state(&key).unwrap_or(FloodState::Waiting);
            let queued = flood_state == FloodState::Waiting && self.is_attached();
            let due = self.database.next_flood_at(&key).filter(|_| queued);
            Some((
                *prefix,
                AnnouncementStatus {
                    term: route.newest_term,
                    metric: route.metric?,
                    flood_state,
                    flood_delayed_until: due,
                },
            ))
        };
        self.prefix_states.iter().filter_map(announced).collect()
    }

    pub(crate) fn set_auth_keys(&mut self, keys: Vec<crate::OspfAuthKey>) {
        self.config.auth_keys = keys;
    }

    pub fn anomalies(&self) -> &[Anomaly] {
        &self.anomalies
    }

    fn announce(&mut self, prefix: Ipv4Net, term: OspfTerm, metric: Metric) {
        let known = self.prefix_states.get(&prefix).map(|route| route.newest_term);
        if let Some(known) = known.filter(|known| *known > term) {
            return self.report_anomaly(Anomaly::StaleTerm {
                prefix,
                requested_term: term,
                newest_term: known,
            });
        }
        if known.is_none() && self.prefix_states.len() >= MAX_PREFIXES {
            return self.report_anomaly(Anomaly::TooManyPrefixes { prefix });
        }
        if let AnnounceMethod::External { tag } = self.config.announce_method {
            let shares_lsa_id = |(other, route): (&Ipv4Net, &PrefixState)| {
                route.metric.is_some()
                    && *other != prefix
                    && lsa::external_id(*other) == lsa::external_id(prefix)
            };
            if let Some((other, _)) = self.prefix_states.iter().find(|route| shares_lsa_id(*route))
            {
                if self.blocked_prefixes.get(&prefix).is_none_or(|(newest, _)| *newest <= term) {
                    self.blocked_prefixes.insert(prefix, (term, metric));
                }
                return self
                    .report_anomaly(Anomaly::LsaIdConflict { prefix, conflicting_prefix: *other });
            }
            let body = lsa::encode_external_body(prefix, metric, tag);
            self.database.set_desired_content(
                self.external_lsa_key(prefix),
                self.config.area_option_bits(),
                body,
            );
        }
        self.anomalies.retain(|anomaly| anomaly.prefix() != Some(prefix));
        self.prefix_states.insert(prefix, PrefixState { newest_term: term, metric: Some(metric) });
    }

    fn withdraw(&mut self, prefix: Ipv4Net) {
        self.blocked_prefixes.remove(&prefix);
        self.anomalies.retain(|anomaly| anomaly.prefix() != Some(prefix));
        let metric = self.prefix_states.get_mut(&prefix).and_then(|route| route.metric.take());
        if metric.is_some()
            && matches!(self.config.announce_method, AnnounceMethod::External { .. })
        {
            self.database.withdraw(&self.external_lsa_key(prefix));
            for (blocked, (term, metric)) in std::mem::take(&mut self.blocked_prefixes) {
                self.announce(blocked, term, metric);
            }
        }
    }

    fn external_lsa_key(&self, prefix: Ipv4Net) -> LsaKey {
        LsaKey {
            ls_type: lsa::LS_TYPE_AS_EXTERNAL,
            link_state_id: lsa::external_id(prefix),
            advertising_router: self.config.router_id,
        }
    }

    fn router_lsa_key(&self) -> LsaKey {
        let id = self.config.router_id;
        LsaKey { ls_type: lsa::LS_TYPE_ROUTER, link_state_id: id, advertising_router: id }
    }

    fn expire_anomalies(&mut self, now: Instant) {
        let previous = std::mem::take(&mut self.anomaly_expiries);
        self.anomalies.retain(|anomaly| match anomaly.sender() {
            Some(sender) => {
                let expiry = previous.get(&sender).copied().unwrap_or(now + ANOMALY_LIFETIME);
                self.anomaly_expiries.insert(sender, expiry);
                now < expiry
            }
            None if *anomaly == Anomaly::TooManyNeighbours => {
                self.neighbours.len() >= MAX_NEIGHBOURS
            }
            None => true,
        });
    }

    fn report_anomaly(&mut self, anomaly: Anomaly) {
        if let Some(sender) = anomaly.sender() {
            self.anomaly_expiries.remove(&sender); // `expire_anomalies` starts a new lifetime
        }
        if self.anomalies.contains(&anomaly) {
            return;
        }
        self.anomalies.retain(|known| !anomaly.supersedes(known));
        if self.anomalies.len() < MAX_ANOMALIES {
            self.anomalies.push(anomaly.clone());
            self.effects.push_back(Effect::Anomaly(anomaly));
        }
    }

    fn handle_timers(&mut self, now: Instant) {
        let Some(link) = self.link else { return };
        let is_dead = |_: &Ipv4Addr, neighbour: &mut Neighbour| now >= neighbour.dead_at;
        for (neighbour, _) in self.neighbours.extract_if(.., is_dead) {
            self.effects.push_back(Effect::NeighbourLost {
                neighbour,
                reason: LossReason::DeadIntervalExpired,
            });
        }
        let local = self.local_params(link);
        let retransmit = |n: &mut Neighbour| Some((n.address, n.poll_retransmission(now, local)?));
        let retransmissions: Vec<_> = self.neighbours.values_mut().filter_map(retransmit).collect();
        for (address, body) in retransmissions {
            self.queue_packet(now, self.neighbour_destination(address), &body);
        }
        for (neighbour, lsas) in self.database.poll_retransmissions(now) {
            if let Some(address) = self.neighbours.get(&neighbour).map(|n| n.address) {
                self.send_lsas(now, link, self.neighbour_destination(address), &lsas);
            }
        }
        if self.next_hello_at.is_some_and(|at| now >= at) && !self.has_stopped {
            self.send_hello(now, link);
        }
    }

    fn send_hello(&mut self, now: Instant, link: LinkInfo) {
        let entries = self.neighbours.values_mut().filter_map(Neighbour::poll_hello_entry);
        let neighbours = if self.has_stopped { Vec::new() } else { entries.collect() };
        let DesignatedRouters { dr, bdr } = self.designated_routers;
        let hello = Hello {
            mask: link.address.netmask(),
            hello_interval: self.config.hello_interval_secs(),
            options: self.config.area_option_bits(),
            priority: 0,
            dead_interval: self.config.dead_interval.as_secs() as u32,
            dr: dr.unwrap_or(Ipv4Addr::UNSPECIFIED),
            bdr: bdr.unwrap_or(Ipv4Addr::UNSPECIFIED),
            neighbours,
        };
        self.last_hello_at = Some(now);
        self.next_hello_at = Some(now + self.config.hello_interval);
        self.queue_packet(now, ALL_SPF_ROUTERS, &PacketBody::Hello(hello));
    }

    /// Brings the next hello forward to now, but keeps `MIN_EARLY_HELLO_GAP` after the previous
    /// hello.
    fn schedule_early_hello(&mut self, now: Instant) {
        let earliest = self.last_hello_at.map_or(now, |last| now.max(last + MIN_EARLY_HELLO_GAP));
        self.next_hello_at = Some(self.next_hello_at.map_or(earliest, |at| at.min(earliest)));
    }

    fn reconcile_adjacencies_and_lsas(&mut self, now: Instant) {
        let Some(link) = self.link else {
            self.database.forget_instances();
            self.has_stopped |= self.shutdown_deadline.is_some();
            return;
        };
        self.elect_designated_routers();
        self.update_adjacencies(now, link);
        let adjacent = self.neighbours.values().filter(|n| n.is_adjacent()).map(|n| n.router_id);
        let adjacent: BTreeSet<_> = adjacent.collect();
        if adjacent.is_empty() {
            self.database.forget_instances();
        }
        self.database.retain_pending_acks_from(&adjacent);
        if self.is_attached() {
            if self.shutdown_deadline.is_none() {
                let body = self.router_lsa_body(link);
                self.database.set_desired_content(
                    self.router_lsa_key(),
                    self.config.area_option_bits(),
                    body,
                );
            }
            let floods = self.database.poll_floods(now, &adjacent);
            self.send_lsas(now, link, self.flood_destination(), &floods);
        }
        self.database.remove_flushed(self.neighbours.values().any(Neighbour::is_synchronizing));
        // Only repeated LSA conflicts indicate a duplicate router id. A single conflict may come
        // from an LSA of an earlier run that survived in a partitioned part of the area.
        let duplicate = Anomaly::DuplicateRouterId { from: None };
        if self.database.max_conflict_count() > 1 {
            self.report_anomaly(duplicate);
        } else {
            self.anomalies.retain(|anomaly| *anomaly != duplicate);
        }
        self.try_finish_shutdown(now, link);
    }

    /// A shutdown finishes when all LSAs are flushed, when no neighbour is left to flood the
    /// flushes, or when the shutdown deadline has passed.
    fn try_finish_shutdown(&mut self, now: Instant, link: LinkInfo) {
        let is_done = |deadline: Instant| {
            now >= deadline || self.database.has_no_instances() || !self.is_attached()
        };
        if !self.has_stopped && self.shutdown_deadline.is_some_and(is_done) {
            self.has_stopped = true;
            // A hello without neighbours ends the adjacencies now instead of a dead interval later.
            self.send_hello(now, link);
        }
    }

    /// Follows RFC 2328 section 9.4. This host has priority 0, so it is never a candidate.
    fn elect_designated_routers(&mut self) {
        if self.config.network_kind == NetworkKind::PointToPoint {
            return;
        }
        let eligible = || {
            let neighbours = self.neighbours.values();
            neighbours.filter(|n| n.priority > 0 && n.state >= NeighbourState::TwoWay)
        };
        let rank = |n: &&Neighbour| (n.priority, n.router_id);
        let claims_dr = |n: &&Neighbour| n.dr == n.address;
        let bdr =
            eligible().filter(|n| !claims_dr(n)).max_by_key(|n| (n.bdr == n.address, rank(n)));
        let dr = eligible().filter(claims_dr).max_by_key(rank).or(bdr);
        self.designated_routers =
            DesignatedRouters { dr: dr.map(|n| n.address), bdr: bdr.map(|n| n.address) };
    }

    /// On a broadcast link, only the DR and the BDR become adjacent (RFC 2328 section 10.4).
    fn update_adjacencies(&mut self, now: Instant, link: LinkInfo) {
        let local = self.local_params(link);
        let mut sends = Vec::new();
        for neighbour in self.neighbours.values_mut() {
            let DesignatedRouters { dr, bdr } = self.designated_routers;
            let needs_adjacency = self.config.network_kind == NetworkKind::PointToPoint
                || [dr, bdr].contains(&Some(neighbour.address));
            match neighbour.state {
                NeighbourState::TwoWay if needs_adjacency => {
                    sends.push((neighbour.address, neighbour.start_exchange(now, local)));
                }
                state if state > NeighbourState::TwoWay && !needs_adjacency => {
                    neighbour.reset_adjacency(now, NeighbourState::TwoWay);
                }
                _ => {}
            }
        }
        for (address, body) in sends {
            self.queue_packet(now, self.neighbour_destination(address), &body);
        }
    }

    /// Attached means that a neighbour floods our LSAs, and that the area has a path back to this
    /// host.
    fn is_attached(&self) -> bool {
        self.attached_neighbours().next().is_some()
    }

    fn attached_neighbours(&self) -> impl Iterator<Item = &Neighbour> {
        let full = self.neighbours.values().filter(|n| n.state == NeighbourState::Full);
        full.filter(|n| match self.config.network_kind {
            NetworkKind::PointToPoint => true,
            NetworkKind::Broadcast => self.designated_routers.dr == Some(n.address),
        })
    }

    /// Includes the service prefixes only if they are announced as stub links.
    fn router_lsa_body(&self, link: LinkInfo) -> Vec<u8> {
        let address = link.address.addr();
        let mut links: Vec<_> = self
            .attached_neighbours()
            .map(|neighbour| match self.config.network_kind {
                NetworkKind::PointToPoint => RouterLink::PointToPoint {
                    neighbour_id: neighbour.router_id,
                    local_address: address,
                },
                NetworkKind::Broadcast => {
                    RouterLink::Transit { dr: neighbour.address, local_address: address }
                }
            })
            .collect();
        if self.config.network_kind == NetworkKind::PointToPoint {
            links.push(RouterLink::Stub { prefix: link.address.trunc(), metric: u16::MAX });
        }
        let AnnounceMethod::StubLink { .. } = self.config.announce_method else {
            return lsa::encode_router_body(ROUTER_FLAG_HOST | ROUTER_FLAG_EXTERNAL, &links);
        };
        links.extend(self.prefix_states.iter().filter_map(|(prefix, route)| {
            Some(RouterLink::Stub { prefix: *prefix, metric: route.metric?.0 as u16 })
        }));
        lsa::encode_router_body(ROUTER_FLAG_HOST, &links)
    }

    fn local_params(&self, link: LinkInfo) -> LocalRouterParams {
        let options = self.config.area_option_bits();
        LocalRouterParams { router_id: self.config.router_id, options, mtu: link.mtu }
    }

    /// On point-to-point links, all packets go to AllSPFRouters (RFC 2328 section 8.1).
    fn neighbour_destination(&self, address: Ipv4Addr) -> Ipv4Addr {
        match self.config.network_kind {
            NetworkKind::PointToPoint => ALL_SPF_ROUTERS,
            NetworkKind::Broadcast => address,
        }
    }

    fn flood_destination(&self) -> Ipv4Addr {
        match self.config.network_kind {
            NetworkKind::PointToPoint => ALL_SPF_ROUTERS,
            NetworkKind::Broadcast => ALL_D_ROUTERS,
        }
    }

    fn queue_packet(&mut self, now: Instant, to: Ipv4Addr, body: &PacketBody<'_>) {
        let crypto_sequence =
            self.sequence_seed.wrapping_add((now - self.started_at).as_secs() as u32);
        let (id, area) = (self.config.router_id, self.config.area);
        let octets = body.encode(id, area, &self.config.auth_keys, crypto_sequence);
        self.effects.push_back(Effect::Send { to, octets });
    }

    /// Sends LSAs in as few packets as the link allows.
    fn send_lsas(&mut self, now: Instant, link: LinkInfo, to: Ipv4Addr, lsas: &[Lsa<'static>]) {
        let mut rest = lsas;
        while !rest.is_empty() {
            let mut length = 4;
            let fits = rest.iter().take_while(|lsa| {
                length += lsa.as_bytes().len();
                length <= max_body_len(link.mtu)
            });
            // An LSA that is too long for one packet is sent alone, and the kernel fragments it.
            let (batch, remaining) = rest.split_at(fits.count().max(1));
            self.queue_packet(now, to, &PacketBody::Update(batch.to_vec()));
            rest = remaining;
        }
    }
}
