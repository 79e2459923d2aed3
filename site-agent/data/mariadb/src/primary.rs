//! Promotes and demotes the server, and makes its commits wait for the standby.
//!
//! `read_only` does not stop the driver. So it writes only under the user lock `tierce`, and a
//! demotion takes that lock first.

use std::io::ErrorKind;
use std::time::Duration;

use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, Urgency, ensure};
use tokio::time::timeout;

use crate::closed_log::{CLOSED_LOG_PROBLEM, is_log_closed};
use crate::read_only_admins::RootAccess;
use crate::session::{AWAITS_STANDBY, DRIVER_USER, Session, WRITES_COMMIT, quote};
use crate::setup::CREATE_COPY_TABLE;
use crate::status::{FILTER_PROBLEM, Gtid, LogRecord, ServerStatus};
use crate::tools::RemoteServer;
use crate::{LOG_RECORD_FILE, Mariadb, PROMOTED_FILE};

const READ_LOCK: &str = "flush no_write_to_binlog tables with read lock";
pub(crate) const RELEASE_LOCK: &str = "do release_lock('tierce')";
pub(crate) const LOG_SENDERS: &str = "command = 'Binlog Dump'";
pub(crate) const DISABLE_SEMI_SYNC: &str = "set global rpl_semi_sync_master_enabled = 0";
/// The timeout is 31 years.
const FORBID_FALLBACK: &str = "set global rpl_semi_sync_master_timeout = 1000000000000,
    global rpl_semi_sync_master_wait_no_slave = 1";

/// Returns a condition of SQL. `KILL` would let a waiting commit succeed without its standby.
pub(crate) fn is_not_committing() -> String {
    format!("({WRITES_COMMIT} or {AWAITS_STANDBY}) is not true")
}

/// Any account can take a user lock, so this ends the sessions of others that hold or await it.
pub(crate) async fn acquire_lock(session: &mut Session) -> Result<()> {
    let intruders = format!(
        "user <> {DRIVER_USER} and {}
        and (id = is_used_lock('tierce') or state = 'User lock' and info like '%_tierce_,%')",
        is_not_committing()
    );
    while !session.run(&["select get_lock('tierce', 0.2) acquired"]).await?.flag("acquired")? {
        session.kill_sessions(&intruders).await?;
    }
    Ok(())
}

/// True if `BACKUP STAGE` or `FLUSH TABLES WITH READ LOCK` holds another session up just now.
pub(crate) async fn has_backup_wait(session: &mut Session) -> Result<bool> {
    Ok(!session.find_sessions("state = 'Waiting for backup lock'").await?.is_empty())
}

/// Takes the text of `PROMOTED_FILE`. Returns `None` if that is incomplete.
pub(crate) fn lists_any(marker: &str, pids: &[i32]) -> Option<bool> {
    let words = marker.strip_suffix('\n')?.split(' ');
    let listed: Vec<i32> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
    Some(listed.iter().any(|pid| pids.contains(pid)))
}

