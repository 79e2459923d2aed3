//! Finds a server's processes. A pid file proves nothing: it may be stale, and children can outlive
//! its process.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_containment::shut_down_connections;
use tierce_sys::clock::boottime;

use super::Helper;

const KILL_POLL_INTERVAL: Duration = Duration::from_millis(3);

pub(super) struct ServerMatcher<'a> {
    helper: &'a Helper,
    directory: &'a Path,
}

impl<'a> ServerMatcher<'a> {
    pub(super) fn new(helper: &'a Helper, directory: &'a Path) -> Self {
        Self { helper, directory }
    }

    pub(super) fn find_all(&self) -> Result<Vec<i32>> {
        let mut pids = Vec::new();
        for entry in fs::read_dir("/proc")? {
            let pid = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
            pids.extend(pid.filter(|pid| self.matches(*pid)));
        }
        Ok(pids)
    }

    /// Leaves out what matches only by its arguments, so that an imitation cannot draw the egress
    /// rule to another cgroup (C7).
    pub(super) fn find_in_directory(&self) -> Result<Vec<i32>> {
        let mut pids = self.find_all()?;
        pids.retain(|pid| is_same_file(*pid, "cwd", self.directory) == Some(true));
        Ok(pids)
    }

    /// All processes of a server work in its data directory. If that was moved or deleted, the
    /// first one still has its name as an argument.
    pub(super) fn matches(&self, pid: i32) -> bool {
        self.helper.profile.process_names.contains(&read_entry(pid, "comm").trim_end())
            && (is_same_file(pid, "cwd", self.directory) == Some(true) || self.has_argument(pid))
    }

    fn has_argument(&self, pid: i32) -> bool {
        let Helper { profile, account, .. } = self.helper;
        let argument = format!(" {}{} ", profile.directory_option, self.directory.display());
        // Anybody can imitate the arguments. A trial's server has them too, but another root.
        read_entry(pid, "cmdline").replace('\0', " ").contains(&argument)
            && status_field(pid, "Uid:", 10)
                .is_some_and(|uid| uid == 0 || uid == u64::from(account.uid.as_raw()))
            && is_same_file(pid, "root", "/".as_ref()) != Some(false)
    }

    /// Success proves that the server runs no further instruction. A process that waits for a
    /// frozen disk cannot end, but with SIGKILL pending it never leaves the kernel.
    pub(super) fn kill_all(&self, deadline: Duration) -> Result<()> {
        let sigkill_bit = 1 << (Signal::SIGKILL as u32 - 1);
        loop {
            let mut pids = self.find_all()?;
            pids.retain(|pid| status_field(*pid, "ShdPnd:", 16).unwrap_or(0) & sigkill_bit == 0);
            if pids.is_empty() {
                for pid in self.find_all()? {
                    // Its clients would wait for the disk too. The proof does not depend on this.
                    let _ = shut_down_connections(pid, usize::MAX);
                }
                return Ok(());
            }
            for pid in &pids {
                let _ = kill(Pid::from_raw(*pid), Signal::SIGKILL); // the next search tells
            }
            ensure!(boottime() < deadline, "the server does not stop: processes {pids:?}");
            std::thread::sleep(KILL_POLL_INTERVAL);
        }
    }
}

/// The text is empty if the process has ended.
fn read_entry(pid: i32, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default()).into()
}

fn status_field(pid: i32, label: &str, radix: u32) -> Option<u64> {
    let status = read_entry(pid, "status");
    let values = status.lines().find_map(|line| line.strip_prefix(label))?;
    u64::from_str_radix(values.split_whitespace().next()?, radix).ok()
}

/// Returns `None` if one of the two cannot be inspected.
fn is_same_file(pid: i32, link: &str, path: &Path) -> Option<bool> {
    let (one, other) = (fs::metadata(format!("/proc/{pid}/{link}")).ok()?, path.metadata().ok()?);
    Some((one.dev(), one.ino()) == (other.dev(), other.ino()))
}
