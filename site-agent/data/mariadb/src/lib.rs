//! The data driver for MariaDB.

#![warn(clippy::disallowed_methods)]

mod applier;
mod closed_log;
mod definition_scan;
mod engine_scan;
mod filters;
mod foreign;
mod init_file;
mod primary;
mod privileges;
mod read_only_admins;
mod rejoin;
mod rollback;
mod seed_locks;
mod session;
mod settings;
mod setup;
mod stall;
mod standby;
mod status;
mod system_tables;
#[cfg(test)]
mod tests;
mod tools;
mod verify;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_driver_api::background_scan::{BackgroundScan, ScanSchedule};
use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{blocking, is_same_file, run, sibling, wait_until, write_file};
use tierce_driver_api::{
    Context as _, DetachOutcome, Driver, Error, HelperClient, NoticeQueue, Peer, Profile, Result,
    SavedData, ServiceUnit, StandbyStart, StoreSpec, Urgency, anyhow, async_trait, bail, ensure,
};
use tierce_ticket::data::{CopyRole, StandbyName, StoreHealth, StoreObservation, WarningKind};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::closed_log::{CLOSED_LOG_PROBLEM, ClosedLogProbe};
use crate::foreign::DomainCheck;
use crate::init_file::INIT_FILE;
use crate::read_only_admins::RootAccess;
use crate::session::{
    AWAITS_STANDBY, DUMP_PROBLEMS, Session, is_access_denied, is_busy, is_not_listening,
};
use crate::settings::{Options, STANDBY_OPTIONS, Settings, path_option, split_address};
pub use crate::setup::set_up;
use crate::status::{CopyRowCache, FILTER_PROBLEM, LogRecord, ServerStatus};

/// Lists the process ids of the server that was promoted last.
const PROMOTED_FILE: &str = "tierce.promoted";
const LOG_RECORD_FILE: &str = "tierce.binlog";
const ROW_CACHE_FILE: &str = "tierce.row";

/// The whole check has 10 s, and many tables must not hide its other results.
const DEFINITION_CHECK_LIMIT: Duration = Duration::from_secs(3);
const PRIVILEGE_CHECK_LIMIT: Duration = Duration::from_secs(1);

/// The timeout outlasts the limit of the query. The long pause after it bounds the number of
/// sessions that a lock blocks beyond the timeout.
const ENGINE_SCAN: ScanSchedule = ScanSchedule {
    timeout: Duration::from_secs(70),
    pause_factor: 12,
    min_pause: Duration::from_mins(1),
    max_pause: Duration::MAX,
};
const PRIVILEGE_SCAN: ScanSchedule =
    ScanSchedule { min_pause: Duration::from_secs(5), ..ENGINE_SCAN };

/// Runs `scan` once, in a new session.
async fn run_scan(
    settings: Settings,
    scan: impl AsyncFnOnce(&mut Session) -> Result<Option<String>>,
) -> Result<Option<String>> {
    let mut session = Box::pin(Session::connect(&settings.socket, &settings.user)).await?;
    let warning = Box::pin(scan(&mut session)).await?;
    session.close().await;
    Ok(warning)
}

#[derive(Default)]
struct CachedOptions {
    file_times: Option<Vec<(i64, i64)>>,
    options: Options,
}

/// What the sessions with one server process share. Each process creates the socket anew.
#[derive(Default)]
struct ServerProcess {
    socket_time: (i64, i64),
    row_cache: Rc<RefCell<CopyRowCache>>,
    /// The text of `ROW_CACHE_FILE`, once it has been read.
    saved_row: Option<String>,
    /// The ledger may count on semi-sync, so only the driver may switch it off.
    requires_semi_sync: bool,
    engine_scan: BackgroundScan,
    privilege_scan: BackgroundScan,
    seed_monitor: BackgroundScan,
    closed_log: ClosedLogProbe,
    revocation_error: Option<String>,
    /// How many repairs in a row have found a session that waits for a backup's lock.
    backup_wait_count: u8,
    has_large_transaction: bool,
}

