//! Finds the processes of one CTDB, and no others.
//!
//! Process names cannot tell two CTDB instances apart, and neither can an environment variable,
//! because smbd overwrites its environment. So the keeper marks itself with a number in its soft
//! `RLIMIT_RSS`. Its descendants inherit that limit, and Linux does not enforce it.

use std::collections::BTreeSet;
use std::fs;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::call::{ActionError, Result};

/// The processes of one resource in this network namespace.
pub(super) struct ProcessSet {
    rlimit_mark: u64,
    /// The process groups in which a marked process was seen. All their members count, because
    /// `pam_limits` can reset a process's `RLIMIT_RSS` and so erase its mark.
    process_groups: BTreeSet<i32>,
}

impl ProcessSet {
    /// Derives the mark from an FNV-1a hash of the resource name and the network namespace. The
    /// hash function must never change, because an upgraded agent has to find daemons that the old
    /// one started.
    pub(super) fn for_resource(resource: &str) -> Result<Self> {
        let name = format!("{resource} {}", fs::read_link("/proc/self/ns/net")?.display());
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Ok(Self { rlimit_mark: hash >> 2 | 1 << 62, process_groups: BTreeSet::new() })
    }

    /// The caller must be in a process group of its own, because the whole group joins the set.
    pub(super) fn mark_current_process(&self) -> Result<()> {
        getrlimit(Resource::RLIMIT_RSS)
            .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_RSS, self.rlimit_mark, hard))
            .map_err(|error| {
                ActionError::generic(format!("RLIMIT_RSS: {error}; lift its hard limit"))
            })
    }

    /// Excludes the calling process and processes that have exited.
    pub(super) fn find_live_processes(&mut self) -> Result<Vec<Pid>> {
        let pids = fs::read_dir("/proc")?.flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let processes: Vec<(i32, i32)> =
            pids.filter_map(|pid| Some((pid, live_process_group(pid)?))).collect();
        let marked =
            processes.iter().filter(|(pid, _)| read_rlimit_mark(*pid) == Some(self.rlimit_mark));
        self.process_groups.extend(marked.map(|(_, group)| group));
        let members = processes.iter().filter(|(_, group)| self.process_groups.contains(group));
        Ok(members.map(|(pid, _)| Pid::from_raw(*pid)).filter(|pid| *pid != Pid::this()).collect())
    }

    /// Sends SIGKILL to all processes of the set. Returns one of them, or `None` if no process was
    /// left to kill.
    pub(super) fn kill_all(&mut self) -> Result<Option<Pid>> {
        let members = self.find_live_processes()?;
        for pid in &members {
            let _ = kill(*pid, Signal::SIGKILL);
        }
        Ok(members.first().copied())
    }
}

fn read_rlimit_mark(pid: i32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    limits.split_once("Max resident set")?.1.split_whitespace().next()?.parse().ok()
}

/// Returns `None` for a dead process, and for the groups 0 and 1 (the kernel and init). A zombie
/// counts as alive while it has other threads, because they may still write to files.
fn live_process_group(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, group, threads) = (*fields.first()?, fields.get(2)?, *fields.get(17)?);
    group.parse().ok().filter(|group| *group > 1 && (state != "Z" || threads != "1"))
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use std::io::Read as _;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn killing_one_process_set_spares_another() {
        // One child leaves the process group, and the other one loses the mark.
        let script = "s='echo; exec sleep 60'; setsid sh -c \"$s\" & \
                      prlimit --rss=unlimited: sh -c \"$s\" & wait";
        let sets = ["a", "b"].map(|name| {
            let set = ProcessSet::for_resource(&format!("{name}{}", Pid::this())).unwrap();
            let mut command = Command::new("prlimit");
            command.args([&format!("--rss={}:", set.rlimit_mark), "sh", "-c", script]);
            let mut child = command.process_group(0).stdout(Stdio::piped()).spawn().unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0; 2]).unwrap();
            (set, child)
        });
        for (mut set, mut child) in sets {
            assert_eq!(set.find_live_processes().unwrap().len(), 3);
            while set.kill_all().unwrap().is_some() {}
            assert!(!child.wait().unwrap().success());
        }
    }
}
