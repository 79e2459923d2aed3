//! `ocf:tierce:vip`: adds the service's address to an interface, and tells the neighbours.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;
use tierce_gate::vip::{ANNOUNCE_SCHEDULE, VipError, VipManager};
use tokio::time::{Instant, sleep_until, timeout};

use super::ResourceAgent;
use crate::call::{Action, ActionError, AgentCall, Health, OcfCode, Result};
use crate::metadata::{
    AgentMetadata, LEASE_PARAMETER, ParameterSpec, TICKET_PARAMETER, action_spec, monitor_spec,
};
use crate::process::{
    CAP_NET_RAW, detach_from_parent_session, has_capability, spawn_background_action,
};
use crate::{cluster, files, lease};

/// The lifetime of an address that stays until it is removed.
const INFINITE_LIFETIME: Duration = Duration::from_secs(u32::MAX as u64);
/// A busy cluster manager must not make the monitor time out.
const TICKET_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const METADATA: AgentMetadata = AgentMetadata {
    name: "vip",
    short_description: "Service address that expires automatically",
    long_description: "\
Sets IPv4 and IPv6 addresses on interfaces and tells the neighbours, four times within two \
seconds, because some switches are slow and some packets are lost. The parameters that it shares \
with ocf:heartbeat:IPaddr2 mean the same.

Use it after ocf:tierce:gate in the same group. There is no duplicate address detection: the \
ticket says who has the address, and it must work at once.

When the node freezes: with the parameter lease the kernel removes the address by itself, at most \
half a second after the lease that follows the last monitor. Without lease it stays until the node \
is fenced.",
    parameters: &[
        ParameterSpec::new(
            "ip",
            "Service addresses",
            "IPv4 and IPv6 addresses, separated by spaces. A reload sets the added ones and \
             deletes the removed ones.",
        )
        .required()
        .reloadable(),
        ParameterSpec::new(
            "nic",
            "Network interface",
            "Interface for the address. Without it, the one that has another address in the same \
             network. Give one for all addresses, or one for each.",
        )
        .reloadable(),
        ParameterSpec::new(
            "cidr_netmask",
            "Network mask",
            "Length of the network's prefix, or an IPv4 mask. Without it, that of the interface's \
             other address in the same network, or else a host prefix (32 or 128). Give one for \
             all addresses, or one for each.",
        )
        .reloadable(),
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
    addresses: Vec<ServiceAddress>,
    lease_duration: Option<Duration>,
}

#[derive(Clone)]
struct ServiceAddress {
    address: IpAddr,
    nic: Option<String>,
    prefix_len: Option<u8>,
}

/// Where the resource has set an address. Its line in the record is `ADDRESS PREFIX_LEN NIC`.
#[derive(Clone, PartialEq, Eq)]
struct Placement {
    address: IpAddr,
    prefix_len: u8,
    nic: String,
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.address, self.prefix_len, self.nic)
    }
}

impl FromStr for Placement {
    type Err = ();

    fn from_str(line: &str) -> Result<Self, ()> {
        let [address, prefix_len, nic] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(());
        };
        let (address, prefix_len) = address.parse().ok().zip(prefix_len.parse().ok()).ok_or(())?;
        Ok(Self { address, prefix_len, nic: nic.to_owned() })
    }
}

impl Placement {
    fn announce(&self, vip: &mut VipManager) -> Result<(), VipError> {
        let link = vip.find_link(&self.nic)?;
        let assigned = if link.relies_on_weak_host_arp(self.address) {
            vip.list_addresses()?
        } else {
            Vec::new()
        };
        let links = vip.find_answering_links(&assigned, link, self.address)?;
        links.into_iter().try_for_each(|link| vip.announce_to_neighbours(link, self.address))
    }

    fn delete(&self) -> Result<()> {
        let mut vip = VipManager::open()?;
        match vip.find_link(&self.nic) {
            // The interface has been removed, and the address with it.
            Err(VipError::NoInterface(_)) => Ok(()),
            link => Ok(vip.delete_address(link?, self.address, self.prefix_len)?),
        }
    }
}

