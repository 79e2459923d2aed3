//! Keeps the WAL archive whole across a change of the primary.
//!
//! A standby does not archive, and recycles what it had left to archive as a primary. So the driver
//! copies that backlog into a spool, and runs `archive_command` itself.

use std::cell::{Cell, RefCell};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, ensure};
use tierce_sys::fs::{AtomicWrite, rename_durably, sync_dir};
use tierce_sys::process::ProgramRunner;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::Postgresql;
use crate::conf_file::Configuration;
use crate::lsn::{Lsn, history_file};
use crate::observe::ServerStatus;
use crate::remote::SystemIdentity;
use crate::server::{LocalServer, available_bytes, list_stems, remove_file};
use crate::wal_scan::WalScan;

/// An archive that was lost with the primary's site delays a promotion by this much.
const HISTORY_LOOKUP_TIMEOUT: Duration = Duration::from_millis(1500);
const MAX_HISTORY_LOOKUPS: u32 = 4;
const COMMAND_TIMEOUT: Duration = Duration::from_mins(10);
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
const SPOOL_RESERVE_BYTES: u64 = 256 << 20;
/// Names the newest timeline that the copy has received while it had no backlog.
const RECEIVED_TIMELINE_FILE: &str = "tierce.received-timeline";

#[derive(Clone, Debug)]
pub struct Archive {
    server: LocalServer,
    /// Has the layout of `pg_wal`, because pgBackRest reads `archive_status` beside a segment.
    spool: PathBuf,
    pub(crate) is_enabled: bool,
    /// Only the primary archives. With `archive_mode = always`, the server needs no help.
    is_primary_only: bool,
    archive_command: Option<String>,
    restore_command: Option<String>,
    backup_timeline: Option<u32>,
    excluded_timeline: Option<u32>,
}

impl Postgresql {
    pub(crate) fn archive(&self) -> Result<Archive> {
        let configuration = self.operator_configuration()?;
        let restore = configuration.get("restore_command");
        let restore = restore.filter(|command| !command.is_empty() && !self.spec.is_trial);
        Ok(Archive {
            restore_command: restore.map(str::to_owned),
            ..Archive::new(&self.server, &configuration)
        })
    }
}

/// Archives a former primary's backlog in the background.
#[derive(Debug, Default)]
pub struct ArchiveTask {
    task: RefCell<Option<JoinHandle<Result<()>>>>,
    /// The primary's timeline at the last repair of the status files.
    repaired_timeline: Cell<u32>,
}

impl ArchiveTask {
    /// # Errors
    ///
    /// Fails if the backlog cannot be listed, or a status file or the received timeline cannot be
    /// saved.
    pub async fn start_if_needed(&self, archive: Archive, status: &ServerStatus) -> Result<()> {
        self.spawn_if_needed(archive.clone(), status)?;
        if let Some(timeline) = status.received_timeline {
            archive.record_received_timeline(timeline).await?;
        }
        if let Some(timeline) = status.primary_timeline
            && self.repaired_timeline.get() != timeline
        {
            let archive = archive.exclude_timeline(timeline);
            archive.repair_status_files().await?;
            if !archive.server_backlog()?.is_empty() {
                // The archiver sleeps for a minute unless a signal wakes it.
                archive.server.pg_ctl("reload").await?;
            }
            self.repaired_timeline.set(timeline);
        }
        Ok(())
    }

    fn spawn_if_needed(&self, archive: Archive, status: &ServerStatus) -> Result<()> {
        let mut task = self.task.borrow_mut();
        task.take_if(|task| task.is_finished());
        // A standby without an upstream may be promoted again, and then archives by itself.
        let has_upstream = status.is_standby && !status.conninfo.is_empty();
        if task.is_none() && archive.has_work(has_upstream)? {
            *task = Some(tokio::task::spawn_local(archive.drain(has_upstream)));
        }
        Ok(())
    }

