//! Validates the `[[ticket]]` tables: policies, resources, addresses, DNS names and routes.

use std::collections::BTreeSet;

use tierce_api::units::Span;
use tierce_bgp::{BgpError, SpeakerConfig};
use tierce_dns::{DnsError, format_client_delay};
use tierce_executor::unit_names::normalize_unit_name;
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_routing::AnnounceError;
use tierce_routing_daemons::RoutingProtocol;
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition};
use tierce_ticket::ids::{AttributeName, TicketName};
use tierce_ticket::limits;
use tierce_ticket::timing::Profile;

use crate::check::{ConfigChecker, DiagnosticLevel};
use crate::error_context::closest_match;
use crate::speakers::{RouteConfigError, USE_ROUTING_DAEMON_HINT};
use crate::types::{
    AddressConfig, BgpConfig, BgpPeerConfig, Config, DnsConfig, RouteConfig, TicketConfig,
};
use crate::value_syntax::resource_agent_syntax_error;
use crate::values::RoutingDaemon;
use crate::values::{GateMode, Manager};

impl ConfigChecker {
    pub(crate) fn check_tickets(&mut self, config: &Config) {
        if config.tickets.is_empty() {
            let hint = format!("add a [[ticket]], or make one with {}", Verb::TicketsSet);
            self.add_diagnostic(
                DiagnosticLevel::Info,
                "[[ticket]]",
                "this file names no ticket",
                hint,
            );
        }
        self.check_addresses_are_unique(config);
        self.check_dns_names_are_unique(config);
        self.check_prefix_owners(config);
        self.check_shared_bgp_sessions(config);
        self.check_shared_ospf_interfaces(config);
        if config.tickets.len() > limits::MAX_TICKETS {
            let max = limits::MAX_TICKETS;
            self.report_error("[[ticket]]", "too many tickets", format!("the limit is {max}"));
        }
        if let Some(cluster) = &config.cluster {
            if cluster.manager == Manager::Pacemaker && cluster.socket.is_some() {
                let hint = "remove it: Pacemaker is controlled through its command-line tools";
                self.report_error(
                    "[cluster] socket",
                    "this key applies only to the manager tierce",
                    hint,
                );
            } else if cluster.manager == Manager::Tierce && cluster.is_follower.is_some() {
                let hint = "remove it: Tierce's nodes choose the active agent themselves";
                self.report_error(
                    "[cluster] follows",
                    "this key applies only to the manager pacemaker",
                    hint,
                );
            } else if cluster.manager == Manager::Pacemaker && cluster.is_follower != Some(true) {
                let hint =
                    "give each other node this file with follows = true, and its certificate";
                self.add_diagnostic(
                    DiagnosticLevel::Info,
                    "[cluster]",
                    "this node's agent acts for the site",
                    hint,
                );
            }
        }
        self.check_stop_budget_under_pacemaker(config);
        self.check_evacuation_order(config);
        self.check_units_are_unique(config);
        let mut names = BTreeSet::new();
        let mut resources = BTreeSet::new();
        for ticket in &config.tickets {
            let location = format!("[[ticket]] {}", ticket.name);
            if let Err(e) = ticket.name.parse::<TicketName>() {
                self.report_error(
                    &location,
                    format!("the name is invalid: {}", e.reason),
                    format!("use {}", e.allowed),
                );
            }
            if !names.insert(ticket.name.clone()) {
                self.report_error(
                    &location,
                    "the name appears twice",
                    "names are unique in a tenant",
                );
            }
            self.check_ticket_policy(config, ticket, &location);
            self.check_resources(ticket, &location, &mut resources);
            self.refuse_unmanaged_drbd(ticket, &location);
            self.check_probes(ticket, &location);
            self.check_lending(config, ticket, &location);
            self.warn_of_resources_outliving_lease(config, ticket, &location);
            if self.is_multi_node {
                self.check_multi_node_ticket(config, ticket, &location);
            }
            self.check_acquire_handlers_and_endpoints(ticket, &config.site, &location);
            if let Some(data) = &ticket.data {
                data.validate(config, ticket, |key, message, hint| {
                    self.report_error(&format!("{location}, data, {key}"), message, hint);
                });
            }
        }
    }

