//! The data driver for Patroni 3 and later. Each site has a Patroni cluster with its own etcd.
//!
//! Patroni starts, reconfigures and promotes PostgreSQL, as this driver tells it over REST. The
//! driver reads positions from PostgreSQL and stops it by signals, because both must work while
//! Patroni or etcd hangs. The script `pre-promote` keeps Patroni from promoting by itself.
//!
//! At a site of many nodes, each copy is a member of the site's Patroni cluster. The dynamic
//! configuration applies to all members, so only the leader changes it.

#![warn(clippy::disallowed_methods)]

mod base_config;
mod check;
mod cluster;
mod config;
mod directory;
mod limits;
mod membership;
mod readiness;
mod rest;
mod restart_barrier;
mod startup;
mod upstream;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::{AccessFlags, access};
use serde_json::{Value, json};
use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{blocking, wait_until};
use tierce_driver_api::{
    Context as _, DetachOutcome, Driver, HelperClient, NoticeQueue, Peer, Profile, Result,
    SavedData, StoreSpec, Urgency, async_trait, bail, ensure,
};
use tierce_postgresql::archive::{Archive, ArchiveTask};
use tierce_postgresql::control::{ClusterState, PostmasterStatus};
use tierce_postgresql::observe::{ServerStatus, StatusReader};
use tierce_postgresql::remote::{AccessMode, RemoteServer};
use tierce_postgresql::server::{LocalServer, NO_TICKET};
use tierce_postgresql::session::Session;
use tierce_postgresql::{fallback, prepare, rejoin, synchronous, tls_key};
use tierce_ticket::data::{
    CommitWait, CopyRole, StandbyName, StoreHealth, StoreObservation, StoreWarnings, WarningKind,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use ureq::http::Method;

use crate::cluster::{DETACHED_PREFIX, DynamicConfig, Endpoint, StandbyMode, UpstreamRole};
use crate::config::PatroniConfig;
use crate::directory::DataDirectory;
use crate::limits::LimitChange;
use crate::readiness::{CLOSED_PROBLEM, ReadinessTracker};
use crate::rest::{REQUEST_TIMEOUT, RestClient};
use crate::restart_barrier::{BarrierTracker, RESTART_BARRIER};

/// A Patroni that hangs delays each observation by this time.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const START_TIMEOUT: Duration = Duration::from_secs(6);
const REJOIN_START_TIMEOUT: Duration = Duration::from_secs(30);
const RESTART_TIMEOUT: Duration = Duration::from_mins(20);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const STREAMING_TIMEOUT: Duration = Duration::from_secs(2);
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
const ELECTION_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A receiver says "streaming" even before its upstream refuses the request.
const IS_STREAMING: &str = "exists (select from pg_stat_wal_receiver join pg_stat_activity
    using (pid) where status = 'streaming' and backend_start < now() - interval '0.2 s')";
const REPLAYED_OFFSET: &str = "pg_last_wal_replay_lsn() - '0/0'";
const HAS_NO_UPSTREAM: &str = "current_setting('primary_conninfo') = ''";

#[derive(Debug)]
pub struct Patroni {
    spec: StoreSpec,
    directory: DataDirectory,
    status_reader: StatusReader,
    archive_task: ArchiveTask,
    barrier: BarrierTracker,
    notices: NoticeQueue,
    /// What the last `reconcile` has found.
    warnings: RefCell<StoreWarnings>,
    /// Set while a reset would acknowledge commits without a standby, so that none may count (D6).
    fallback_problem: RefCell<Option<String>>,
    readiness: RefCell<ReadinessTracker>,
    /// When Patroni last answered without a problem.
    healthy_at: Cell<Option<Instant>>,
    /// As Patroni has last reported it.
    loop_wait: Cell<Duration>,
    /// The upstream has removed the log after this offset.
    unreachable_offset: Cell<Option<u64>>,
    /// What the coming planned demotion must write into the log.
    limit_change: RefCell<Option<LimitChange>>,
}

