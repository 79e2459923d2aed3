//! What can be said about the tickets of a file: policies, resources, addresses, names and routes.

use std::collections::BTreeSet;

use tierce_api::units::Span;
use tierce_dns::{DnsError, client_bound};
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{LossPolicy, Mode, Regrant};
use tierce_ticket::ids::{AttributeName, TicketName};
use tierce_ticket::limits;

use crate::check::{Checker, Level};
use crate::faults::agent_fault;
use crate::place::nearest;
use crate::speakers::RouteError;
use crate::types::{Config, DnsConfig, RouteConfig, TicketConfig};
use crate::values::{GateMode, Manager};

impl Checker {
    pub(crate) fn tickets(&mut self, c: &Config) {
        if c.tickets.is_empty() {
            let next = format!("add a [[ticket]], or make one with {}", Verb::TicketsSet);
            self.say(Level::Info, "[[ticket]]", "this file names no ticket", next);
        }
        if c.tickets.len() > limits::MAX_TICKETS {
            let most = limits::MAX_TICKETS;
            self.error("[[ticket]]", "too many tickets", format!("{most} at the most"));
        }
        if let Some(cluster) = &c.cluster {
            if cluster.manager == Manager::Pacemaker && cluster.socket.is_some() {
                let next = "remove it: Pacemaker is asked by its commands";
                self.error("[cluster] socket", "it is for the manager tierce", next);
            } else if cluster.manager == Manager::Tierce && cluster.follows.is_some() {
                let next = "remove it: Tierce's own nodes take turns";
                self.error("[cluster] follows", "it is for the manager pacemaker", next);
            } else if cluster.manager == Manager::Pacemaker && cluster.follows != Some(true) {
                let next =
                    "give each other node this file with follows = true, and its certificate";
                self.say(Level::Info, "[cluster]", "this node's agent acts for the site", next);
            }
        }
        self.order(c);
        let mut names = BTreeSet::new();
        let mut resources = BTreeSet::new();
        for t in &c.tickets {
            let place = format!("[[ticket]] {}", t.name);
            if let Err(e) = t.name.parse::<TicketName>() {
                self.error(
                    &place,
                    format!("the name is refused: {}", e.why),
                    format!("use {}", e.allowed),
                );
            }
            if !names.insert(t.name.clone()) {
                self.error(&place, "the name appears twice", "names are unique in a tenant");
            }
            self.policy(c, t, &place);
            self.resources(t, &place, &mut resources);
            self.protection(c, t, &place);
            if self.cluster {
                self.in_cluster(c, t, &place);
            }
            self.side(t, &c.site, &place);
            for (key, what, next) in t.data.iter().flat_map(|data| data.errors(c, t)) {
                self.error(&format!("{place}, data, {key}"), what, next);
            }
        }
    }

