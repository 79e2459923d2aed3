//! The data driver for Valkey and Redis.

#![warn(clippy::disallowed_methods)]

mod config_files;
mod replication;
mod scripts;
mod server_log;
mod session;
mod settings;
mod setup;
mod status;
#[cfg(test)]
mod tests;

use std::cell::Cell;
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::{AccessFlags, access};
use redis::Cmd;
use tierce_driver_api::tools::{blocking, is_same_file, run, wait_until, write_file};
use tierce_driver_api::{
    Context as _, DetachOutcome, Driver, HelperClient, NoticeQueue, Peer, Profile, Result,
    SavedData, StoreSpec, Urgency, async_trait, bail, ensure,
};
use tierce_ticket::data::{CopyRole, StoreHealth, StoreObservation, WarningKind};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::config_files::ConfigFiles;
use crate::scripts::SCRIPT_WARNING;
use crate::server_log::{DAMAGED_AOF_PROBLEM, OUTPUT_FILE};
use crate::session::{Session, command, is_busy, is_not_listening, is_running_script};
use crate::settings::{FOLLOW_NOBODY, Settings, restore_boot_rule, starts_as_standby};
pub use crate::setup::set_up;
use crate::status::{PrimaryRecord, ServerStatus, TimelineMarker, WriteRefusal, library_source};

/// With this, a standby that is promoted by hand refuses all writes.
const BLOCK_WRITES: &str = "CONFIG SET min-replicas-to-write 999 min-replicas-max-lag 10";
const KEEP_BACKLOG: &str = "CONFIG SET repl-backlog-ttl 0 repl-diskless-sync-delay 0";
const FORBID_EVICTION: &str = "CONFIG SET replica-ignore-maxmemory yes";
/// By default, a standby skips a command of its primary that fails, and still advances its offset.
const FORBID_SKIPPING: &str = "CONFIG SET propagation-error-behavior panic-on-replicas";

/// With the AOF, a server ignores its snapshot.
const PENDING_AOF_WARNING: &str =
    "its next start loses its data; run CONFIG SET appendonly yes before it";

fn detach_commands(status: &ServerStatus) -> Vec<Cmd> {
    let mut commands = Vec::new();
    if status.has_manual_failover {
        // The abort makes the server a primary again, and releases the writes that were waiting.
        commands.extend([command(BLOCK_WRITES, &[]), command("FAILOVER ABORT", &[])]);
    }
    commands.push(command(FOLLOW_NOBODY, &[]));
    commands.push(command(BLOCK_WRITES, &["replica-read-only", "yes", "masteruser", ""]));
    commands
}

fn demotion_commands(status: &ServerStatus) -> Vec<Cmd> {
    let kills = ["normal", "pubsub"].map(|kind| command("CLIENT KILL TYPE", &[kind]));
    detach_commands(status).into_iter().chain(kills).collect()
}

/// Takes the errors of `access` for the data directory and for `tierce/` in it. A promotion writes
/// only to the latter, and a server that never saves needs no more.
fn is_record_unwritable(errors: [Option<Errno>; 2]) -> bool {
    matches!(errors, [_, Some(Errno::EACCES)] | [Some(Errno::EACCES), Some(Errno::ENOENT)])
}

pub struct Valkey {
    spec: StoreSpec,
    settings: Settings,
    helper: HelperClient,
    session: Mutex<Option<Session>>,
    is_password_stale: Cell<bool>,
    forbidden_command: Cell<Option<&'static str>>,
    /// In bytes, as last seen at the primary, which may be this server.
    primary_max_memory: Cell<Option<u64>>,
    write_refusal: Cell<Option<WriteRefusal>>,
    /// The primary's count of full synchronizations at the first `follow` since the stream ended.
    initial_sync_count: Cell<Option<u64>>,
    /// The first of the consecutive polls that a script has refused.
    blocked_since: Cell<Option<Instant>>,
    notices: NoticeQueue,
}

