//! Authenticates incoming datagrams, and handles their messages and pings.

use std::net::SocketAddr;

use bytes::Bytes;
use tierce_ring::Time;

use super::fault::LinkFault;
use super::keys::DatagramDecryptor;
use super::path::{PathHealth, ReceivedPing};
use super::peer::Reachability;
use super::wire::{ChunkIter, DatagramHeader, DecodeError, MessageChunk, Ping, Stream};
use super::{Effect, Links, PingOrigin, PingParams};
use crate::limits::{
    MAX_IMMEDIATE_PING_REPLIES, MAX_UNVERIFIED_PINGS_PER_INTERVAL,
    PINGS_BEFORE_DUPLICATE_PEER_ID_FAULT, SAFE_DATAGRAM_BYTES,
};

impl Links {
    pub(super) fn handle_datagram(
        &mut self,
        now: Time,
        path: usize,
        source: SocketAddr,
        bytes: &mut [u8],
    ) {
        let header = match DatagramHeader::decode(bytes) {
            Ok(header) => header,
            Err(error) => {
                self.drop_counters.invalid += 1;
                if let DecodeError::UnsupportedVersion(version) = error {
                    self.report_fault(now, LinkFault::VersionMismatch { source, version });
                }
                return;
            }
        };
        match header.stream {
            Stream::Messages => self.handle_message_datagram(now, path, &header, bytes),
            Stream::Pings(sender_path) => {
                let origin =
                    PingOrigin { local_path: path, source, sender_path: usize::from(sender_path) };
                self.handle_ping(now, origin, &header, bytes);
            }
        }
    }

    fn handle_message_datagram(
        &mut self,
        now: Time,
        path: usize,
        header: &DatagramHeader,
        bytes: &mut [u8],
    ) {
        let known = self
            .peers
            .get_mut(&header.from)
            .filter(|peer| peer.has_verified_incarnation(header.incarnation));
        let Some(peer) = known else {
            self.drop_counters.unverified += 1;
            return;
        };
        let Some(session) = &mut peer.decryption_session else { return };
        if !session.replay_window.is_new(header.datagram_counter) {
            self.drop_counters.replayed += 1;
            return;
        }
        let plaintext = session
            .decryptor
            .open(header, bytes)
            .filter(|_| header.to.is_none_or(|to| to == self.local_id));
        let Some(plaintext) = plaintext else {
            self.drop_counters.invalid += 1;
            return;
        };
        session.replay_window.mark_seen(header.datagram_counter);
        if let Some(path) = peer.paths.get_mut(path) {
            path.last_received_at = Some(now);
        }
        let plaintext = Bytes::copy_from_slice(plaintext);
        for chunk in ChunkIter(&plaintext) {
            let message = match chunk {
                Ok(MessageChunk::Whole(bytes)) => Some(plaintext.slice_ref(bytes)),
                Ok(MessageChunk::Fragment {
                    message_id: message,
                    offset,
                    total_len: total,
                    bytes,
                }) => peer.reassembler.add_fragment(message, offset, total, bytes).map(Bytes::from),
                Err(_) => {
                    self.drop_counters.invalid += 1;
                    None
                }
            };
            let from = header.from;
            self.effects.extend(message.map(|message| Effect::Message { from, message }));
        }
    }