    fn policy(&mut self, c: &Config, t: &TicketConfig, place: &str) {
        let at = |key: &str| format!("{place}, {key}");
        let p = t.policy(&self.timing);
        if p.loss == LossPolicy::Freeze && p.mode != Mode::Manual {
            self.error(
                &at("loss-policy"),
                "freeze keeps resources running without a ticket: with an automatic mode two sites \
                 would run them",
                "freeze goes with mode = \"manual\" only",
            );
        } else if c.is_pair() {
            let next = "set mode = \"manual\" and loss-policy = \"freeze\", or add an arbitrator";
            if p.mode != Mode::Manual {
                let what = "two sites cannot tell a cut from a loss: this ticket never fails over \
                            then, and its services stop at both sites";
                self.warn(&at("mode"), what, next);
            } else if p.loss != LossPolicy::Freeze {
                let what = "the holder stops the services whenever the other site is away";
                self.warn(&at("loss-policy"), what, next);
            }
        } else if p.loss == LossPolicy::Freeze {
            let next = "use stop, unless a second copy running elsewhere does no harm";
            self.warn(&at("loss-policy"), "freeze: resources go on without a ticket", next);
        }
        if p.regrant != Regrant::Lapse && p.mode == Mode::Auto {
            self.say(
                Level::Info,
                at("regrant"),
                "after a lost site the ticket waits for proof that its nodes are down, so a \
                 takeover may need a person",
                format!("{} gives it", Tierce::SitesConfirmOff(&"SITE")),
            );
        }
        let sites: Vec<&str> =
            c.members.iter().filter(|m| m.role == Role::Site).map(|m| m.name.as_str()).collect();
        let mut seen = BTreeSet::new();
        for site in &t.prefer {
            if !sites.contains(&site.as_str()) {
                let next = match nearest(site, &sites) {
                    Some(meant) => format!("did you mean `{meant}`?"),
                    None => format!("the sites are: {}", sites.join(", ")),
                };
                self.error(&at("prefer"), format!("`{site}` is not a site"), next);
            }
            if !seen.insert(site) {
                self.error(&at("prefer"), format!("`{site}` appears twice"), "name it once");
            }
        }
        if t.prefer.len() == 1 && p.mode == Mode::Auto {
            let what = "one site only: in mode auto it has nowhere to go";
            self.warn(&at("prefer"), what, "name a second site, or use mode manual");
        }
        let most = self.timing.stop_budget;
        if p.stop_budget.is_zero() || p.stop_budget > most {
            let what = format!(
                "{} is not above 0 and at most the cluster's B = {}",
                Span(p.stop_budget),
                Span(most)
            );
            self.error(&at("stop-budget"), what, "lower it, or choose a slower profile");
        }
        self.attributes(t, &at("require"));
    }

    fn attributes(&mut self, t: &TicketConfig, place: &str) {
        if t.require.len() > limits::MAX_ATTRIBUTES {
            let most = limits::MAX_ATTRIBUTES;
            self.error(place, "too many attributes", format!("{most} at the most"));
        }
        for (name, value) in &t.require {
            if let Err(e) = name.parse::<AttributeName>() {
                self.error(
                    place,
                    format!("`{name}` is refused: {}", e.why),
                    format!("use {}", e.allowed),
                );
            }
            if value.len() > limits::ATTRIBUTE_VALUE_BYTES {
                let most = limits::ATTRIBUTE_VALUE_BYTES;
                self.error(
                    place,
                    format!("the value of `{name}` is too long"),
                    format!("{most} bytes at the most"),
                );
            }
        }
    }

    fn resources(&mut self, t: &TicketConfig, place: &str, seen: &mut BTreeSet<String>) {
        for r in &t.resources {
            let place = format!("{place}, resource {}", r.id);
            let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
            if r.id.is_empty() || r.id.len() > 64 || !r.id.chars().all(plain) {
                let next = "use 1 to 64 of A-Z, a-z, 0-9 and - _ .";
                self.error(&place, format!("the id {:?} is refused", r.id), next);
            }
            if !seen.insert(r.id.clone()) {
                self.error(&place, "the id appears twice", "ids are unique at a site");
            }
            if let Some(why) = agent_fault(&r.agent) {
                let next = "write ocf:PROVIDER:NAME, lsb:NAME, systemd:UNIT or service:NAME";
                self.error(&place, format!("the agent `{}` {why}", r.agent), next);
            }
            for (key, span) in [
                ("start-timeout", r.start_timeout),
                ("stop-timeout", r.stop_timeout),
                ("monitor-timeout", r.monitor_timeout),
            ] {
                if span.is_some_and(|s| s.0.is_zero()) {
                    self.error(&place, format!("{key} is zero"), "give it time to answer");
                }
            }
        }
        if t.resources.is_empty() && !t.has_endpoint() && !t.is_root() && !self.cluster {
            self.say(
                Level::Info,
                place,
                "nothing runs under it at this site",
                "leave it so to look on only; otherwise add a [[ticket.resource]], or [cluster] \
                 with manager = \"pacemaker\" where Pacemaker is to run it",
            );
        }
    }

