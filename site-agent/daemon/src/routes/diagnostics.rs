//! Builds route views for operators, and runs the preflight checks of routes and the kernel gate.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use tierce_api::check::{Check, CheckOutcome};
use tierce_api::control::{RoutePeer, RouteView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::limits::DEFAULT_BGP_HOLD_TIME;
use tierce_config::speakers::RouteConfigError;
use tierce_config::{AddressConfig, Config, RouteConfig, TicketConfig};
use tierce_gate::GateError;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_routing::{
    Backend, Diagnostic, DiagnosticSubject, Peer, PreflightGrade, RouteDrift, RouteStatus,
    SessionState, preflight,
};
use tierce_routing_daemons::PreflightCheck;
use tierce_routing_daemons::RoutingProtocol;
use tokio::time::Instant;

use super::frr::grade_connected_route;

const BFD_CHECK_NAME: &str = "BFD";
const DELAY_CHECK_NAME: &str = "delay";
const TOPOLOGY_CHECK_NAME: &str = "topology";
const PENDING_EXPORT_CHECK_NAME: &str = "export";

fn describe_speaker(route: &RouteConfig) -> String {
    match route {
        RouteConfig::Bgp(bgp) => format!("BGP, AS{}", bgp.local_as),
        RouteConfig::Ospf(ospf) => format!("OSPF, {}", ospf.interface),
        RouteConfig::Router(router) => {
            let protocol = if router.speaks == RoutingProtocol::Bgp { "BGP" } else { "OSPF" };
            format!("{protocol} by {}", router.daemon)
        }
    }
}

fn repair_and_retest_remedy() -> Remedy {
    remedy!("repair it, then: {}", Tierce::RouteTest)
}

fn path_lost_finding(text: String) -> Finding {
    Finding::new(Severity::Degraded, Cause::PathLost, text, repair_and_retest_remedy())
}

/// `all` holds all diagnostics of the route.
fn diagnostic_to_check(diagnostic: &Diagnostic, all: &[Diagnostic]) -> Check {
    let Diagnostic { grade, subject, text } = diagnostic.clone();
    let name = match &subject {
        DiagnosticSubject::Backend => "speaker",
        DiagnosticSubject::Peer(peer) => peer,
        DiagnosticSubject::Bfd => BFD_CHECK_NAME,
        DiagnosticSubject::Daemon(PreflightCheck::AnnouncementDelay) => DELAY_CHECK_NAME,
        DiagnosticSubject::Topology => TOPOLOGY_CHECK_NAME,
        DiagnosticSubject::PendingExport => PENDING_EXPORT_CHECK_NAME,
        DiagnosticSubject::Daemon(_) | DiagnosticSubject::Drift(_) | DiagnosticSubject::Query => {
            "routing daemon"
        }
    };
    match grade {
        _ if super::repair::is_site_fault(diagnostic, all) => {
            Check::bad(name, text, repair_and_retest_remedy())
        }
        _ if matches!(
            subject,
            DiagnosticSubject::Drift(RouteDrift::Missing) | DiagnosticSubject::Topology
        ) =>
        {
            let remedy = repair_and_retest_remedy();
            let finding = Finding::new(Severity::Critical, Cause::Unreachable, text, remedy);
            Check::new(name, CheckOutcome::Bad(finding))
        }
        _ if subject == DiagnosticSubject::Query => {
            let finding = Finding { cause: Cause::ProbeFailed, ..path_lost_finding(text) };
            Check::new(name, CheckOutcome::Bad(finding))
        }
        PreflightGrade::Good => Check::good(name, text),
        PreflightGrade::Weak => Check::new(name, CheckOutcome::Weak(path_lost_finding(text))),
        PreflightGrade::Bad => Check::new(name, CheckOutcome::Bad(path_lost_finding(text))),
    }
}

/// Describes what would delay the route at all routers. That refuses a planned move, but no
/// handover from a site that cannot serve.
pub(crate) fn describe_slow_announcement(route: &RouteView) -> Option<String> {
    let mut checks = route.checks.iter().filter(|check| check.name == DELAY_CHECK_NAME);
    checks.find_map(Check::failure).map(|finding| finding.text.clone())
}

/// Returns true if a session is up, and the route is not sent. Only a holder can see that.
pub(crate) fn has_unexported_route(routes: &[RouteView]) -> bool {
    let checks = routes.iter().flat_map(|route| &route.checks);
    let checks = checks.filter(|check| check.name != TOPOLOGY_CHECK_NAME);
    checks.filter_map(Check::failure).any(|finding| finding.cause == Cause::Unreachable)
}

/// Describes why it is not known yet whether routers use the route.
pub(crate) fn describe_pending_export(route: &RouteView) -> Option<&str> {
    route.checks.iter().find(|check| check.name == PENDING_EXPORT_CHECK_NAME).map(Check::text)
}

pub(crate) fn has_pending_export(routes: &[RouteView]) -> bool {
    routes.iter().any(|route| describe_pending_export(route).is_some())
}

/// Explains why a reload must refuse its new routes: FRR would not send one, or a daemon asks for
/// BGP graceful restart. A router may then prefer a failed site's route for minutes. A daemon that
/// does not answer in time passes, because its later checks report both faults.
pub(crate) async fn find_unusable_new_routes(old: &Config, new: &Config) -> Vec<String> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let graceful_restart = DiagnosticSubject::Daemon(PreflightCheck::GracefulRestart);
    let (mut reasons, deadline) = (BTreeSet::new(), Instant::now() + TIMEOUT);
    for ticket in &new.tickets {
        let old_routes = old.ticket(&ticket.name).map_or_default(TicketConfig::routes);
        for route in ticket.routes().iter().filter(|route| !old_routes.contains(route)) {
            let (RouteConfig::Router(router), prefix) = (route, route.prefix()) else { continue };
            let Ok(backend) = router.to_daemon_config().map(Backend::Daemon) else { continue };
            let mut status =
                Box::pin(preflight(&backend, prefix, deadline)).await.unwrap_or_default();
            reasons.extend(grade_connected_route(&mut status, prefix, &ticket.addresses));
            let is_refused = |d: &Diagnostic| {
                (d.grade, &d.subject) == (PreflightGrade::Bad, &graceful_restart)
                    && router.speaks == RoutingProtocol::Bgp
            };
            reasons.extend(status.diagnostics.into_iter().filter(is_refused).map(|d| d.text));
        }
    }
    reasons.into_iter().collect()
}

