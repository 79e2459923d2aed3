//! Stops the server by signals, which work even if it takes no connection.

use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use tierce_driver_api::tools::{blocking, wait_until};
use tierce_driver_api::{Result, bail, ensure};
use tierce_ticket::data::{Position, StoreObservation};
use tokio::time::{Instant, timeout};

use crate::control::{ClusterState, ControlData};
use crate::log_origin::read_local_origin;
use crate::observe::ServerStatus;
use crate::server::{LocalServer, NO_TICKET};
use crate::session::Session;
use crate::settings::SYNCHRONOUS_STANDBYS;

/// How long an archiver or a WAL sender may delay a shutdown.
const STRAGGLER_GRACE: Duration = Duration::from_millis(750);
/// The same for the sender of another copy. With an archive, the shutdown adds up to a segment of
/// padding, and a successor that misses the end must wait for this server's next start.
const COPY_SENDER_GRACE: Duration = Duration::from_secs(5);
const MAX_QUERY_TIME: Duration = Duration::from_secs(1);
/// A cautious guess at the speed of a checkpoint.
const CHECKPOINT_BYTES_PER_SECOND: f64 = 100e6;
/// With this much time, a checkpoint that is too slow can still be interrupted.
const AMPLE_TIME: Duration = Duration::from_secs(10);

/// What a primary's clean shutdown would wait for.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct ShutdownWork {
    /// The log since the last checkpoint, as an estimate of the unwritten pages.
    pub(crate) dirty_bytes: u64,
    /// Each of these processes waits until its subscriber has confirmed all changes.
    pub(crate) logical_senders: Vec<i32>,
    /// The WAL senders of the other copies, unless they are far behind.
    pub(crate) copy_senders: Vec<i32>,
}

impl ShutdownWork {
    /// Assumes no work if the server does not answer within a small part of `time_limit`.
    pub(crate) async fn query(
        session: impl Future<Output = Result<Session>>,
        time_limit: Duration,
    ) -> Self {
        let sql = "select pg_current_wal_insert_lsn() - redo_lsn dirty_bytes,
            array(select active_pid from pg_replication_slots
                where slot_type = 'logical' and active) logical_senders,
            array(select active_pid from pg_replication_slots
                where slot_type = 'physical' and active and slot_name ^@ 'tierce_'
                and pg_current_wal_lsn() - restart_lsn < pg_size_bytes('64MB')) copy_senders
            from pg_control_checkpoint() where not pg_is_in_recovery()";
        let query = async { session.await.ok()?.records(sql).await.ok()?.pop() };
        timeout(MAX_QUERY_TIME.min(time_limit / 20), query).await.ok().flatten().unwrap_or_default()
    }

    /// `pids` are the processes that are left, `elapsed` after the shutdown's checkpoint.
    pub(crate) fn deserves_more_time(&self, pids: &[i32], elapsed: Duration) -> bool {
        elapsed < COPY_SENDER_GRACE && self.copy_senders.iter().any(|pid| pids.contains(pid))
    }

    /// No signal ends a checkpointer while it waits for the disk. So a checkpoint that cannot
    /// finish before the end of a lease must not begin.
    pub(crate) fn allows_checkpoint(&self, time_limit: Duration) -> bool {
        let seconds = self.dirty_bytes as f64 / CHECKPOINT_BYTES_PER_SECOND;
        time_limit >= AMPLE_TIME || seconds <= time_limit.as_secs_f64() / 2.0
    }
}

impl LocalServer {
    /// Stops the server. A clean shutdown gets half of the time.
    ///
    /// # Errors
    ///
    /// Fails if a process is left after `time_limit`.
    pub async fn stop(&self, time_limit: Duration) -> Result<()> {
        self.stop_with(&ShutdownWork::default(), time_limit).await
    }

    /// Stops the server so that it stays down, or returns as a standby.
    ///
    /// # Errors
    ///
    /// Fails if a process is left after `time_limit`.
    pub async fn demote(&self, time_limit: Duration) -> Result<()> {
        self.demote_with(self.connect(), Instant::now() + time_limit).await
    }

    /// Returns true if the server streams as a standby and has no promotion pending, so that it
    /// needs no demotion. Uses at most a quarter of the time until `deadline`.
    ///
    /// The files are checked first: a promotion has one of them until it has ended the stream.
    pub(crate) async fn is_streaming_standby(&self, deadline: Instant) -> bool {
        let condition = "pg_is_in_recovery() and current_setting('primary_conninfo') <> ''
            and exists (select from pg_stat_wal_receiver where status = 'streaming')";
        let query = async { self.connect().await?.query_bool(condition).await };
        let time_limit = deadline.saturating_duration_since(Instant::now()) / 4;
        self.has_only_standby_signal() && matches!(timeout(time_limit, query).await, Ok(Ok(true)))
    }

    pub fn has_only_standby_signal(&self) -> bool {
        let lacks = |name| matches!(self.directory.join(name).try_exists(), Ok(false));
        self.is_marked_standby() && lacks("recovery.signal") && lacks("promote")
    }

