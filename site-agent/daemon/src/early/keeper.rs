//! The keeper process, which keeps an agent running from the initramfs until power-off, so that the
//! root ticket's lease is always renewed.
//!
//! The keeper runs from a tmpfs in its own mount namespace, so it outlasts the initramfs and never
//! keeps the real root file system busy. Its processes have names that begin with `@`, because
//! systemd spares those when it switches root or shuts down.

use std::fs;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, chdir, chroot, setsid};
use tierce_config::{Config, IN_USE_CONFIG_FILE_NAME, INITRAMFS_DATA_DIR};

use super::{
    BootStateFile, EarlyStartError, KEEPER_FILE_LIST_PATH, STATE_FILE_POLL_INTERVAL, boot_identity,
    early_config_path, is_root_mount_allowed,
};

pub(super) const EARLY_AGENT_PROCESS_NAME: &str = "@tierce-agent";
const MIN_AGENT_RESTART_INTERVAL: Duration = Duration::from_secs(1);
/// The reboot request to PID 1 is repeated, because the init of an initramfs may ignore it.
const REBOOT_REQUEST_INTERVAL: Duration = Duration::from_secs(10);
/// If a clean reboot takes longer than this, the keeper resets the machine.
const REBOOT_TIMEOUT: Duration = Duration::from_mins(5);
/// The log is on tmpfs, so it is truncated at this size.
const MAX_LOG_BYTES: u64 = 1 << 20;

/// Runs until power-off, and returns only with an error.
pub(crate) fn run_keeper() -> Result<(), EarlyStartError> {
    let _lock =
        BootStateFile::KeeperLock.try_lock().ok_or(EarlyStartError::KeeperAlreadyRunning)?;
    leave_initramfs()
        .map_err(|e| EarlyStartError::Io("cannot set up the keeper's root directory", e))?;
    let config = Config::load(&early_config_path()).map_err(Box::new)?;
    let mut guard =
        start_guard(&config).map_err(|e| EarlyStartError::Io("the guard did not start", e))?;
    let (mut agent, mut reboot) = (EarlyAgent::default(), PendingReboot::default());
    while matches!(guard.try_wait(), Ok(None)) {
        if BootStateFile::RegularAgentLock.try_lock().is_some() {
            agent.ensure_running();
        } else {
            agent.kill();
        }
        if BootStateFile::RebootRequested.exists() {
            reboot.request_or_escalate(&mut guard);
        }
        if fs::metadata(BootStateFile::Log.path()).is_ok_and(|log| log.len() > MAX_LOG_BYTES) {
            let _ = fs::write(BootStateFile::Log.path(), "");
        }
        std::thread::sleep(STATE_FILE_POLL_INTERVAL * 2);
    }
    // The guard has exited. It is not restarted, because a new guard would feed the watchdog
    // without knowing the lease deadline.
    agent.kill();
    if is_root_mount_allowed() {
        // Reset through sysrq; if that is unavailable, the watchdog fires. reboot(2) is avoided,
        // because it may stop the watchdog and then hang.
        let _ = fs::write("/proc/sysrq-trigger", "b");
    }
    Err(EarlyStartError::GuardExited)
}