/// Returns one warning for each router whose BFD stays down. That is no fault, because the routes
/// work, and the hold time still removes those of a silent site.
pub(crate) fn bfd_warnings<'a>(routes: impl Iterator<Item = &'a RouteView>) -> BTreeSet<Finding> {
    let checks =
        routes.flat_map(|route| &route.checks).filter(|check| check.name == BFD_CHECK_NAME);
    checks.map(|check| path_lost_finding(check.text().to_owned())).collect()
}

/// Tests, in a private network namespace, whether this kernel shuts a gate by itself when its lease
/// ends.
pub fn check_gate_expiry() -> Check {
    /// The bound that switchover.md specifies, counted from the end of the lease.
    const MAX_GATE_SHUT_DELAY: Duration = Duration::from_millis(20);
    match tierce_gate::run_expiry_self_test() {
        Ok(trial) if trial.shut_delay <= MAX_GATE_SHUT_DELAY => {
            let text = format!(
                "the kernel shuts a gate by itself ({:?} after its lease)",
                trial.shut_delay
            );
            Check::good("gate", text)
        }
        Ok(trial) => Check::weak(
            "gate",
            format!("the kernel shut a gate {:?} after its lease", trial.shut_delay),
            remedy!("when the machine is less busy: {}", Tierce::RouteTest),
        ),
        Err(GateError::NotPermitted) => Check::weak(
            "gate",
            "no permission to test whether the kernel shuts a gate",
            remedy!("run it as root"),
        ),
        Err(error) => Check::bad("gate", error.to_string(), repair_and_retest_remedy()),
    }
}

