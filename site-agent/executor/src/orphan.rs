//! Actions that outlive the process that started them.
//!
//! If that process is killed during a start, the resource agent keeps running. A probe by the next
//! process would then find the service nowhere, and it would be started on a second node. So an
//! action that changes something has a marker file while it runs. The next process waits for that
//! action before it trusts any result for the resource.
//!
//! The child completes its marker between fork and exec, so the marker is in place before the agent
//! runs, unless it cannot be written. The marker has the pid and the start time of the process,
//! because pids are reused.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::fcntl::{OFlag, open};
use nix::sys::signal::{Signal, killpg};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, read, write};
use tierce_containment::ProcessStat;
use tierce_sys::clock::boottime;
use tierce_sys::process::open_pidfd;
use tokio::time::{sleep, timeout};

use crate::limits::SIGKILL_TIMEOUT;

/// Relative to `HA_RSCTMP`, which a reboot empties.
const RUNNING_ACTION_MARKER_DIR: &str = "tierce-under-way";
/// Large enough for any `/proc/PID/stat`.
const MAX_PROC_STAT_BYTES: usize = 1 << 10;

/// The marker file of a running action. Dropping this value removes the file.
pub(crate) struct RunningActionMarker(PathBuf);

impl RunningActionMarker {
    /// Creates the file, and makes the child append its process identity before `exec`.
    pub(crate) fn create(
        command: &mut Command,
        dir: &Path,
        node: &str,
        resource: &str,
        action_timeout: Duration,
    ) -> io::Result<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let dir = dir.join(RUNNING_ACTION_MARKER_DIR);
        fs::create_dir_all(&dir)?;
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let marker = Self(dir.join(format!("{}-{id}", std::process::id())));
        let mut file = File::create(&marker.0)?;
        writeln!(
            file,
            "{}\t{resource}\t{node}",
            boottime().saturating_add(action_timeout).as_millis()
        )?;
        // SAFETY: runs in the child between fork and exec; these are plain system calls that
        // neither allocate nor take locks, and the file is owned by the closure.
        unsafe {
            command.pre_exec(move || {
                // The action runs even without a marker, because a stop must not fail on a full
                // disk.
                let _ = append_process_stat(&file);
                Ok(())
            });
        }
        Ok(marker)
    }
}

/// Runs between `fork` and `exec`, so it must not allocate.
fn append_process_stat(marker: &File) -> nix::Result<usize> {
    let mut stat = [0; MAX_PROC_STAT_BYTES];
    let proc = open(c"/proc/self/stat", OFlag::O_RDONLY | OFlag::O_CLOEXEC, Mode::empty())?;
    let length = read(&proc, &mut stat)?;
    write(marker, &stat[..length])
}

impl Drop for RunningActionMarker {
    fn drop(&mut self) {
        // If the file stays, it names a process that has ended, and readers notice that.
        let _ = fs::remove_file(&self.0);
    }
}

/// An action that another process started and that may still run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OrphanedAction {
    pub(crate) resource: String,
    pid: Pid,
    /// Clock ticks since boot; see `proc_pid_stat(5)`.
    process_start_ticks: u64,
    /// On `CLOCK_BOOTTIME`.
    deadline: Duration,
}

impl OrphanedAction {
    /// Caps each orphan's remaining time at `max_wait`, and removes markers whose process is gone.
    pub(crate) fn load_all(dir: &Path, node: &str, max_wait: Duration) -> Vec<Self> {
        let Ok(markers) = fs::read_dir(dir.join(RUNNING_ACTION_MARKER_DIR)) else {
            return Vec::new();
        };
        let (mut orphans, max_deadline) = (Vec::new(), boottime().saturating_add(max_wait));
        for path in markers.flatten().map(|entry| entry.path()) {
            let marker = fs::read_to_string(&path).unwrap_or_default();
            match Self::parse_marker(&marker) {
                Some((_, other)) if other != node => {}
                Some((orphan, _)) if orphan.is_running() => {
                    orphans.push(Self { deadline: orphan.deadline.min(max_deadline), ..orphan });
                }
                _ => drop(fs::remove_file(&path)),
            }
        }
        orphans
    }

