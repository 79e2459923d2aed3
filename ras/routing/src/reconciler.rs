//! Keeps the routes of a routing daemon in the desired state.
//!
//! A background task sends each change at once, over a connection that it keeps open. If the daemon
//! is unreachable, the service still starts, and the task retries until the daemon returns. A
//! restarted daemon has forgotten its routes, or has loaded saved ones. So the task also checks
//! periodically what the daemon exports to its neighbours, and corrects that.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_routing_daemons::{
    DaemonSettings, IpNet, PreflightAssessment, PreflightCheck, PreflightGrade, Route, RouterError,
    RoutingProtocol,
};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::backend::DaemonConfig;
use crate::connection::LazyDaemonConnection;
use crate::drift::{DriftTracker, DriftVerdict, RouteDrift};
use crate::status::{Diagnostic, DiagnosticSubject, RouteStatus};

/// Generous, because a healthy daemon answers within milliseconds.
const DAEMON_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const DAEMON_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The task checks the daemon's exports this long after a route change. FRR batches updates for 60
/// ms, so an immediate check would find the route missing.
const POST_UPDATE_CHECK_DELAY: Duration = Duration::from_secs(1);
/// OSPF may hold a change back for 5 s, and BIRD adds its tick. Until then, a difference is normal.
const OSPF_SETTLE_TIME: Duration = Duration::from_secs(7);
/// After an announcement, a cheaper query looks for the route this often, because a move waits for
/// it. With many prefixes, the interval grows.
const EXPORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A router puts a new adjacency into its LSA within 5 s, and may have to send that twice.
const TOPOLOGY_SETTLE_TIME: Duration = Duration::from_secs(11);
const EXPORT_CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Between two checks of the exports, one cheap query notices a deleted route. A reload of FRR and
/// a restart of systemd-networkd both delete it.
const PRESENCE_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// With many prefixes, the interval grows so that these queries stay this far apart.
const MIN_PRESENCE_QUERY_GAP: Duration = Duration::from_millis(50);
const MAX_QUEUED_REPAIRS: usize = 256;
const MAX_QUEUED_CHECK_REQUESTS: usize = 1_024;

#[derive(Clone, Debug, PartialEq)]
enum DesiredRoute {
    /// An earlier process may have left a route, which stays until the caller decides.
    Unclaimed,
    /// `None` withdraws the prefix.
    Route(Option<Route>),
    /// The prefix is withdrawn once, and then left to other programs.
    Released,
}

type DesiredRoutes = BTreeMap<IpNet, DesiredRoute>;

/// The task drops the sender once it has published the prefix's new status.
type CheckRequest = (IpNet, oneshot::Sender<()>);

/// A handle to the background task that updates the routing daemon. Dropping the handle ends the
/// task once it has tried to send the last changes. The task connects to the daemon only once it
/// has been given a prefix.
#[derive(Debug)]
pub(crate) struct RouteReconciler {
    desired_routes: watch::Sender<DesiredRoutes>,
    statuses: watch::Receiver<BTreeMap<IpNet, RouteStatus>>,
    repairs: mpsc::Receiver<(IpNet, RouteDrift)>,
    check_requests: mpsc::Sender<CheckRequest>,
    task: JoinHandle<()>,
}

impl RouteReconciler {
    pub(crate) fn spawn(config: &DaemonConfig) -> Self {
        let (desired_routes, changes) = watch::channel(DesiredRoutes::new());
        let (status_tx, statuses) = watch::channel(BTreeMap::new());
        let (repair_tx, repairs) = mpsc::channel(MAX_QUEUED_REPAIRS);
        let task = ReconcilerTask {
            connection: LazyDaemonConnection::new(config.daemon.clone()),
            daemon_name: config.daemon.name(),
            settle_time: match config.protocol {
                RoutingProtocol::Bgp => POST_UPDATE_CHECK_DELAY,
                RoutingProtocol::Ospf => OSPF_SETTLE_TIME,
            },
            checks_presence: !matches!(config.daemon, DaemonSettings::ExaBgp(_)),
            checks_absence: matches!(config.daemon, DaemonSettings::Frr(_))
                && config.protocol == RoutingProtocol::Bgp,
            prefix_count: 0,
            topology_fault_since: [None; 2],
            status_tx,
            repair_tx,
        };
        let (check_requests, request_rx) = mpsc::channel(MAX_QUEUED_CHECK_REQUESTS);
        let task = tokio::spawn(task.run(changes, request_rx));
        Self { desired_routes, statuses, repairs, check_requests, task }
    }

