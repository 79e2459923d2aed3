//! Tests that pcs and crmsh commands have the same effect on three Tierce nodes as on three
//! Pacemaker nodes.
//!
//! `TIERCE_COMMANDS=all` runs every line of `commands.txt`, and not only those with a star.
//! `TIERCE_COMMANDS=states` runs every line of `everyday.txt` in each of `STATES`. A list such as
//! `failed,clones` selects some states.

use std::fs::{read_to_string, write};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tierce_cib::xml::{Document, Element};
use tierce_rig::cluster::{BmcCluster, node_settings};
use tierce_rig::{
    Machine, Programs, create_temp_dir, has_root_and_programs, pacemaker, poll_until,
};

const FIXTURE_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/compat");
/// These properties are left out of the comparison, because Pacemaker's daemons write them on their
/// own.
const UNCOMPARED_CLUSTER_PROPERTIES: [&str; 5] =
    ["dc-version", "have-watchdog", "cluster-infrastructure", "cluster-name", "last-lrm-refresh"];

/// `steps.sh` has the functions `enter_STATE` and `leave_STATE`. The fenced node does not return.
const STATES: [&str; 6] = ["healthy", "failed", "groups", "clones", "maintenance", "fenced"];

/// Pacemaker reports success although it restarts nothing. Tierce refuses the command.
const INTENDED_DIFFERENCE: &str = "maintenance: pcs resource restart $rsc --wait=30";

#[derive(Clone, Copy, PartialEq)]
enum ClusterManager {
    Tierce,
    Pacemaker,
}

/// The state that must be equal on Tierce and Pacemaker after each command.
#[derive(Debug, PartialEq)]
struct ClusterState {
    flattened_configuration: Vec<String>,
    /// The state of the ticket and the nodes, and the places, roles and failures of resources.
    status: String,
    boot_count: usize,
}

struct TestSite {
    cluster: BmcCluster,
    boot_count: Arc<AtomicUsize>,
    dir: tempfile::TempDir,
}

impl TestSite {
    /// Boots `machine_count` machines of a site that has `node_count` nodes.
    fn boot(manager: ClusterManager, machine_count: usize, node_count: usize) -> Self {
        let (dir, boots) = (create_temp_dir("compat-").unwrap(), Arc::new(AtomicUsize::new(0)));
        let (root, count) = (dir.path().to_owned(), Arc::clone(&boots));
        pacemaker::write_corosync_config(&root.join("etc"), 0..3).unwrap();
        tierce_rig::sites::write_secret_key(&root.join("key"), [7; 32]).unwrap();
        let boot = move |n: usize, machine: &Machine| {
            let (disk_dir, log) = (root.join(format!("{n}.disk")), root.join(format!("{n}.log")));
            std::fs::create_dir_all(disk_dir.join("cib")).unwrap();
            let is_first_boot = count.fetch_add(1, Ordering::SeqCst) < 3;
            if manager == ClusterManager::Pacemaker {
                if is_first_boot {
                    write(disk_dir.join("cib/cib.xml"), include_str!("first.xml")).unwrap();
                } else {
                    pacemaker::enable_boot_delay(&root.join("etc")).unwrap();
                }
                return pacemaker::start(machine, &root.join("etc"), &log);
            }
            let file = disk_dir.join("node.toml");
            let mut settings = node_settings(n, 0..node_count, &disk_dir, &root.join("key"));
            settings.cluster_name = Some("rig".to_owned());
            settings.write(&file).unwrap();
            let program = Programs::locate().unwrap().path("tierce-site-node").unwrap();
            let mut node = Command::new(program);
            node.arg("run").arg(file).env("RUNTIME_DIRECTORY", "/run/tierce");
            // The process needs no handle: it ends when the machine is powered off.
            std::mem::forget(machine.start_process("node", node, &log).unwrap());
        };
        let cluster = BmcCluster::new(machine_count, boot).unwrap();
        let site = Self { cluster, boot_count: boots, dir };
        let devices = site.cluster.fence_devices_xml("fence_ipmilan");
        write(site.dir.path().join("devices.xml"), format!("<resources>{devices}</resources>"))
            .unwrap();
        site.run_shell_checked("private_files");
        if manager == ClusterManager::Tierce {
            site.run_shell_checked("install_compat");
        }
        site
    }

