//! Observes the server over a connection that stays open (O1).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde::Deserialize;
use tierce_driver_api::{Context as _, Error, NoticeQueue, Result, ensure};
use tierce_ticket::data::{
    CommitWait, CopyRole, Position, StandbyName, StoreHealth, StoreObservation, WarningKind,
};
use tierce_ticket::ids::CopyName;
use tokio::time::sleep;

use crate::access_fault::{AccessFault, has_lost_shared_memory};
use crate::admission::AdmissionProbe;
use crate::blocking_backends::{end_lock_holder, kill_orphans};
use crate::control::PostmasterStatus;
use crate::log_origin::{OriginCheck, ShutdownCheckpoint};
use crate::lsn::{Lsn, WalLayout};
use crate::maintenance_db::MaintenanceDb;
use crate::rejoin;
use crate::remote::RemoteServer;
use crate::server::{LocalServer, available_bytes};
use crate::session::{ConnectionRefused, LockTableFull, Session, SessionKind};
use crate::synchronous::parse_names;
use crate::wal_damage::{DamageTracker, FinalLog};

const LOCK_RELEASE_DELAY: Duration = Duration::from_millis(500);
/// An observation that is this late already counts as busy, so an ordinary load adds no logins.
const SESSION_REPLACEMENT_DELAY: Duration = Duration::from_secs(4);
const APPLY_DELAY_PROBLEM: &str = "recovery_min_apply_delay would delay a failover; remove it";

/// The result of `status.sql`. Offsets count bytes of the log.
#[derive(Clone, Debug, Deserialize)]
pub struct ServerStatus {
    pub is_standby: bool,
    /// The setting `primary_conninfo`.
    pub conninfo: String,
    pub restore_command: String,
    pub is_streaming: bool,
    pub(crate) synchronous_names: String,
    pub(crate) system_identifier: i64,
    /// Seconds since 1970, with six decimals.
    pub(crate) started_at: String,
    pub(crate) durable_offset: u64,
    pub(crate) written_offset: u64,
    /// How far the WAL receiver has flushed since the server's start, or 0.
    pub(crate) received_offset: u64,
    pub(crate) received_timeline: Option<u32>,
    pub(crate) primary_timeline: Option<u32>,
    /// The standby follows nobody, and has applied all of its log.
    pub(crate) is_replay_complete: bool,
    pub(crate) wal_layout: WalLayout,
    pub(crate) shutdown_checkpoint: Option<ShutdownCheckpoint>,
    pub(crate) is_replay_paused: bool,
    pub(crate) is_replay_delayed: bool,
    pub(crate) max_wal_senders: usize,
    pub(crate) listen_addresses: String,
    pub(crate) is_read_only: bool,
    /// At most the reserved connections are free.
    pub(crate) is_full: bool,
    /// By default, the commits of some role or database do not wait for a standby.
    pub(crate) has_local_commits: bool,
    /// Commits still wait for a standby, although the setting names none.
    pub(crate) has_unreleased_commits: bool,
    /// The database and the statement that make a subscription's commits wait for a standby.
    pub(crate) subscription_remedy: Option<String>,
    /// Primary only: the database and quoted name of each one with `synchronous_commit = off`.
    pub(crate) async_subscriptions: Vec<(String, String)>,
    pub(crate) senders: Vec<WalSender>,
    pub(crate) maintenance_db: MaintenanceDb,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct WalSender {
    pub(crate) name: String,
    pub(crate) is_streaming: bool,
    pub(crate) sent_offset: Option<u64>,
    pub(crate) replay_offset: Option<u64>,
}

/// A copy that is being seeded needs two senders, and the driver needs up to four.
pub(crate) fn required_wal_senders(other_copies: usize) -> usize {
    2 * other_copies + 4
}

impl ServerStatus {
    /// # Errors
    ///
    /// Fails if the server gives no valid answer.
    pub async fn query(session: &Session) -> Result<Self> {
        let json = session.query_status().await?;
        serde_json::from_str(&json).context("PostgreSQL has sent an invalid status")
    }

