//! Keeps the driver's sessions out of the way of a statement that needs their database alone.
//!
//! `DROP DATABASE` waits five seconds for other sessions, and then fails. A restore of
//! `pg_dumpall --clean` would go on, and load its rows into the old tables. So the sessions use
//! `template1` while `postgres` is locked or missing. `status.sql` makes that choice.

use std::cell::RefCell;
use std::time::Duration;

use serde::Deserialize;
use tierce_driver_api::Result;
use tokio::time::timeout;

use crate::server::LocalServer;
use crate::session::{DatabaseUnavailable, Session, SessionKind};

/// Short, because an observation waits for this login.
const SWITCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct MaintenanceDb {
    /// The database of the session that has asked.
    current: String,
    /// `None` if the current one is locked, and the other is unusable too.
    preferred: Option<String>,
    /// The driver's other sessions that must leave their database.
    stray_pids: Vec<i32>,
}

impl MaintenanceDb {
    /// `kept` has the session that has reported `self`. It stays if its replacement cannot log in.
    pub(crate) async fn switch_if_needed(
        &self,
        server: &LocalServer,
        kept: &RefCell<Option<Session>>,
    ) -> Result<()> {
        let Some(session) = kept.borrow().clone() else { return Ok(()) };
        match &self.preferred {
            Some(database) if *database == self.current => {}
            Some(database) => {
                let login = Session::connect_to_database(server, SessionKind::Ordinary, database);
                kept.replace(Some(timeout(SWITCH_TIMEOUT, login).await??));
            }
            // The next login waits for the lock.
            None => drop(kept.take()),
        }
        for pid in &self.stray_pids {
            session.execute(&format!("select pg_terminate_backend({pid})")).await?;
        }
        Ok(())
    }
}

/// Logs in to `postgres`, or else to `template1`. Returns the first error if both fail.
pub(crate) async fn connect<F>(log_in: impl Fn(&'static str) -> F) -> Result<Session>
where
    F: Future<Output = Result<Session>>,
{
    match log_in("postgres").await {
        Err(error) if error.is::<DatabaseUnavailable>() => {
            log_in("template1").await.map_err(|_| error)
        }
        result => result,
    }
}
