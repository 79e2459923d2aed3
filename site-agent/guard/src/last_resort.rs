//! The last resort, taken if a ticket's services are not confirmed stopped one watchdog margin
//! before the lease deadline.
//!
//! `--last-resort` has no default, because two of the four choices reset the machine:
//!
//! - `watchdog[:DEV]` resets the node at once through sysrq if it can, and otherwise lets the
//!   hardware fire. The hardware also fires if the guard stops petting it. This covers a hung stop,
//!   a frozen or killed guard and a hung kernel, but not a host that pauses the guest.
//! - `sysrq[:FILE]` has the kernel reset the node at once. This covers a hung stop and hung disks,
//!   but not a frozen or killed guard, or a hung kernel.
//! - `kill` sends SIGKILL to the ticket's cgroups and to the process groups that the agent
//!   registered. This covers a hung stop of ordinary processes. It does not cover kernel services
//!   (mounts, addresses, exports), processes in uninterruptible sleep, groups that were never
//!   registered, or a frozen guard.
//! - `record:FILE` only appends a line to the file. It is for tests and protects against nothing.

use crate::core::{ResetReason, Term, Ticket};
use crate::limits::MAX_PROCESS_GROUPS;
use crate::sys;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use thiserror::Error;
use tierce_containment::ProcessStat;
use tierce_sbd::core::format::MailboxCommand;

const DEFAULT_WATCHDOG_PATH: &str = "/dev/watchdog";
const SYSRQ_TRIGGER_PATH: &str = "/proc/sysrq-trigger";

#[derive(Debug, Error)]
pub enum LastResortError {
    #[error(
        "unknown last resort {0:?}: choose watchdog[:DEVICE], sysrq[:FILE], kill or record:FILE; \
         watchdog and sysrq reset this machine when a stop hangs"
    )]
    UnknownName(String),
    #[error(
        "last resort {name}: {path:?}: {source}; the node cannot be reset this way; check the \
         device and its permissions, or choose another last resort"
    )]
    Open { name: &'static str, path: PathBuf, source: std::io::Error },
    /// The driver does not support setting a timeout, or has chosen a different one.
    #[error(
        "watchdog {path:?}: timeout of {requested_secs} s not accepted ({driver_response}); choose \
         a --watchdog-timeout that the driver supports, and a `watchdog` in [timing] that is at \
         least as long"
    )]
    TimeoutRejected {
        path: PathBuf,
        requested_secs: i32,
        /// The ioctl's error, or the timeout that the driver has chosen instead.
        driver_response: String,
    },
}

/// The parsed value of `--last-resort`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LastResortSpec {
    Watchdog(PathBuf),
    Sysrq(PathBuf),
    /// Kills the ticket's cgroups and registered process groups, and leaves the machine running.
    Kill,
    /// Only appends a line to the file. For tests.
    Record(PathBuf),
}

impl FromStr for LastResortSpec {
    type Err = LastResortError;

    fn from_str(text: &str) -> Result<Self, LastResortError> {
        let (name, argument) = match text.split_once(':') {
            Some((name, argument)) => (name, Some(PathBuf::from(argument))),
            None => (text, None),
        };
        match (name, argument) {
            ("watchdog", path) => Ok(Self::Watchdog(path.unwrap_or(DEFAULT_WATCHDOG_PATH.into()))),
            ("sysrq", path) => Ok(Self::Sysrq(path.unwrap_or(SYSRQ_TRIGGER_PATH.into()))),
            ("kill", None) => Ok(Self::Kill),
            ("record", Some(path)) if !path.as_os_str().is_empty() => Ok(Self::Record(path)),
            _ => Err(LastResortError::UnknownName(text.to_owned())),
        }
    }
}

