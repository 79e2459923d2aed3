//! Incoming packets. Each is checked against our settings, and then against its sender's state (RFC
//! 2328 sections 8.2, 10.5 to 10.8 and 13).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Instant;

use super::{Effect, LinkInfo, LossReason, Speaker};
use crate::anomaly::Anomaly;
use crate::config::NetworkKind;
use crate::database::ReceiveAction;
use crate::limits::MAX_NEIGHBOURS;
use crate::neighbour::{Neighbour, NeighbourState};
use crate::wire::lsa::{LSA_HEADER_LEN, Lsa, LsaHeader, LsaKey};
use crate::wire::{
    DatabaseDescription, Hello, OPTION_E, OPTION_N, PacketBody, PacketHeader, auth, max_body_len,
};

struct ValidatedPacket<'a> {
    router_id: Ipv4Addr,
    crypto_sequence: Option<u32>,
    body: PacketBody<'a>,
}

impl Speaker {
    pub(super) fn handle_packet(&mut self, now: Instant, from: Ipv4Addr, octets: &[u8]) {
        let Some(link) = self.link.filter(|link| link.address.addr() != from) else { return };
        let packet = match self.validate_packet(link, from, octets) {
            Ok(packet) => packet,
            Err(anomaly) => return self.report_anomaly(anomaly),
        };
        let id = packet.router_id;
        if let PacketBody::Hello(hello) = packet.body {
            match self.find_hello_mismatch(link, from, &hello) {
                Some(anomaly) => self.report_anomaly(anomaly),
                None => self.handle_hello(now, from, id, &hello),
            }
        } else if self.neighbours.get(&id).is_some_and(|n| n.address == from) {
            match packet.body {
                PacketBody::Description(description) => {
                    self.handle_description(now, link, id, &description);
                }
                PacketBody::Request(keys) => self.handle_ls_request(now, link, id, keys),
                PacketBody::Update(lsas) => self.handle_ls_update(now, link, id, &lsas),
                PacketBody::Ack(headers) => {
                    for header in &headers {
                        self.database.handle_ack(id, header);
                    }
                }
                PacketBody::Hello(_) => {}
            }
        }
        if let (Some(crypto_sequence), Some(neighbour)) =
            (packet.crypto_sequence, self.neighbours.get_mut(&id))
        {
            neighbour.crypto_sequence = Some(crypto_sequence);
        }
    }

