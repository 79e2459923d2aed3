//! Power control for a rig machine through OpenIPMI's `ipmi_sim`. The simulator calls a script for
//! each chassis command, and the script forwards it to the rig over a FIFO. A power-off kills all
//! processes of the machine at once.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddrV4;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo, setsid};
use tempfile::TempDir;
use tierce_tests::wait::poll_until;

use crate::error::{Result, RigError};
use crate::files::create_temp_dir;
use crate::limits::DAEMON_START_TIMEOUT;
use crate::machine::Machine;
use crate::net::Namespace;

/// The user name and the password that every simulated BMC accepts.
pub const IPMI_CREDENTIALS: (&str, &str) = ("ipmiusr", "hunter2");

/// The parameters with which `fence_ipmilan` reaches the BMC at `address`.
pub(crate) fn fence_ipmilan_params(address: SocketAddrV4) -> Vec<(&'static str, String)> {
    let login = [
        ("username", IPMI_CREDENTIALS.0),
        ("password", IPMI_CREDENTIALS.1),
        ("lanplus", "1"),
        ("cipher", "3"),
    ];
    let mut params = vec![("ip", address.ip().to_string()), ("ipport", address.port().to_string())];
    params.extend(login.map(|(key, value)| (key, value.to_owned())));
    params
}

/// Starts a machine's programs after each power-on.
type BootHook = Box<dyn Fn(&Machine) + Send>;

#[derive(Debug, Default)]
struct ChassisState {
    ignores_power_commands: AtomicBool,
    ipmi_power_off_count: AtomicUsize,
}

/// A simulated BMC, which owns the machine that it controls.
#[derive(Debug)]
pub struct Bmc {
    machine: Arc<Mutex<Machine>>,
    chassis: Arc<ChassisState>,
    ipmi_sim_process: Child,
    request_fifo: PathBuf,
    controller_thread: Option<JoinHandle<()>>,
    _dir: TempDir,
}

impl Bmc {
    /// Calls `boot` now and after each power-on. Returns once the BMC listens at `address` in
    /// `network`.
    pub fn new(
        machine: Machine,
        network: &Namespace,
        address: SocketAddrV4,
        boot: impl Fn(&Machine) + Send + 'static,
    ) -> Result<Self> {
        let context = || RigError::io(format!("starting the BMC of {}", machine.name()));
        let dir = create_temp_dir("bmc-")?;
        let path = |file: &str| dir.path().join(file);
        for fifo in ["asks", "done"] {
            mkfifo(&path(fifo), Mode::S_IRWXU).map_err(|e| context()(e.into()))?;
        }
        write_chassis_script(dir.path()).map_err(context())?;
        boot(&machine);
        let open = |file: &str| OpenOptions::new().read(true).write(true).open(path(file));
        let (requests, acks) = (open("asks").map_err(context())?, open("done").map_err(context())?);
        let simulator = spawn_ipmi_sim(network, dir.path(), address).map_err(context())?;
        let machine = Arc::new(Mutex::new(machine));
        let chassis = Arc::new(ChassisState::default());
        let controller = PowerController {
            machine: Arc::clone(&machine),
            chassis: Arc::clone(&chassis),
            power_state_file: path("power"),
            boot_hook: Box::new(boot),
        };
        let controller_thread =
            std::thread::spawn(move || controller.serve_requests(requests, acks));
        let (requests, controller_thread) = (path("asks"), Some(controller_thread));
        let bmc = Self {
            machine,
            chassis,
            ipmi_sim_process: simulator,
            request_fifo: requests,
            controller_thread,
            _dir: dir,
        };
        let port = format!(":{:04X} ", address.port());
        let listens =
            || fs::read_to_string("/proc/thread-self/net/udp").is_ok_and(|t| t.contains(&port));
        let listening = poll_until(DAEMON_START_TIMEOUT, || {
            network.run_inside(listens).is_ok_and(|listening| listening).then_some(())
        });
        listening.map(|()| bmc).ok_or_else(|| RigError::TimedOut {
            condition: format!("ipmi_sim listens at {address}"),
            timeout: DAEMON_START_TIMEOUT,
            log_tails: String::new(),
        })
    }

    /// While set, the BMC acknowledges power commands without executing them.
    pub fn set_ignore_power_commands(&self, ignore: bool) {
        self.chassis.ignores_power_commands.store(ignore, Ordering::SeqCst);
    }

    /// Counts only power-offs through IPMI, not calls of `power_off`.
    pub fn ipmi_power_off_count(&self) -> usize {
        self.chassis.ipmi_power_off_count.load(Ordering::SeqCst)
    }

