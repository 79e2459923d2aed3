//! One neighbour, from its first hello to a synchronized database (RFC 2328 section 10).
//!
//! ```text
//! Init ─ 2-WayReceived ─► TwoWay ─ AdjOK ─► ExStart ─ NegotiationDone ─► Exchange ─►
//! (Loading ─ LSAs of an earlier run received ─►) Full
//! ```
//! We do not need the LSAs of other routers. We request only those with our own id, which an
//! earlier run left behind, so that we can replace or flush them. To the neighbour, we look like a
//! router that has everything already. It is Full after one exchange of database descriptions.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Instant;

use crate::database::LsaDatabase;
use crate::limits::{MAX_ADOPTED_LSAS, MAX_EXSTART_RETRANSMISSIONS, RETRANSMIT_INTERVAL};
use crate::wire::lsa::{LSA_HEADER_LEN, LsaHeader, LsaKey};
use crate::wire::{
    DD_INIT, DD_MASTER, DD_MORE, DatabaseDescription, Hello, PacketBody, max_body_len,
};

/// A neighbour's state, with the names of RFC 2328. A neighbour that is down is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NeighbourState {
    /// A hello has arrived, but it does not list this host.
    Init,
    /// Hellos pass both ways. A neighbour that is neither DR nor BDR of a broadcast link stays
    /// here.
    TwoWay,
    /// Negotiating master and slave.
    ExStart,
    /// Exchanging database descriptions.
    Exchange,
    /// Fetching the LSAs that an earlier run of this speaker left in the neighbour's database.
    Loading,
    /// Fully adjacent.
    Full,
}

impl fmt::Display for NeighbourState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Init => "init",
            Self::TwoWay => "2-way",
            Self::ExStart => "exstart",
            Self::Exchange => "exchange",
            Self::Loading => "loading",
            Self::Full => "full",
        })
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct LocalRouterParams {
    pub(crate) router_id: Ipv4Addr,
    pub(crate) options: u8,
    pub(crate) mtu: u16,
}

/// The fields by which a duplicate database description is recognized (RFC 2328 section 10.6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DescriptionId {
    flags: u8,
    options: u8,
    sequence: u32,
}

#[derive(Debug)]
pub(crate) struct Neighbour {
    pub(crate) router_id: Ipv4Addr,
    pub(crate) address: Ipv4Addr,
    pub(crate) priority: u8,
    pub(crate) dr: Ipv4Addr,
    pub(crate) bdr: Ipv4Addr,
    pub(crate) state: NeighbourState,
    pub(crate) state_since: Instant,
    pub(crate) dead_at: Instant,
    /// The highest cryptographic sequence number received from this neighbour. Packets with a lower
    /// one are rejected as replays. `None` without authentication.
    pub(crate) crypto_sequence: Option<u32>,
    is_local_master: bool,
    dd_sequence: u32,
    summary_list: VecDeque<LsaHeader>,
    last_sent_description: Option<DatabaseDescription>,
    last_received_description: Option<DescriptionId>,
    request_list: BTreeSet<LsaKey>,
    /// The final key of the most recent Link State Request.
    last_requested_key: Option<LsaKey>,
    retransmit_at: Option<Instant>,
    /// Counts only while the neighbour claims to be DR. Before its election, it need not answer.
    exstart_retransmissions: u8,
}

impl Neighbour {
    /// A new neighbour. `sequence` is the first number of our database descriptions, and should
    /// differ from that of an earlier run.
    pub(crate) fn new(now: Instant, id: Ipv4Addr, address: Ipv4Addr, sequence: u32) -> Self {
        Self {
            router_id: id,
            address,
            priority: 0,
            dr: Ipv4Addr::UNSPECIFIED,
            bdr: Ipv4Addr::UNSPECIFIED,
            state: NeighbourState::Init,
            state_since: now,
            dead_at: now,
            crypto_sequence: None,
            is_local_master: false,
            dd_sequence: sequence,
            summary_list: VecDeque::new(),
            last_sent_description: None,
            last_received_description: None,
            request_list: BTreeSet::new(),
            last_requested_key: None,
            retransmit_at: None,
            exstart_retransmissions: 0,
        }
    }

    pub(crate) fn update_from_hello(&mut self, hello: &Hello) {
        (self.priority, self.dr, self.bdr) = (hello.priority, hello.dr, hello.bdr);
    }

