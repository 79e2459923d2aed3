//! An Ethernet that joins a client with two sites, on which a service address can move.
//!
//! It bypasses the switch and loses no packets. So a fault between the members does not hide a site
//! from the client, and each unanswered request is an outage of the service.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use crate::builder::TicketBuilder;
use crate::error::{Result, RigError};
use crate::lab::ServiceProbe;
use crate::multicall::responder::UdpResponder;
use crate::net::{Namespace, VirtualNetwork};
use crate::tierce::MEMBER_NAMES;

pub const SERVICE_ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 78, 0, 100), 7);
/// The name of this network's interface at the sites and at the client.
pub const SERVICE_INTERFACE: &str = "service0";

/// What a ticket controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServiceKind {
    /// A server runs at both sites all the time, as it does with keepalived.
    AddressOnly,
    /// The address, and a contained witness that answers on it.
    Contained,
}

impl ServiceKind {
    /// Renders an automatic ticket for `TwoSiteOptions::extra_toml`.
    pub fn ticket_toml(self, name: &str) -> String {
        let ticket = TicketBuilder::new(name)
            .with_setting("mode", "auto")
            .with_setting("one-move-per", "0s");
        let (log, address) =
            (format!("{{dir}}/{name}-{{site}}.witness"), SERVICE_ADDRESS.to_string());
        let params = [("log", &*log), ("site", "{site}"), ("answer", &*address)];
        let tables = match self {
            Self::AddressOnly => ticket.to_string(),
            Self::Contained => {
                ticket.resource("witness", "ocf:rig:witness", &params).to_string()
                    + "contained = true\n"
            }
        };
        let ip = SERVICE_ADDRESS.ip();
        format!("{tables}[ticket.address]\nip = \"{ip}\"\ninterface = \"{SERVICE_INTERFACE}\"\n")
    }
}

#[derive(Debug)]
pub struct ClientLan {
    client: Namespace,
    sites: [Arc<Namespace>; 2],
    responders: Vec<UdpResponder>,
}

impl ClientLan {
    /// Connects machines 0 and 1 of `net`. Their replies carry the names in `MEMBER_NAMES`.
    pub fn new(net: &VirtualNetwork, service: ServiceKind) -> Result<Self> {
        let client = Namespace::new()?;
        // Without an address of its own, a bridge changes its address with its ports.
        let mac = "02:00:00:00:00:01";
        client.run_ip(&[
            "link",
            "add",
            SERVICE_INTERFACE,
            "address",
            mac,
            "up",
            "type",
            "bridge",
        ])?;
        client.run_ip(&["address", "add", "10.78.0.9/24", "dev", SERVICE_INTERFACE])?;
        let sites = [0, 1].map(|site| Arc::clone(net.namespace(site)));
        let mut lan = Self { client, sites, responders: Vec::new() };
        for (site, name) in MEMBER_NAMES.into_iter().enumerate().take(2) {
            lan.client.connect_veth(name, &lan.sites[site], SERVICE_INTERFACE)?;
            lan.client.run_ip(&["link", "set", name, "master", SERVICE_INTERFACE])?;
            lan.connect(site)?;
            if service == ServiceKind::AddressOnly {
                let start = || UdpResponder::start(SERVICE_ADDRESS.into(), name);
                let responder = lan.sites[site].run_inside(start)?;
                lan.responders.push(responder.map_err(RigError::io("starting a server"))?);
            }
        }
        Ok(lan)
    }

    /// Removes the site's addresses, which its namespace would keep after a power-off.
    pub fn disconnect(&self, site: usize) -> Result<()> {
        self.sites[site].run_ip(&["-4", "address", "flush", "dev", SERVICE_INTERFACE])
    }

    pub fn connect(&self, site: usize) -> Result<()> {
        let address = format!("10.78.0.{}/24", site + 1);
        self.sites[site].run_ip(&["address", "replace", &address, "dev", SERVICE_INTERFACE])
    }

    /// Sends each request to both sites from now on. ARP would hide one of two active sites.
    pub fn broadcast_requests(&self) -> Result<()> {
        let (ip, mac) = (SERVICE_ADDRESS.ip().to_string(), "ff:ff:ff:ff:ff:ff");
        self.client.run_ip(&["neighbour", "replace", &ip, "lladdr", mac, "dev", SERVICE_INTERFACE])
    }

    pub fn start_probe(&self, interval: Duration) -> Result<ServiceProbe> {
        ServiceProbe::start_udp(&self.client, SERVICE_ADDRESS.into(), interval)
    }
}
