//! Removes routes that return from FRR's saved configuration, and finds those that it cannot send.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tierce_config::{AddressConfig, RouteConfig};
use tierce_routing::{DiagnosticSubject, IpNet, PreflightGrade, RouteStatus};
use tierce_routing_daemons::frr::withdraw_orphans;
use tierce_routing_daemons::{DaemonSettings, FrrSettings, PreflightCheck, RoutingProtocol};
use tierce_sys::task::spawn_blocking;
use tokio::time::Instant;

const FRR_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SWEEP_INTERVAL: Duration = Duration::from_mins(1);
/// Applies while no ticket uses bgpd.
const MAX_IDLE_SWEEP_INTERVAL: Duration = Duration::from_mins(15);

/// A sweep makes bgpd print its whole configuration, so sweeps back off exponentially. One sweep
/// per start would not do, because bgpd opens its socket before it loads the saved configuration.
#[derive(Default)]
struct SweepBackoff {
    bgpd_started_at: Option<SystemTime>,
    due_at: Option<Instant>,
    interval: Duration,
}

impl SweepBackoff {
    /// Returns true if a sweep is due, and then schedules the next one.
    fn try_start(&mut self, now: Instant, bgpd_started_at: SystemTime, max: Duration) -> bool {
        if self.bgpd_started_at != Some(bgpd_started_at) {
            *self = Self { bgpd_started_at: Some(bgpd_started_at), ..Self::default() };
        }
        if self.due_at.is_some_and(|at| now < at) {
            return false;
        }
        self.interval = (self.interval * 2).clamp(MIN_SWEEP_INTERVAL, max);
        self.due_at = Some(now + self.interval);
        true
    }
}

#[derive(Default)]
struct SweepScope {
    owner: Option<String>,
    /// Never shrinks, because a saved route outlasts its ticket.
    socket_dirs: BTreeSet<PathBuf>,
    prefixes_in_use: BTreeSet<IpNet>,
    /// Announced since the last `set_routes`.
    kept_prefixes: BTreeSet<IpNet>,
    backoffs: BTreeMap<PathBuf, SweepBackoff>,
}

/// Withdraws this agent's BGP routes that no ticket has. Does nothing before `set_routes`.
#[derive(Clone, Default)]
pub(super) struct OrphanSweeper(Arc<Mutex<SweepScope>>);

impl OrphanSweeper {
    fn lock(&self) -> MutexGuard<'_, SweepScope> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_routes(&self, owner: Option<String>, routes: &[&RouteConfig]) {
        let mut scope = self.lock();
        scope.owner = owner;
        scope.socket_dirs.insert(FrrSettings::default().socket_dir);
        scope.kept_prefixes.clear();
        let previous = std::mem::take(&mut scope.prefixes_in_use);
        for route in routes {
            if let RouteConfig::Router(router) = route
                && let Ok(DaemonSettings::Frr(frr)) = router.to_daemon_config().map(|c| c.daemon)
                && frr.protocol == RoutingProtocol::Bgp
            {
                scope.socket_dirs.insert(frr.socket_dir);
                scope.prefixes_in_use.insert(route.prefix());
            }
        }
        if scope.prefixes_in_use != previous {
            scope.backoffs.clear();
        }
    }

    /// Protects a prefix that a reload announces before the next `set_routes`.
    pub(super) fn keep_prefix(&self, prefix: IpNet) {
        self.lock().kept_prefixes.insert(prefix);
    }

    fn is_orphan(&self, prefix: IpNet) -> bool {
        let scope = self.lock();
        !scope.prefixes_in_use.contains(&prefix) && !scope.kept_prefixes.contains(&prefix)
    }

    fn try_start_sweep(&self, socket_dir: PathBuf, bgpd_started_at: SystemTime) -> bool {
        let mut scope = self.lock();
        let is_idle = scope.prefixes_in_use.is_empty();
        let max = if is_idle { MAX_IDLE_SWEEP_INTERVAL } else { MAX_SWEEP_INTERVAL };
        scope.backoffs.entry(socket_dir).or_default().try_start(
            Instant::now(),
            bgpd_started_at,
            max,
        )
    }

    /// Returns the withdrawn prefixes. A failure is normal, because most machines have no FRR.
    pub(super) async fn sweep(&self) -> Vec<IpNet> {
        let socket_dirs = self.lock().socket_dirs.clone();
        let mut withdrawn = Vec::new();
        for socket_dir in socket_dirs {
            // bgpd creates its socket anew at each start.
            let socket = socket_dir.join("bgpd.vty");
            let modified = spawn_blocking(move || socket.metadata().and_then(|m| m.modified()));
            let Ok(Ok(started_at)) = modified.await else { continue };
            if !self.try_start_sweep(socket_dir.clone(), started_at) {
                continue;
            }
            let owner = self.lock().owner.clone();
            let settings = FrrSettings { socket_dir, owner, ..FrrSettings::default() };
            let is_orphan = |prefix: IpNet| self.is_orphan(prefix);
            let deadline = Instant::now() + FRR_REQUEST_TIMEOUT;
            withdrawn
                .extend(withdraw_orphans(settings, is_orphan, deadline).await.unwrap_or_default());
        }
        withdrawn
    }
}

/// Returns false if something else adds an address in `prefix`, because its length is then unknown.
fn lacks_connected_route(prefix: IpNet, addresses: &[AddressConfig]) -> bool {
    let mut inside = addresses.iter().filter(|address| prefix.contains(&address.ip)).peekable();
    inside.peek().is_some()
        && inside.all(|address| {
            address.interface.is_some()
                && address.prefix_len.unwrap_or(prefix.max_prefix_len()) != prefix.prefix_len()
        })
}

/// Marks `status` as bad if FRR needs a route that `addresses` do not create. Returns the reason.
pub(super) fn grade_connected_route(
    status: &mut RouteStatus,
    prefix: IpNet,
    addresses: &[AddressConfig],
) -> Option<String> {
    let subject = DiagnosticSubject::Daemon(PreflightCheck::NeedsConnectedRoute);
    let diagnostic = status.diagnostics.iter_mut().find(|d| d.subject == subject)?;
    if !lacks_connected_route(prefix, addresses) {
        return None;
    }
    diagnostic.grade = PreflightGrade::Bad;
    diagnostic.text = format!(
        "FRR cannot announce {prefix}, because no address has that prefix length; announce the \
         address's own prefix, or with BGP set `no bgp network import-check` in FRR"
    );
    Some(diagnostic.text.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweeps_back_off_until_bgpd_restarts() {
        let (mut backoff, start) = (SweepBackoff::default(), Instant::now());
        let mut is_due = |second: u64, bgpd_start: u64| {
            let started_at = SystemTime::UNIX_EPOCH + Duration::from_secs(bgpd_start);
            backoff.try_start(start + Duration::from_secs(second), started_at, MAX_SWEEP_INTERVAL)
        };
        let seconds: Vec<u64> = (0..200).filter(|second| is_due(*second, 0)).collect();
        assert_eq!(seconds, [0, 1, 3, 7, 15, 31, 63, 123, 183]);
        assert!(is_due(200, 200) && is_due(201, 200));
    }
}
