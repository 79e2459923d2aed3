//! `ocf:tierce:gate`: lets traffic of the service's addresses pass only while the resource runs.

use std::net::IpAddr;
use std::time::Duration;

use tierce_gate::{Deadline, Gate, GateError, Intents, Repairer, Standing, WhenShut, forget_flows};

use super::Agent;
use crate::about::{About, LEASE, Parameter, TICKET, action, monitor};
use crate::call::{Call, Code, Failure, Health, Result};
use crate::{files, lease};

/// What it says about itself.
pub(crate) const ABOUT: About = About {
    name: "gate",
    short: "Lets a service address answer only where its ticket is held",
    long: "\
The gate is a rule in the kernel (nftables, table \"tierce\"): packets to and from the service's \
addresses pass while this resource runs, and are dropped while it does not. Routes, DNS caches and \
neighbour tables elsewhere may point at a former site for a long time; with the gate that does no \
harm, because the former site does not answer.

Use it as the first member of the group that holds the service's address, with an rsc_ticket \
constraint on the group: it opens before everything else and closes last. A node guards an address \
from the first start or stop of this resource on; where the address is set for good (on a loopback \
interface, say), let the resource be started and stopped there once after each boot.

When the node freezes: with the parameter lease the kernel closes the gate by itself, so long \
           after the last monitor. Without lease it stays open until the node is fenced. A paused \
           virtual machine finds the rest of the lease still there when it goes on; fencing has \
           to cover that.",
    parameters: &[
        Parameter::new(
            "ip",
            "Service addresses",
            "IPv4 and IPv6 addresses of the service, apart by spaces.",
        )
        .required(),
        Parameter::new(
            "reject",
            "Tell clients that it is shut",
            "While it is shut, clients get a TCP reset or an ICMP error instead of nothing: they \
             fail at once and can try another address. A packet that strays here on a stale route \
             ends its connection then.",
        )
        .boolean()
        .default("false"),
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
pub(crate) struct GateAgent {
    addresses: Vec<IpAddr>,
    when_shut: WhenShut,
    lease: Option<Duration>,
}

impl Agent for GateAgent {
    const ABOUT: &About = &ABOUT;

    fn read(call: &Call) -> Result<Self> {
        let addresses: Vec<IpAddr> = call.list("ip", "an address such as 192.0.2.10")?;
        if addresses.is_empty() {
            return Err(call.missing("ip"));
        }
        if let Some(wrong) = addresses.iter().find(|a| a.is_unspecified() || a.is_multicast()) {
            return Err(Failure::config(format!("{wrong} is no service address; correct ip")));
        }
        let when_shut = if call.flag("reject")? { WhenShut::Reject } else { WhenShut::Drop };
        Ok(Self { addresses, when_shut, lease: lease::read(call)? })
    }

    async fn start(&self, call: &Call) -> Result<Health> {
        self.with_gate(call, |gate| self.open(gate)).await?;
        Ok(Health::Running)
    }

    async fn stop(&self, call: &Call) -> Result<()> {
        let shut = self.with_gate(call, |gate| {
            self.addresses.iter().try_for_each(|address| gate.shut(*address))?;
            self.addresses.iter().try_for_each(|address| forget_flows(*address).map(drop))
        });
        match shut.await {
            // If the kernel does not support the gate, none was ever opened.
            Err(Failure { code: Code::NotInstalled, .. }) => Ok(()),
            other => other,
        }
    }

    async fn monitor(&self, call: &Call) -> Result<Health> {
        // A reload of the firewall is no reason to restart the service. A probe changes nothing.
        if call.interval.is_some() {
            Repairer::new(Intents::new(&call.dir)).repair()?;
        }
        let standing = Gate::look()?;
        let Some(standing) = standing else {
            return match call.interval {
                None => Ok(Health::Stopped),
                Some(_) => Err(GateError::TableGone.into()),
            };
        };
        let open = self.addresses.iter().filter(|a| left(&standing, **a).is_some()).count();
        if open == 0 {
            return match call.interval {
                None => Ok(Health::Stopped),
                Some(_) => Err(Failure::new(
                    Code::NotRunning,
                    "shut: its lease ended without a monitor, or somebody shut it; start it again",
                )),
            };
        }
        if !standing.rules {
            return Err(GateError::TableGone.into());
        }
        if open < self.addresses.len() {
            let shut = self.addresses.iter().find(|a| left(&standing, **a).is_none());
            let shut = shut.map(ToString::to_string).unwrap_or_default();
            return Err(Failure::error(format!(
                "{shut} is shut while others are open; start it again"
            )));
        }
        if let Some(lease) = self.lease
            && lease::extends(call, lease).await?
        {
            self.with_gate(call, |gate| gate.renew_many(&self.addresses, Deadline::after(lease)))
                .await?;
        }
        if call.level >= 10 {
            self.tell_time_left()?;
        }
        Ok(Health::Running)
    }

    async fn ready(&self, _: &Call) -> Result<()> {
        Gate::look().map(drop).map_err(Failure::from)
    }

    async fn reload(&self, call: &Call) -> Result<()> {
        self.with_gate(call, |gate| self.open(gate)).await
    }
}

impl GateAgent {
    fn open(&self, gate: &mut Gate) -> Result<(), GateError> {
        match self.lease {
            Some(lease) => gate.renew_many(&self.addresses, Deadline::after(lease)),
            None => gate.open_until_shut(&self.addresses),
        }
    }

    /// Works on the gate, with all addresses guarded. Only one process does so at a time, because
    /// the setup and the self-test take several steps.
    async fn with_gate(
        &self,
        call: &Call,
        work: impl FnOnce(&mut Gate) -> Result<(), GateError>,
    ) -> Result<()> {
        let path = call.dir.join("tierce-gate.lock");
        let lock = files::lock(&path, call.deadline).await?;
        let busy = || Failure::error("another process works on the gate; nothing was done; repeat");
        let _lock = lock.ok_or_else(busy)?;
        let mut gate = Gate::open_recorded(Intents::new(&call.dir))?;
        for address in &self.addresses {
            gate.protect(*address)?;
            gate.when_shut(*address, self.when_shut)?;
        }
        work(&mut gate).map_err(Failure::from)
    }

    fn tell_time_left(&self) -> Result<()> {
        let standing = Gate::look()?;
        for address in &self.addresses {
            let how = match standing.as_ref().and_then(|standing| left(standing, *address)) {
                Some(_) if self.lease.is_none() => "open until it is stopped".to_owned(),
                Some(left) => format!("open for another {left:?} without a monitor"),
                None => "shut".to_owned(),
            };
            println!("{address} is {how}");
        }
        Ok(())
    }
}

fn left(standing: &Standing, address: IpAddr) -> Option<Duration> {
    standing.addresses.iter().find(|guarded| guarded.address == address)?.remaining
}

impl From<GateError> for Failure {
    fn from(error: GateError) -> Self {
        let code = match error {
            GateError::NotPermitted => Code::NotAllowed,
            GateError::Unsupported(_) => Code::NotInstalled,
            _ => Code::Error,
        };
        Self::new(code, error.to_string())
    }
}
