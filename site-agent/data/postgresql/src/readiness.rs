//! Finds the faults that a running server hides until its next change of role.
//!
//! Open sessions outlive a change of a password or of `pg_hba.conf`, so only a new login shows one.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use tierce_driver_api::background_scan::{BackgroundScan, ScanSchedule};
use tierce_driver_api::tools::blocking;
use tierce_driver_api::{Error, Result};
use tierce_ticket::data::{StandbyName, WarningKind};
use tierce_ticket::ids::CopyName;
use tokio::time::timeout;

use crate::check::{
    NEEDS_ALTER_SYSTEM, find_latent_problems, find_mode_problem, find_unlogged_table_problem,
};
use crate::hba_bypass::AccessDenied;
use crate::observe::{ServerStatus, reuse_or_connect};
use crate::remote::{PEER_QUERY_TIMEOUT, RemoteServer};
use crate::server::LocalServer;
use crate::session::{LoginRejected, Session};
use crate::upstream::parse_conninfo;
use crate::{Postgresql, conf_errors, rejoin};

/// Changes with each reload, and with each change or expiry of a role that may replicate.
const ACCESS_FINGERPRINT: &str = "select pg_conf_load_time() || ' ' || sum(hashtext(account::text))
        || ' ' || count(*) filter (where rolvaliduntil < now())
    from pg_authid account where rolreplication";

/// What the logins depend on. A login starts processes, so a good one is repeated only on a change.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LoginCheck {
    passwords_modified_at: Option<SystemTime>,
    fingerprint: String,
    peers: BTreeSet<CopyName>,
}

const SCAN_SCHEDULE: ScanSchedule = ScanSchedule {
    timeout: Duration::from_mins(1),
    pause_factor: 100,
    min_pause: Duration::from_secs(20),
    max_pause: Duration::from_mins(5),
};

/// The search for unlogged tables. It lists all files, so it has a task and a session of its own.
#[derive(Debug, Default)]
pub(crate) struct UnloggedTableScan {
    background: BackgroundScan,
    /// Kept between scans, because each login starts a process.
    session: RefCell<Option<Session>>,
}

impl LocalServer {
    /// Returns true if `pg_hba.conf` has refused the last login of this process.
    pub fn needs_temporary_rule(&self) -> bool {
        self.hba_bypass.is_needed()
    }

    /// Tries a new login. A server that is stopped or full has no such error.
    pub async fn find_login_error(&self) -> Option<String> {
        let error = Session::check_login(self).await.err();
        self.hba_bypass.set_needed(error.as_ref().is_some_and(Error::is::<AccessDenied>));
        let error = error?;
        if error.is::<AccessDenied>() {
            return Some(format!("{error:#}; pg_hba.conf needs: local all {} peer", self.user));
        }
        error.is::<LoginRejected>().then(|| format!("{error:#}"))
    }
}

impl Postgresql {
    /// Returns the last scan's result, and starts the next scan if it is due.
    fn poll_unlogged_table_scan(&self) -> Option<String> {
        let background = &self.unlogged_table_scan.background;
        if !self.params.may_discard_unlogged_tables {
            let (scan, server) = (Rc::clone(&self.unlogged_table_scan), self.server.clone());
            background.start_if_due(SCAN_SCHEDULE, async move {
                let session = reuse_or_connect(&scan.session, server.connect()).await?;
                // Only a success keeps the session, because a failed statement may still run.
                scan.session.take();
                let problem = find_unlogged_table_problem(&session).await?;
                scan.session.replace(Some(session));
                Ok(problem)
            });
        }
        background.state().warning.clone()
    }

    pub(crate) async fn report_readiness(
        &self,
        session: &Session,
        status: &ServerStatus,
    ) -> Result<()> {
        let passwords = std::env::home_dir().unwrap_or_default().join(".pgpass");
        let check = LoginCheck {
            passwords_modified_at: passwords.metadata().and_then(|file| file.modified()).ok(),
            fingerprint: session.value(ACCESS_FINGERPRINT).await?,
            peers: connected_copies(status),
        };
        let is_checked = self.login_check.borrow().as_ref() == Some(&check);
        let (mut local, mut remote) = (None, None);
        if !is_checked {
            session.remove_temporary_rule(&self.server).await;
            local = self.server.find_login_error().await;
            remote = self.find_remote_login_error(check.peers.iter()).await;
            self.login_check.replace((local.is_none() && remote.is_none()).then_some(check));
        }
        let settings_error = conf_errors::find_error(session).await?;
        let is_locked =
            session.query_bool("current_setting('allow_alter_system', true) = 'off'").await?;
        let hba_error = session.find_hba_error().await;
        let directory = self.server.directory.clone();
        let mode_problem = blocking(move || Ok(find_mode_problem(&directory))).await?;
        let obstacle = settings_error
            .or(local)
            .or(hba_error)
            .or(mode_problem)
            .or_else(|| is_locked.then(|| NEEDS_ALTER_SYSTEM.to_owned()))
            .or_else(|| self.poll_unlogged_table_scan());

        let directory = self.server.directory.clone();
        let layout = blocking(move || Ok(rejoin::layout_problems(&directory).pop())).await?;
        let latent = find_latent_problems(&self.operator_configuration()?).pop();
        let scan_failure = (self.unlogged_table_scan.background.state().repeated_error.as_ref())
            .map(|error| format!("the scan for unlogged tables keeps failing: {error:#}"));
        self.set_warning(WarningKind::Promotion, obstacle);
        // Only the primary can repair that, and a standby would repeat its warning.
        let rewind =
            if status.is_standby { None } else { self.find_rewind_problem(session).await? };
        let disabled_line = conf_errors::find_disabled_line(session).await?;
        let own_edit = disabled_line.or(session.find_hba_conflict().await);
        let other = remote.or(own_edit).or(layout).or(latent).or(rewind).or(scan_failure);
        self.set_warning(WarningKind::Other, other);
        Ok(())
    }

    /// Ignores a copy that is down or unreachable, because status shows that already.
    pub(crate) async fn find_remote_login_error(
        &self,
        copies: impl Iterator<Item = &CopyName>,
    ) -> Option<String> {
        for (copy, address) in copies.filter_map(|copy| self.spec.addresses.get_key_value(copy)) {
            let remote = RemoteServer::new(address);
            if let Ok(Err(error)) = timeout(PEER_QUERY_TIMEOUT, remote.identify(&self.server)).await
                && let Some(reason) = parse_rejection(&error.to_string())
            {
                return Some(format!(
                    "it cannot log in to {copy} again: {reason}; check .pgpass, pg_hba.conf and \
                     the role's VALID UNTIL"
                ));
            }
        }
        None
    }
}

fn connected_copies(status: &ServerStatus) -> BTreeSet<CopyName> {
    let standbys =
        status.senders.iter().filter_map(|sender| sender.name.parse::<StandbyName>().ok());
    let upstream = parse_conninfo(&status.conninfo).filter(|_| status.is_streaming);
    standbys.map(|name| name.copy).chain(upstream.map(|(_, copy)| copy)).collect()
}

/// `psql` prints no error code for a failed login, so this goes by the words.
pub(crate) fn parse_rejection(error: &str) -> Option<&str> {
    let (_, reason) = error.split_once(" failed: ")?;
    let words = ["password", "authentication failed", "pg_hba.conf", "certificate", "permission"];
    words
        .iter()
        .any(|word| reason.contains(word))
        .then(|| reason.trim_start_matches("FATAL:").trim())
}