    /// At a site of many nodes, the agent runs on one node and the service may run on another.
    fn in_cluster(&mut self, c: &Config, t: &TicketConfig, place: &str) {
        let next = "put it into the site's CIB, with an rsc_ticket constraint";
        if !t.resources.is_empty() {
            self.error(place, "resources of a site with a [cluster] are that cluster's", next);
        }
        if t.address.is_some() {
            self.error(place, "the address of a site with a [cluster] is that cluster's", next);
        }
        if t.freezes() && c.is_pair() {
            if !c.all_freeze() {
                let what = "the tickets of a site with a [cluster] share one lease";
                self.error(
                    place,
                    what,
                    "set loss-policy = \"freeze\" for all tickets, or for none",
                );
            }
        } else if t.loss_policy != LossPolicy::Stop {
            let next = "write loss-policy into the rsc_ticket constraint";
            self.error(place, "the loss-policy of a site with a [cluster] is that cluster's", next);
        }
    }

    fn names_of(&mut self, d: &DnsConfig, site: &str, place: &str) {
        if d.zone.is_empty() || d.name.is_empty() || d.addresses.is_empty() {
            let next = "name the zone, the name and at least one address";
            return self.error(place, "it is incomplete", next);
        }
        let remote = d.server.is_some_and(|server| !server.ip().is_loopback());
        match d.settings(site).and_then(|settings| settings.check().map(|()| settings)) {
            // The other tickets do not need this file, so it does not keep the agent down.
            Err(DnsError::KeyFile { path, why }) => self.warn(
                &format!("{place}, key-file"),
                format!("{path} is refused ({why}): the ticket is not started here"),
                match d.route53 {
                    Some(_) => "correct the file; docs/route53.md shows one",
                    None => "correct the file, or make a new key with tsig-keygen NAME",
                },
            ),
            Err(DnsError::Invalid { what }) => self.error(place, what, "correct it"),
            Err(other) => self.error(place, other.to_string(), "correct it"),
            Ok(_) if d.key_file.is_none() && remote => self.warn(
                place,
                "updates are not signed: whoever can send from an allowed address can move the \
                 service",
                "tsig-keygen NAME makes a key; name its file in key-file",
            ),
            Ok(settings) if d.route53.is_some() => {
                let bound = client_bound(settings.ttl, settings.primary.propagation());
                let what = format!("after a takeover, clients follow within another {bound}");
                self.say(Level::Info, place, what, remedy!("test the name: {}", Tierce::DnsTest));
            }
            Ok(_) => {}
        }
    }

    fn route(&mut self, route: &RouteConfig, has_gate: bool, place: &str) {
        let table = match route {
            RouteConfig::Bgp(_) => "bgp",
            RouteConfig::Ospf(_) => "ospf",
            RouteConfig::Router(_) => "router",
        };
        let at = format!("{place}, {table}");
        match route.check() {
            Ok(()) => {}
            // The other tickets do not need this file, so it does not keep the agent down.
            Err(fault @ RouteError::KeyFile { .. }) => self.warn(
                &format!("{at}, key-file"),
                format!("{fault}: the ticket is not started here"),
                "write the key into a file of the agent's own: chmod 600",
            ),
            Err(fault) => self.error(&at, fault.to_string(), "correct it"),
        }
        if matches!(route, RouteConfig::Bgp(bgp) if bgp.standby == Some(true)) && !has_gate {
            let what = "standby: routers may send clients here while another site serves, and \
                        there is no gate to turn them away";
            self.error(&at, what, "add [ticket.address] with its gate, or leave standby out");
        }
    }

    /// Gates, address, DNS and routes.
    fn side(&mut self, t: &TicketConfig, site: &str, place: &str) {
        for g in &t.gates {
            if g.handler.first().is_none_or(String::is_empty) {
                self.error(&format!("{place}, gate"), "the handler is empty", "name a program");
            }
        }
        if let Some(a) = &t.address {
            let at = format!("{place}, address");
            let most = if a.ip.is_ipv4() { 32 } else { 128 };
            if a.prefix.is_some_and(|p| p > most) {
                self.error(&at, format!("the prefix is longer than {most}"), "lower it");
            }
        }
        if let Some(d) = &t.dns {
            self.names_of(d, site, &format!("{place}, dns"));
        }
        let has_gate = t.address.as_ref().is_some_and(|a| a.gate != GateMode::Off);
        for route in t.routes() {
            self.route(&route, has_gate, place);
        }
    }
}
