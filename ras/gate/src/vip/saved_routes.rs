//! Keeps the static routes of an interface that has only service addresses in a file.
//!
//! The kernel deletes those routes with the last address. The memory of a [`VipManager`] does not
//! cover a restart of the agent, or an address that expires because the agent has failed.

use std::path::PathBuf;

use tierce_sys::fs::AtomicWrite;

use super::static_routes::{StaticRoute, list_configured_routes};
use super::{AssignedAddress, Link, VipManager};

impl VipManager {
    /// Makes this manager save routes in `directory`, which must not outlast a reboot.
    #[must_use]
    pub fn with_route_directory(self, directory: PathBuf) -> Self {
        Self { route_directory: Some(directory), ..self }
    }

    /// Saves the static routes of `link`, in case its addresses expire. Call it every few seconds
    /// while the link has service addresses, and no other IPv4 address.
    pub fn save_routes(&self, link: Link) {
        self.write_route_file(link, list_configured_routes(link).iter());
    }

    /// If `link` has no IPv4 address, lets the next `add_address` restore its saved routes.
    pub fn load_saved_routes(&mut self, link: Link) {
        let Some(Ok(content)) = self.route_file_path(link).map(std::fs::read) else { return };
        let is_empty = |all: Vec<AssignedAddress>| !all.iter().any(|a| a.is_ipv4_on(link));
        if self.list_addresses().is_ok_and(is_empty) {
            self.deferred_routes.retain(|route| !route.is_on(link));
            let mut rest = content.as_slice();
            self.deferred_routes.extend(std::iter::from_fn(|| StaticRoute::decode(&mut rest)));
        }
    }

    pub(super) fn save_deferred_routes(&self, link: Link) {
        self.write_route_file(link, self.deferred_routes.iter().filter(|route| route.is_on(link)));
    }

    fn write_route_file<'a>(&self, link: Link, routes: impl Iterator<Item = &'a StaticRoute>) {
        let Some(path) = self.route_file_path(link) else { return };
        let content: Vec<u8> = routes.flat_map(StaticRoute::encode).collect();
        // Status warns about each such interface, and a failure must not stop a renewal or a stop.
        if content.is_empty() {
            let _ = std::fs::remove_file(path);
        } else {
            let _ = path.parent().map(std::fs::create_dir_all);
            let _ = AtomicWrite::volatile().write(&path, content);
        }
    }

    fn route_file_path(&self, link: Link) -> Option<PathBuf> {
        Some(self.route_directory.as_ref()?.join(link.index.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn routes_return_after_a_restart_and_after_an_expiry() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        let (directory, ip) = (tempfile::tempdir().unwrap(), "10.9.0.100".parse().unwrap());
        let start = || {
            let mut vip = VipManager::open().unwrap().with_route_directory(directory.path().into());
            let link = vip.find_link("v0").unwrap();
            vip.load_saved_routes(link);
            vip.add_address(link, ip, 24, Duration::from_secs(50)).unwrap();
            (vip, link, run_ip("-4 route show default").replace(" linkdown", ""))
        };
        let (mut vip, link, _) = start();
        run_ip("route add default via 10.9.0.254");
        run_ip("route append default via 10.9.0.253 src 10.9.0.100");
        let (.., expected) = start();
        vip.delete_address(link, ip, 24).unwrap();
        let (mut vip, _, routes) = start();
        assert_eq!(routes, expected);

        run_ip("route del default via 10.9.0.253");
        let (.., expected) = start();
        assert_eq!(expected.lines().count(), 1, "a restart has restored a deleted route");
        vip.save_routes(link);
        run_ip("address flush dev v0");
        vip.delete_address(link, ip, 24).unwrap();
        assert_eq!(start().2, expected);
    }
}