impl Valkey {
    async fn password(&self) -> Result<String> {
        let text = self.helper.read_secret(&self.settings.password_file).await.unwrap_or_default();
        let password = text.lines().next().map(str::trim).filter(|line| !line.is_empty());
        password
            .map(str::to_owned)
            .context("params.password-file must name a file with the password, in a folder of root")
    }

    /// Reads the local server's status, and reconnects if it must. Commands on the returned session
    /// reach only the process that the status describes.
    async fn query_local(&self) -> Result<(Session, ServerStatus)> {
        // Waiting for this lock costs nothing, because the server answers in order anyway.
        let mut kept = self.session.lock().await;
        if let Some(session) = kept.clone() {
            match session.status().await {
                Ok(status) => return Ok((session, status)),
                Err(error) if is_running_script(&error) => return Err(error),
                Err(_) => *kept = None,
            }
        }
        let (address, config) = (self.settings.local_address(), &self.settings.config_file);
        let password = self.password().await?;
        let session = Session::connect(&address, Some(&password)).await.context(address.clone())?;
        let status = session.status().await?;
        ensure!(
            is_same_file(&status.config_file, config),
            "the server at {address} was not started with {}",
            config.display()
        );
        *kept = Some(session.clone());
        Ok((session, status))
    }

    /// Ends a manual `FAILOVER` of a former primary, because the callers need `REPLICAOF`.
    async fn query_standby(&self) -> Result<(Session, ServerStatus)> {
        let (session, mut status) = self.query_local().await?;
        if status.role == CopyRole::Standby && status.has_manual_failover {
            session.send(&detach_commands(&status)).await?;
            status = session.status().await?;
        }
        ensure!(status.role == CopyRole::Standby, "its state is {}", status.role);
        Ok((session, status))
    }

    async fn is_running(&self) -> Result<bool> {
        self.helper.is_running(&self.settings.directory).await
    }

    fn record_path(&self) -> PathBuf {
        self.settings.directory.join("tierce/primary")
    }

    async fn read_record(&self) -> Result<Option<PrimaryRecord>> {
        let path = self.record_path();
        blocking(move || match fs::read(&path) {
            Ok(bytes) => Ok(Some(PrimaryRecord::parse(&String::from_utf8_lossy(&bytes)))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).context(path.display().to_string()),
        })
        .await
    }

    /// Appends, because a write that a slow disk delays must not replace a newer record.
    async fn append_final_offset(&self, offset: u64) -> Result<()> {
        let path = self.record_path();
        let open = move || fs::File::options().append(true).open(path);
        blocking(move || Ok(writeln!(open()?, "{offset}")?)).await
    }

    async fn record_final_offset(&self, session: &Session) -> Result<()> {
        let status = session.status().await?;
        self.primary_max_memory.set(Some(status.max_memory));
        if self.read_record().await?.is_some_and(|record| record.describes(&status)) {
            self.append_final_offset(status.offset).await?;
        }
        Ok(())
    }

    async fn read_config(&self) -> Result<String> {
        let path = self.settings.config_file.clone();
        blocking(move || fs::read_to_string(&path).context(path.display().to_string())).await
    }

    /// Such a server accepts no writes, and the driver has never changed it. So it counts as
    /// stopped, and `start` replaces it.
    async fn has_started_without_config(&self) -> bool {
        let query = async {
            let (address, password) = (self.settings.local_address(), self.password().await?);
            let session = Session::connect(&address, Some(&password)).await?;
            session.is_detached_without_config(&self.settings.config_file).await
        };
        query.await.unwrap_or(false)
    }

    /// Returns a warning, if there is one.
    async fn check_files(&self, lacks_aof: bool) -> Result<Option<String>> {
        self.password().await?;
        let (config, file) = (self.read_config().await?, self.settings.config_file.display());
        ensure!(
            starts_as_standby(&config),
            "a restart can make it a primary; add this line to {file}: {FOLLOW_NOBODY}"
        );
        let files = ConfigFiles::read(&self.settings).await?;
        files.ensure_no_renamed_command()?;
        let aof_warning = (lacks_aof && files.enables_aof).then(|| PENDING_AOF_WARNING.to_owned());
        Ok(aof_warning.or(files.disabled_line_warning()))
    }