    pub(crate) fn to_observation(&self, timeline: u32, other_copies: usize) -> StoreObservation {
        // The agent may take the position of a standby without an upstream as final.
        if self.is_standby && self.conninfo.is_empty() && !self.is_replay_complete {
            let problem = self.is_replay_delayed.then(|| APPLY_DELAY_PROBLEM.to_owned());
            return StoreObservation { problem, ..with_role(CopyRole::Starting) };
        }
        let mut observation = StoreObservation {
            system_id: self.system_identifier.cast_unsigned().to_string(),
            position: Some(Position { timeline, offset: self.durable_offset }),
            written_offset: self.written_offset,
            synchronous: parse_names(&self.synchronous_names),
            streaming: self.is_streaming,
            health: if self.is_full { StoreHealth::Busy } else { StoreHealth::Serving },
            problem: self.find_problem(other_copies),
            ..with_role(if self.is_standby { CopyRole::Standby } else { CopyRole::Primary })
        };
        if !self.synchronous_names.is_empty() && !self.async_subscriptions.is_empty() {
            // The agent then calls `synchronize`, which alters them.
            observation.commit_wait = CommitWait::Unproven;
        }
        if let Some(text) = self.find_subscription_problem() {
            observation.warnings.insert(WarningKind::Other, text);
        }
        if !self.is_standby && self.senders.len() >= self.max_wal_senders {
            let text = "it has no free WAL sender; raise max_wal_senders, or end a consumer";
            observation.warnings.entry(WarningKind::Other).or_insert_with(|| text.to_owned());
        }
        if self.is_replay_paused {
            // A failover resumes the replay, but a move would stop the primary and wait in vain.
            let text = "its replay is paused; see the log of PostgreSQL, then: \
                select pg_wal_replay_resume()";
            observation.warnings.insert(WarningKind::Promotion, text.to_owned());
        }
        let mut names = BTreeSet::new();
        for sender in &self.senders {
            let Ok(name) = sender.name.parse::<StandbyName>() else { continue };
            // A standby that reconnects can briefly have a second sender, which has no reply yet.
            let may_acknowledge = sender.is_streaming || sender.replay_offset.is_some();
            if may_acknowledge && !names.insert(name.clone()) {
                observation.duplicate_replicas.insert(name.clone());
            }
            if let Some(offset) = sender.replay_offset
                && sender.is_streaming
                && sender.replay_offset <= sender.sent_offset
            {
                let lowest = observation.replicas.entry(name).or_insert(offset);
                *lowest = offset.min(*lowest);
            }
        }
        observation
    }

    fn find_problem(&self, other_copies: usize) -> Option<String> {
        let senders = required_wal_senders(other_copies);
        if self.max_wal_senders < senders {
            return Some(format!("max_wal_senders must be at least {senders}"));
        }
        let is_ahead =
            |sender: &&WalSender| sender.is_streaming && sender.replay_offset > sender.sent_offset;
        if let Some(sender) = self.senders.iter().find(is_ahead).filter(|_| !self.is_standby) {
            let name = sender.name.split('~').next().unwrap_or_default();
            return Some(format!("{name} has log that this primary never wrote; reseed that copy"));
        }
        let problems = [
            (
                self.has_unreleased_commits,
                "its commits wait until the running checkpoint ends; check the disk's load",
            ),
            (
                other_copies > 0 && ["", "localhost"].contains(&self.listen_addresses.as_str()),
                "listen_addresses lets no other copy connect; change it, and stop the server",
            ),
            (self.is_standby && self.is_replay_delayed, APPLY_DELAY_PROBLEM),
            (
                !self.is_standby && self.is_read_only,
                "default_transaction_read_only is on, so clients cannot write",
            ),
            (
                !self.is_standby && !self.synchronous_names.is_empty() && self.has_local_commits,
                "synchronous_commit is not on, so a failover can lose acknowledged writes",
            ),
        ];
        problems.into_iter().find(|(applies, _)| *applies).map(|(_, text)| text.to_owned())
    }

    /// A publisher never resends what a subscription has confirmed, even if no standby has it.
    #[must_use]
    pub fn find_subscription_problem(&self) -> Option<String> {
        let remedy = self.subscription_remedy.as_ref()?;
        (!self.is_standby && !self.synchronous_names.is_empty())
            .then(|| format!("a failover can lose subscribed rows; run in the database {remedy}"))
    }
}

fn with_role(role: CopyRole) -> StoreObservation {
    StoreObservation { role, ..StoreObservation::default() }
}

/// A warm standby refuses with the error code of a starting server, so the lock file decides.
pub(crate) fn classify_refusal(status: Option<PostmasterStatus>) -> StoreObservation {
    let problem = (status == Some(PostmasterStatus::WarmStandby))
        .then(|| "hot_standby is off; stop the server, and Tierce starts it correctly".to_owned());
    StoreObservation { health: StoreHealth::Busy, problem, ..with_role(CopyRole::Unknown) }
}

/// Keeps its connections, so that a server that admits no further client still answers.
#[derive(Debug, Default)]
pub struct StatusReader {
    session: RefCell<Option<Session>>,
    /// Only a standby needs it. At a primary, monitoring tools would take it for a replica.
    wal_sender: RefCell<Option<Session>>,
    admission: RefCell<AdmissionProbe>,
    origin: OriginCheck,
    notices: NoticeQueue,
    pub(crate) wal_scan: crate::closed::SharedScan,
    pub(crate) damage: DamageTracker,
}

#[expect(clippy::missing_errors_doc, reason = "each fails if the server cannot be queried")]
impl StatusReader {
    /// Observations use this session too, so it is only for short statements.
    pub async fn session(&self, server: &LocalServer) -> Result<Session> {
        reuse_or_connect(&self.session, server.connect()).await
    }