    /// A unit under two tickets would run at two sites, and one's stop would end the other.
    fn check_units_are_unique(&mut self, config: &Config) {
        let mut listed = BTreeSet::new();
        for ticket in &config.tickets {
            for resource in &ticket.resources {
                let Some(unit) = normalize_unit_name(&resource.agent) else { continue };
                if !listed.insert(unit) {
                    let location = format!("[[ticket]] {}, resource {}", ticket.name, resource.id);
                    let message = format!("another resource already manages the service {unit}");
                    self.report_error(&location, message, "keep one resource for it");
                }
            }
        }
    }

    /// Two tickets can be at two sites, and a shared address would then answer at both.
    fn check_addresses_are_unique(&mut self, config: &Config) {
        let mut listed = BTreeSet::new();
        for ticket in &config.tickets {
            if ticket.addresses.len() > limits::MAX_SERVICE_ADDRESSES {
                self.report_error(
                    &format!("[[ticket]] {}, address", ticket.name),
                    format!("a ticket has at most {} addresses", limits::MAX_SERVICE_ADDRESSES),
                    "divide them among several tickets",
                );
            }
            for address in ticket.addresses.iter().filter(|address| !listed.insert(address.ip)) {
                self.report_error(
                    &format!("[[ticket]] {}, address", ticket.name),
                    format!("{} is listed twice", address.ip),
                    "delete one of the tables: an address belongs to one ticket",
                );
            }
        }
    }

    fn check_ticket_policy(&mut self, config: &Config, ticket: &TicketConfig, location: &str) {
        let key_location = |key: &str| format!("{location}, {key}");
        let policy = ticket.to_ledger_policy(&self.timing);
        if policy.on_loss == LossPolicy::Freeze && policy.mode != FailoverMode::Manual {
            self.report_error(
                &key_location("loss-policy"),
                "freeze keeps resources running without a ticket: with an automatic mode two sites \
                 would run them",
                "freeze requires mode = \"manual\"",
            );
        } else if config.is_two_sites_without_arbitrator() {
            let hint = "set mode = \"manual\" and loss-policy = \"freeze\", or add an arbitrator";
            if policy.mode != FailoverMode::Manual {
                let message = "two sites cannot tell a network partition from a site failure: this \
                     ticket never fails over then, and its services stop at both sites";
                self.report_warning(&key_location("mode"), message, hint);
            } else if policy.on_loss != LossPolicy::Freeze {
                let message =
                    "the holder stops the services whenever the other site is unreachable";
                self.report_warning(&key_location("loss-policy"), message, hint);
            }
        } else if policy.on_loss == LossPolicy::Freeze {
            let hint = "use stop, unless a second copy running elsewhere does no harm";
            self.report_warning(
                &key_location("loss-policy"),
                "freeze: resources keep running without a ticket",
                hint,
            );
        }
        if policy.regrant != RegrantCondition::Lapse && policy.mode == FailoverMode::Auto {
            self.add_diagnostic(
                DiagnosticLevel::Info,
                key_location("regrant"),
                "after a lost site the ticket waits for proof that its nodes are down, so a \
                 takeover may need a person",
                format!("{} provides that proof", Tierce::SitesConfirmOff(&"SITE")),
            );
        }
        let sites: Vec<&str> = config
            .members
            .iter()
            .filter(|m| m.role == Role::Site)
            .map(|m| m.name.as_str())
            .collect();
        let mut preferred = BTreeSet::new();
        for site in &ticket.prefer {
            if !sites.contains(&site.as_str()) {
                let hint = match closest_match(site, &sites) {
                    Some(suggestion) => format!("did you mean `{suggestion}`?"),
                    None => format!("the sites are: {}", sites.join(", ")),
                };
                self.report_error(&key_location("prefer"), format!("`{site}` is not a site"), hint);
            }
            if !preferred.insert(site) {
                self.report_error(
                    &key_location("prefer"),
                    format!("`{site}` appears twice"),
                    "name it once",
                );
            }
        }
        if ticket.prefer.len() == 1 && policy.mode == FailoverMode::Auto {
            let message =
                "only one site is listed, so the ticket cannot fail over despite mode auto";
            self.report_warning(
                &key_location("prefer"),
                message,
                "name a second site, or use mode manual",
            );
        }
        let max = self.timing.stop_budget;
        if policy.stop_budget.is_zero() || policy.stop_budget > max {
            let message = format!(
                "{} must be above 0 and at most the cluster's B = {}",
                Span(policy.stop_budget),
                Span(max)
            );
            self.report_error(
                &key_location("stop-budget"),
                message,
                "lower it, or choose a slower profile",
            );
        }
        self.check_required_attributes(ticket, &key_location("require"));
    }

