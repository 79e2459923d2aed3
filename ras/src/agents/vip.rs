//! `ocf:tierce:vip`: adds the service's address to an interface, and tells the neighbours.

use std::net::IpAddr;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tierce_gate::vip::{ANNOUNCE_SCHEDULE, VipError, VipManager};
use tokio::time::{Instant, sleep_until};

use super::ResourceAgent;
use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::lease;
use crate::metadata::{
    AgentMetadata, LEASE_PARAMETER, ParameterSpec, TICKET_PARAMETER, action_spec, monitor_spec,
};
use crate::process::{
    CAP_NET_RAW, detach_from_parent_session, has_capability, spawn_background_action,
};

/// The lifetime of an address that stays until it is removed.
const INFINITE_LIFETIME: Duration = Duration::from_secs(u32::MAX as u64);

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "vip",
    short_description: "Service address that expires automatically",
    long_description: "\
Sets an IPv4 or IPv6 address on an interface and tells the neighbours, four times within two \
seconds, because some switches are slow and some packets are lost. The parameters that it shares \
with ocf:heartbeat:IPaddr2 mean the same.

Use it after ocf:tierce:gate in the same group. There is no duplicate address detection: the \
ticket says who has the address, and it must work at once.

When the node freezes: with the parameter lease the kernel removes the address by itself, at most \
half a second after the lease that follows the last monitor. Without lease it stays until the node \
is fenced.",
    parameters: &[
        ParameterSpec::new("ip", "Service address", "The IPv4 or IPv6 address.").required(),
        ParameterSpec::new(
            "nic",
            "Network interface",
            "Interface for the address. Without it, the one that has another address in the same \
             network.",
        ),
        ParameterSpec::new(
            "cidr_netmask",
            "Network mask",
            "Length of the network's prefix, or an IPv4 mask. Without it, that of the interface's \
             other address in the same network, or else a host prefix (32 or 128).",
        ),
        LEASE_PARAMETER,
        TICKET_PARAMETER,
    ],
    actions: &[
        action_spec("start", 20),
        action_spec("stop", 20),
        monitor_spec(10, 0, None),
        monitor_spec(60, 10, None),
        action_spec("reload-agent", 20),
        action_spec("validate-all", 20),
        action_spec("meta-data", 5),
    ],
};

pub(crate) struct VipAgent {
    address: IpAddr,
    nic: Option<String>,
    prefix_len: Option<u8>,
    lease_duration: Option<Duration>,
}

#[derive(Debug)]
struct InterfaceAddress {
    nic: String,
    address: IpAddr,
    prefix_len: u8,
    flags: InterfaceFlags,
}

