//! Manages a closed standby, which is consistent but admits no session, by files and signals.
//!
//! Further log, a restart or a promotion would open it, but each of these needs its position.

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tierce_driver_api::tools::{blocking, wait_until};
use tierce_driver_api::{Peer, Result, bail, ensure};
use tierce_sys::process::ProgramRunner;
use tierce_ticket::data::{
    CopyRole, Position, StandbyName, StoreHealth, StoreObservation, WarningKind,
};
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::Postgresql;
use crate::access_fault::{AccessFault, has_lost_shared_memory};
use crate::conf_file::{Configuration, format_line};
use crate::control::{ClusterState, ControlData, LockFile, PostmasterStatus};
use crate::lsn::Lsn;
use crate::observe::StatusReader;
use crate::rejoin::{self, RewindTarget};
use crate::remote::RemoteServer;
use crate::server::{LocalServer, list_stems, read_process_title};
use crate::session::{LockTableFull, Session};
use crate::settings::SYNCHRONOUS_STANDBYS;
use crate::slots::slot_name;
use crate::synchronous::{format_names, parse_names};
use crate::upstream::{STANDBY_STOP_TIMEOUT, format_conninfo, parse_conninfo};
use crate::wal_damage::FinalLog;
use crate::wal_scan::WalScan;

const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// An ordinary start can have gigabytes of log before its first snapshot.
const SCAN_WAIT: Duration = Duration::from_millis(500);

/// A scan belongs to one postmaster, checkpoint and cause. It outlives a cancelled observation.
pub(crate) type SharedScan = Arc<Mutex<Option<((i32, Lsn, LoginBlocker), WalScan)>>>;

/// Why a closed standby admits no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginBlocker {
    /// The recovery has begun in a transaction with over 64 subtransactions.
    OverflowedSnapshots,
    /// The replay holds an exclusive lock of the primary, as during `VACUUM FULL pg_class`.
    CatalogLock,
    FullLockTable,
    DeletedSharedMemory,
}

impl fmt::Display for LoginBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OverflowedSnapshots => {
                f.write_str("it admits no reader until a transaction with many savepoints ends")
            }
            Self::CatalogLock => {
                f.write_str("it admits no reader until the primary unlocks a system catalog")
            }
            Self::FullLockTable => LockTableFull.fmt(f),
            Self::DeletedSharedMemory => AccessFault::DeletedSharedMemory.fmt(f),
        }
    }
}

impl LoginBlocker {
    /// The other causes are in the log, so only a promotion or further log ends them.
    fn needs_restart(self) -> bool {
        matches!(self, Self::FullLockTable | Self::DeletedSharedMemory)
    }
}

#[derive(Debug)]
pub(crate) struct ClosedStandby {
    blocker: LoginBlocker,
    pub(crate) control: ControlData,
    pid: i32,
    end: Lsn,
    conninfo: String,
    has_receiver: bool,
    has_restore_command: bool,
    /// It has replayed its log, and has no upstream.
    is_idle: bool,
    synchronous: BTreeSet<StandbyName>,
}

impl StatusReader {
    /// True for a standby that has replayed its log, has no upstream, and is closed by savepoints.
    /// Only a promotion or its `restore_command` could open it.
    pub async fn stays_closed(&self, server: &LocalServer, config_file: &Path) -> bool {
        self.find_closed(server, config_file).await.is_some_and(|closed| {
            closed.is_idle && closed.blocker == LoginBlocker::OverflowedSnapshots
        })
    }

