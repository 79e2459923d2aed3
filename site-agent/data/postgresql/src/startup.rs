//! Starts the server as a hot standby, also after a change of `max_connections` or its like.
//!
//! A hot standby refuses a limit below the one in the log, and only a primary's start logs a lower
//! one. So a standby starts with the old value, and a planned move logs the new one.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tierce_driver_api::tools::{run, wait_until};
use tierce_driver_api::{Context as _, Result, bail, ensure};
use tierce_ticket::data::{CopyRole, StoreHealth, StoreObservation};
use tokio::time::{Instant, sleep, timeout};

use crate::Postgresql;
use crate::control::{ClusterState, LIMITS, Limits, PostmasterStatus, limits_above};
use crate::observe::required_wal_senders;
use crate::server::LocalServer;
use crate::session::Session;

const LAUNCH_TIMEOUT: Duration = Duration::from_secs(6);
/// A longer recovery goes on after `start` has returned.
const RECOVERY_WAIT: Duration = Duration::from_secs(2);
/// `pg_ctlcluster` watches a new server for over two seconds.
const UNIT_START_TIME: Duration = Duration::from_secs(5);
const UPTIME_QUERY_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_LOG_BYTES: u64 = 1 << 20;
const RESET_LOG_ERROR: &str = "its log is reset; see \"After pg_resetwal\" in data-maintenance.md";

/// The files in which the server may log, each with its length at some moment.
#[derive(Debug)]
pub(crate) struct LogCursor(Vec<(PathBuf, u64)>);

impl LogCursor {
    /// The last fatal error since then, or else a pointer to the log.
    pub(crate) fn last_error(&self) -> String {
        let read_error = |(path, offset): &(PathBuf, u64)| {
            let (mut file, mut bytes) = (File::open(path).ok()?, Vec::new());
            file.seek(SeekFrom::Start(*offset)).ok()?;
            file.take(MAX_LOG_BYTES).read_to_end(&mut bytes).ok()?;
            find_fatal_error(&String::from_utf8_lossy(&bytes)).map(str::to_owned)
        };
        match self.0.iter().find_map(read_error) {
            // A standby refuses such a log, and the way out needs an operator's decision.
            Some(error) if error.contains("wal_level=minimal") => RESET_LOG_ERROR.to_owned(),
            error => error.unwrap_or_else(|| "see the log of PostgreSQL".to_owned()),
        }
    }
}

/// Detects a standby that ends after `start` has returned, but before it has replayed its log.
/// PostgreSQL is ready once it is consistent, so a record that it cannot apply fails no start.
#[derive(Debug, Default)]
pub(crate) struct CrashTracker {
    /// The log since the server was last seen stopped. `start` runs in another process, so the
    /// tracker has only the observations.
    start_log: Option<LogCursor>,
    has_run: bool,
    last_error: Option<String>,
}

impl CrashTracker {
    /// Adds the reason for the last crash. It leaves the role alone, because safety rests on that.
    pub(crate) fn annotate(
        &mut self,
        observation: &mut StoreObservation,
        log_cursor: impl FnOnce() -> LogCursor,
    ) {
        if matches!(observation.role, CopyRole::Primary | CopyRole::Standby | CopyRole::Empty) {
            *self = Self::default();
        }
        let had_run = std::mem::replace(&mut self.has_run, observation.role != CopyRole::Stopped);
        if observation.role == CopyRole::Stopped {
            // A start that fails at once reports its own error.
            let Some(log) = self.start_log.replace(log_cursor()).filter(|_| had_run) else {
                return;
            };
            self.last_error = Some(log.last_error());
        }
        if let Some(error) = &self.last_error
            && observation.problem.is_none()
        {
            observation.problem = Some(format!("PostgreSQL ended after a start: {error}"));
            // A crashing server refuses clients too.
            if observation.health == StoreHealth::Busy {
                observation.health = StoreHealth::Unknown;
            }
        }
    }
}

/// Refused clients do not count.
pub(crate) fn find_fatal_error(log: &str) -> Option<&str> {
    let mut lines = log.lines().rev().filter(|line| !line.contains("the database system is"));
    lines.find_map(|line| Some(&line[line.find("FATAL: ").or_else(|| line.find("PANIC: "))?..]))
}

/// # Errors
///
/// Fails if the server gives no valid answer.
pub async fn running_limits(session: &Session) -> Result<Limits> {
    let columns = LIMITS.map(|(name, ..)| format!("current_setting('{name}')::int {name}"));
    let sql = format!("select {}", columns.join(", "));
    session.records(&sql).await?.pop().context("PostgreSQL has returned no settings")
}

impl LocalServer {
    /// Writes lowered limits into the log, by `command`, a start in single-user mode. Only the
    /// holder may do that, after its shutdown and before it reports its final position. The server
    /// then needs `unblock_start`.
    ///
    /// # Errors
    ///
    /// Fails if the shutdown was not clean, or if the server does not start.
    pub async fn log_lowered_limits(
        &self,
        mut command: Command,
        configured: &Limits,
    ) -> Result<()> {
        let control = self.control_data().await?;
        ensure!(control.state == ClusterState::ShutDown, "the shutdown was not clean");
        for (name, logged) in &control.limits {
            // A raised limit would halt the successor's replay.
            let value = configured.get(name).unwrap_or(logged).min(logged);
            command.arg(format!("--{name}={value}"));
        }
        self.block_start().await?;
        run(command.arg("template1")).await.map(drop)
    }
}

