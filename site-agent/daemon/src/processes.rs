//! Finds the processes that belong to a ticket at this site (R18).
//!
//! This is for stores and resources that have no cgroup. Their processes inherit the ticket's tag
//! (`tierce_executor::tag`) and environment variables such as `TIERCE_TICKET`. Either one
//! identifies a process, even after the agent restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use tierce_config::Config;
pub(crate) use tierce_driver_protocol::SCAN_EXEMPTION_ENV_VAR;
use tierce_executor::Settings;
pub(crate) use tierce_executor::tag::ScannedProcess;
use tierce_executor::tag::{self, TicketProcessTag, list_pids};
use tierce_scheduler::strip_instance_number;

/// Identifies the agent that owns a process. The tenant is needed because several clusters, such as
/// a lab, may share a machine and use the same site and ticket names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProcessOwner {
    pub(crate) tenant: String,
    pub(crate) site: String,
}

impl ProcessOwner {
    pub(crate) fn from_config(config: &Config) -> Self {
        Self { tenant: config.tenant.clone(), site: config.site.clone() }
    }

    /// Returns the environment variables that mark a process as running under `ticket`.
    pub(crate) fn ticket_marker_env(&self, ticket: &str) -> BTreeMap<String, String> {
        let variables = [
            ("TIERCE_TENANT", &*self.tenant),
            ("TIERCE_SITE", &self.site),
            ("TIERCE_TICKET", ticket),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }
}

/// The executor's settings for this site, shared by the agent and `stop-ticket`.
pub fn executor_settings(config: &Config) -> Settings {
    let mut settings = Settings::new(&config.site);
    settings.process_owner_id = config.data.display().to_string();
    if let Some(root) = &config.ocf_root {
        settings.ocf_root.clone_from(root);
    }
    settings.agent_state_dir = config.runtime_dir();
    // Shorten the wait between SIGTERM and SIGKILL, so that a timed-out stop action is gone before
    // the guard's last resort is due.
    settings.sigterm_grace = settings.sigterm_grace.min(config.timing().watchdog / 3);
    settings
}

/// Scans `/proc` for the processes of the named tickets. Blocks for a few milliseconds.
pub(crate) fn find_by_ticket(
    config: &Config,
    names: &BTreeSet<String>,
) -> BTreeMap<String, Vec<ScannedProcess>> {
    if names.is_empty() {
        return BTreeMap::new();
    }
    let (owner, settings) = (ProcessOwner::from_config(config), executor_settings(config));
    let tags: BTreeMap<TicketProcessTag, &String> =
        names.iter().map(|n| (settings.process_tag(n), n)).collect();
    let node = config.node_settings().map(|node| node.state_dir.display().to_string());
    tag::collect_processes_by_key(|pid| {
        let tag = TicketProcessTag::from_pid(pid);
        // A match by environment is ignored if the process has another agent's tag. Two agents on
        // one machine can use the same names, but never the same tags.
        let is_ours = |ticket: &String| {
            let node_tag = node.as_ref().map(|node| TicketProcessTag::new(node, ticket));
            names.contains(ticket) && (tag.is_none() || tag == node_tag)
        };
        let tagged = tag.and_then(|tag| tags.get(&tag).copied().cloned());
        tagged.or_else(|| read_ticket_from_env(&owner, pid).filter(is_ours))
    })
}

/// Returns the process group ids, limited to the number that the guard accepts.
pub(crate) fn process_group_ids(processes: &[ScannedProcess]) -> Vec<i32> {
    tag::prioritized_pgids(processes, tierce_guard::limits::MAX_PROCESS_GROUPS)
}

/// Returns the process groups of running `start`, `promote` and `migrate_from` actions on
/// `resources`, regardless of which program launched them.
pub(crate) fn find_start_action_pgids(resources: &BTreeSet<&str>) -> BTreeSet<i32> {
    let is_start_action = |pid: &i32| {
        let cmdline = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let last_arg = cmdline.split(|b| *b == 0).rfind(|arg| !arg.is_empty()).unwrap_or_default();
        [&b"start"[..], b"promote", b"migrate_from"].contains(&last_arg)
    };
    let matches_resource = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|b| *b == 0);
        variables.find_map(|v| v.strip_prefix(b"OCF_RESOURCE_INSTANCE=")).is_some_and(|name| {
            let name = String::from_utf8_lossy(name);
            resources.contains(&*name) || resources.contains(strip_instance_number(&name))
        })
    };
    let found = tag::collect_processes_by_key(|pid| {
        (is_start_action(&pid) && matches_resource(&pid)).then_some(())
    });
    found.values().flatten().map(|process| process.pgid).collect()
}

