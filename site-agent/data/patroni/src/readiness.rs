//! Finds out why a standby could not be promoted, or why it does not come up.
//!
//! An obstacle is only a warning. It refuses a planned move, but a failover is still tried.

use std::time::Duration;

use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};
use tokio::time::Instant;
use ureq::http::{Method, StatusCode};

use crate::config::PatroniConfig;
use crate::rest::RestClient;
use crate::{POLL_TIMEOUT, Patroni};

/// Outlasts an election, which takes up to one `loop_wait` of Patroni: 10 s by default.
const OBSTACLE_GRACE: Duration = Duration::from_secs(12);
/// Runs in single-user mode also end before the server is up.
const MAX_ENDED_STARTS: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct ReadinessTracker {
    obstructed_since: Option<Instant>,
    lasting_obstacle: Option<String>,
    is_starting: bool,
    ended_starts: u8,
}

impl ReadinessTracker {
    pub(crate) fn record_obstacle(&mut self, obstacle: Option<String>, now: Instant) {
        let since = self.obstructed_since.unwrap_or(now);
        self.obstructed_since = obstacle.is_some().then_some(since);
        self.lasting_obstacle = obstacle.filter(|_| now.duration_since(since) >= OBSTACLE_GRACE);
    }

    /// A server that fails may not live until the next observation.
    pub(crate) fn record_start(&mut self) {
        self.is_starting = true;
    }

    /// Leaves role and health alone, because failovers rest on them.
    pub(crate) fn annotate(&mut self, observation: &mut StoreObservation) {
        match observation.role {
            CopyRole::Standby => (self.is_starting, self.ended_starts) = (false, 0),
            CopyRole::Starting => self.record_start(),
            CopyRole::Stopped => {
                let ended_starts = self.ended_starts.saturating_add(u8::from(self.is_starting));
                *self = Self { ended_starts, ..Self::default() };
            }
            CopyRole::Unknown => {}
            _ => *self = Self::default(),
        }
        if let Some(obstacle) = &self.lasting_obstacle {
            observation.warnings.insert(WarningKind::Promotion, obstacle.clone());
        }
        if self.ended_starts > MAX_ENDED_STARTS && observation.problem.is_none() {
            let text = "PostgreSQL ended after several starts; see: journalctl -u patroni";
            observation.problem = Some(text.to_owned());
        }
    }
}

impl Patroni {
    /// Says why `detach` would fail or never end.
    pub(crate) async fn find_promotion_obstacle(&self) -> Option<String> {
        if let Some(problem) = self.file_problems().into_iter().next() {
            return Some(problem);
        }
        if let Some(url) = self.find_unhealthy_etcd().await {
            return Some(format!("etcd at {url} accepts no writes; see: etcdctl alarm list"));
        }
        let is_copy = |member: &str| self.find_copy(member).is_some();
        match self.read_cluster(POLL_TIMEOUT).await {
            Ok((cluster, config)) => cluster.obstacle(config, self.config_file(), is_copy),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Patroni shows nothing of an etcd that only refuses writes. A trial write would make Patroni
    /// reload, and would fill etcd's history. Silence proves nothing: Patroni may know other hosts.
    async fn find_unhealthy_etcd(&self) -> Option<String> {
        let config = PatroniConfig::load(self.config_file()).ok()?;
        let mut unhealthy = None;
        for url in config.etcd_urls() {
            let client = RestClient::new(&url, config.etcd_access(), POLL_TIMEOUT).ok()?;
            let Ok((status, _)) = client.exchange(Method::GET, "/health", None).await else {
                continue;
            };
            if status != StatusCode::SERVICE_UNAVAILABLE {
                return None;
            }
            unhealthy = unhealthy.or(Some(url));
        }
        unhealthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(tracker: &mut ReadinessTracker, role: CopyRole) -> StoreObservation {
        let mut observation = StoreObservation { role, ..StoreObservation::default() };
        tracker.annotate(&mut observation);
        observation
    }

    #[test]
    fn only_a_lasting_obstacle_of_a_standby_is_a_warning() {
        let (mut tracker, mut now) = (ReadinessTracker::default(), Instant::now());
        for (is_found, count) in [(true, 0), (true, 1), (false, 0), (true, 0), (true, 1)] {
            now += OBSTACLE_GRACE;
            tracker.record_obstacle(is_found.then(String::new), now);
            assert_eq!(observe(&mut tracker, CopyRole::Standby).warnings.len(), count);
        }
        assert!(observe(&mut tracker, CopyRole::Primary).warnings.is_empty());
    }

    #[test]
    fn repeated_failed_starts_are_a_problem() {
        let mut tracker = ReadinessTracker::default();
        for _ in 0..=MAX_ENDED_STARTS {
            assert!(observe(&mut tracker, CopyRole::Starting).problem.is_none());
            observe(&mut tracker, CopyRole::Stopped);
        }
        assert!(observe(&mut tracker, CopyRole::Starting).problem.is_some());
        assert!(observe(&mut tracker, CopyRole::Standby).problem.is_none());
    }
}