    /// Returns `None` for any other server, and in case of doubt.
    async fn find_closed(&self, server: &LocalServer, config_file: &Path) -> Option<ClosedStandby> {
        let lock = server.lock_file().filter(|_| server.has_only_standby_signal())?;
        let may_be_closed = lock.status == PostmasterStatus::Starting
            || lock.status == PostmasterStatus::Ready && !self.has_session();
        (may_be_closed && !rejoin::is_unfinished(&server.home)).then_some(())?;
        // A crashed primary enters this state only at the end of its log.
        let control = server.control_data().await.ok()?;
        (control.state == ClusterState::InArchiveRecovery).then_some(())?;
        let consistent_at = control.consistent_at?;
        let blocker = Box::pin(find_login_blocker(server, &lock)).await?;

        // These precede the scan, because the position is final only if nothing adds to the log.
        let settings = Configuration::read(config_file, &server.directory).ok()?;
        let conninfo = settings.get("primary_conninfo").unwrap_or_default().to_owned();
        let synchronous = parse_names(settings.get(SYNCHRONOUS_STANDBYS).unwrap_or_default());
        let pids = server.helper.server_pids(&server.directory).await.ok()?;
        pids.contains(&lock.pid).then_some(())?;
        let titles: Vec<_> = pids.into_iter().filter_map(read_process_title).collect();
        let has_receiver = titles.iter().any(|title| title.contains(": walreceiver"));

        let scan = self.scan_log(server, lock.pid, &control, blocker);
        let end = timeout(SCAN_WAIT, scan).await.ok()?.ok()??;
        // A restartpoint removes segments, and the scan would take that gap for the end.
        let latest = server.control_data().await.ok()?;
        ((latest.redo, latest.state) == (control.redo, control.state)).then_some(())?;
        let size = control.wal_layout.segment_size.get();
        let last_segment = Lsn(end.0.checked_sub(1)?).segment_file(control.timeline, size);
        // The time limit of a promotion must not interrupt a long replay, or the sync before it.
        let has_replayed = settings.flag("update_process_title") == Some(false)
            || titles
                .iter()
                .filter_map(|title| {
                    let (_, activity) = title.split_once(": startup ")?;
                    activity
                        .strip_prefix("recovering ")
                        .or_else(|| activity.strip_prefix("waiting for "))
                })
                .any(|segment| segment >= last_segment.as_str());
        let is_idle = conninfo.is_empty() && !has_receiver && has_replayed;
        let has_restore_command =
            settings.get("restore_command").is_some_and(|text| !text.is_empty());
        (end >= consistent_at).then_some(ClosedStandby {
            blocker,
            control,
            pid: lock.pid,
            end,
            conninfo,
            has_receiver,
            has_restore_command,
            is_idle,
            synchronous,
        })
    }

    async fn scan_log(
        &self,
        server: &LocalServer,
        pid: i32,
        control: &ControlData,
        blocker: LoginBlocker,
    ) -> Result<Option<Lsn>> {
        let (mut kept, control) = (Arc::clone(&self.wal_scan).lock_owned().await, control.clone());
        let folder = server.directory.join("pg_wal");
        blocking(move || {
            // The scan reads one timeline, and `pg_control` would name the wrong one.
            let is_later = |name: &String| {
                Lsn::from_segment_file(name, control.wal_layout.segment_size.get())
                    .is_some_and(|(timeline, _)| timeline > control.timeline)
            };
            if list_stems(&folder, "")?.iter().any(is_later) {
                return Ok(None);
            }
            let key = (pid, control.redo, blocker);
            kept.take_if(|(old, _)| *old != key);
            let (_, scan) = kept.get_or_insert_with(|| (key, WalScan::new(folder, &control)));
            match blocker {
                LoginBlocker::OverflowedSnapshots => scan.find_closed_end(),
                _ => scan.find_end(),
            }
        })
        .await
    }
}

