//! Looks for signs that a unit has effects outside its cgroup.
//!
//! A service controls its command lines, so they can only make it uncontained.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::group::Group;
use super::manager::ProcessInfo;
use super::unit::{Unit, mount_point, split_name};
use crate::containment::Escape;
use crate::spec::ResourceSpec;

const MANAGER_CLIENTS: [&str; 17] = [
    "VBoxManage",
    "conmon",
    "crictl",
    "ctr",
    "docker",
    "docker-compose",
    "incus",
    "kubectl",
    "lxc",
    "lxc-start",
    "machinectl",
    "nerdctl",
    "podman",
    "podman-compose",
    "qm",
    "systemd-run",
    "virsh",
];
const MANAGERS: [&str; 7] =
    ["containerd", "docker", "incus", "libvirtd", "lxd", "podman", "virtqemud"];
const SESSIONS: &str = "/run/systemd/sessions";
/// Programs whose arguments name another program.
const WRAPPERS: [&str; 8] = ["bash", "dash", "env", "flock", "nice", "sh", "sudo", "timeout"];
/// systemd and the kernel mount below these directories at any time.
const SYSTEM_MOUNTS: [&str; 7] =
    ["/dev", "/proc", "/run/credentials", "/run/systemd", "/run/user", "/snap", "/sys"];

/// What the units' settings show, also while they are inactive.
pub(super) fn from_settings(group: &Group) -> Option<Escape> {
    let lacks_process = group.has_shared_service || !group.units().any(Unit::is_worker);
    group.units().find_map(from_unit).or(lacks_process.then_some(Escape::NoMainProcess))
}

pub(super) fn from_unit(unit: &Unit) -> Option<Escape> {
    match unit.kind() {
        "service" | "socket" | "timer" | "path" | "target" => {}
        _ => return Some(Escape::NotAService),
    }
    let is_manager = |name: &String| MANAGERS.contains(&split_name(name).0);
    if is_manager(&unit.name) || unit.dependencies().any(is_manager) {
        return Some(Escape::ManagerClient);
    }
    if !unit.exec.pam_name.is_empty() {
        return Some(Escape::LoginSession);
    }
    let has_main_process = match unit.exec.service_type.as_str() {
        "oneshot" => false,
        _ if unit.is_active() => unit.exec.main_pid != 0,
        kind => kind != "forking" || !unit.exec.pid_file.is_empty(),
    };
    let lacks_process = unit.is_worker() && unit.exec.remain_after_exit && !has_main_process;
    let escape = unit.commands().find_map(|command| from_command_line(&command.argv.join(" ")));
    escape.or(lacks_process.then_some(Escape::NoMainProcess))
}

fn from_command_line(line: &str) -> Option<Escape> {
    let words = line.split([' ', '\n', ';', '"', '\'', '(']).filter(|word| !word.is_empty());
    let words: Vec<_> = words.filter_map(|word| word.rsplit('/').next()).collect();
    let programs = if WRAPPERS.contains(words.first()?) { &words[..] } else { &words[..1] };
    let logs_in = words.iter().any(|word| matches!(*word, "-" | "-l" | "--login"));
    programs.iter().find_map(|program| match *program {
        "su" => Some(Escape::LoginSession),
        "runuser" if logs_in => Some(Escape::LoginSession),
        _ => MANAGER_CLIENTS.contains(program).then_some(Escape::ManagerClient),
    })
}

/// Inspects the processes of the unit whose cgroup is `cgroup`, and their children. It also returns
/// the scopes that `su` or `systemd-run` has made for them. It blocks.
pub(super) fn from_processes(
    cgroup: &str,
    processes: &[ProcessInfo],
) -> (Option<Escape>, Vec<String>) {
    let from_cgroup = |path: &PathBuf| {
        // Only a manager can put a process into a scope.
        let is_scope = |part: &Path| part.extension().is_some_and(|kind| kind == "scope");
        if path.starts_with(cgroup)
            || path.ends_with("init.scope")
            || !path.ancestors().any(is_scope)
        {
            return None;
        }
        Some(if path.starts_with("/user.slice") {
            Escape::LoginSession
        } else {
            Escape::ManagerClient
        })
    };
    let mut cgroups = BTreeSet::new();
    for (_, pid, _) in processes {
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let family = format!("{pid} {}", children.unwrap_or_default());
        cgroups.extend(family.split_whitespace().filter_map(|pid| {
            let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
            text.lines().find_map(|line| line.strip_prefix("0::")).map(PathBuf::from)
        }));
    }
    let escape = processes.iter().find_map(|(_, _, line)| from_command_line(line));
    let scopes = cgroups.iter().filter_map(|path| own_scope(path)).collect();
    (escape.or_else(|| cgroups.iter().find_map(from_cgroup)), scopes)
}

/// A child can also join another service's container, or be a person's login through sshd.
fn own_scope(cgroup: &Path) -> Option<String> {
    let mut units = cgroup.to_str()?.split('/').skip(1).map(split_name);
    let (name, "scope") = units.find(|(_, kind)| *kind != "slice")? else { return None };
    let is_own = match name.split_once('-') {
        Some(("session", id)) => switches_user(&Path::new(SESSIONS).join(id)),
        Some(("cri" | "crio" | "docker" | "libpod" | "machine" | "nerdctl", _)) => false,
        _ => name != "init" && !cgroup.starts_with("/machine.slice"),
    };
    is_own.then(|| format!("{name}.scope"))
}

