//! Keeps the routes of a routing daemon in the desired state.
//!
//! A background task sends each change at once, over a connection that it keeps open. If the daemon
//! is unreachable, the service still starts, and the task retries until the daemon returns. A
//! restarted daemon has forgotten its routes, so the task also checks periodically what the daemon
//! exports to its neighbours.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_routing_daemons::{DaemonSettings, IpNet, PreflightGrade, Route, RouterError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::connection::LazyDaemonConnection;
use crate::status::{Diagnostic, RouteStatus};

/// Generous, because a healthy daemon answers within milliseconds.
const DAEMON_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const DAEMON_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The task checks the daemon's exports this long after a route change. FRR batches updates for 60
/// ms, so an immediate check would find the route missing.
const POST_UPDATE_CHECK_DELAY: Duration = Duration::from_secs(1);
const EXPORT_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How long a route left by an earlier process may stay before it is withdrawn. That is enough for
/// a restarted agent to regain its tickets and request their routes again.
const UNCLAIMED_ROUTE_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq)]
enum DesiredRoute {
    /// A route that an earlier process has left may stay until this time.
    Unclaimed(Instant),
    /// `None` withdraws the prefix.
    Route(Option<Route>),
}

type DesiredRoutes = BTreeMap<IpNet, DesiredRoute>;

#[derive(Clone, Debug, Default)]
struct DaemonObservation {
    error: Option<RouterError>,
    routes: BTreeMap<IpNet, RouteStatus>,
}

/// A handle to the background task that updates the routing daemon. Dropping the handle ends the
/// task. The task connects to the daemon only once it has been given a prefix.
#[derive(Debug)]
pub(crate) struct RouteReconciler {
    desired_routes: watch::Sender<DesiredRoutes>,
    observation: watch::Receiver<DaemonObservation>,
}

impl RouteReconciler {
    pub(crate) fn spawn(daemon: DaemonSettings) -> Self {
        let (targets, changes) = watch::channel(DesiredRoutes::new());
        let (publisher, observation) = watch::channel(DaemonObservation::default());
        let task = ReconcilerTask {
            connection: LazyDaemonConnection::new(daemon),
            confirmed_routes: BTreeMap::new(),
            observation: DaemonObservation::default(),
            next_export_check_at: Instant::now(),
        };
        tokio::spawn(task.run(changes, publisher));
        Self { desired_routes: targets, observation }
    }

    pub(crate) fn adopt_prefix(&self, prefix: IpNet) {
        self.desired_routes.send_if_modified(|targets| {
            let is_new = !targets.contains_key(&prefix);
            targets
                .entry(prefix)
                .or_insert(DesiredRoute::Unclaimed(Instant::now() + UNCLAIMED_ROUTE_TIMEOUT));
            is_new
        });
    }

    pub(crate) fn set_desired_route(&self, prefix: IpNet, route: Option<Route>) {
        let target = DesiredRoute::Route(route);
        self.desired_routes
            .send_if_modified(|targets| targets.insert(prefix, target.clone()) != Some(target));
    }

    /// Leaves the daemon's route as it is, and never touches it again.
    pub(crate) fn forget_prefix(&self, prefix: IpNet) {
        self.desired_routes.send_if_modified(|targets| targets.remove(&prefix).is_some());
    }

    pub(crate) fn cached_route_status(&self, prefix: IpNet) -> RouteStatus {
        let observation = self.observation.borrow();
        let mut status = observation.routes.get(&prefix).cloned().unwrap_or_default();
        if let Some(error) = &observation.error {
            status.diagnostics.insert(0, Diagnostic::new(PreflightGrade::Bad, error));
        }
        status
    }
}

struct ReconcilerTask {
    connection: LazyDaemonConnection,
    /// The routes and withdrawals that the daemon has confirmed.
    confirmed_routes: BTreeMap<IpNet, Option<Route>>,
    observation: DaemonObservation,
    next_export_check_at: Instant,
}

