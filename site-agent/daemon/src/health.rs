//! Derives this site's faults from its local state, and rates other sites by the faults that they
//! have published.
//!
//! Only a site itself knows if its service runs and is reachable. It writes its faults into the
//! ledger (`agent::health_publisher`), so that status is the same at every site. A healthy site
//! writes no fault. Faults do not affect a takeover.

use std::collections::BTreeMap;

use nix::sys::statvfs::statvfs;
use tierce_api::check::Check;
use tierce_api::control::{ResourceState, RouteView};
use tierce_api::finding::{Cause, Finding};
use tierce_config::{Config, TicketConfig};
use tierce_executor::AgentName;
use tierce_gate::Gate;
use tierce_gate::vip::{AssignedAddress, VipError, VipManager};
use tierce_handover::has_failed_start;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::registry::{Registry, Ticket};
use tierce_ticket::report::Fault;

use crate::capabilities::missing_resource_reason;
use crate::duplicates::describe_duplicated_units;
use crate::format::format_duration;
use crate::routes::{describe_pending_export, describe_slow_announcement};
use crate::runner::{LocalTicketStatus, RunPhase, executor_settings};

pub(crate) fn local_ticket_fault(
    status: &LocalTicketStatus,
    missing: Option<&MissingPrerequisites>,
) -> Option<Fault> {
    let link = missing.and_then(|m| m.address_interface_problem.clone());
    let unreachable = link.or_else(|| status.routes.iter().find_map(route_failure_reason));
    let down = || status.resources.iter().filter(|r| r.state != ResourceState::Running);
    let reason = || status.failure_reason.clone().unwrap_or_default();
    // A resource that runs without a grant (a stray) does not belong to the site's last term, so
    // its fault gets no term.
    let term = if status.may_run_without_grant { Term::default() } else { status.term };
    let missing_endpoint_fault = |term, cause| {
        let finding = missing?.missing_endpoint.clone()?;
        let mut fault = Fault::new(term, cause, finding.text);
        fault.remedy = Some(finding.remedy);
        Some(fault)
    };
    let (cause, reason) = match status.phase {
        RunPhase::Stopped if status.may_run_without_grant => {
            (Cause::Starting, down().next()?.id.clone())
        }
        RunPhase::Stopped => {
            let prerequisite = missing
                .and_then(|m| m.resource_problem.clone().or_else(|| m.ledger_conflict.clone()));
            let message = prerequisite.or_else(|| status.failure_reason.clone()).or(unreachable);
            let message = message.or_else(|| describe_failed_route_check(status));
            return message
                .map(Fault::standby_unfit)
                .or_else(|| status.dns.fault.clone())
                .or_else(|| missing_endpoint_fault(Term::default(), Cause::StandbyUnfit));
        }
        RunPhase::StopFailed => (Cause::StopFailed, reason()),
        RunPhase::Failed => (Cause::StartFailed, reason()),
        // This site has no grant, so somebody else has started whatever its probes find.
        RunPhase::Probing | RunPhase::Stopping if term == Term::default() => {
            let active = [ResourceState::Running, ResourceState::Stopping];
            match status.resources.iter().find(|r| active.contains(&r.state)) {
                Some(resource) => (Cause::NoTicket, format!("{} has not stopped yet", resource.id)),
                None => (
                    Cause::Starting,
                    down().find(|r| r.state == ResourceState::Unknown)?.id.clone(),
                ),
            }
        }
        RunPhase::Stopping => {
            let next = remedy!("wait: {}", Tierce::StatusWatch);
            return Some(Fault::not_running(
                status.term,
                Finding::not_running(describe_stop_progress(status), next),
            ));
        }
        RunPhase::Starting => {
            let detail = status.failure_reason.as_ref().map(|reason| format!("; {reason}"));
            (Cause::Starting, format!("{}{}", down().next()?.id, detail.unwrap_or_default()))
        }
        RunPhase::Running => {
            if let Some(idle) = &status.not_running_finding {
                return Some(Fault::not_running(status.term, idle.clone()));
            }
            let failed = down().next().map(|r| format!("{} has failed", r.id));
            if failed.is_none() && unreachable.is_none() && status.dns.fault.is_some() {
                return status.dns.fault.clone();
            }
            let worst_first = [
                (Cause::NotRunning, failed),
                (Cause::Unreachable, unreachable),
                (Cause::PathLost, status.routes.iter().find_map(describe_unusable_routers)),
                (Cause::PathLost, describe_failed_route_check(status)),
            ];
            match worst_first.into_iter().find_map(|(cause, message)| Some((cause, message?))) {
                Some(worst) => worst,
                // Clients may have a path that Tierce does not know, so this moves no ticket.
                None => return missing_endpoint_fault(term, Cause::PathLost),
            }
        }
        RunPhase::Probing => return None,
    };
    Some(Fault::new(term, cause, reason))
}