    /// The comparison with the stop timeouts misses this, because it ignores default timeouts.
    fn check_stop_budget_under_pacemaker(&mut self, config: &Config) {
        let budgets = config.tickets.iter().filter_map(|ticket| ticket.stop_budget);
        let shortest = budgets.map(|budget| budget.0).fold(self.timing.stop_budget, Ord::min);
        if config.cluster.as_ref().is_some_and(|cluster| cluster.manager == Manager::Pacemaker)
            && shortest <= Profile::Lan.timing().stop_budget
        {
            let message = format!(
                "Pacemaker reloads systemd when it stops a unit, which can use up a stop budget of \
                 {}: the guard then takes its last resort",
                Span(shortest)
            );
            let hint = "if a ticket has systemd units, use the stop budget of the profile wan";
            self.report_warning("[cluster] manager", message, hint);
        }
    }

    fn check_required_attributes(&mut self, ticket: &TicketConfig, location: &str) {
        if ticket.require.len() > limits::MAX_ATTRIBUTES {
            let max = limits::MAX_ATTRIBUTES;
            self.report_error(location, "too many attributes", format!("the limit is {max}"));
        }
        for (name, value) in &ticket.require {
            if let Err(e) = name.parse::<AttributeName>() {
                self.report_error(
                    location,
                    format!("`{name}` is invalid: {}", e.reason),
                    format!("use {}", e.allowed),
                );
            }
            if value.len() > limits::MAX_ATTRIBUTE_VALUE_BYTES {
                let max = limits::MAX_ATTRIBUTE_VALUE_BYTES;
                self.report_error(
                    location,
                    format!("the value of `{name}` is too long"),
                    format!("the limit is {max} bytes"),
                );
            }
        }
    }

    fn check_resources(
        &mut self,
        ticket: &TicketConfig,
        location: &str,
        resource_ids: &mut BTreeSet<String>,
    ) {
        for resource in &ticket.resources {
            let location = format!("{location}, resource {}", resource.id);
            let is_id_char = |ch: char| ch.is_ascii_alphanumeric() || matches!(ch, '-' | '_' | '.');
            if resource.id.is_empty()
                || resource.id.len() > 64
                || !resource.id.chars().all(is_id_char)
            {
                let hint = "use 1 to 64 of A-Z, a-z, 0-9 and - _ .";
                self.report_error(&location, format!("the id {:?} is invalid", resource.id), hint);
            }
            if !resource_ids.insert(resource.id.clone()) {
                self.report_error(&location, "the id appears twice", "ids are unique at a site");
            }
            if let Some(reason) = resource_agent_syntax_error(&resource.agent) {
                let hint = "write ocf:PROVIDER:NAME, lsb:NAME, systemd:UNIT or service:NAME";
                self.report_error(
                    &location,
                    format!("the agent `{}` {reason}", resource.agent),
                    hint,
                );
            }
            for (key, span) in [
                ("start-timeout", resource.start_timeout),
                ("stop-timeout", resource.stop_timeout),
                ("monitor-timeout", resource.monitor_timeout),
            ] {
                if span.is_some_and(|s| s.0.is_zero()) {
                    self.report_error(
                        &location,
                        format!("{key} is zero"),
                        "set a positive timeout",
                    );
                }
            }
        }
        if ticket.resources.is_empty()
            && ticket.lend.is_none()
            && !ticket.has_endpoint()
            && !ticket.is_root_fs_ticket()
            && !self.is_multi_node
        {
            self.add_diagnostic(
                DiagnosticLevel::Info,
                location,
                "the ticket has no resources at this site",
                "that is fine for observing only; otherwise add a [[ticket.resource]], or \
                 [cluster] with manager = \"pacemaker\" where Pacemaker is to run it",
            );
        }
    }