impl Patroni {
    fn server(&self) -> LocalServer {
        self.directory.server()
    }

    async fn session(&self) -> Result<Session> {
        self.status_reader.session(&self.server()).await
    }

    /// False without an answer, because Patroni may restart the server at any time.
    async fn server_confirms(&self, condition: &str) -> bool {
        async { self.session().await?.query_bool(condition).await }.await.unwrap_or(false)
    }

    fn ensure_directory_exists(&self) -> Result<()> {
        let server = self.server();
        ensure!(
            server.directory.is_dir() || rejoin::is_unfinished(&server.home),
            "{} does not exist; it must be data_dir of {}",
            server.directory.display(),
            self.config_file().display()
        );
        Ok(())
    }

    fn config_file(&self) -> &Path {
        self.spec.param("config-file").unwrap_or("/etc/patroni/config.yml").as_ref()
    }

    /// `pre-promote` allows one promotion of the run of the server that this file names.
    fn permit_file(&self) -> PathBuf {
        self.directory.0.home.join("tierce.promote")
    }

    /// Exists from `follow` until `detach`.
    fn following_marker(&self) -> PathBuf {
        self.directory.0.beside("following")
    }

    /// Its modification time tells the observer of a start, which runs in another process. It
    /// contains the number of Patroni's attempts that the next start takes over.
    fn start_marker(&self) -> PathBuf {
        self.directory.0.beside("started")
    }

    fn rest_client(&self, timeout: Duration) -> Result<RestClient> {
        let url = self.spec.param("url").unwrap_or("http://127.0.0.1:8008");
        // `file_problems` reports a broken file. The running Patroni may still answer.
        let config = PatroniConfig::load(self.config_file()).unwrap_or_default();
        RestClient::new(url, config.api_access(), timeout)
    }

    fn remote_server(&self, address: &str) -> Result<RemoteServer> {
        let Endpoint { host, port } = address.parse()?;
        let config = PatroniConfig::load(self.config_file())?;
        Ok(RemoteServer {
            replication_env: config.login_env("replication")?,
            rewind_env: config.login_env("rewind")?,
            ..RemoteServer::new(&format!("host={host} port={port}"))
        })
    }

    fn file_problems(&self) -> Vec<String> {
        let (file, copy) = (self.config_file(), self.spec.local_copy.as_str());
        let is_executable = |script: &str| access(script, AccessFlags::X_OK).is_ok();
        match PatroniConfig::load(file) {
            Ok(config) => config.problems(file, &self.directory.0.home, copy, is_executable),
            Err(error) => vec![format!("{error:#}")],
        }
    }

    async fn server_problems(&self, session: &Session) -> Result<StoreWarnings> {
        let config = PatroniConfig::load(self.config_file())?;
        let user = config.replication_user().unwrap_or("any role");
        let mut warnings = check::find_problems(session, user).await?;
        if let Some(text) = config.watchdog_warning(self.config_file()) {
            warnings.entry(WarningKind::Promotion).or_insert(text);
        }
        Ok(warnings)
    }

    fn archive(&self) -> Result<Archive> {
        let (server, config) = (self.server(), PatroniConfig::load(self.config_file())?);
        Archive::load(&server, &config.server_config_file(&server.directory))
    }

    async fn reconcile_fallback(&self) -> Result<()> {
        let (server, config) = (self.server(), PatroniConfig::load(self.config_file())?);
        let main_file = config.server_config_file(&server.directory);
        let base_file = config.base_config_file(&server.directory);
        let written = fallback::reconcile(&server, &main_file).await;
        let remedy = fallback::install(&server, &main_file, &base_file).await?;
        self.fallback_problem
            .replace(remedy.map(|text| format!("ALTER SYSTEM RESET could lose commits; {text}")));
        self.check_fallback().and(written)
    }

