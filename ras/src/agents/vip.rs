//! `ocf:tierce:vip`: adds the service's address to an interface, and tells the neighbours.

use std::net::IpAddr;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tierce_gate::vip::{ANNOUNCE_AT, Vip, VipError};
use tokio::time::{Instant, sleep_until};

use super::Agent;
use crate::about::{About, LEASE, Parameter, TICKET, action, monitor};
use crate::call::{Action, Call, Code, Failure, Health, Result};
use crate::lease;
use crate::process::{NET_RAW, capable, leave_behind, own_session};

/// The lifetime of an address that stays until it is removed.
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);

/// What it says about itself.
pub(crate) const ABOUT: About = About {
    name: "vip",
    short: "Service address that goes away by itself",
    long: "\
Sets an IPv4 or IPv6 address on an interface and tells the neighbours, four times within two \
seconds, because some switches are slow and some packets are lost. The parameters that it shares \
with ocf:heartbeat:IPaddr2 mean the same.

Use it behind ocf:tierce:gate in the same group. There is no search for duplicates: the ticket \
           says who has the address, and it must work at once.

When the node freezes: with the parameter lease the kernel removes the address by itself, at most \
half a second after the lease that follows the last monitor. Without lease it stays until the node \
is fenced.",
    parameters: &[
        Parameter::new("ip", "Service address", "The IPv4 or IPv6 address.").required(),
        Parameter::new(
            "nic",
            "Network interface",
            "Interface for the address. Without it, the one that has another address in the same \
             network.",
        ),
        Parameter::new(
            "cidr_netmask",
            "Network mask",
            "Length of the network's prefix, or an IPv4 mask. Without it, that of the interface's \
             other address in the same network, else the address stands alone (32 or 128).",
        ),
        LEASE,
        TICKET,
    ],
    actions: &[
        action("start", 20),
        action("stop", 20),
        monitor(10, 0, None),
        monitor(60, 10, None),
        action("reload-agent", 20),
        action("validate-all", 20),
        action("meta-data", 5),
    ],
};

/// Settings of one resource.
pub(crate) struct VipAgent {
    address: IpAddr,
    nic: Option<String>,
    prefix: Option<u8>,
    lease: Option<Duration>,
}

/// An interface with a network on it.
#[derive(Debug)]
struct VipPlace {
    nic: String,
    address: IpAddr,
    prefix: u8,
    flags: InterfaceFlags,
}

impl Agent for VipAgent {
    const ABOUT: &About = &ABOUT;

    fn read(call: &Call) -> Result<Self> {
        let address: IpAddr = call.need("ip", "an address such as 192.0.2.10")?;
        let prefix = call.text("cidr_netmask").map(|text| {
            let wrong =
                || Failure::config(format!("cidr_netmask={text:?} is no mask for {address}"));
            mask(text).filter(|prefix| *prefix <= width(address)).ok_or_else(wrong)
        });
        let nic = call.text("nic").map(str::to_owned);
        Ok(Self { address, nic, prefix: prefix.transpose()?, lease: lease::read(call)? })
    }

    async fn start(&self, call: &Call) -> Result<Health> {
        let (nic, prefix) = self.target()?;
        let mut vip = self.set(&nic, prefix)?;
        if let Err(error) = self.announce(&mut vip, &nic) {
            // The address works. Neighbours that still know the old holder will find out later.
            eprintln!("{} is set, but its neighbours were not told: {error}", self.address);
            return Ok(Health::Running);
        }
        leave_behind(call, "announce")?;
        Ok(Health::Running)
    }

    async fn stop(&self, _: &Call) -> Result<()> {
        let places = self.places()?;
        if places.is_empty() {
            return Ok(());
        }
        let mut vip = Vip::open()?;
        for place in places {
            let link = match vip.link(&place.nic) {
                Err(VipError::NoInterface(_)) => continue, // gone meanwhile, the address with it
                link => link?,
            };
            vip.delete(link, self.address, place.prefix)?;
        }
        Ok(())
    }

    async fn monitor(&self, call: &Call) -> Result<Health> {
        let places = self.places()?;
        let Some(place) = places.first() else { return Ok(Health::Stopped) };
        if let Some(lease) = self.lease
            && lease::extends(call, lease).await?
        {
            self.set(&place.nic, place.prefix)?;
        }
        if call.level >= 10 {
            if !place.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING) {
                let why =
                    format!("{} has no link; clients get no answer; see its cable", place.nic);
                return Err(Failure::error(why));
            }
            if !capable(NET_RAW) {
                let why = "neighbours cannot be told of a move: CAP_NET_RAW is missing".to_owned();
                return Ok(Health::Degraded { promoted: false, why });
            }
        }
        Ok(Health::Running)
    }

    async fn ready(&self, _: &Call) -> Result<()> {
        let (nic, _) = self.target()?;
        Vip::open().and_then(|mut vip| vip.link(&nic))?;
        if capable(NET_RAW) { Ok(()) } else { Err(VipError::NotPermitted.into()) }
    }

    async fn reload(&self, _: &Call) -> Result<()> {
        let (nic, prefix) = self.target()?;
        self.set(&nic, prefix).map(drop)
    }

    /// Repeats the announcements, as long as the address is still here.
    async fn stay(&self, _: &Call, _: Action) -> Result<()> {
        own_session();
        let begun = Instant::now();
        let (nic, _) = self.target()?;
        let mut vip = Vip::open()?;
        for after in ANNOUNCE_AT.into_iter().skip(1) {
            sleep_until(begun + after).await;
            if self.places()?.is_empty() {
                return Ok(());
            }
            self.announce(&mut vip, &nic)?;
        }
        Ok(())
    }
}