    /// A neighbour takes part in flooding from state Exchange on.
    pub(crate) fn is_adjacent(&self) -> bool {
        self.state >= NeighbourState::Exchange
    }

    pub(crate) fn is_synchronizing(&self) -> bool {
        matches!(self.state, NeighbourState::Exchange | NeighbourState::Loading)
    }

    pub(crate) fn set_state(&mut self, now: Instant, state: NeighbourState) {
        if self.state != state {
            (self.state, self.state_since) = (state, now);
            self.exstart_retransmissions = 0;
        }
    }

    pub(crate) fn reset_adjacency(&mut self, now: Instant, state: NeighbourState) {
        self.set_state(now, state);
        self.summary_list.clear();
        self.request_list.clear();
        (
            self.last_sent_description,
            self.last_received_description,
            self.last_requested_key,
            self.retransmit_at,
        ) = (None, None, None, None);
    }

    /// Discards any exchange in progress, and returns the initial description to send.
    pub(crate) fn start_exchange(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
    ) -> PacketBody<'static> {
        self.reset_adjacency(now, NeighbourState::ExStart);
        self.dd_sequence = self.dd_sequence.wrapping_add(1);
        self.is_local_master = true;
        self.next_description(now, local, DD_INIT | DD_MORE | DD_MASTER)
    }

    /// Takes as many headers from the summary list as fit one packet.
    fn next_description(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
        flags: u8,
    ) -> PacketBody<'static> {
        let capacity =
            if flags & DD_INIT == 0 { (max_body_len(local.mtu) - 8) / LSA_HEADER_LEN } else { 0 };
        let headers = self.summary_list.drain(..capacity.min(self.summary_list.len())).collect();
        let more = if self.summary_list.is_empty() { 0 } else { DD_MORE };
        let description = DatabaseDescription {
            mtu: local.mtu,
            options: local.options,
            flags: flags | more,
            sequence: self.dd_sequence,
            lsa_headers: headers,
        };
        self.last_sent_description = Some(description.clone());
        // Only the master retransmits descriptions on a timer. The slave sends one only in response
        // to the master.
        self.retransmit_at = self.is_local_master.then(|| now + RETRANSMIT_INTERVAL);
        PacketBody::Description(description)
    }

    /// Returns the packets to send in response (RFC 2328 section 10.6).
    pub(crate) fn handle_description(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
        received: &DatabaseDescription,
        database: &LsaDatabase,
    ) -> Vec<PacketBody<'static>> {
        let id = DescriptionId {
            flags: received.flags,
            options: received.options,
            sequence: received.sequence,
        };
        match self.state {
            NeighbourState::Init | NeighbourState::TwoWay => Vec::new(),
            NeighbourState::ExStart => {
                let peer_claims_master = received.flags == DD_INIT | DD_MORE | DD_MASTER
                    && received.lsa_headers.is_empty();
                let peer_accepts_slave = received.flags & (DD_INIT | DD_MASTER) == 0
                    && received.sequence == self.dd_sequence;
                // The router with the higher id becomes master.
                let is_local_master = local.router_id > self.router_id;
                if !(if is_local_master { peer_accepts_slave } else { peer_claims_master }) {
                    return Vec::new();
                }
                self.is_local_master = is_local_master;
                self.set_state(now, NeighbourState::Exchange);
                self.summary_list = database.summary_list(now).into();
                self.last_received_description = Some(id);
                if self.is_local_master {
                    return self.advance_exchange(now, local, received, database);
                }
                self.dd_sequence = received.sequence;
                vec![self.next_description(now, local, 0)]
            }
            _ if self.last_received_description == Some(id) => {
                let repeated = self.repeat_description(local).filter(|_| !self.is_local_master);
                repeated.into_iter().collect()
            }
            NeighbourState::Exchange if self.is_next_in_sequence(received) => {
                self.last_received_description = Some(id);
                self.advance_exchange(now, local, received, database)
            }
            // SeqNumberMismatch: the neighbour is out of sequence or has restarted the exchange.
            _ => vec![self.start_exchange(now, local)],
        }
    }

    fn is_next_in_sequence(&self, received: &DatabaseDescription) -> bool {
        let expected =
            if self.is_local_master { self.dd_sequence } else { self.dd_sequence.wrapping_add(1) };
        let same_options =
            self.last_received_description.is_some_and(|last| last.options == received.options);
        let is_peer_master = received.flags & DD_MASTER != 0;
        received.flags & DD_INIT == 0
            && is_peer_master != self.is_local_master
            && same_options
            && received.sequence == expected
    }

    /// Queues requests for the self-originated LSAs in `received`, then continues or ends the
    /// exchange.
    fn advance_exchange(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
        received: &DatabaseDescription,
        database: &LsaDatabase,
    ) -> Vec<PacketBody<'static>> {
        let self_originated =
            received.lsa_headers.iter().filter(|h| h.key.advertising_router == local.router_id);
        for header in self_originated.filter(|header| database.should_request(header)) {
            if self.request_list.len() < MAX_ADOPTED_LSAS {
                self.request_list.insert(header.key);
            }
        }
        let they_have_more = received.flags & DD_MORE != 0;
        let mut responses = Vec::new();
        if self.is_local_master {
            let we_had_more =
                self.last_sent_description.as_ref().is_none_or(|sent| sent.flags & DD_MORE != 0);
            if !we_had_more && !they_have_more {
                return self.request_missing_lsas(now, local).into_iter().collect();
            }
            self.dd_sequence = self.dd_sequence.wrapping_add(1);
            responses.push(self.next_description(now, local, DD_MASTER));
        } else {
            self.dd_sequence = received.sequence;
            responses.push(self.next_description(now, local, 0));
            if self.summary_list.is_empty() && !they_have_more {
                responses.extend(self.request_missing_lsas(now, local));
            }
        }
        responses
    }

    /// Enters state Loading and returns the next Link State Request. If no LSA is missing, enters
    /// state Full and returns `None`.
    fn request_missing_lsas(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
    ) -> Option<PacketBody<'static>> {
        let capacity = max_body_len(local.mtu) / 12;
        let keys: Vec<LsaKey> = self.request_list.iter().take(capacity).copied().collect();
        self.last_requested_key = keys.last().copied();
        self.retransmit_at = self.last_requested_key.map(|_| now + RETRANSMIT_INTERVAL);
        let state = if keys.is_empty() { NeighbourState::Full } else { NeighbourState::Loading };
        self.set_state(now, state);
        (!keys.is_empty()).then_some(PacketBody::Request(keys))
    }

    /// Returns the next Link State Request once the previous one is fully answered.
    pub(crate) fn handle_received_lsas(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
        keys: impl Iterator<Item = LsaKey>,
    ) -> Option<PacketBody<'static>> {
        for key in keys {
            self.request_list.remove(&key);
        }
        let answered = self.request_list.first().copied() > self.last_requested_key
            || self.request_list.is_empty();
        (self.state == NeighbourState::Loading && answered)
            .then(|| self.request_missing_lsas(now, local))
            .flatten()
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.retransmit_at.map_or(self.dead_at, |again| again.min(self.dead_at))
    }

    pub(crate) fn poll_retransmission(
        &mut self,
        now: Instant,
        local: LocalRouterParams,
    ) -> Option<PacketBody<'static>> {
        if self.retransmit_at.is_none_or(|at| now < at) {
            return None;
        }
        if self.state == NeighbourState::Loading {
            return self.request_missing_lsas(now, local);
        }
        if self.state == NeighbourState::ExStart && self.dr == self.address {
            self.exstart_retransmissions = self.exstart_retransmissions.saturating_add(1);
        }
        self.retransmit_at = Some(now + RETRANSMIT_INTERVAL);
        self.repeat_description(local)
    }

    /// Returns the router id to list in the next hello, or `None` once if the exchange has stalled.
    ///
    /// After a graceful restart, FRR can become DR and still keep this host in 2-Way, where it
    /// ignores descriptions. A hello without its id returns it to Init, from where it decides anew
    /// whether to become adjacent (RFC 2328 section 10.3).
    pub(crate) fn poll_hello_entry(&mut self) -> Option<Ipv4Addr> {
        if self.exstart_retransmissions < MAX_EXSTART_RETRANSMISSIONS {
            return Some(self.router_id);
        }
        self.exstart_retransmissions = 0;
        None
    }

    /// Uses the current MTU, because the neighbour may have rejected the packet for the old one.
    fn repeat_description(&self, local: LocalRouterParams) -> Option<PacketBody<'static>> {
        let sent = self.last_sent_description.clone()?;
        Some(PacketBody::Description(DatabaseDescription { mtu: local.mtu, ..sent }))
    }
}
