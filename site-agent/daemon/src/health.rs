//! This site's faults, in the form that the other sites read.
//!
//! Only a site itself knows whether its service runs and is reachable. It writes its faults into
//! the ledger (`agent::publish`), so that status is the same at every site. A healthy site writes
//! no fault. Faults do not affect a takeover.

use std::collections::BTreeMap;

use tierce_api::check::Check;
use tierce_api::control::{ResourceState, RouteView};
use tierce_api::finding::{Cause, Finding};
use tierce_config::Config;
use tierce_executor::AgentName;
use tierce_gate::Gate;
use tierce_gate::vip::Vip;
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::entry::Mode;
use tierce_ticket::ids::{MemberName, Term};
use tierce_ticket::registry::{Hold, Registry, Ticket};
use tierce_ticket::report::Fault;

use crate::abilities::nothing_to_run;
use crate::format::about;
use crate::handover::Fitness;
use crate::runner::{RunPhase, TicketRun, executor_settings};

/// The fault of a ticket on this machine, if it has one.
pub(crate) fn fault_of(run: &TicketRun, missing: Option<&Missing>) -> Option<Fault> {
    let link = missing.and_then(|m| m.link.clone());
    let unreachable = link.or_else(|| run.routes.iter().find_map(no_router));
    let down = || run.resources.iter().filter(|r| r.state != ResourceState::Running);
    let reason = || run.why.clone().unwrap_or_default();
    // A stray copy does not belong to the site's last term.
    let term = if run.may_have_strays { Term::default() } else { run.term };
    let (cause, reason) = match run.phase {
        RunPhase::Stopped if run.may_have_strays => (Cause::Starting, down().next()?.id.clone()),
        RunPhase::Stopped => {
            let lack = missing.and_then(|m| m.agent.clone().or_else(|| m.policy.clone()));
            let why = lack.or_else(|| run.why.clone()).or(unreachable)?;
            return Some(Fault::standby(why));
        }
        RunPhase::StopFailed => (Cause::StopFailed, reason()),
        RunPhase::Failed => (Cause::StartFailed, reason()),
        // This site has no grant, so somebody else has started whatever its probes find.
        RunPhase::Looking | RunPhase::Stopping if term == Term::default() => {
            let active = [ResourceState::Running, ResourceState::Stopping];
            match run.resources.iter().find(|r| active.contains(&r.state)) {
                Some(resource) => (Cause::NoTicket, format!("{} has not stopped yet", resource.id)),
                None => (
                    Cause::Starting,
                    down().find(|r| r.state == ResourceState::Unknown)?.id.clone(),
                ),
            }
        }
        RunPhase::Stopping => {
            let next = remedy!("wait: {}", Tierce::StatusWatch);
            return Some(Fault::idle(run.term, Finding::not_running(stop_progress(run), next)));
        }
        RunPhase::Starting => (Cause::Starting, down().next()?.id.clone()),
        RunPhase::Running => {
            if let Some(idle) = &run.idle {
                return Some(Fault::idle(run.term, idle.clone()));
            }
            let failed = down().next().map(|r| format!("{} has failed", r.id));
            let (name, moves) = (run.name_error.clone(), run.name_moves);
            let worst_first = [
                (Cause::NotRunning, failed),
                (Cause::Unreachable, unreachable),
                (Cause::NameNotWritten, name.clone().filter(|_| moves)),
                (Cause::PathLost, name.map(|why| format!("its name was not written: {why}"))),
                (Cause::PathLost, run.routes.iter().find_map(routers_down)),
            ];
            worst_first.into_iter().find_map(|(cause, why)| Some((cause, why?)))?
        }
        RunPhase::Looking => return None,
    };
    Some(Fault::new(term, cause, reason))
}

/// Whether a site without a grant has yet to show that the service does not run there.
pub(crate) fn may_run_without_ticket(fault: &Fault) -> bool {
    fault.term().is_none()
        && matches!(fault.cause, Cause::Starting | Cause::NoTicket | Cause::StopFailed)
}

/// The text has no running time, because the ledger records each change.
fn stop_progress(run: &TicketRun) -> String {
    let resource = run.resources.iter().find(|r| r.state == ResourceState::Stopping);
    let (name, timeout) = (resource.map_or("it", |r| &r.id), about(run.stop_timeout));
    format!("{name} is stopping, and a planned stop may take {timeout}")
}

/// Whether the service is likely to work at a site: it has no fault, its last start has not
/// failed, and it has something to run. `fault` is the newest that the caller knows of.
pub(crate) fn is_fit(
    registry: &Registry,
    t: &Ticket,
    site: &MemberName,
    fault: Option<&Fault>,
) -> bool {
    fault.is_none() && !start_failed(t, site) && nothing_to_run(registry, t, site).is_none()
}