    /// Must precede a promotion, because the server's archiver then takes `pg_wal` over.
    pub fn cancel(&self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

/// Replaces the placeholders of `archive_command` and `restore_command`.
pub(crate) fn expand_command(template: &str, file: &str, path: &str) -> String {
    let expand =
        |part: &str| part.replace("%r", &"0".repeat(24)).replace("%f", file).replace("%p", path);
    template.split("%%").map(expand).collect::<Vec<_>>().join("%")
}

/// The asynchronous mode of pgBackRest refuses to archive a file outside the data directory. The
/// environment overrides only its configuration file, and `--spool-path` is an error in the other
/// mode.
pub(crate) fn disable_async_archiving(command: &str) -> String {
    let mut words = command.split(' ');
    let mut kept = vec!["export PGBACKREST_ARCHIVE_ASYNC=n;"];
    while let Some(word) = words.next() {
        match word.split('=').next().filter(|_| command.contains("pgbackrest")) {
            Some("--spool-path") if !word.contains('=') => _ = words.next(),
            Some("--spool-path" | "--archive-async") => {}
            _ => kept.push(word),
        }
    }
    kept.join(" ")
}

pub(crate) fn status_file(wal_dir: &Path, file: &str, status: &str) -> PathBuf {
    wal_dir.join(format!("archive_status/{file}.{status}"))
}

/// Lists the files that wait for the archive, oldest first.
fn list_backlog(wal_dir: &Path) -> Result<Vec<String>> {
    let mut files = list_stems(&wal_dir.join("archive_status"), ".ready")?;
    files.retain(|file| wal_dir.join(file).exists());
    Ok(files)
}

/// Only a missing file means that the copy has received no timeline.
pub(crate) fn read_received_timeline(path: &Path) -> Result<Option<u32>> {
    let read = || match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text?.trim().parse().map(Some).context("it must contain a timeline's number"),
    };
    read().with_context(|| format!("cannot read {}", path.display()))
}

fn mark_done(wal_dir: &Path, file: &str) -> Result<()> {
    Ok(rename_durably(&status_file(wal_dir, file, "ready"), &status_file(wal_dir, file, "done"))?)
}

#[expect(clippy::missing_errors_doc, reason = "each passes on the error of a file")]
impl Archive {
    fn new(server: &LocalServer, configuration: &Configuration) -> Self {
        let command = configuration.get("archive_command").filter(|command| !command.is_empty());
        Self {
            server: server.clone(),
            spool: server.beside("unarchived"),
            is_enabled: configuration.get("archive_mode").is_some()
                && configuration.flag("archive_mode") != Some(false),
            is_primary_only: configuration.flag("archive_mode") == Some(true),
            archive_command: command.map(str::to_owned),
            restore_command: None,
            backup_timeline: server.backup_timeline(),
            excluded_timeline: None,
        }
    }

    /// The copy has no backlog up to this timeline. A segment that waits there is from a run
    /// outside of standby mode, and would take the name of the primary's (D10).
    fn last_foreign_timeline(&self) -> Result<u32> {
        let received = read_received_timeline(&self.server.directory.join(RECEIVED_TIMELINE_FILE))?;
        Ok(received.max(self.backup_timeline).unwrap_or(0))
    }

    /// A promotion need not undo this, because it begins a later timeline.
    async fn record_received_timeline(&self, timeline: u32) -> Result<()> {
        if self.last_foreign_timeline().is_ok_and(|last| timeline <= last) {
            return Ok(());
        }
        self.clone().exclude_timeline(timeline).repair_status_files().await?;
        if !self.list_own_backlog()?.is_empty() {
            return Ok(());
        }
        let path = self.server.directory.join(RECEIVED_TIMELINE_FILE);
        // A backup may read the data directory as a member of its group.
        let write = AtomicWrite::durable().keep_permissions();
        blocking(move || Ok(write.write(&path, timeline.to_string())?)).await
    }

    /// Leaves the timeline of another primary out of the backlog. A file copy of that primary has
    /// no record of it.
    fn exclude_timeline(self, timeline: u32) -> Self {
        Self { excluded_timeline: Some(timeline), ..self }
    }

    /// Reads the settings from `postgresql.conf`. The result ignores `restore_command`.
    pub fn load(server: &LocalServer, config_file: &Path) -> Result<Self> {
        Ok(Self::new(server, &Configuration::read(config_file, &server.directory)?))
    }

    pub(crate) fn wal_dir(&self) -> PathBuf {
        self.server.directory.join("pg_wal")
    }

    async fn run(&self, template: &str, file: &str, path: &Path) -> Result<bool> {
        let line = expand_command(template, file, &path.to_string_lossy());
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("umask 077; {line}"));
        shell.current_dir(&self.server.directory).env("PGDATA", &self.server.directory);
        Ok(ProgramRunner::new(COMMAND_TIMEOUT).output(&mut shell).await?.status.success())
    }

