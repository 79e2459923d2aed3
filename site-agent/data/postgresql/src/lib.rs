//! The data driver for PostgreSQL 15 and later. The Patroni driver shares its public modules.

#![warn(clippy::disallowed_methods)]

pub mod access_fault;
mod admission;
pub mod archive;
mod blocking_backends;
mod check;
mod closed;
pub mod conf_errors;
mod conf_file;
pub mod control;
pub mod fallback;
mod fork_segment;
mod hba_bypass;
pub mod log_comparison;
mod log_origin;
pub mod lsn;
mod maintenance_db;
pub mod observe;
mod params;
pub mod prepare;
mod readiness;
mod reconcile;
pub mod rejoin;
pub mod remote;
pub mod server;
pub mod session;
mod settings;
pub mod setup;
mod shutdown;
mod slots;
pub mod startup;
pub mod synchronous;
#[cfg(test)]
mod tests;
mod timeline_gaps;
pub mod tls_key;
mod upstream;
mod wal_damage;
mod wal_scan;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_driver_api::{
    DetachOutcome, Driver, HelperClient, Peer, Profile, Result, SavedData, StoreSpec, Urgency,
    async_trait, ensure,
};
use tierce_ticket::data::{CopyRole, StandbyName, StoreObservation, StoreWarnings};
use tokio::time::{Instant, timeout};

use crate::archive::ArchiveTask;
use crate::observe::{ServerStatus, StatusReader};
use crate::params::Params;
use crate::remote::RemoteServer;
use crate::server::LocalServer;
use crate::session::Session;
use crate::upstream::parse_conninfo;

const RESTART_STOP_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(Debug)]
pub struct Postgresql {
    spec: StoreSpec,
    params: Params,
    server: LocalServer,
    status_reader: StatusReader,
    crash_tracker: RefCell<startup::CrashTracker>,
    /// What the last `reconcile` has found.
    warnings: RefCell<StoreWarnings>,
    login_check: RefCell<Option<readiness::LoginCheck>>,
    unlogged_table_scan: std::rc::Rc<readiness::UnloggedTableScan>,
    archive_task: ArchiveTask,
    gap_filler: RefCell<timeline_gaps::GapFiller>,
    /// The greatest foreign timeline that was found in the archive, or 0.
    archived_timeline: Cell<u32>,
    /// Neither the upstream nor the archive has the log after this offset.
    unreachable_offset: Cell<Option<u64>>,
    /// The position at which `detach` last stopped the server.
    restarted_at_offset: Cell<u64>,
    /// The server was stopped for its recovery target, and has not been seen without one since.
    has_stopped_for_target: Cell<bool>,
    /// The coming planned demotion must write lowered limits into the log.
    has_limits_to_log: Cell<bool>,
    /// Since the last `follow`, this standby was seen to have all failover slots of its upstream.
    has_upstream_slots: Cell<bool>,
    /// The last timeline on which this primary's `pg_control` was brought up to date.
    checkpointed_timeline: Cell<Option<u32>>,
    /// The start time of the postmaster that was seen as the primary since the last change of role.
    primary_started_at: RefCell<Option<String>>,
}

impl Postgresql {
    async fn session(&self) -> Result<Session> {
        self.status_reader.session(&self.server).await
    }

    /// The new copy is complete, so a failed start must not hide where the old one is. The agent
    /// repeats these steps.
    async fn start_after_rejoin(&self, source: &Peer) {
        if self.start().await.is_ok() {
            let _ = self.follow(source).await;
        }
    }
}

#[async_trait(?Send)]
impl Driver for Postgresql {
    fn profile(spec: &StoreSpec) -> Result<Profile> {
        let profile = LocalServer::profile(spec)?;
        let Params { unit, log, .. } = Params::parse(spec, &profile.directory)?;
        Ok(Profile { unit, creatable_paths: vec![log], ..profile })
    }

    fn new(spec: StoreSpec, helper: HelperClient) -> Result<Self> {
        let server = LocalServer::new(&spec, helper)?;
        Ok(Self {
            params: Params::parse(&spec, &server.directory)?,
            spec,
            server,
            status_reader: StatusReader::default(),
            crash_tracker: RefCell::default(),
            warnings: RefCell::default(),
            login_check: RefCell::default(),
            unlogged_table_scan: std::rc::Rc::default(),
            archive_task: ArchiveTask::default(),
            gap_filler: RefCell::default(),
            archived_timeline: Cell::default(),
            unreachable_offset: Cell::default(),
            restarted_at_offset: Cell::default(),
            has_stopped_for_target: Cell::default(),
            has_limits_to_log: Cell::default(),
            has_upstream_slots: Cell::default(),
            checkpointed_timeline: Cell::default(),
            primary_started_at: RefCell::default(),
        })
    }