/// Returns true if the process has `TIERCE_IN_MEMORY=1`, with which a data driver marks a store
/// that keeps its data in memory. Returns false if the environment is unreadable.
pub(crate) fn is_in_memory_store(pid: i32) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|b| *b == 0).any(|variable| variable == b"TIERCE_IN_MEMORY=1")
}

/// Returns true if a trusted user has a process called `name`. The kernel truncates process names
/// to 15 bytes, so a longer `name` never matches. Also returns true if `/proc` is unreadable or
/// hides other users' processes.
pub(crate) fn may_program_be_running(name: &str, is_trusted: impl Fn(u32) -> bool) -> bool {
    let read_name = |pid: i32| fs::read_to_string(format!("/proc/{pid}/comm"));
    read_name(1).is_err()
        || list_pids().any(|pid| {
            read_name(pid).is_ok_and(|found| found.trim_end() == name)
                && real_uid(pid).is_some_and(&is_trusted)
        })
}

/// Reads the real UID, which a setuid program does not change, unlike the effective UID.
fn real_uid(pid: i32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}

fn read_ticket_from_env(owner: &ProcessOwner, pid: i32) -> Option<String> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = |name: &str| {
        let mut variables = environment.split(|b| *b == 0);
        variables.find_map(|variable| variable.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let is_ours = value("TIERCE_SITE") == Some(owner.site.as_bytes())
        && value("TIERCE_TENANT") == Some(owner.tenant.as_bytes());
    let ticket =
        value("TIERCE_TICKET").filter(|_| is_ours && value(SCAN_EXEMPTION_ENV_VAR).is_none())?;
    Some(String::from_utf8_lossy(ticket).into_owned())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "only tests")]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use tierce_tests::wait::poll_until;

    #[test]
    fn process_name_matches_only_for_trusted_user() {
        let name = fs::read_to_string("/proc/self/comm").unwrap();
        assert!(
            may_program_be_running(name.trim_end(), |uid| uid == nix::unistd::getuid().as_raw())
        );
        assert!(!may_program_be_running(name.trim_end(), |_| false));
    }

    #[test]
    fn scan_finds_only_own_processes_by_ticket_env() {
        let owner =
            |tenant: &str, site: &str| ProcessOwner { tenant: tenant.into(), site: site.into() };
        let spawn = |owner: ProcessOwner, ticket: &str, mark: Option<&str>| {
            let mut command = Command::new("sleep");
            command.arg("60").env_clear().envs(owner.ticket_marker_env(ticket));
            command.process_group(0).envs(mark.map(|mark| (mark, "1")));
            command.spawn().unwrap()
        };
        let mut foreign_command = Command::new("sleep");
        foreign_command
            .arg("60")
            .process_group(0)
            .envs(owner("acme", "here").ticket_marker_env("processes/test"));
        TicketProcessTag::new("another agent", "processes/test")
            .apply_to_command(&mut foreign_command);
        let mut children = [
            spawn(owner("acme", "here"), "processes/test", None),
            spawn(owner("acme", "here"), "processes/test2", None),
            spawn(owner("acme", "elsewhere"), "processes/test", None),
            spawn(owner("other", "here"), "processes/test", None),
            spawn(owner("acme", "here"), "processes/test", Some(SCAN_EXEMPTION_ENV_VAR)),
            foreign_command.spawn().unwrap(),
        ];
        let names = BTreeSet::from(["processes/test".to_owned()]);
        let pid = children[0].id().cast_signed();
        let base_config =
            Config::parse(crate::VALID_TEST_CONFIG, std::path::Path::new("x.toml")).unwrap();
        let config = Config { tenant: "acme".into(), site: "here".into(), ..base_config };
        let mut found = BTreeMap::new();
        poll_until(std::time::Duration::from_secs(20), || {
            found = find_by_ticket(&config, &names); // the child may not have reached its exec yet
            found.values().any(|list| list.iter().any(|p| p.pid == pid))
        });
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        let expected = ScannedProcess {
            pid,
            pgid: pid,
            is_child_of_init: false,
            uid: nix::unistd::geteuid().as_raw(),
        };
        assert_eq!(found.get("processes/test"), Some(&vec![expected]));
        assert_eq!(found.len(), 1);
    }
}
