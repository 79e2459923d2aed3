//! Does the part of a reload that may wait for a disk or a resolver, away from the main loop.

use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use tierce_config::Config;
use tierce_link::resolver::Resolver;
use tierce_sys::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::startup::peer_addresses;
use crate::backend::ReloadError;
use crate::limits::{RELOAD_LOOKUP_TIMEOUT, RELOAD_READ_TIMEOUT};
use crate::routes::PreloadedBackends;

/// Reads the file, unless `parsed` stands for it, and the key files of its routes.
pub(super) async fn load_config(
    path: PathBuf,
    parsed: Option<Config>,
) -> Result<(Config, PreloadedBackends), ReloadError> {
    let load = spawn_blocking(move || {
        let config = parsed.map_or_else(|| Config::load(&path), Ok).map_err(Box::new)?;
        let backends = PreloadedBackends::load(&config);
        Ok((config, backends))
    });
    let loaded = timeout(RELOAD_READ_TIMEOUT, load).await.ok().and_then(Result::ok);
    loaded.ok_or(ReloadError::ReadTimeout)?
}

/// Returns a member whose new addresses are all in a family that `socket` lacks.
pub(super) async fn find_unreachable_member(
    old: &Config,
    new: &Config,
    socket: SocketAddr,
) -> Option<String> {
    let (old_peers, deadline) = (peer_addresses(old), Instant::now() + RELOAD_LOOKUP_TIMEOUT);
    for peer in peer_addresses(new).into_iter().filter(|peer| !old_peers.contains(peer)) {
        if is_unreachable_from(socket, &peer.addresses, deadline).await {
            return Some(peer.name.to_string());
        }
    }
    None
}

/// A name that does not resolve by `deadline` counts as reachable, because it may be.
async fn is_unreachable_from(socket: SocketAddr, addresses: &[String], deadline: Instant) -> bool {
    if socket.ip() == Ipv6Addr::UNSPECIFIED {
        return false;
    }
    for address in addresses {
        let targets = timeout_at(deadline, Resolver::global().resolve(address)).await;
        let targets = targets.unwrap_or_default();
        if targets.is_empty() || targets.iter().any(|t| t.is_ipv4() == socket.is_ipv4()) {
            return false;
        }
    }
    !addresses.is_empty()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn name_with_addresses_of_the_other_family_is_unreachable() {
        // The system's resolver reads this short form as 127.0.0.1, whatever its hosts file says.
        let (name, deadline) = (["127.1:9930".to_owned()], Instant::now() + Duration::from_mins(1));
        for (socket, expected) in [("[::1]:1", true), ("[::]:1", false), ("0.0.0.0:1", false)] {
            let socket = socket.parse().unwrap();
            assert_eq!(is_unreachable_from(socket, &name, deadline).await, expected, "{socket}");
        }
    }
}