impl Postgresql {
    pub(crate) fn log_cursor(&self) -> LogCursor {
        let length = |path: &Path| path.metadata().map_or(0, |file| file.len());
        let logs = self.params.unit_log.iter().chain([&self.params.log]);
        LogCursor(logs.map(|path| (path.clone(), length(path))).collect())
    }

    fn server_command(&self, mode: &[&str]) -> Command {
        let mut command = self.server.command("postgres");
        command.args(mode).arg("-D").arg(&self.server.directory);
        command.arg("-c").arg(format!("config_file={}", self.params.config_file.display()));
        command
    }

    /// The standby follows nobody at first.
    pub(crate) async fn start_standby(&self) -> Result<()> {
        let server = &self.server;
        // After a reboot, another process may have the number in the file.
        if !server.remove_lock_file_if_stopped(|_| true).await? {
            return Ok(());
        }
        let config_file = &self.params.config_file;
        ensure!(
            config_file.exists(),
            "{} is missing; set params.config-file",
            config_file.display()
        );
        server.unblock_start().await?;
        server.forbid_commits().await?;
        server.remove_placeholders().await?;
        server.complete_fork_segments().await?;
        self.install_settings(None).await?;
        self.hold_limits(&Limits::new()).await?;
        let configured = self.operator_configuration()?.limits();
        let mut required = server.control_data().await?.limits;
        self.raise_wal_senders(&mut required);
        self.hold_limits(&limits_above(&required, &configured)).await?;

        let log = self.log_cursor();
        let launched = self.launch().await;
        self.hold_limits(&Limits::new()).await?;
        launched?;
        let is_ready = || {
            server.lock_file().is_some_and(|lock| {
                matches!(lock.status, PostmasterStatus::Ready | PostmasterStatus::WarmStandby)
            })
        };
        wait_until(RECOVERY_WAIT, async || Ok(is_ready() || !server.is_running().await?)).await?;
        if !server.is_running().await? {
            // Debian's unit fails on such an error before the server has logged anything.
            let error = self.find_configuration_error().await;
            bail!("PostgreSQL does not start: {}", error.unwrap_or_else(|| log.last_error()));
        }
        Ok(())
    }

    /// A paused primary that an operator starts is a standby, which the agent stops and promotes.
    /// An immediate stop would fail the operator's command.
    pub(crate) async fn await_unit_start(&self, deadline: Instant) {
        let sql = "select (1000 * extract(epoch from now() - pg_postmaster_start_time()))::int8
            where pg_is_in_recovery()";
        let time_limit = deadline.saturating_duration_since(Instant::now()) / 4;
        let query = async { self.session().await?.value(sql).await.map(Duration::from_millis) };
        if let Ok(Ok(uptime)) = timeout(UPTIME_QUERY_TIMEOUT.min(time_limit), query).await {
            sleep(UNIT_START_TIME.saturating_sub(uptime).min(time_limit)).await;
        }
    }

    /// Has PostgreSQL read its configuration files. The server need not run.
    pub(crate) async fn find_configuration_error(&self) -> Option<String> {
        let mut command = self.server_command(&["-C", "port", "--lc_messages=C"]);
        let line = run(&mut command).await.err()?.to_string();
        let (_, message) = line.split_once(":  ")?;
        message.contains(" file \"").then(|| message.to_owned())
    }

    /// Returns when the server has read its configuration, or has failed.
    async fn launch(&self) -> Result<()> {
        let server = &self.server;
        server.helper.start_server(self.server_command(&[]), &self.params.log).await?;
        let is_decided = async || Ok(server.lock_file().is_some() || !server.is_running().await?);
        wait_until(LAUNCH_TIMEOUT, is_decided).await.map(drop)
    }

    pub(crate) async fn log_lowered_limits(&self) -> Result<()> {
        let configured = self.operator_configuration()?.limits();
        self.server.log_lowered_limits(self.server_command(&["--single"]), &configured).await
    }

    /// Returns the limits that the running server has above its configuration.
    pub(crate) async fn lowered_limits(&self, session: &Session) -> Result<Limits> {
        let mut configured = self.operator_configuration()?.limits();
        self.raise_wal_senders(&mut configured);
        Ok(limits_above(&running_limits(session).await?, &configured))
    }

    /// With fewer senders, a move would stop the primary and then find no way to send its last log.
    fn raise_wal_senders(&self, limits: &mut Limits) {
        let minimum = required_wal_senders(self.spec.other_copies().count()) as u32;
        if let Some(senders) = limits.get_mut("max_wal_senders") {
            *senders = minimum.max(*senders);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_is_reported_until_the_standby_has_replayed_its_log() {
        use CopyRole::{Standby, Starting, Stopped, Unknown};
        use StoreHealth::{Busy, Serving};
        let mut tracker = CrashTracker::default();
        for (role, health, expected) in [
            (Stopped, Serving, (Serving, false)),
            (Stopped, Serving, (Serving, false)),
            (Starting, Serving, (Serving, false)),
            (Stopped, Serving, (Serving, true)),
            (Starting, Serving, (Serving, true)),
            (Unknown, Busy, (StoreHealth::Unknown, true)),
            (Standby, Serving, (Serving, false)),
            (Unknown, Busy, (Busy, false)),
            (Stopped, Serving, (Serving, false)),
        ] {
            let mut observation = StoreObservation { role, health, ..StoreObservation::default() };
            tracker.annotate(&mut observation, || LogCursor(Vec::new()));
            assert_eq!((observation.health, observation.problem.is_some()), expected, "{role:?}");
            assert_eq!(observation.role, role);
        }
    }
}
