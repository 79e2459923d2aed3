//! Finds paths that drop the packets of a handshake.
//!
//! QUIC pads a handshake's packets to 1,200 bytes, while renewals are small. So a connection
//! survives a path whose MTU has shrunk, but its replacement never comes up. The peer echoes each
//! probe at the same size, which tests both directions.

use bytes::BytesMut;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::conn::PeerConnection;
use super::{Link, congestion};
use crate::identity::{Name, Tenant};
use crate::limits::MAX_ACK_DELAY;

const REQUEST_PREFIX: &[u8] = b"tierce-echo?";
const RESPONSE_PREFIX: &[u8] = b"tierce-echo!";
/// With QUIC's headers, a datagram of this size makes a packet of 1,200 bytes.
const LARGE_PROBE_BYTES: usize = 1_171;
/// At 20 % loss in each direction, chance loses that many large probes in one of 30,000 checks.
const MIN_LOST_PROBES: u64 = 10;
const MAX_ATTEMPTS: u64 = 2 * MIN_LOST_PROBES;

impl Link {
    /// Returns the connected peers that answer small packets, but no packet of a handshake's size.
    /// Takes one round trip if all paths are sound, and at most 80 round trips plus 2 s. A peer
    /// that answers nothing is not listed.
    pub async fn find_peers_with_small_mtu(&self, tenant: &Tenant) -> Vec<Name> {
        let mut checks = JoinSet::new();
        for conn in self.inner.connections() {
            if conn.peer_cert.identity.tenant == *tenant && !conn.is_suspect() {
                checks.spawn(async move {
                    drops_large_packets(&conn).await.then(|| conn.peer_cert.identity.name.clone())
                });
            }
        }
        let mut peers: Vec<_> = checks.join_all().await.into_iter().flatten().collect();
        peers.sort();
        peers
    }
}

/// The responses that a connection has received to its probes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EchoCounts {
    large: u64,
    small: u64,
}

async fn drops_large_packets(conn: &PeerConnection) -> bool {
    let mut counts = conn.echo_counts.subscribe();
    let before = *counts.borrow_and_update();
    let response_timeout = conn.quic.rtt() * 2 + MAX_ACK_DELAY * 2;
    for _ in 0..MAX_ATTEMPTS {
        // Sent together, the two probes could share one packet.
        for size in [LARGE_PROBE_BYTES, 0] {
            send_padded(conn, REQUEST_PREFIX, size);
            let _ = timeout(response_timeout, counts.changed()).await;
            if counts.borrow_and_update().large > before.large {
                return false;
            }
        }
        if counts.borrow().small >= before.small + MIN_LOST_PROBES {
            return true;
        }
    }
    false
}

/// Returns false if `datagram` is neither a probe nor the response to one.
pub(super) fn handle_datagram(conn: &PeerConnection, datagram: &[u8]) -> bool {
    if datagram.starts_with(REQUEST_PREFIX) {
        send_padded(conn, RESPONSE_PREFIX, datagram.len());
    } else if datagram == RESPONSE_PREFIX {
        conn.echo_counts.send_modify(|counts| counts.small += 1);
    } else if datagram.starts_with(RESPONSE_PREFIX) {
        conn.echo_counts.send_modify(|counts| counts.large += 1);
    } else {
        return false;
    }
    true
}

fn send_padded(conn: &PeerConnection, prefix: &[u8], size: usize) {
    let size = conn.quic.max_datagram_size().unwrap_or(0).min(size);
    let mut datagram = BytesMut::from(prefix);
    datagram.resize(size.max(prefix.len()), 0);
    let _ = congestion::send_datagram(&conn.quic, datagram.freeze());
}