    /// As for PostgreSQL, a failure of `restore_command` means that the file is missing.
    pub(crate) async fn contains(&self, file: &str) -> bool {
        let Some(command) = &self.restore_command else { return false };
        // Backups skip a name with this beginning.
        let relative = &PathBuf::from(format!("pg_wal/pgsql_tmp.tierce.{file}.tmp"));
        let target = self.server.directory.join(relative);
        let _ = remove_file(&target).await;
        let is_found = self.run(command, file, relative).await.unwrap_or(false) && target.exists();
        let _ = remove_file(&target).await;
        is_found
    }

    /// Returns the last of the timelines after `known` that the archive has, as from test restores.
    /// A promotion onto one of them would mix two histories in the archive.
    pub(crate) async fn find_newer_timeline(&self, known: u32) -> Option<u32> {
        let mut newest = None;
        let search = async {
            for timeline in known.saturating_add(1)..u32::MAX {
                let file = history_file(timeline);
                if timeout(HISTORY_LOOKUP_TIMEOUT, self.contains(&file)).await != Ok(true) {
                    break;
                }
                newest = Some(timeline);
            }
        };
        let _ = timeout(HISTORY_LOOKUP_TIMEOUT * MAX_HISTORY_LOOKUPS, search).await;
        newest
    }

    /// The operator's command without history files, which must come from the primary alone.
    pub(crate) fn segment_restore_command(&self) -> Option<String> {
        Some(format!("case %f in *.history) exit 1;; esac; {}", self.restore_command.as_ref()?))
    }

    /// The files in `pg_wal` that a demotion leaves to the driver.
    pub(crate) fn server_backlog(&self) -> Result<Vec<String>> {
        if self.is_primary_only { self.list_own_backlog() } else { Ok(Vec::new()) }
    }

    fn list_own_backlog(&self) -> Result<Vec<String>> {
        let mut files = list_backlog(&self.wal_dir())?;
        if files.is_empty() {
            return Ok(files);
        }
        let last_foreign = self.last_foreign_timeline()?;
        let is_foreign = |file: &str| {
            let timeline = file.get(..8).and_then(|digits| u32::from_str_radix(digits, 16).ok());
            timeline <= Some(last_foreign) || timeline == self.excluded_timeline
        };
        // A promotion leaves its parent's last segment as a partial one.
        files.retain(|file| !is_foreign(file) || file.contains('.'));
        Ok(files)
    }

    pub(crate) fn has_work(&self, is_standby: bool) -> Result<bool> {
        Ok(!list_backlog(&self.spool)?.is_empty()
            || is_standby && !self.server_backlog()?.is_empty())
    }

    pub fn warning(&self) -> Result<Option<String>> {
        let is_overdue = |wal_dir: &Path, backlog: Vec<String>| {
            let age = backlog.first().and_then(|file| {
                status_file(wal_dir, file, "ready").metadata().ok()?.modified().ok()?.elapsed().ok()
            });
            age > Some(OVERDUE_AFTER)
        };
        let place = if is_overdue(&self.spool, list_backlog(&self.spool)?) {
            self.spool.display().to_string()
        } else if is_overdue(&self.wal_dir(), self.server_backlog()?) {
            "pg_wal".to_owned()
        } else {
            return Ok(None);
        };
        Ok(Some(format!("log in {place} waits for the archive; check archive_command")))
    }

