//! Keeps a planned handover from rolling a large transaction back (O5).
//!
//! A demotion ends the clients' sessions under a lock that stops all writers. It must hold that
//! lock until their rollbacks are complete.

use std::time::Duration;

use tierce_driver_api::Result;
use tokio::time::sleep;

use crate::Mariadb;
use crate::primary::is_not_committing;
use crate::session::Session;

/// InnoDB undoes about this many rows in a second.
const MAX_MODIFIED_ROWS: u32 = 100_000;
/// The server refreshes `innodb_trx` only if nobody has read it for 0.1 s.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

pub(crate) const LARGE_TRANSACTION_WARNING: &str =
    "a large transaction is open, and its rollback would stop all writers; see innodb_trx";

/// Returns a query for the ids of their sessions.
fn large_transactions() -> String {
    format!(
        "select trx_mysql_thread_id from information_schema.innodb_trx
        where trx_rows_modified > {MAX_MODIFIED_ROWS} and trx_mysql_thread_id <> 0"
    )
}

impl Mariadb {
    pub(crate) async fn refresh_large_transaction(&self, session: &mut Session) -> Result<bool> {
        let query = format!("select exists ({}) is_open", large_transactions());
        let is_open = session.run(&[&query]).await?.flag("is_open")?;
        self.process.borrow_mut().has_large_transaction = is_open;
        Ok(is_open)
    }

    /// Returns whether there was one to wait for.
    pub(crate) async fn wait_for_large_transactions(&self) -> Result<bool> {
        let mut has_waited = false;
        while self.with_session(async |s| self.refresh_large_transaction(s).await).await? {
            has_waited = true;
            sleep(POLL_INTERVAL).await;
        }
        Ok(has_waited)
    }

    /// Ends their sessions without a lock, and waits until the rollbacks are nearly complete.
    /// Returns false if there were none.
    ///
    /// A client's retry is ended as soon as it is large too, but does not prolong the wait.
    pub(crate) async fn abort_large_transactions(&self, session: &mut Session) -> Result<bool> {
        let is_owner = format!(
            "{} and {} and id in ({})",
            self.client_sessions(),
            is_not_committing(),
            large_transactions()
        );
        sleep(POLL_INTERVAL).await;
        let first_owners = session.find_sessions(&is_owner).await?;
        let mut owners = first_owners.clone();
        while owners.iter().any(|id| first_owners.contains(id)) {
            session.kill_sessions(&is_owner).await?;
            sleep(POLL_INTERVAL).await;
            owners = session.find_sessions(&is_owner).await?;
        }
        Ok(!first_owners.is_empty())
    }
}