/// Returns the reason why this standby would not serve clients after a move, and its remedy. Unlike
/// [`local_ticket_fault`], this also judges a ticket whose resources are being probed.
pub(crate) fn find_endpoint_obstacle(
    status: &LocalTicketStatus,
    missing: MissingPrerequisites,
) -> Option<(String, Remedy)> {
    if status.is_active() {
        return None;
    }
    if let Some(reason) = missing.address_interface_problem.or(missing.resource_problem) {
        return Some((reason, Tierce::ConfigCheck.into()));
    }
    let describe = |route| {
        route_failure_reason(route)
            .or_else(|| describe_slow_announcement(route))
            .or_else(|| describe_pending_export(route).map(str::to_owned))
    };
    let route = status.routes.iter().find_map(describe);
    if let Some(reason) = route.or_else(|| describe_failed_route_check(status)) {
        return Some((reason, Tierce::RouteTest.into()));
    }
    if let Some(Fault { reason, remedy, .. }) = status.dns.fault.clone() {
        return Some((reason, remedy.unwrap_or_else(|| Tierce::DnsTest.into())));
    }
    let finding = status.dns.finding.clone().filter(|f| f.cause == Cause::StandbyUnfit)?;
    Some((finding.text, finding.remedy))
}

/// Returns true if the site that reports `fault` has no grant, and has not yet confirmed that the
/// service is stopped there.
pub(crate) fn may_run_without_ticket(fault: &Fault) -> bool {
    fault.term().is_none()
        && matches!(fault.cause, Cause::Starting | Cause::NoTicket | Cause::StopFailed)
}

/// The text omits the elapsed time, because it is published as a fault, and each change of a fault
/// costs a ledger entry.
fn describe_stop_progress(status: &LocalTicketStatus) -> String {
    let resource = status.resources.iter().find(|r| r.state == ResourceState::Stopping);
    let (name, timeout) = (resource.map_or("it", |r| &r.id), format_duration(status.stop_timeout));
    format!("{name} is stopping, and a planned stop may take {timeout}")
}

/// Returns true if the site has no fault, its last start has not failed, and it does not lack the
/// ticket's resources. `fault` is the site's newest fault that the caller knows.
pub(crate) fn is_site_fit(
    registry: &Registry,
    ticket: &Ticket,
    site: &MemberName,
    fault: Option<&Fault>,
) -> bool {
    fault.is_none()
        && !has_failed_start(ticket, site)
        && missing_resource_reason(registry, ticket, site).is_none()
}

/// Leaves out the faults of the whole site, which the reconciler reports.
fn describe_failed_route_check(status: &LocalTicketStatus) -> Option<String> {
    let mut failures = status.routes.iter().flat_map(|r| &r.checks).filter_map(Check::failure);
    failures
        .find(|f| matches!(f.cause, Cause::PathLost | Cause::ProbeFailed))
        .map(|finding| finding.text.clone())
}

/// Returns `None` as long as one router session is up, unless no router gets the route. Also
/// returns `None` if a routing daemon has only failed to answer, because its sessions may be up.
pub(crate) fn route_failure_reason(route: &RouteView) -> Option<String> {
    let mut failures = route.checks.iter().filter_map(Check::failure);
    if route.peers.iter().any(|peer| peer.up) {
        let failure = failures.find(|f| f.cause == Cause::Unreachable)?;
        let delay = describe_slow_announcement(route).map_or_default(|text| format!("{text}; "));
        return Some(delay + &failure.text);
    }
    let failed_check = || failures.find(|f| f.cause != Cause::ProbeFailed).map(|f| f.text.clone());
    describe_unusable_routers(route).or_else(failed_check)
}

fn describe_unusable_routers(route: &RouteView) -> Option<String> {
    let down: Vec<&str> = route.peers.iter().filter(|p| !p.up).map(|p| p.name.as_str()).collect();
    let mut unusable = route.peers.iter().filter(|peer| !peer.up);
    let problem = if unusable.all(|peer| peer.lacks_address_family) {
        "lacks the route's address family"
    } else {
        "is down"
    };
    (!down.is_empty()).then(|| format!("the session with router {} {problem}", down.join(", ")))
}

