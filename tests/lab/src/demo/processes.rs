//! Starts, finds and ends the demo's processes.
//!
//! Guards, services and restarted nodes are not children of the demo. Cleanup recognizes them by
//! their command lines, which contain a path in the demo's directory.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_containment::{Registry, ReplicaContainment};

use super::cluster::{SITES, TICKET_NAME_PREFIX};
use super::limits::{DEMO_EXIT_POLL_INTERVAL, SHUTDOWN_TIMEOUT};
use super::nodes::{NODE_SITE, NODES};
use super::service::is_alive;

/// Cleanup recognizes the demo's processes by one of these first arguments. `serve` is the built-in
/// store, and `run` is a node.
const DEMO_PROCESS_SUBCOMMANDS: [&str; 8] =
    ["agent", "observe", "arbitrator", "guard", "demo-service", "demo-fence", "serve", "run"];
/// The reaper process is given a path that ends in this name or in `KEEP_DIR_MARKER`. The name
/// tells it whether to remove the demo's directory.
pub(super) const REMOVE_DIR_MARKER: &str = "tidy";
pub(super) const KEEP_DIR_MARKER: &str = "keep";

/// The child gets SIGTERM even if the demo dies of SIGKILL, and can then stop its services and its
/// guard cleanly.
pub(super) fn set_parent_death_signal(command: &mut Command) {
    // SAFETY: runs in the child between fork and exec; it is one system call, which neither
    // allocates nor takes a lock.
    unsafe {
        command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?));
    }
}

/// The process gets its own process group, and none of systemd's notification variables.
pub(super) fn detached_command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).process_group(0);
    command.env_remove("NOTIFY_SOCKET").env_remove("WATCHDOG_USEC").env_remove("WATCHDOG_PID");
    command
}

pub(super) fn child_pid(child: &Child) -> Pid {
    Pid::from_raw(child.id().cast_signed())
}

/// The main function of the reaper process. Waits for the demo process `owner` to exit, and kills
/// what it has left running. `marker` is a path in the demo's directory. If it ends in
/// `REMOVE_DIR_MARKER`, that directory is removed too.
pub(super) fn clean_up_after_demo_exits(owner: i32, marker: &Path) {
    while is_alive(Pid::from_raw(owner)) {
        std::thread::sleep(DEMO_EXIT_POLL_INTERVAL);
    }
    let Some(dir) = marker.parent() else { return };
    kill_processes(&dir.join(NODE_SITE));
    // The members have received the parent-death signal. Give them time to stop cleanly.
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    while !find_demo_processes(dir).is_empty() && Instant::now() < deadline {
        std::thread::sleep(DEMO_EXIT_POLL_INTERVAL);
    }
    kill_demo_processes(dir, owner.cast_unsigned());
    if marker.ends_with(REMOVE_DIR_MARKER) {
        let _ = fs::remove_dir_all(dir);
    }
}

/// Signals the processes of `dir` until none is left. Returns false if that takes over a second.
pub(super) fn kill_processes(dir: &Path) -> bool {
    let deadline = Instant::now() + Duration::from_secs(1);
    loop {
        let remaining = find_demo_processes(dir);
        if remaining.is_empty() || Instant::now() >= deadline {
            return remaining.is_empty();
        }
        for pid in remaining {
            // PostgreSQL gets SIGQUIT, because after SIGKILL it would leave a segment of shared
            // memory behind.
            let signal = if is_postgres(pid, dir) { Signal::SIGQUIT } else { Signal::SIGKILL };
            let _ = kill(pid, signal);
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Kills the remaining processes, and removes their cgroups. `owner` is the demo's PID.
pub(super) fn kill_demo_processes(dir: &Path, owner: u32) {
    kill_processes(dir);
    for node in NODES {
        let _ = Registry::new(&dir.join(NODE_SITE).join(node).to_string_lossy()).purge();
    }
    for site in SITES {
        let registry = Registry::new(&dir.join(site).to_string_lossy());
        let _ = registry.purge(); // the registry exists only under root
        let store = ReplicaContainment::for_ticket_store(
            registry,
            &format!("{TICKET_NAME_PREFIX}-{owner}"),
        );
        if let Ok(observer) = store.control_cgroup() {
            let _ = observer.kill().and_then(|()| observer.wait_until_empty(SHUTDOWN_TIMEOUT));
        }
        store.remove_cgroups();
    }
}

/// PostgreSQL processes are recognized by their working directory, which is the data directory.
fn is_postgres(pid: Pid, dir: &Path) -> bool {
    fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(dir))
        && fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"postgres\n")
}

/// Finds the demo's PostgreSQL, and the daemons that have a path below `dir` among their arguments.
/// Excludes the reaper and the calling process.
pub(super) fn find_demo_processes(dir: &Path) -> Vec<Pid> {
    let mut prefix = dir.as_os_str().as_encoded_bytes().to_vec();
    prefix.push(b'/');
    let own_pid = std::process::id().cast_signed();
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = entries.flatten().filter_map(|e| e.file_name().to_str()?.parse::<i32>().ok());
    let is_demo_process = |pid: &i32| {
        let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let args: Vec<&[u8]> = line.split(|b| *b == 0).collect();
        let is_role =
            |arg: &&[u8]| DEMO_PROCESS_SUBCOMMANDS.iter().any(|role| role.as_bytes() == *arg);
        args.get(1).is_some_and(is_role)
            && args.get(2) != Some(&&b"tidy"[..])
            && args.iter().any(|arg| arg.starts_with(&prefix))
    };
    pids.filter(|pid| {
        *pid != own_pid && (is_demo_process(pid) || is_postgres(Pid::from_raw(*pid), dir))
    })
    .map(Pid::from_raw)
    .filter(|pid| is_alive(*pid))
    .collect()
}
