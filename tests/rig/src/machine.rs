//! A simulated machine with its own network, PID and mount namespaces, which can be powered off.
//!
//! Its init process (`tierce-rig-tool init`) mounts `/proc` and a fresh `/run`, and afterwards only
//! reaps orphans. Power-off sends SIGKILL to init, and the kernel kills the rest of the PID
//! namespace. Init has a parent-death signal, so killing the rig also ends its machines.
//!
//! Each machine spawns processes on a dedicated thread, because a child's PID namespace is a
//! property of the forking thread.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Read as _;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::Pid;
use tierce_containment::{Cgroup, find_cgroup_root};
use tierce_tests::wait::poll_until;

use crate::error::{Result, RigError};
use crate::limits::POWER_OFF_TIMEOUT;
use crate::multicall;
use crate::net::Namespace;
use crate::proc::{ChildProcess, CpuTime, read_cpu_time};

/// Maps the init process of each running machine to the device number of its `/run`. The cleanup
/// after a signal keeps this lock until the process exits.
pub(crate) fn lock_running_machines() -> MutexGuard<'static, BTreeMap<Pid, u64>> {
    static RUNNING_MACHINES: Mutex<BTreeMap<Pid, u64>> = Mutex::new(BTreeMap::new());
    RUNNING_MACHINES.lock().unwrap_or_else(PoisonError::into_inner)
}

type SpawnResult = std::io::Result<Child>;

struct SpawnRequest {
    command: Command,
    result_tx: mpsc::Sender<SpawnResult>,
}

/// Powers off when dropped.
#[derive(Debug)]
pub struct Machine {
    name: String,
    init_program: PathBuf,
    namespace: Arc<Namespace>,
    interfaces_down_when_off: &'static [&'static str],
    powered_on_state: Option<PoweredOnState>,
}

#[derive(Debug)]
struct PoweredOnState {
    init_process: ChildProcess,
    mount_namespace: Arc<OwnedFd>,
    pid_namespace_inode: u64,
    spawn_request_tx: Option<mpsc::Sender<SpawnRequest>>,
    spawner_thread: Option<JoinHandle<()>>,
}

impl Machine {
    /// The machine starts powered on.
    pub fn new(name: &str, tool: &Path, namespace: &Arc<Namespace>) -> Result<Self> {
        let mut machine = Self {
            name: name.to_owned(),
            init_program: tool.to_owned(),
            namespace: Arc::clone(namespace),
            interfaces_down_when_off: &[],
            powered_on_state: None,
        };
        machine.power_on()?;
        Ok(machine)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn namespace(&self) -> &Arc<Namespace> {
        &self.namespace
    }

    /// Makes `power_off` take `interfaces` down. The network namespace survives a power-off, so the
    /// kernel would otherwise close the machine's connections and still answer on its addresses.
    /// The caller must bring the interfaces up again at boot.
    pub fn set_interfaces_down_when_off(&mut self, interfaces: &'static [&'static str]) {
        self.interfaces_down_when_off = interfaces;
    }

