//! Looks for signs that a unit has effects outside its cgroup.
//!
//! A service can forge its command lines, so they count only as evidence against containment.

use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::group::UnitGroup;
use super::manager::ProcessInfo;
use super::unit::{Unit, mount_point, split_stem_and_type};
use crate::containment::CgroupEscape;
use crate::spec::ResourceSpec;

const WORKLOAD_MANAGER_CLIENT_PROGRAMS: [&str; 17] = [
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
const CONTAINER_AND_VM_DAEMONS: [&str; 7] =
    ["containerd", "docker", "incus", "libvirtd", "lxd", "podman", "virtqemud"];
const LOGIND_SESSION_DIR: &str = "/run/systemd/sessions";
/// Programs whose arguments name another program.
const WRAPPER_PROGRAMS: [&str; 8] =
    ["bash", "dash", "env", "flock", "nice", "sh", "sudo", "timeout"];
/// systemd and the kernel mount below these directories at any time.
const SYSTEM_MOUNT_DIRS: [&str; 7] =
    ["/dev", "/proc", "/run/credentials", "/run/systemd", "/run/user", "/snap", "/sys"];

/// Uses only unit properties, so it also works while the units are inactive.
pub(super) fn find_escape_in_group(group: &UnitGroup) -> Option<CgroupEscape> {
    let lacks_process = group.has_shared_service || !group.units().any(Unit::is_worker_service);
    group
        .units()
        .find_map(find_escape_in_unit)
        .or(lacks_process.then_some(CgroupEscape::NoMainProcess))
}

pub(super) fn find_escape_in_unit(unit: &Unit) -> Option<CgroupEscape> {
    match unit.unit_type() {
        "service" | "socket" | "timer" | "path" | "target" => {}
        _ => return Some(CgroupEscape::NotAService),
    }
    let is_manager =
        |name: &String| CONTAINER_AND_VM_DAEMONS.contains(&split_stem_and_type(name).0);
    if is_manager(&unit.name) || unit.dependencies().any(is_manager) {
        return Some(CgroupEscape::ManagerClient);
    }
    if !unit.exec.pam_name.is_empty() {
        return Some(CgroupEscape::LoginSession);
    }
    let has_main_process = match unit.exec.service_type.as_str() {
        "oneshot" => false,
        _ if unit.is_active() => unit.exec.main_pid != 0,
        kind => kind != "forking" || !unit.exec.pid_file.is_empty(),
    };
    let lacks_process =
        unit.is_worker_service() && unit.exec.remain_after_exit && !has_main_process;
    let escape =
        unit.commands().find_map(|command| find_escape_in_command_line(&command.argv.join(" ")));
    escape.or(lacks_process.then_some(CgroupEscape::NoMainProcess))
}

fn find_escape_in_command_line(line: &str) -> Option<CgroupEscape> {
    let args = line.split([' ', '\n', ';', '"', '\'', '(']).filter(|arg| !arg.is_empty());
    let args: Vec<_> = args.filter_map(|arg| arg.rsplit('/').next()).collect();
    let programs = if WRAPPER_PROGRAMS.contains(args.first()?) { &args[..] } else { &args[..1] };
    let logs_in = args.iter().any(|arg| matches!(*arg, "-" | "-l" | "--login"));
    programs.iter().find_map(|program| match *program {
        "su" => Some(CgroupEscape::LoginSession),
        "runuser" if logs_in => Some(CgroupEscape::LoginSession),
        _ => WORKLOAD_MANAGER_CLIENT_PROGRAMS
            .contains(program)
            .then_some(CgroupEscape::ManagerClient),
    })
}

pub(super) struct ProcessEscapeEvidence {
    pub(super) escape: Option<CgroupEscape>,
    /// The scopes that `su` or `systemd-run` has created for the unit's processes.
    pub(super) scopes: Vec<String>,
}

/// Inspects the processes of the unit in `cgroup`, and their children. Blocks on reads of /proc.
pub(super) fn find_escapes_in_processes(
    cgroup: &str,
    processes: &[ProcessInfo],
) -> ProcessEscapeEvidence {
    let detect_in_cgroup = |path: &PathBuf| {
        // Only a foreign scope counts as an escape, because scopes are where login and container
        // managers put processes.
        let is_scope = |part: &Path| part.extension().is_some_and(|kind| kind == "scope");
        if path.starts_with(cgroup)
            || path.ends_with("init.scope")
            || !path.ancestors().any(is_scope)
        {
            return None;
        }
        Some(if path.starts_with("/user.slice") {
            CgroupEscape::LoginSession
        } else {
            CgroupEscape::ManagerClient
        })
    };
    let mut cgroups = BTreeSet::new();
    for ProcessInfo { pid, .. } in processes {
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let family = format!("{pid} {}", children.unwrap_or_default());
        cgroups.extend(family.split_whitespace().filter_map(|pid| {
            let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
            text.lines().find_map(|line| line.strip_prefix("0::")).map(PathBuf::from)
        }));
    }
    let escape =
        processes.iter().find_map(|process| find_escape_in_command_line(&process.command_line));
    let scopes = cgroups.iter().filter_map(|path| service_owned_scope(path)).collect();
    ProcessEscapeEvidence {
        escape: escape.or_else(|| cgroups.iter().find_map(detect_in_cgroup)),
        scopes,
    }
}

/// Returns the scope that contains `cgroup`, if it may be stopped along with the service.
/// Containers and interactive logins are excluded: a child process may have joined another
/// service's container, or be an SSH session.
fn service_owned_scope(cgroup: &Path) -> Option<String> {
    let mut units = cgroup.to_str()?.split('/').skip(1).map(split_stem_and_type);
    let (name, "scope") = units.find(|(_, kind)| *kind != "slice")? else { return None };
    let is_own = match name.split_once('-') {
        Some(("session", id)) => is_su_session(&Path::new(LOGIND_SESSION_DIR).join(id)),
        Some(("cri" | "crio" | "docker" | "libpod" | "machine" | "nerdctl", _)) => false,
        _ => name != "init" && !cgroup.starts_with("/machine.slice"),
    };
    is_own.then(|| format!("{name}.scope"))
}

fn is_su_session(session: &Path) -> bool {
    let text = fs::read_to_string(session).unwrap_or_default();
    text.lines().any(|line| matches!(line, "SERVICE=su" | "SERVICE=su-l" | "SERVICE=runuser-l"))
}

/// The machine state that a start can change outside any cgroup.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct HostSnapshot {
    mounts: BTreeSet<PathBuf>,
    /// Excludes addresses with a finite lifetime: Tierce's own, and those from DHCP or router
    /// advertisements.
    addresses: BTreeSet<IpAddr>,
    /// The sessions of `su` and `runuser`.
    sessions: BTreeSet<PathBuf>,
}

