//! Which processes belong to a ticket at this site (R18).
//!
//! This is for stores and resources that have no cgroup. Their processes inherit the ticket's tag
//! (`tierce_executor::tag`) and its marks in the environment. Either one identifies a process, even
//! after the agent restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use tierce_config::Config;
use tierce_executor::Settings;
pub(crate) use tierce_executor::tag::Process;
use tierce_executor::tag::{self, Tag, pids};

/// Set in the environment of what a search must skip: handlers, and stores in their cgroups.
pub(crate) const HANDLER_MARK: &str = "TIERCE_HANDLER";

/// The owner of processes. Several clusters, such as a lab, may have agents on one machine and use
/// the same names for sites and tickets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) tenant: String,
    pub(crate) site: String,
}

impl Owner {
    pub(crate) fn of(config: &Config) -> Self {
        Self { tenant: config.tenant.clone(), site: config.site.clone() }
    }

    /// What is in the environment of all that runs under a ticket.
    pub(crate) fn marks(&self, ticket: &str) -> BTreeMap<String, String> {
        let marks = [
            ("TIERCE_TENANT", &*self.tenant),
            ("TIERCE_SITE", &self.site),
            ("TIERCE_TICKET", ticket),
        ];
        marks.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
    }
}

/// The executor's settings for this site, shared by the agent and `stop-ticket`.
pub fn executor_settings(config: &Config) -> Settings {
    let mut settings = Settings::new(&config.site);
    settings.owner = config.data.display().to_string();
    if let Some(root) = &config.ocf_root {
        settings.ocf_root.clone_from(root);
    }
    settings.rsctmp = config.runtime_dir();
    // A killed stop must be over before the last resort is due.
    settings.term_grace = settings.term_grace.min(config.timing().watchdog / 3);
    settings
}

/// All processes of these tickets. It blocks for some milliseconds.
pub(crate) fn of_tickets(
    config: &Config,
    names: &BTreeSet<String>,
) -> BTreeMap<String, Vec<Process>> {
    if names.is_empty() {
        return BTreeMap::new();
    }
    let (owner, settings) = (Owner::of(config), executor_settings(config));
    let tags: BTreeMap<Tag, &String> = names.iter().map(|n| (settings.tag(n), n)).collect();
    let node = config.node_settings().map(|node| node.folder.display().to_string());
    tag::find(|pid| {
        let tag = Tag::of(pid);
        // Two agents on one machine can have the same names, but never the same tags.
        let is_ours = |ticket: &String| {
            let node_tag = node.as_ref().map(|node| Tag::new(node, ticket));
            names.contains(ticket) && (tag.is_none() || tag == node_tag)
        };
        let tagged = tag.and_then(|tag| tags.get(&tag).copied().cloned());
        tagged.or_else(|| ticket_of(&owner, pid).filter(is_ours))
    })
}

/// Their groups, as many as the guard takes.
pub(crate) fn groups(processes: &[Process]) -> Vec<i32> {
    tag::groups(processes, tierce_guard::limits::MAX_GROUPS)
}

/// Process groups of actions under way that would bring one of these resources up,
/// whoever has begun them.
pub(crate) fn starts_of(resources: &BTreeSet<&str>) -> BTreeSet<i32> {
    let starts = |pid: &i32| {
        let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let last = words.split(|b| *b == 0).rfind(|word| !word.is_empty()).unwrap_or_default();
        [&b"start"[..], b"promote", b"migrate_from"].contains(&last)
    };
    let of_them = |pid: &i32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let mut variables = environment.split(|b| *b == 0);
        variables.find_map(|v| v.strip_prefix(b"OCF_RESOURCE_INSTANCE=")).is_some_and(|name| {
            let name = String::from_utf8_lossy(name);
            resources.contains(&*name) || resources.contains(name.split(':').next().unwrap_or(""))
        })
    };
    let found = tag::find(|pid| (starts(&pid) && of_them(&pid)).then_some(()));
    found.values().flatten().map(|process| process.group).collect()
}