    fn new(manager: ClusterManager) -> Self {
        let site = Self::boot(manager, 3, 3);
        site.run_shell_checked("online 3");
        site.run_shell_checked(if manager == ClusterManager::Tierce {
            "begin_tierce"
        } else {
            "begin_pacemaker"
        });
        site
    }

    /// Runs a line of shell on the first node, and returns its exit code and its output.
    fn run_shell(&self, line: &str) -> (String, String) {
        let script = r#"cd "$0"; . "$HERE/steps.sh"; (set -e; eval "$1") >out 2>&1; printf $?"#;
        let mut shell = Command::new("timeout");
        shell.args(["240", "bash", "-c", script]).arg(self.dir.path()).arg(line);
        shell.env("HERE", FIXTURE_DIR).env("HOME", self.dir.path());
        shell.env("BUILT", Path::new(env!("CARGO_BIN_EXE_tierce")).parent().unwrap());
        shell.envs((0..3).map(|n| (format!("n{}", n + 1), BmcCluster::node_name(n))));
        let result = self.cluster.nodes[0].lock_machine().run(shell);
        let out = read_to_string(self.dir.path().join("out")).unwrap();
        let code = result.unwrap_or_else(|e| panic!("{line}: {e}\n{out}")).stdout;
        (String::from_utf8(code).unwrap(), out)
    }

    fn run_shell_checked(&self, line: &str) -> String {
        let (code, out) = self.run_shell(line);
        assert_eq!(code, "0", "{line}: {out}");
        out
    }

    fn wait_for_settled_state(&self) -> ClusterState {
        let status = self.run_shell_checked("settled_status");
        let cib = Document::parse(self.run_shell_checked("cibadmin -Q -o configuration")).unwrap();
        let mut configuration = Vec::new();
        flatten_xml(cib.root(), "", &mut configuration);
        configuration.sort();
        ClusterState {
            flattened_configuration: configuration,
            status,
            boot_count: self.boot_count.load(Ordering::SeqCst),
        }
    }
}

/// Appends one line per element, with its path and attributes. An element's position is recorded
/// only inside groups and resource sets, where the order matters.
fn flatten_xml(parent: Element<'_>, path: &str, lines: &mut Vec<String>) {
    let is_ignored = |e: &Element<'_>| {
        e.attr("name").is_some_and(|name| UNCOMPARED_CLUSTER_PROPERTIES.contains(&name))
    };
    for (position, element) in parent.children().filter(|e| !is_ignored(e)).enumerate() {
        let position = if matches!(parent.name(), "group" | "resource_set") { position } else { 0 };
        let path = format!("{path}/{}#{}", element.name(), element.id().unwrap_or_default());
        let mut attributes: Vec<_> = element.attrs().collect();
        attributes.sort_unstable();
        lines.push(format!("{path} {position} {attributes:?}"));
        flatten_xml(element, &path, lines);
    }
}

fn run_on_tierce_and_pacemaker<T: Send>(work: impl Fn(usize) -> T + Sync) -> [T; 2] {
    std::thread::scope(|scope| {
        let theirs = scope.spawn(|| work(1));
        [work(0), theirs.join().unwrap()]
    })
}