pub struct Mariadb {
    spec: StoreSpec,
    settings: Settings,
    helper: HelperClient,
    /// One for `observe` and one for actions, so that both work on a full server.
    idle_sessions: RefCell<Vec<Session>>,
    cached_options: RefCell<CachedOptions>,
    process: RefCell<ServerProcess>,
    seed_account: RefCell<Option<seed_locks::SeedAccount>>,
    domain_check: Mutex<Option<DomainCheck>>,
    /// Kept, so that a later stop of the primary does not make this standby count as diverged.
    gtid_lost_by_primary: Cell<Option<status::Gtid>>,
    is_filter_marker_pending: Rc<Cell<bool>>,
    /// Held until an applier's start is checked, because a failed session loses its user lock.
    applier_start: Arc<Mutex<()>>,
    notices: NoticeQueue,
}

impl Mariadb {
    async fn take_session(&self) -> Result<Session> {
        let pop = || self.idle_sessions.borrow_mut().pop();
        while let Some(mut session) = pop() {
            // An older session may lack privileges that the account has regained.
            let restored_at = self.process.borrow().privilege_scan.state().cleared_at;
            let is_stale = restored_at.is_some_and(|time| session.opened_at < time);
            if !is_stale && session.is_alive().await {
                return Ok(session);
            }
        }
        let Settings { socket, user, directory, .. } = &self.settings;
        let name = socket.display().to_string();
        let mut session = Session::connect(socket, user).await.context(name.clone())?;
        let socket_time = socket.metadata().map(|file| (file.mtime(), file.mtime_nsec()))?;
        let answer = session.run(&["select @@datadir directory"]).await?;
        ensure!(
            is_same_file(Path::new(answer.text("directory")), directory),
            "the server at {name} has another data directory"
        );
        if self.process.borrow().socket_time != socket_time {
            self.process.replace(ServerProcess { socket_time, ..ServerProcess::default() });
        }
        session.row_cache = Rc::clone(&self.process.borrow().row_cache);
        let peers = self.spec.addresses.iter().filter(|(copy, _)| **copy != self.spec.local_copy);
        session.peers = peers.map(|(copy, address)| (copy.to_string(), address.clone())).collect();
        Ok(session)
    }

    /// Closes the session if `work` fails or is cancelled, because it may still hold a lock.
    async fn with_session<T>(
        &self,
        work: impl AsyncFnOnce(&mut Session) -> Result<T>,
    ) -> Result<T> {
        let mut session = self.take_session().await?;
        let result = work(&mut session).await?;
        let mut idle = self.idle_sessions.borrow_mut();
        idle.push(session);
        idle.truncate(2);
        Ok(result)
    }

    /// The server or the driver may have restarted between the load of a dump and the repair.
    async fn restore_row_cache(&self) {
        if self.process.borrow().saved_row.is_some() {
            return;
        }
        let path = self.settings.directory.join(ROW_CACHE_FILE);
        let text = blocking(move || Ok(fs::read_to_string(path)?)).await.unwrap_or_default();
        let mut process = self.process.borrow_mut();
        process.row_cache.borrow_mut().restore(&text);
        process.saved_row = Some(text);
    }

    /// Also saves a mere change of the position, or an earlier dump could excuse a later rollback.
    async fn save_row_cache(&self) -> Result<()> {
        let text = self.process.borrow().row_cache.borrow().encode();
        let has_changed = self.process.borrow().saved_row.as_ref().is_some_and(|old| *old != text);
        if has_changed {
            write_file(&self.settings.directory.join(ROW_CACHE_FILE), text.clone()).await?;
            if let Some(saved_row) = &mut self.process.borrow_mut().saved_row {
                *saved_row = text;
            }
        }
        Ok(())
    }