impl std::fmt::Display for LastResortSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())?;
        match self {
            Self::Watchdog(path) if path == Path::new(DEFAULT_WATCHDOG_PATH) => Ok(()),
            Self::Sysrq(path) if path == Path::new(SYSRQ_TRIGGER_PATH) => Ok(()),
            Self::Watchdog(path) | Self::Sysrq(path) | Self::Record(path) => {
                write!(f, ":{}", path.display())
            }
            Self::Kill => Ok(()),
        }
    }
}

impl LastResortSpec {
    pub fn default_watchdog() -> Self {
        Self::Watchdog(DEFAULT_WATCHDOG_PATH.into())
    }

    /// The name without the path, such as `watchdog`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Watchdog(_) => "watchdog",
            Self::Sysrq(_) => "sysrq",
            Self::Kill => "kill",
            Self::Record(_) => "record",
        }
    }

    /// Opening a watchdog device starts its timer. `timeout` is truncated to whole seconds.
    ///
    /// # Errors
    ///
    /// Fails if the device or file cannot be opened, or the watchdog rejects the timeout.
    pub fn open(&self, timeout: Duration) -> Result<Box<dyn LastResort>, LastResortError> {
        Ok(match self {
            Self::Watchdog(path) => Box::new(WatchdogDevice::open(path, timeout)?),
            Self::Sysrq(path) => {
                let file = open_file("sysrq", path, OpenOptions::new().write(true))?;
                Box::new(SysrqTrigger { file })
            }
            Self::Kill => Box::new(ProcessGroupKiller),
            Self::Record(path) => {
                let file = open_file("record", path, OpenOptions::new().append(true).create(true))?;
                Box::new(ResetRecorder { file })
            }
        })
    }
}

fn open_file(
    name: &'static str,
    path: &Path,
    options: &OpenOptions,
) -> Result<File, LastResortError> {
    options.open(path).map_err(|source| LastResortError::Open { name, path: path.into(), source })
}

/// The leader's start time distinguishes the group from a later one that reuses the id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProcessGroup {
    id: i32,
    leader_start_time: u64,
}

impl ProcessGroup {
    /// Returns `None` for ids below 2, which `killpg` would not treat as an ordinary group.
    pub fn from_pgid(id: i32) -> Option<Self> {
        (id > 1).then(|| Self { id, leader_start_time: read_process_start_time(id).unwrap_or(0) })
    }

    /// True unless another process now has the leader's ID. A group without a leader still reserves
    /// that ID, so a missing leader does not indicate reuse.
    fn is_not_reused(self) -> bool {
        read_process_start_time(self.id).is_none_or(|started| started == self.leader_start_time)
    }
}

fn read_process_start_time(pid: i32) -> Option<u64> {
    Some(ProcessStat::read(pid)?.start_ticks)
}

#[derive(Debug)]
pub struct LastResortRequest<'a> {
    pub ticket: Ticket,
    pub term: Term,
    pub reason: ResetReason,
    /// Unused entries are `None`.
    pub process_groups: &'a [Option<ProcessGroup>; MAX_PROCESS_GROUPS],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LastResortOutcome {
    /// The node goes down within the watchdog's timeout at the latest.
    NodeResetting,
    /// Holds the number of killed process groups. The node keeps running.
    Killed(u32),
    Recorded,
    /// Nothing on this node enforces the deadline any more.
    Failed,
}

