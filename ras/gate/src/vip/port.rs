//! Recognizes the ports of bridges, bonds and teams.
//!
//! The kernel accepts an address on a port, but delivers the port's packets to its master. The
//! address's subnet route can then shadow the master's, which cuts the host off. Otherwise an
//! IPv4 address still answers through the master, so its removal would cause an outage.

use std::fmt;

use nix::net::if_::if_indextoname;

use super::{Link, VipManager};
use crate::netlink::find_attr;

const IFLA_MASTER: u16 = 10;
pub(super) const IFLA_LINKINFO: u16 = 18;
const IFLA_INFO_SLAVE_KIND: u16 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MasterId {
    /// The index of a bridge, bond or team.
    Layer2(u32),
    OpenVswitch,
    /// The index of a master whose members carry their own addresses, such as a VRF.
    Other(u32),
}

/// The interface that can carry an address in place of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Master {
    Named(String),
    /// The kernel knows only the datapath that all bridges share.
    OpenVswitch,
    Unknown,
}

impl fmt::Display for Master {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Named(name) => write!(f, "the interface {name}"),
            Self::OpenVswitch => f.write_str("its bridge (ovs-vsctl show)"),
            Self::Unknown => f.write_str("its master (ip link)"),
        }
    }
}

pub(super) fn parse_master(link_attrs: &[u8]) -> Option<MasterId> {
    let index = u32::from_ne_bytes(*find_attr(link_attrs, IFLA_MASTER)?.first_chunk()?);
    let info = find_attr(link_attrs, IFLA_LINKINFO);
    Some(match info.and_then(|info| find_attr(info, IFLA_INFO_SLAVE_KIND)) {
        Some(b"bridge\0" | b"bond\0" | b"team\0") => MasterId::Layer2(index),
        Some(b"openvswitch\0") => MasterId::OpenVswitch,
        _ => MasterId::Other(index),
    })
}

impl Link {
    pub fn is_port(&self) -> bool {
        matches!(self.master, Some(MasterId::Layer2(_) | MasterId::OpenVswitch))
    }
}

impl VipManager {
    /// Returns `None` unless `link` is a port. For a port of a bond in a bridge, it is the bridge.
    pub fn find_master(&mut self, link: Link) -> Option<Master> {
        let index = match link.master? {
            MasterId::Layer2(index) => index,
            MasterId::OpenVswitch => return Some(Master::OpenVswitch),
            MasterId::Other(_) => return None,
        };
        let Ok(Some(master)) = self.query_link(index, None) else { return Some(Master::Unknown) };
        Some(self.find_master(master).unwrap_or_else(|| {
            if_indextoname(index)
                .map_or(Master::Unknown, |name| Master::Named(name.to_string_lossy().into_owned()))
        }))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::netlink::MessageBuilder;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn a_vrf_member_is_no_port() {
        let mut link = VipManager::open().unwrap().find_link("lo").unwrap();
        for kind in ["bridge", "bond", "team", "openvswitch", "vrf"] {
            let mut attrs = MessageBuilder::default();
            attrs.put_attr(IFLA_MASTER, &7u32.to_ne_bytes());
            attrs.put_nested(IFLA_LINKINFO, |info| info.put_str(IFLA_INFO_SLAVE_KIND, kind));
            link.master = parse_master(attrs.as_bytes());
            assert!(link.master.is_some(), "{kind}");
            assert_eq!(link.is_port(), kind != "vrf", "{kind}");
        }
    }

    #[test]
    fn a_port_keeps_its_address_but_yields_the_subnet_route() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        run_ip("link add br0 up type bridge");
        let (mut vip, address) = (VipManager::open().unwrap(), "10.9.0.100".parse().unwrap());
        let link = vip.find_link("v0").unwrap();
        vip.add_address(link, address, 24, Duration::MAX).unwrap();
        run_ip("link set v0 master br0");
        run_ip("address add 10.9.0.1/24 dev br0 metric 425");
        let link = vip.find_link("v0").unwrap();
        vip.add_address(link, address, 24, Duration::MAX).unwrap();
        assert_eq!(vip.find_master(link), Some(Master::Named("br0".into())));
        assert!(run_ip("address show v0").contains("10.9.0.100/24"));
        assert!(run_ip("route get 10.9.0.3").contains("dev br0"));
        vip.delete_address(link, address, 24).unwrap();
        assert_eq!(run_ip("route show dev v0"), "");
    }
}