    /// Reads the record first, so that it is never newer than the log that it is compared with.
    async fn read_status(&self, session: &mut Session) -> Result<ServerStatus> {
        let path = self.settings.directory.join(LOG_RECORD_FILE);
        let log_record = blocking(move || match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => LogRecord::parse(&text?).map(Some).context("the file is damaged"),
        });
        let log_record = log_record.await.context(LOG_RECORD_FILE)?;
        self.restore_row_cache().await;
        let mut status = session.status().await?;
        status.was_filtered = self.update_filter_marker(&status).await?;
        let first_log = sibling(&status.log_basename, "000001");
        let log_created_at = blocking(move || {
            let mut time = [0; 4];
            let read = fs::File::open(first_log).and_then(|log| log.read_exact_at(&mut time, 4));
            Ok(read.ok().map(|()| u32::from_le_bytes(time)))
        });
        (status.log_record, status.log_created_at) = (log_record, log_created_at.await?);
        // The disk may have closed the log, and the poll must report that all the same.
        let _ = Box::pin(self.record_log_hole(&mut status)).await;
        Ok(status)
    }

    async fn is_running(&self) -> Result<bool> {
        self.helper.is_running(&self.settings.directory).await
    }

    async fn refresh_options(&self) -> Result<()> {
        let file_times = Some(self.settings.option_file_times());
        if self.cached_options.borrow().file_times != file_times {
            let options = self.settings.read_options().await?;
            self.cached_options.replace(CachedOptions { file_times, options });
        }
        Ok(())
    }

    /// Makes sure that the next start yields a standby, whoever starts the server.
    async fn reconcile_next_start(&self) -> Result<()> {
        let is_config_safe = self.refresh_options().await.is_ok()
            && self.cached_options.borrow().options.starts_as_standby();
        let written = self.write_init_file().await;
        self.helper.reconcile_unit(is_config_safe).await;
        written
    }

    async fn find_problem(&self, session: &mut Session) -> Result<Option<String>> {
        if let Err(error) = self.refresh_options().await {
            return Ok(Some(format!("its option files are invalid: {error:#}")));
        }
        if let Some(problem) = self.cached_options.borrow().options.boot_problem() {
            return Ok(Some(problem.to_owned()));
        }
        if let Some(problem) = self.cached_options.borrow().options.filter_problem() {
            return Ok(Some(problem));
        }
        session.find_problem(self.spec.local_copy.as_str(), &self.settings.user).await
    }

    async fn observe_server(&self, session: &mut Session) -> Result<StoreObservation> {
        let scan = run_scan(self.settings.clone(), privileges::read_warning);
        self.process.borrow().privilege_scan.start_if_due(PRIVILEGE_SCAN, scan);
        self.process.borrow().closed_log.start_if_due(&self.settings);
        let mut status = self.read_status(session).await?;
        // This cannot wait for `reconcile`. After a failure, the poll still drops the standby.
        let _ = self.restore_semi_sync(session, &status).await;
        if !status.is_read_only {
            // Clients wait meanwhile. The next poll repeats a failed attempt.
            let _ = Box::pin(self.end_blocking_seeds(session)).await;
        }
        if let Some(id) = status.semi_sync.overdue_query_id {
            // The age is that of the statement, which may only just have begun its commit.
            sleep(Duration::from_millis(200)).await;
            let still_waits = format!("query_id = {id} and {AWAITS_STANDBY}");
            if session.find_sessions(&still_waits).await?.is_empty() {
                status.semi_sync.overdue_query_id = None;
            }
        }
        let mut observation = status.to_observation(&self.spec.other_copies().collect::<Vec<_>>());
        engine_scan::annotate(&self.process.borrow().engine_scan.state(), &mut observation);
        let blocker = status.ensure_no_errant_connection().err();
        system_tables::annotate(&self.settings, status.version, &mut observation).await?;
        // It is only a warning, because the open sessions may still be able to take over.
        let missing = self.process.borrow().privilege_scan.state().warning.clone();
        observation.warnings.extend(missing.map(|text| (WarningKind::Promotion, text)));
        if let Some(error) = blocker {
            observation.warnings.insert(WarningKind::Promotion, error.to_string());
        } else if let Some(connection) = status.foreign_connections.first() {
            let warning = connection.warning(status.is_read_only);
            observation.warnings.entry(WarningKind::Other).or_insert(warning);
        }
        if self.process.borrow().backup_wait_count > 1 && !status.is_read_only {
            let text = "clients wait for the lock of a backup; end it if it hangs";
            observation.warnings.insert(WarningKind::Other, text.to_owned());
        }
        let had_large_transaction = self.process.borrow().has_large_transaction;
        if had_large_transaction
            && !status.is_read_only
            && self.refresh_large_transaction(session).await.unwrap_or(true)
        {
            let text = rollback::LARGE_TRANSACTION_WARNING.to_owned();
            observation.warnings.insert(WarningKind::Demotion, text);
        }
        if let Some(text) = self.process.borrow().revocation_error.clone() {
            observation.warnings.entry(WarningKind::Other).or_insert(text);
        }
        if let Some(text) = self.process.borrow().closed_log.failure() {
            observation.warnings.entry(WarningKind::Other).or_insert(text);
        }
        if observation.problem.is_none() {
            observation.problem = self.find_problem(session).await?;
        }
        Ok(observation)
    }

    async fn reconcile_root(&self, session: &mut Session, is_paused: bool) -> Result<()> {
        let is_standby = session.run(&["select @@read_only + 0 is_on"]).await?.flag("is_on")?;
        // Only root can repair the driver's account. Where its procedures could write then, that
        // takes an operator's pause.
        let must_repair = self.has_damaged_account()
            && (is_paused || !read_only_admins::has_root_procedure(session).await?);
        let access =
            if is_standby && !must_repair { RootAccess::Restricted } else { RootAccess::Full };
        read_only_admins::set_root_access(session, access).await
    }

    /// An open session still has its old privileges.
    fn has_damaged_account(&self) -> bool {
        let process = self.process.borrow();
        let scan = process.privilege_scan.state();
        scan.warning.is_some() || scan.repeated_error.as_ref().is_some_and(is_access_denied)
    }

    /// For a change of role. `reconcile` repeats this, and reports a failure.
    async fn set_root_access(&self, session: &mut Session, access: RootAccess) {
        let _ = Box::pin(read_only_admins::set_root_access(session, access)).await;
    }

    async fn leave_source(&self) -> Result<()> {
        self.with_session(async |session| {
            self.with_stall_monitor(async |m| self.stop_following(session, Some(m)).await).await
        })
        .await
    }

    async fn stop_server(&self, signal: Signal) -> Result<()> {
        self.helper.signal_server(&self.settings.directory, signal).await?;
        let has_stopped = async || Ok(!self.is_running().await?);
        ensure!(wait_until(Duration::from_mins(10), has_stopped).await?, "MariaDB does not stop");
        Ok(())
    }

    fn log_length(&self) -> u64 {
        self.settings.log.metadata().map_or(0, |log| log.len())
    }

    /// Quotes the last error that the server has logged after byte `log_start`.
    fn start_error(&self, log_start: u64) -> Error {
        let mut tail = vec![0; 1 << 16];
        let log = fs::File::open(&self.settings.log);
        let length = log.and_then(|log| log.read_at(&mut tail, log_start)).unwrap_or(0);
        let tail = String::from_utf8_lossy(&tail[..length]);
        let mut errors = tail.lines().filter_map(|line| Some(line.split_once("[ERROR] ")?.1));
        match errors.rfind(|error| *error != "Aborting") {
            Some(error) => anyhow!("MariaDB does not start: {error}"),
            None => anyhow!(
                "MariaDB does not start; see its journal or {}",
                self.settings.log.display()
            ),
        }
    }
}