/// Implementations must not allocate once they are open.
pub trait LastResort {
    /// The name as given to `--last-resort`.
    fn name(&self) -> &'static str;
    fn wire_code(&self) -> u8;
    /// How long after the last pet the watchdog fires. `None` if this last resort has no watchdog.
    fn watchdog_timeout(&self) -> Option<Duration> {
        None
    }
    /// Returns `true` if the watchdog fires even when the kernel hangs, and cannot be paused with
    /// the machine.
    fn has_hardware_watchdog(&self) -> bool {
        false
    }
    /// Resets, powers off or crashes the machine for SBD. Without sysrq, the watchdog resets it
    /// later.
    fn self_fence(&mut self, _command: MailboxCommand) {}
    fn pet(&mut self) {}
    fn reset(&mut self, request: &LastResortRequest<'_>) -> LastResortOutcome;
    /// Stops the watchdog's timer. Called when the guard exits while it guards nothing, so that the
    /// exit does not reset the machine.
    fn disable_watchdog(&mut self) {}
}

/// An open Linux watchdog device. Its timer runs from the opening until a clean exit of the guard.
struct WatchdogDevice {
    file: File,
    sysrq_trigger: Option<File>,
    timeout: Duration,
}

impl WatchdogDevice {
    fn open(path: &Path, timeout: Duration) -> Result<Self, LastResortError> {
        let requested_secs = i32::try_from(timeout.as_secs()).unwrap_or(i32::MAX).max(1);
        let mut file = open_file("watchdog", path, OpenOptions::new().write(true))?;
        let result = sys::set_watchdog_timeout(file.as_raw_fd(), requested_secs);
        if result != Ok(requested_secs) {
            // Opening the device has started the watchdog. Writing "V" before the close stops it,
            // so that it does not reset the node.
            let _ = file.write_all(b"V");
            let driver_response = match result {
                Ok(seconds) => format!("the driver set {seconds} s instead"),
                Err(error) => error.to_string(),
            };
            return Err(LastResortError::TimeoutRejected {
                path: path.into(),
                requested_secs,
                driver_response,
            });
        }
        let sysrq = OpenOptions::new().write(true).open("/proc/sysrq-trigger").ok();
        Ok(Self { file, sysrq_trigger: sysrq, timeout: Duration::from_secs(requested_secs as u64) })
    }
}

impl LastResort for WatchdogDevice {
    fn name(&self) -> &'static str {
        "watchdog"
    }

    fn wire_code(&self) -> u8 {
        1
    }

    fn watchdog_timeout(&self) -> Option<Duration> {
        Some(self.timeout)
    }

    fn has_hardware_watchdog(&self) -> bool {
        sys::is_software_watchdog(self.file.as_raw_fd()) == Ok(false) && !is_virtual_machine()
    }

    fn self_fence(&mut self, command: MailboxCommand) {
        let key = match command {
            MailboxCommand::Off => b"o",
            MailboxCommand::Crashdump => b"c",
            _ => b"b",
        };
        if let Some(sysrq) = &mut self.sysrq_trigger {
            let _ = sysrq.write_all(key);
        }
    }

    fn pet(&mut self) {
        let _ = self.file.write_all(b"1"); // ignoring an error is safe: it leads to a reset
    }

    fn reset(&mut self, _request: &LastResortRequest<'_>) -> LastResortOutcome {
        // Reset at once through sysrq if possible. Otherwise the watchdog fires, because the guard
        // no longer pets it.
        if let Some(sysrq) = &mut self.sysrq_trigger {
            let _ = sysrq.write_all(b"b");
        }
        LastResortOutcome::NodeResetting
    }

    fn disable_watchdog(&mut self) {
        let _ = self.file.write_all(b"V");
    }
}

/// x86 reports a hypervisor with a CPU flag. Other platforms need the DMI strings or marker files.
fn is_virtual_machine() -> bool {
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    let vendors = ["QEMU", "KVM", "VMware", "Virtual", "Amazon EC2", "Google", "OpenStack", "Xen"];
    let dmi = read("/sys/class/dmi/id/sys_vendor") + &read("/sys/class/dmi/id/product_name");
    read("/proc/cpuinfo").split_whitespace().any(|flag| flag == "hypervisor")
        || vendors.iter().any(|vendor| dmi.contains(vendor))
        || ["/sys/hypervisor/type", "/proc/device-tree/hypervisor", "/proc/sysinfo"]
            .iter()
            .any(|path| Path::new(path).exists())
}

struct SysrqTrigger {
    file: File,
}