    pub(crate) fn refresh_route_status(&self, prefix: IpNet) -> impl Future<Output = ()> + use<> {
        let (requests, (waiter, completion)) = (self.check_requests.clone(), oneshot::channel());
        async move {
            let _ = requests.send((prefix, waiter)).await;
            let _ = completion.await;
        }
    }

    pub(crate) fn adopt_prefix(&self, prefix: IpNet) {
        self.desired_routes.send_if_modified(|targets| {
            let is_new = !targets.contains_key(&prefix);
            targets.entry(prefix).or_insert(DesiredRoute::Unclaimed);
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

    pub(crate) fn release_prefix(&self, prefix: IpNet) {
        self.desired_routes.send_modify(|all| drop(all.insert(prefix, DesiredRoute::Released)));
    }

    pub(crate) fn cached_route_status(&self, prefix: IpNet) -> RouteStatus {
        let mut status = self.statuses.borrow().get(&prefix).cloned().unwrap_or_default();
        if let Some(DesiredRoute::Route(Some(route))) = self.desired_routes.borrow().get(&prefix)
            && status.awaits_export(route.metric)
        {
            status.diagnostics.push(Diagnostic {
                grade: PreflightGrade::Good,
                subject: DiagnosticSubject::PendingExport,
                text: format!("no router has the new route for {prefix} yet"),
            });
        }
        status
    }

    pub(crate) fn take_repairs(&mut self) -> Vec<(IpNet, RouteDrift)> {
        std::iter::from_fn(|| self.repairs.try_recv().ok()).collect()
    }

    /// Waits until the task has sent the last changes, unless the daemon hangs.
    pub(crate) async fn shutdown(self) {
        drop(self.desired_routes);
        let _ = timeout(DAEMON_REQUEST_TIMEOUT, self.task).await;
    }
}

struct PrefixState {
    target: DesiredRoute,
    /// False until the daemon has confirmed `target`, and again when it has drifted.
    is_sent: bool,
    sent_at: Instant,
    /// The time of the next update if one is needed, and otherwise of the next check.
    due_at: Instant,
    /// Set while the last check found the route present or absent as intended.
    presence_check_at: Option<Instant>,
    /// Set from an announcement until a neighbour has the route, or the route has settled.
    export_poll_at: Option<Instant>,
    has_failed: bool,
    was_originated: bool,
    drift_tracker: DriftTracker,
    check_waiters: Vec<oneshot::Sender<()>>,
}

impl PrefixState {
    fn new(target: DesiredRoute) -> Self {
        let now = Instant::now();
        Self {
            is_sent: target == DesiredRoute::Unclaimed,
            target,
            sent_at: now,
            due_at: now,
            presence_check_at: None,
            export_poll_at: None,
            has_failed: false,
            was_originated: false,
            drift_tracker: DriftTracker::default(),
            check_waiters: Vec::new(),
        }
    }

    fn wake_at(&self) -> Instant {
        self.presence_check_at.into_iter().chain(self.export_poll_at).fold(self.due_at, Ord::min)
    }
}

struct ReconcilerTask {
    connection: LazyDaemonConnection,
    daemon_name: &'static str,
    settle_time: Duration,
    /// False for ExaBGP, whose queries are slow.
    checks_presence: bool,
    /// True for FRR's bgpd, which may load a withdrawn route from a saved configuration.
    checks_absence: bool,
    prefix_count: u32,
    /// Since when the check of the OSPF topology has failed, for IPv4 and for IPv6.
    topology_fault_since: [Option<Instant>; 2],
    status_tx: watch::Sender<BTreeMap<IpNet, RouteStatus>>,
    repair_tx: mpsc::Sender<(IpNet, RouteDrift)>,
}

impl ReconcilerTask {
    /// Handles one prefix in each iteration, so that a change waits for at most one request.
    async fn run(
        mut self,
        mut changes: watch::Receiver<DesiredRoutes>,
        mut check_requests: mpsc::Receiver<CheckRequest>,
    ) {
        let mut states: BTreeMap<IpNet, PrefixState> = BTreeMap::new();
        let mut received_request = None;
        loop {
            let is_closed = changes.has_changed().is_err();
            let targets = changes.borrow_and_update().clone();
            states.retain(|prefix, _| targets.contains_key(prefix));
            for (prefix, target) in targets {
                if states.get(&prefix).is_none_or(|state| state.target != target) {
                    states.insert(prefix, PrefixState::new(target));
                }
            }
            if is_closed {
                for (prefix, state) in states.iter_mut().filter(|(_, state)| !state.is_sent) {
                    let _ = self.send_route(*prefix, state).await;
                }
                return;
            }
            // Updates that are due go before requested checks, and those before other checks.
            let now = Instant::now();
            let queued = std::iter::from_fn(|| check_requests.try_recv().ok());
            for (prefix, waiter) in received_request.take().into_iter().chain(queued) {
                if let Some(state) = states.get_mut(&prefix) {
                    state.check_waiters.push(waiter);
                    state.due_at = state.due_at.min(now);
                }
            }
            self.prefix_count = u32::try_from(states.len()).unwrap_or(u32::MAX);
            let next = states.iter_mut().min_by_key(|(_, s)| {
                (s.wake_at().max(now), s.is_sent, s.check_waiters.is_empty(), s.wake_at())
            });
            match next {
                Some((prefix, state)) if state.due_at <= now => {
                    self.update_or_check_prefix(*prefix, state).await;
                }
                Some((prefix, state)) if state.export_poll_at.is_some_and(|at| at <= now) => {
                    self.poll_export(*prefix, state).await;
                }
                Some((prefix, state)) if state.wake_at() <= now => {
                    self.check_presence(*prefix, state).await;
                }
                Some((_, state)) => tokio::select! {
                    _ = changes.changed() => {}
                    Some(request) = check_requests.recv() => received_request = Some(request),
                    () = sleep_until(state.wake_at()) => {}
                },
                None => tokio::select! {
                    _ = changes.changed() => {}
                    Some(request) = check_requests.recv() => received_request = Some(request),
                },
            }
        }
    }

    fn presence_interval(&self) -> Duration {
        PRESENCE_CHECK_INTERVAL.max(MIN_PRESENCE_QUERY_GAP * self.prefix_count)
    }

    fn next_presence_check(&self) -> Option<Instant> {
        self.checks_presence.then(|| Instant::now() + self.presence_interval())
    }

    fn next_export_poll(&self) -> Instant {
        Instant::now() + EXPORT_POLL_INTERVAL.max(MIN_PRESENCE_QUERY_GAP * self.prefix_count)
    }

    /// Publishes only a success. The full check judges everything else, once the route has settled.
    async fn poll_export(&mut self, prefix: IpNet, state: &mut PrefixState) {
        state.export_poll_at = None;
        let DesiredRoute::Route(Some(route)) = &state.target else { return };
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        let Ok(router) = self.connection.get_or_connect(deadline).await else { return };
        let Ok(report) = router.query_exports(prefix, deadline).await else { return };
        if report.count_peers_with_metric(route.metric) > 0 {
            let verdict = state.drift_tracker.record_check(Some(route.metric), &report, true);
            if let DriftVerdict::Repaired(drift) = verdict {
                let _ = self.repair_tx.try_send((prefix, drift));
            }
            let peers = RouteStatus::from_daemon(report, &[]).peers;
            self.status_tx.send_modify(|all| all.entry(prefix).or_default().peers = peers);
        } else if state.sent_at.elapsed() < self.settle_time {
            state.export_poll_at = Some(self.next_export_poll());
        }
    }

    /// Brings the check of the exports forward if the route has vanished or returned.
    async fn check_presence(&mut self, prefix: IpNet, state: &mut PrefixState) {
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        let is_unchanged = match self.connection.get_or_connect(deadline).await {
            Ok(router) => router.originates(prefix, deadline).await == Ok(state.was_originated),
            Err(_) => false,
        };
        if is_unchanged {
            state.presence_check_at = self.next_presence_check();
        } else {
            state.due_at = Instant::now();
        }
    }

    async fn update_or_check_prefix(&mut self, prefix: IpNet, state: &mut PrefixState) {
        state.presence_check_at = None;
        let result = if state.is_sent {
            self.check_exports(prefix, state).await
        } else {
            self.send_route(prefix, state).await
        };
        let has_failed_before = std::mem::replace(&mut state.has_failed, result.is_err());
        let Err(error) = result else { return };
        // A saved route would attract clients to a standby until the retry.
        let may_load_route = self.checks_absence
            && state.target == DesiredRoute::Route(None)
            && matches!(error, RouterError::NotStarted { .. });
        let delay = if may_load_route { self.presence_interval() } else { DAEMON_RETRY_INTERVAL };
        state.due_at = Instant::now() + delay;
        // One failure may be a restart of the daemon. After two, its last report is worthless.
        if has_failed_before {
            // A daemon that is slow, or fails a query, may well go on announcing the route.
            let is_conclusive = match error {
                RouterError::Unreachable { .. } | RouterError::NotStarted { .. } => true,
                RouterError::WriteTimeout { .. }
                | RouterError::ResponseTimeout { .. }
                | RouterError::OutOfResources { .. } => false,
                _ => !state.is_sent,
            };
            let subject =
                if is_conclusive { DiagnosticSubject::Backend } else { DiagnosticSubject::Query };
            let diagnostics =
                vec![Diagnostic { subject, ..Diagnostic::new(PreflightGrade::Bad, error) }];
            self.publish_status(prefix, state, RouteStatus { peers: Vec::new(), diagnostics });
        }
    }

    async fn send_route(
        &mut self,
        prefix: IpNet,
        state: &mut PrefixState,
    ) -> Result<(), RouterError> {
        let route =
            if let DesiredRoute::Route(route) = &state.target { route.clone() } else { None };
        let is_announcement = route.is_some();
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        self.connection.announce_or_withdraw(&[(prefix, route)], deadline).await?;
        (state.is_sent, state.sent_at) = (true, Instant::now());
        let is_futile = state.drift_tracker.unrepaired_drift().is_some();
        state.export_poll_at = (is_announcement && !is_futile).then(|| self.next_export_poll());
        state.due_at =
            state.sent_at + if is_futile { EXPORT_CHECK_INTERVAL } else { POST_UPDATE_CHECK_DELAY };
        Ok(())
    }

    async fn check_exports(
        &mut self,
        prefix: IpNet,
        state: &mut PrefixState,
    ) -> Result<(), RouterError> {
        let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
        let router = self.connection.get_or_connect(deadline).await?;
        let report = router.query_exports(prefix, deadline).await?;
        let is_originated = router.originates(prefix, deadline).await?;
        let mut findings =
            router.preflight(prefix, Instant::now() + DAEMON_REQUEST_TIMEOUT).await?;
        let since = &mut self.topology_fault_since[usize::from(prefix.addr().is_ipv6())];
        debounce_topology_fault(&mut findings, since);
        let (now, settles_at) = (Instant::now(), state.sent_at + self.settle_time);
        state.due_at = now + EXPORT_CHECK_INTERVAL;
        if now < settles_at {
            state.due_at = state.due_at.min(settles_at);
        } else if let DesiredRoute::Route(route) = &state.target {
            let metric = route.as_ref().map(|route| route.metric);
            match state.drift_tracker.record_check(metric, &report, is_originated) {
                DriftVerdict::NoAction => {}
                DriftVerdict::Resend => (state.is_sent, state.due_at) = (false, Instant::now()),
                DriftVerdict::Repaired(drift) => _ = self.repair_tx.try_send((prefix, drift)),
            }
        }
        let mut drift = state.drift_tracker.unrepaired_drift();
        if drift == Some(RouteDrift::Missing) {
            let deadline = Instant::now() + DAEMON_REQUEST_TIMEOUT;
            let aggregate = router.find_exported_aggregate(prefix, deadline).await?;
            drift = aggregate.map(RouteDrift::Aggregated).or(drift);
        }
        let mut status = RouteStatus::from_daemon(report, &findings);
        status.diagnostics.extend(drift.map(|drift| Diagnostic {
            grade: PreflightGrade::Bad,
            subject: DiagnosticSubject::Drift(drift),
            text: drift.describe(self.daemon_name, prefix),
        }));
        self.publish_status(prefix, state, status);
        let was_originated = std::mem::replace(&mut state.was_originated, is_originated);
        if self.checks_absence && state.target == DesiredRoute::Route(None) {
            if !is_originated {
                state.presence_check_at = self.next_presence_check();
            } else if !was_originated {
                // Waiting for an export would let the route attract clients.
                (state.is_sent, state.due_at) = (false, Instant::now());
            }
        }
        if matches!(state.target, DesiredRoute::Route(Some(_))) {
            if is_originated {
                state.presence_check_at = self.next_presence_check();
            } else if self.checks_absence && was_originated && state.is_sent {
                // A restarted bgpd has no session yet, and the tracker would wait for one.
                (state.is_sent, state.due_at) = (false, Instant::now());
                let _ = self.repair_tx.try_send((prefix, RouteDrift::Missing));
            }
        }
        Ok(())
    }

    fn publish_status(&self, prefix: IpNet, state: &mut PrefixState, status: RouteStatus) {
        self.status_tx.send_modify(|statuses| drop(statuses.insert(prefix, status)));
        state.check_waiters.clear();
    }
}

/// A new fault counts only as a delay, which holds up a planned move but causes no handover.
fn debounce_topology_fault(findings: &mut [PreflightAssessment], since: &mut Option<Instant>) {
    let Some(fault) = findings.iter_mut().find(|f| f.check == PreflightCheck::Topology) else {
        *since = None;
        return;
    };
    if since.get_or_insert_with(Instant::now).elapsed() < TOPOLOGY_SETTLE_TIME {
        fault.check = PreflightCheck::AnnouncementDelay;
    }
}