    /// Rejects the ticket settings that a multi-node site must keep in its CIB. The agent cannot
    /// apply them, because the service may run on a different node than the agent.
    fn check_multi_node_ticket(&mut self, config: &Config, ticket: &TicketConfig, location: &str) {
        let hint = "put it into the site's CIB, with an rsc_ticket constraint";
        if !ticket.resources.is_empty() {
            self.report_error(
                location,
                "resources of a site with a [cluster] are managed by that cluster",
                hint,
            );
        }
        if !ticket.addresses.is_empty() {
            self.report_error(
                location,
                "the address of a site with a [cluster] is managed by that cluster",
                hint,
            );
        }
        if ticket.has_freeze_policy() && config.is_two_sites_without_arbitrator() {
            if !config.all_tickets_have_freeze_policy() {
                let message = "the tickets of a site with a [cluster] share one lease";
                self.report_error(
                    location,
                    message,
                    "set loss-policy = \"freeze\" for all tickets, or for none",
                );
            }
        } else if ticket.loss_policy != LossPolicy::Stop {
            let hint = "write loss-policy into the rsc_ticket constraint";
            self.report_error(
                location,
                "the loss-policy of a site with a [cluster] is managed by that cluster",
                hint,
            );
        }
    }

    /// Two tables for one name at one primary would overwrite each other for ever.
    fn check_dns_names_are_unique(&mut self, config: &Config) {
        let mut written = BTreeSet::new();
        for ticket in &config.tickets {
            for dns in ticket.dns.iter().flat_map(DnsConfig::split_by_primary) {
                let name = dns.name.trim_end_matches('.').to_ascii_lowercase();
                let hosted_zone = dns.route53.as_ref().map(|zone| zone.hosted_zone.clone());
                if !written.insert((name, dns.update_server(), hosted_zone)) {
                    self.report_error(
                        &format!("[[ticket]] {}, dns", ticket.name),
                        format!("{} is listed twice for {}", dns.name, dns.update_server()),
                        "give the name one table, with all its IPv4 and IPv6 addresses",
                    );
                }
            }
        }
    }

    fn check_dns(&mut self, dns: &DnsConfig, site: &str, location: &str) {
        if dns.zone.is_empty() || dns.name.is_empty() || dns.addresses.is_empty() {
            let hint = "set `zone`, `name` and at least one address";
            return self.report_error(location, "the table is incomplete", hint);
        }
        let is_remote = dns.servers.iter().any(|server| !server.ip().is_loopback());
        match dns
            .load_update_settings(site)
            .and_then(|settings| settings.validate().map(|()| settings))
        {
            // An unusable key file is only a warning, because the agent must still start for the
            // tickets that do not need this key.
            Err(DnsError::KeyFile { path, reason }) => self.report_warning(
                &format!("{location}, key-file"),
                format!("{path} cannot be used ({reason}): this site cannot update the name"),
                match dns.route53 {
                    Some(_) => "correct the file; docs/how-to/route53.md shows one",
                    None => "correct the file, or make a new key with tsig-keygen NAME",
                },
            ),
            Err(DnsError::InvalidInput { reason: message }) => {
                self.report_error(location, message, "correct it");
            }
            Err(other) => self.report_error(location, other.to_string(), "correct it"),
            Ok(_) if dns.key_file.is_none() && is_remote => self.report_warning(
                location,
                "updates are not signed: whoever can send from an allowed address can move the \
                 service",
                "tsig-keygen NAME makes a key; name its file in key-file",
            ),
            Ok(settings) if dns.route53.is_some() => {
                let bound = format_client_delay(settings.ttl, settings.primary.propagation_delay());
                let message = format!("after a takeover, clients follow within another {bound}");
                self.add_diagnostic(
                    DiagnosticLevel::Info,
                    location,
                    message,
                    remedy!("test the name: {}", Tierce::DnsTest),
                );
            }
            Ok(_) => {}
        }
    }