impl VipAgent {
    /// Adds the address, or renews its lifetime.
    fn set(&self, nic: &str, prefix: u8) -> Result<Vip> {
        let mut vip = Vip::open()?;
        let link = vip.link(nic)?;
        let lifetime = self.lease.unwrap_or(FOR_EVER);
        vip.add(link, self.address, prefix, lifetime)?;
        Ok(vip)
    }

    fn announce(&self, vip: &mut Vip, nic: &str) -> Result<(), VipError> {
        let link = vip.link(nic)?;
        vip.announce(link, self.address)
    }

    /// The interfaces that have the address now. Loopback counts only if it was asked for, because
    /// nodes behind a load balancer always have the address there.
    fn places(&self) -> Result<Vec<VipPlace>> {
        let here = |place: &VipPlace| match &self.nic {
            Some(nic) => place.nic == *nic,
            None => !place.flags.contains(InterfaceFlags::IFF_LOOPBACK),
        };
        Ok(networks()?.into_iter().filter(|p| p.address == self.address && here(p)).collect())
    }

    /// Where it is to stand.
    fn target(&self) -> Result<(String, u8)> {
        let same = |place: &VipPlace| {
            place.address != self.address
                && self.nic.as_ref().is_none_or(|nic| *nic == place.nic)
                && network(place.address, place.prefix) == network(self.address, place.prefix)
        };
        let found = networks()?.into_iter().find(same);
        let prefix = self.prefix.or(found.as_ref().map(|place| place.prefix));
        let nic = self.nic.clone().or(found.map(|place| place.nic)).ok_or_else(|| {
            Failure::new(
                Code::NotInstalled,
                format!(
                    "no interface of this node is in the network of {}; nothing was done; set nic",
                    self.address
                ),
            )
        })?;
        Ok((nic, prefix.unwrap_or(width(self.address))))
    }
}

/// All addresses of this node with their networks.
fn networks() -> Result<Vec<VipPlace>> {
    let all = getifaddrs().map_err(|errno| {
        Failure::error(format!(
            "the addresses of this node cannot be read: {errno}; nothing was done"
        ))
    })?;
    let place = |entry: nix::ifaddrs::InterfaceAddress| {
        Some(VipPlace {
            address: ip(entry.address.as_ref()?)?,
            prefix: ones(ip(entry.netmask.as_ref()?)?),
            nic: entry.interface_name,
            flags: entry.flags,
        })
    };
    Ok(all.filter_map(place).collect())
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
}

fn width(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn ones(mask: IpAddr) -> u8 {
    bits(mask).count_ones() as u8
}

/// The family and leading bits of an address. A prefix of length 0 does not count as a network.
fn network(address: IpAddr, prefix: u8) -> Option<(u8, u128)> {
    let width = width(address);
    (1..=width).contains(&prefix).then(|| (width, bits(address) >> (width - prefix)))
}

/// Parses a mask, given as a number of bits or as a dotted quad.
fn mask(text: &str) -> Option<u8> {
    if let Ok(prefix) = text.parse() {
        return Some(prefix);
    }
    let mask: std::net::Ipv4Addr = text.parse().ok()?;
    let prefix = mask.to_bits().leading_ones();
    (prefix == mask.to_bits().count_ones()).then_some(prefix as u8)
}

impl From<VipError> for Failure {
    fn from(error: VipError) -> Self {
        let code = match error {
            VipError::NotPermitted => Code::NotAllowed,
            VipError::NoInterface(_) => Code::NotInstalled,
            VipError::Kernel { .. } => Code::Error,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_are_read_in_both_ways_and_only_whole_ones() {
        let cases =
            [("24", Some(24)), ("255.255.255.0", Some(24)), ("255.0.255.0", None), ("x", None)];
        for (text, wanted) in cases {
            assert_eq!(mask(text), wanted, "{text}");
        }
    }

    #[test]
    fn an_address_belongs_to_a_network_of_its_own_family_alone() {
        let of = |text: &str, prefix| network(text.parse().unwrap(), prefix);
        assert_eq!(of("192.0.2.1", 24), of("192.0.2.200", 24));
        assert_ne!(of("192.0.2.1", 24), of("192.0.3.1", 24));
        assert_ne!(of("0.0.0.1", 32), of("::1", 32));
        assert_eq!(of("2001:db8::1", 64), of("2001:db8::ffff", 64));
    }
}
