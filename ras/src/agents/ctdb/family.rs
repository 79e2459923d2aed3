//! Finds the processes of one CTDB, and no others.
//!
//! Names do not tell two CTDBs apart, and smbd overwrites its environment. So the keeper puts a
//! number in its soft `RLIMIT_RSS`. Its descendants inherit that limit, and Linux ignores it.

use std::collections::BTreeSet;
use std::fs;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::call::{Failure, Result};

/// The processes of one resource in this network namespace.
pub(super) struct Family {
    mark: u64,
    /// The process groups with a marked member. `pam_limits` can take the mark from the others.
    groups: BTreeSet<i32>,
}

impl Family {
    /// The mark is a hash (FNV-1a) that must stay the same, because daemons outlive an upgrade.
    pub(super) fn of(resource: &str) -> Result<Self> {
        let name = format!("{resource} {}", fs::read_link("/proc/self/ns/net")?.display());
        let hash = name.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Ok(Self { mark: hash >> 2 | 1 << 62, groups: BTreeSet::new() })
    }

    /// Marks this process, which must have a process group of its own.
    pub(super) fn join(&self) -> Result<()> {
        getrlimit(Resource::RLIMIT_RSS)
            .and_then(|(_, hard)| setrlimit(Resource::RLIMIT_RSS, self.mark, hard))
            .map_err(|error| Failure::error(format!("RLIMIT_RSS: {error}; lift its hard limit")))
    }

    /// The living members, without this process.
    pub(super) fn members(&mut self) -> Result<Vec<Pid>> {
        let pids = fs::read_dir("/proc")?.flatten();
        let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let all: Vec<(i32, i32)> = pids.filter_map(|pid| Some((pid, group(pid)?))).collect();
        let marked = all.iter().filter(|(pid, _)| mark(*pid) == Some(self.mark));
        self.groups.extend(marked.map(|(_, group)| group));
        let members = all.iter().filter(|(_, group)| self.groups.contains(group));
        Ok(members.map(|(pid, _)| Pid::from_raw(*pid)).filter(|pid| *pid != Pid::this()).collect())
    }

    /// Kills the members, and returns one that was still alive.
    pub(super) fn kill(&mut self) -> Result<Option<Pid>> {
        let members = self.members()?;
        for pid in &members {
            let _ = kill(*pid, Signal::SIGKILL);
        }
        Ok(members.first().copied())
    }
}

fn mark(pid: i32) -> Option<u64> {
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
    limits.split_once("Max resident set")?.1.split_whitespace().next()?.parse().ok()
}

/// The group of a living process. A zombie lives while another of its threads may still write.
fn group(pid: i32) -> Option<i32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let (state, group, threads) = (*fields.first()?, fields.get(2)?, *fields.get(17)?);
    group.parse().ok().filter(|group| *group > 1 && (state != "Z" || threads != "1"))
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::process::CommandExt as _;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn two_families_on_one_machine_end_separately() {
        // One child leaves the process group, and the other one loses the mark.
        let script = "s='echo; exec sleep 60'; setsid sh -c \"$s\" & \
                      prlimit --rss=unlimited: sh -c \"$s\" & wait";
        let families = ["a", "b"].map(|name| {
            let family = Family::of(&format!("{name}{}", Pid::this())).unwrap();
            let mut start = Command::new("prlimit");
            start.args([&format!("--rss={}:", family.mark), "sh", "-c", script]);
            let mut child = start.process_group(0).stdout(Stdio::piped()).spawn().unwrap();
            child.stdout.take().unwrap().read_exact(&mut [0; 2]).unwrap();
            (family, child)
        });
        for (mut family, mut child) in families {
            assert_eq!(family.members().unwrap().len(), 3);
            while family.kill().unwrap().is_some() {}
            assert!(!child.wait().unwrap().success());
        }
    }
}
