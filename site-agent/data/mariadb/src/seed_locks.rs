//! Ends a seed whose metadata locks hold the primary's clients up.
//!
//! If DDL waits for such a lock, the table's other clients queue behind it. The server does not
//! show who holds a lock, so each long wait ends the seed. The primary does this, because the
//! replication account cannot see other sessions, and because the session of a lost standby keeps
//! its locks for hours.

use std::time::Duration;

use tierce_driver_api::Result;
use tierce_driver_api::background_scan::ScanSchedule;
use tokio::time::{Instant, sleep};

use crate::foreign::REPLICATION_USER;
use crate::primary::{LOG_SENDERS, is_not_committing};
use crate::session::{DRIVER_USER, OTHER_SESSIONS, Session, quote};
use crate::{Mariadb, run_scan};

/// A seed runs this before it takes locks, so that a poll at the primary starts the monitor.
pub(crate) const ANNOUNCE_SEED: &str = "do sleep(1.5)";

const MAX_SINGLE_WAIT_MS: u32 = 3000;
/// Applies to a statement that other clients may be queueing behind.
const MAX_BLOCKING_WAIT_MS: u32 = 300;
/// Skips comments, the opening of an executable comment, and `SET STATEMENT`.
const NEEDS_EXCLUSIVE_LOCK: &str = "info rlike '(?is)\
    ^([[:space:]]|/[*]M?![0-9]*|/[*].*?[*]/|(--|#)[^\n]*|set statement .*? for )*+\
    (alter|create|drop|lock|optimize|rename|truncate)'";

const MONITOR_INTERVAL: Duration = Duration::from_millis(100);
/// A seed has no session while its new server restarts.
const MONITOR_IDLE_TIMEOUT: Duration = Duration::from_mins(1);
const MONITOR_SCHEDULE: ScanSchedule = ScanSchedule {
    timeout: Duration::from_hours(24),
    pause_factor: 0,
    min_pause: Duration::ZERO,
    max_pause: Duration::ZERO,
};

/// The account in the credentials, with which the other copies seed themselves.
pub(crate) struct SeedAccount {
    credentials: String,
    user: String,
}

/// Returns whether `user` had a session other than replication.
async fn end_seeds_if_blocking(session: &mut Session, user: &str) -> Result<bool> {
    let user = quote(user);
    let is_seed = format!("user = {user} and user <> {DRIVER_USER} and not ({LOG_SENDERS})");
    let is_waiting = format!("user <> {user} and state = 'Waiting for table metadata lock'");
    let query = format!(
        "select count(if({is_seed}, 1, null)) > 0 has_seed,
            count(if({is_waiting} and time_ms >= {MAX_SINGLE_WAIT_MS}, 1, null)) > 0
            or count(if({is_waiting}, 1, null)) > 1
                and count(if({is_waiting} and time_ms >= {MAX_BLOCKING_WAIT_MS}
                    and {NEEDS_EXCLUSIVE_LOCK}, 1, null)) > 0 is_overdue
        from {OTHER_SESSIONS}"
    );
    let answer = session.run(&[&query]).await?;
    let has_seed = answer.flag("has_seed")?;
    if has_seed && answer.flag("is_overdue")? {
        session.kill_sessions(&format!("{is_seed} and {}", is_not_committing())).await?;
    }
    Ok(has_seed)
}

async fn monitor_seeds(session: &mut Session, user: &str) -> Result<()> {
    let mut seed_seen_at = Instant::now();
    while seed_seen_at.elapsed() < MONITOR_IDLE_TIMEOUT {
        sleep(MONITOR_INTERVAL).await;
        if end_seeds_if_blocking(session, user).await? {
            seed_seen_at = Instant::now();
        }
    }
    Ok(())
}

impl Mariadb {
    /// Checks once in `session`, because a full server has no room for the faster monitor's.
    pub(crate) async fn end_blocking_seeds(&self, session: &mut Session) -> Result<()> {
        let user = self.seed_account.borrow().as_ref().map(|account| account.user.clone());
        let user = user.unwrap_or_else(|| REPLICATION_USER.to_owned());
        if end_seeds_if_blocking(session, &user).await? {
            let monitor = run_scan(self.settings.clone(), async move |session| {
                monitor_seeds(session, &user).await.map(|()| None)
            });
            self.process.borrow().seed_monitor.start_if_due(MONITOR_SCHEDULE, monitor);
        }
        Ok(())
    }

    /// Parses the credentials only after a change, because that starts a program.
    pub(crate) async fn refresh_seed_account(&self) -> Result<()> {
        let credentials = self.read_credentials().await?;
        if self.seed_account.borrow().as_ref().is_none_or(|known| known.credentials != credentials)
        {
            let user = self.read_account().await?.user;
            self.seed_account.replace(Some(SeedAccount { credentials, user }));
        }
        Ok(())
    }
}