impl ResourceAgent for VipAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        let address: IpAddr = call.required_param("ip", "an address such as 192.0.2.10")?;
        let prefix_len = call.raw_param("cidr_netmask").map(|text| {
            let invalid = || {
                ActionError::not_configured(format!(
                    "cidr_netmask={text:?} is not a valid mask for {address}"
                ))
            };
            parse_netmask(text)
                .filter(|prefix_len| *prefix_len <= address_bit_len(address))
                .ok_or_else(invalid)
        });
        let nic = call.raw_param("nic").map(str::to_owned);
        Ok(Self {
            address,
            nic,
            prefix_len: prefix_len.transpose()?,
            lease_duration: lease::parse_lease_param(call)?,
        })
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let (nic, prefix_len) = self.resolve_nic_and_prefix_len()?;
        let mut vip = self.assign_address(&nic, prefix_len)?;
        if let Err(error) = self.announce_address(&mut vip, &nic) {
            // The start still succeeds, because the address works. Neighbours that have cached the
            // old holder's MAC address find this node when their entry expires.
            eprintln!("{} is set, but its neighbours were not notified: {error}", self.address);
            return Ok(Health::Running);
        }
        spawn_background_action(call, "announce")?;
        Ok(Health::Running)
    }

    async fn stop(&self, _: &AgentCall) -> Result<()> {
        let assignments = self.find_interfaces_with_vip()?;
        if assignments.is_empty() {
            return Ok(());
        }
        let mut vip = VipManager::open()?;
        for assignment in assignments {
            let link = match vip.find_link(&assignment.nic) {
                // The interface has just been removed, and the address with it.
                Err(VipError::NoInterface(_)) => continue,
                link => link?,
            };
            vip.delete_address(link, self.address, assignment.prefix_len)?;
        }
        Ok(())
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        let assignments = self.find_interfaces_with_vip()?;
        let Some(assignment) = assignments.first() else { return Ok(Health::Stopped) };
        if let Some(lease) = self.lease_duration
            && lease::should_renew_lease(call, lease).await?
        {
            self.assign_address(&assignment.nic, assignment.prefix_len)?;
        }
        if call.check_level >= 10 {
            if !assignment.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING) {
                let reason = format!(
                    "{} has no link; clients get no answer; check its cable",
                    assignment.nic
                );
                return Err(ActionError::generic(reason));
            }
            if !has_capability(CAP_NET_RAW) {
                let reason =
                    "neighbours cannot be told of a move: CAP_NET_RAW is missing".to_owned();
                return Ok(Health::Degraded { promoted: false, reason });
            }
        }
        Ok(Health::Running)
    }

    async fn check_prerequisites(&self, _: &AgentCall) -> Result<()> {
        let (nic, _) = self.resolve_nic_and_prefix_len()?;
        VipManager::open().and_then(|mut vip| vip.find_link(&nic))?;
        if has_capability(CAP_NET_RAW) { Ok(()) } else { Err(VipError::NotPermitted.into()) }
    }

    async fn reload(&self, _: &AgentCall) -> Result<()> {
        let (nic, prefix_len) = self.resolve_nic_and_prefix_len()?;
        self.assign_address(&nic, prefix_len).map(drop)
    }

    /// Repeats the gratuitous ARP or neighbour advertisement according to `ANNOUNCE_SCHEDULE`, and
    /// stops early if the address is removed.
    async fn run_background_process(&self, _: &AgentCall, _: Action) -> Result<()> {
        detach_from_parent_session();
        let started_at = Instant::now();
        let (nic, _) = self.resolve_nic_and_prefix_len()?;
        let mut vip = VipManager::open()?;
        for delay in ANNOUNCE_SCHEDULE.into_iter().skip(1) {
            sleep_until(started_at + delay).await;
            if self.find_interfaces_with_vip()?.is_empty() {
                return Ok(());
            }
            self.announce_address(&mut vip, &nic)?;
        }
        Ok(())
    }
}

impl VipAgent {
    /// Adds the address, or renews its lifetime.
    fn assign_address(&self, nic: &str, prefix_len: u8) -> Result<VipManager> {
        let mut vip = VipManager::open()?;
        let link = vip.find_link(nic)?;
        let lifetime = self.lease_duration.unwrap_or(INFINITE_LIFETIME);
        vip.add_address(link, self.address, prefix_len, lifetime)?;
        Ok(vip)
    }

    fn announce_address(&self, vip: &mut VipManager, nic: &str) -> Result<(), VipError> {
        let link = vip.find_link(nic)?;
        vip.announce_to_neighbours(link, self.address)
    }

    /// Loopback counts only if the `nic` parameter names it, because nodes behind a load balancer
    /// may have the service address on loopback permanently.
    fn find_interfaces_with_vip(&self) -> Result<Vec<InterfaceAddress>> {
        let matches_nic = |assignment: &InterfaceAddress| match &self.nic {
            Some(nic) => assignment.nic == *nic,
            None => !assignment.flags.contains(InterfaceFlags::IFF_LOOPBACK),
        };
        Ok(list_interface_addresses()?
            .into_iter()
            .filter(|p| p.address == self.address && matches_nic(p))
            .collect())
    }

