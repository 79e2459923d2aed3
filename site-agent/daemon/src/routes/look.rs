//! What an operator sees of a route: who has been told of it, and what would go wrong.

use std::fmt::Display;
use std::time::Duration;

use tierce_api::check::{Check, Outcome};
use tierce_api::control::{RoutePeer, RouteView};
use tierce_api::finding::{Cause, Finding, Severity};
use tierce_config::RouteConfig;
use tierce_config::limits::BGP_HOLD;
use tierce_config::speakers::RouteError;
use tierce_gate::GateError;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_routing::{Diagnostic, Grade, RouteStatus, Subject, preflight};
use tierce_routing_daemons::Speaks;
use tokio::time::Instant;

/// What announces a route, in words.
fn by(route: &RouteConfig) -> String {
    match route {
        RouteConfig::Bgp(bgp) => format!("BGP, AS{}", bgp.local_as),
        RouteConfig::Ospf(ospf) => format!("OSPF, {}", ospf.interface),
        RouteConfig::Router(router) => {
            let speaks = if router.speaks == Speaks::Bgp { "BGP" } else { "OSPF" };
            format!("{speaks} by {}", router.daemon)
        }
    }
}

fn repair_and_test() -> Remedy {
    remedy!("repair it, then: {}", Tierce::RouteTest)
}

fn route_finding(text: String) -> Finding {
    Finding::new(Severity::Degraded, Cause::PathLost, text, repair_and_test())
}

fn to_check(Diagnostic { grade, subject, text }: Diagnostic) -> Check {
    let name = match &subject {
        Subject::Backend => "speaker",
        Subject::Peer(peer) => peer,
        Subject::Daemon(_) => "routing daemon",
    };
    match grade {
        Grade::Good => Check::good(name, text),
        Grade::Weak => Check::new(name, Outcome::Weak(route_finding(text))),
        Grade::Bad => Check::new(name, Outcome::Bad(route_finding(text))),
    }
}

/// Tests, in a private network, whether this kernel shuts a gate by itself when its lease ends.
pub fn kernel_lease() -> Check {
    /// How late a gate may shut, according to switchover.md.
    const LATE: Duration = Duration::from_millis(20);
    match tierce_gate::try_out() {
        Ok(trial) if trial.late <= LATE => {
            let text =
                format!("the kernel shuts a gate by itself ({:?} after its lease)", trial.late);
            Check::good("gate", text)
        }
        Ok(trial) => Check::weak(
            "gate",
            format!("the kernel shut a gate {:?} after its lease", trial.late),
            remedy!("when the machine is less busy: {}", Tierce::RouteTest),
        ),
        Err(GateError::NotPermitted) => Check::weak(
            "gate",
            "whether the kernel shuts a gate was not tried",
            remedy!("run it as root"),
        ),
        Err(error) => Check::bad("gate", error.to_string(), repair_and_test()),
    }
}

pub(super) fn view(route: &RouteConfig, status: RouteStatus) -> RouteView {
    let peers = status.peers.into_iter().map(|peer| RoutePeer {
        up: peer.is_up(),
        metric: peer.metric,
        state: peer.session.to_string(),
        name: peer.name,
    });
    RouteView {
        prefix: route.prefix().to_string(),
        by: by(route),
        peers: peers.collect(),
        checks: status.diagnostics.into_iter().map(to_check).collect(),
    }
}

pub(super) fn failed(route: &RouteConfig, error: impl Display) -> RouteView {
    let check = Check::new("speaker", Outcome::Bad(route_finding(error.to_string())));
    RouteView { checks: vec![check], ..view(route, RouteStatus::default()) }
}

/// The protection that an announced route gives its ticket. It disappears when the node is silent
/// (L3), and loses to a newer term (L4).
pub(super) fn lines(route: &RouteConfig, view: &RouteView) -> Vec<String> {
    let told = view.peers.iter().filter(|peer| peer.up && peer.metric.is_some()).count();
    if told == 0 {
        let why = view.checks.iter().find_map(Check::failure);
        let why = why.map_or("no router has been told", |finding| &finding.text);
        return vec![format!("no L4 route ({}): {why}", view.by)];
    }
    let silent = match route {
        RouteConfig::Bgp(bgp) => bgp.hold_time.map_or(BGP_HOLD, Duration::from),
        RouteConfig::Ospf(ospf) => {
            ospf.dead_interval.map_or(tierce_ospf::limits::DEAD, Duration::from)
        }
        // The daemon lives on when this agent does not.
        RouteConfig::Router(_) => return vec![format!("L4 newer term wins ({})", view.by)],
    };
    vec![
        format!("L3 routers drop a silent node after {silent:?}"),
        format!("L4 newer term wins ({})", view.by),
    ]
}

/// Tests whether a route would go out, before a ticket depends on it. It opens sessions with the
/// real settings and announces nothing. Use it only when no agent runs here, because a router
/// accepts one session per host.
pub async fn look_before(route: &RouteConfig, patience: Duration) -> RouteView {
    let backend = match route.backend() {
        Ok(backend) => backend,
        Err(error) => return failed(route, error),
    };
    match preflight(&backend, route.prefix(), Instant::now() + patience).await {
        Ok(status) => view(route, status),
        Err(error) => failed(route, error),
    }
}

/// The lines that a routing daemon's own configuration needs for this route, once; nothing for the
/// agent's own speakers.
pub fn needed_config(route: &RouteConfig) -> Option<Result<String, RouteError>> {
    let RouteConfig::Router(router) = route else { return None };
    Some(router.backend().map(|config| config.daemon.needed_config(router.prefix)))
}