    /// Starts only init, with an empty `/run`. Does nothing if the machine is already on.
    pub fn power_on(&mut self) -> Result<()> {
        if self.powered_on_state.is_some() {
            return Ok(());
        }
        let (requests, queue) = mpsc::channel::<SpawnRequest>();
        let (ready, booted) = mpsc::channel();
        let thread = std::thread::Builder::new().name(format!("machine {}", self.name));
        let thread = thread.spawn(move || {
            let _ = ready.send(unshare(CloneFlags::CLONE_NEWPID));
            while let Ok(SpawnRequest { mut command, result_tx }) = queue.recv() {
                let _ = result_tx.send(command.spawn());
            }
        });
        let map_error = || RigError::io(format!("powering on {}", self.name));
        let thread = thread.map_err(map_error())?;
        let booted = booted.recv().unwrap_or(Err(nix::errno::Errno::EAGAIN));
        booted.map_err(RigError::io(format!("powering on {}", self.name)))?;
        let mut init = Command::new(&self.init_program);
        init.arg0(multicall::INIT_PROGRAM_NAME)
            .arg("init")
            .stdin(Stdio::null())
            .stdout(Stdio::piped());
        self.namespace.enter_on_spawn(&mut init)?;
        kill_on_parent_exit(&mut init);
        let mut child = request_spawn(&requests, init).map_err(map_error())?;
        let mut greeting = [0; 6];
        let outcome = child.stdout.take().map(|mut s| s.read_exact(&mut greeting));
        let init_process = ChildProcess::new(format!("the init process of {}", self.name), child);
        if !matches!(outcome, Some(Ok(()))) || greeting != *b"ready\n" {
            let outcome = "init could not mount /proc and /run".to_owned();
            return Err(RigError::UnexpectedResponse {
                request: format!("powering on {}", self.name),
                response: outcome,
            });
        }
        let namespace_path = |kind: &str| format!("/proc/{}/ns/{kind}", init_process.pid());
        let mounts = File::open(namespace_path("mnt")).map_err(map_error())?;
        let namespace_inode = fs::metadata(namespace_path("pid")).map_err(map_error())?.ino();
        let run_dir = fs::metadata(format!("/proc/{}/root/run", init_process.pid()));
        lock_running_machines().insert(init_process.pid(), run_dir.map_err(map_error())?.dev());
        let mounts = Arc::new(OwnedFd::from(mounts));
        self.powered_on_state = Some(PoweredOnState {
            init_process,
            mount_namespace: mounts,
            pid_namespace_inode: namespace_inode,
            spawn_request_tx: Some(requests),
            spawner_thread: Some(thread),
        });
        Ok(())
    }

    /// Blocks until all processes have died, for at most `POWER_OFF_TIMEOUT`.
    pub fn power_off(&mut self) {
        let Some(mut running) = self.powered_on_state.take() else { return };
        let run_device = lock_running_machines().remove(&running.init_process.pid());
        for interface in self.interfaces_down_when_off {
            let _ = self.namespace.run_ip(&["link", "set", interface, "down"]);
        }
        let _ = running.init_process.signal(Signal::SIGKILL);
        // Count init as dead. It no longer runs, but it lingers until all other processes in its
        // namespace have been reaped.
        let init_process = running.init_process.pid();
        let is_dead = |pid: &Pid| *pid == init_process || !is_alive(*pid);
        poll_until(POWER_OFF_TIMEOUT, || {
            pids_in_namespace(running.pid_namespace_inode).iter().all(is_dead).then_some(())
        });
        if let Some(device) = run_device {
            remove_cgroups(device);
        }
        running.spawn_request_tx = None;
        if let Some(thread) = running.spawner_thread.take() {
            let _ = thread.join();
        }
        // Reap init on another thread. Waiting here could deadlock, because init only exits after
        // the caller has reaped the processes that it started on this machine.
        let mut init_process = running.init_process;
        std::thread::spawn(move || init_process.kill());
    }

    pub fn is_on(&self) -> bool {
        self.powered_on_state.is_some()
    }

    /// Appends the program's stdout and stderr to `log`.
    pub fn start_process(
        &self,
        name: &str,
        mut command: Command,
        log: &Path,
    ) -> Result<ChildProcess> {
        let map_error = || RigError::io(format!("starting {name} on {}", self.name));
        let log = OpenOptions::new().create(true).append(true).open(log).map_err(map_error())?;
        let stdout = log.try_clone().map_err(map_error())?;
        command.stdin(Stdio::null()).stdout(stdout).stderr(log);
        let child = self.spawn(command)?.map_err(map_error())?;
        Ok(ChildProcess::new(format!("{name} on {}", self.name), child))
    }

    /// Runs `command` to completion. A non-zero exit status is an error.
    pub fn run(&self, mut command: Command) -> Result<Output> {
        let context = format!("{} on {}", command.get_program().display(), self.name);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let child = self.spawn(command)?.map_err(RigError::io(context.clone()))?;
        crate::proc::require_success(context, child.wait_with_output())
    }

