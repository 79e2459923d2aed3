//! Where the certificate authority is, as seen from this machine.

use std::path::Path;

use tierce_link::Ca;
use tierce_link::limits::MAX_ADDRESSES_PER_LIST;
use tierce_link::pki::KeyList;
use tierce_ticket::configuration::Role;

use crate::types::Config;

impl Config {
    /// Like `ca_dir`, but `None` if the cluster has replaced that authority. Reads files.
    pub fn current_ca_dir(&self) -> Option<&Path> {
        self.ca_dir.as_deref().filter(|dir| {
            let pair = KeyList::load(&self.pki_dir()).zip(Ca::open(dir).ok());
            pair.is_none_or(|(list, ca)| list.has_authority(ca.certificate_der()))
        })
    }

    /// The addresses at which the authority may answer, the most likely first. Reads a file.
    pub fn authority_addresses(&self) -> Vec<String> {
        let location = KeyList::load(&self.pki_dir()).and_then(|list| list.authority_location);
        let mut sites: Vec<_> = self.members.iter().filter(|m| m.role == Role::Site).collect();
        sites.retain(|site| site.name != self.site || self.cluster.is_some());
        sites.sort_by_key(|site| {
            let has_authority = location.as_ref().is_some_and(|at| at.site.as_str() == site.name);
            (!has_authority, site.name == self.site)
        });
        let mut addresses: Vec<_> = sites.iter().flat_map(|site| site.addresses.clone()).collect();
        let node = location.and_then(|at| {
            let site = sites.iter().find(|site| site.name == at.site.as_str())?;
            let node = site.nodes.iter().find(|node| Some(&node.name) == at.node.as_ref())?;
            Some(node.default_agent_address()?.to_string())
        });
        addresses.sort_by_key(|address| Some(address) != node.as_ref());
        addresses.truncate(MAX_ADDRESSES_PER_LIST);
        addresses
    }
}