#[async_trait(?Send)]
impl Driver for Mariadb {
    fn profile(spec: &StoreSpec) -> Result<Profile> {
        let settings = Settings::parse(&spec.params)?;
        let standby_start = Some(StandbyStart::Variable {
            name: "MYSQLD_OPTS",
            options: format!("{STANDBY_OPTIONS} --init-file={INIT_FILE}"),
            required_file: settings.directory.join(INIT_FILE),
        });
        let socket_folder = settings.socket.parent().map(Path::to_owned);
        Ok(Profile {
            user: settings.user,
            directory: settings.directory,
            process_names: &["mariadbd", "mysqld"],
            directory_option: "--datadir=",
            secret_files: vec![settings.credentials],
            creatable_paths: socket_folder.into_iter().chain([settings.log]).collect(),
            unit: settings.unit.map(|name| ServiceUnit {
                name,
                overrides: Vec::new(),
                standby_start,
            }),
            ..Profile::default()
        })
    }

    fn new(spec: StoreSpec, helper: HelperClient) -> Result<Self> {
        Ok(Self {
            settings: Settings::parse(&spec.params)?,
            spec,
            helper,
            idle_sessions: RefCell::default(),
            cached_options: RefCell::default(),
            process: RefCell::default(),
            seed_account: RefCell::default(),
            domain_check: Mutex::default(),
            gtid_lost_by_primary: Cell::default(),
            is_filter_marker_pending: Rc::default(),
            applier_start: Arc::default(),
            notices: NoticeQueue::default(),
        })
    }