const RECORD_EXTENSION: &str = "addresses";

fn read_placements(call: &AgentCall) -> Result<Vec<Placement>> {
    files::read_record(&call.state_file_path(RECORD_EXTENSION))
}

fn write_placements(call: &AgentCall, placements: &[Placement]) -> Result<()> {
    files::write_record(&call.state_file_path(RECORD_EXTENSION), placements)
}

#[derive(Debug)]
struct InterfaceAddress {
    nic: String,
    address: IpAddr,
    prefix_len: u8,
    flags: InterfaceFlags,
}

impl InterfaceAddress {
    fn placement(&self) -> Placement {
        Placement { address: self.address, prefix_len: self.prefix_len, nic: self.nic.clone() }
    }
}

impl ResourceAgent for VipAgent {
    const METADATA: &AgentMetadata = &METADATA;

    fn from_parameters(call: &AgentCall) -> Result<Self> {
        let ips: Vec<IpAddr> = call.list_param("ip", "an address such as 192.0.2.10")?;
        if ips.is_empty() {
            return Err(call.missing_param_error("ip"));
        }
        let nics = call.parallel_list_param::<String>("nic", "a name", ("ip", ips.len()))?;
        let masks =
            call.parallel_list_param::<String>("cidr_netmask", "a mask", ("ip", ips.len()))?;
        let mut addresses = Vec::new();
        for ((address, nic), mask) in ips.into_iter().zip(nics).zip(masks) {
            let prefix_len = mask.map(|text| {
                let prefix_len = parse_netmask(&text).filter(|n| *n <= address_bit_len(address));
                prefix_len.ok_or_else(|| {
                    ActionError::not_configured(format!(
                        "cidr_netmask={text:?} is not a valid mask for {address}"
                    ))
                })
            });
            addresses.push(ServiceAddress { address, nic, prefix_len: prefix_len.transpose()? });
        }
        Ok(Self { addresses, lease_duration: lease::parse_lease_param(call)? })
    }

    async fn start(&self, call: &AgentCall) -> Result<Health> {
        let placements = self.resolve_placements()?;
        write_placements(call, &placements)?;
        let mut vip = self.assign_addresses(&placements)?;
        if let Err(error) = placements.iter().try_for_each(|place| place.announce(&mut vip)) {
            // The start still succeeds, because the addresses work. Neighbours that have cached the
            // old holder's MAC address find this node when their entry expires.
            eprintln!("the addresses are set, but their neighbours were not notified: {error}");
            return Ok(Health::Running);
        }
        spawn_background_action(call, "announce")?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &AgentCall) -> Result<()> {
        self.addresses.iter().try_for_each(ServiceAddress::delete)?;
        Self::stop_recorded(call).await
    }

    async fn stop_recorded(call: &AgentCall) -> Result<()> {
        read_placements(call)?.into_iter().try_for_each(|p| ServiceAddress::from(p).delete())?;
        files::remove_if_exists(&call.state_file_path(RECORD_EXTENSION))
    }