    async fn reconcile_unit(&self) {
        let is_config_safe = self.read_config().await.is_ok_and(|text| starts_as_standby(&text));
        self.helper.reconcile_unit(is_config_safe).await;
    }

    async fn repair_config_file(&self) -> Result<()> {
        let config = self.read_config().await?;
        if !starts_as_standby(&config) {
            let path = self.settings.config_file.canonicalize()?;
            write_file(&path, restore_boot_rule(&config)).await?;
        }
        Ok(())
    }

    async fn observe_running(&self, status: &ServerStatus) -> Result<StoreObservation> {
        // The storage probe ignores permissions, because they are no reason to kill a server.
        let folders = [self.settings.directory.clone(), self.settings.directory.join("tierce")];
        let check = move || Ok(folders.map(|folder| access(&folder, AccessFlags::W_OK).err()));
        let errors = blocking(check).await?;
        let is_denied = errors.contains(&Some(Errno::EACCES));
        let record = self.read_record().await?;
        let mut observation = status.to_observation(record.as_ref());
        let stale_password =
            "the server refuses a new login; update the password-file, or enable the user default";
        let obstacle = status
            .find_obstacle(self.primary_max_memory.get().filter(|_| !is_denied))
            .or(is_denied.then_some("its data directory, or tierce/ in it, is not writable"))
            .or(self.is_password_stale.get().then_some(stale_password));
        observation.warnings.extend(obstacle.map(|text| (WarningKind::Promotion, text.to_owned())));
        if status.role == CopyRole::Primary && status.requires_replicas && !status.is_write_blocked
        {
            let text =
                "it refuses writes while standbys are missing; set min-replicas-to-write to 0";
            observation.warnings.insert(WarningKind::Other, text.to_owned());
        }
        if let Some(words) = self.forbidden_command.get() {
            let text = format!("a move may fail; allow the user default to run {words}");
            observation.warnings.insert(WarningKind::Other, text);
        }

        if status.is_streaming || status.upstream.is_none() {
            self.initial_sync_count.set(None);
        }
        let refusal = WriteRefusal::track(self.write_refusal.get(), status);
        self.write_refusal.set(refusal);
        // A demoted primary must be able to resume, because it may have the only complete copy.
        let is_unfit_standby = status.role == CopyRole::Standby
            && (is_record_unwritable(errors) || status.has_blocking_save_error)
            && record.is_none_or(|record| !record.describes(status));
        if is_unfit_standby
            || refusal
                .is_some_and(|refusal| refusal.needs_handover(status, self.spec.stuck_timeout))
        {
            observation.health = StoreHealth::Stuck;
        }
        Ok(observation)
    }

    /// Fetches a snapshot as a replica would, which the client library cannot do.
    async fn download(&self, option: &str, target: &Path) -> Result<()> {
        let mut cli = Command::new(self.settings.program("cli"));
        cli.env("REDISCLI_AUTH", self.password().await?);
        run(cli.args(["-p", &self.settings.port.to_string(), option]).arg(target)).await.map(drop)
    }
}

#[async_trait(?Send)]
impl Driver for Valkey {
    fn profile(spec: &StoreSpec) -> Result<Profile> {
        let settings = Settings::parse(&spec.driver, &spec.params)?;
        Ok(Profile {
            unit: settings.service_unit(),
            user: settings.user,
            directory: settings.directory,
            process_names: &["redis-server", "valkey-server"],
            directory_option: "--dir ",
            secret_files: vec![settings.password_file],
            ..Profile::default()
        })
    }

    fn new(spec: StoreSpec, helper: HelperClient) -> Result<Self> {
        let settings = Settings::parse(&spec.driver, &spec.params)?;
        Ok(Self {
            spec,
            settings,
            helper,
            session: Mutex::default(),
            is_password_stale: Cell::new(false),
            forbidden_command: Cell::new(None),
            primary_max_memory: Cell::new(None),
            write_refusal: Cell::new(None),
            initial_sync_count: Cell::new(None),
            blocked_since: Cell::new(None),
            notices: NoticeQueue::default(),
        })
    }

