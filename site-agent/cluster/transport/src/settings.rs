//! Validates the settings with which a node joins its ring, and derives the link settings from
//! them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use tierce_ring::NodeId;

use crate::error::MembershipError;
use crate::limits::{MAX_NETWORK_PATHS, MAX_SITE_KEYS};
use crate::link::{LinkSettings, LinkTiming, SiteKey};

/// Nodes, addresses, keys and timeouts may change at run time (`Membership::reconfigure`).
#[derive(Clone, Debug)]
pub struct Settings {
    pub ring: tierce_ring::Settings,
    /// Addresses of all nodes, this one included: one for each network, in the same order.
    pub addresses: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The site's keys, the newest last. To change keys, add the new one on each node, then remove
    /// the old one on each: a key is used as soon as all nodes that can be reached know it.
    pub keys: Vec<SiteKey>,
    /// The directory in which the ring sequence number is stored. It is locked while the membership
    /// thread runs.
    pub state_dir: PathBuf,
}

impl Settings {
    /// Checks the settings without touching the network or the disk.
    ///
    /// # Errors
    ///
    /// Fails if the ring settings are invalid, the number of keys or of a node's addresses is out
    /// of range, or an address is duplicated, unspecified or of the wrong family for its network.
    pub fn validate(&self) -> Result<(), MembershipError> {
        self.ring.validate()?;
        if !(1..=MAX_SITE_KEYS).contains(&self.keys.len()) {
            return Err(MembershipError::InvalidKeyCount(self.keys.len()));
        }
        let local = self.local_addresses();
        let mut seen = Vec::new();
        for node in self.ring.node_ids() {
            let addresses = self.addresses.get(&node).map_or(&[][..], Vec::as_slice);
            if !(1..=MAX_NETWORK_PATHS).contains(&addresses.len()) {
                return Err(MembershipError::InvalidAddressCount { node, count: addresses.len() });
            }
            let invalid = |reason| Err(MembershipError::InvalidAddresses { node, reason });
            if addresses.iter().zip(local).any(|(a, b)| a.is_ipv4() != b.is_ipv4()) {
                return invalid("in one network some nodes have IPv4 and some IPv6 addresses");
            }
            if addresses.iter().any(|address| seen.contains(address)) {
                return invalid("an address is listed twice");
            }
            if addresses.iter().any(|a| a.ip().is_unspecified() || a.port() == 0) {
                return invalid("an address or port is 0, which the others cannot reach");
            }
            seen.extend(addresses);
        }
        Ok(())
    }

    pub(crate) fn local_addresses(&self) -> &[SocketAddr] {
        self.addresses.get(&self.ring.local_id).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn link_settings(&self) -> LinkSettings {
        let local_id = self.ring.local_id;
        let networks = self.local_addresses().len();
        let others = self.ring.node_ids().into_iter().filter(|node| *node != local_id);
        let peer = |node| {
            let list = self.addresses.get(&node).into_iter().flatten();
            (node, list.take(networks).copied().collect())
        };
        let timing = LinkTiming::from_token_timeout(self.ring.timing.token_timeout);
        LinkSettings {
            local_id,
            peers: others.map(peer).collect(),
            keys: self.keys.clone(),
            timing,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn two_node_settings(addresses: [&[&str]; 2]) -> Settings {
        let parse = |list: &[&str]| list.iter().map(|a| a.parse().unwrap()).collect();
        let nodes = [NodeId(1), NodeId(2)];
        Settings {
            ring: tierce_ring::Settings::new(NodeId(1), nodes),
            addresses: nodes.into_iter().zip(addresses.map(parse)).collect(),
            keys: vec![SiteKey::new(&[1; 32]).unwrap()],
            state_dir: "/nowhere".into(),
        }
    }

    #[test]
    fn invalid_addresses_are_rejected_naming_the_node() {
        two_node_settings([&["10.0.0.1:5411", "[fd00::1]:5411"], &["10.0.0.2:5411"]])
            .validate()
            .unwrap();
        for (second, expected) in [
            (&[][..], "0 addresses"),
            (&["[fd00::1]:5411"], "IPv6"),
            (&["10.0.0.1:5411"], "twice"),
            (&["0.0.0.0:5411"], "cannot reach"),
        ] {
            let error =
                two_node_settings([&["10.0.0.1:5411"], second]).validate().unwrap_err().to_string();
            assert!(error.contains("node 2") && error.contains(expected), "{error}");
        }
    }
}
