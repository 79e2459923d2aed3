//! A member's side of its links: whom it dials, their events, and connectivity reports.
//!
//! Each member reports the list of its reachable peers to the others.
//! The reports let `tierce status` show a broken link between two other members, which may prevent
//! the next failover. They are for display only and do not affect the protocol.

use std::collections::BTreeMap;

use tierce_link::limits::MAX_ACK_DELAY;
use tierce_link::{
    ConnectionTimers, DisconnectReason, LinkEvent, Name, PeerToDial, Role as LinkRole,
};
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::MemberName;
use tierce_ticket::limits::MAX_ADDRESSES_PER_MEMBER;
use tierce_ticket::member::Input;
use tierce_ticket::timing::Timing;
use tierce_wire::{Channel, encode_frame};
use tokio::sync::oneshot;

use super::{MemberEvent, MemberHandle, MemberTask, TaskInput, peer_member_name};
use crate::host::{ConfiguredPeer, peer_identity};

const MAX_CONNECTIVITY_REPORT_BYTES: usize = 8 << 10;

/// For each peer that has reported, the members that it is connected to.
pub type PeerConnectivity = BTreeMap<MemberName, Vec<MemberName>>;

/// A peer counts as unreachable once three renewals in a row are overdue.
pub fn connection_timers(timing: &Timing) -> ConnectionTimers {
    let idle_timeout = timing.connection_idle_timeout();
    let overdue_after = timing.renew_interval * 2 + timing.rtt_max + MAX_ACK_DELAY;
    ConnectionTimers {
        keep_alive_interval: timing.renew_interval,
        unresponsive_after: overdue_after.min(idle_timeout / 2),
        idle_timeout,
    }
}

impl MemberHandle {
    /// Returns the latest report of each connected peer, or nothing if the member has stopped.
    pub async fn peer_connectivity(&self) -> PeerConnectivity {
        let (reply, links) = oneshot::channel();
        let _ = self.input_tx.send(TaskInput::QueryLinks(reply)).await;
        links.await.unwrap_or_default()
    }
}