/// The unmet requirements of a ticket on this machine. Each field is a message for the operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MissingPrerequisites {
    /// The ledger's loss policy differs from the configured one, or another site may have an
    /// address or a service of the ticket.
    pub(crate) ledger_conflict: Option<String>,
    /// Another site has an address, a route or a name for the ticket that this one lacks.
    pub(crate) missing_endpoint: Option<Finding>,
    resource_problem: Option<String>,
    address_interface_problem: Option<String>,
    /// Not shown in the status output, because the OSPF route already reports its lost neighbours
    /// there.
    ospf_interface_problem: Option<String>,
    /// No fault, because the interface may need no static routes.
    pub(crate) route_loss_warning: Option<Finding>,
}

/// Returns one message for each missing resource agent or unusable interface on this machine, and
/// for each unit that two resources share through an alias.
pub fn describe_missing_prerequisites(config: &Config) -> Vec<String> {
    let mut messages = Vec::new();
    let mut links = VipManager::open().ok();
    for (ticket, m) in find_missing_prerequisites(config, &config.tickets, links.as_mut()) {
        let problems = [m.resource_problem, m.address_interface_problem, m.ospf_interface_problem]
            .into_iter()
            .flatten();
        messages.extend(problems.map(|message| format!("{ticket}: {message}")));
    }
    messages.extend(describe_duplicated_units(config));
    messages.dedup();
    messages
}

/// Returns the addresses that the kernel gate blocks on this machine, although no ticket in
/// `config` has them. Gates deliberately outlive the agent, so these may be left over from another
/// configuration.
pub fn stale_gate_addresses(config: &Config) -> Vec<std::net::IpAddr> {
    let configured: Vec<_> = config
        .tickets
        .iter()
        .flat_map(|ticket| &ticket.addresses)
        .map(|address| address.ip)
        .collect();
    let gated = Gate::read_status().ok().flatten().into_iter().flat_map(|gate| gate.addresses);
    let closed = gated.filter(|entry| entry.time_until_shut.is_none()).map(|entry| entry.address);
    closed.filter(|address| !configured.contains(address)).collect()
}

/// No resource starts unless its record can be written.
fn describe_full_runtime_dir(config: &Config) -> Option<String> {
    let directory = config.runtime_dir();
    let volume = directory.ancestors().find_map(|path| statvfs(path).ok())?;
    // A file system without a limit reports zero for both numbers.
    let is_full = volume.blocks() > 0 && volume.blocks_free() == 0
        || volume.files() > 0 && volume.files_free() == 0;
    is_full.then(|| format!("the file system of {} is full", directory.display()))
}

/// Checks the resource agents and interfaces of `tickets`. Blocks on the file system.
pub(crate) fn find_missing_prerequisites(
    config: &Config,
    tickets: &[TicketConfig],
    mut links: Option<&mut VipManager>,
) -> BTreeMap<String, MissingPrerequisites> {
    let settings = executor_settings(config);
    let mut by_ticket = BTreeMap::new();
    let full_runtime_dir = describe_full_runtime_dir(config);
    let assigned = links.as_mut().and_then(|vip| vip.list_addresses().ok());
    for ticket in tickets {
        let agent = ticket.resources.iter().find_map(|resource| {
            let program = settings.agent_path(&resource.agent.parse::<AgentName>().ok()?)?;
            (!program.is_file()).then(|| format!("the agent {} is not installed", resource.agent))
        });
        let needs_records = !ticket.resources.is_empty() || config.cluster.is_some();
        let resource_problem = agent.or_else(|| full_runtime_dir.clone().filter(|_| needs_records));
        let mut fault = |name: &String, ip: Option<_>| match links.as_mut()?.find_link(name) {
            Ok(link) if ip.is_some() && link.is_port() => {
                let master = links.as_mut()?.find_master(link)?;
                Some(format!("the interface {name} is a port; configure {master}"))
            }
            Ok(link) if ip.is_some_and(|ip| !link.supports_family_of(ip)) => {
                Some(format!("IPv6 is disabled on the interface {name}"))
            }
            Ok(link) if link.is_up() => None,
            Ok(_) => Some(format!("the interface {name} is down")),
            Err(_) => Some(format!("the interface {name} does not exist")),
        };
        let link = ticket.addresses.iter().find_map(|a| fault(a.interface.as_ref()?, Some(a.ip)));
        let link = link.or_else(|| describe_failed_dad(ticket, assigned.as_deref()?));
        let ospf_link = ticket.ospf.iter().find_map(|ospf| fault(&ospf.interface, None));
        if resource_problem.is_some() || link.is_some() || ospf_link.is_some() {
            by_ticket.insert(
                ticket.name.clone(),
                MissingPrerequisites {
                    ledger_conflict: None,
                    missing_endpoint: None,
                    resource_problem,
                    address_interface_problem: link,
                    ospf_interface_problem: ospf_link,
                    route_loss_warning: None,
                },
            );
        }
    }
    for (ticket, warning) in route_loss_warnings(tickets, links, assigned) {
        by_ticket.entry(ticket).or_default().route_loss_warning = Some(warning);
    }
    by_ticket
}