    /// Returns before the machine has booted. Has no effect if the machine is on.
    pub fn power_on(&self) -> Result<()> {
        let requests = OpenOptions::new().write(true).open(&self.request_fifo);
        let result = requests.and_then(|mut requests| requests.write_all(b"boot\n"));
        result.map_err(RigError::io("requesting a power-on from the BMC"))
    }

    /// Bypasses IPMI, but updates the power state that the BMC reports.
    pub fn power_off(&self) -> Result<()> {
        self.lock_machine().power_off();
        fs::write(self.request_fifo.with_file_name("power"), "0")
            .map_err(RigError::io("writing the BMC's power state"))
    }

    /// Suspends or resumes `ipmi_sim`. IPMI requests time out while it is suspended.
    pub fn set_hung(&self, is_hung: bool) -> Result<()> {
        let signal = if is_hung { Signal::SIGSTOP } else { Signal::SIGCONT };
        let result = kill(Pid::from_raw(self.ipmi_sim_process.id().cast_signed()), signal);
        result.map_err(RigError::io("signalling ipmi_sim"))
    }

    /// Power commands block until the returned `MutexGuard` is dropped.
    pub fn lock_machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Bmc {
    fn drop(&mut self) {
        let _ = self.ipmi_sim_process.kill();
        let _ = self.ipmi_sim_process.wait();
        let result = OpenOptions::new().write(true).open(&self.request_fifo);
        if result.is_ok_and(|mut requests| requests.write_all(b"end\n").is_ok())
            && let Some(controller_thread) = self.controller_thread.take()
        {
            let _ = controller_thread.join();
        }
    }
}

struct PowerController {
    machine: Arc<Mutex<Machine>>,
    chassis: Arc<ChassisState>,
    power_state_file: PathBuf,
    boot_hook: BootHook,
}

impl PowerController {
    /// Each request is one line: "0" or "1" from the chassis script, "boot" or "end" from the rig.
    fn serve_requests(&self, requests: File, mut acks: File) {
        for line in BufReader::new(requests).lines().map_while(std::io::Result::ok) {
            if line == "end" {
                return;
            }
            if line == "boot" {
                self.set_power(true);
                continue; // the rig expects no acknowledgement
            }
            if !self.chassis.ignores_power_commands.load(Ordering::SeqCst) {
                self.set_power(line == "1");
            }
            let _ = acks.write_all(b"ok\n");
        }
    }

    fn set_power(&self, on: bool) {
        let mut machine = self.machine.lock().unwrap_or_else(PoisonError::into_inner);
        if !on {
            machine.power_off();
            self.chassis.ipmi_power_off_count.fetch_add(1, Ordering::SeqCst);
        } else if !machine.is_on() && machine.power_on().is_ok() {
            (self.boot_hook)(&machine);
        }
        let _ = fs::write(&self.power_state_file, if machine.is_on() { "1" } else { "0" });
    }
}

fn write_chassis_script(dir: &Path) -> std::io::Result<()> {
    let script = format!(
        "#!/bin/sh\ncd '{}' || exit 1\ncase \"$2 $3\" in\n\
         'get power') echo \"power:$(cat power)\" ;;\n\
         'get boot') echo boot:default ;;\n\
         'set power') echo \"$4\" > asks; read -r _ < done ;;\n\
         esac\nexit 0\n",
        dir.display()
    );
    fs::write(dir.join("power"), "1")?;
    fs::write(dir.join("chassis"), script)?;
    fs::set_permissions(dir.join("chassis"), fs::Permissions::from_mode(0o755))
}

fn spawn_ipmi_sim(
    network: &Namespace,
    dir: &Path,
    address: SocketAddrV4,
) -> std::io::Result<Child> {
    let log = File::create(dir.join("sim.log"))?;
    let mut simulator = Command::new("sh");
    simulator
        .args(["-c", include_str!("../../ipmi-sim.sh"), "ipmi-sim.sh"])
        .args([
            &address.ip().to_string(),
            &address.port().to_string(),
            IPMI_CREDENTIALS.0,
            IPMI_CREDENTIALS.1,
        ])
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    network.enter_on_spawn(&mut simulator).map_err(std::io::Error::other)?;
    // SAFETY: runs in the child between fork and exec; only system calls.
    unsafe {
        // A real BMC has its own processor. Linux divides the CPU among sessions, so this keeps the
        // simulator from competing with all daemons of the rig for one share.
        simulator.pre_exec(|| Ok(setsid().map(drop)?));
        simulator.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?));
    }
    simulator.spawn()
}