    /// The ticket that a site does not hold would withdraw the route of the one that it holds.
    fn check_prefix_owners(&mut self, config: &Config) {
        let mut owners = std::collections::BTreeMap::new();
        for ticket in &config.tickets {
            for prefix in ticket.routes().iter().map(RouteConfig::prefix) {
                let (owner, name) = (*owners.entry(prefix).or_insert(&ticket.name), &ticket.name);
                if owner != name {
                    let message = format!("{owner} and {name} both announce {prefix}");
                    self.report_error("[[ticket]]", message, "give each ticket its own prefix");
                }
            }
        }
    }

    /// A router accepts one session per address. Without `source`, the kernel may choose any.
    fn check_shared_bgp_sessions(&mut self, config: &Config) {
        let mut sessions: Vec<(&str, &BgpPeerConfig, SpeakerConfig)> = Vec::new();
        for ticket in &config.tickets {
            let Some(bgp) = &ticket.bgp else { continue };
            for peer in &bgp.peers {
                let (name, speaker) = (ticket.name.as_str(), bgp.speaker_config(peer));
                let shared = sessions.iter().find(|(_, other, _)| {
                    other.address == peer.address
                        && other.source.zip(peer.source).is_none_or(|(a, b)| a == b)
                });
                let Some((owner, other, session)) = shared else {
                    sessions.push((name, peer, speaker));
                    continue;
                };
                let agrees = session.has_same_session(&speaker) && other.key_file == peer.key_file;
                if !agrees && *owner != name {
                    let message = format!(
                        "{owner} and {name} share the BGP session with {}, but its settings differ",
                        peer.address
                    );
                    let hint = "give both the same local-as, router-id, hold-time and peer table \
                                (next-hop may differ), or give each its own source";
                    self.report_error("[[ticket]]", message, hint);
                }
            }
        }
    }

    /// Different tables would start two speakers, which compete for one adjacency.
    fn check_shared_ospf_interfaces(&mut self, config: &Config) {
        let mut owners = std::collections::BTreeMap::new();
        for ticket in &config.tickets {
            let Some(ospf) = ticket.ospf.as_deref() else { continue };
            let (name, interface) = (&ticket.name, &ospf.interface);
            let key = RouteConfig::Ospf(ospf.clone()).speaker_sharing_key();
            let (owner, owner_key) = owners.entry(interface).or_insert_with(|| (name, key.clone()));
            if *owner_key != key {
                let message = format!(
                    "{owner} and {name} share OSPF on {interface}, but its settings differ"
                );
                let hint = "give both the same [ticket.ospf]; only prefix may differ";
                self.report_error("[[ticket]]", message, hint);
            }
        }
    }

    fn check_route(&mut self, route: &RouteConfig, has_gate: bool, location: &str) {
        let table = match route {
            RouteConfig::Bgp(_) => "bgp",
            RouteConfig::Ospf(_) => "ospf",
            RouteConfig::Router(_) => "router",
        };
        let key_location = format!("{location}, {table}");
        match route.validate() {
            // `check_bgp_families` reports a missing next hop.
            Ok(())
            | Err(RouteConfigError::RejectedBySpeaker(AnnounceError::Bgp(BgpError::NoNextHop {
                ..
            }))) => {}
            // An unusable key file is only a warning, because the agent must still start for the
            // tickets that do not need this key.
            Err(error @ RouteConfigError::KeyFile { .. }) => self.report_warning(
                &format!("{key_location}, key-file"),
                format!("{error}: the ticket is not started here"),
                "write the key into a file that only the agent can read: chmod 600",
            ),
            Err(error @ RouteConfigError::RejectedBySpeaker(AnnounceError::OspfNeedsIpv4(_))) => {
                self.report_error(&key_location, error.to_string(), USE_ROUTING_DAEMON_HINT);
            }
            Err(error) => self.report_error(&key_location, error.to_string(), "correct it"),
        }
        if matches!(route, RouteConfig::Bgp(bgp) if bgp.announce_on_standby == Some(true))
            && !has_gate
        {
            let message = "standby: routers may send clients here while another site serves, and \
                        there is no gate to turn them away";
            self.report_error(
                &key_location,
                message,
                "add [ticket.address] with its gate, or leave standby out",
            );
        }
    }