    fn spawn(&self, mut command: Command) -> Result<SpawnResult> {
        let off = || RigError::MachineOff(self.name.clone());
        let running = self.powered_on_state.as_ref().ok_or_else(off)?;
        let requests = running.spawn_request_tx.as_ref().ok_or_else(off)?;
        for variable in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(variable);
        }
        self.namespace.enter_on_spawn(&mut command)?;
        let mounts = Arc::clone(&running.mount_namespace);
        // SAFETY: the closure runs between fork and exec, and only makes system calls on captured
        // values.
        unsafe {
            command.pre_exec(move || {
                // The child must not inherit the signals that the rig has blocked.
                SigSet::empty().thread_set_mask()?;
                Ok(setns(&*mounts, CloneFlags::CLONE_NEWNS)?)
            });
        }
        Ok(request_spawn(requests, command))
    }

    /// The PID as the host sees it. `None` while powered off.
    pub fn init_pid(&self) -> Option<Pid> {
        self.powered_on_state.as_ref().map(|running| running.init_process.pid())
    }

    /// Returns the path under which the host reaches the machine's absolute `path`, or `None` while
    /// the machine is powered off.
    pub fn path_seen_from_host(&self, path: &str) -> Option<PathBuf> {
        Some(PathBuf::from(format!("/proc/{}/root{path}", self.init_pid()?)))
    }

    /// Returns the PID and command name of every process except init.
    pub fn processes(&self) -> Vec<(Pid, String)> {
        let Some(running) = &self.powered_on_state else { return Vec::new() };
        let named = |pid: Pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            (pid, name.trim().to_owned())
        };
        let candidates = pids_in_namespace(running.pid_namespace_inode).into_iter();
        candidates.filter(|pid| *pid != running.init_process.pid()).map(named).collect()
    }

    /// Summed over all processes except init.
    pub fn cpu_time(&self) -> CpuTime {
        let times = self.processes().into_iter().filter_map(|(pid, _)| read_cpu_time(pid));
        times.fold(CpuTime::default(), |a, b| a + b)
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// Removes the cgroups of a machine's resources once they are empty. Their names end with `device`,
/// the device number of the machine's `/run`.
pub(crate) fn remove_cgroups(device: u64) {
    let Ok(Ok(entries)) = find_cgroup_root().map(fs::read_dir) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        if name.starts_with("tierce-") && name.ends_with(&format!("-{device:x}")) {
            let cgroup = Cgroup::new(entry.path());
            let _ = cgroup.wait_until_empty(POWER_OFF_TIMEOUT).and_then(|_| cgroup.remove());
        }
    }
}

fn pids_in_namespace(namespace_inode: u64) -> Vec<Pid> {
    let Ok(entries) = fs::read_dir("/proc") else { return Vec::new() };
    let candidates = entries.flatten().filter_map(|e| e.file_name().to_str()?.parse::<i32>().ok());
    let is_member = |pid: &i32| {
        fs::metadata(format!("/proc/{pid}/ns/pid")).is_ok_and(|m| m.ino() == namespace_inode)
    };
    candidates.filter(is_member).map(Pid::from_raw).collect()
}

/// A zombie counts as dead.
pub(crate) fn is_alive(pid: Pid) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

fn request_spawn(requests: &mpsc::Sender<SpawnRequest>, command: Command) -> SpawnResult {
    let ended = || std::io::Error::other("the machine's thread has ended");
    let (result_tx, result_rx) = mpsc::channel();
    requests.send(SpawnRequest { command, result_tx }).map_err(|_| ended())?;
    result_rx.recv().unwrap_or_else(|_| Err(ended()))
}

/// The kernel sends SIGKILL as soon as the spawning thread exits, even if its process lives on.
pub(crate) fn kill_on_parent_exit(command: &mut Command) {
    // SAFETY: runs in the child between fork and exec; one system call.
    unsafe {
        command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
}
