//! Starts failed announcers again, gives the speakers changed keys, and reports repairs of routes.
//!
//! The announcers belong to the main loop, which must not read a key file. So it exchanges requests
//! and results with a target of the reconciler.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_config::RouteConfig;
use tierce_reconciler::{ReconcileReport, Repair, RepairSubject, RepairTarget};
use tierce_remedy::{Tierce, remedy};
use tierce_routing::{Backend, Diagnostic, DiagnosticSubject, IpNet, PreflightGrade, RouteDrift};
use tierce_routing_daemons::PreflightCheck;
use tierce_sys::task::spawn_blocking;
use tokio::time::Instant;

use super::frr::OrphanSweeper;
use super::{RouteAnnouncers, RouteConfigError, RouteUpdateError};

/// How often key files are read, and failed announcers started again.
const BACKEND_LOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The maps are keyed by [`RouteConfig::speaker_sharing_key`].
#[derive(Default)]
struct RepairExchange {
    routes_to_load: BTreeMap<String, RouteConfig>,
    loaded_backends: BTreeMap<String, Result<Backend, RouteConfigError>>,
    report: ReconcileReport,
}

#[derive(Clone, Default)]
pub(crate) struct RouteRepairTarget {
    exchange: Arc<Mutex<RepairExchange>>,
    next_load_at: Option<Instant>,
    pub(super) orphan_sweeper: OrphanSweeper,
}

impl RouteRepairTarget {
    fn lock(&self) -> MutexGuard<'_, RepairExchange> {
        self.exchange.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RepairTarget for RouteRepairTarget {
    const KIND: &'static str = "route";

    async fn reconcile(&mut self) -> ReconcileReport {
        let routes = self.lock().routes_to_load.clone();
        if !routes.is_empty() && self.next_load_at.is_none_or(|at| Instant::now() >= at) {
            let load = |(key, route): (String, RouteConfig)| (key, route.load_backend_settings());
            let backends = spawn_blocking(move || routes.into_iter().map(load).collect()).await;
            self.lock().loaded_backends = backends.unwrap_or_default();
            self.next_load_at = Some(Instant::now() + BACKEND_LOAD_INTERVAL);
        }
        let orphans = self.orphan_sweeper.sweep().await;
        let report = &mut self.lock().report;
        report.repairs.extend(orphans.iter().map(|prefix| Repair {
            subject: RepairSubject::StrayRoute(prefix.to_string()),
            tickets: Vec::new(),
        }));
        let repairs = std::mem::take(&mut report.repairs);
        ReconcileReport { repairs, unrepaired_faults: report.unrepaired_faults.clone() }
    }
}

/// The maps are keyed by [`RouteConfig::speaker_sharing_key`].
#[derive(Default)]
pub(super) struct RouteRepairState {
    pub(super) target: RouteRepairTarget,
    pub(super) start_errors: BTreeMap<String, String>,
    /// The speakers that run with a key that the next agent could not read.
    key_errors: BTreeMap<String, String>,
    /// The routes that were not announced since their last withdrawal.
    pub(super) withdrawn_routes: BTreeSet<(String, IpNet)>,
}

impl RouteAnnouncers {
    pub(crate) fn repair_target(&self) -> RouteRepairTarget {
        self.repair.target.clone()
    }

    /// Makes one pass over all configured routes, each with its ticket's name. Never waits.
    pub(crate) fn repair_routes(&mut self, routes: &[(&str, &RouteConfig)]) {
        let mut backends = std::mem::take(&mut self.repair.target.lock().loaded_backends);
        let (mut report, mut routes_to_load) = (ReconcileReport::default(), BTreeMap::new());
        let mut report_repair = |prefix: IpNet, subject: fn(String) -> RepairSubject| {
            let owners = routes.iter().filter(|(_, route)| route.prefix() == prefix);
            let tickets = owners.map(|(ticket, _)| (*ticket).to_owned()).collect();
            report.repairs.push(Repair { subject: subject(prefix.to_string()), tickets });
        };
        let mut faults = Vec::new();
        for (_, route) in routes {
            let (key, prefix) = (route.speaker_sharing_key(), route.prefix());
            if let Some(subject) = backends.remove(&key).and_then(|b| self.apply_backend(&key, b)) {
                report_repair(prefix, subject);
            }
            let announcer = self.announcers.get_mut(&key);
            if announcer.is_none() || route.has_key_file() {
                routes_to_load.insert(key, (*route).clone());
            }
            let (Some(announcer), RouteConfig::Router(_)) = (announcer, route) else { continue };
            for (prefix, drift) in announcer.take_repairs() {
                let is_stray = drift == RouteDrift::NotWithdrawn;
                report_repair(
                    prefix,
                    if is_stray { RepairSubject::StrayRoute } else { RepairSubject::Route },
                );
            }
            let diagnostics = announcer.cached_route_status(prefix).diagnostics;
            faults.extend(diagnostics.iter().filter(|d| is_site_fault(d, &diagnostics)).map(
                |diagnostic| {
                    Finding::site_fault(
                        diagnostic.text.clone(),
                        remedy!("repair it, then: {}", Tierce::RouteTest),
                    )
                },
            ));
        }
        let state = &mut self.repair;
        state.start_errors.retain(|key, _| routes_to_load.contains_key(key));
        state.key_errors.retain(|key, _| routes_to_load.contains_key(key));
        faults.extend(state.key_errors.values().map(|reason| {
            let text = format!("a route would fail after a restart of the agent: {reason}");
            Finding::site_fault(text, Tierce::ConfigCheck)
        }));
        let mut exchange = state.target.lock();
        exchange.routes_to_load = routes_to_load;
        exchange.report.repairs.append(&mut report.repairs);
        exchange.report.unrepaired_faults = faults;
    }