impl ReconcilerTask {
    async fn run(
        mut self,
        mut changes: watch::Receiver<DesiredRoutes>,
        publisher: watch::Sender<DaemonObservation>,
    ) {
        loop {
            let targets = changes.borrow_and_update().clone();
            self.confirmed_routes.retain(|prefix, _| targets.contains_key(prefix));
            let mut result = self.apply_desired_routes(&targets, &changes).await;
            // Verifying the routes occupies the daemon connection for a while, so skip it while a
            // route change is waiting.
            if result.is_ok()
                && !targets.is_empty()
                && Instant::now() >= self.next_export_check_at
                && !changes.has_changed().unwrap_or(true)
            {
                result = self.check_exported_routes(&targets).await;
                self.next_export_check_at = Instant::now() + EXPORT_CHECK_INTERVAL;
            }
            let wake_at = if result.is_ok() {
                self.next_wakeup(&targets)
            } else {
                Instant::now() + DAEMON_RETRY_INTERVAL
            };
            self.observation.error = result.err();
            publisher.send_replace(self.observation.clone());
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                () = sleep_until(wake_at), if !targets.is_empty() => {}
            }
        }
    }

    fn next_wakeup(&self, targets: &DesiredRoutes) -> Instant {
        let due = targets.iter().filter_map(|(prefix, target)| match target {
            DesiredRoute::Unclaimed(expires_at) => {
                (!self.confirmed_routes.contains_key(prefix)).then_some(*expires_at)
            }
            DesiredRoute::Route(route) => {
                (self.confirmed_routes.get(prefix) != Some(route)).then(Instant::now)
            }
        });
        due.fold(self.next_export_check_at, Instant::min)
    }

    /// Tries each prefix, so that a refused one does not block the others. Returns the first error.
    async fn apply_desired_routes(
        &mut self,
        targets: &DesiredRoutes,
        changes: &watch::Receiver<DesiredRoutes>,
    ) -> Result<(), RouterError> {
        let mut result = Ok(());
        for (prefix, target) in targets {
            let route = match target {
                DesiredRoute::Unclaimed(expires_at) if *expires_at > Instant::now() => continue,
                DesiredRoute::Unclaimed(_) => None,
                DesiredRoute::Route(route) => route.clone(),
            };
            if self.confirmed_routes.get(prefix) == Some(&route) {
                continue;
            }
            // A failed update leaves the daemon's route unknown. Forget the confirmed route first,
            // so that the comparison above cannot skip the next update.
            self.confirmed_routes.remove(prefix);
            let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
            if let Err(error) =
                self.connection.announce_or_withdraw(&[(*prefix, route.clone())], deadline).await
            {
                result = result.and(Err(error));
                // The failed request may have taken seconds. If the desired routes have changed
                // meanwhile, stop rather than send outdated ones.
                if changes.has_changed().unwrap_or(true) {
                    break;
                }
                continue;
            }
            self.confirmed_routes.insert(*prefix, route);
            self.next_export_check_at = Instant::now() + POST_UPDATE_CHECK_DELAY;
        }
        result
    }

    async fn check_exported_routes(&mut self, targets: &DesiredRoutes) -> Result<(), RouterError> {
        for (prefix, target) in targets {
            let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
            let router = self.connection.get_or_connect(deadline).await?;
            let report = router.query_exports(*prefix, deadline).await?;
            let findings = router.preflight(*prefix, deadline).await?;
            // Only announcements are repaired. Repeating a withdrawal could remove a route that
            // another program has announced since.
            if let DesiredRoute::Route(Some(route)) = target
                && report.count_peers_up() > 0
                && report.count_peers_with_metric(route.metric) == 0
            {
                // No peer has the route, so the daemon has restarted or somebody has changed the
                // route. Forgetting the confirmation makes the next pass announce it again.
                self.confirmed_routes.remove(prefix);
            }
            self.observation.routes.insert(*prefix, RouteStatus::from_daemon(report, &findings));
        }
        Ok(())
    }
}