    pub(crate) fn has_session(&self) -> bool {
        self.session.borrow().as_ref().is_some_and(|session| !session.is_closed())
    }

    /// The timeline that the server writes or replays.
    pub async fn timeline(&self, server: &LocalServer) -> Result<u32> {
        let connect = server.connect_as(SessionKind::WalSender);
        reuse_or_connect(&self.wal_sender, connect).await?.timeline().await
    }

    /// Returns true if new clients get no answer, although open sessions may work.
    pub fn is_listener_blocked(&self, server: &LocalServer) -> bool {
        server.is_postmaster_blocked() || self.admission.borrow().is_unanswered(Instant::now())
    }

    /// Describes the processes that observations have ended since the last call.
    pub fn take_notices(&self) -> Vec<String> {
        self.notices.take()
    }

    /// For a standby that reaches its upstream, but gets no log.
    pub fn recheck_log_origin(&self) {
        self.origin.invalidate();
    }

    /// `upstream` is called if the server has a position, and returns the copy that it follows.
    /// `peers` is called rarely, and returns the servers of the other copies.
    pub async fn observe(
        &self,
        server: &LocalServer,
        other_copies: usize,
        peers: impl FnOnce() -> Vec<RemoteServer>,
        upstream: impl FnOnce(&ServerStatus) -> Option<CopyName>,
    ) -> Result<StoreObservation> {
        let is_unfinished = rejoin::is_unfinished(&server.home);
        if !server.is_running().await? {
            // Only a new copy cures an interrupted rewind. Its own writes are saved by then.
            if is_unfinished || rejoin::is_empty(&server.directory)? {
                return Ok(with_role(CopyRole::Empty));
            }
            // A move then need not wait until the old primary has started again.
            let observation = server.observe_final_position().await.unwrap_or_default();
            return Ok(StoreObservation { role: CopyRole::Stopped, ..observation });
        }
        let directory = server.directory.display();
        ensure!(!is_unfinished, "a server runs in {directory}, which is half rewound: stop it");
        if admits_no_writer(server) {
            return Ok(with_role(CopyRole::Starting));
        }
        if server.lock_file().is_some_and(|lock| lock.status == PostmasterStatus::Stopping) {
            // A smart shutdown waits until every session has ended.
            self.session.take();
            self.wal_sender.take();
        }
        let mut result = self.query(server).await;
        if result.as_ref().is_err_and(Error::is::<LockTableFull>) {
            Box::pin(self.free_lock_table(server)).await;
        }
        if result.as_ref().is_err_and(|error| !error.is::<ConnectionRefused>()) {
            // The server may have ended the kept session.
            result = self.query(server).await;
        }
        if result.is_err() {
            for pid in kill_orphans(server).await? {
                self.notices.push(format!("killed process {pid}; it had outlived its postmaster"));
            }
        }
        match result {
            Ok((status, timeline)) => {
                let mut observation = status.to_observation(timeline, other_copies);
                observation.upstream = observation.position.and_then(|_| upstream(&status));
                if observation.role == CopyRole::Standby {
                    let check = self.origin.classify(server, &status, timeline, peers);
                    observation.log_origin = Box::pin(check).await?;
                }
                if let Some(lock) = server.lock_file()
                    && self.admission.borrow_mut().poll(lock, Instant::now())
                {
                    observation.health = StoreHealth::Busy;
                }
                if observation.position.is_some()
                    && let Some(fault) = AccessFault::find(server, &status.listen_addresses).await
                {
                    fault.annotate(&mut observation);
                }
                let layout = status.wal_layout;
                if status.is_standby && lacks_room_for_promotion(server, layout.segment_size.get())
                {
                    observation.health = StoreHealth::Stuck;
                    observation.problem = Some("the disk of pg_wal is full".to_owned());
                } else if status.is_standby {
                    let received = Lsn(status.received_offset);
                    let final_log =
                        status.is_replay_complete.then_some(FinalLog { layout, received });
                    self.damage.annotate(server, &mut observation, final_log).await?;
                }
                Ok(observation)
            }
            Err(_) if !server.is_running().await? => Ok(with_role(CopyRole::Stopped)),
            // A server whose files were deleted keeps its port for up to a minute.
            Err(_)
                if matches!(fs::exists(server.directory.join("global/pg_control")), Ok(false)) =>
            {
                let problem = Some(format!("{directory} has lost global/pg_control"));
                Ok(StoreObservation {
                    health: StoreHealth::Stuck,
                    problem,
                    ..with_role(CopyRole::Unknown)
                })
            }
            Err(_) if has_lost_shared_memory(server).await => {
                let mut observation = with_role(CopyRole::Unknown);
                AccessFault::DeletedSharedMemory.annotate(&mut observation);
                Ok(observation)
            }
            Err(error) if error.is::<LockTableFull>() => Ok(StoreObservation {
                health: StoreHealth::Busy,
                problem: Some(error.to_string()),
                ..with_role(CopyRole::Unknown)
            }),
            Err(error) if error.is::<ConnectionRefused>() => {
                // A login that times out does not tell a slow server from a silent one.
                if let Some(lock) = server.lock_file() {
                    self.admission.borrow_mut().poll(lock, Instant::now());
                }
                Ok(classify_refusal(server.lock_file().map(|lock| lock.status)))
            }
            Err(_) if server.lock_file().is_none() && server.is_marked_standby() => {
                Ok(with_role(CopyRole::Starting))
            }
            Err(error) => Err(error),
        }
    }