    /// Starts the announcer or gives it new keys. Returns the kind of repair, if there was one.
    fn apply_backend(
        &mut self,
        key: &str,
        backend: Result<Backend, RouteConfigError>,
    ) -> Option<fn(String) -> RepairSubject> {
        if let Some(announcer) = self.announcers.get_mut(key) {
            self.repair.key_errors.remove(key);
            let record = |error: &RouteConfigError| {
                self.repair.key_errors.insert(key.to_owned(), error.to_string());
            };
            // The next pass repeats a replacement that fails.
            let has_changed = announcer.replace_keys(&backend.inspect_err(record).ok()?).ok()?;
            return has_changed.then_some(RepairSubject::RoutingKey);
        }
        let backend = backend.map_err(RouteUpdateError::from);
        match backend.and_then(|backend| self.spawn_announcer(key, backend)) {
            Ok(()) => Some(RepairSubject::Announcer),
            Err(error) => {
                self.repair.start_errors.insert(key.to_owned(), error.to_string());
                None
            }
        }
    }

    /// Works like `withdraw`, but does nothing if the route is withdrawn already.
    pub(crate) fn ensure_withdrawn(&mut self, ticket: &str, route: &RouteConfig) {
        let id = (route.speaker_sharing_key(), route.prefix());
        if !self.repair.withdrawn_routes.contains(&id)
            && self.withdraw(ticket, route).is_ok()
            && self.announcers.contains_key(&id.0)
        {
            self.repair.withdrawn_routes.insert(id);
        }
    }
}

/// Returns true for a fault despite which this site could serve clients. The other faults of a
/// route are faults of its ticket. `all` holds all diagnostics of the route.
pub(super) fn is_site_fault(diagnostic: &Diagnostic, all: &[Diagnostic]) -> bool {
    use DiagnosticSubject::{Daemon, Drift};
    use PreflightCheck::{AnnouncementDelay, ExportPolicy, GracefulRestart, Metric};
    let reaches_router = |other: &Diagnostic| match other.subject {
        Daemon(ExportPolicy) => other.grade != PreflightGrade::Bad,
        Daemon(Metric) => true,
        _ => false,
    };
    diagnostic.grade == PreflightGrade::Bad
        && match diagnostic.subject {
            Drift(
                RouteDrift::NotWithdrawn | RouteDrift::WrongMetric | RouteDrift::Aggregated(_),
            )
            | Daemon(AnnouncementDelay | GracefulRestart | Metric) => true,
            Daemon(ExportPolicy) => all.iter().any(reaches_router),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_check_that_leaves_no_router_is_a_fault_of_the_ticket() {
        let diagnostic = |grade, check| Diagnostic {
            grade,
            subject: DiagnosticSubject::Daemon(check),
            text: String::new(),
        };
        let bad = |check| diagnostic(PreflightGrade::Bad, check);
        assert!(is_site_fault(&bad(PreflightCheck::GracefulRestart), &[]));
        assert!(!is_site_fault(&bad(PreflightCheck::Configuration), &[]));
        let policy = PreflightCheck::ExportPolicy;
        let neighbours = [bad(policy), diagnostic(PreflightGrade::Good, policy)];
        assert!(is_site_fault(&neighbours[0], &neighbours));
        assert!(!is_site_fault(&neighbours[0], &neighbours[..1]));
    }
}