impl HostSnapshot {
    /// Blocks, but does no disk I/O.
    pub(super) fn capture() -> Self {
        let table = fs::read("/proc/self/mounts").unwrap_or_default();
        let table = String::from_utf8_lossy(&table);
        let mounts = table.lines().filter_map(|line| line.split(' ').nth(1)).map(PathBuf::from);
        let sessions = fs::read_dir(LOGIND_SESSION_DIR).into_iter().flatten().flatten();
        // Skip the FIFOs that share the directory with the session files.
        let sessions = sessions.map(|entry| entry.path()).filter(|path| path.is_file());
        Self {
            mounts: mounts
                .filter(|mount_path| {
                    !SYSTEM_MOUNT_DIRS.iter().any(|dir| mount_path.starts_with(dir))
                })
                .collect(),
            addresses: tierce_gate::vip::permanent_addresses().unwrap_or_default(),
            sessions: sessions.filter(|path| is_su_session(path)).collect(),
        }
    }

    pub(super) fn session_scopes_since(&self, baseline: &Self) -> Vec<String> {
        let ids = self.sessions.difference(&baseline.sessions).filter_map(|path| path.file_name());
        ids.map(|id| format!("session-{}.scope", id.display())).collect()
    }

    /// Reports a mount, address or session that is new since `baseline`. Mounts and addresses that
    /// one of `resources` names are ignored.
    pub(super) fn escape_since(
        &self,
        baseline: &Self,
        resources: &[ResourceSpec],
    ) -> Option<CgroupEscape> {
        let values = || resources.iter().flat_map(|spec| spec.params.values());
        let mount_units = || resources.iter().filter_map(|r| mount_point(&r.agent.agent_type));
        let is_known_mount = |mount_path: &PathBuf| {
            values().cloned().chain(mount_units()).any(|v| Path::new(&v) == mount_path)
        };
        let is_known_address = |ip: &IpAddr| values().any(|value| value.parse() == Ok(*ip));
        if !self.mounts.difference(&baseline.mounts).all(is_known_mount) {
            Some(CgroupEscape::Mount)
        } else if !self.addresses.difference(&baseline.addresses).all(is_known_address) {
            Some(CgroupEscape::Address)
        } else {
            (!self.sessions.is_subset(&baseline.sessions)).then_some(CgroupEscape::NewSession)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containment::{Containment, UncontainedReason};
    use crate::inventory::Resource;
    use crate::systemd::unit::ExecCommand;

    #[test]
    fn command_line_detection_matches_programs_not_arguments() {
        for (line, expected) in [
            ("/usr/bin/podman run web", Some(CgroupEscape::ManagerClient)),
            ("/bin/sh -c \"cd /srv;docker compose up\"", Some(CgroupEscape::ManagerClient)),
            ("runuser -l app -c server", Some(CgroupEscape::LoginSession)),
            ("runuser -u app server", None),
            ("backup /var/lib/docker", None),
            ("", None),
        ] {
            assert_eq!(find_escape_in_command_line(line), expected, "{line}");
        }
    }

    #[test]
    fn remain_after_exit_lacks_main_process_only_for_oneshot() {
        for (kind, expected) in [("simple", None), ("oneshot", Some(CgroupEscape::NoMainProcess))] {
            let mut unit = Unit { name: "web.service".to_owned(), ..Unit::default() };
            (unit.exec.service_type, unit.exec.remain_after_exit) = (kind.to_owned(), true);
            unit.exec.exec_start.push(ExecCommand::default());
            assert_eq!(find_escape_in_unit(&unit), expected);
        }
    }

    #[test]
    fn new_su_session_makes_resource_uncontained_only_by_machine_state() {
        let snapshot = HostSnapshot { sessions: ["c1".into()].into(), ..HostSnapshot::default() };
        let escape = snapshot.escape_since(&HostSnapshot::default(), &[]).unwrap();
        let mut resource = Resource::new("web", Containment::Assumed);
        resource
            .downgrade_containment(Containment::Uncontained(UncontainedReason::UnitEscape(escape)));
        assert!(resource.is_uncontained_by_machine_state);
    }

    #[test]
    fn owned_scopes_exclude_containers_and_logins() {
        for (cgroup, expected) in [
            ("/system.slice/run-p7.scope/a", Some("run-p7.scope")),
            ("/system.slice/web.service/a.scope", None),
            ("/system.slice/docker-1.scope", None),
            ("/user.slice/user-0.slice/session-ssh.scope", None),
            ("/init.scope", None),
        ] {
            assert_eq!(service_owned_scope(Path::new(cgroup)).as_deref(), expected, "{cgroup}");
        }
    }

    #[test]
    fn mounts_and_addresses_of_other_resources_are_ignored() {
        let snapshot = HostSnapshot {
            mounts: ["/srv/a-b".into()].into(),
            addresses: [[192, 0, 2, 1].into()].into(),
            ..HostSnapshot::default()
        };
        let resources = [
            ResourceSpec::new("files", "systemd:srv-a\\x2db.mount").unwrap(),
            ResourceSpec::new("ip", "ocf:heartbeat:IPaddr2").unwrap().with_param("ip", "192.0.2.1"),
        ];
        let escapes =
            [0, 1, 2].map(|n| snapshot.escape_since(&HostSnapshot::default(), &resources[..n]));
        assert_eq!(escapes, [Some(CgroupEscape::Mount), Some(CgroupEscape::Address), None]);
    }
}
