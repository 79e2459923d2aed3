//! Runs a hook once, with a clean environment, at low priority, and as the user chosen by `RunAs`.

use std::ffi::CString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use nix::unistd::{User, geteuid, getgrouplist, setgid, setgroups, setuid, write};
use tierce_executor::{Outcome, run_program};

use crate::EnvVars;

const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const MAX_OUTPUT_LINE_CHARS: usize = 200;

/// A program that sends alerts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// Must be unique within the daemon.
    pub name: String,
    pub argv: Vec<String>,
    /// Passed in addition to the event's variables.
    pub env: EnvVars,
    /// On timeout, the hook's whole process group is killed.
    pub timeout: Duration,
    pub max_attempts: u32,
    pub run_as: RunAs,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunAs {
    DaemonUser,
    User(String),
    /// If the daemon is root, the hook runs as `hacluster`, or as `nobody` on a machine without
    /// that account. Otherwise the hook runs as the daemon's user.
    Unprivileged,
}

impl RunAs {
    fn resolve_user(&self) -> io::Result<Option<User>> {
        let find_user = |name: &str| {
            User::from_name(name)?.ok_or_else(|| io::Error::other(format!("no user {name}")))
        };
        match self {
            Self::User(name) => find_user(name).map(Some),
            Self::Unprivileged if geteuid().is_root() => {
                find_user("hacluster").or_else(|_| find_user("nobody")).map(Some)
            }
            Self::DaemonUser | Self::Unprivileged => Ok(User::from_uid(geteuid()).ok().flatten()),
        }
    }
}

pub(crate) struct HookResult {
    pub(crate) failure: Option<String>,
    /// The last non-empty line of stderr, or else of stdout.
    pub(crate) last_output_line: String,
}

impl Hook {
    pub(crate) fn run(&self, event: &EnvVars) -> HookResult {
        let outcome = match self.spawn_and_wait(event) {
            Ok(outcome) => outcome,
            Err(e) => {
                let failure = Some(format!("cannot start the program: {e}"));
                return HookResult { failure, last_output_line: String::new() };
            }
        };
        let failure = match (outcome.exit_code, outcome.signal) {
            _ if !outcome.reason.is_empty() => Some(outcome.reason.clone()),
            (Some(0), _) => None,
            (Some(code), _) => Some(format!("exit code {code}")),
            (None, signal) => Some(format!("killed by signal {}", signal.unwrap_or_default())),
        };
        let last_line =
            outcome.stdout.lines().chain(outcome.stderr.lines()).rfind(|l| !l.is_empty());
        let output = last_line.unwrap_or_default().chars().take(MAX_OUTPUT_LINE_CHARS).collect();
        HookResult { failure, last_output_line: output }
    }

    fn spawn_and_wait(&self, event: &EnvVars) -> io::Result<Outcome> {
        // `nice` lowers the hook's priority. It also protects the daemon: a forked child holds the
        // daemon's locks and sockets until its first `exec`, and an `exec` of the hook itself could
        // block on a hung file system.
        let mut command = Command::new("nice");
        command.args(["-n", "10", "--"]).args(&self.argv);
        command.env_clear().env("PATH", SEARCH_PATH).current_dir("/");
        let mut ids = None;
        if let Some(user) = self.run_as.resolve_user()? {
            command.env("HOME", &user.dir).env("USER", &user.name);
            if user.uid != geteuid() {
                let groups = getgrouplist(&CString::new(user.name)?, user.gid)?;
                ids = Some((groups, user.gid, user.uid));
            }
        }
        command.envs(self.env.iter().chain(event).cloned());
        // SAFETY: runs in the child between fork and exec; these are plain system calls that do
        // not allocate, and the closure owns their arguments.
        unsafe {
            command.pre_exec(move || {
                // The OOM killer should choose a hook rather than a database.
                let score = open(c"/proc/self/oom_score_adj", OFlag::O_WRONLY, Mode::empty());
                let _ = score.and_then(|file| write(&file, b"500"));
                if let Some((groups, gid, uid)) = &ids {
                    setgroups(groups)?;
                    setgid(*gid)?;
                    setuid(*uid)?;
                }
                Ok(())
            });
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(run_program(command, self.timeout)))
    }
}