    /// Runs the checks common to all packet types (RFC 2328 section 8.2). The error tells the
    /// operator which check has failed.
    fn validate_packet<'a>(
        &self,
        link: LinkInfo,
        from: Ipv4Addr,
        octets: &'a [u8],
    ) -> Result<ValidatedPacket<'a>, Anomaly> {
        let to_anomaly = |error| Anomaly::from_packet_error(from, error);
        if self.config.network_kind == NetworkKind::Broadcast && !link.address.contains(&from) {
            return Err(Anomaly::SubnetMismatch { from, ours: link.address });
        }
        let header = PacketHeader::decode(octets).map_err(to_anomaly)?;
        let (ours, theirs) = (self.config.area, header.area);
        if ours != theirs {
            return Err(Anomaly::AreaMismatch { from, ours, theirs });
        }
        let crypto_sequence =
            auth::verify_packet(&header, octets, &self.config.auth_keys).map_err(to_anomaly)?;
        let router_id = header.router_id;
        if router_id == self.config.router_id {
            return Err(Anomaly::DuplicateRouterId { from: Some(from) });
        }
        let last = self.neighbours.get(&router_id).and_then(|neighbour| neighbour.crypto_sequence);
        if crypto_sequence < last {
            let reason = "its packet is a replay, or its clock was set back while it restarted";
            return Err(Anomaly::AuthenticationFailed { from, reason });
        }
        let body = PacketBody::decode(&header, octets).map_err(to_anomaly)?;
        Ok(ValidatedPacket { router_id, crypto_sequence, body })
    }

    fn find_hello_mismatch(
        &self,
        link: LinkInfo,
        from: Ipv4Addr,
        hello: &Hello,
    ) -> Option<Anomaly> {
        let (ours, theirs) = (self.config.hello_interval_secs(), hello.hello_interval);
        // A router with sub-second hellos sends 0, and does not check the intervals of others.
        if ours != theirs && ours != 0 && theirs != 0 {
            return Some(Anomaly::HelloIntervalMismatch { from, ours, theirs });
        }
        let (ours, theirs) = (self.config.dead_interval.as_secs() as u32, hello.dead_interval);
        if ours != theirs {
            return Some(Anomaly::DeadIntervalMismatch { from, ours, theirs });
        }
        let is_broadcast = self.config.network_kind == NetworkKind::Broadcast;
        if is_broadcast && hello.mask != link.address.netmask() {
            return Some(Anomaly::SubnetMismatch { from, ours: link.address });
        }
        let area_bits = OPTION_E | OPTION_N;
        (hello.options & area_bits != self.config.area_option_bits())
            .then_some(Anomaly::AreaKindMismatch { from })
    }

    fn handle_hello(&mut self, now: Instant, from: Ipv4Addr, id: Ipv4Addr, hello: &Hello) {
        self.anomalies
            .retain(|f| f.sender() != Some(from) || matches!(f, Anomaly::MtuMismatch { .. }));
        let is_new = !self.neighbours.contains_key(&id);
        if is_new && self.neighbours.len() >= MAX_NEIGHBOURS {
            return self.report_anomaly(Anomaly::TooManyNeighbours);
        }
        let sequence = self.sequence_seed;
        let neighbour =
            self.neighbours.entry(id).or_insert_with(|| Neighbour::new(now, id, from, sequence));
        // A known router id from another address means that the id is used twice, or that the
        // router has a new address. Ignore the hello until the neighbour at the old address has
        // timed out.
        if neighbour.address != from {
            return;
        }
        neighbour.dead_at = now + self.config.dead_interval;
        neighbour.update_from_hello(hello);
        let is_two_way = hello.neighbours.contains(&self.config.router_id);
        if is_two_way && neighbour.state == NeighbourState::Init {
            neighbour.set_state(now, NeighbourState::TwoWay);
        }
        if !is_two_way && neighbour.state > NeighbourState::Init {
            neighbour.reset_adjacency(now, NeighbourState::Init);
            self.effects
                .push_back(Effect::NeighbourLost { neighbour: id, reason: LossReason::OneWay });
        }
        if is_new || !is_two_way {
            self.schedule_early_hello(now);
        }
    }

    fn handle_description(
        &mut self,
        now: Instant,
        link: LinkInfo,
        id: Ipv4Addr,
        description: &DatabaseDescription,
    ) {
        let local = self.local_params(link);
        if let Some(neighbour) = self.neighbours.get_mut(&id) {
            // A database description proves that the neighbour has received our hello.
            if neighbour.state == NeighbourState::Init {
                neighbour.set_state(now, NeighbourState::TwoWay);
                self.elect_designated_routers();
                self.update_adjacencies(now, link);
            }
        }
        let Some(neighbour) = self.neighbours.get_mut(&id) else { return };
        let from = neighbour.address;
        if description.mtu != link.mtu && !neighbour.is_adjacent() {
            self.report_anomaly(Anomaly::MtuMismatch {
                from,
                ours: link.mtu,
                theirs: description.mtu,
            });
        }
        if description.mtu > link.mtu {
            return;
        }
        let Some(neighbour) = self.neighbours.get_mut(&id) else { return };
        let responses = neighbour.handle_description(now, local, description, &self.database);
        if neighbour.is_adjacent() {
            self.anomalies
                .retain(|f| f.sender() != Some(from) || !matches!(f, Anomaly::MtuMismatch { .. }));
        }
        for response in responses {
            self.queue_packet(now, self.neighbour_destination(from), &response);
        }
    }

    fn handle_ls_request(&mut self, now: Instant, link: LinkInfo, id: Ipv4Addr, keys: Vec<LsaKey>) {
        let local = self.local_params(link);
        let Some(neighbour) = self.neighbours.get_mut(&id).filter(|n| n.is_adjacent()) else {
            return;
        };
        let address = neighbour.address;
        // Send each LSA once, even if the request repeats its key.
        let keys: BTreeSet<LsaKey> = keys.into_iter().collect();
        let lsas: Option<Vec<_>> = keys.iter().map(|key| self.database.get(now, key)).collect();
        if let Some(lsas) = lsas {
            self.send_lsas(now, link, self.neighbour_destination(address), &lsas);
        } else {
            // BadLSReq: the neighbour requested an LSA that is not in the database.
            let description = neighbour.start_exchange(now, local);
            self.queue_packet(now, self.neighbour_destination(address), &description);
        }
    }

    /// LSAs of other routers are acknowledged and discarded. Only self-originated LSAs are compared
    /// with the database.
    fn handle_ls_update(&mut self, now: Instant, link: LinkInfo, id: Ipv4Addr, lsas: &[Lsa<'_>]) {
        let local = self.local_params(link);
        let Some(address) = self.neighbours.get(&id).filter(|n| n.is_adjacent()).map(|n| n.address)
        else {
            return;
        };
        let (mut acks, mut newer_instances) = (Vec::new(), Vec::new());
        for lsa in lsas.iter().filter(|lsa| lsa.has_valid_checksum()) {
            let header = lsa.header();
            if header.key.advertising_router != self.config.router_id {
                acks.push(header);
                continue;
            }
            match self.database.handle_self_originated_lsa(now, id, lsa) {
                ReceiveAction::Acknowledge => acks.push(header),
                ReceiveAction::SendNewerInstance => {
                    newer_instances.extend(self.database.get(now, &header.key));
                }
                ReceiveAction::Ignore => {}
            }
        }
        self.send_acks(now, link, &acks);
        self.send_lsas(now, link, self.neighbour_destination(address), &newer_instances);
        let keys = lsas.iter().map(|lsa| lsa.header().key);
        let next =
            self.neighbours.get_mut(&id).and_then(|n| n.handle_received_lsas(now, local, keys));
        if let Some(request) = next {
            self.queue_packet(now, self.neighbour_destination(address), &request);
        }
    }

    fn send_acks(&mut self, now: Instant, link: LinkInfo, headers: &[LsaHeader]) {
        for headers in headers.chunks((max_body_len(link.mtu) / LSA_HEADER_LEN).max(1)) {
            self.queue_packet(now, self.flood_destination(), &PacketBody::Ack(headers.to_vec()));
        }
    }
}