    /// A statement that fills the table usually fails by itself, and releases its locks.
    async fn free_lock_table(&self, server: &LocalServer) -> Option<()> {
        let session = self.session(server).await.ok()?;
        sleep(LOCK_RELEASE_DELAY).await;
        session.query_status().await.err()?;
        let pid = end_lock_holder(server, &session).await.ok()?;
        self.notices.push(format!("ended process {pid}; it had filled the lock table"));
        sleep(LOCK_RELEASE_DELAY).await;
        Some(())
    }

    /// One hung backend must not make a working server look stuck, so a new session asks too.
    async fn query_status(&self, server: &LocalServer) -> Result<ServerStatus> {
        let kept = self.session(server).await?;
        let replace_session = Box::pin(async {
            sleep(SESSION_REPLACEMENT_DELAY).await;
            let session = server.connect().await.ok()?;
            let status = ServerStatus::query(&session).await.ok()?;
            self.session.replace(Some(session));
            Some(status)
        });
        tokio::select! {
            result = ServerStatus::query(&kept) => result,
            Some(status) = replace_session => Ok(status),
        }
    }

    async fn query(&self, server: &LocalServer) -> Result<(ServerStatus, u32)> {
        let status = self.query_status(server).await?;
        // A failure only blocks the other statement, which then reports our session.
        let _ = status.maintenance_db.switch_if_needed(server, &self.session).await;
        if let Some(timeline) = status.primary_timeline {
            self.wal_sender.take();
            return Ok((status, timeline));
        }
        Ok((status, self.timeline(server).await?))
    }
}

pub(crate) async fn reuse_or_connect(
    kept: &RefCell<Option<Session>>,
    connect: impl Future<Output = Result<Session>>,
) -> Result<Session> {
    if let Some(session) = kept.borrow().clone().filter(|session| !session.is_closed()) {
        return Ok(session);
    }
    let session = connect.await?;
    kept.replace(Some(session.clone()));
    Ok(session)
}

/// A promotion copies one segment, and writes a few small files. The probe of the storage misses
/// this, because a crash for lack of space frees a little.
fn lacks_room_for_promotion(server: &LocalServer, segment_bytes: u64) -> bool {
    let free = available_bytes(&server.directory.join("pg_wal"));
    free.is_ok_and(|bytes| bytes < segment_bytes.saturating_add(1 << 20))
}

/// True for a standby before it is consistent, in single-user mode, and under `pg_upgrade`.
fn admits_no_writer(server: &LocalServer) -> bool {
    let is_upgrading = || {
        let options = fs::read_to_string(server.directory.join("postmaster.opts"));
        options.is_ok_and(|options| options.contains("\"-b\""))
    };
    server.lock_file().is_some_and(|lock| {
        lock.pid < 0
            || lock.status == PostmasterStatus::Starting && server.is_marked_standby()
            || lock.listen_address.is_empty() && is_upgrading()
    })
}