    /// Keeps a primary running that the crash of a backend has turned into a standby, because a
    /// restart would replay its log again. Fails for any other server, which needs a stop.
    ///
    /// The files are checked first: a promotion has one of them until it has ended the recovery.
    pub(crate) async fn demote_in_place(
        &self,
        session: impl Future<Output = Result<Session>>,
        primary_started_at: &str,
        deadline: Instant,
    ) -> Result<()> {
        ensure!(self.has_only_standby_signal(), "a promotion may be pending");
        let time_limit = deadline.saturating_duration_since(Instant::now());
        let query = async {
            let session = session.await?;
            let status = ServerStatus::query(&session).await;
            status.map(|status| (session, status))
        };
        let (session, status) = timeout(MAX_QUERY_TIME.min(time_limit / 20), query).await??;
        ensure!(
            status.is_standby && status.started_at == primary_started_at,
            "it has not recovered from a crash"
        );
        // Other standbys get this setting at their start.
        timeout(time_limit / 8, session.set_system(SYNCHRONOUS_STANDBYS, NO_TICKET)).await?
    }

    pub(crate) async fn demote_with(
        &self,
        session: impl Future<Output = Result<Session>>,
        deadline: Instant,
    ) -> Result<()> {
        let remaining = || deadline.saturating_duration_since(Instant::now());
        self.stop_with(&ShutdownWork::query(session, remaining()).await, remaining()).await?;
        if !self.is_marked_standby() && self.directory.join("PG_VERSION").exists() {
            // A full or frozen disk must not fail the demotion. The next start sets the mark.
            let _ = timeout(remaining() / 2, self.mark_standby()).await;
            // Patroni may have started the server without the mark.
            self.stop(remaining()).await?;
        }
        Ok(())
    }

    /// Describes the end of the log, if the stopped server was a primary, has shut down cleanly,
    /// and will start as a standby. Its last record is then the checkpoint.
    pub(crate) async fn observe_final_position(&self) -> Option<StoreObservation> {
        let ControlData { state, system_identifier, wal_layout, timeline, checkpoint, .. } =
            self.control_data().await.ok()?;
        (state == ClusterState::ShutDown && self.is_marked_standby()).then_some(())?;
        let segment = checkpoint.segment_file(timeline, wal_layout.segment_size.get());
        let path = self.directory.join("pg_wal").join(segment);
        let length = blocking(move || {
            let mut xl_tot_len = [0; 4];
            let offset = checkpoint.0 % wal_layout.segment_size;
            std::fs::File::open(path)?.read_exact_at(&mut xl_tot_len, offset)?;
            Ok(u32::from_ne_bytes(xl_tot_len))
        });
        let end = wal_layout.record_end(checkpoint, length.await.ok()?)?;
        Some(StoreObservation {
            system_id: system_identifier.to_string(),
            position: Some(Position { timeline, offset: end.0 }),
            log_origin: read_local_origin(self, wal_layout, timeline, checkpoint).await.ok()?,
            ..StoreObservation::default()
        })
    }

    async fn stop_with(&self, work: &ShutdownWork, time_limit: Duration) -> Result<()> {
        let start = Instant::now();
        if work.allows_checkpoint(time_limit)
            && let Ok(Ok(true)) = timeout(time_limit / 2, self.shut_down_cleanly(work)).await
        {
            return Ok(());
        }
        self.helper.signal_server(&self.directory, Signal::SIGQUIT).await?;
        if self.exits_within((time_limit / 5).min(Duration::from_secs(5))).await? {
            return Ok(());
        }
        while start.elapsed() < time_limit.mul_f64(0.95) {
            self.helper.signal_server(&self.directory, Signal::SIGKILL).await?;
            if self.exits_within(time_limit / 20).await? {
                return Ok(());
            }
        }
        let pids = self.helper.server_pids(&self.directory).await?;
        if !pids.is_empty() {
            bail!("PostgreSQL does not stop: processes {pids:?}");
        }
        Ok(())
    }

    /// Returns false if the data is shut down, but an archiver or a WAL sender lingers.
    async fn shut_down_cleanly(&self, work: &ShutdownWork) -> Result<bool> {
        let pids = self.helper.server_pids(&self.directory).await?;
        if pids.is_empty() {
            return Ok(true);
        }
        match self.lock_file().filter(|lock| pids.contains(&lock.pid)) {
            Some(lock) => kill(Pid::from_raw(lock.pid), Signal::SIGINT)?,
            None => self.helper.signal_server(&self.directory, Signal::SIGINT).await?,
        }
        let mut shut_down_at: Option<Instant> = None;
        while !self.exits_within(STRAGGLER_GRACE).await? {
            let pids = self.helper.server_pids(&self.directory).await?;
            if let Some(since) = shut_down_at {
                if work.deserves_more_time(&pids, since.elapsed()) {
                    continue;
                }
                return Ok(false);
            }
            for pid in pids.into_iter().filter(|pid| work.logical_senders.contains(pid)) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGTERM); // it may have exited
            }
            let is_data_shut_down = self.control_data().await.is_ok_and(|control| {
                matches!(control.state, ClusterState::ShutDown | ClusterState::ShutDownInRecovery)
            });
            shut_down_at = is_data_shut_down.then(Instant::now);
        }
        Ok(true)
    }

    async fn exits_within(&self, time_limit: Duration) -> Result<bool> {
        wait_until(time_limit, async || Ok(!self.is_running().await?)).await
    }
}