    /// Values that are not configured come from another local address in the same network.
    fn resolve_nic_and_prefix_len(&self) -> Result<(String, u8)> {
        let is_same_network = |assignment: &InterfaceAddress| {
            assignment.address != self.address
                && self.nic.as_ref().is_none_or(|nic| *nic == assignment.nic)
                && subnet_key(assignment.address, assignment.prefix_len)
                    == subnet_key(self.address, assignment.prefix_len)
        };
        let found = list_interface_addresses()?.into_iter().find(is_same_network);
        let prefix_len = self.prefix_len.or(found.as_ref().map(|assignment| assignment.prefix_len));
        let nic = self.nic.clone().or(found.map(|assignment| assignment.nic)).ok_or_else(|| {
            ActionError::new(
                OcfCode::NotInstalled,
                format!(
                    "no interface of this node is in the network of {}; nothing was done; set nic",
                    self.address
                ),
            )
        })?;
        Ok((nic, prefix_len.unwrap_or(address_bit_len(self.address))))
    }
}

fn list_interface_addresses() -> Result<Vec<InterfaceAddress>> {
    let entries = getifaddrs().map_err(|errno| {
        ActionError::generic(format!(
            "the addresses of this node cannot be read: {errno}; nothing was done"
        ))
    })?;
    let assignment = |entry: nix::ifaddrs::InterfaceAddress| {
        Some(InterfaceAddress {
            address: sockaddr_to_ip(entry.address.as_ref()?)?,
            prefix_len: netmask_prefix_len(sockaddr_to_ip(entry.netmask.as_ref()?)?),
            nic: entry.interface_name,
            flags: entry.flags,
        })
    };
    Ok(entries.filter_map(assignment).collect())
}

fn sockaddr_to_ip(address: &SockaddrStorage) -> Option<IpAddr> {
    let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
    v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
}

fn address_bit_len(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn address_to_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn netmask_prefix_len(mask: IpAddr) -> u8 {
    address_to_bits(mask).count_ones() as u8
}

/// Returns the address width in bits and the network bits, which are equal for two addresses of one
/// network. Returns `None` if `prefix_len` is 0 or exceeds the width.
fn subnet_key(address: IpAddr, prefix_len: u8) -> Option<(u8, u128)> {
    let width = address_bit_len(address);
    (1..=width)
        .contains(&prefix_len)
        .then(|| (width, address_to_bits(address) >> (width - prefix_len)))
}

/// Parses a mask, given as a number of bits or as a dotted quad.
fn parse_netmask(text: &str) -> Option<u8> {
    if let Ok(prefix_len) = text.parse() {
        return Some(prefix_len);
    }
    let mask: std::net::Ipv4Addr = text.parse().ok()?;
    let prefix_len = mask.to_bits().leading_ones();
    (prefix_len == mask.to_bits().count_ones()).then_some(prefix_len as u8)
}

impl From<VipError> for ActionError {
    fn from(error: VipError) -> Self {
        let code = match error {
            VipError::NotPermitted => OcfCode::PermissionDenied,
            VipError::NoInterface(_) => OcfCode::NotInstalled,
            VipError::Kernel { .. } => OcfCode::GenericError,
        };
        Self::new(code, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_netmask_accepts_length_or_contiguous_dotted_quad() {
        let cases =
            [("24", Some(24)), ("255.255.255.0", Some(24)), ("255.0.255.0", None), ("x", None)];
        for (text, expected) in cases {
            assert_eq!(parse_netmask(text), expected, "{text}");
        }
    }

    #[test]
    fn subnet_key_depends_on_prefix_and_address_family() {
        let id = |text: &str, prefix_len| subnet_key(text.parse().unwrap(), prefix_len);
        assert_eq!(id("192.0.2.1", 24), id("192.0.2.200", 24));
        assert_ne!(id("192.0.2.1", 24), id("192.0.3.1", 24));
        assert_ne!(id("0.0.0.1", 32), id("::1", 32));
        assert_eq!(id("2001:db8::1", 64), id("2001:db8::ffff", 64));
    }
}