/// Runs `command`, then compares exit codes, output and cluster state. `commands.txt` explains the
/// values of `kind`.
fn run_and_find_mismatches(
    sites: &[TestSite; 2],
    kind: &str,
    command: &str,
    expected: &str,
) -> Vec<String> {
    let results = match kind {
        "refused" | "ours" => vec![sites[0].run_shell(command)],
        _ => run_on_tierce_and_pacemaker(|n| sites[n].run_shell(command)).into(),
    };
    let succeeds = match kind {
        "agrees" => results[1].0 == "0",
        _ => matches!(kind, "same" | "ours" | "reads"),
    };
    if kind == "agrees" && !succeeds {
        eprintln!("Pacemaker refuses {command}: {}", results[1].1.trim());
    }
    let unexpected = results.iter().zip(["Tierce", "Pacemaker"]).filter(|((code, out), _)| {
        (code == "0") != succeeds || *code != results[0].0 || !out.contains(expected)
    });
    let mut mismatches: Vec<_> = unexpected
        .map(|((code, out), manager)| format!("{manager}: exit code {code}: {out}"))
        .collect();
    if kind == "reads" {
        return mismatches;
    }
    // Poll until the states agree, because Pacemaker writes attributes and results a moment after
    // the command has ended.
    let states = || run_on_tierce_and_pacemaker(|n| sites[n].wait_for_settled_state());
    let agree = || Some(states()).filter(|[ours, theirs]| ours == theirs);
    if poll_until(Duration::from_secs(10), agree).is_none() {
        let [ours, theirs] = &states();
        for (manager, state, other) in [("Tierce", ours, theirs), ("Pacemaker", theirs, ours)] {
            let only = state
                .flattened_configuration
                .iter()
                .filter(|line| !other.flattened_configuration.contains(line));
            let only: Vec<_> = only.collect();
            mismatches.push(format!(
                "{manager}: {} boots, {:?}, {only:#?}",
                state.boot_count, state.status
            ));
        }
    }
    mismatches
}

/// Runs the starred lines of the file, or all lines. Returns the commands with a mismatch.
fn run_command_list(sites: &[TestSite; 2], file: &str, runs_all: bool) -> Vec<String> {
    let mut failed = Vec::new();
    let list = read_to_string(format!("{FIXTURE_DIR}/{file}")).unwrap();
    for line in list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (marks, rest) = line.split_once(' ').unwrap();
        let (command, text) = rest.split_once(" => ").unwrap_or((rest, ""));
        if runs_all || marks.contains('*') {
            let mismatches =
                run_and_find_mismatches(sites, marks.trim_end_matches(['*', '+']), command, text);
            if mismatches.is_empty() {
                eprintln!("ok {line}");
            } else {
                eprintln!("WRONG {line}\n{}", mismatches.join("\n"));
                failed.push(command.to_owned());
            }
        }
    }
    failed
}

#[test]
#[ignore = "slow"]
fn pcs_and_crmsh_behave_as_on_pacemaker() {
    let tools = ["/usr/sbin/pcs", "/usr/sbin/crm", "/usr/bin/ipmi_sim", "/usr/sbin/fence_ipmilan"];
    if !has_root_and_programs(
        &[&tools[..], &pacemaker::REQUIRED_PROGRAMS, &["/usr/bin/dpkg-deb"]].concat(),
    ) {
        return;
    }
    let selection = std::env::var("TIERCE_COMMANDS").unwrap_or_default();
    let sites = [ClusterManager::Tierce, ClusterManager::Pacemaker].map(TestSite::new);
    run_on_tierce_and_pacemaker(|n| sites[n].wait_for_settled_state());
    let runs_all = !selection.is_empty();
    let (mut failed, states) = match selection.as_str() {
        "" => (run_command_list(&sites, "commands.txt", runs_all), vec!["failed"]),
        "all" => (run_command_list(&sites, "commands.txt", runs_all), Vec::new()),
        "states" => (Vec::new(), STATES.to_vec()),
        list => (Vec::new(), list.split(',').collect()),
    };
    for state in states {
        let run_on_both = |step: &str| {
            run_on_tierce_and_pacemaker(|n| sites[n].run_shell_checked(&format!("{step}_{state}")))
        };
        run_on_both("enter");
        let differing = run_command_list(&sites, "everyday.txt", runs_all);
        eprintln!("state {state}: {} commands differ", differing.len());
        failed.extend(differing.iter().map(|command| format!("{state}: {command}")));
        run_on_both("leave");
    }
    failed.retain(|command| command != INTENDED_DIFFERENCE);
    assert!(failed.is_empty(), "{failed:#?}");
    sites[0].run_shell_checked("remove_compat");
}

#[test]
fn pcs_quorum_unblock_starts_a_lone_node_that_has_no_corosync_conf() {
    if !has_root_and_programs(&["/usr/sbin/pcs", "/usr/bin/ipmi_sim", "/usr/bin/dpkg-deb"]) {
        return;
    }
    let site = TestSite::boot(ClusterManager::Tierce, 1, 2);
    site.run_shell_checked("unblock_lone_node");
}