    fn handle_ping(
        &mut self,
        now: Time,
        origin: PingOrigin,
        header: &DatagramHeader,
        bytes: &mut [u8],
    ) {
        let known = self
            .peers
            .get(&header.from)
            .is_some_and(|peer| peer.has_verified_incarnation(header.incarnation));
        self.unverified_pings_this_interval =
            self.unverified_pings_this_interval.saturating_add(u16::from(!known));
        if !known && self.unverified_pings_this_interval > MAX_UNVERIFIED_PINGS_PER_INTERVAL {
            self.drop_counters.unverified += 1;
            return;
        }
        let large = bytes.len() > SAFE_DATAGRAM_BYTES;
        let ping = match self.authenticate_ping(&origin, header, bytes) {
            Ok(ping) => ping,
            Err(fault) => {
                self.drop_counters.invalid += u64::from(fault.is_some());
                if let Some(fault) = fault {
                    self.report_fault(now, fault);
                }
                return;
            }
        };
        let local_incarnation = self.encryptor.incarnation;
        let Some(peer) = self.peers.get_mut(&header.from) else { return };
        let Some(path_state) = peer.paths.get(origin.local_path) else { return };
        // If the path was not up before this ping, a reply is sent at once below, so that the peer
        // learns of the recovery without waiting for the next periodic ping.
        let was_up = path_state.health(now, &self.timing) == PathHealth::Up;
        let number = ping.seq;
        let large = if large { number } else { 0 };
        let received = ReceivedPing {
            incarnation: header.incarnation,
            seq: number,
            received_at: now,
            last_mtu_probe_seq: large,
        };
        peer.last_received_ping_key = Some(header.key_id);
        let mut echo_override = None;
        if !known && path_state.is_echo_fresh(local_incarnation, &ping.echo) {
            peer.start_decryption_session(&self.keys, header);
        } else if !known {
            // The ping comes from a restarted peer, or is a replay. Reply with a ping that echoes
            // it. Only a live peer can echo that reply in turn, which then starts the session.
            echo_override = Some(received);
            peer.pings_from_other_incarnations =
                peer.pings_from_other_incarnations.saturating_add(1);
            if peer.pings_from_other_incarnations >= PINGS_BEFORE_DUPLICATE_PEER_ID_FAULT
                && peer.reachability == Reachability::Bidirectional
            {
                let fault = LinkFault::DuplicatePeerId { node: peer.id, source: origin.source };
                self.report_fault(now, fault);
            }
        }
        let Some(peer) = self.peers.get_mut(&header.from) else { return };
        if echo_override.is_none() {
            peer.handle_ping(
                now,
                local_incarnation,
                origin.local_path,
                header.datagram_counter,
                &ping,
                received,
            );
            if ping.is_leaving {
                peer.end_decryption_session();
                return self.reselect_paths_and_key(now);
            }
        }
        if !(known && ping.accepts_messages && was_up)
            && peer.paths[origin.local_path].ping_replies_this_interval < MAX_IMMEDIATE_PING_REPLIES
        {
            peer.paths[origin.local_path].ping_replies_this_interval += 1;
            let ping = PingParams {
                path_index: origin.local_path,
                echo_override,
                pad_to_bytes: 0,
                is_leaving: false,
            };
            let encryptor = (&mut self.encryptor, &self.keys[..], self.active_key);
            self.effects.extend(peer.build_ping(now, encryptor, ping));
        }
        self.reselect_paths_and_key(now);
    }

    /// Returns the ping if it is authentic, new and addressed to this node. Otherwise returns the
    /// problem, if it is worth reporting.
    fn authenticate_ping(
        &self,
        origin: &PingOrigin,
        header: &DatagramHeader,
        bytes: &mut [u8],
    ) -> Result<Ping, Option<LinkFault>> {
        let (source, node, key) = (origin.source, header.from, header.key_id);
        if node == self.local_id && header.incarnation == self.encryptor.incarnation {
            return Err(None);
        }
        let Some(site_key) = self.keys.iter().find(|ours| ours.id() == key) else {
            return Err(Some(LinkFault::UnknownKey { source, node, key }));
        };
        let peer = self.peers.get(&node);
        let session = peer.and_then(|peer| peer.decryption_session.as_ref());
        let plaintext = match session.filter(|s| s.decryptor.incarnation == header.incarnation) {
            Some(session)
                if session.last_ping_counter_by_path[origin.sender_path]
                    >= header.datagram_counter =>
            {
                return Err(None);
            }
            Some(session) => session.decryptor.open(header, bytes),
            None => DatagramDecryptor::for_datagram(site_key, header).open(header, bytes),
        };
        let Some(plaintext) = plaintext else {
            return Err(Some(LinkFault::AuthenticationFailed { source, node }));
        };
        if node == self.local_id {
            return Err(Some(LinkFault::DuplicateLocalId { source }));
        }
        if peer.is_none() {
            return Err(Some(LinkFault::UnknownNode { node, source }));
        }
        if header.to.is_some_and(|to| to != self.local_id) {
            return Err(Some(LinkFault::Misaddressed { node }));
        }
        if origin.sender_path != origin.local_path {
            return Err(Some(LinkFault::CrossedPaths {
                node,
                remote_path: origin.sender_path,
                local_path: origin.local_path,
            }));
        }
        Ping::decode(plaintext).map_err(|_| None)
    }
}
