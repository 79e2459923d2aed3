//! Chooses the address on which the agent listens for other members.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use crate::types::{Config, DEFAULT_MEMBER_PORT, MemberConfig};

impl Config {
    /// Returns `listen`, or its default. The same socket dials, so it must suit all members.
    pub fn listen_address(&self) -> SocketAddr {
        self.listen.unwrap_or_else(|| {
            let mut addresses = self.members.iter().flat_map(literal_addresses);
            let may_need_ipv6 = addresses.any(|address| address.is_none_or(|a| a.is_ipv6()));
            if may_need_ipv6 && UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok() {
                (Ipv6Addr::UNSPECIFIED, DEFAULT_MEMBER_PORT).into()
            } else {
                (Ipv4Addr::UNSPECIFIED, DEFAULT_MEMBER_PORT).into()
            }
        })
    }

    /// Returns a member that has only addresses of a family that a socket at `listen` lacks.
    pub fn find_member_unreachable_from(&self, listen: SocketAddr) -> Option<&str> {
        let is_dual_stack = listen.ip() == Ipv6Addr::UNSPECIFIED;
        let is_unreachable = |member: &&MemberConfig| {
            let addresses = literal_addresses(member);
            !addresses.is_empty()
                && addresses.iter().all(|a| a.is_some_and(|a| a.is_ipv4() != listen.is_ipv4()))
        };
        let mut others = self.members.iter().filter(|m| !is_dual_stack && m.name != self.site);
        others.find(is_unreachable).map(|member| member.name.as_str())
    }
}

/// A host name gives `None`.
fn literal_addresses(member: &MemberConfig) -> Vec<Option<SocketAddr>> {
    if member.addresses.is_empty() {
        return member.nodes.iter().map(|node| node.addresses.first().copied()).collect();
    }
    member.addresses.iter().map(|address| address.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check_config;

    fn config(keys: &str, peer: &str) -> Config {
        let text = format!(
            "tenant = 't'\nsite = 'a'\n{keys}\nmember = [\
             {{ name = 'a', role = 'site', addresses = ['10.0.0.1:9930'] }}, \
             {{ name = 'b', role = 'site', addresses = ['{peer}:9930'] }}]"
        );
        toml::from_str(&text).unwrap()
    }

    #[test]
    fn default_covers_the_families_of_all_members() {
        let has_ipv6 = UdpSocket::bind("[::]:0").is_ok();
        assert_eq!(config("", "10.0.0.2").listen_address().to_string(), "0.0.0.0:9930");
        for peer in ["[2001:db8::2]", "b.example"] {
            assert_eq!(config("", peer).listen_address().is_ipv6(), has_ipv6, "{peer}");
        }
    }

    #[test]
    fn socket_that_cannot_reach_a_member_is_named() {
        let is_named = |keys| {
            let diagnostics = check_config(&config(keys, "[2001:db8::2]"));
            diagnostics.iter().any(|diagnostic| diagnostic.location == "listen")
        };
        assert!(is_named("listen = '0.0.0.0:9930'") && !is_named("listen = '[::]:9930'"));
        let refused = config("", "10.0.0.2").non_reloadable_changes(&config("", "[2001:db8::2]"));
        assert!(refused.iter().any(|change| change.contains("address family")), "{refused:?}");
    }
}