impl MemberTask {
    pub(super) fn handle_link_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up { peer, rtt, alpn, .. } => {
                let Some(name) = peer_member_name(&peer) else { return };
                self.connected_peers.insert(name.clone());
                if peer.role == tierce_link::Role::Site {
                    self.diagnostics.connected_sites.insert(name.clone());
                    self.broadcast_description();
                }
                self.reachable_peers.insert(name.clone());
                let version = String::from_utf8_lossy(&alpn);
                tracing::info!(
                    peer = %name,
                    rtt_ms = rtt.as_millis() as u64,
                    %version,
                    "connected"
                );
                self.emit_event(MemberEvent::PeerUp { name: name.clone(), rtt });
                self.step_core(Input::PeerUp(name));
                self.broadcast_headroom();
                self.broadcast_connected_peers();
            }
            LinkEvent::Down { peer, reason, .. } => {
                let Some(name) = peer_member_name(&peer) else { return };
                self.connected_peers.remove(&name);
                self.diagnostics.headroom_by_site.remove(&name);
                self.diagnostics.descriptions_by_site.remove(&name);
                self.diagnostics.connected_sites.remove(&name);
                self.reachable_peers.remove(&name);
                self.peer_connectivity.remove(&name);
                self.broadcast_connected_peers();
                let reason_text = reason.as_str().to_owned();
                tracing::warn!(peer = %name, reason = reason_text, "connection lost");
                self.emit_event(MemberEvent::PeerDown { name: name.clone(), reason: reason_text });
                self.step_core(Input::PeerDown(name));
            }
            LinkEvent::Reachability { peer, is_reachable } => {
                let Some(name) = peer_member_name(&peer) else { return };
                self.step_core(Input::PeerReachability { name: name.clone(), is_reachable });
                if is_reachable {
                    tracing::info!(peer = %name, "peer answers again");
                    self.reachable_peers.insert(name.clone());
                    let rtt = self.link.rtt(&peer.tenant, &peer.name).unwrap_or_default();
                    self.emit_event(MemberEvent::PeerUp { name, rtt });
                } else {
                    tracing::warn!(peer = %name, "peer does not answer");
                    self.reachable_peers.remove(&name);
                    let reason = DisconnectReason::PeerUnresponsive.as_str().to_owned();
                    self.emit_event(MemberEvent::PeerDown { name, reason });
                }
                self.broadcast_connected_peers();
            }
            LinkEvent::Datagram { peer, bytes } | LinkEvent::Frame { peer, bytes } => {
                self.dispatch_received_message(&peer, &bytes);
            }
            LinkEvent::Refused { .. } => {
                self.notify_core_if_revoked();
                self.emit_event(MemberEvent::OwnCertificateReportedRevoked);
            }
        }
    }

    pub(super) fn sync_timers_to_link(&self) {
        let Some(ledger) = self.member.ledger() else { return };
        let timers = connection_timers(&ledger.configuration().0.timing);
        self.link.set_connection_timers(&self.identity.tenant, timers);
    }

    /// Also updates the dialled addresses of all peers, including those in the ledger.
    pub(super) fn set_configured_peers(&mut self, peers: Vec<ConfiguredPeer>) {
        self.configured_peers = peers;
        for peer in self.configured_peers.clone() {
            self.dial_peer(&peer.name, peer.role, &[]);
        }
        self.dial_ledger_members();
    }

    /// Dials every member of the ledger's newest configuration. Does nothing on an arbitrator,
    /// which never dials.
    pub(super) fn dial_ledger_members(&mut self) {
        let Some(ledger) = self.member.ledger() else { return };
        let members: Vec<(MemberName, Role, Vec<String>)> = ledger
            .configuration()
            .0
            .members()
            .map(|(_, m)| (m.name.clone(), m.role, m.addresses.clone()))
            .collect();
        for (name, role, addresses) in members {
            self.dial_peer(&name, role, &addresses);
        }
    }

    /// `known_addresses` come from the ledger, and are tried after the configured ones.
    fn dial_peer(&mut self, name: &MemberName, role: Role, known_addresses: &[String]) {
        let configured = self
            .configured_peers
            .iter()
            .filter(|peer| peer.name == *name)
            .flat_map(|peer| &peer.addresses);
        let mut addresses: Vec<String> = configured.cloned().collect();
        for address in known_addresses {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses.truncate(MAX_ADDRESSES_PER_MEMBER);
        let is_local = name.as_str() == self.identity.name.as_str();
        if self.identity.role == LinkRole::Arbitrator || is_local || addresses.is_empty() {
            return;
        }
        if self
            .dialled_addresses
            .get(name)
            .is_some_and(|known_addresses| *known_addresses == addresses)
        {
            return;
        }
        let Some(identity) = peer_identity(&self.identity.tenant, role, name) else { return };
        match self.link.add_peer(PeerToDial { identity, addresses: addresses.clone() }) {
            Ok(()) => {
                self.dialled_addresses.insert(name.clone(), addresses);
            }
            Err(e) => tracing::error!(peer = %name, "cannot add the peer: {e}"),
        }
    }

    pub(super) fn current_connectivity(&self) -> PeerConnectivity {
        let mut reports = self.peer_connectivity.clone();
        reports.retain(|name, _| self.reachable_peers.contains(name));
        reports
    }

    /// Only peers in the ledger's configuration are listed, and only they receive the report.
    pub(super) fn broadcast_connected_peers(&self) -> Option<()> {
        let (members, _) = self.member.ledger()?.configuration();
        let connected =
            self.reachable_peers.iter().filter(|name| members.member_id(name).is_some());
        let names: Vec<_> = connected.collect();
        let frame = encode_frame(Channel::Links, &names).ok()?;
        for name in names {
            let to = Name::new(name.as_str()).ok()?;
            // A failed send is ignored, because reports are only for display, and the peer gets a
            // new one when it reconnects.
            let _ = self.link.send_frame(&self.identity.tenant, &to, frame.clone().into());
        }
        Some(())
    }

    /// Returns `None` if the frame was dropped as oversized or malformed.
    pub(super) fn store_connectivity_report(
        &mut self,
        from: &MemberName,
        frame: &[u8],
    ) -> Option<()> {
        let frame = Some(frame).filter(|frame| frame.len() <= MAX_CONNECTIVITY_REPORT_BYTES)?;
        let names = postcard::from_bytes(frame).ok()?;
        // Ignore a report that arrives after the peer's `Down` event. That event is what removes
        // the peer's report, so a later one would stay although the peer is gone.
        if self.connected_peers.contains(from) {
            self.peer_connectivity.insert(from.clone(), names);
        }
        Some(())
    }
}
