//! Starts a stopped applier beside its running receiver, so that the standby stays synchronous.
//!
//! If the receiver has stopped too, a start by GTID deletes the relay log with its acknowledged
//! commits. No statement checks and starts in one step. So the driver checks just before the start,
//! holds the user lock `tierce` against its own stop, and checks again afterwards.

use std::rc::Rc;

use tierce_driver_api::tools::write_file;
use tierce_driver_api::{Result, bail};
use tokio::task::spawn_local;

use crate::Mariadb;
use crate::filters::{FILTERED_FILE, find_filter};
use crate::primary::{RELEASE_LOCK, acquire_lock};
use crate::session::{Session, quote};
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

impl Mariadb {
    /// Returns true if the applier runs now. Otherwise the connection must be rebuilt.
    pub(crate) async fn resume_applier(&self, status: &ServerStatus) -> Result<bool> {
        let Some(source) = status.intact_source() else { return Ok(false) };
        if source.is_applying {
            return Ok(true);
        }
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
        // A takeover cancels the action, and needs the second check most of all.
        let task = spawn_local(async move {
            let outcome = session.run(&[&start]).await;
            if !session.read_connections().await.is_ok_and(|now| has_receiver(&now.own)) {
                is_marker_pending.set(true);
                write_file(&marker, "").await?;
                bail!("its receiver has stopped during the applier's start, so it may lack writes");
            }
            outcome?;
            session.run(&[RELEASE_LOCK]).await.map(|_| session)
        });
        let session = task.await??;
        self.idle_sessions.borrow_mut().push(session);
        Ok(true)
    }
}

impl Session {
    /// Must precede a stop of the receiver, because a start can outlive its action.
    pub(crate) async fn wait_for_applier_start(&mut self) -> Result<()> {
        acquire_lock(self).await?;
        self.run(&[RELEASE_LOCK]).await.map(drop)
    }
}
