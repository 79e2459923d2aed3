//! Starts a stopped applier beside its running receiver, so that the standby stays synchronous.
//!
//! If the receiver has stopped too, a start by GTID deletes the relay log with its acknowledged
//! commits. No statement checks and starts in one step. So the driver checks just before the start,
//! holds the user lock `tierce` against its own stop, and checks again afterwards.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tierce_driver_api::tools::write_file;
use tierce_driver_api::{Result, bail};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::Mariadb;
use crate::filters::{FILTERED_FILE, find_filter};
use crate::primary::{RELEASE_LOCK, acquire_lock};
use crate::session::{Session, quote};
use crate::settings::Settings;
use crate::status::{Columns, ReplicationSource, ServerStatus};

impl ServerStatus {
    /// Returns the connection if at most its applier needs a start. An applier that has failed
    /// would fail again, and its standby must leave the synchronous set.
    pub(crate) fn intact_source(&self) -> Option<&ReplicationSource> {
        self.source.as_ref().filter(|source| {
            self.is_read_only
                && self.source_count == 1
                && source.is_receiving
                && source.uses_gtid
                && !source.is_delayed
                && source.error.is_empty()
                && self.position().timeline != 0
                && !self.has_filter
                && self.replication_filter.is_none()
                && self.errant_connections().next().is_none()
        })
    }
}

/// A receiver that is reconnecting protects the relay log too.
fn has_receiver(connection: &Columns) -> bool {
    matches!(connection.all("Slave_IO_Running"), [state] if state != "No")
}

/// Repeats the second check on a new session. Returns false if no answer comes in time.
async fn recheck_receiver(failed: Session, settings: &Settings) -> bool {
    /// A takeover waits for the check.
    const RETRY_LIMIT: Duration = Duration::from_secs(3);
    let peers = failed.peers.clone();
    drop(failed);
    let check = async || -> Result<bool> {
        let mut session = Session::connect(&settings.socket, &settings.user).await?;
        session.peers.clone_from(&peers);
        // The failed session holds the lock for as long as its start runs.
        acquire_lock(&mut session).await?;
        Ok(has_receiver(&session.read_connections().await?.own))
    };
    let retry = async {
        loop {
            match check().await {
                Ok(is_running) => return is_running,
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(RETRY_LIMIT, Box::pin(retry)).await.unwrap_or(false)
}

impl Mariadb {
    /// Returns true if the applier runs now. Otherwise the connection must be rebuilt.
    pub(crate) async fn resume_applier(&self, status: &ServerStatus) -> Result<bool> {
        let Some(source) = status.intact_source() else { return Ok(false) };
        if source.is_applying {
            return Ok(true);
        }
        let guard = Arc::clone(&self.applier_start).lock_owned().await;
        // A full server may have no room for this session.
        let Ok(mut session) = self.take_session().await else { return Ok(false) };
        acquire_lock(&mut session).await?;
        // A running `STOP SLAVE` shows a stopped applier beside a receiver that is about to end,
        // for seconds if the primary is lost. This statement waits for it, as the start would.
        let name = quote(&source.name);
        session.run(&[&format!("stop slave {name} sql_thread")]).await?;
        let connection = session.read_connections().await?.own;
        if !has_receiver(&connection) || find_filter(&connection).is_some() {
            return Ok(false);
        }
        let start = format!("start slave {name} sql_thread");
        let marker = self.settings.directory.join(FILTERED_FILE);
        let is_marker_pending = Rc::clone(&self.is_filter_marker_pending);
        let settings = self.settings.clone();
        // A takeover cancels the action, and needs the second check most of all.
        let task = spawn_local(async move {
            let _guard = guard;
            let outcome = session.run(&[&start]).await;
            match session.read_connections().await {
                Ok(now) if has_receiver(&now.own) => {
                    outcome?;
                    return session.run(&[RELEASE_LOCK]).await.map(|_| session);
                }
                Ok(_) => {}
                Err(error) => {
                    if recheck_receiver(session, &settings).await {
                        return Err(error);
                    }
                }
            }
            is_marker_pending.set(true);
            write_file(&marker, "").await?;
            bail!("its receiver may have stopped during the applier's start, so it may lack writes")
        });
        let session = task.await??;
        self.idle_sessions.borrow_mut().push(session);
        Ok(true)
    }

    /// Must precede a stop of the receiver, because a start can outlive its action.
    pub(crate) async fn wait_for_applier_start(&self, session: &mut Session) -> Result<()> {
        drop(self.applier_start.lock().await);
        acquire_lock(session).await?;
        session.run(&[RELEASE_LOCK]).await.map(drop)
    }
}