    async fn observe(&self) -> Result<StoreObservation> {
        let server = &self.server;
        ensure!(
            server.directory.is_dir() || rejoin::is_unfinished(&server.home),
            "{} does not exist; for a new standby, create it empty",
            server.directory.display()
        );
        let mut standby = None;
        let find_upstream = |status: &ServerStatus| {
            standby = status.is_standby.then(|| status.clone());
            if !status.is_standby {
                self.primary_started_at.replace(Some(status.started_at.clone()));
            }
            parse_conninfo(&status.conninfo).map(|(_, upstream)| upstream)
        };
        let other_copies = self.spec.other_copies().count();
        let peers = || self.spec.other_addresses().map(RemoteServer::new).collect();
        // This comes first, because a login at a closed standby can outlast the observation.
        let mut observation = match self.find_closed_standby().await {
            Some(closed) => self.observe_closed(&closed).await?,
            None => self.status_reader.observe(server, other_copies, peers, find_upstream).await?,
        };
        self.crash_tracker.borrow_mut().annotate(&mut observation, || self.log_cursor());
        if let Some(status) = standby {
            let name = self.standby_name(&status).await?;
            observation.standby_id = name.id;
            observation.max_timeline = self.archived_timeline.get();
            observation.needs_seed = self.unreachable_offset.get() == Some(status.durable_offset);
            // After a restart by hand, this makes the agent reconnect it under its new name.
            observation.streaming &= !observation.needs_seed
                && parse_conninfo(&status.conninfo).is_some_and(|(used, _)| used == name);
        }
        if observation.position.is_none() && observation.role != CopyRole::Unknown {
            self.warnings.take();
        }
        observation.warnings.extend(self.warnings.borrow().clone());
        Ok(observation)
    }

    fn is_listener_blocked(&self) -> bool {
        self.status_reader.is_listener_blocked(&self.server)
    }

    fn take_notices(&self) -> Vec<String> {
        self.status_reader.take_notices()
    }

    async fn check(&self) -> Result<Vec<String>> {
        self.find_problems().await
    }

    async fn reconcile(&self) -> Result<()> {
        if self.find_closed_standby().await.is_some() {
            return Ok(());
        }
        self.reconcile_server().await
    }

    async fn check_promotion(&self) {
        let _ = self.recheck_failover_slots().await; // `reconcile` reports a failure
    }

    async fn reconcile_paused(&self) -> Result<()> {
        self.bound_own_slots().await
    }

    async fn start(&self) -> Result<()> {
        self.start_standby().await
    }

    async fn restart(&self) -> Result<()> {
        if self.server.is_running().await? {
            let session = self.server.connect().await?;
            ensure!(session.query_bool("pg_is_in_recovery()").await?, "it is the primary");
            // This shortens the time in which commits wait for this standby.
            session.execute("checkpoint").await?;
            self.server.stop(RESTART_STOP_TIMEOUT).await?;
        }
        self.start().await
    }

    async fn follow(&self, upstream: &Peer) -> Result<()> {
        if let Some(closed) = self.find_closed_standby().await {
            return self.follow_closed(&closed, upstream).await;
        }
        self.follow_upstream(&upstream.name, &upstream.address).await
    }

    async fn rename(&self) -> Result<()> {
        self.renew_standby_name().await
    }

    async fn detach(&self) -> Result<DetachOutcome> {
        self.server.stop_if_hung_during(self.detach_upstream()).await?;
        Ok(DetachOutcome::Detached)
    }

    async fn prepare(&self, deadline: Instant) -> Result<()> {
        self.prepare_move(deadline).await
    }