    fn server_config_file(&self, data_dir: &Path) -> Result<PathBuf> {
        Ok(PatroniConfig::load(self.config_file())?.server_config_file(data_dir))
    }

    fn commit_wait(&self, data_dir: &Path) -> CommitWait {
        let file = self.server_config_file(data_dir);
        let is_unproven = self.check_fallback().is_err()
            || file.is_ok_and(|file| fallback::is_overridden(&file, data_dir));
        if is_unproven { CommitWait::Unproven } else { CommitWait::Proven }
    }

    fn check_fallback(&self) -> Result<()> {
        match self.fallback_problem.borrow().as_deref() {
            Some(problem) => bail!("{problem}"),
            None => Ok(()),
        }
    }

    /// A standby's shutdown never ends while another member is connected that has more log. Its
    /// data is shut down by then, but Patroni would keep the leader key for ever.
    async fn hangs_in_shutdown(&self) -> Result<bool> {
        let server = self.server();
        let lock = server.lock_file().filter(|lock| lock.status == PostmasterStatus::Stopping);
        let Some(lock) = lock else { return Ok(false) };
        Ok(server.control_data().await?.state == ClusterState::ShutDownInRecovery
            && server.helper.server_pids(&server.directory).await?.contains(&lock.pid))
    }

    async fn cancel_promotion(&self) -> Result<()> {
        change_file(FileChange::Remove(self.permit_file())).await?;
        self.server().remove_placeholders().await
    }

    /// A failed start must not hide where the old copy is. The agent repeats the start.
    async fn start_rejoined(&self, source: &Peer) {
        if self.directory.reveal().await.is_ok()
            && self.set_upstream(source, UpstreamRole::WritablePrimary).await.is_ok()
        {
            let _ = self.await_start(REJOIN_START_TIMEOUT).await;
        }
    }
}

async fn change_file(change: FileChange) -> Result<()> {
    blocking(move || change.apply().with_context(|| change.paths()[0].display().to_string()))
        .await
        .map(drop)
}

#[async_trait(?Send)]
impl Driver for Patroni {
    fn profile(spec: &StoreSpec) -> Result<Profile> {
        Ok(Profile {
            restart_barrier: Some(RESTART_BARRIER),
            supporting_units: &["patroni.service", "etcd.service"],
            ..LocalServer::profile(spec)?
        })
    }

    fn new(spec: StoreSpec, helper: HelperClient) -> Result<Self> {
        let name = &spec.local_copy;
        ensure!(name.as_str().len() < 64, "PostgreSQL allows 63 bytes for {name}; shorten it");
        let directory = DataDirectory(LocalServer::new(&spec, helper)?);
        Ok(Self {
            spec,
            directory,
            status_reader: StatusReader::default(),
            archive_task: ArchiveTask::default(),
            barrier: BarrierTracker::default(),
            notices: NoticeQueue::default(),
            warnings: RefCell::default(),
            fallback_problem: RefCell::default(),
            readiness: RefCell::default(),
            healthy_at: Cell::default(),
            loop_wait: Cell::new(Duration::MAX),
            unreachable_offset: Cell::default(),
            limit_change: RefCell::default(),
        })
    }