    async fn monitor(&self, call: &AgentCall) -> Result<Health> {
        // A recurring monitor may still have the parameters from before a reload.
        let recorded = read_placements(call)?;
        let addresses = if call.monitor_interval.is_none() || recorded.is_empty() {
            self.addresses.clone()
        } else {
            recorded.into_iter().map(ServiceAddress::from).collect()
        };
        let (mut assignments, mut missing) = (Vec::new(), None);
        for address in &addresses {
            match address.find_interfaces_with_vip()?.into_iter().next() {
                Some(assignment) => assignments.push(assignment),
                None => missing = Some(address.address),
            }
        }
        if assignments.is_empty() {
            return Ok(Health::Stopped);
        }
        if let Some(address) = missing {
            let reason = format!("{address} is missing while others are set; start it again");
            return Err(ActionError::generic(reason));
        }
        if let Some(lease) = self.lease_duration
            && lease::should_renew_lease(call, lease).await?
        {
            let placements: Vec<_> = assignments.iter().map(InterfaceAddress::placement).collect();
            self.assign_addresses(&placements)?;
        }
        // A neighbour that has missed the start's announcements may keep its entry for hours. A
        // failure here is no reason to restart the service.
        if call.monitor_interval.is_some()
            && !call.expects_stopped
            && let Some(ticket) = call.raw_param("ticket")
            && let Ok(Ok(true)) =
                timeout(TICKET_QUERY_TIMEOUT, cluster::is_ticket_granted(call, ticket)).await
            && let Ok(mut vip) = VipManager::open()
        {
            for assignment in &assignments {
                let _ = assignment.placement().announce(&mut vip);
            }
        }
        if call.check_level >= 10 {
            let has_link = InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING;
            if let Some(down) = assignments.iter().find(|a| !a.flags.contains(has_link)) {
                let reason =
                    format!("{} has no link; clients get no answer; check its cable", down.nic);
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
        for placement in self.resolve_placements()? {
            VipManager::open().and_then(|mut vip| vip.find_link(&placement.nic))?;
        }
        if has_capability(CAP_NET_RAW) { Ok(()) } else { Err(VipError::NotPermitted.into()) }
    }

    /// Deletes first, because the kernel removes an IPv4 address together with the first one of its
    /// subnet.
    async fn reload(&self, call: &AgentCall) -> Result<()> {
        let (old, new) = (read_placements(call)?, self.resolve_placements()?);
        if old.is_empty() {
            return Err(super::not_started_error());
        }
        old.iter().filter(|place| !new.contains(place)).try_for_each(Placement::delete)?;
        self.start(call).await.map(drop)
    }

    /// Repeats the gratuitous ARP or neighbour advertisement according to `ANNOUNCE_SCHEDULE`, and
    /// stops early if the addresses are removed.
    async fn run_background_process(&self, _: &AgentCall, _: Action) -> Result<()> {
        detach_from_parent_session();
        let started_at = Instant::now();
        let mut vip = VipManager::open()?;
        for delay in ANNOUNCE_SCHEDULE.into_iter().skip(1) {
            sleep_until(started_at + delay).await;
            let mut assignments = Vec::new();
            for address in &self.addresses {
                assignments.extend(address.find_interfaces_with_vip()?.into_iter().next());
            }
            if assignments.is_empty() {
                return Ok(());
            }
            assignments.iter().try_for_each(|a| a.placement().announce(&mut vip))?;
        }
        Ok(())
    }
}

impl VipAgent {
    fn resolve_placements(&self) -> Result<Vec<Placement>> {
        self.addresses.iter().map(ServiceAddress::resolve_placement).collect()
    }

    /// Adds the addresses, or renews their lifetime.
    fn assign_addresses(&self, placements: &[Placement]) -> Result<VipManager> {
        let mut vip = VipManager::open()?;
        let lifetime = self.lease_duration.unwrap_or(INFINITE_LIFETIME);
        for Placement { address, prefix_len, nic } in placements {
            let link = vip.find_link(nic)?;
            if let Some(lost_route) = vip.add_address(link, *address, *prefix_len, lifetime)? {
                eprintln!("{lost_route}");
            }
        }
        Ok(vip)
    }
}

impl From<Placement> for ServiceAddress {
    fn from(Placement { address, prefix_len, nic }: Placement) -> Self {
        Self { address, nic: Some(nic), prefix_len: Some(prefix_len) }
    }
}

impl ServiceAddress {
    /// Needs no privilege if the address is absent.
    fn delete(&self) -> Result<()> {
        self.find_interfaces_with_vip()?.iter().try_for_each(|found| found.placement().delete())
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
    fn resolve_placement(&self) -> Result<Placement> {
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
        let prefix_len = prefix_len.unwrap_or(address_bit_len(self.address));
        Ok(Placement { address: self.address, prefix_len, nic })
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
            VipError::NoInterface(_) | VipError::Ipv6Disabled => OcfCode::NotInstalled,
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