    async fn promote(&self, timeline: u32) -> Result<()> {
        let (server, closed) = (&self.server, self.find_closed_standby().await);
        let current = if let Some(closed) = &closed {
            closed.control.timeline
        } else {
            // A refused login must come before any change to the files.
            self.session().await?;
            self.status_reader.timeline(server).await?
        };
        self.primary_started_at.take();
        self.has_limits_to_log.set(false);
        self.warnings.take();
        self.archive_task.cancel();
        server.complete_fork_segments().await?;
        server.reserve_timelines(current, timeline).await?;
        // The promotion removes `standby.signal`. With this file and no `restore_command`, a server
        // that crashes before it is marked again refuses to start.
        let start_blocker = server.directory.join("recovery.signal");
        tokio::fs::write(&start_blocker, "").await?;
        if closed.is_some() {
            self.promote_closed().await?;
        }
        let session = self.session().await?;
        session.execute("select pg_promote(false) where pg_is_in_recovery()").await?;
        session.wait_for_promotion().await?;
        server.mark_standby().await?;
        server::remove_file(&start_blocker).await?;
        let chosen = ServerStatus::query(&session).await?.primary_timeline.unwrap_or_default();
        ensure!(
            chosen == timeline,
            "PostgreSQL has chosen timeline {chosen} instead of {timeline}"
        );
        let _ = self.create_missing_slots(&session).await; // `reconcile` reports a failure
        self.request_first_checkpoint(Some(timeline));
        Ok(())
    }

    async fn demote(&self, urgency: Urgency, deadline: Instant) -> Result<()> {
        // Each promotion begins by emptying this file, so a primary loses no time to the query.
        let has_text = |file: PathBuf| file.metadata().is_ok_and(|file| file.len() > 0);
        if urgency == Urgency::Emergency
            && self.upstream_file().await.is_ok_and(has_text)
            && self.server.is_streaming_standby(deadline).await
        {
            return Ok(());
        }
        if let Some(started_at) = self.primary_started_at.take()
            && urgency == Urgency::Planned
            && self.server.demote_in_place(self.session(), &started_at, deadline).await.is_ok()
        {
            self.has_limits_to_log.set(false);
            self.warnings.take();
            return Ok(());
        }
        if urgency == Urgency::Planned && self.params.unit.is_some() {
            self.await_unit_start(deadline).await;
        }
        let must_log_limits = self.has_limits_to_log.take()
            && urgency == Urgency::Planned
            && self.server.is_running().await?;
        self.crash_tracker.take();
        self.server.demote_with(self.session(), deadline).await?;
        self.warnings.take();
        if must_log_limits {
            let remaining = || deadline.saturating_duration_since(Instant::now());
            // After a failure, the old limits stay until the next move.
            let _ = timeout(remaining() / 2, self.log_lowered_limits()).await;
            self.server.demote(remaining()).await?;
            let _ = timeout(remaining() / 2, self.server.unblock_start()).await;
            // An observation may have taken the end of the single-user server for a crash.
            self.crash_tracker.take();
        }
        Ok(())
    }

    async fn synchronize(&self, standbys: &BTreeSet<StandbyName>) -> Result<()> {
        if self.find_closed_standby().await.is_some() {
            return self.synchronize_closed(standbys).await;
        }
        let session = self.session().await?;
        synchronous::synchronize(&self.server, &session, standbys).await?;
        if !standbys.is_empty() {
            self.reconcile_failover_slots(&session).await;
            synchronous::synchronize_subscriptions(&self.server, &session).await?;
        }
        Ok(())
    }

    async fn rewind(&self, source: &Peer, shared_offset: u64) -> Result<SavedData> {
        self.archive()?.save_backlog().await?;
        let remote = RemoteServer::new(&source.address);
        let saved = rejoin::rewind(&self.server, &remote, self, shared_offset).await?;
        let _ = self.archive().and_then(|archive| archive.forget_backlog());
        self.start_after_rejoin(source).await;
        Ok(saved)
    }

    async fn seed(&self, source: &Peer) -> Result<SavedData> {
        let remote = RemoteServer::new(&source.address);
        let identity = remote.identify(&self.server).await?;
        // A damaged copy must not prevent its replacement, and the saved copy keeps its log.
        let _ = async { self.archive()?.save_backlog_before_seed(&identity).await }.await;
        let saved = rejoin::seed(&self.server, &remote, self, &self.params.config_file).await?;
        self.start_after_rejoin(source).await;
        Ok(saved)
    }

    async fn snapshot(&self, target: &Path) -> Result<Vec<PathBuf>> {
        rejoin::snapshot(&self.server, target).await
    }
}

#[async_trait(?Send)]
impl rejoin::Supervisor for Postgresql {
    async fn read_rewind_target(&self, server: &LocalServer) -> Result<rejoin::RewindTarget> {
        match self.find_closed_standby().await {
            Some(closed) => self.closed_rewind_target(&closed),
            None => rejoin::RewindTarget::query(server).await,
        }
    }

    async fn halt(&self, timeout: Duration) -> Result<LocalServer> {
        self.crash_tracker.take();
        self.server.stop(timeout).await?;
        Ok(self.server.clone())
    }
}