pub(super) fn route_view(route: &RouteConfig, mut status: RouteStatus) -> RouteView {
    // A 2-Way neighbour is normal beside a full one. Without a full one, it must show as a fault.
    if status.peers.iter().any(Peer::is_up) {
        status.peers.retain(Peer::exchanges_routes);
    }
    let peers = status.peers.into_iter().map(|peer| RoutePeer {
        up: peer.is_up(),
        metric: peer.advertised_metric,
        state: peer.session.to_string(),
        lacks_address_family: matches!(peer.session, SessionState::FamilyNotNegotiated),
        name: peer.name,
    });
    RouteView {
        prefix: route.prefix().to_string(),
        announcer: describe_speaker(route),
        peers: peers.collect(),
        checks: status
            .diagnostics
            .iter()
            .map(|d| diagnostic_to_check(d, &status.diagnostics))
            .collect(),
    }
}

pub(super) fn failed_route_view(route: &RouteConfig, error: impl Display) -> RouteView {
    let check = Check::new("speaker", CheckOutcome::Bad(path_lost_finding(error.to_string())));
    RouteView { checks: vec![check], ..route_view(route, RouteStatus::default()) }
}

/// Describes the protection that an announced route provides. Routers drop the route when the node
/// goes silent (L3), and prefer a newer term (L4).
pub(super) fn describe_protections(route: &RouteConfig, view: &RouteView) -> Vec<String> {
    let announced_peers = view.peers.iter().filter(|peer| peer.up && peer.metric.is_some()).count();
    if announced_peers == 0 {
        let reason = view.checks.iter().find_map(Check::failure);
        let reason = reason.map_or("not announced to any router", |finding| &finding.text);
        return vec![format!("no L4 route ({}): {reason}", view.announcer)];
    }
    let hold_time = match route {
        RouteConfig::Bgp(bgp) => bgp.hold_time.map_or(DEFAULT_BGP_HOLD_TIME, Duration::from),
        RouteConfig::Ospf(ospf) => {
            ospf.dead_interval.map_or(tierce_ospf::limits::DEFAULT_DEAD_INTERVAL, Duration::from)
        }
        // Routers do not drop this route when the agent dies (no L3). The routing daemon announces
        // it until the guard withdraws it.
        RouteConfig::Router(_) => return vec![format!("L4 newer term wins ({})", view.announcer)],
    };
    vec![
        format!("L3 routers drop a silent node after {hold_time:?}"),
        format!("L4 newer term wins ({})", view.announcer),
    ]
}

/// Opens sessions with the route's real settings, but announces nothing. Call this only while no
/// agent runs on this machine, because a router accepts one session per host.
pub async fn preflight_route(
    route: &RouteConfig,
    addresses: &[AddressConfig],
    timeout: Duration,
) -> RouteView {
    let backend = match route.load_backend_settings() {
        Ok(backend) => backend,
        Err(error) => return failed_route_view(route, error),
    };
    match preflight(&backend, route.prefix(), Instant::now() + timeout).await {
        Ok(mut status) => {
            grade_connected_route(&mut status, route.prefix(), addresses);
            route_view(route, status)
        }
        Err(error) => failed_route_view(route, error),
    }
}

/// Returns the lines that an operator must add once to the routing daemon's configuration, or
/// `None` if the route uses a built-in speaker.
pub fn required_daemon_config(route: &RouteConfig) -> Option<Result<String, RouteConfigError>> {
    let RouteConfig::Router(router) = route else { return None };
    let prefix = route.prefix();
    Some(router.to_daemon_config().map(|config| config.daemon.required_config_lines(prefix)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::local_ticket_fault;
    use crate::runner::{LocalTicketStatus, RunPhase};

    #[test]
    fn bfd_down_gives_one_warning_and_no_fault() {
        let checks = [DiagnosticSubject::Bfd, DiagnosticSubject::Backend].map(|subject| {
            let text = format!("{subject:?}");
            diagnostic_to_check(&Diagnostic { grade: PreflightGrade::Weak, subject, text }, &[])
        });
        let route = RouteView { checks: checks.to_vec(), ..RouteView::default() };
        for phase in [RunPhase::Stopped, RunPhase::Running] {
            let routes = vec![route.clone(); 2];
            let status = LocalTicketStatus { phase, routes, ..LocalTicketStatus::default() };
            let expected = BTreeSet::from([path_lost_finding("Bfd".to_owned())]);
            assert_eq!(bfd_warnings(status.routes.iter()), expected);
            assert_eq!(local_ticket_fault(&status, None), None);
        }
    }
}