    async fn observe(&self) -> Result<StoreObservation> {
        let (membership, problem, blocker) = self.poll_patroni().await;
        let server = self.server();
        self.barrier.update(&server.directory, CopyRole::Unknown);
        self.ensure_directory_exists()?;
        if self.hangs_in_shutdown().await? {
            return Ok(StoreObservation { role: CopyRole::Stopped, ..StoreObservation::default() });
        }
        if let Ok(time) = self.start_marker().metadata().and_then(|file| file.modified()) {
            self.readiness.borrow_mut().record_start(time);
        }
        let others = self.spec.other_copies().count();
        let peers = || self.spec.other_addresses().flat_map(|a| self.remote_server(a)).collect();
        let mut observation = self
            .status_reader
            .observe(&server, others, peers, |status| membership.upstream(&status.restore_command))
            .await?;
        self.barrier.update(&server.directory, observation.role);
        if matches!(observation.role, CopyRole::Starting | CopyRole::Unknown)
            && self.stays_closed().await
        {
            observation.health = StoreHealth::Stuck;
            observation.problem = Some(CLOSED_PROBLEM.to_owned());
        }
        observation.warnings.extend(self.warnings.borrow().clone());
        if observation.role == CopyRole::Primary
            && !observation.synchronous.is_empty()
            && observation.commit_wait == CommitWait::Proven
        {
            observation.commit_wait = self.commit_wait(&server.directory);
        }
        let file_problem = self.file_problems().into_iter().next();
        self.readiness.borrow_mut().annotate(&mut observation, file_problem.clone().or(blocker));
        let problem = file_problem.or(problem).or(observation.problem);
        let needs_seed = observation.upstream.is_some()
            && observation
                .position
                .is_some_and(|at| Some(at.offset) == self.unreachable_offset.get());
        Ok(StoreObservation {
            elected: membership.is_elected(),
            problem,
            needs_seed,
            ..observation
        })
    }

    fn is_listener_blocked(&self) -> bool {
        self.status_reader.is_listener_blocked(&self.server())
    }

    fn take_notices(&self) -> Vec<String> {
        [self.status_reader.take_notices(), self.notices.take()].concat()
    }

    async fn check(&self) -> Result<Vec<String>> {
        let mut problems = self.file_problems();
        let addresses = self.spec.addresses.values();
        let invalid = addresses.map(|address| address.parse::<Endpoint>()).find_map(Result::err);
        let errors = invalid.into_iter().chain(self.directory.ensure_can_hide().err());
        problems.extend(errors.map(|error| error.to_string()));
        let server = self.server();
        problems.extend(server.find_version_problem());
        problems.extend(rejoin::layout_problems(&server.directory));
        if let Ok(file) = self.server_config_file(&server.directory) {
            problems.extend(tls_key::find_problem(&file, &server.directory));
        }
        if let Ok((_, problem)) = self.inspect_cluster(REQUEST_TIMEOUT).await {
            problems.extend(problem);
        }
        // A check must change no file, and a refused login would add a temporary rule.
        if Session::check_login(&server).await.is_ok()
            && let Ok(session) = server.connect().await
            && let Ok(found) = self.server_problems(&session).await
        {
            problems.extend(found.into_values());
            if let Ok(status) = ServerStatus::query(&session).await {
                problems.extend(status.find_subscription_problem());
            }
        }
        Ok(problems)
    }

    async fn reconcile(&self) -> Result<()> {
        self.server().helper.reconcile_unit(true).await;
        let (server, session) = (self.server(), self.session().await?);
        if !server.is_marked_standby() {
            server.mark_standby().await?;
        }
        if session.query_bool("pg_is_in_recovery()").await? {
            self.healthy_at.set(None); // a move relies on the next observation (O5)
            let _ = self.restore_standby_cluster().await; // `observe` reports a silent Patroni
            let _ = self.reconcile_upstream_role(false).await; // status shows a missing stream
            let url = self.find_unhealthy_etcd().await;
            self.readiness.borrow_mut().unhealthy_etcd_url = url;
            if self.readiness.borrow().write_refusal.is_some() {
                let _ = self.try_config_write().await;
            }
            if self.readiness.borrow().lacks_login {
                let _ = self.check_login().await;
            }
        }
        let _ = self.restore_base_config().await; // `server_problems` reports what remains
        let (archive, mut warnings) = (self.archive()?, self.server_problems(&session).await?);
        warnings.extend(archive.warning()?.map(|text| (WarningKind::Archive, text)));
        if let Err(error) = self.reconcile_fallback().await {
            warnings.entry(WarningKind::Other).or_insert_with(|| format!("{error:#}"));
        }
        if let Some(text) = self.find_hung_cycle(&session).await? {
            warnings.entry(WarningKind::Promotion).or_insert(text);
        }
        if server.needs_temporary_rule()
            && let Some(text) = server.find_login_error().await
        {
            warnings.entry(WarningKind::Other).or_insert(text);
        }
        self.warnings.replace(warnings);
        self.archive_task.start_if_needed(archive, &ServerStatus::query(&session).await?).await
    }

