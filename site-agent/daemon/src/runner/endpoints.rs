//! The endpoints of a ticket: what makes the service reachable here, and nowhere else.
//!
//! The gate and the address are opened first and shut last. They are this node's own data plane,
//! and take effect whatever stale routes and caches say (the first rule in switchover.md). The
//! route and the names follow. Both carry the term, so a newer holder automatically overrules an
//! older one (the second rule). Names are never emptied: a site that leaves changes no record.
//!
//! Sockets and BGP sessions are opened when the settings are read, long before a grant. So opening
//! the endpoints takes a few system calls and no fork.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tierce_api::control::RouteView;
use tierce_config::GateMode;
use tierce_config::{AddressConfig, Config, DnsConfig, RouteConfig};
use tierce_dns::Prepared;
use tierce_gate::vip::{ANNOUNCE_AT, Link, Vip, VipError};
use tierce_gate::{Deadline, Gate, GateError, Intents, forget_flows};
use tierce_ticket::ids::Term;
use tierce_ticket::time::HolderTime;

use super::settings::{Loss, Setting};
use crate::routes::Routes;

/// An address without a lifetime: for `freeze`, which outlives its lease on purpose.
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);

/// Why an endpoint was not opened or shut.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EndpointError {
    #[error(transparent)]
    Gate(#[from] GateError),
    #[error(transparent)]
    Address(#[from] VipError),
    #[error(transparent)]
    Route(#[from] crate::routes::UpdateError),
    #[error(transparent)]
    Dns(#[from] tierce_dns::DnsError),
    /// The gate or the address sockets could not be opened, for this reason.
    #[error("{0}")]
    Unavailable(String),
    #[error("no lease is known yet")]
    NoLease,
    #[error("the kernel gate is missing")]
    NoGate,
    #[error("the address sockets are not open")]
    NoSockets,
}

impl EndpointError {
    /// Returns true if another holder has written the name, so that this site must not serve.
    pub(super) fn is_superseded(&self) -> bool {
        use tierce_dns::DnsError::{Superseded, TermTaken};
        matches!(self, Self::Dns(Superseded { .. } | TermTaken { .. }))
    }
}

enum Kernel<T> {
    Unused,
    Ready(T),
    Missing(String),
}

/// Everything behind the endpoints of this node.
pub(crate) struct Endpoints {
    site: String,
    gate: Kernel<Gate>,
    intents: Intents,
    vip: Kernel<Vip>,
    routes: Routes,
    /// What went wrong with the gate last, if it did: it is said in every status line.
    trouble: Option<String>,
}

impl Endpoints {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            site: config.site.clone(),
            intents: Intents::new(&config.runtime_dir()),
            gate: Kernel::Unused,
            vip: Kernel::Unused,
            routes: Routes::default(),
            trouble: None,
        }
    }

    /// Makes ready what the setting needs. Returns why nothing may start under it, if so.
    pub(crate) fn prepare(&mut self, setting: &Setting) -> Option<String> {
        let mut forbidden = None;
        if let Some(address) = &setting.address {
            if gated(setting, address) {
                let ready = self.protect(address);
                if let Err(why) = ready
                    && address.gate == GateMode::Required
                {
                    forbidden = Some(format!("gate = \"required\" for {}: {why}", address.ip));
                }
            }
            if address.interface.is_some() && matches!(self.vip, Kernel::Unused) {
                self.vip = match Vip::open() {
                    Ok(vip) => Kernel::Ready(vip),
                    Err(error) => Kernel::Missing(error.to_string()),
                };
            }
        }
        for route in &setting.routes {
            if let Err(why) = self.routes.prepare(route) {
                forbidden = forbidden.or(Some(format!("route: {why}")));
            }
        }
        if let Some(dns) = &setting.dns
            && let Err(why) = names(dns, &self.site)
        {
            forbidden = forbidden.or(Some(format!("dns: {why}")));
        }
        forbidden
    }

    fn protect(&mut self, address: &AddressConfig) -> Result<(), EndpointError> {
        if matches!(self.gate, Kernel::Unused) {
            self.gate = match Gate::open_recorded(self.intents.clone()) {
                Ok(gate) => Kernel::Ready(gate),
                Err(error) => Kernel::Missing(error.to_string()),
            };
        }
        match &mut self.gate {
            Kernel::Ready(gate) => {
                let guarded = gate.protect(address.ip);
                guarded
                    .and_then(|()| gate.when_shut(address.ip, address.when_shut))
                    .map_err(EndpointError::from)
            }
            Kernel::Missing(why) => Err(EndpointError::Unavailable(why.clone())),
            Kernel::Unused => Ok(()),
        }
    }

    /// Removes an address from the gate, which would otherwise drop its packets for ever.
    pub(crate) fn unguard(&mut self, address: IpAddr) {
        self.intents.remove(address);
        if matches!(self.gate, Kernel::Unused)
            && let Ok(Some(_)) = Gate::look()
            && let Ok(gate) = Gate::open_recorded(self.intents.clone())
        {
            self.gate = Kernel::Ready(gate);
        }
        if let Kernel::Ready(gate) = &mut self.gate
            && let Err(why) = gate.unprotect(address)
        {
            tracing::warn!(%address, %why, "the gate may still drop its packets");
        }
    }

    /// Gate, address and route; `until`: when the kernel shuts by itself.
    pub(crate) fn open(
        &mut self,
        setting: &Setting,
        term: Term,
        until: Option<HolderTime>,
    ) -> Result<(), EndpointError> {
        if let Some(address) = &setting.address {
            let until = if setting.loss == Loss::Freeze {
                None
            } else {
                Some(until.ok_or(EndpointError::NoLease)?)
            };
            self.open_gate(setting, address, until)?;
            self.set_address(address, until)?;
            self.announce(setting);
        }
        tracing::debug!(ticket = %setting.name, %term, "address open");
        for route in &setting.routes {
            self.routes.announce(route, term)?;
        }
        tracing::debug!(ticket = %setting.name, %term, "routes announced");
        Ok(())
    }

    fn open_gate(
        &mut self,
        setting: &Setting,
        address: &AddressConfig,
        until: Option<HolderTime>,
    ) -> Result<(), EndpointError> {
        let required = address.gate == GateMode::Required;
        let (true, Some(until)) = (gated(setting, address), until) else { return Ok(()) };
        let Kernel::Ready(gate) = &mut self.gate else {
            // If the gate is required, `prepare` has already forbidden the start.
            return if required { Err(EndpointError::NoGate) } else { Ok(()) };
        };
        let opened = gate.renew(address.ip, Deadline(until.as_nanos()));
        self.trouble = None;
        opened.map_err(EndpointError::from)
    }

    fn set_address(
        &mut self,
        a: &AddressConfig,
        until: Option<HolderTime>,
    ) -> Result<(), EndpointError> {
        let Some(name) = &a.interface else { return Ok(()) };
        let lifetime = until.map_or(FOR_EVER, |until| until.since(super::clock::now()));
        let vip = self.vip()?;
        let link = vip.link(name)?;
        vip.add(link, a.ip, prefix_length(a), lifetime).map_err(EndpointError::from)
    }

    fn vip(&mut self) -> Result<&mut Vip, EndpointError> {
        match &mut self.vip {
            Kernel::Ready(vip) => Ok(vip),
            Kernel::Missing(why) => Err(EndpointError::Unavailable(why.clone())),
            Kernel::Unused => Err(EndpointError::NoSockets),
        }
    }

    /// When to announce the address again, after an opening.
    pub(crate) fn announce_times(setting: &Setting, now: HolderTime) -> Vec<HolderTime> {
        let set = setting.address.as_ref().is_some_and(|a| a.interface.is_some());
        if set { ANNOUNCE_AT.iter().skip(1).map(|d| now + *d).collect() } else { Vec::new() }
    }

    /// Announces the address to the neighbours. A lost announcement is repeated, and a missing
    /// permission shows in status.
    pub(crate) fn announce(&mut self, setting: &Setting) {
        let Some(address) = &setting.address else { return };
        let Some(name) = &address.interface else { return };
        let ip = address.ip;
        let told = self.vip().and_then(|vip| {
            let link: Result<Link, VipError> = vip.link(name);
            link.and_then(|link| vip.announce(link, ip)).map_err(EndpointError::from)
        });
        if let Err(why) = told {
            tracing::warn!(%ip, %why, "the address was not announced to its neighbours");
        }
    }

    /// Shuts the gate and removes the address. Tries both, and returns the first failure.
    pub(crate) fn shut(&mut self, setting: &Setting) -> Result<(), EndpointError> {
        let Some(address) = &setting.address else { return Ok(()) };
        let mut result = Ok(());
        if gated(setting, address)
            && let Kernel::Ready(gate) = &mut self.gate
        {
            result = match gate.shut(address.ip) {
                Ok(()) | Err(GateError::NotGuarded(_)) => Ok(()),
                Err(error) => Err(error.into()),
            };
            tracing::debug!(ticket = %setting.name, "address shut");
            // Safety does not depend on this: the remaining flows time out by themselves.
            if let Err(why) = forget_flows(address.ip) {
                tracing::warn!(ip = %address.ip, %why, "old connections are still tracked");
            }
        }
        if let Some(name) = &address.interface
            && let Ok(vip) = self.vip()
        {
            let removed = match vip.link(name) {
                Ok(link) => vip.delete(link, address.ip, prefix_length(address)),
                Err(VipError::NoInterface(_)) => Ok(()), // and so no address on it
                Err(error) => Err(error),
            };
            result = result.and(removed.map_err(EndpointError::from));
        }
        result
    }

    /// Withdraws the route. Safety does not depend on that, because a newer term overrules it.
    pub(crate) fn withdraw(&mut self, setting: &Setting) {
        for route in &setting.routes {
            if let Err(why) = self.routes.withdraw(route) {
                tracing::warn!(ticket = %setting.name, %why, "the route was not withdrawn");
            }
        }
    }

    /// Renews open endpoints. Those on the session's lease share one transaction; others get their
    /// own.
    pub(crate) fn renew(&mut self, open: &[(&Setting, HolderTime)]) {
        let mut by_time: BTreeMap<u64, Vec<&AddressConfig>> = BTreeMap::new();
        for (setting, until) in open {
            let Some(address) = &setting.address else { continue };
            if setting.loss == Loss::Freeze {
                continue;
            }
            if gated(setting, address) {
                by_time.entry(until.as_nanos()).or_default().push(address);
            }
            if let Err(why) = self.set_address(address, Some(*until)) {
                tracing::warn!(ip = %address.ip, %why, "the address was not renewed");
            }
        }
        for (until, addresses) in by_time {
            self.renew_gate(&addresses, Deadline(until));
        }
    }

    fn renew_gate(&mut self, addresses: &[&AddressConfig], until: Deadline) {
        let Kernel::Ready(gate) = &mut self.gate else { return };
        let ips: Vec<IpAddr> = addresses.iter().map(|address| address.ip).collect();
        let result = gate.renew_many(&ips, until);
        if let Err(why) = &result {
            tracing::error!(%why, "the gate was not renewed");
        }
        self.trouble = result.err().map(|error| error.to_string());
    }

    /// The layers that really protect an address at this moment.
    pub(crate) fn lines(&self, setting: &Setting, open: bool) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(address) = &setting.address {
            match (&self.gate, &self.trouble) {
                _ if setting.loss == Loss::Freeze => {}
                _ if !gated(setting, address) => lines.push("no L1 kernel gate: it is off".into()),
                (Kernel::Ready(_), Some(why)) | (Kernel::Missing(why), _) => {
                    lines.push(format!("no L1 kernel gate: {why}"));
                }
                (Kernel::Ready(_), None) if open => lines.push("L1 kernel gate".into()),
                _ => {}
            }
            if address.interface.is_some() && setting.loss != Loss::Freeze && open {
                lines.push("L1 address lifetime".into());
            }
        }
        for route in setting.routes.iter().filter(|_| open) {
            lines.extend(self.routes.lines(route));
        }
        if setting.dns.is_some() && open {
            lines.push("L4 newer term wins (DNS)".into());
        }
        lines
    }

    /// What writes this site's records, if the ticket has a name.
    pub(crate) fn names(&self, setting: &Setting) -> Result<Option<Prepared>, EndpointError> {
        setting.dns.as_ref().map(|dns| names(dns, &self.site)).transpose()
    }

    /// Settings have changed: see [`Routes::leave`].
    pub(crate) fn leave(&mut self, gone: &[RouteConfig], used: &[&RouteConfig]) {
        self.routes.leave(gone, used);
    }

    /// What became of a ticket's routes.
    pub(crate) fn routes(&self, setting: &Setting) -> Vec<RouteView> {
        setting.routes.iter().map(|route| self.routes.view(route)).collect()
    }

    /// Ends the sessions with routers in order.
    pub(crate) async fn shut_down(&mut self) {
        self.routes.end().await;
    }
}

/// Puts the addresses of all tickets behind the gate, as a starting agent does. An address that an
/// agent holds open stays open.
pub(crate) fn shut(config: &Config) -> Result<Vec<IpAddr>, EndpointError> {
    let (mut endpoints, timing) = (Endpoints::new(config), config.timing());
    let mut shut = Vec::new();
    for ticket in &config.tickets {
        let setting = Setting::new(ticket, &timing, true, &crate::backend::Standalone);
        if let Some(address) = setting.address.as_ref().filter(|a| gated(&setting, a)) {
            endpoints.protect(address)?;
            shut.push(address.ip);
        }
    }
    Ok(shut)
}

fn gated(setting: &Setting, address: &AddressConfig) -> bool {
    // A gate that ends with the lease would contradict freeze, which is to outlive it.
    address.gate != GateMode::Off && setting.loss != Loss::Freeze
}

fn prefix_length(address: &AddressConfig) -> u8 {
    address.prefix.unwrap_or(if address.ip.is_ipv4() { 32 } else { 128 })
}

fn names(dns: &DnsConfig, site: &str) -> Result<Prepared, EndpointError> {
    dns.settings(site).and_then(Prepared::new).map_err(EndpointError::from)
}