impl Mariadb {
    /// Returns whether a promotion has begun in the running server, whoever has started it.
    /// `None` means unknown.
    pub(crate) async fn was_promoted(&self) -> Result<Option<bool>> {
        let pids = self.helper.server_pids(&self.settings.directory).await?;
        let marker = self.settings.directory.join(PROMOTED_FILE);
        blocking(move || match std::fs::read_to_string(marker) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(false)),
            text => Ok(lists_any(&text?, &pids)),
        })
        .await
    }

    /// A missing socket file is no proof, because somebody may have deleted it.
    pub(crate) async fn is_starting_read_only(&self) -> bool {
        matches!(self.was_promoted().await, Ok(Some(false)))
            && self.helper.runs_without_listener().await
            && self.settings.read_options().await.is_ok_and(|next| next.starts_as_standby())
    }

    /// Returns the condition of SQL that selects them.
    pub(crate) fn client_sessions(&self) -> String {
        format!(
            "command not in ('Binlog Dump', 'Daemon') and user not in ({}, 'system user')",
            quote(&self.settings.user)
        )
    }

    /// A session takes on `tx_read_only` before its login, so those that are logging in end too.
    pub(crate) async fn end_client_sessions(&self, session: &mut Session) -> Result<()> {
        session.end_sessions(&self.client_sessions()).await
    }

    /// Uses the second session, because a stalled disk must not hold up a demotion.
    async fn try_restrict_root(&self) {
        let restrict = self.with_session(async |other| {
            self.set_root_access(other, RootAccess::Restricted).await;
            Ok(())
        });
        let _ = timeout(Duration::from_millis(200), Box::pin(restrict)).await;
    }

    pub(crate) async fn write_log_record(&self, record: LogRecord) -> Result<()> {
        write_file(&self.settings.directory.join(LOG_RECORD_FILE), record.encode()).await
    }

    /// The server keeps no trace of a deleted domain, so only this record can reveal one.
    pub(crate) async fn record_domains(
        &self,
        session: &mut Session,
        status: &ServerStatus,
    ) -> Result<()> {
        let created_at = status.log_created_at.unwrap_or(0);
        let mut record = status
            .log_record
            .clone()
            .unwrap_or_else(|| LogRecord { created_at, ..LogRecord::default() });
        if record.lacks_unsynced_domain(status) {
            if status.semi_sync.overdue_query_id.is_some() {
                return Ok(()); // the statement below could wait for a lost standby
            }
            // This takes the log's lock, which a commit holds from its GTID until it is on disk.
            session.run(&["show master status"]).await?;
        }
        if record.raise_min_sequences(status) {
            self.write_log_record(record).await?;
        }
        Ok(())
    }

    /// Gives the connected standbys a second to apply the present log. If one needs longer, returns
    /// how many transactions it has applied meanwhile. One that cannot be asked does not count.
    pub(crate) async fn measure_catch_up(&self, status: &ServerStatus) -> Option<u64> {
        // The main domain is enough to estimate the rate.
        const APPLIED: &str = "cast(substring_index(regexp_substr(@@gtid_slave_pos,
            concat('(^|,)', @@gtid_domain_id, '-[0-9-]+')), '-', -1) as signed)";
        let wait = format!(
            "set @before = {APPLIED}; set @late = master_gtid_wait('{}', 1);
            select {APPLIED} - @before from dual where @late",
            status.logged.encode()
        );
        for (copy, address) in &self.spec.addresses {
            let query = async {
                RemoteServer::new(address, self.read_credentials().await?)?.query(&wait).await
            };
            if status.replica_hosts.iter().any(|host| host == copy.as_str())
                && let Ok(Ok(answer)) = timeout(Duration::from_secs(4), query).await
                && let Ok(count) = answer.trim().parse()
            {
                return Some(count);
            }
        }
        None
    }

    /// `KILL` ends a commit's wait for the standby, and the commit then succeeds. So a session is
    /// killed only under a lock that proves that no commit is under way.
    ///
    /// `LOCK TABLES` blocks those locks. So a planned demotion also ends the sessions that have
    /// been idle, or in one statement, for a second, unless they are committing.
    pub(crate) async fn end_writes(&self, session: &mut Session, urgency: Urgency) -> Result<()> {
        acquire_lock(session).await?;
        let foreign = session.read_connections().await?.foreign;
        if foreign.iter().any(|connection| connection.is_applying) {
            // The log should end before the server looks like a standby. But an applier may wait
            // for a client's lock, so only the second stop, after the clients' end, must succeed.
            let stop = self.with_session(async |other| other.stop_appliers(&foreign).await);
            let _ = timeout(Duration::from_millis(200), Box::pin(stop)).await;
        }
        let answer = session.run(&["select @@read_only and @@global.tx_read_only demoted"]).await?;
        if !answer.flag("demoted")? {
            self.try_restrict_root().await;
            let mut limit = Duration::from_millis(200);
            while !session.try_for(limit, READ_LOCK).await? {
                // Unlike the read lock, this one does not wait for a long UPDATE.
                if session.try_for(limit, "backup stage start").await? {
                    if session.try_for(limit, "backup stage block_commit").await? {
                        self.end_client_sessions(session).await?;
                    }
                    session.run(&["backup stage end"]).await?;
                } else if urgency == Urgency::Planned {
                    let (clients, is_safe) = (self.client_sessions(), is_not_committing());
                    session
                        .kill_sessions(&format!("{clients} and time >= 1 and {is_safe}"))
                        .await?;
                }
                limit *= 2;
            }
            session.run(&["set global tx_read_only = 1"]).await?;
            self.end_client_sessions(session).await?;
            session.run(&["set global read_only = 1", "unlock tables"]).await?;
            self.try_restrict_root().await; // a client's lock may have failed the first attempt
        }
        session.stop_appliers(&foreign).await?;
        session.run(&[RELEASE_LOCK]).await.map(drop)
    }

    pub(crate) async fn begin_writes(&self, session: &mut Session, timeline: u32) -> Result<()> {
        // The monitor ends before clients can write, so that its `KILL` cannot meet a commit.
        self.with_stall_monitor(async |_| self.begin_timeline(session, timeline).await).await?;
        // The standby's sessions would be read-only for ever.
        session.run(&["set global tx_read_only = 0"]).await?;
        self.end_client_sessions(session).await?;
        session.run(&["set global read_only = 0", RELEASE_LOCK]).await?;
        self.set_root_access(session, RootAccess::Full).await;
        Ok(())
    }

    async fn begin_timeline(&self, session: &mut Session, timeline: u32) -> Result<()> {
        acquire_lock(session).await?;
        let mut status = self.read_status(session).await?;
        ensure!(status.source.is_none(), "it still follows another server");
        status.ensure_no_errant_connection()?;
        ensure!(!status.has_filter, FILTER_PROBLEM);
        ensure!(!status.is_log_closed, CLOSED_LOG_PROBLEM);
        if status.has_recorded_hole() && !status.owns_timeline {
            // A copy that is further behind would stream across the hole.
            self.reset_binary_log(session, &status.newest_position().encode(), 0).await?;
            status = self.read_status(session).await?;
        }
        if !self.renumber_reset_log(session, &status).await? {
            let created_at = status.log_created_at.unwrap_or(0);
            let mut record = LogRecord { created_at, ..LogRecord::default() };
            record.raise_min_sequences(&status);
            if status.log_record.as_ref() != Some(&record) {
                self.write_log_record(record).await?;
            }
        }
        let marker = self.settings.directory.join(PROMOTED_FILE);
        let pids = self.helper.server_pids(&self.settings.directory).await?;
        let text = pids.iter().map(i32::to_string).collect::<Vec<_>>().join(" ") + "\n";
        // A full disk may still take an empty file, which stands for any process.
        let write = move |text: &str| std::fs::write(&marker, text);
        blocking(move || Ok(write(&text).or_else(|_| write(""))?)).await?;
        let (position, was_waiting) = (status.position(), status.semi_sync.is_enabled);
        self.process.borrow_mut().requires_semi_sync = was_waiting;
        if position.timeline != timeline {
            // A backup's locks would block the update.
            self.end_client_sessions(session).await?;
            // The first transaction does not wait for a standby, because none may be there.
            session.run(&[DISABLE_SEMI_SYNC]).await?;
            let last = position.offset.max(status.logged.offset()).max(status.applied.offset());
            let next = last.checked_add(1).context("its sequence numbers are used up")?;
            // A renumbering has removed the other domains.
            let logged = session.status().await?.logged;
            let sequence =
                next.saturating_sub(logged.offset() - logged.last_in(status.domain).sequence);
            session.run(&[&format!("set gtid_seq_no = {sequence}")]).await?;
            if status.is_row_outdated {
                // The old primary may have failed in the middle of a dump.
                session.run(&["create database if not exists tierce", CREATE_COPY_TABLE]).await?;
            }
            let statements: [&str; 2] = [
                &format!(
                    "replace tierce.copy
                    set identity = {}, timeline = {timeline}, began = {next}, server = @@server_id",
                    quote(&status.identity)
                ),
                &format!("set global rpl_semi_sync_master_enabled = {was_waiting}"),
            ];
            session.run(&statements).await?;
        }
        if status.was_filtered {
            // The operator has accepted the loss, so this copy now defines the data.
            self.remove_filter_marker().await?;
        }
        Ok(())
    }

    pub(crate) async fn disable_semi_sync(&self, session: &mut Session) -> Result<()> {
        self.process.borrow_mut().requires_semi_sync = false;
        session.run(&[DISABLE_SEMI_SYNC]).await?;
        // The connection of a standby that has not answered may be dead. A live one comes back.
        session.kill_sessions(LOG_SENDERS).await.map(drop)
    }

    /// Makes commits wait again after an administrator's change. This needs no ledger, which a
    /// primary that is cut off could not reach. The server has counted each gap, so the proof stays
    /// invalid until `synchronize`.
    ///
    /// The wait point stays, because a commit can miss both points while it changes.
    pub(crate) async fn restore_semi_sync(
        &self,
        session: &mut Session,
        status: &ServerStatus,
    ) -> Result<()> {
        if status.is_read_only
            || status.semi_sync.delays_commits
            || !self.process.borrow().requires_semi_sync
        {
            return Ok(());
        }
        // Only switching it off and on ends a fallback. That would release waiting commits, but
        // there are none during a fallback.
        let restore = format!(
            "begin not atomic {FORBID_FALLBACK};
            if (select variable_value from information_schema.global_status
                where variable_name = 'rpl_semi_sync_master_status') = 'OFF'
            then {DISABLE_SEMI_SYNC}, global rpl_semi_sync_master_enabled = 1; end if; end"
        );
        session.run(&[&restore]).await.map(drop)
    }

    pub(crate) async fn enable_semi_sync(&self) -> Result<()> {
        const ENABLE: &str = "set global rpl_semi_sync_master_wait_point = AFTER_SYNC,
            global rpl_semi_sync_master_enabled = 1";
        // The log that has been sent may still be in TCP's buffers, and commits would queue behind
        // it. The agent sees that nothing has changed, and asks again.
        let status = self.with_session(Session::status).await?;
        if !status.semi_sync.is_enabled
            && let Some(applied) = self.measure_catch_up(&status).await
        {
            let logged = self.with_session(Session::status).await?.logged.offset();
            // A slower standby catches up only if commits wait.
            if applied / 2 > logged.saturating_sub(status.logged.offset()) {
                return Ok(());
            }
        }
        let mut session = self.take_session().await?;
        session.run(&[FORBID_FALLBACK, ENABLE]).await?;
        self.process.borrow_mut().requires_semi_sync = true;
        let status = self.read_status(&mut session).await?;
        if status.is_read_only || status.is_locked || status.has_proof() {
            self.idle_sessions.borrow_mut().push(session);
            return Ok(());
        }
        self.commit_row(session, status.row_update(&status.expected_proof())).await
    }

    pub(crate) async fn commit_row(&self, mut session: Session, update: String) -> Result<()> {
        acquire_lock(&mut session).await?;
        // This commit waits for as long as the standby is away, so it must outlive the action.
        let commit = tokio::task::spawn_local(async move {
            session.run(&[&update, RELEASE_LOCK]).await.map(|_| session)
        });
        if let Ok(outcome) = timeout(Duration::from_millis(200), commit).await {
            self.idle_sessions.borrow_mut().push(outcome??);
        }
        Ok(())
    }

    /// Begins the log again beyond all earlier offsets, so that no standby can continue across the
    /// hole that `RESET MASTER` has left. Returns false without a reset, or without an open log.
    pub(crate) async fn renumber_reset_log(
        &self,
        session: &mut Session,
        status: &ServerStatus,
    ) -> Result<bool> {
        let Some(sequence) = status.offset_after_reset() else { return Ok(false) };
        if is_log_closed(session).await? {
            return Ok(false);
        }
        let record = status.log_record.clone().unwrap_or_default();
        self.write_log_record(LogRecord { has_hole: true, ..record }).await?;
        let start = Gtid { domain: status.domain, server_id: status.server_id, sequence }.encode();
        // The server would also accept a standby that is exactly at its own old replica position.
        session.run(&[&format!("set global gtid_slave_pos = '{start}'")]).await?;
        let is_locked = session.try_for(Duration::from_secs(1), READ_LOCK).await?;
        ensure!(is_locked, "a long write delays the repair after RESET MASTER");
        self.reset_binary_log(session, &start, sequence).await?;
        session.run(&["unlock tables"]).await.map(|_| true)
    }

    /// Erases the log, and continues it after the GTIDs in `start`. Nothing may write meanwhile.
    async fn reset_binary_log(
        &self,
        session: &mut Session,
        start: &str,
        base_offset: u64,
    ) -> Result<()> {
        session
            .run(&["reset master", &format!("set global gtid_binlog_state = '{start}'")])
            .await?;
        session.end_sessions(LOG_SENDERS).await?;
        let created_at = self.read_status(session).await?.log_created_at.unwrap_or(0);
        self.write_log_record(LogRecord { created_at, base_offset, ..LogRecord::default() }).await
    }
}