    async fn reconcile_paused(&self) -> Result<()> {
        self.server().helper.reconcile_unit(true).await;
        let _ = self.reconcile_upstream_role(true).await; // the operator may have stopped Patroni
        Ok(())
    }

    async fn check_promotion(&self) {
        // This stays if the trial fails or is cancelled, and `reconcile` then repeats it.
        let unconfirmed = "Patroni has not confirmed in time that it can change its configuration";
        self.readiness.borrow_mut().write_refusal.get_or_insert_with(|| unconfirmed.to_owned());
        let _ = tokio::join!(self.try_config_write(), self.check_login());
    }

    async fn start(&self) -> Result<()> {
        if !wait_until(SHUTDOWN_GRACE, async || Ok(!self.hangs_in_shutdown().await?)).await? {
            let server = self.server();
            server.helper.signal_server(&server.directory, Signal::SIGQUIT).await?;
        }
        self.directory.reveal().await?;
        self.cancel_promotion().await?;
        let _ = self.restore_base_config().await; // the start reports what remains
        // A power cut can blank the file. Patroni may be about to replace any other content.
        let is_blank = |content: &[u8]| content.iter().all(|byte| *byte == 0);
        self.server().remove_lock_file_if_stopped(is_blank).await?;
        if self.server().is_marked_standby() && !self.server().is_running().await? {
            let _ = self.server().forbid_commits().await; // saves `follow` a reload
        }
        let client = self.rest_client(REQUEST_TIMEOUT)?;
        if client.get_with_retries::<DynamicConfig>("/config").await?.is_idle() {
            // A leader stops its server to hand its key over. A change could arrive after that, and
            // break its successor's promotion. A patch without an effect only wakes Patroni up.
            client.patch_config(&json!({"pause": null})).await?;
        } else if self.set_mode_unless_led(&StandbyMode::Idle).await?.is_none() {
            self.await_start(START_TIMEOUT).await?;
            let _ = self.keep_upstream().await; // `follow` repairs a failure
            return Ok(());
        }
        self.await_start(START_TIMEOUT).await
    }

    async fn restart(&self) -> Result<()> {
        ensure!(
            self.session().await?.query_bool("pg_is_in_recovery()").await?,
            "it is the primary"
        );
        let client = self.rest_client(RESTART_TIMEOUT)?;
        let result = client.send(Method::POST, "/restart", Some(&json!({}))).await;
        result.map(drop).context("Patroni has not restarted PostgreSQL; see the log of Patroni")
    }

