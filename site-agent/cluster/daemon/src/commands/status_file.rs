//! `crm_mon --output-to FILE`. With `--daemonize`, a process keeps the file up to date.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use tierce_sys::fs::AtomicWrite;

use super::query::CrmMonArgs;
use super::{CommandError, parse_args};

/// It is set for the process that `--daemonize` starts, which has the same arguments.
const DAEMON_ENV_VAR: &str = "TIERCE_CRM_MON_DAEMON";
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct StatusFile {
    path: PathBuf,
    /// `None` writes the file once.
    refresh_interval: Option<Duration>,
    pid_file: Option<PathBuf>,
}

impl StatusFile {
    /// Returns `None` unless the command is a valid call of `crm_mon` that names a file.
    pub(super) fn from_command_line(name: &str, argv: &[String]) -> Option<Self> {
        let args: CrmMonArgs =
            (name == "crm_mon").then(|| parse_args(name, argv.to_vec()))?.ok()?;
        let interval = Duration::from_millis(args.interval_ms).max(MIN_REFRESH_INTERVAL);
        Some(Self {
            path: args.as_html.or(args.output_to)?,
            refresh_interval: args.daemonize.then_some(interval),
            pid_file: args.pid_file,
        })
    }

    /// Writes what `render` returns. In the daemon, it does so for ever.
    pub(super) fn write(
        &self,
        argv: &[String],
        render: impl Fn() -> Result<String, CommandError>,
    ) -> Result<(), CommandError> {
        let refresh = || write_file(&self.path, &render()?);
        match self.refresh_interval {
            Some(interval) if std::env::var_os(DAEMON_ENV_VAR).is_some() => loop {
                std::thread::sleep(interval);
                // The node may be restarting. An outdated page must not pass for a current one.
                if refresh().is_err() {
                    let _ = write_file(&self.path, "The cluster's status is not available.\n");
                }
            },
            Some(_) => refresh().and_then(|()| self.spawn_daemon(argv)),
            None => refresh(),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the daemon outlives this process")]
    fn spawn_daemon(&self, argv: &[String]) -> Result<(), CommandError> {
        let spawn = |program| {
            let mut command = Command::new(program);
            command.arg0("crm_mon").args(argv).env(DAEMON_ENV_VAR, "1").process_group(0);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        };
        let mut daemon = std::env::current_exe()
            .and_then(spawn)
            .map_err(|e| CommandError::failed(format!("cannot start the daemon: {e}")))?;
        let Some(pid_file) = &self.pid_file else { return Ok(()) };
        // Without its file, nothing could stop the daemon later.
        write_file(pid_file, &format!("{}\n", daemon.id())).inspect_err(|_| drop(daemon.kill()))
    }
}

fn write_file(path: &Path, text: &str) -> Result<(), CommandError> {
    AtomicWrite::volatile()
        .keep_permissions()
        .write(path, text)
        .map_err(|e| CommandError::failed(format!("cannot write {}: {e}", path.display())))
}
