//! Ends a standby's clients when they block a takeover, as with their locks.
//!
//! The server does not show who holds a lock, so all clients end. The promotion would end them
//! anyway.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use tierce_driver_api::Result;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::Mariadb;
use crate::primary::is_not_committing;
use crate::session::{DRIVER_USER, OTHER_SESSIONS, Session};

const MAX_STALL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A takeover that has finished must not wait for a stalled login.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Finds an applier that stays in one transaction, or a driver's session that stays in one
/// statement.
pub(crate) struct StallMonitor {
    /// The condition of SQL that selects the clients.
    clients: String,
    sampled_at: Cell<Option<Instant>>,
    /// The id and the progress of each thread that was busy then.
    busy_threads: RefCell<Vec<String>>,
}

impl StallMonitor {
    /// Reads no table and no replication status, because those can be blocked too.
    pub(crate) async fn end_blocking_clients(&self, session: &mut Session) -> Result<()> {
        if self.sampled_at.get().is_some_and(|time| time.elapsed() < MAX_STALL) {
            return Ok(());
        }
        self.sampled_at.set(Some(Instant::now()));
        // `STOP SLAVE` waits for seconds for a lost primary. If it waits for a client instead, an
        // applier is busy.
        let query = format!(
            "select concat(id, ' ', if(command = 'Query', query_id, @@gtid_slave_pos)) thread
            from {OTHER_SESSIONS} and (
                command = 'Slave_SQL' and (state like 'Slave has read all relay log%') is not true
                or command = 'Query' and user = {DRIVER_USER} and not state <=> 'Killing slave')"
        );
        let sample = session.run(&[&query]).await?;
        let previous = self.busy_threads.replace(sample.all("thread").to_vec());
        if previous.iter().any(|thread| sample.all("thread").contains(thread)) {
            // This does not wait for their end: a client's `STOP SLAVE` outlives its `KILL` for as
            // long as any newer client blocks the applier.
            session.kill_sessions(&self.clients).await?;
        }
        Ok(())
    }
}

impl Mariadb {
    /// Runs `work`, and watches it from another session, since any of its statements can block.
    pub(crate) async fn with_stall_monitor(
        &self,
        work: impl AsyncFnOnce(&StallMonitor) -> Result<()>,
    ) -> Result<()> {
        let (clients, is_safe) = (self.client_sessions(), is_not_committing());
        let monitor = StallMonitor {
            clients: format!("@@read_only and {clients} and {is_safe}"),
            sampled_at: Cell::default(),
            busy_threads: RefCell::default(),
        };
        let finished = Notify::new();
        let run = async {
            let result = Box::pin(work(&monitor)).await;
            finished.notify_one();
            result
        };
        // A cancelled poll would close its session, which a full server would not give back.
        let watch = async {
            while timeout(POLL_INTERVAL, finished.notified()).await.is_err() {
                // The work may succeed without this poll, and the next one tries again.
                let poll = self.with_session(async |s| monitor.end_blocking_clients(s).await);
                let _ = timeout(POLL_TIMEOUT, Box::pin(poll)).await;
            }
        };
        tokio::join!(run, watch).0
    }
}