    /// FRR 10 ignores an address with the flag `noprefixroute`, which these need.
    fn check_frr_redistribution(
        &mut self,
        route: &RouteConfig,
        addresses: &[AddressConfig],
        location: &str,
    ) {
        let RouteConfig::Router(router) = route else { return };
        let prefix = route.prefix();
        let lacks_prefix_route = |address: &&AddressConfig| {
            address.prefix_len.is_some_and(|len| len < prefix.max_prefix_len())
                && address
                    .interface
                    .as_ref()
                    .is_some_and(|name| name == "lo" || address.ip.is_ipv6())
        };
        let mut inside = addresses.iter().filter(|address| prefix.contains(&address.ip));
        if (router.daemon, router.speaks) == (RoutingDaemon::Frr, RoutingProtocol::Ospf)
            && let Some(address) = inside.find(lacks_prefix_route)
        {
            self.report_error(
                &format!("{location}, router"),
                format!("FRR would not redistribute {} with a subnet into OSPF", address.ip),
                "remove the address's prefix, and announce it as a /32 or /128",
            );
        }
    }

    fn check_acquire_handlers_and_endpoints(
        &mut self,
        ticket: &TicketConfig,
        site: &str,
        location: &str,
    ) {
        for gate in &ticket.gates {
            if gate.handler.first().is_none_or(String::is_empty) {
                self.report_error(
                    &format!("{location}, gate"),
                    "the handler is empty",
                    "name a program",
                );
            }
        }
        for address in &ticket.addresses {
            let key_location = format!("{location}, address");
            // Gates and connection resets match an address without its interface.
            let is_link_local = match address.ip {
                std::net::IpAddr::V4(ip) => ip.is_link_local(),
                std::net::IpAddr::V6(ip) => ip.is_unicast_link_local(),
            };
            if is_link_local {
                self.report_error(
                    &key_location,
                    format!("{} is link-local: Tierce would cut it off on every link", address.ip),
                    "use an address outside 169.254.0.0/16 and fe80::/10",
                );
            }
            let max = if address.ip.is_ipv4() { 32 } else { 128 };
            if address.prefix_len.is_some_and(|p| p > max) {
                self.report_error(
                    &key_location,
                    format!("the prefix is longer than {max}"),
                    "lower it",
                );
            }
        }
        for dns in &ticket.dns {
            self.check_dns(dns, site, &format!("{location}, dns"));
        }
        let has_gate = !ticket.addresses.is_empty()
            && ticket.addresses.iter().all(|address| address.gate != GateMode::Off);
        if let Some(bgp) = &ticket.bgp {
            self.check_bgp_families(bgp, &format!("{location}, bgp"));
        }
        for route in ticket.routes() {
            self.check_route(&route, has_gate, location);
            self.check_frr_redistribution(&route, &ticket.addresses, location);
        }
    }

    fn check_bgp_families(&mut self, bgp: &BgpConfig, location: &str) {
        let Err(error) = bgp.validate_families() else { return };
        let hint = format!(
            "give each family a peer or one next hop; for IPv4 over an IPv6 next hop, \
             {USE_ROUTING_DAEMON_HINT}"
        );
        self.report_error(location, error.to_string(), hint);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::{Config, VALID_TOML};

    #[test]
    fn frr_gets_no_subnet_that_it_would_not_redistribute() {
        let is_valid = |ip: &str, len: u8, interface: &str| {
            let text = format!(
                "{VALID_TOML}[[ticket]]\nname = 'routed'\n\
                 address = {{ ip = '{ip}1', prefix = {len}, interface = '{interface}' }}\n\
                 router = {{ daemon = 'frr', speaks = 'ospf', prefix = '{ip}0/{len}' }}\n"
            );
            Config::parse(&text, Path::new("x")).is_ok()
        };
        assert!(is_valid("198.51.100.", 24, "eth1"));
        assert!(!is_valid("198.51.100.", 24, "lo"));
        assert!(!is_valid("2001:db8:7::", 64, "eth1"));
    }
}
