//! Finds those processes of a ticket that no cgroup is known to hold: the keepers of Tierce's own
//! agents, daemons of uncontained scripts, which may leave through `su`, and all without a cgroup.
//!
//! The environment does not show them all: nginx, Redis and PostgreSQL overwrite it with their
//! process title. So their actions carry a number in its soft `RLIMIT_LOCKS`.
//! Children inherit that limit, and Linux has ignored it since 2.4.25.
//!
//! The tag does not reach what another process starts for an action, such as a systemd unit. It is
//! lost where `pam_limits` resets the limits, as `su -` does.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tierce_containment::Registry;

use crate::containment::is_self_protected;
use crate::limits::MAX_PROCESSES;
use crate::ran::Ran;
use crate::settings::Settings;

/// Tierce's own agents that leave no process. The store behind `primary` is a member itself.
const AGENTS_WITHOUT_DAEMON: [&str; 4] = ["dns", "gate", "primary", "vip"];

/// Whether a resource of this ticket may have processes that only a search finds.
pub fn is_needed(settings: &Settings, ticket: &str) -> bool {
    let (started, unreadable) = Ran::all(settings);
    let registry = Registry::new(&settings.owner);
    let Ok(mut members) = registry.members() else { return true };
    let (without_daemon, started): (Vec<_>, Vec<_>) = started.into_iter().partition(|one| {
        let agent = &one.spec.agent;
        is_self_protected(agent) && AGENTS_WITHOUT_DAEMON.contains(&&*agent.agent_type)
    });
    members.retain(|member| without_daemon.iter().all(|one| one.spec.id != member.resource));
    let mut programs = started.iter().filter(|one| {
        one.ticket.as_deref() == Some(ticket) && settings.unit(&one.spec.agent).is_none()
    });
    !Registry::is_available()
        || !unreadable.is_empty()
        || members.iter().any(|m| m.cgroup.is_none() && m.tickets.iter().any(|t| t == ticket))
        || programs.any(|one| !registry.is_contained(&one.spec.id))
}

/// The number that the processes of one ticket carry. [`crate::Settings::tag`] makes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tag(u64);

impl Tag {
    /// A hash (FNV-1a). It must be the same in every release, because services outlive an upgrade.
    pub fn new(owner: &str, ticket: &str) -> Self {
        let bytes = owner.bytes().chain([0]).chain(ticket.bytes());
        let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        Self(hash >> 2 | 1 << 62)
    }

    /// Tags the calling process, unless its hard limit is lower. It does not allocate.
    pub(crate) fn set(self) {
        if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_LOCKS) {
            let _ = setrlimit(Resource::RLIMIT_LOCKS, self.0, hard);
        }
    }

    /// Gives the tag to the program that this command starts.
    pub fn give(self, command: &mut std::process::Command) {
        // SAFETY: `set` makes two system calls, and neither allocates nor locks.
        unsafe {
            command.pre_exec(move || {
                self.set();
                Ok(())
            });
        }
    }

    /// The tag of a process, if it has one.
    pub fn of(pid: i32) -> Option<Self> {
        let limits = fs::read_to_string(format!("/proc/{pid}/limits")).ok()?;
        let line = limits.lines().find_map(|line| line.strip_prefix("Max file locks"))?;
        line.split_whitespace().next()?.parse::<u64>().ok().filter(|n| n >> 62 == 1).map(Self)
    }
}

/// A process of a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its number.
    pub pid: i32,
    /// Its process group.
    pub group: i32,
    /// Its parent is gone: it is a daemon, and no action under way.
    pub orphan: bool,
    /// Its user.
    pub uid: u32,
}

/// The numbers of all processes.
pub fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pid = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
    entries.filter_map(pid).take(MAX_PROCESSES)
}

/// The processes to which `key` gives a key, but for the caller's own group. It blocks for some
/// milliseconds.
pub fn find<K: Ord>(key: impl Fn(i32) -> Option<K>) -> BTreeMap<K, Vec<Process>> {
    let (mut found, own) = (BTreeMap::<K, Vec<_>>::new(), nix::unistd::getpgrp().as_raw());
    for (key, process) in pids().filter_map(|pid| Some((key(pid)?, process(pid)?))) {
        if process.group > 1 && process.group != own {
            found.entry(key).or_default().push(process);
        }
    }
    found
}

fn process(pid: i32) -> Option<Process> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, after) = stat.rsplit_once(')')?; // the name may hold anything
    let mut fields = after.split_whitespace().skip(1);
    let (orphan, group) = (fields.next()? == "1", fields.next()?.parse().ok()?);
    Some(Process { pid, group, orphan, uid: fs::metadata(format!("/proc/{pid}")).ok()?.uid() })
}

/// At most so many of their groups. Daemons come first. Any user can copy a tag, so the users
/// that can log in come last.
pub fn groups(processes: &[Process], most: usize) -> Vec<i32> {
    const FIRST_LOGIN_UID: u32 = 1_000;
    let mut sorted: Vec<_> = processes.iter().collect();
    sorted.sort_by_key(|p| (p.uid >= FIRST_LOGIN_UID, !p.orphan));
    let mut groups = Vec::new();
    for process in sorted {
        if groups.len() < most && !groups.contains(&process.group) {
            groups.push(process.group);
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemons_come_first_and_login_users_last() {
        let process = |group, orphan, uid| Process { pid: group, group, orphan, uid };
        let list = [(5, true, 1_000), (10, false, 0), (20, true, 33), (20, false, 33)]
            .map(|(g, o, u)| process(g, o, u));
        assert_eq!((groups(&list, 8), groups(&list, 1)), (vec![20, 10, 5], vec![20]));
    }
}