    async fn follow(&self, upstream: &Peer) -> Result<()> {
        self.unreachable_offset.set(None);
        self.unblock_patroni().await;
        let session = self.session().await?;
        // Patroni rewrites `postgresql.conf` in place. A reload in that moment reads an empty file,
        // which ends the stream and so takes the copy out of the synchronous set.
        if session.value::<String>("show synchronous_standby_names").await? != NO_TICKET {
            session.set_system("synchronous_standby_names", NO_TICKET).await?;
        }
        let offset = session.value(&format!("select {REPLAYED_OFFSET}")).await?;
        let is_applied = self.set_upstream(upstream, UpstreamRole::WritablePrimary).await?;
        let streams = async |condition: &str| {
            let is_done = format!("{condition} and {IS_STREAMING}");
            wait_until(STREAMING_TIMEOUT, async || Ok(self.server_confirms(&is_done).await)).await
        };
        if streams(&is_applied).await? {
            return Ok(());
        }
        let (name, file) = (&upstream.name, self.config_file().display());
        if let Some(leader) = self.other_leader().await? {
            ensure!(
                self.server_confirms(&is_applied).await,
                "Patroni's leader {leader} does not follow {name}; repair that copy, or type: \
                 patronictl -c {file} switchover"
            );
        }
        let (server, remote) = (self.server(), self.remote_server(&upstream.address)?);
        remote.identify(&server).await?;
        ensure!(
            remote.access_mode(&server).await? != AccessMode::ReadOnlyPrimary,
            "it cannot tell {name} from a restored backup; reset default_transaction_read_only \
             there, and set it with ALTER ROLE ALL"
        );
        if self.reconcile_upstream_role(false).await? && streams("true").await? {
            return Ok(());
        }
        self.status_reader.recheck_log_origin();
        if self.status_reader.find_removed_segment(&server, &remote, offset).await?.is_some()
            && self.server_confirms(&format!("{is_applied} and {REPLAYED_OFFSET} = {offset}")).await
        {
            self.unreachable_offset.set(Some(offset));
            bail!("the log that it needs has already been removed at {name}; reseed this copy");
        }
        bail!("it receives no log from {name}; see the logs of Patroni and PostgreSQL")
    }

    async fn detach(&self) -> Result<DetachOutcome> {
        self.server().stop_if_hung_during(self.detach_upstream()).await
    }

    /// The site's cluster has stopped or fenced the old primary. The leader key of a dead member
    /// stays until its `ttl` ends. The timeout of the resource's start ends this wait.
    async fn elect(&self) -> Result<()> {
        self.set_mode(&StandbyMode::Idle).await?;
        let (client, name) = (self.rest_client(FAILOVER_TIMEOUT)?, self.spec.local_copy.as_str());
        // Patroni answers a second or more after the election, or when it has dropped the request.
        let request_repeatedly = async {
            loop {
                let _ =
                    client.send(Method::POST, "/failover", Some(&json!({"candidate": name}))).await;
                sleep(ELECTION_RETRY_INTERVAL).await;
            }
        };
        let election = async {
            while self.leader().await?.as_deref() != Some(name) {
                sleep(ELECTION_RETRY_INTERVAL).await;
            }
            Ok(())
        };
        tokio::select! {
            result = election => result,
            result = self.monitor_watchdog() => result,
            () = request_repeatedly => Ok(()),
        }
    }

    async fn prepare(&self, deadline: Instant) -> Result<()> {
        let session = self.server().connect().await?;
        self.limit_change.replace(self.find_limit_change(&session).await.unwrap_or_default());
        timeout_at(deadline, prepare::checkpoint(&session)).await?
    }

    async fn promote(&self, timeline: u32) -> Result<()> {
        let (server, session) = (self.server(), self.session().await?);
        let lock = tokio::fs::read_to_string(server.directory.join("postmaster.pid")).await?;
        // The fork in the ledger is true only if the server has received no log since `detach`.
        let is_detached = format!(
            "current_setting('restore_command') like '{DETACHED_PREFIX}%' and {HAS_NO_UPSTREAM}"
        );
        ensure!(
            self.other_leader().await?.is_none() && session.query_bool(&is_detached).await?,
            "the Patroni cluster has changed during the promotion; see: patronictl -c {} list",
            self.config_file().display()
        );
        self.limit_change.take();
        self.barrier.reset();
        self.archive_task.cancel();
        server.complete_fork_segments().await?;
        server.reserve_timelines(self.status_reader.timeline(&server).await?, timeline).await?;
        let permit: String = lock.split_inclusive('\n').take(3).collect();
        tokio::fs::write(self.permit_file(), permit).await?;
        self.rest_client(REQUEST_TIMEOUT)?.patch_config(&json!({"standby_cluster": null})).await?;
        tokio::select! {
            result = session.wait_for_promotion() => result?,
            result = self.monitor_watchdog() => result?,
        }
        server.mark_standby().await?;
        if self.permit_file().exists() {
            self.set_mode(&StandbyMode::Idle).await?;
            bail!("Patroni has not run pre_promote; reload its configuration");
        }
        let file: String = session.value("select pg_walfile_name(pg_current_wal_lsn())").await?;
        let chosen = u32::from_str_radix(file.get(..8).unwrap_or_default(), 16)?;
        ensure!(chosen == timeline, "PostgreSQL has chosen timeline {chosen}, not {timeline}");
        Ok(())
    }