/// `OverflowedSnapshots` is only a guess, which the scan of the log must confirm.
async fn find_login_blocker(server: &LocalServer, lock: &LockFile) -> Option<LoginBlocker> {
    if lock.status == PostmasterStatus::Starting {
        return Some(LoginBlocker::OverflowedSnapshots);
    }
    // Each further login would leave one more waiting process.
    if has_locked_login(server).await {
        return Some(LoginBlocker::CatalogLock);
    }
    let mut ping = server.command("pg_isready");
    ping.args(["-h", &lock.socket_dir, "-p", &lock.port.to_string(), "-d", "postgres"]);
    let output = ProgramRunner::foreground(PING_TIMEOUT).output(&mut ping).await;
    match output.ok().and_then(|output| output.status.code()) {
        // The file still says "ready" after the crash of a backend.
        Some(1) => Some(LoginBlocker::OverflowedSnapshots),
        // The server has answered, although perhaps with an error.
        Some(0) => {
            let error = timeout(PING_TIMEOUT, Session::check_login(server)).await.ok()?.err()?;
            if error.is::<LockTableFull>() {
                return Some(LoginBlocker::FullLockTable);
            }
            has_lost_shared_memory(server).await.then_some(LoginBlocker::DeletedSharedMemory)
        }
        _ => has_locked_login(server).await.then_some(LoginBlocker::CatalogLock),
    }
}

/// A backend adds "waiting" to its title while it waits for a lock.
fn is_locked_login(title: &str) -> bool {
    let phase = title.strip_suffix(" waiting").and_then(|rest| rest.rsplit_once(" [local] "));
    matches!(phase, Some((_, "authentication" | "startup")))
}

async fn has_locked_login(server: &LocalServer) -> bool {
    let pids = server.helper.server_pids(&server.directory).await.unwrap_or_default();
    pids.into_iter().filter_map(read_process_title).any(|title| is_locked_login(&title))
}

impl Postgresql {
    /// Returns a closed standby whose position is final, or which follows another copy.
    pub(crate) async fn find_closed_standby(&self) -> Option<ClosedStandby> {
        let closed = self.status_reader.find_closed(&self.server, &self.params.config_file).await?;
        let is_final = closed.is_idle && !closed.has_restore_command;
        (is_final || parse_conninfo(&closed.conninfo).is_some()).then_some(closed)
    }

    pub(crate) async fn observe_closed(&self, closed: &ClosedStandby) -> Result<StoreObservation> {
        let name = self.standby_name_for_start(&closed.pid.to_string()).await?;
        let (used_name, upstream) = parse_conninfo(&closed.conninfo).unzip();
        let mut observation = StoreObservation {
            role: CopyRole::Standby,
            health: StoreHealth::Serving,
            system_id: closed.control.system_identifier.to_string(),
            position: Some(Position { timeline: closed.control.timeline, offset: closed.end.0 }),
            standby_id: name.id,
            max_timeline: self.archived_timeline.get(),
            streaming: closed.has_receiver && used_name == Some(name),
            upstream,
            synchronous: closed.synchronous.clone(),
            ..StoreObservation::default()
        };
        let is_local_fault = closed.blocker.needs_restart();
        let kind = if is_local_fault { WarningKind::Promotion } else { WarningKind::Other };
        observation.warnings.insert(kind, closed.blocker.to_string());
        let final_log = FinalLog { layout: closed.control.wal_layout, received: closed.end };
        let final_log = closed.is_idle.then_some(final_log);
        self.status_reader.damage.annotate(&self.server, &mut observation, final_log).await?;
        Ok(observation)
    }

    pub(crate) async fn follow_closed(&self, closed: &ClosedStandby, peer: &Peer) -> Result<()> {
        let name = self.standby_name_for_start(&closed.pid.to_string()).await?;
        let conninfo = format_conninfo(&peer.address, &name, &peer.name);
        let slot = format_line("primary_slot_name", &slot_name(&name.copy));
        self.write_upstream_file(&(format_line("primary_conninfo", &conninfo) + &slot)).await?;
        self.server.pg_ctl("reload").await?;
        RemoteServer::new(&peer.address).identify(&self.server).await?;
        ensure!(
            conninfo != closed.conninfo || closed.has_receiver,
            "it receives no log from {}; see the log of PostgreSQL, or reseed this copy",
            peer.name
        );
        Ok(())
    }

