//! Detects another process's session with a router, before the speaker sends anything.
//!
//! Connecting is no safe test. With graceful restart, a new connection replaces the established one
//! (RFC 4724 section 4.2). A router in BFD strict mode accepts none until we have sent BFD.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;

use nix::net::if_::if_nametoindex;
use tierce_bfd::driver::select_source;
use tierce_bfd::socket_table::find_tcp_connections;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::config::SpeakerConfig;
use crate::limits::CONFLICT_SEARCH_TIMEOUT;

struct SearchRequest {
    source: IpAddr,
    peer: SocketAddr,
    response_tx: oneshot::Sender<bool>,
}

thread_local! {
    /// The speaker's thread sends BFD to other routers. So it must neither search a busy server's
    /// sockets, nor start a thread for each attempt (decision 0092). The worker inherits the
    /// network namespace of the thread that it serves.
    static SEARCH_QUEUE: mpsc::Sender<SearchRequest> = {
        let (queue, requests) = mpsc::channel();
        let _ = thread::Builder::new().name("bgp-conflicts".into()).spawn(move || {
            for SearchRequest { source, peer, response_tx } in requests {
                if !response_tx.is_closed() {
                    let _ = response_tx.send(has_foreign_connection(source, peer));
                }
            }
        });
        queue
    };
}

/// Returns false if the answer is unknown, because a failover must not depend on this check.
pub(crate) async fn is_session_in_use(config: Arc<SpeakerConfig>) -> bool {
    // Addresses do not identify a session on loopback.
    if config.peer.ip().is_loopback() {
        return false;
    }
    let mut peer = config.peer;
    if let (SocketAddr::V6(peer), Some(name)) = (&mut peer, &config.peer_interface) {
        let Ok(index) = if_nametoindex(name.as_str()) else { return false };
        peer.set_scope_id(index);
    }
    let Ok(source) = select_source(config.local_addr, peer) else { return false };
    let (response_tx, response) = oneshot::channel();
    let _ = SEARCH_QUEUE.with(|queue| queue.send(SearchRequest { source, peer, response_tx }));
    matches!(timeout(CONFLICT_SEARCH_TIMEOUT, response).await, Ok(Ok(true)))
}

fn has_foreign_connection(source: IpAddr, peer: SocketAddr) -> bool {
    let scope_id = match peer {
        SocketAddr::V6(peer) => peer.scope_id(),
        SocketAddr::V4(_) => 0,
    };
    find_tcp_connections(peer.port()).iter().any(|socket| {
        (socket.local.ip(), socket.remote.ip()) == (source, peer.ip())
            && (scope_id == 0 || socket.interface_index == scope_id)
            && socket.inode != 0
            && !is_own_socket(socket.inode)
    })
}

/// During a reload, the replaced speaker can still have the session. Its successor must not wait.
fn is_own_socket(inode: u32) -> bool {
    let name = PathBuf::from(format!("socket:[{inode}]"));
    let mut descriptors = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    descriptors.any(|entry| fs::read_link(entry.path()).is_ok_and(|target| target == name))
}
