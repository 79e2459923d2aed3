//! Keeps the link's packets from leaving with a service address as their source (S5).
//!
//! Such an address moves away with its ticket, and a standby's gate drops its packets.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::resolver::Resolver;

/// Bounds the route lookups of a large transfer.
const CHOICE_LIFETIME: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) struct SourceSelector {
    pub(super) service_addresses: Vec<IpAddr>,
    /// `host:port`. At a site of many nodes, most of them belong to other machines.
    pub(super) member_addresses: Vec<String>,
    choices: HashMap<SocketAddr, (Instant, Option<IpAddr>)>,
}

impl SourceSelector {
    /// Returns `None` if the kernel's choice is no service address, or if there is no substitute.
    pub(super) fn substitute_source(&mut self, destination: SocketAddr) -> Option<IpAddr> {
        if self.service_addresses.is_empty() {
            return None;
        }
        self.choices.retain(|_, (chosen_at, _)| chosen_at.elapsed() < CHOICE_LIFETIME);
        if let Some((_, source)) = self.choices.get(&destination) {
            return *source;
        }
        let source = self.choose_substitute(destination);
        self.choices.insert(destination, (Instant::now(), source));
        source
    }

    fn choose_substitute(&self, mut destination: SocketAddr) -> Option<IpAddr> {
        destination.set_ip(destination.ip().to_canonical());
        // Connecting a UDP socket only looks the route up.
        let routed_source = |local: IpAddr| {
            let socket = UdpSocket::bind((local, 0)).ok()?;
            socket.connect(destination).ok()?;
            Some(socket.local_addr().ok()?.ip())
        };
        let wildcard = match destination {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        routed_source(wildcard).filter(|source| self.service_addresses.contains(source))?;
        self.member_addresses
            .iter()
            .flat_map(|address| Resolver::global().cached_targets(address))
            .filter(|local| local.is_ipv4() == destination.is_ipv4())
            .find_map(|local| routed_source(local.ip()))
    }
}