    /// Nothing would confirm a reload, so the server stops. Its next start has no upstream.
    pub(crate) async fn disconnect_closed(&self, closed: &ClosedStandby) -> Result<()> {
        // Replayed locks can fill the table again, so only one restart is worth its time.
        let may_open = closed.blocker.needs_restart()
            && self.restarted_at_offset.replace(closed.end.0) != closed.end.0;
        if may_open || !closed.conninfo.is_empty() {
            self.crash_tracker.take();
            self.server.stop(STANDBY_STOP_TIMEOUT).await?;
        }
        Ok(())
    }

    pub(crate) async fn synchronize_closed(&self, standbys: &BTreeSet<StandbyName>) -> Result<()> {
        if !standbys.is_empty() {
            // No session can confirm the reload, and the server ignores one with a faulty file.
            if let Some(error) = self.find_configuration_error().await {
                bail!("PostgreSQL cannot apply {SYNCHRONOUS_STANDBYS}: {error}");
            }
            let _ = crate::fallback::write(&self.server, true).await; // `reconcile` repeats it
        }
        self.server.write_synchronous_names(&format_names(standbys)).await?;
        self.server.pg_ctl("reload").await
    }

    /// Returns when the server admits sessions. Only the caller's timeout bounds the wait.
    pub(crate) async fn promote_closed(&self) -> Result<()> {
        self.server.pg_ctl("promote").await?;
        let is_open = async || {
            ensure!(self.server.is_running().await?, "PostgreSQL has ended during its promotion");
            Ok(self.session().await.is_ok())
        };
        wait_until(Duration::MAX, is_open).await.map(drop)
    }

    pub(crate) fn closed_rewind_target(&self, closed: &ClosedStandby) -> Result<RewindTarget> {
        let settings = self.operator_configuration()?;
        Ok(RewindTarget {
            timeline: closed.control.timeline,
            end: closed.end.0,
            segment_bytes: closed.control.wal_layout.segment_size.get(),
            config_file: self.params.config_file.clone(),
            log_directory: settings.get("log_directory").unwrap_or("log").into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::net::UnixStream;

    use tierce_driver_api::{Driver as _, HelperClient, StoreSpec};

    use super::*;
    use crate::conf_file::AUTO_CONF;

    #[test]
    fn only_a_login_that_waits_for_a_lock_counts() {
        for (activity, expected) in [
            ("postgres postgres [local] startup waiting", true),
            ("postgres postgres [local] authentication waiting", true),
            ("postgres postgres [local] startup", false),
            ("postgres postgres [local] SELECT waiting", false),
            ("startup recovering 000000010000000000000003 waiting", false),
        ] {
            assert_eq!(is_locked_login(&format!("postgres: 17/main: {activity}")), expected);
        }
    }

    #[tokio::test]
    async fn standby_is_not_recorded_if_a_reload_would_fail() {
        if !tierce_tests::skip::has_programs(&["pg_ctlcluster"]) {
            return;
        }
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("postgresql.conf"), "wrok_mem = 1MB\n").unwrap();
        let params = [("directory", directory.path().to_str().unwrap()), ("user", "root")];
        let spec = StoreSpec {
            driver: "postgresql".to_owned(),
            params: params.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            local_copy: "paris".parse().unwrap(),
            addresses: std::collections::BTreeMap::new(),
            stuck_timeout: Duration::MAX,
            is_trial: false,
        };
        let driver = Postgresql::new(spec, HelperClient::new(UnixStream::pair().unwrap().0));
        let standbys = ["rome~0badcafe".parse().unwrap()].into();
        let error = driver.unwrap().synchronize_closed(&standbys).await.unwrap_err();
        assert!(error.to_string().contains("postgresql.conf"), "{error}");
        assert!(!directory.path().join(AUTO_CONF).exists());
    }
}