    /// Also returns the name of the node that started the action.
    fn parse_marker(marker: &str) -> Option<(Self, &str)> {
        let (header, stat) = marker.split_once('\n')?;
        let mut header = header.splitn(3, '\t');
        let deadline = Duration::from_millis(header.next()?.parse().ok()?);
        let (resource, node) = (header.next()?.to_owned(), header.next()?);
        let pid = stat.split(' ').next()?.parse().ok().filter(|pid| *pid > 1)?;
        let orphan = Self {
            resource,
            pid: Pid::from_raw(pid),
            process_start_ticks: ProcessStat::parse(stat.as_bytes())?.start_ticks,
            deadline,
        };
        Some((orphan, node))
    }

    fn is_running(&self) -> bool {
        ProcessStat::read(self.pid.as_raw())
            .is_some_and(|stat| stat.is_alive && stat.start_ticks == self.process_start_ticks)
    }

    /// Kills the action at its deadline or when `cancel` completes, as its parent would have.
    /// Returns whether the wait was cancelled.
    pub(crate) async fn wait_or_kill(
        self,
        grace: Duration,
        cancel: impl Future<Output = ()>,
    ) -> bool {
        // Open the pidfd before checking the start time, so that the pid cannot be reused in
        // between.
        let Ok(exit) = open_pidfd(self.pid) else { return false };
        if !self.is_running() {
            return false;
        }
        tracing::warn!(
            resource = %self.resource,
            pid = self.pid.as_raw(),
            "waiting for an action that began before the daemon restarted"
        );
        let cancelled = tokio::select! {
            _ = exit.readable() => return false,
            () = sleep(self.deadline.saturating_sub(boottime())) => false,
            () = cancel => true,
        };
        for (signal, max_wait) in [(Signal::SIGTERM, grace), (Signal::SIGKILL, SIGKILL_TIMEOUT)] {
            // `ESRCH` only means that the process has just exited.
            let _ = killpg(self.pid, signal);
            if timeout(max_wait, exit.readable()).await.is_ok() {
                break;
            }
        }
        cancelled
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)] // test code
mod tests {
    use super::*;

    #[test]
    fn marker_identifies_process_by_pid_and_start_time() {
        let stat = fs::read_to_string("/proc/self/stat").unwrap();
        let marker = format!("90\tdb:0\tnode 1\n{stat}");
        let (orphan, node) = OrphanedAction::parse_marker(&marker).unwrap();
        assert_eq!((orphan.resource.as_str(), node), ("db:0", "node 1"));
        assert_eq!(orphan.deadline, Duration::from_millis(90));
        assert!(orphan.is_running());
        let reused =
            OrphanedAction { process_start_ticks: orphan.process_start_ticks + 1, ..orphan };
        assert!(!reused.is_running(), "a reused pid must not match");
    }

    #[test]
    fn stat_parser_handles_spaces_and_parentheses_in_name() {
        let fields = (4..=25).map(|n| n.to_string()).collect::<Vec<_>>().join(" ");
        for (state, is_alive) in [('S', true), ('Z', false)] {
            let stat = ProcessStat::parse(format!("7 (a) b (c) {state} {fields}\n").as_bytes());
            assert_eq!(stat, Some(ProcessStat { start_ticks: 22, is_alive }));
        }
    }

    #[test]
    fn incomplete_markers_are_ignored_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let markers = dir.path().join(RUNNING_ACTION_MARKER_DIR);
        fs::create_dir_all(&markers).unwrap();
        for (name, text) in [("1-0", "90\tdb\tnode1\n"), ("1-1", ""), ("1-2", "x\ty\n1 (init) S")] {
            fs::write(markers.join(name), text).unwrap();
        }
        assert_eq!(OrphanedAction::load_all(dir.path(), "node1", Duration::MAX), []);
        assert_eq!(fs::read_dir(markers).unwrap().count(), 0);
    }
}
