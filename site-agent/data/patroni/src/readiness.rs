//! Finds out why a standby could not be promoted, or why it does not come up.
//!
//! A blocker is only a warning. It refuses a planned move, but a failover is still tried.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{Result, ensure};
use tierce_postgresql::conf_errors;
use tierce_postgresql::session::Session;
use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};
use tokio::time::sleep;
use ureq::http::{Method, StatusCode};

use crate::check::END_SERIALIZABLE_SESSIONS;
use crate::config::PatroniConfig;
use crate::rest::RestClient;
use crate::{POLL_TIMEOUT, Patroni};

/// Runs in single-user mode also end before the server is up.
const MAX_ENDED_STARTS: u8 = 2;

/// A cycle of Patroni that is this late counts as hung.
const MAX_CYCLE_DELAY: Duration = Duration::from_secs(5);

/// Patroni ignores this key of its dynamic configuration.
const TRIAL_WRITE_KEY: &str = "tierce_checked_at";
/// A move waits for the check.
const TRIAL_WRITE_RETRY_PERIOD: Duration = Duration::from_millis(300);

pub(crate) const CLOSED_PROBLEM: &str = "a transaction with over 64 savepoints keeps PostgreSQL \
    from opening; reseed this copy when another one is the primary";

const HUNG_CYCLE_PROBLEM: &str =
    "Patroni has stopped checking its server, or cannot log in; see: journalctl -u patroni";

const WATCHDOG_PROBLEM: &str =
    "Patroni cannot open its watchdog; set its mode to off, and restart Patroni";

#[derive(Debug, Default)]
pub(crate) struct ReadinessTracker {
    /// Comes from `reconcile`, because silent hosts would delay each observation.
    pub(crate) unhealthy_etcd_url: Option<String>,
    /// Why the last trial write to Patroni's configuration has failed.
    pub(crate) write_refusal: Option<String>,
    pub(crate) lacks_login: bool,
    is_starting: bool,
    started_at: Option<SystemTime>,
    ended_starts: u8,
}

impl ReadinessTracker {
    /// A server that fails may not live until the next observation.
    pub(crate) fn record_start(&mut self, time: SystemTime) {
        self.is_starting |= self.started_at.replace(time) != Some(time);
    }

    /// Leaves role and health alone, because failovers rest on them.
    pub(crate) fn annotate(&mut self, observation: &mut StoreObservation, blocker: Option<String>) {
        match observation.role {
            CopyRole::Standby => (self.is_starting, self.ended_starts) = (false, 0),
            CopyRole::Starting => self.is_starting = true,
            CopyRole::Stopped => {
                let ended_starts = self.ended_starts.saturating_add(u8::from(self.is_starting));
                *self = Self { started_at: self.started_at, ended_starts, ..Self::default() };
            }
            CopyRole::Unknown => {}
            _ => *self = Self { started_at: self.started_at, ..Self::default() },
        }
        let url = self.unhealthy_etcd_url.as_ref();
        let etcd =
            url.map(|url| format!("etcd at {url} accepts no writes; see: etcdctl alarm list"));
        let login = self.lacks_login.then(|| HUNG_CYCLE_PROBLEM.to_owned());
        if let Some(blocker) = etcd.or(blocker).or_else(|| self.write_refusal.clone()).or(login)
            && observation.role == CopyRole::Standby
        {
            observation.warnings.insert(WarningKind::Promotion, blocker);
        }
        if self.ended_starts > MAX_ENDED_STARTS && observation.problem.is_none() {
            let text = "PostgreSQL ended after several starts; see: journalctl -u patroni";
            observation.problem = Some(text.to_owned());
        }
    }
}

impl Patroni {
    /// Removes what would keep Patroni from changing a standby's upstream. The change itself
    /// reports whatever remains.
    pub(crate) async fn unblock_patroni(&self) {
        let _ = self.restore_base_config().await;
        if let Ok(session) = self.session().await {
            conf_errors::repair(&self.server(), &session).await;
            let _ = session.execute(END_SERIALIZABLE_SESSIONS).await;
        }
    }