    /// Gives a status to the segments that a crash or a cut stream has left without one.
    ///
    /// A standby would recycle its own segment unarchived, and a primary would archive it only when
    /// it removes it. The primary would then archive a received one too. Its padding can differ
    /// from the original's, so the archive refuses it, and the archiver stalls for good.
    async fn repair_status_files(&self) -> Result<()> {
        // Without the received timeline, the origin of a segment is unknown.
        let (true, Ok(last_foreign)) = (self.is_primary_only, self.last_foreign_timeline()) else {
            return Ok(());
        };
        let (wal_dir, excluded_timeline) = (self.wal_dir(), self.excluded_timeline);
        let layout = self.server.control_data().await?.wal_layout;
        blocking(move || {
            for file in list_stems(&wal_dir, "")? {
                let segment = Lsn::from_segment_file(&file, layout.segment_size.get());
                let Some((timeline, start)) = segment else { continue };
                let [ready, done] = ["ready", "done"].map(|s| status_file(&wal_dir, &file, s));
                if Some(timeline) == excluded_timeline || ready.exists() || done.exists() {
                    continue;
                }
                let mut scan = WalScan::starting_at(wal_dir.clone(), layout, timeline, start);
                if timeline <= last_foreign {
                    fs::File::create(done)?;
                } else if scan.is_segment_finished() {
                    fs::File::create(ready)?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Copies the backlog of a former primary into the spool, before a rewind.
    pub async fn save_backlog(&self) -> Result<()> {
        let repair = self.repair_status_files().await;
        self.spool_backlog().await.and(repair)
    }

    /// Like [`Self::save_backlog`], but leaves out the log of another database.
    pub async fn save_backlog_before_seed(self, source: &SystemIdentity) -> Result<()> {
        let control = self.server.control_data().await;
        if control.is_ok_and(|control| control.system_identifier.to_string() != source.system_id) {
            return Ok(());
        }
        self.exclude_timeline(source.timeline).save_backlog().await
    }

    async fn spool_backlog(&self) -> Result<()> {
        for file in self.server_backlog()? {
            let (wal_dir, spool) = (self.wal_dir(), self.spool.clone());
            self.server.helper.change_file(FileChange::CreateDir(spool.clone(), 0o700)).await?;
            let save = blocking(move || {
                let status_dir = spool.join("archive_status");
                fs::create_dir_all(&status_dir)?;
                // The observer and a rewind can both be here.
                let lock = fs::File::open(&spool)?;
                lock.lock()?;
                if !status_file(&wal_dir, &file, "ready").exists() {
                    return Ok(());
                }
                ensure!(available_bytes(&spool)? > SPOOL_RESERVE_BYTES, "there is no room");
                let staged = spool.join("incomplete");
                fs::copy(wal_dir.join(&file), &staged)?;
                fs::File::open(&staged)?.sync_all()?;
                ensure!(wal_dir.join(&file).exists(), "the server has recycled {file}");
                rename_durably(&staged, &spool.join(&file))?;
                fs::File::create(status_file(&spool, &file, "ready"))?;
                sync_dir(&status_dir)?;
                sync_dir(&spool.join(".."))?;
                mark_done(&wal_dir, &file)
            });
            let spool = self.spool.display();
            save.await.with_context(|| format!("cannot save the unarchived log in {spool}"))?;
        }
        Ok(())
    }

    pub(crate) fn can_read_and_write(&self) -> bool {
        self.archive_command.is_some() && self.restore_command.is_some()
    }

    /// Adds a file to the spool, unless one of that name waits there.
    pub(crate) async fn enqueue(&self, file: &str, content: &str) -> Result<()> {
        let ready = status_file(&self.spool, file, "ready");
        if ready.exists() {
            return Ok(());
        }
        self.server.helper.change_file(FileChange::CreateDir(self.spool.clone(), 0o700)).await?;
        tokio::fs::create_dir_all(self.spool.join("archive_status")).await?;
        write_file(&self.spool.join(file), content).await?;
        write_file(&ready, "").await
    }

    /// A rewind also copies the marks of the primary's backlog, which the primary archives itself.
    pub fn forget_backlog(&self) -> Result<()> {
        let wal_dir = self.wal_dir();
        let backlog = if self.is_primary_only { list_backlog(&wal_dir)? } else { Vec::new() };
        backlog.iter().try_for_each(|file| mark_done(&wal_dir, file))
    }

    /// Archives the spool, and at a standby also what has not fitted into it.
    pub(crate) async fn drain(self, is_standby: bool) -> Result<()> {
        let has_overflow = is_standby && self.spool_backlog().await.is_err();
        let command = self.archive_command.as_ref().context("there is no archive_command")?;
        let command = &disable_async_archiving(command);
        // A file that the shutdown has left half archived may fail for good, so try the others too.
        for file in list_backlog(&self.spool)? {
            if self.run(command, &file, &self.spool.join(&file)).await? {
                remove_file(&status_file(&self.spool, &file, "ready")).await?;
                remove_file(&self.spool.join(&file)).await?;
            }
        }
        for file in self.server_backlog()?.into_iter().filter(|_| has_overflow) {
            let wal_dir = self.wal_dir();
            if self.run(command, &file, &wal_dir.join(&file)).await? {
                blocking(move || mark_done(&wal_dir, &file)).await?;
            }
        }
        Ok(())
    }
}
