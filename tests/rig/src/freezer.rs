//! Freezes all processes of a machine at once, while its clocks keep running.
//!
//! This uses the cgroup v1 freezer. Unlike SIGSTOP, no signal can undo it, not even SIGKILL.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tierce_tests::wait::poll_until;

use crate::error::{Result, RigError};
use crate::machine::Machine;

const FREEZER_CGROUP_ROOT: &str = "/sys/fs/cgroup/freezer";
const FREEZE_OR_THAW_TIMEOUT: Duration = Duration::from_secs(2);

/// Thaws the machine when dropped.
#[derive(Debug)]
pub struct FrozenMachine {
    cgroup_dir: PathBuf,
}

impl FrozenMachine {
    /// Requires a mounted and writable cgroup v1 freezer.
    pub fn is_supported() -> bool {
        let probe =
            Path::new(FREEZER_CGROUP_ROOT).join(format!("tierce-rig-{}-probe", std::process::id()));
        fs::create_dir(&probe).is_ok() && fs::remove_dir(&probe).is_ok()
    }

    /// Returns once the kernel reports the cgroup as frozen.
    pub fn freeze(machine: &Machine) -> Result<Self> {
        let name = format!("tierce-rig-{}-{}", std::process::id(), machine.name());
        let frozen = Self { cgroup_dir: Path::new(FREEZER_CGROUP_ROOT).join(name) };
        let context = || RigError::io(format!("freezing {}", machine.name()));
        fs::create_dir(&frozen.cgroup_dir).map_err(context())?;
        for (pid, _) in machine.processes() {
            // The write fails harmlessly if the process has just exited.
            let _ = fs::write(frozen.cgroup_dir.join("cgroup.procs"), pid.to_string());
        }
        frozen.write_freezer_state("FROZEN").map_err(context())?;
        let state = || fs::read_to_string(frozen.cgroup_dir.join("freezer.state")).ok();
        let frozen_state =
            poll_until(FREEZE_OR_THAW_TIMEOUT, || state().filter(|s| s.trim() == "FROZEN"));
        frozen_state.map(drop).ok_or_else(|| context()(std::io::ErrorKind::TimedOut.into()))?;
        Ok(frozen)
    }

    fn write_freezer_state(&self, state: &str) -> std::io::Result<()> {
        fs::write(self.cgroup_dir.join("freezer.state"), state)
    }
}

impl Drop for FrozenMachine {
    fn drop(&mut self) {
        let _ = self.write_freezer_state("THAWED");
        // Retry, because a thawed process may fork into the cgroup while it is being emptied.
        poll_until(FREEZE_OR_THAW_TIMEOUT, || {
            let pids = fs::read_to_string(self.cgroup_dir.join("cgroup.procs")).unwrap_or_default();
            for pid in pids.lines() {
                let _ = fs::write(Path::new(FREEZER_CGROUP_ROOT).join("cgroup.procs"), pid);
            }
            fs::remove_dir(&self.cgroup_dir).ok()
        });
    }
}
