//! Finds a binary log that the server has closed after an error, such as a failed rotation.
//!
//! The server then commits without a log and without its standby until it restarts, and no
//! variable shows that. The log has a hole, so the driver treats it like one that was reset.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tierce_driver_api::background_scan::{BackgroundScan, ScanSchedule};
use tierce_driver_api::{Context as _, Result};

use crate::session::{Session, has_code};
use crate::settings::Settings;
use crate::status::{LogRecord, ServerStatus};
use crate::{LOG_RECORD_FILE, Mariadb};

pub(crate) const CLOSED_LOG_PROBLEM: &str =
    "MariaDB has switched its binary log off; fix the error that it has logged, then restart it";

const ER_NO_BINARY_LOGGING: u16 = 1381;

/// A probe that waits for the log's index keeps its session, so a timeout would only add another.
const PROBE_SCHEDULE: ScanSchedule = ScanSchedule {
    timeout: Duration::MAX,
    pause_factor: 0,
    min_pause: Duration::from_millis(500),
    max_pause: Duration::MAX,
};

/// Unlike `SHOW MASTER STATUS`, this takes no lock that each commit needs.
pub(crate) async fn is_log_closed(session: &mut Session) -> Result<bool> {
    match session.run(&["select binlog_gtid_pos('tierce', 0)"]).await {
        Err(error) if has_code(&error, &[ER_NO_BINARY_LOGGING]) => Ok(true),
        result => result.map(|_| false),
    }
}

/// Runs beside the polls, because a commit that waits for a lost standby can lock the log's index.
#[derive(Default)]
pub(crate) struct ClosedLogProbe {
    scan: BackgroundScan,
    /// A server without free file descriptors closes its log, and accepts no new session.
    session: Rc<Cell<Option<Session>>>,
}

impl ClosedLogProbe {
    pub(crate) fn start_if_due(&self, settings: &Settings) {
        let (socket, user) = (settings.socket.clone(), settings.user.clone());
        let idle_session = Rc::clone(&self.session);
        self.scan.start_if_due(PROBE_SCHEDULE, async move {
            let mut session = match idle_session.take() {
                Some(session) => session,
                None => Session::connect(&socket, &user).await?,
            };
            let is_closed = is_log_closed(&mut session).await?;
            idle_session.set(Some(session));
            Ok(is_closed.then(|| CLOSED_LOG_PROBLEM.to_owned()))
        });
    }

    /// Returns a warning while the probe has no answer.
    pub(crate) fn failure(&self) -> Option<String> {
        let state = self.scan.state();
        state.repeated_error.as_ref().map(|error| format!("cannot check its binary log: {error:#}"))
    }
}

impl Mariadb {
    /// Adds the probe's result to `status`, and records a hole in the log. A restart would hide a
    /// closed log, and would make a reset one look like a backup without its logs.
    ///
    /// If the record cannot be written, `status` has it all the same.
    pub(crate) async fn record_log_hole(&self, status: &mut ServerStatus) -> Result<()> {
        status.is_log_closed |= self.process.borrow().closed_log.scan.state().warning.is_some();
        let is_new = !status.has_recorded_hole();
        let is_reset = is_new && status.owns_timeline && status.was_log_reset();
        // A server that Tierce has not promoted may be a backup, even if it is writable.
        if (is_new && status.is_log_closed)
            || (is_reset && self.was_promoted().await?.unwrap_or(!status.is_read_only))
        {
            let created_at = status.log_created_at.unwrap_or(0);
            let record =
                status.log_record.get_or_insert(LogRecord { created_at, ..LogRecord::default() });
            record.has_hole = true;
            self.write_log_record(record.clone()).await?;
        }
        Ok(())
    }

    /// Returns whether the log is closed. Fails if a stop would erase the evidence of its hole.
    pub(crate) async fn save_closed_log(&self) -> Result<bool> {
        let status = self.with_session(async |session| self.read_status(session).await).await?;
        if let Some(record) = status.log_record.filter(|_| status.is_log_closed) {
            self.write_log_record(record).await.context(LOG_RECORD_FILE)?;
        }
        Ok(status.is_log_closed)
    }
}