    async fn observe(&self) -> Result<StoreObservation> {
        let error = match self.with_session(async |s| self.observe_server(s).await).await {
            Ok(observation) => return Ok(observation),
            Err(error) => error,
        };
        let (mut observation, directory) = (StoreObservation::default(), &self.settings.directory);
        if is_busy(&error) {
            observation.health = StoreHealth::Busy;
        } else if !self.is_running().await? {
            let mut entries = fs::read_dir(directory).with_context(|| {
                format!("cannot read {}; for a new standby, create it empty", directory.display())
            })?;
            observation.role = entries.next().map_or(CopyRole::Empty, |_| CopyRole::Stopped);
        } else if is_not_listening(&error) && self.was_promoted().await? == Some(false) {
            observation.role = CopyRole::Starting;
        } else {
            return Err(error);
        }
        Ok(observation)
    }

    fn take_notices(&self) -> Vec<String> {
        self.notices.take()
    }

    async fn check(&self) -> Result<Vec<String>> {
        let options = self.settings.read_options().await?;
        let mut problems = BTreeSet::from_iter(options.boot_problem().map(str::to_owned));
        problems.extend(options.filter_problem());
        let scan = Box::pin(run_scan(self.settings.clone(), privileges::read_warning));
        if let Ok(Ok(warning)) = tokio::time::timeout(PRIVILEGE_CHECK_LIMIT, scan).await {
            problems.extend(warning);
        }
        let server = self.with_session(async |session| {
            problems.extend(self.find_problem(session).await?);
            problems.extend(session.run(&[DUMP_PROBLEMS]).await?.all("problem").to_vec());
            let status = session.status().await?;
            ensure!(!status.has_filter, FILTER_PROBLEM);
            status.ensure_unfiltered()?;
            Box::pin(session.check_definitions(DEFINITION_CHECK_LIMIT)).await
        });
        let errors = [
            server.await.err().filter(|error| !is_not_listening(error) && !is_busy(error)),
            self.settings.check_layout(&options).err(),
            self.read_login().await.err(),
            self.spec.addresses.values().find_map(|address| split_address(address).err()),
        ];
        problems.extend(errors.iter().flatten().map(|error| format!("{error:#}")));
        Ok(problems.into_iter().collect())
    }

