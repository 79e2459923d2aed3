//! Keeps a copy of a site's machine from taking the place of the original.
//!
//! A clone has the site's certificate and store, and would pass for the site after a restart. It
//! could then run the site's services beside the original, and cast a second vote. So its
//! connections are refused before any message passes. Two things give a clone away:
//! - It lacks the address at which its store last ran, and says so in its hello.
//! - The site's earlier process still answers at another address. A copy of the machine's memory
//!   has the same process, but says that it has lost the connection that still answers.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::Link;
use super::conn::PeerConnection;
use super::hello::Hello;
use super::state::LinkState;
use crate::error::Refusal;
use crate::identity::{Identity, Tenant};
use crate::limits::MAX_ACK_DELAY;
use crate::sync::lock;

/// A clone dials about once a second, so it has stopped if it is silent for this long.
const SIGHTING_LIFETIME: Duration = Duration::from_secs(10);
const MAX_SIGHTINGS: usize = 256;
/// Several, so that one lost packet does not hide the original.
const PROBE_COUNT: u32 = 4;

/// The relation between a member and the machine that runs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// The member may move to another machine at any time, as between the nodes of a site.
    #[default]
    Movable,
    /// The member has one machine.
    Fixed,
    /// This machine lacks the address of the member's machine, so it takes no connection.
    AwayFromHome,
}

/// A clone whose connection was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CloneSighting {
    /// The member that was cloned, or else the one that has refused this machine.
    pub member: Identity,
    /// `None` if the original is not connected.
    pub original: Option<SocketAddr>,
    /// `None` if `member` claims that this machine is a clone. It has no evidence for that.
    pub clone: Option<SocketAddr>,
    seen_at: Instant,
}

impl Link {
    /// Applies to the connections that are made from now on.
    pub fn set_placement(&self, placement: Placement) {
        *lock(&self.inner.placement) = placement;
    }

    pub fn placement(&self) -> Placement {
        *lock(&self.inner.placement)
    }

    /// Returns the clones that have dialled in the last ten seconds.
    pub fn recent_clones(&self, tenant: &Tenant) -> Vec<CloneSighting> {
        let sightings = lock(&self.inner.clone_sightings);
        let is_recent = |sighting: &&CloneSighting| {
            sighting.member.tenant == *tenant && sighting.seen_at.elapsed() < SIGHTING_LIFETIME
        };
        sightings.iter().filter(is_recent).cloned().collect()
    }
}

impl LinkState {
    /// Checks a dialler before it replaces the connection of `peer`. Takes a few round trips if
    /// another process of that member has a connection from another address.
    pub(super) async fn refuse_clone(
        &self,
        peer: &Identity,
        hello: &Hello,
        remote: SocketAddr,
    ) -> Result<(), Refusal> {
        let other = self.connection_to(&peer.tenant, &peer.name).filter(|current| {
            hello.disowns(&current.origin, self.incarnation)
                && current.quic.remote_address() != remote
        });
        let is_clone = match (hello.placement, &other) {
            (Placement::AwayFromHome, _) => true,
            (Placement::Fixed, Some(current)) => {
                !current.is_suspect() && responds_to_probe(current).await
            }
            _ => false,
        };
        if !is_clone {
            return Ok(());
        }
        let original = other.map(|current| current.quic.remote_address());
        self.record_clone(peer, original, Some(remote));
        Err(Refusal::ClonedMachine)
    }

    pub(super) fn record_clone(
        &self,
        member: &Identity,
        original: Option<SocketAddr>,
        clone: Option<SocketAddr>,
    ) {
        let mut sightings = lock(&self.clone_sightings);
        sightings.retain(|sighting| sighting.seen_at.elapsed() < SIGHTING_LIFETIME);
        let known = sightings.iter().position(|sighting| {
            sighting.member == *member && sighting.clone.is_some() == clone.is_some()
        });
        if let Some(index) = known {
            sightings.swap_remove(index);
        } else if let Some(clone) = clone {
            let original = original.map(tracing::field::display);
            tracing::warn!(%member, original, %clone, "refused a clone of a member's machine");
        }
        if sightings.len() < MAX_SIGHTINGS {
            let seen_at = Instant::now();
            sightings.push(CloneSighting { member: member.clone(), original, clone, seen_at });
        }
    }
}

/// Returns true if the peer acknowledges a packet soon.
async fn responds_to_probe(conn: &PeerConnection) -> bool {
    let acks_before = conn.quic.stats().frame_rx.acks;
    for _ in 0..PROBE_COUNT {
        conn.send_probe();
        sleep(conn.quic.rtt() / 2 + MAX_ACK_DELAY).await;
        if conn.quic.close_reason().is_some() {
            return false;
        }
        if conn.quic.stats().frame_rx.acks != acks_before {
            return true;
        }
    }
    false
}
