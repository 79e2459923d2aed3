//! Tests `init`, `invite` and `join`, and the agent's supervision of its node process, with real
//! daemons on loopback.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use tempfile::TempDir;
use tierce_cluster::control::call_node;
use tierce_cluster::request::GetCib;
use tierce_rig::builder::{ClusterBuilder, MemberKind, Node, free_loopback_addresses};
use tierce_tests::wait::{Wait, ok_if, wait_for};

use super::loopback::WAIT_TIMEOUT;
use super::support::{CommandOutput, run_program, workspace_program_path};

/// Simulates each machine as a directory with an `agent.toml` and a data directory.
struct SimulatedMachines {
    dir: TempDir,
    agents: Vec<(&'static str, Child)>,
}

impl SimulatedMachines {
    /// Configures two sites, paris (nodes p1 and p2) and rome (nodes r1 and r2), and an arbitrator.
    /// Only p1 gets the configuration file, because the other machines receive it when they join.
    fn new() -> Self {
        let [p, r, z, p1, p2, r1, r2] = free_loopback_addresses(7).unwrap().try_into().unwrap();
        let node = |name: &str, id, address| Node {
            name: name.into(),
            id,
            ring_address: address,
            votes: 1,
            bmc_address: None,
        };
        let file = ClusterBuilder::new("shop", "lan")
            .member(
                "paris",
                MemberKind::NativeCluster(vec![node("p1", 1, p1), node("p2", 2, p2)]),
                &[p],
            )
            .member(
                "rome",
                MemberKind::NativeCluster(vec![node("r1", 1, r1), node("r2", 2, r2)]),
                &[r],
            )
            .member("zurich", MemberKind::Arbitrator, &[z])
            .with_guard_settings("off", &[])
            .with_setting("data", "data")
            .with_setting("listen", p.to_string())
            .render_agent_config("p1");
        let machines = Self { dir: tempfile::tempdir().unwrap(), agents: Vec::new() };
        std::fs::create_dir(machines.path("p1", "")).unwrap();
        std::fs::write(machines.path("p1", "agent.toml"), file).unwrap();
        machines
    }

    fn path(&self, machine: &str, file: &str) -> PathBuf {
        self.dir.path().join(machine).join(file)
    }

    fn read_file(&self, machine: &str, file: &str) -> Vec<u8> {
        std::fs::read(self.path(machine, file)).unwrap()
    }

    fn tierce_command(&self, machine: &str, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce"));
        command.args(args).env("TIERCE_CONFIG", self.path(machine, "agent.toml"));
        command.stdin(Stdio::null());
        command
    }

    fn run_tierce(&self, machine: &str, args: &[&str]) -> CommandOutput {
        CommandOutput::from_output(&self.tierce_command(machine, args).output().unwrap(), args)
    }

    /// Returns the invitation for `machine`. `run` must be the output of a command that prints
    /// invitations, such as `init`.
    fn extract_invitation(run: &CommandOutput, machine: &str) -> String {
        let after = run.stdout.split_once(&format!("# at {machine}\ntierce join "));
        after.unwrap_or_else(|| panic!("{run:#?}")).1.lines().next().unwrap().to_owned()
    }

    /// Starts the agent as systemd starts a unit with a watchdog, and waits until the agent and its
    /// node listen. Returns the socket that receives the agent's `sd_notify` messages.
    fn start_agent(&mut self, machine: &'static str) -> UnixDatagram {
        let (file, notify) = (self.path(machine, "agent.toml"), self.path(machine, "notify"));
        let _ = std::fs::remove_file(&notify);
        let manager = UnixDatagram::bind(&notify).unwrap();
        manager.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let mut agent = Command::new("sh");
        agent.args(["-c", "WATCHDOG_PID=$$ exec \"$0\" run --config \"$1\""]);
        agent.arg(workspace_program_path("tierce-agent")).arg(file);
        agent.env("NOTIFY_SOCKET", notify).env("WATCHDOG_USEC", "3000000");
        self.agents.push((machine, agent.spawn().unwrap()));
        wait_for("the agent and the node listen", WAIT_TIMEOUT, || {
            UnixStream::connect(self.path(machine, "data/control.sock"))
                .ok()
                .and(self.node_pid(machine))
        });
        manager
    }

