//! A test machine: a container or QEMU guest with its own uptime, boot id and cgroup.
//! `scripts/machine.sh` creates and controls it.

use std::fs;
use std::io::{Read as _, Seek as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tierce_tests::wait::Wait;

use crate::page::MachineSpec;

/// Has one subdirectory per machine, and exists only inside the sandbox.
const TESTBED_DIR: &str = "/run/testbed";
/// Also limits a shutdown. systemd kills a unit that blocks a shutdown only after 90 s, so this
/// shorter timeout exposes such a unit.
const BOOT_TIMEOUT: Duration = Duration::from_secs(75);
const COMMAND_TIMEOUT: &str = "240s";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InitSystem {
    Systemd,
    /// systemd on a kernel of its own, under QEMU.
    SystemdInQemu,
    /// Init scripts start the daemons directly.
    None,
}

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
    init: InitSystem,
    requested_reboots: AtomicUsize,
}

impl Machine {
    /// Creates the machine powered off, and starts its BMC if it has one.
    pub(crate) fn create(host: &MachineSpec, lower_dirs: &str, init: InitSystem) -> Result<Self> {
        let init = if host.is_qemu_guest { InitSystem::SystemdInQemu } else { init };
        let machine = Self {
            name: host.name.clone(),
            address: host.address,
            init,
            requested_reboots: AtomicUsize::new(0),
        };
        let number = host.address.octets()[3].to_string();
        let init = match init {
            InitSystem::Systemd => "systemd",
            InitSystem::SystemdInQemu => "guest",
            InitSystem::None => "none",
        };
        machine.run_machine_script(&["create", &number, lower_dirs, init])?;
        if let Some(bmc) = host.bmc_address {
            capture_output(
                Command::new(script_path("bmc.sh")).args([&host.name, &bmc.to_string()]),
            )?;
        }
        Ok(machine)
    }

    /// The machine's address on a second network, which the test's observers use and which no event
    /// cuts.
    pub(crate) fn witness_network_address(&self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, self.address.octets()[3])
    }

    /// Does nothing if the machine has power.
    pub(crate) fn power_on(&self) -> Result<()> {
        self.run_machine_script(&["power_on"]).map(drop)
    }

    pub(crate) fn power_off(&self) -> Result<()> {
        self.run_machine_script(&["power_off"]).map(drop)
    }

    pub(crate) fn wait_for_boot(&self) -> Result<()> {
        let check = match self.init {
            InitSystem::Systemd | InitSystem::SystemdInQemu => {
                "systemctl is-system-running --wait | grep -E 'running|degraded'"
            }
            InitSystem::None => "test -d /run/lock",
        };
        let timeout =
            if self.init == InitSystem::SystemdInQemu { 4 * BOOT_TIMEOUT } else { BOOT_TIMEOUT };
        let wait = Wait::new("the boot", timeout).with_interval(Duration::from_millis(500));
        wait.with_diagnostics(|| self.read_file("console")).try_until(|| self.run_shell(check))?;
        Ok(())
    }

    pub(crate) fn reboot(&self) -> Result<()> {
        let boots = self.boot_count();
        self.requested_reboots.fetch_add(1, Ordering::Relaxed);
        // An error is ignored, because the shutdown may kill the command before it returns.
        let _ = self.run_logged("reboot");
        Wait::new("the shutdown", BOOT_TIMEOUT).try_until(|| self.boot_count() > boots)?;
        self.wait_for_boot()
    }

    fn boot_count(&self) -> usize {
        self.read_file("boots").lines().count()
    }

    /// Grows with each power-off by the BMC, and with each reboot that no test has requested.
    pub(crate) fn unrequested_reset_count(&self) -> usize {
        let reboots = self.read_file("reboots").lines().count();
        let unrequested = reboots.saturating_sub(self.requested_reboots.load(Ordering::Relaxed));
        self.read_file("fencings").lines().count() + unrequested
    }

    /// The other end of the machine's eth0.
    pub(crate) fn bridge_port(&self) -> String {
        format!("{}-0", self.name)
    }

    /// Attaches the machine's eth0 to the bridge, or detaches it. The link stays up, so the machine
    /// sees only packet loss.
    pub(crate) fn set_connected(&self, connected: bool) -> Result<()> {
        let master: &[_] = if connected { &["master", "br0"] } else { &["nomaster"] };
        let link = self.bridge_port();
        capture_output(Command::new("ip").args(["link", "set", &link]).args(master)).map(drop)
    }

    /// Freezes or thaws the file system of /var/lib/tierce.
    pub(crate) fn set_disk_frozen(&self, frozen: bool) -> Result<()> {
        let action = if frozen { "--freeze" } else { "--unfreeze" };
        capture_output(Command::new("fsfreeze").arg(action).arg(self.path("state"))).map(drop)
    }

    /// Like `run_shell`, but also writes the commands and their output to the scenario's
    /// transcript.
    pub(crate) fn run_logged(&self, commands: &str) -> Result<String> {
        eprintln!("{}# {commands}", self.name);
        self.run_shell(commands).inspect(|text| eprint!("{text}"))
    }

    /// Runs shell commands as root. Both the result and the error contain their output.
    pub(crate) fn run_shell(&self, commands: &str) -> Result<String> {
        self.exec(&["sh", "-euc", commands])
    }

    pub(crate) fn exec(&self, argv: &[&str]) -> Result<String> {
        self.run_machine_script(
            &[&["enter", "timeout", "--verbose", COMMAND_TIMEOUT], argv].concat(),
        )
    }

    /// Returns the log of all boots. The machine may be off.
    pub(crate) fn read_journal(&self) -> Result<String> {
        let dump = match self.init {
            InitSystem::Systemd => {
                "journalctl --all --output=short-precise --directory=/var/log/journal"
            }
            InitSystem::SystemdInQemu => return Ok(self.read_file("console")),
            InitSystem::None => "cat /var/log/tierce-*.log",
        };
        // Use the machine's own journalctl, because the host's may be too old for its journal
        // files.
        let mut command = Command::new("unshare");
        command.arg("--mount-proc").arg("--root").arg(self.path("root"));
        capture_output(command.args(["sh", "-c", dump]))
    }

    fn run_machine_script(&self, args: &[&str]) -> Result<String> {
        capture_output(Command::new(script_path("machine.sh")).arg(&self.name).args(args))
            .with_context(|| format!("at {}", self.name))
    }

    fn path(&self, file: &str) -> PathBuf {
        Path::new(TESTBED_DIR).join(&self.name).join(file)
    }

    fn read_file(&self, file: &str) -> String {
        let bytes = fs::read(self.path(file)).expect("machine.sh creates the file");
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

pub(crate) fn script_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(name)
}

/// Runs `command`, and returns both of its output streams as one text.
pub(crate) fn capture_output(command: &mut Command) -> Result<String> {
    // The output goes to a file. Daemons that the command starts would inherit a pipe and keep it
    // open, so reading it would never end.
    let mut file = tempfile::tempfile_in("/dev/shm")?;
    command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file.try_clone()?);
    let status = command
        .status()
        .with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    ensure!(status.success(), "{status}\n{text}");
    Ok(text)
}