    /// The stop also voids the permit of a cancelled promotion.
    async fn demote(&self, urgency: Urgency, deadline: Instant) -> Result<()> {
        let remaining = || deadline.saturating_duration_since(Instant::now());
        // A Patroni that has failed to detach the server may be unable to start it again, too.
        if urgency == Urgency::Emergency
            && timeout(remaining() / 4, self.is_still_attached()).await == Ok(true)
        {
            return Ok(());
        }
        if let Some(change) = self.limit_change.take()
            && urgency == Urgency::Planned
            && self.server().is_running().await?
        {
            self.server().demote(remaining()).await?;
            // After a failure, the old limits stay until the next move. `start` reveals the data.
            let time_limit = remaining() / 2;
            let _ = timeout(time_limit, self.log_lowered_limits(&change, time_limit)).await;
        }
        let server = self.server();
        server.demote(remaining()).await?;
        self.barrier.verify(&server).await
    }

    async fn synchronize(&self, standbys: &BTreeSet<StandbyName>) -> Result<()> {
        let session = self.session().await?;
        // A promotion and the removal of the last standby must succeed without the fallback.
        if standbys.is_empty() || session.query_bool("pg_is_in_recovery()").await? {
            return synchronous::synchronize(&self.server(), &session, standbys).await;
        }
        let names: String = session.value("show synchronous_standby_names").await?;
        if self.check_fallback().is_err() && names == synchronous::format_names(standbys) {
            let _ = self.reconcile_fallback().await;
            self.check_fallback()?;
        }
        synchronous::synchronize(&self.server(), &session, standbys).await?;
        let _ = self.reconcile_fallback().await; // `reconcile` reports a failure
        synchronous::synchronize_subscriptions(&self.server(), &session).await?;
        self.check_fallback()
    }

    async fn rewind(&self, source: &Peer, shared_offset: u64) -> Result<SavedData> {
        self.directory.ensure_can_hide()?;
        let remote = self.remote_server(&source.address)?;
        self.archive()?.save_backlog().await?;
        let saved = rejoin::rewind(&self.server(), &remote, &self.directory, shared_offset).await?;
        let _ = self.archive().and_then(|archive| archive.forget_backlog());
        self.start_rejoined(source).await;
        Ok(saved)
    }

    async fn seed(&self, source: &Peer) -> Result<SavedData> {
        self.directory.ensure_can_hide()?;
        let (server, remote) = (self.server(), self.remote_server(&source.address)?);
        let identity = remote.identify(&server).await?;
        let status: Value = self.rest_client(REQUEST_TIMEOUT)?.get_with_retries("/patroni").await?;
        // Patroni exits if the data directory does not match the identifier in etcd.
        let known_id = status["database_system_identifier"].as_str();
        ensure!(
            known_id.is_none_or(|known| known == identity.system_id),
            "this Patroni cluster has another database; stop Patroni, type patronictl remove, \
             move {} away, and start Patroni as a standby cluster",
            server.home.display()
        );
        // A damaged copy must not prevent its replacement, and the saved copy keeps its log.
        let _ = async { self.archive()?.save_backlog_before_seed(&identity).await }.await;
        let main_file = self.server_config_file(&server.home)?;
        let saved = rejoin::seed(&server, &remote, &self.directory, &main_file).await?;
        self.start_rejoined(source).await;
        Ok(saved)
    }
}