    fn stop_agent(&mut self, machine: &str, signal: Signal) {
        let index = self.agents.iter().position(|(name, _)| *name == machine).unwrap();
        let (_, mut agent) = self.agents.remove(index);
        kill(Pid::from_raw(agent.id().cast_signed()), signal).unwrap();
        wait_for("the agent ends", WAIT_TIMEOUT, || agent.try_wait().unwrap());
    }

    /// Returns `None` if no process listens on the node's socket.
    fn node_pid(&self, machine: &str) -> Option<Pid> {
        let socket = UnixStream::connect(self.path(machine, "data/site.sock")).ok()?;
        Some(Pid::from_raw(getsockopt(&socket, PeerCredentials).ok()?.pid()))
    }
}

impl Drop for SimulatedMachines {
    fn drop(&mut self) {
        for (_, agent) in &mut self.agents {
            let _ = agent.kill().and_then(|()| agent.wait());
        }
        for node in ["p1", "r1"].into_iter().filter_map(|machine| self.node_pid(machine)) {
            let _ = kill(node, Signal::SIGKILL);
        }
    }
}

#[test]
fn invitation_works_once_and_ring_key_stays_within_site() {
    let mut machines = SimulatedMachines::new();
    let init = machines.run_tierce("p1", &["init"]).assert_success();
    machines.run_tierce("p1", &["init"]).assert_failure(113);
    let _manager = machines.start_agent("p1");
    let [p2, r1] =
        ["p2", "r1"].map(|machine| SimulatedMachines::extract_invitation(&init, machine));

    // A refused join, on a machine that has already joined, does not consume the invitation.
    machines.run_tierce("p1", &["join", &p2]).assert_failure(113);
    machines.run_tierce("p2", &["join", &p2]).assert_success();
    assert!(
        machines
            .run_tierce("again", &["join", &p2])
            .assert_failure(1)
            .stderr
            .contains("used already")
    );
    machines.run_tierce("again", &["join", &r1[..r1.len() - 3]]).assert_failure(64);
    assert_eq!(
        machines.read_file("p2", "data/site.key"),
        machines.read_file("p1", "data/site.key")
    );
    assert!(!machines.path("p2", "data/tenant-ca").exists());
    assert!(
        machines
            .run_tierce("p2", &["invite", "rome"])
            .assert_failure(113)
            .stderr
            .contains("no authority")
    );
    assert!(
        machines
            .run_tierce("p1", &["invite", "r2"])
            .assert_failure(105)
            .stderr
            .contains("on a node of rome")
    );

    let joined = machines.run_tierce("r1", &["join", &r1]).assert_success();
    let _manager = machines.start_agent("r1");
    machines
        .run_tierce("r2", &["join", &SimulatedMachines::extract_invitation(&joined, "r2")])
        .assert_success();
    assert_eq!(
        machines.read_file("r2", "data/site.key"),
        machines.read_file("r1", "data/site.key")
    );
    assert_ne!(
        machines.read_file("r1", "data/site.key"),
        machines.read_file("p1", "data/site.key")
    );
    let digest =
        |machine| machines.run_tierce(machine, &["config", "digest"]).assert_success().stdout;
    for machine in ["p2", "r1", "r2"] {
        assert_eq!(digest(machine), digest("p1"));
        let checked = machines.run_tierce(machine, &["config", "check"]).assert_success().stdout;
        assert!(!checked.contains("tierce join"), "{checked}");
    }
}

#[test]
fn status_group_reads_nodes_and_cluster_and_changes_nothing() {
    if !tierce_tests::skip::has_root_and_programs(&[]) {
        return;
    }
    let mut machines = SimulatedMachines::new();
    let file = String::from_utf8(machines.read_file("p1", "agent.toml")).unwrap();
    std::fs::write(machines.path("p1", "agent.toml"), format!("status-group = 'daemon'\n{file}"))
        .unwrap();
    machines.run_tierce("p1", &["init"]).assert_success();
    let _manager = machines.start_agent("p1");
    // The build directory may be closed to other users.
    let program = machines.path("p1", "tierce");
    std::fs::copy(env!("CARGO_BIN_EXE_tierce"), &program).unwrap();
    for dir in [machines.dir.path(), &machines.path("p1", "")] {
        std::fs::set_permissions(dir, PermissionsExt::from_mode(0o755)).unwrap();
    }
    let run_as = |gid: u32, args: &[&str]| {
        let mut command = Command::new(&program);
        command.arg("--socket").arg(machines.path("p1", "data/control.sock")).args(args);
        CommandOutput::from_output(&command.uid(65_534).gid(gid).output().unwrap(), args)
    };
    let group = nix::unistd::Group::from_name("daemon").unwrap().unwrap().gid.as_raw();
    for command in ["nodes", "cluster"] {
        Wait::new("a reader sees what root sees", WAIT_TIMEOUT).until(|| {
            let outputs = (run_as(group, &[command]), machines.run_tierce("p1", &[command]));
            let first_line = |run: &CommandOutput| run.stdout.lines().next().map(str::to_owned);
            ok_if(outputs, |(reader, root)| {
                reader.stdout.contains("p1") && first_line(reader) == first_line(root)
            })
            .map_err(|outputs| format!("{outputs:#?}"))
        });
        assert_eq!(run_as(65_534, &[command]).stdout, "");
    }
    assert_ne!(run_as(group, &["--yes", "nodes", "standby", "p1"]).exit_code, 0);
    let socket = machines.path("p1", "data-status/site.sock");
    assert!(socket.exists() && call_node(&socket, GetCib).is_err());
}

#[test]
fn agent_restarts_adopts_and_stops_its_node_process() {
    let mut machines = SimulatedMachines::new();
    machines.run_tierce("p1", &["init"]).assert_success();
    let manager = machines.start_agent("p1");
    // Only one of the site's two nodes runs, so there is no quorum and the agent stays passive. A
    // passive agent must still feed systemd's watchdog.
    let mut buffer = [0; 256];
    while !manager.recv(&mut buffer).map(|n| buffer[..n].starts_with(b"WATCHDOG=1")).unwrap() {}
    assert!(buffer.starts_with(b"WATCHDOG=1\nWATCHDOG_USEC=6000000\n"), "it follows the profile");

    let first = machines.node_pid("p1").unwrap();
    kill(first, Signal::SIGKILL).unwrap();
    let second = wait_for("a new node runs", WAIT_TIMEOUT, || {
        machines.node_pid("p1").filter(|node| *node != first)
    });
    machines.stop_agent("p1", Signal::SIGKILL);
    let _manager = machines.start_agent("p1");
    assert!(machines.run_tierce("p1", &["nodes"]).stdout.starts_with("p1 is without quorum"));
    assert_eq!(machines.node_pid("p1"), Some(second), "the new agent adopts the node");

    // A reload is forwarded to the node, and the node's rejection is reported back.
    let file = String::from_utf8(machines.read_file("p1", "agent.toml")).unwrap();
    let reload = |settings: &str| {
        std::fs::write(machines.path("p1", "agent.toml"), format!("{file}[cluster]\n{settings}"))
            .unwrap();
        machines.run_tierce("p1", &["config", "reload"])
    };
    assert!(reload("two-node = true").assert_failure(78).stderr.contains("two-node"));
    reload(&format!("keys = [{:?}]", machines.path("p1", "data/../data/site.key")))
        .assert_success();
    assert!(
        String::from_utf8(machines.read_file("p1", "data/node.toml"))
            .unwrap()
            .contains("data/../data")
    );

    machines.stop_agent("p1", Signal::SIGTERM);
    assert_eq!(machines.node_pid("p1"), None);

    // A node process outlives an agent that was killed. `stop-node` must be able to stop it.
    let _manager = machines.start_agent("p1");
    wait_for("a node runs", WAIT_TIMEOUT, || machines.node_pid("p1"));
    machines.stop_agent("p1", Signal::SIGKILL);
    let file = machines.path("p1", "agent.toml");
    run_program("tierce-agent", &["stop-node", "--config", file.to_str().unwrap()])
        .assert_success();
    assert_eq!(machines.node_pid("p1"), None);
}

#[test]
fn node_that_has_lost_its_certificates_gets_no_second_authority() {
    let mut machines = SimulatedMachines::new();
    machines.run_tierce("p1", &["init"]).assert_success();
    let _manager = machines.start_agent("p1");
    machines.stop_agent("p1", Signal::SIGKILL);
    for dir in ["data/pki", "data/tenant-ca"] {
        std::fs::remove_dir_all(machines.path("p1", dir)).unwrap();
    }
    let refusal = machines.run_tierce("p1", &["init"]).assert_failure(113);
    assert!(refusal.stderr.contains("tierce invite p1"), "{refusal:#?}");
}
