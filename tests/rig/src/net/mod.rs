//! A simulated network: one namespace and TUN device per machine, joined by a userspace switch.
//!
//! The switch thread reads every packet and applies the rule for its direction. The kernel's netem
//! is not used, because some test hosts lack it, and because the daemons being measured must not
//! accidentally share kernel queues.

mod namespace;
mod packet;
mod relay;
mod rule;
mod switch;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

pub use namespace::Namespace;
pub use relay::{LinkEnd, SwitchedLinks};
pub use rule::{LinkRule, PayloadPattern, RecordedPacket, TrafficCounters};
pub use switch::Switch;

use crate::error::{Result, RigError};
use crate::limits::MAX_MACHINES;
use switch::PortMode;

/// Returns the wildcard address of the same family.
pub(crate) fn unspecified_address_like(address: IpAddr) -> IpAddr {
    if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

/// Machines are indexed from 0. Each ordered pair of machines has its own rule.
#[derive(Debug)]
pub struct VirtualNetwork {
    namespaces: Vec<Arc<Namespace>>,
    switch: Switch,
}

impl VirtualNetwork {
    /// `rule` initially applies to all directions. `seed` drives random loss and delay.
    pub fn new(machines: usize, rule: &LinkRule, seed: u64) -> Result<Self> {
        if machines == 0 || machines > MAX_MACHINES {
            let message = format!("{machines} machines, but 1 to {MAX_MACHINES} are possible");
            return Err(RigError::UnexpectedResponse {
                request: "a network".to_owned(),
                response: message,
            });
        }
        let mut namespaces = Vec::new();
        let mut ports = Vec::new();
        for n in 0..machines {
            let namespace = Namespace::new()?;
            let tun = namespace.open_tun(Self::address(n))?;
            ports.push((PortMode::Routed(Self::address(n)), tun));
            namespaces.push(Arc::new(namespace));
        }
        let switch = Switch::start(ports, rule, seed)?;
        Ok(Self { namespaces, switch })
    }

    /// Addresses count up from 10.77.0.1, which belongs to machine 0.
    pub fn address(machine: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, u8::try_from(machine + 1).unwrap_or(u8::MAX))
    }

    pub fn machine_count(&self) -> usize {
        self.namespaces.len()
    }

    pub fn namespace(&self, machine: usize) -> &Arc<Namespace> {
        &self.namespaces[machine]
    }

    pub fn switch(&self) -> &Switch {
        &self.switch
    }

    /// Silently drops all packets to and from `machine`.
    pub fn isolate(&self, machine: usize) {
        self.update_machine_rules(machine, |rule| rule.is_cut = true);
    }

    /// Lets packets pass to and from `machine` again, also on links that were cut individually.
    pub fn end_isolation(&self, machine: usize) {
        self.update_machine_rules(machine, |rule| rule.is_cut = false);
    }

    pub fn update_all_rules(&self, update: impl Fn(&mut LinkRule)) {
        self.switch.update_rules(|_, _, rule| update(rule));
    }

    /// Affects both the inbound and the outbound directions.
    pub fn update_machine_rules(&self, machine: usize, update: impl Fn(&mut LinkRule)) {
        self.switch.update_rules(|from, to, rule| {
            if from == machine || to == machine {
                update(rule);
            }
        });
    }

    /// Times `count` sequential UDP echoes.
    pub fn measure_round_trips(
        &self,
        from: usize,
        to: usize,
        count: usize,
    ) -> Result<Vec<Duration>> {
        packet::measure_round_trips(
            &self.namespaces[from],
            &self.namespaces[to],
            Self::address(to),
            count,
        )
    }
}