    async fn reconcile(&self) -> Result<()> {
        const RESTORE_DURABILITY: &str = "begin not atomic
            if @@sync_binlog <> 1 then set global sync_binlog = 1; end if;
            if @@sync_relay_log <> 1 then set global sync_relay_log = 1; end if;
            if not @@gtid_strict_mode then set global gtid_strict_mode = 1; end if;
            if @@global.binlog_format <> 'ROW' then set global binlog_format = 'ROW'; end if;
            if @@innodb_flush_log_at_trx_commit in (0, 2)
                then set global innodb_flush_log_at_trx_commit = 1; end if;
            end";
        let next_start = self.reconcile_next_start().await;
        let _ = Box::pin(self.refresh_seed_account()).await; // `follow` reports bad credentials
        self.with_session(async |session| {
            // Opens the second session while there is room. A full server is reported as busy.
            let _ = self.with_session(async |_| Ok(())).await;
            // This comes first, because the rest fails if the driver has lost privileges.
            let root = Box::pin(self.reconcile_root(session, false)).await;
            session.run(&[RESTORE_DURABILITY]).await?;
            let status = self.read_status(session).await?;
            let is_blocked =
                !status.is_read_only && primary::has_backup_wait(session).await.unwrap_or(false);
            let count = self.process.borrow().backup_wait_count.saturating_add(1);
            self.process.borrow_mut().backup_wait_count = if is_blocked { count } else { 0 };
            if status.is_read_only {
                session.stop_appliers(&status.foreign_connections).await?;
            } else {
                let mut process = self.process.borrow_mut();
                // The driver may have restarted since `synchronize`.
                process.requires_semi_sync |= status.semi_sync.delays_commits;
                let user = self.settings.user.clone();
                let scan = run_scan(self.settings.clone(), async move |session| {
                    let table = engine_scan::read_warning(session).await?;
                    Ok(table.or(read_only_admins::find_privileged_procedure(session, &user).await?))
                });
                process.engine_scan.start_if_due(ENGINE_SCAN, scan);
            }
            if !status.is_read_only {
                let _ = self.refresh_large_transaction(session).await; // a move checks again
            }
            let revoke = read_only_admins::revoke(session, &self.settings.user, &self.notices);
            let revocation = Box::pin(revoke).await.and(root);
            self.process.borrow_mut().revocation_error = revocation.err().map(|e| format!("{e:#}"));
            // A failure here must not prevent the repairs below.
            let outcome =
                self.save_row_cache().await.and(self.record_domains(session, &status).await);
            // After a restart, acknowledged commits may be only in the relay log. The copy cannot
            // take over until its position has them, and no `follow` comes without a primary.
            let source = status.source.as_ref().filter(|_| status.is_read_only);
            if source.is_some_and(|source| !source.is_applying && source.error.is_empty())
                && !Box::pin(self.resume_applier(&status)).await?
            {
                self.stop_following(session, None).await?;
            }
            // The operator lifts this for `mariadb-upgrade`. Open sessions keep the old value.
            if source.is_some()
                && !session.run(&["select @@global.tx_read_only is_on"]).await?.flag("is_on")?
            {
                session.run(&["set global tx_read_only = 1"]).await?;
                self.end_client_sessions(session).await?;
            }
            // If the proof is missing, `synchronize` writes the row.
            if status.is_row_outdated
                && !status.is_read_only
                && !status.is_locked
                && (status.has_proof() || !status.semi_sync.is_enabled)
            {
                let update = status.row_update(&status.committed_proof);
                self.commit_row(self.take_session().await?, update).await?;
            }
            // The ledger drops the standby before the agent switches semi-sync off (D6).
            if !status.is_read_only && !status.semi_sync.is_enabled {
                self.renumber_reset_log(session, &status).await?;
            }
            outcome.and(next_start)
        })
        .await
    }

    async fn reconcile_paused(&self) -> Result<()> {
        let next_start = self.reconcile_next_start().await;
        self.with_session(async |session| self.reconcile_root(session, true).await).await?;
        next_start
    }

    /// A long recovery goes on after this returns, and the copy's role is then `starting`.
    async fn start(&self) -> Result<()> {
        if self.is_running().await? {
            return Ok(());
        }
        let settings = &self.settings;
        FileChange::Remove(settings.directory.join(PROMOTED_FILE)).apply()?;
        if let Some(folder) = settings.socket.parent().filter(|folder| !folder.exists()) {
            self.helper.change_file(FileChange::CreateDir(folder.into(), 0o755)).await?;
        }
        let log_start = self.log_length();
        let _ = self.reconcile_next_start().await; // `reconcile` reports a failure
        let mut server = settings.server_command();
        server.arg(format!("--init-file={INIT_FILE}"));
        self.helper.start_server(server, &settings.log).await?;
        let answers = async || Ok(self.take_session().await.is_ok());
        let limit = Duration::from_secs(3);
        let has_answered = tokio::time::timeout(limit, wait_until(Duration::MAX, answers)).await;
        if has_answered.is_ok() || self.is_running().await? {
            return Ok(());
        }
        Err(self.start_error(log_start))
    }