    async fn observe(&self) -> Result<StoreObservation> {
        let mut observation = StoreObservation::default();
        let blocked_since = self.blocked_since.take().unwrap_or_else(Instant::now);
        match self.query_local().await {
            Ok((session, status)) => {
                // After a failure, the position stays unknown until a later observation.
                let _ = self.record_clean_shutdown(&session, &status).await;
                observation = self.observe_running(&status).await?;
                // The server suspends its AOF while it loads data.
                let is_loading = status.role == CopyRole::Starting || status.is_receiving_snapshot;
                match self.check_files(!status.has_aof && !is_loading).await {
                    Ok(Some(warning)) => {
                        observation.warnings.insert(WarningKind::Other, warning);
                    }
                    Ok(None) => {}
                    Err(error) => observation.problem = Some(format!("{error:#}")),
                }
            }
            Err(error) if is_running_script(&error) => {
                self.blocked_since.set(Some(blocked_since));
                let _ = self.kill_script_at_standby(blocked_since).await; // the warning stays
                observation.health = StoreHealth::Busy;
                observation.warnings.insert(WarningKind::Other, SCRIPT_WARNING.to_owned());
            }
            Err(error) if is_busy(&error) => observation.health = StoreHealth::Busy,
            Err(error) if is_not_listening(&error) && !self.is_running().await? => {
                let directory = &self.settings.directory;
                ensure!(
                    directory.is_dir(),
                    "{} does not exist; for a new standby, create it empty",
                    directory.display()
                );
                observation.role = CopyRole::Stopped;
            }
            Err(_) if self.has_started_without_config().await => {
                observation.role = CopyRole::Stopped;
            }
            Err(error) => return Err(error),
        }
        if matches!(observation.role, CopyRole::Stopped | CopyRole::Starting)
            && self.has_damaged_aof().await
        {
            observation.needs_seed = true;
            observation.problem = Some(DAMAGED_AOF_PROBLEM.to_owned());
        }
        Ok(observation)
    }

    fn take_notices(&self) -> Vec<String> {
        self.notices.take()
    }

    async fn check(&self) -> Result<Vec<String>> {
        let mut errors = Vec::from_iter(self.check_files(false).await.err());
        let addresses = self.spec.addresses.values();
        errors.extend(addresses.filter_map(|address| replication::split_address(address).err()));
        let mut problems: Vec<_> = errors.iter().map(|error| format!("{error:#}")).collect();
        match self.query_local().await {
            Ok((_, status)) => problems.extend(status.unsupported_reason.map(str::to_owned)),
            Err(error) if is_not_listening(&error) || is_busy(&error) => {}
            Err(error) => problems.push(format!("{error:#}")),
        }
        problems.dedup();
        Ok(problems)
    }

    /// Leaves `replica-read-only` alone, because it is the only trace of writes on a standby.
    async fn reconcile(&self) -> Result<()> {
        let (session, status) = self.query_local().await?;
        // The kept session outlives a change of the password.
        if let Ok(password) = self.password().await {
            self.is_password_stale.set(session.rejects_password(&password).await);
        }
        let role_change_commands = ["CLIENT KILL TYPE normal", "CLIENT UNPAUSE"];
        if let Ok(words) = session.find_forbidden_command(&role_change_commands).await {
            self.forbidden_command.set(words);
        }
        if status.evicts_as_standby {
            session.send(&[command(FORBID_EVICTION, &[])]).await?;
        }
        if status.skips_failed_commands {
            session.send(&[command(FORBID_SKIPPING, &[])]).await?;
        }
        if !status.keeps_backlog {
            session.send(&[command(KEEP_BACKLOG, &[])]).await?;
        }
        if status.role != CopyRole::Primary && !status.is_write_blocked {
            session.send(&[command(BLOCK_WRITES, &[])]).await?;
        }
        self.refresh_primary_max_memory(&status).await;
        let _ = self.save_primary_max_memory().await; // `observe` reports faults of the storage
        let repair = self.repair_config_file().await;
        self.reconcile_unit().await;
        repair
    }

