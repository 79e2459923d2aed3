//! Lets a service bind to its address before that address is on its interface.
//!
//! A copy on `lo` brings no route, and with the scope `host` it is no source for other hosts. The
//! setting `ip_nonlocal_bind` would do the same, but for every program and address of the machine.

use std::net::IpAddr;
use std::time::Duration;

use nix::errno::Errno;

use super::{RTM_DELADDR, RTM_NEWADDR, VipError, VipManager, errno_mapper, lifetime_in_seconds};
use crate::netlink::{NLM_F_CREATE, NLM_F_REPLACE};

fn host_prefix_len(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl VipManager {
    /// Puts `address` on `lo`, or extends its lifetime there. `interface` is its later place.
    ///
    /// # Errors
    ///
    /// Fails without `CAP_NET_ADMIN`, or if the kernel rejects the request.
    pub fn add_placeholder(
        &mut self,
        interface: &str,
        address: IpAddr,
        lifetime: Duration,
    ) -> Result<(), VipError> {
        let (link, prefix_len) = (self.find_link("lo")?, host_prefix_len(address));
        // On `lo`, the placeholder may become the address, and a renewal cannot change the scope.
        if address.is_ipv6() || interface == "lo" {
            return self.add_address(link, address, prefix_len, lifetime).map(drop);
        }
        self.address_listing = None;
        let seconds = lifetime_in_seconds(lifetime);
        let (flags, form) = (NLM_F_CREATE | NLM_F_REPLACE, (prefix_len, libc::RT_SCOPE_HOST));
        self.send_address_request(RTM_NEWADDR, flags, link, address, form, Some(seconds))
            .map_err(errno_mapper("set the address"))
    }

    /// Succeeds if the placeholder is absent.
    ///
    /// # Errors
    ///
    /// Fails like `add_placeholder`.
    pub fn delete_placeholder(&mut self, address: IpAddr) -> Result<(), VipError> {
        self.address_listing = None;
        let (link, form) = (self.find_link("lo")?, (host_prefix_len(address), 0));
        match self.send_address_request(RTM_DELADDR, 0, link, address, form, None) {
            Ok(()) | Err(Errno::EADDRNOTAVAIL) => Ok(()),
            Err(errno) => Err(errno_mapper("remove the address")(errno)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;
    use crate::vip::test_namespace::{enter_namespace_with, run_ip};

    #[test]
    fn listener_outlasts_the_placeholder_that_it_has_bound_to() {
        if !tierce_tests::skip::has_root() {
            return;
        }
        enter_namespace_with(&[]);
        run_ip("link set lo up");
        let (mut vip, lifetime) = (VipManager::open().unwrap(), Duration::from_secs(50));
        let link = vip.find_link("v0").unwrap();
        for (ip, prefix_len) in [("10.9.0.100", 24), ("fd09::100", 128)] {
            let ip: IpAddr = ip.parse().unwrap();
            assert!(TcpListener::bind((ip, 80)).is_err());
            vip.add_placeholder("v0", ip, lifetime).unwrap();
            let _listener = TcpListener::bind((ip, 80)).unwrap();
            vip.add_address(link, ip, prefix_len, lifetime).unwrap();
            vip.delete_placeholder(ip).unwrap();
            assert!(!run_ip("address show dev lo").contains(&ip.to_string()));
            TcpStream::connect_timeout(&(ip, 80).into(), Duration::from_secs(10)).unwrap();
        }
    }
}