fn start_failed(t: &Ticket, site: &MemberName) -> bool {
    t.start_at(site).is_some_and(|told| told.result.is_err())
}

/// Judges another site by its reports. A fault of one of its earlier terms is out of date.
pub(crate) fn fitness(t: &Ticket, site: &MemberName) -> Fitness {
    if t.fault_at(site).is_some_and(|fault| fault.term().is_none()) {
        Fitness::Unfit
    } else if start_failed(t, site) {
        Fitness::FailedBefore
    } else {
        Fitness::Fit
    }
}

/// Whether the ticket may move without an operator.
pub(crate) fn is_automatic(t: &Ticket) -> bool {
    t.policy.mode == Mode::Auto && !matches!(t.hold, Some(Hold::Operator(_)))
}

/// The sites to offer a ticket to after a failure, by preference. A ticket that does not
/// move by itself only goes back to `from`, which undoes an operator's move.
///
/// A site with nothing to run is left out: its start would count as a success, and no site would
/// try again.
pub(crate) fn takers(
    registry: &Registry,
    t: &Ticket,
    from: Option<&MemberName>,
) -> Vec<MemberName> {
    let sites = registry.site_names();
    let mut takers: Vec<_> = from.into_iter().filter(|site| !start_failed(t, site)).collect();
    if is_automatic(t) {
        takers.extend(t.ranked_sites(&sites));
    }
    takers.retain(|site| nothing_to_run(registry, t, site).is_none());
    takers.into_iter().cloned().collect()
}

/// Why no router can learn this route, if so.
fn no_router(route: &RouteView) -> Option<String> {
    if route.peers.iter().any(|peer| peer.up) {
        return None;
    }
    let bad = || route.checks.iter().find_map(Check::failure).map(|f| f.text.clone());
    routers_down(route).or_else(bad)
}

fn routers_down(route: &RouteView) -> Option<String> {
    let down: Vec<&str> = route.peers.iter().filter(|p| !p.up).map(|p| p.name.as_str()).collect();
    (!down.is_empty()).then(|| format!("the session with router {} is down", down.join(", ")))
}

/// What a ticket needs on this machine and does not find, in a sentence each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Missing {
    /// The ledger lacks the loss policy of the file.
    pub(crate) policy: Option<String>,
    agent: Option<String>,
    link: Option<String>,
    /// Status leaves this to the route, which knows its neighbours.
    ospf_link: Option<String>,
}

/// What this site's tickets need on this machine and do not find, in a sentence each.
pub fn missing_here(config: &Config) -> Vec<String> {
    let mut all = Vec::new();
    for (ticket, m) in missing(config, Vip::open().ok().as_mut()) {
        let lacks = [m.agent, m.link, m.ospf_link].into_iter().flatten();
        all.extend(lacks.map(|what| format!("{ticket}: {what}")));
    }
    all.dedup();
    all
}

/// The addresses that the kernel's gate blocks here, although no ticket of this file has them.
/// A gate outlives its agent on purpose, so it may be left from another configuration.
pub fn foreign_gates(config: &Config) -> Vec<std::net::IpAddr> {
    let own: Vec<_> = config.tickets.iter().filter_map(|t| Some(t.address.as_ref()?.ip)).collect();
    let gated = Gate::look().ok().flatten().into_iter().flat_map(|gate| gate.addresses);
    let shut = gated.filter(|one| one.remaining.is_none()).map(|one| one.address);
    shut.filter(|address| !own.contains(address)).collect()
}

/// Looks for the resource agents and interfaces of all tickets. It blocks on the file system.
pub(crate) fn missing(config: &Config, mut links: Option<&mut Vip>) -> BTreeMap<String, Missing> {
    let settings = executor_settings(config);
    let mut all = BTreeMap::new();
    for ticket in &config.tickets {
        let agent = ticket.resources.iter().find_map(|resource| {
            let program = settings.program(&resource.agent.parse::<AgentName>().ok()?)?;
            (!program.is_file()).then(|| format!("the agent {} is not installed", resource.agent))
        });
        let interface = ticket.address.as_ref().and_then(|address| address.interface.as_ref());
        let mut fault = |name: &String| match links.as_mut()?.link(name) {
            Ok(link) if link.is_up() => None,
            Ok(_) => Some(format!("the interface {name} is down")),
            Err(_) => Some(format!("the interface {name} does not exist")),
        };
        let link = interface.and_then(&mut fault);
        let ospf_link = ticket.ospf.iter().find_map(|ospf| fault(&ospf.interface));
        if agent.is_some() || link.is_some() || ospf_link.is_some() {
            all.insert(ticket.name.clone(), Missing { policy: None, agent, link, ospf_link });
        }
    }
    all
}