fn leave_initramfs() -> io::Result<()> {
    const NONE: Option<&str> = None;
    let (files, root) = (fs::read_to_string(KEEPER_FILE_LIST_PATH)?, Path::new("/tierce-keeper"));
    let in_new_root = |path: &str| root.join(path.trim_start_matches('/'));
    setsid()?;
    // Leave the cgroup of the starting unit, so that stopping the unit does not kill the keeper.
    // Not every initramfs has cgroups.
    for hierarchy in ["", "/unified", "/systemd"] {
        let procs = format!("/sys/fs/cgroup{hierarchy}/cgroup.procs");
        if Path::new(&procs).exists() {
            fs::write(procs, "0")?;
        }
    }
    fs::write("/proc/self/oom_score_adj", "-1000")?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    fs::create_dir_all(root)?;
    mount(Some("tierce"), root, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    for file in files.lines() {
        let copy = in_new_root(file);
        fs::create_dir_all(copy.parent().unwrap_or(root))?;
        fs::copy(file, copy)?;
    }
    for dir in ["/dev", "/proc", "/sys", "/run", INITRAMFS_DATA_DIR] {
        fs::create_dir_all(in_new_root(dir))?;
        mount(Some(dir), &in_new_root(dir), NONE, MsFlags::MS_BIND, NONE)?;
    }
    // Move the tmpfs to `/`. Its mount point is a directory of the initramfs, and deleting that
    // directory later would detach the mount in every namespace.
    chdir(root)?;
    mount(Some("."), "/", NONE, MsFlags::MS_MOVE, NONE)?;
    Ok(chroot(".")?)
}

fn command_with_log_output(program: &str, name: &str) -> io::Result<Command> {
    let mut command = Command::new(program);
    command.arg0(name).env_clear().env("PATH", "/usr/sbin:/usr/bin").stdin(Stdio::null());
    command
        .stdout(BootStateFile::Log.open_or_create()?)
        .stderr(BootStateFile::Log.open_or_create()?);
    Ok(command)
}

/// Builds a command that runs `tierce-agent` under the process name `name`, with its output in the
/// keeper's log.
pub(super) fn agent_command(name: &str) -> io::Result<Command> {
    command_with_log_output("/usr/bin/tierce-agent", name)
}

#[expect(clippy::disallowed_methods, reason = "starts a daemon")]
fn start_guard(config: &Config) -> io::Result<Child> {
    command_with_log_output("/usr/bin/tierce-guard", "@tierce-guard")?
        .arg("--socket")
        .arg(config.guard_socket())
        .arg("--events")
        .arg(config.guard_socket().with_extension("events"))
        .args(["--last-resort", &config.guard.mode().to_string()])
        .args(["--watchdog-timeout", &config.timing().watchdog.as_secs().to_string()])
        .spawn()
}

pub(super) fn read_keeper_log_tail() -> String {
    let log = BootStateFile::Log.read();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(10)..].join("\n")
}

#[derive(Default)]
struct EarlyAgent {
    process: Option<Child>,
    started_at: Option<Instant>,
}

impl EarlyAgent {
    #[expect(clippy::disallowed_methods, reason = "starts a daemon")]
    fn ensure_running(&mut self) {
        if self.process.take_if(|process| !matches!(process.try_wait(), Ok(None))).is_some() {
            let log = read_keeper_log_tail();
            let error = log.lines().rev().find_map(|line| line.strip_prefix("error: "));
            super::write_boot_status(&format!("the agent has ended: {}", error.unwrap_or(&log)));
        }
        if self.process.is_some()
            || self.started_at.is_some_and(|at| at.elapsed() < MIN_AGENT_RESTART_INTERVAL)
        {
            return;
        }
        self.started_at = Some(Instant::now());
        let args = ["run", "--foreground", "--config"];
        match agent_command(EARLY_AGENT_PROCESS_NAME)
            .and_then(|mut agent| agent.args(args).arg(usable_config_path()).spawn())
        {
            Ok(process) => self.process = Some(process),
            Err(e) => super::write_boot_status(&format!("the agent did not start: {e}")),
        }
    }

    /// Uses SIGKILL, because a graceful shutdown would release the root ticket. The next agent
    /// takes over the killed agent's session, with the ticket and its term.
    fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
            self.started_at = None;
        }
    }
}

/// Returns the local agent.toml if it is valid and matches this boot. Otherwise returns the saved
/// copy of the last configuration in use, so that a bad edit does not cost the lease.
fn usable_config_path() -> PathBuf {
    let configured =
        Config::load(&early_config_path()).ok().and_then(|config| boot_identity(&config));
    if configured == Some(BootStateFile::BootIdentity.read()) {
        early_config_path()
    } else {
        Path::new(INITRAMFS_DATA_DIR).join(IN_USE_CONFIG_FILE_NAME)
    }
}

#[derive(Default)]
struct PendingReboot {
    started_at: Option<Instant>,
    last_requested_at: Option<Instant>,
}

impl PendingReboot {
    fn request_or_escalate(&mut self, guard: &mut Child) {
        if self.started_at.get_or_insert_with(Instant::now).elapsed() >= REBOOT_TIMEOUT {
            let _ = guard.kill(); // `run_keeper` resets the machine when the guard exits
        }
        if self.last_requested_at.is_none_or(|at| at.elapsed() >= REBOOT_REQUEST_INTERVAL) {
            self.last_requested_at = Some(Instant::now());
            let _ = fs::write("/dev/kmsg", "<2>tierce: rebooting to give the root ticket up\n");
            let _ = kill(Pid::from_raw(1), Signal::SIGINT); // init treats this as Ctrl-Alt-Del
        }
    }
}
