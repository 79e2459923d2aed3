//! Keeps the routes of a routing daemon in the desired state.
//!
//! A task sends each change at once, over an open connection. An unreachable daemon does not keep a
//! service down; it is updated when it returns. A restarted daemon has forgotten its routes, so the
//! task keeps checking what the daemon's neighbours have received.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_routing_daemons::{Daemon, Grade, IpNet, Route, RouterError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::connection::LazyConnection;
use crate::status::{Diagnostic, RouteStatus};

/// Daemons answer within milliseconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Must exceed the 60 ms for which FRR batches updates.
const POST_UPDATE_CHECK_DELAY: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A restarted agent has its tickets back within this time.
const ADOPTION_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Debug, PartialEq)]
enum DesiredRoute {
    /// A route that an earlier process has left may stay until this time.
    Unclaimed(Instant),
    /// `None` withdraws the prefix.
    Route(Option<Route>),
}

type DesiredRoutes = BTreeMap<IpNet, DesiredRoute>;

#[derive(Clone, Debug, Default)]
struct Observation {
    error: Option<RouterError>,
    routes: BTreeMap<IpNet, RouteStatus>,
}

/// Dropping this handle ends the task. The task connects only once it has a prefix.
#[derive(Debug)]
pub(crate) struct Reconciler {
    targets: watch::Sender<DesiredRoutes>,
    observation: watch::Receiver<Observation>,
}

impl Reconciler {
    pub(crate) fn spawn(daemon: Daemon) -> Self {
        let (targets, changes) = watch::channel(DesiredRoutes::new());
        let (publisher, observation) = watch::channel(Observation::default());
        let task = ReconcilerTask {
            connection: LazyConnection::new(daemon),
            applied: BTreeMap::new(),
            observation: Observation::default(),
            next_check_at: Instant::now(),
        };
        tokio::spawn(task.run(changes, publisher));
        Self { targets, observation }
    }

    pub(crate) fn adopt(&self, prefix: IpNet) {
        self.targets.send_if_modified(|targets| {
            let is_new = !targets.contains_key(&prefix);
            targets
                .entry(prefix)
                .or_insert(DesiredRoute::Unclaimed(Instant::now() + ADOPTION_TIMEOUT));
            is_new
        });
    }

    pub(crate) fn set_route(&self, prefix: IpNet, route: Option<Route>) {
        let target = DesiredRoute::Route(route);
        self.targets
            .send_if_modified(|targets| targets.insert(prefix, target.clone()) != Some(target));
    }

    pub(crate) fn status(&self, prefix: IpNet) -> RouteStatus {
        let observation = self.observation.borrow();
        let mut status = observation.routes.get(&prefix).cloned().unwrap_or_default();
        if let Some(error) = &observation.error {
            status.diagnostics.insert(0, Diagnostic::new(Grade::Bad, error));
        }
        status
    }
}

struct ReconcilerTask {
    connection: LazyConnection,
    /// The routes and withdrawals that the daemon has confirmed.
    applied: BTreeMap<IpNet, Option<Route>>,
    observation: Observation,
    next_check_at: Instant,
}

impl ReconcilerTask {
    async fn run(
        mut self,
        mut changes: watch::Receiver<DesiredRoutes>,
        publisher: watch::Sender<Observation>,
    ) {
        loop {
            let targets = changes.borrow_and_update().clone();
            let mut result = self.apply_targets(&targets, &changes).await;
            // A check occupies the same connection for a while, so a change goes first.
            if result.is_ok()
                && !targets.is_empty()
                && Instant::now() >= self.next_check_at
                && !changes.has_changed().unwrap_or(true)
            {
                result = self.verify_routes(&targets).await;
                self.next_check_at = Instant::now() + CHECK_INTERVAL;
            }
            let wake_at = if result.is_ok() {
                self.next_wakeup(&targets)
            } else {
                Instant::now() + RETRY_INTERVAL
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
                (!self.applied.contains_key(prefix)).then_some(*expires_at)
            }
            DesiredRoute::Route(route) => {
                (self.applied.get(prefix) != Some(route)).then(Instant::now)
            }
        });
        due.fold(self.next_check_at, Instant::min)
    }

    /// Tries each prefix, so that a refused one does not block the others. Returns the first error.
    async fn apply_targets(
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
            if self.applied.get(prefix) == Some(&route) {
                continue;
            }
            // An interrupted update leaves the state unknown, so the next target is always sent.
            self.applied.remove(prefix);
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            if let Err(error) =
                self.connection.apply_routes(&[(*prefix, route.clone())], deadline).await
            {
                result = result.and(Err(error));
                // The failure may have taken seconds, and outdated targets must not be sent.
                if changes.has_changed().unwrap_or(true) {
                    break;
                }
                continue;
            }
            self.applied.insert(*prefix, route);
            self.next_check_at = Instant::now() + POST_UPDATE_CHECK_DELAY;
        }
        result
    }

    async fn verify_routes(&mut self, targets: &DesiredRoutes) -> Result<(), RouterError> {
        for (prefix, target) in targets {
            let deadline = Instant::now() + REQUEST_TIMEOUT;
            let router = self.connection.get_or_connect(deadline).await?;
            let report = router.query_exports(*prefix, deadline).await?;
            let findings = router.preflight(*prefix, deadline).await?;
            // A withdrawal is not repeated: the prefix may have another owner by now.
            if let DesiredRoute::Route(Some(route)) = target
                && report.count_peers_up() > 0
                && report.count_peers_with_metric(route.metric) == 0
            {
                // The daemon has restarted, or somebody has changed the route.
                self.applied.remove(prefix);
            }
            self.observation.routes.insert(*prefix, RouteStatus::from_daemon(report, &findings));
        }
        Ok(())
    }
}