impl LastResort for SysrqTrigger {
    fn name(&self) -> &'static str {
        "sysrq"
    }

    fn wire_code(&self) -> u8 {
        2
    }

    fn reset(&mut self, _request: &LastResortRequest<'_>) -> LastResortOutcome {
        match self.file.write_all(b"b") {
            Ok(()) => LastResortOutcome::NodeResetting,
            Err(_) => LastResortOutcome::Failed,
        }
    }
}

struct ProcessGroupKiller;

impl LastResort for ProcessGroupKiller {
    fn name(&self) -> &'static str {
        "kill"
    }

    fn wire_code(&self) -> u8 {
        3
    }

    fn reset(&mut self, request: &LastResortRequest<'_>) -> LastResortOutcome {
        let mut killed = 0;
        for group in request.process_groups.iter().flatten().filter(|group| group.is_not_reused()) {
            killed += u32::from(sys::signal_process_group(group.id, libc::SIGKILL).is_ok());
        }
        LastResortOutcome::Killed(killed)
    }
}

/// Logs each reset to a file instead of performing it. For tests.
struct ResetRecorder {
    file: File,
}

impl LastResort for ResetRecorder {
    fn name(&self) -> &'static str {
        "record"
    }

    fn wire_code(&self) -> u8 {
        4
    }

    fn self_fence(&mut self, command: MailboxCommand) {
        let _ = writeln!(self.file, "{} {}", sys::boottime_now().0, command.as_str());
    }

    fn reset(&mut self, request: &LastResortRequest<'_>) -> LastResortOutcome {
        let now = crate::sys::boottime_now().0;
        let LastResortRequest { ticket, term, reason, .. } = request;
        let mut line = [0u8; 128];
        let unused = {
            let mut cursor = &mut line[..];
            let reason_name = reason.as_str();
            let _ = writeln!(
                cursor,
                "{now} reset ticket={} term={} reason={reason_name}",
                ticket.0, term.0
            );
            cursor.len()
        };
        match self.file.write_all(&line[..128 - unused]) {
            Ok(()) => LastResortOutcome::Recorded,
            Err(_) => LastResortOutcome::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_known_last_resorts() {
        assert_eq!("kill".parse::<LastResortSpec>().unwrap(), LastResortSpec::Kill);
        let device = LastResortSpec::Watchdog("/dev/watchdog1".into());
        assert_eq!("watchdog:/dev/watchdog1".parse::<LastResortSpec>().unwrap(), device);
        let file = LastResortSpec::Record("/tmp/a:b".into());
        assert_eq!("record:/tmp/a:b".parse::<LastResortSpec>().unwrap(), file);
        for invalid in ["", "reboot", "record", "record:", "kill:now"] {
            assert!(invalid.parse::<LastResortSpec>().is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn open_rejects_missing_file_and_non_watchdog_device() {
        let second = Duration::from_secs(1);
        let missing = LastResortSpec::Sysrq("/nonexistent/sysrq".into());
        let text = missing.open(second).err().expect("refused").to_string();
        assert!(text.contains("/nonexistent/sysrq"), "{text}");
        let file = tempfile::NamedTempFile::new().unwrap();
        let plain = LastResortSpec::Watchdog(file.path().into());
        assert!(matches!(plain.open(second), Err(LastResortError::TimeoutRejected { .. })));
        assert_eq!(std::fs::read(file.path()).unwrap(), b"V", "the magic close was written");
    }

    #[test]
    fn process_group_detects_id_reuse() {
        let pid = std::process::id().cast_signed();
        let group = ProcessGroup::from_pgid(pid).unwrap();
        assert!(group.leader_start_time > 0 && group.is_not_reused());
        assert!(
            !ProcessGroup { leader_start_time: group.leader_start_time + 1, ..group }
                .is_not_reused()
        );
        assert_eq!(ProcessGroup::from_pgid(1), None);
        assert_eq!(ProcessGroup::from_pgid(-5), None);
    }
}
