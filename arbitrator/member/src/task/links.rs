//! Connectivity reports: each member sends the list of its connected peers to the others.
//!
//! The reports let `tierce status` show a broken link between two other members, which may prevent
//! the next failover. They are for display only and do not affect the protocol.

use std::collections::BTreeMap;

use tierce_link::Name;
use tierce_ticket::ids::MemberName;
use tierce_wire::{Channel, encode_frame};
use tokio::sync::oneshot;

use super::{MemberHandle, MemberTask, TaskInput};

const MAX_CONNECTIVITY_REPORT_BYTES: usize = 8 << 10;

/// For each peer that has reported, the members that it is connected to.
pub type PeerConnectivity = BTreeMap<MemberName, Vec<MemberName>>;

impl MemberHandle {
    /// Returns the latest report of each connected peer, or nothing if the member has stopped.
    pub async fn peer_connectivity(&self) -> PeerConnectivity {
        let (reply, links) = oneshot::channel();
        let _ = self.input_tx.send(TaskInput::QueryLinks(reply)).await;
        links.await.unwrap_or_default()
    }
}

impl MemberTask {
    /// Only peers in the ledger's configuration are listed, and only they receive the report.
    pub(super) fn broadcast_connected_peers(&self) -> Option<()> {
        let (members, _) = self.member.ledger()?.configuration();
        let connected =
            self.connected_peers.iter().filter(|name| members.member_id(name).is_some());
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
