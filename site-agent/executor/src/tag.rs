//! Finds the processes of a ticket that are not in a known cgroup: the background processes of
//! Tierce's own agents, the daemons of uncontained scripts (which may leave through `su`), and
//! resources without a cgroup.
//!
//! An environment variable would not work, because nginx, Redis and PostgreSQL overwrite the
//! environment with their process title. Each action therefore carries a tag in its soft
//! `RLIMIT_LOCKS`. Children inherit that limit, and Linux has ignored it since 2.4.25.
//!
//! The tag does not reach what another process starts for an action, such as a systemd unit. It is
//! lost where `pam_limits` resets the limits, as `su -` does.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tierce_containment::Registry;

use crate::action_recorder::ActionRecorder;
use crate::containment::is_self_protected;
use crate::limits::MAX_SCANNED_PROCESSES;
use crate::settings::Settings;

/// Tierce's own agents that need no process scan, because they leave no process behind. The
/// database that the `primary` agent manages has its own entry in the containment registry.
const AGENTS_WITHOUT_DAEMON: [&str; 4] = ["dns", "gate", "primary", "vip"];

/// Returns `true` if a resource of the ticket may have processes that only a scan of /proc finds.
pub fn needs_process_scan(settings: &Settings, ticket: &str) -> bool {
    let (started, unreadable) = ActionRecorder::list_started_resources(settings);
    let registry = Registry::new(&settings.process_owner_id);
    let Ok(mut members) = registry.load_enrolled_resources() else { return true };
    let (without_daemon, started): (Vec<_>, Vec<_>) = started.into_iter().partition(|resource| {
        let agent = &resource.spec.agent;
        is_self_protected(agent) && AGENTS_WITHOUT_DAEMON.contains(&&*agent.agent_type)
    });
    members.retain(|member| {
        without_daemon.iter().all(|resource| resource.spec.id != member.resource_id)
    });
    let mut programs = started.iter().filter(|resource| {
        resource.ticket.as_deref() == Some(ticket)
            && settings.agent_unit_name(&resource.spec.agent).is_none()
    });
    !Registry::is_available()
        || !unreadable.is_empty()
        || members.iter().any(|m| m.cgroup.is_none() && m.tickets.iter().any(|t| t == ticket))
        || programs.any(|resource| !registry.is_contained(&resource.spec.id))
}

/// The `RLIMIT_LOCKS` value that marks the processes of one ticket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TicketProcessTag(u64);

impl TicketProcessTag {
    /// Hashes with FNV-1a. The result must be the same in every release, because services outlive
    /// an upgrade.
    pub fn new(owner: &str, ticket: &str) -> Self {
        let bytes = owner.bytes().chain([0]).chain(ticket.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Self(hash >> 2 | 1 << 62)
    }

    /// Returns a new tag at each call, for a program that belongs to no ticket.
    pub fn for_single_run() -> Self {
        static RUN_COUNT: AtomicU64 = AtomicU64::new(0);
        let run = RUN_COUNT.fetch_add(1, Ordering::Relaxed);
        let now = tierce_sys::clock::boottime().as_nanos();
        Self::new("", &format!("{} {run} {now}", std::process::id()))
    }

    /// Sends SIGKILL to each process with this tag. Blocks for some milliseconds.
    pub fn kill_processes(self) {
        // A process can fork during a scan. The limit is for a user who keeps copying the tag.
        const MAX_SCANS: usize = 8;
        let mut killed = BTreeSet::new();
        for _ in 0..MAX_SCANS {
            let mut has_found_new = false;
            for pid in list_pids().filter(|pid| Self::from_pid(*pid) == Some(self)) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL); // it may have ended
                has_found_new |= killed.insert(pid);
            }
            if !has_found_new {
                break;
            }
        }
    }

    /// Has no effect if the hard limit is lower than the tag. Does not allocate, so it is safe
    /// between `fork` and `exec`.
    pub(crate) fn apply_to_current_process(self) {
        if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_LOCKS) {
            let _ = setrlimit(Resource::RLIMIT_LOCKS, self.0, hard);
        }
    }

    pub fn apply_to_command(self, command: &mut std::process::Command) {
        // SAFETY: the closure makes two system calls, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                self.apply_to_current_process();
                Ok(())
            });
        }
    }

    /// Returns `None` if the process is untagged or gone.
    pub fn from_pid(pid: i32) -> Option<Self> {
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
        let line = limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?;
        line.split_whitespace().next()?.parse::<u64>().ok().filter(|n| n >> 62 == 1).map(Self)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScannedProcess {
    pub pid: i32,
    pub pgid: i32,
    /// The parent is PID 1, so the process is a daemon and not a running action.
    pub is_child_of_init: bool,
    pub uid: u32,
}

/// Yields at most `MAX_SCANNED_PROCESSES` entries.
pub fn list_pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pid = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    entries.filter_map(pid).take(MAX_SCANNED_PROCESSES)
}

/// Skips processes for which `key` returns `None`, and the caller's process group. Blocks for some
/// milliseconds.
pub fn collect_processes_by_key<K: Ord>(
    key: impl Fn(i32) -> Option<K>,
) -> BTreeMap<K, Vec<ScannedProcess>> {
    let (mut processes, caller_pgid) =
        (BTreeMap::<K, Vec<_>>::new(), nix::unistd::getpgrp().as_raw());
    for (key, process) in list_pids().filter_map(|pid| Some((key(pid)?, read_process(pid)?))) {
        if process.pgid > 1 && process.pgid != caller_pgid {
            processes.entry(key).or_default().push(process);
        }
    }
    processes
}

fn read_process(pid: i32) -> Option<ScannedProcess> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(')')?; // the process name may contain ')' and spaces
    let mut fields = after_name.split_whitespace().skip(1);
    let (is_orphan, pgid) = (fields.next()? == "1", fields.next()?.parse().ok()?);
    Some(ScannedProcess {
        pid,
        pgid,
        is_child_of_init: is_orphan,
        uid: fs::metadata(format!("/proc/{pid}")).ok()?.uid(),
    })
}

/// Returns up to `max_groups` distinct process groups, daemons first. The groups of login users
/// come last, because any user can copy a tag, and could otherwise crowd out the real ones.
pub fn prioritized_pgids(processes: &[ScannedProcess], max_groups: usize) -> Vec<i32> {
    const FIRST_LOGIN_UID: u32 = 1_000;
    let mut sorted: Vec<_> = processes.iter().collect();
    sorted.sort_by_key(|p| (p.uid >= FIRST_LOGIN_UID, !p.is_child_of_init));
    let mut groups = Vec::new();
    for process in sorted {
        if groups.len() < max_groups && !groups.contains(&process.pgid) {
            groups.push(process.pgid);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_come_first_and_login_users_last() {
        let process = |pgid, is_orphan, uid| ScannedProcess {
            pid: pgid,
            pgid,
            is_child_of_init: is_orphan,
            uid,
        };
        let processes = [(5, true, 1_000), (10, false, 0), (20, true, 33), (20, false, 33)]
            .map(|(g, o, u)| process(g, o, u));
        assert_eq!(
            (prioritized_pgids(&processes, 8), prioritized_pgids(&processes, 1)),
            (vec![20, 10, 5], vec![20])
        );
    }
}