    async fn reconcile_paused(&self) -> Result<()> {
        self.reconcile_unit().await;
        Ok(())
    }

    async fn start(&self) -> Result<()> {
        let is_running = self.is_running().await?;
        if is_running && !self.has_started_without_config().await {
            return Ok(());
        }
        let mut files = ConfigFiles::read(&self.settings).await?;
        // A failure must not prevent a first start, or a seed would take the data for damaged.
        let repair = files.disable_renames().await;
        if is_running {
            repair?;
            // A line that the driver cannot find must not cause one restart after another.
            ensure!(
                files.disabled_line_warning().is_some(),
                "it runs without CONFIG; remove its rename-command, and restart the server"
            );
            self.helper.signal_server(&self.settings.directory, Signal::SIGTERM).await?;
            wait_until(Duration::MAX, async || Ok(!self.is_running().await?)).await?;
        }
        let mut server = Command::new(self.settings.program("server"));
        // Without cgroups, the guard spares a demoted server only if it has this variable.
        server.args(self.settings.server_arguments("no")).env("TIERCE_IN_MEMORY", "1");
        let log = self.settings.directory.join(OUTPUT_FILE);
        self.reconcile_unit().await;
        self.helper.start_server(server, &log).await?;
        let answers = async || Ok(self.query_local().await.is_ok());
        if !wait_until(Duration::from_secs(3), answers).await? {
            ensure!(
                self.is_running().await?,
                "it does not start; see its log, its journal or {}",
                log.display()
            );
            self.query_local().await?;
        }
        Ok(())
    }

    async fn restart(&self) -> Result<()> {
        self.restart_standby().await
    }

    async fn follow(&self, upstream: &Peer) -> Result<()> {
        self.start_following(upstream).await
    }

    /// A replica applies each command as it arrives, so there is nothing to wait for.
    async fn detach(&self) -> Result<DetachOutcome> {
        let (session, status) = self.query_local().await?;
        ensure!(status.role != CopyRole::Primary, "it is a primary");
        let result = session.send(&detach_commands(&status)).await;
        if status.role == CopyRole::Starting
            && self.read_record().await?.is_some_and(|record| record.has_lost_history(&status))
        {
            return Ok(DetachOutcome::HistoryLost);
        }
        result.map(|()| DetachOutcome::Detached)
    }

    /// The server does not know the names of its replicas, so this waits for all of them.
    async fn prepare(&self, deadline: Instant) -> Result<()> {
        const MAX_LAG_BYTES: u64 = 1 << 20;
        let has_caught_up = async || Ok(self.query_local().await?.1.max_lag_bytes <= MAX_LAG_BYTES);
        wait_until(deadline - Instant::now(), has_caught_up).await.map(drop)
    }