    async fn restart(&self) -> Result<()> {
        if self.is_running().await? {
            self.leave_source().await?;
            self.save_closed_log().await?;
            self.stop_server(Signal::SIGTERM).await?;
        }
        self.start().await
    }

    async fn follow(&self, upstream: &Peer) -> Result<()> {
        self.with_session(async |session| self.start_following(session, upstream).await).await
    }

    async fn detach(&self) -> Result<DetachOutcome> {
        self.leave_source().await?;
        // A promotion needs the log, and only a start opens it. The agent starts a stopped server.
        if self.save_closed_log().await? {
            self.stop_server(Signal::SIGTERM).await?;
            bail!(CLOSED_LOG_PROBLEM);
        }
        Ok(DetachOutcome::Detached)
    }

    async fn prepare(&self, _deadline: Instant) -> Result<()> {
        // The standby must also apply the large transactions that commit meanwhile.
        while self.wait_for_large_transactions().await?
            || self.measure_catch_up(&self.with_session(Session::status).await?).await.is_some()
        {
        }
        // If the standby is lost, the ledger learns that meanwhile, and refuses the move.
        let stalled = format!("{AWAITS_STANDBY} and time >= 1");
        let commits_finish = async || {
            Ok(self.with_session(async |s| s.find_sessions(&stalled).await).await?.is_empty())
        };
        wait_until(Duration::from_secs(10), commits_finish).await.map(drop)
    }

    async fn abort_transactions(&self) -> Result<()> {
        const CATCH_UP_TIMEOUT: Duration = Duration::from_mins(1);
        if self.with_session(async |session| self.abort_large_transactions(session).await).await? {
            // They have kept `prepare` from waiting for the standby.
            let has_caught_up = async || {
                let status = self.with_session(Session::status).await?;
                Ok(self.measure_catch_up(&status).await.is_none())
            };
            wait_until(CATCH_UP_TIMEOUT, has_caught_up).await?;
        }
        Ok(())
    }

    async fn promote(&self, timeline: u32) -> Result<()> {
        self.with_session(async |session| self.begin_writes(session, timeline).await).await
    }

    async fn demote(&self, urgency: Urgency, deadline: Instant) -> Result<()> {
        const RETRY_INTERVAL: Duration = Duration::from_millis(20);
        loop {
            match self.with_session(async |session| self.end_writes(session, urgency).await).await {
                Err(_) if !self.is_running().await? => return Ok(()),
                // A start can take much longer than a demotion may.
                Err(error) if is_not_listening(&error) && self.is_starting_read_only().await => {
                    return Ok(());
                }
                Err(_) if Instant::now() + 2 * RETRY_INTERVAL < deadline => {
                    sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    async fn synchronize(&self, standbys: &BTreeSet<StandbyName>) -> Result<()> {
        if standbys.is_empty() {
            return self.with_session(async |session| self.disable_semi_sync(session).await).await;
        }
        // Any replica's acknowledgement releases a commit, so it proves nothing about one of many.
        ensure!(
            standbys.len() == 1 && self.spec.other_copies().count() == 1,
            "MariaDB can wait for only one standby, so max-loss = \"0\" needs exactly two sites"
        );
        self.enable_semi_sync().await
    }

    fn demotion_awaits_commits(&self) -> bool {
        true
    }

    async fn rewind(&self, source: &Peer, shared_offset: u64) -> Result<SavedData> {
        self.save_transactions_and_replace(source, shared_offset).await
    }

    async fn seed(&self, source: &Peer) -> Result<SavedData> {
        self.save_copy_and_replace(source).await
    }

    async fn snapshot(&self, target: &Path) -> Result<Vec<PathBuf>> {
        let Settings { directory, socket, .. } = &self.settings;
        let copy = target.join(directory.strip_prefix("/")?);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&copy)?;
        let target = path_option("target-dir", &copy);
        let mut backup = self.settings.tool("mariadb-backup");
        backup.args(["--backup", &target, &path_option("socket", socket)]);
        run(backup.arg(path_option("tmpdir", &std::env::temp_dir()))).await?;
        run(Command::new("mariadb-backup").args(["--no-defaults", "--prepare", &target])).await?;
        Ok(vec![directory.clone()])
    }
}