    /// Each of Patroni's cycles queries the server. Its API reports a hung cycle only after `ttl`.
    /// A Patroni that cannot log in has no session, and promotes nothing either.
    pub(crate) async fn find_hung_cycle(&self, session: &Session) -> Result<Option<String>> {
        let seconds = self.loop_wait.get().saturating_add(MAX_CYCLE_DELAY).as_secs();
        let is_overdue = format!(
            "extract(epoch from now() - coalesce(max(query_start), pg_postmaster_start_time()))
                > {seconds} from pg_stat_activity
            where application_name in ('Patroni heartbeat', 'Patroni')
            and usesysid in (select oid from pg_roles where rolsuper)"
        );
        Ok(session.query_bool(&is_overdue).await?.then(|| HUNG_CYCLE_PROBLEM.to_owned()))
    }

    /// Patroni neither promotes nor redirects a server that admits no session, and the
    /// `restore_command` always fails. So waiting would not help.
    pub(crate) async fn stays_closed(&self) -> bool {
        let server = self.server();
        let Ok(file) = self.server_config_file(&server.directory) else { return false };
        self.status_reader.stays_closed(&server, &file).await
    }

    /// Such a Patroni gives its leader key up, and takes no part in elections.
    pub(crate) async fn has_watchdog_failed(&self) -> bool {
        let Ok(client) = self.rest_client(POLL_TIMEOUT) else { return false };
        client.get::<Value>("/patroni").await.is_ok_and(|status| status["watchdog_failed"] == true)
    }

    /// Fails once Patroni has given up the promotion or the election that the caller waits for.
    pub(crate) async fn monitor_watchdog(&self) -> Result<()> {
        loop {
            sleep(POLL_TIMEOUT).await;
            ensure!(!self.has_watchdog_failed().await, WATCHDOG_PROBLEM);
        }
    }

    /// Just after the server's start, only Patroni knows whether it can log in.
    pub(crate) async fn check_login(&self) -> Result<()> {
        // `/patroni` would repeat a failed login for longer than the check may take.
        let (_, body) =
            self.rest_client(POLL_TIMEOUT)?.exchange(Method::GET, "/health", None).await?;
        let status: Value = serde_json::from_slice(&body)?;
        self.readiness.borrow_mut().lacks_login = status["state"] == "unknown";
        Ok(())
    }

    /// A promotion changes the dynamic configuration, and Patroni answers reads from its cache even
    /// if it may not write. Only a failure is repeated: a write aborts an open `edit-config`.
    pub(crate) async fn try_config_write(&self) -> Result<()> {
        let client = self.rest_client(POLL_TIMEOUT)?;
        let patch = json!({ TRIAL_WRITE_KEY: UNIX_EPOCH.elapsed()?.as_micros().to_string() });
        let mut status = StatusCode::OK;
        // Another member's trial causes a conflict too, but only for a moment.
        let is_accepted = async || {
            (status, _) = client.exchange(Method::PATCH, "/config", Some(&patch)).await?;
            Ok(status.is_success())
        };
        let is_accepted = wait_until(TRIAL_WRITE_RETRY_PERIOD, is_accepted).await?;
        self.readiness.borrow_mut().write_refusal = (!is_accepted).then(|| {
            format!(
                "Patroni cannot change its configuration ({status}); see: journalctl -u patroni"
            )
        });
        Ok(())
    }

    /// Patroni shows nothing of an etcd that only refuses writes. Silence proves nothing: Patroni
    /// may know other hosts.
    pub(crate) async fn find_unhealthy_etcd(&self) -> Option<String> {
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
        tracker.annotate(&mut observation, None);
        observation
    }

    #[test]
    fn a_blocker_of_a_standby_is_a_warning_at_once() {
        let mut tracker = ReadinessTracker::default();
        for (role, count) in [(CopyRole::Primary, 0), (CopyRole::Standby, 1)] {
            let mut observation = StoreObservation { role, ..StoreObservation::default() };
            tracker.annotate(&mut observation, Some(String::new()));
            assert_eq!(observation.warnings.len(), count);
        }
        assert!(observe(&mut tracker, CopyRole::Standby).warnings.is_empty());
        tracker.unhealthy_etcd_url = Some(String::new());
        assert_eq!(observe(&mut tracker, CopyRole::Standby).warnings.len(), 1);
        assert!(observe(&mut tracker, CopyRole::Primary).warnings.is_empty());
    }

    #[test]
    fn each_unobserved_start_counts_once() {
        let mut tracker = ReadinessTracker::default();
        for second in [1, 1, 1, 2, 3] {
            tracker.record_start(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second));
            assert_eq!(observe(&mut tracker, CopyRole::Stopped).problem.is_some(), second == 3);
        }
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