/// Tierce replaces a disabled address only if it has an `interface`. An absent address is no fault,
/// because a resource or a guest may set it.
fn describe_failed_dad(ticket: &TicketConfig, assigned: &[AssignedAddress]) -> Option<String> {
    let mut system_set = ticket.addresses.iter().filter(|a| a.interface.is_none()).map(|a| a.ip);
    let ip = system_set.find(|&ip| {
        let mut copies = assigned.iter().filter(|copy| copy.ip == ip).peekable();
        copies.peek().is_some() && copies.all(|copy| copy.has_failed_dad)
    })?;
    Some(format!("{ip} is disabled as a duplicate (dadfailed); delete it, then add it with nodad"))
}

/// The kernel deletes an interface's IPv4 routes when its last IPv4 address expires. Returns a
/// warning for each ticket whose address can be that one, or for which netlink gives no answer.
fn route_loss_warnings(
    tickets: &[TicketConfig],
    mut links: Option<&mut VipManager>,
    mut own: Option<Vec<AssignedAddress>>,
) -> BTreeMap<String, Finding> {
    let services = || tickets.iter().flat_map(|t| t.addresses.iter().map(move |a| (t, a)));
    if let Some(own) = &mut own {
        own.retain(|a| a.ip.is_ipv4() && services().all(|(_, service)| service.ip != a.ip));
    }
    let mut warnings = BTreeMap::new();
    for (ticket, address) in services().filter(|(_, address)| address.ip.is_ipv4()) {
        let Some(name) = &address.interface else { continue };
        let ticket = &ticket.name;
        let warning = match (links.as_mut().map(|vip| vip.find_link(name)), &own) {
            (Some(Err(VipError::NoInterface(_))), _) => continue,
            (Some(Ok(link)), Some(own)) => {
                if !link.is_up() || link.is_port() || own.iter().any(|a| a.is_on(link)) {
                    continue;
                }
                Finding::site_fault(
                    format!(
                        "{name} has no IPv4 address of its own, so it loses its routes while \
                         {ticket} is away; Tierce restores only the static ones"
                    ),
                    remedy!("configure a permanent one; a /32 is enough"),
                )
            }
            _ => Finding::site_fault(
                format!(
                    "netlink has failed, so it is unknown whether {name} keeps its routes if the \
                     address of {ticket} expires"
                ),
                remedy!("check that it has an address of its own: ip -4 address show {name}"),
            ),
        };
        warnings.insert(ticket.clone(), warning);
    }
    warnings
}

#[cfg(test)]
mod tests {
    use tierce_api::control::RoutePeer;

    use super::*;

    #[test]
    fn netlink_failure_does_not_hide_the_risk_of_route_loss() {
        let address = serde_json::json!({"ip": "192.0.2.1", "interface": "eth1"});
        let ticket = serde_json::json!({"name": "web", "address": [address]});
        let warnings = route_loss_warnings(&[serde_json::from_value(ticket).unwrap()], None, None);
        assert!(warnings["web"].text.contains("unknown whether eth1"), "{warnings:?}");
    }

    #[test]
    fn advice_for_disabled_ipv6_survives_redaction() {
        let text = tierce_gate::vip::VipError::Ipv6Disabled.to_string();
        assert_eq!(tierce_trace::Redactor::default().redact_text(&text), text);
    }

    #[test]
    fn advice_for_wrong_tsig_algorithm_survives_redaction() {
        let key = tierce_dns::TsigKey::parse("key site { algorithm hmac-md5; secret AAAA; };");
        let text = key.unwrap_err().to_string();
        assert!(text.contains("sha256"), "{text}");
        assert_eq!(tierce_trace::Redactor::default().redact_text(&text), text);
    }

    #[test]
    fn address_family_is_blamed_only_if_each_unusable_router_lacks_it() {
        let peer =
            |lacks_address_family| RoutePeer { lacks_address_family, ..RoutePeer::default() };
        for (flags, ending) in [([true, true], "address family"), ([true, false], "is down")] {
            let route = RouteView { peers: flags.map(peer).to_vec(), ..RouteView::default() };
            let text = describe_unusable_routers(&route).unwrap();
            assert!(text.ends_with(ending), "{text}");
        }
    }
}