/// Whether a data driver has marked this process as a store that keeps its data in memory.
pub(crate) fn keeps_data(pid: i32) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment.split(|b| *b == 0).any(|variable| variable == b"TIERCE_IN_MEMORY=1")
}

/// Whether a trusted user has a process with this name, which the kernel cuts to 15 bytes. It is
/// also true if `/proc` is unreadable, or hides the processes of other users.
pub(crate) fn may_exist(name: &str, is_trusted: impl Fn(u32) -> bool) -> bool {
    let name_of = |pid: i32| fs::read_to_string(format!("/proc/{pid}/comm"));
    name_of(1).is_err()
        || pids().any(|pid| {
            name_of(pid).is_ok_and(|found| found.trim_end() == name)
                && real_uid(pid).is_some_and(&is_trusted)
        })
}

/// Unlike the effective user, a setuid program does not change this one.
fn real_uid(pid: i32) -> Option<u32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}

fn ticket_of(owner: &Owner, pid: i32) -> Option<String> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = |name: &str| {
        let mut variables = environment.split(|b| *b == 0);
        variables.find_map(|variable| variable.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let ours = value("TIERCE_SITE") == Some(owner.site.as_bytes())
        && value("TIERCE_TENANT") == Some(owner.tenant.as_bytes());
    let ticket = value("TIERCE_TICKET").filter(|_| ours && value(HANDLER_MARK).is_none())?;
    Some(String::from_utf8_lossy(ticket).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use tierce_tests::wait::until;

    #[test]
    fn the_name_of_a_process_counts_only_if_its_user_is_trusted() {
        let name = fs::read_to_string("/proc/self/comm").unwrap();
        assert!(may_exist(name.trim_end(), |uid| uid == nix::unistd::getuid().as_raw()));
        assert!(!may_exist(name.trim_end(), |_| false));
    }

    #[test]
    fn a_process_is_found_by_the_ticket_in_its_environment() {
        let owner = |tenant: &str, site: &str| Owner { tenant: tenant.into(), site: site.into() };
        let spawn = |owner: Owner, ticket: &str, mark: Option<&str>| {
            let mut command = Command::new("sleep");
            command.arg("60").env_clear().envs(owner.marks(ticket));
            command.process_group(0).envs(mark.map(|mark| (mark, "1")));
            command.spawn().unwrap()
        };
        let mut namesake = Command::new("sleep");
        namesake.arg("60").process_group(0).envs(owner("acme", "here").marks("processes/test"));
        Tag::new("another agent", "processes/test").give(&mut namesake);
        let mut children = [
            spawn(owner("acme", "here"), "processes/test", None),
            spawn(owner("acme", "here"), "processes/test2", None),
            spawn(owner("acme", "elsewhere"), "processes/test", None),
            spawn(owner("other", "here"), "processes/test", None),
            spawn(owner("acme", "here"), "processes/test", Some(HANDLER_MARK)),
            namesake.spawn().unwrap(),
        ];
        let names = BTreeSet::from(["processes/test".to_owned()]);
        let pid = children[0].id().cast_signed();
        let sound = Config::parse(crate::SOUND, std::path::Path::new("x.toml")).unwrap();
        let config = Config { tenant: "acme".into(), site: "here".into(), ..sound };
        let mut found = BTreeMap::new();
        until(std::time::Duration::from_secs(20), || {
            found = of_tickets(&config, &names); // the child may not have reached its exec yet
            found.values().any(|list| list.iter().any(|p| p.pid == pid))
        });
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        let expected =
            Process { pid, group: pid, orphan: false, uid: nix::unistd::geteuid().as_raw() };
        assert_eq!(found.get("processes/test"), Some(&vec![expected]));
        assert_eq!(found.len(), 1);
    }
}