fn switches_user(session: &Path) -> bool {
    let text = fs::read_to_string(session).unwrap_or_default();
    text.lines().any(|line| matches!(line, "SERVICE=su" | "SERVICE=su-l" | "SERVICE=runuser-l"))
}

/// The things on this machine that a start can leave outside any cgroup.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Snapshot {
    mounts: BTreeSet<PathBuf>,
    /// Without those that expire: Tierce's own, and those of DHCP and router advertisements.
    addresses: BTreeSet<IpAddr>,
    /// The sessions of `su` and `runuser`.
    sessions: BTreeSet<PathBuf>,
}

impl Snapshot {
    /// It blocks, but reads no disk.
    pub(super) fn take() -> Self {
        let table = fs::read("/proc/self/mounts").unwrap_or_default();
        let table = String::from_utf8_lossy(&table);
        let mounts = table.lines().filter_map(|line| line.split(' ').nth(1)).map(PathBuf::from);
        let sessions = fs::read_dir(SESSIONS).into_iter().flatten().flatten();
        // The directory also has FIFOs.
        let sessions = sessions.map(|entry| entry.path()).filter(|path| path.is_file());
        Self {
            mounts: mounts
                .filter(|at| !SYSTEM_MOUNTS.iter().any(|dir| at.starts_with(dir)))
                .collect(),
            addresses: tierce_gate::vip::permanent_addresses().unwrap_or_default(),
            sessions: sessions.filter(|path| switches_user(path)).collect(),
        }
    }

    /// The scopes of the sessions that have appeared since `baseline`.
    pub(super) fn sessions_since(&self, baseline: &Self) -> Vec<String> {
        let ids = self.sessions.difference(&baseline.sessions).filter_map(|path| path.file_name());
        ids.map(|id| format!("session-{}.scope", id.display())).collect()
    }

    /// What has appeared since `baseline`, unless one of the running `resources` names it.
    pub(super) fn escape_since(
        &self,
        baseline: &Self,
        resources: &[ResourceSpec],
    ) -> Option<Escape> {
        let values = || resources.iter().flat_map(|spec| spec.params.values());
        let mount_units = || resources.iter().filter_map(|r| mount_point(&r.agent.agent_type));
        let is_known_mount =
            |at: &PathBuf| values().cloned().chain(mount_units()).any(|v| Path::new(&v) == at);
        let is_known_address = |ip: &IpAddr| values().any(|value| value.parse() == Ok(*ip));
        if !self.mounts.difference(&baseline.mounts).all(is_known_mount) {
            Some(Escape::Mount)
        } else if !self.addresses.difference(&baseline.addresses).all(is_known_address) {
            Some(Escape::Address)
        } else {
            (!self.sessions.is_subset(&baseline.sessions)).then_some(Escape::NewSession)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containment::{Containment, Reason};
    use crate::inventory::Resource;
    use crate::systemd::unit::ExecCommand;

    #[test]
    fn only_programs_count_in_a_command_line() {
        for (line, expected) in [
            ("/usr/bin/podman run web", Some(Escape::ManagerClient)),
            ("/bin/sh -c \"cd /srv;docker compose up\"", Some(Escape::ManagerClient)),
            ("runuser -l app -c server", Some(Escape::LoginSession)),
            ("runuser -u app server", None),
            ("backup /var/lib/docker", None),
            ("", None),
        ] {
            assert_eq!(from_command_line(line), expected, "{line}");
        }
    }

    #[test]
    fn an_inactive_daemon_that_remains_after_exit_has_a_main_process() {
        for (kind, expected) in [("simple", None), ("oneshot", Some(Escape::NoMainProcess))] {
            let mut unit = Unit { name: "web.service".to_owned(), ..Unit::default() };
            (unit.exec.service_type, unit.exec.remain_after_exit) = (kind.to_owned(), true);
            unit.exec.exec_start.push(ExecCommand::default());
            assert_eq!(from_unit(&unit), expected);
        }
    }

    #[test]
    fn a_session_that_anybody_may_have_opened_bars_no_site() {
        let now = Snapshot { sessions: ["c1".into()].into(), ..Snapshot::default() };
        let escape = now.escape_since(&Snapshot::default(), &[]).unwrap();
        let mut resource = Resource::new("web", Containment::Assumed);
        resource.observe(Containment::Uncontained(Reason::Unit(escape)));
        assert!(resource.is_circumstantial);
    }

    #[test]
    fn a_stop_spares_containers_and_logins() {
        for (cgroup, expected) in [
            ("/system.slice/run-p7.scope/a", Some("run-p7.scope")),
            ("/system.slice/web.service/a.scope", None),
            ("/system.slice/docker-1.scope", None),
            ("/user.slice/user-0.slice/session-ssh.scope", None),
            ("/init.scope", None),
        ] {
            assert_eq!(own_scope(Path::new(cgroup)).as_deref(), expected, "{cgroup}");
        }
    }

    #[test]
    fn the_mounts_and_addresses_of_other_resources_are_no_escape() {
        let now = Snapshot {
            mounts: ["/srv/a-b".into()].into(),
            addresses: [[192, 0, 2, 1].into()].into(),
            ..Snapshot::default()
        };
        let resources = [
            ResourceSpec::new("files", "systemd:srv-a\\x2db.mount").unwrap(),
            ResourceSpec::new("ip", "ocf:heartbeat:IPaddr2").unwrap().with_param("ip", "192.0.2.1"),
        ];
        let escapes = [0, 1, 2].map(|n| now.escape_since(&Snapshot::default(), &resources[..n]));
        assert_eq!(escapes, [Some(Escape::Mount), Some(Escape::Address), None]);
    }
}