    async fn promote(&self, timeline: u32) -> Result<()> {
        let (session, status) = self.query_standby().await?;
        let (system_id, fork) = status.locate(self.read_record().await?.as_ref());
        let directory = self.settings.directory.clone();
        blocking(move || {
            fs::create_dir_all(directory.join("tierce"))?;
            Ok(tierce_sys::fs::sync_dir(&directory)?)
        })
        .await?;
        let record = format!("{} {system_id} {timeline} {}\n", status.run_id, status.pid);
        write_file(&self.record_path(), record).await?;
        let primary_limit = self.primary_max_memory.get().or(self.load_primary_max_memory().await);
        let max_memory = status.max_memory_for_promotion(primary_limit);
        let set_limit = command("CONFIG SET maxmemory", &[&max_memory.to_string()]);
        let preparation = [
            // A primary evicts before it runs its first command.
            set_limit.clone(),
            command(KEEP_BACKLOG, &[]),
            command(BLOCK_WRITES, &["replica-read-only", "yes"]),
            command("ACL DELUSER", &[&format!("tierce-{}", self.spec.local_copy)]),
        ];
        session.send(&preparation).await?;
        session.unpause().await;
        if !status.has_backlog {
            // A server that has had no primary since its start creates it for its first replica.
            session.send(&[command("REPLICAOF NO ONE", &[])]).await?;
            let download = self.download("--functions-rdb", Path::new("-")).await;
            download.context("it does not create a replication backlog")?;
        }
        let library = library_source(&TimelineMarker { system_id, timeline, fork }.encode());
        let stops_writes = if status.stops_writes_on_save_error { "yes" } else { "no" };
        let load = command("FUNCTION LOAD REPLACE", &[&library]);
        // A server with full memory or a failed snapshot would refuse the function.
        let mut promotion = vec![
            command("REPLICAOF NO ONE", &[]),
            command("CONFIG SET min-replicas-to-write 0 maxmemory 0", &[]),
            command("CONFIG SET stop-writes-on-bgsave-error no", &[]),
        ];
        if matches!(session.find_forbidden_command(&["MULTI", "EXEC"]).await, Ok(None)) {
            // The stream begins with a `SELECT`, and a standby that stops after it looks diverged.
            // A transaction includes it, but only one with several writes is replicated as such.
            promotion.extend([command("MULTI", &[]), load.clone(), load, command("EXEC", &[])]);
        } else {
            promotion.push(load);
        }
        promotion.push(command("CONFIG SET stop-writes-on-bgsave-error", &[stops_writes]));
        promotion.push(set_limit);
        session.send(&promotion).await
    }

    /// The server becomes a replica, and keeps its data in memory. Its standbys stay connected, so
    /// they receive the rest of the stream.
    async fn demote(&self, _urgency: Urgency, deadline: Instant) -> Result<()> {
        const RETRY_INTERVAL: Duration = Duration::from_millis(10);
        let mut eviction_count = 4_usize;
        let session = loop {
            let error = match self.query_local().await {
                Ok((_, status))
                    if status.role != CopyRole::Primary && !status.has_manual_failover =>
                {
                    return Ok(());
                }
                Ok((session, status)) => match session.send(&demotion_commands(&status)).await {
                    Ok(()) => break session,
                    Err(error) => error,
                },
                Err(_) if !self.is_running().await? => return Ok(()),
                Err(error) => error,
            };
            let may_recover = is_busy(&error) || is_not_listening(&error);
            if !may_recover || Instant::now() + 2 * RETRY_INTERVAL > deadline {
                bail!(error);
            }
            if let Some(session) = &*self.session.lock().await {
                session.kill_script().await;
            }
            sleep(RETRY_INTERVAL).await;
            if is_busy(&error) && !is_running_script(&error) {
                // The server reserves no connection, and the demotion ends its clients anyway. A
                // pool may take the free places first. Ending all at once would hit the standbys.
                let _ = self.helper.disconnect_clients(eviction_count).await;
                eviction_count = eviction_count.saturating_mul(2);
            }
        };
        // If this fails, the copy is on timeline 0 after its next start.
        let limit = (deadline - Instant::now()).min(Duration::from_secs(1)) / 4;
        let _ = timeout(limit, self.record_final_offset(&session)).await;
        Ok(())
    }

    /// The store has no log to undo.
    async fn rewind(&self, source: &Peer, _shared_offset: u64) -> Result<SavedData> {
        self.seed(source).await
    }

    async fn seed(&self, source: &Peer) -> Result<SavedData> {
        Ok(SavedData::after_seed(self.replace_copy(source).await?))
    }

    async fn snapshot(&self, target: &Path) -> Result<Vec<PathBuf>> {
        let (session, _) = self.query_local().await?;
        let copy = target.join(self.settings.directory.strip_prefix("/")?);
        fs::DirBuilder::new().recursive(true).mode(0o750).create(&copy)?;
        let snapshot = copy.join(session.parameter("dbfilename").await?);
        self.download("--rdb", &snapshot).await?;
        // With `appendonly`, the server ignores a snapshot, but accepts it as an AOF of one file.
        fs::hard_link(snapshot, copy.join(session.parameter("appendfilename").await?))?;
        Ok(vec![self.settings.directory.clone()])
    }
}
