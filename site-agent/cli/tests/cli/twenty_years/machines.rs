//! A site of three nodes, a single machine and an arbitrator on loopback, each with its own clock.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use tempfile::TempDir;
use tierce_api::control::StatusView;
use tierce_rig::FakeWallClock;
use tierce_rig::builder::{ClusterBuilder, MemberKind, Node};
use tierce_tests::wait::{Observation, Wait};

use crate::support::{CommandOutput, workspace_program_path};

pub(super) const ROME: &str = "rome";
pub(super) const ARBITRATOR: &str = "zurich";
const FAKETIME_COPY: &str = "faketime.so";
const MEMBER_PORT: u16 = 9930;
const RING_PORT: u16 = 5411;
const STEP_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct Machines {
    dir: TempDir,
    /// The numbers of paris's nodes. Node 4 is called p4.
    pub(super) node_ids: Vec<u8>,
    /// The true time, in days since the start.
    pub(super) day: i64,
    clocks: BTreeMap<String, FakeWallClock>,
    daemons: BTreeMap<String, Child>,
}

/// Without network namespaces, the process id keeps concurrent runs apart.
fn address(host: u8, port: u16) -> SocketAddrV4 {
    let [.., high, low] = std::process::id().to_be_bytes();
    SocketAddrV4::new(Ipv4Addr::new(127, high, low, host), port)
}

fn member_address(machine: &str) -> SocketAddrV4 {
    let host = match machine {
        ROME => 201,
        ARBITRATOR => 202,
        node => node[1..].parse::<u8>().unwrap() + 1,
    };
    address(host, MEMBER_PORT)
}

impl Machines {
    /// Sets all machines up with `init` and `join`, and starts them.
    pub(super) fn found() -> Self {
        let mut machines = Self {
            dir: tempfile::tempdir().unwrap(),
            node_ids: vec![1, 2, 3],
            day: 0,
            clocks: BTreeMap::new(),
            daemons: BTreeMap::new(),
        };
        machines.all().iter().for_each(|machine| machines.install(machine));
        machines.copy_faketime_without_timerfd();
        machines.run("p1", &["init", "--no-start"]).assert_success();
        machines.start("p1");
        for machine in &machines.all()[1..] {
            machines.join(machine, "p1", &[]);
            machines.start(machine);
        }
        machines
    }

    pub(super) fn nodes(&self) -> Vec<String> {
        self.node_ids.iter().map(|id| format!("p{id}")).collect()
    }

    pub(super) fn all(&self) -> Vec<String> {
        [self.nodes(), vec![ROME.to_owned(), ARBITRATOR.to_owned()]].concat()
    }

    pub(super) fn path(&self, machine: &str, file: &str) -> PathBuf {
        self.dir.path().join(machine).join(file)
    }

    /// Gives a machine an empty disk with its `agent.toml`, and a clock that is right.
    pub(super) fn install(&mut self, machine: &str) {
        let _ = fs::remove_dir_all(self.path(machine, ""));
        fs::create_dir(self.path(machine, "")).unwrap();
        let clock = FakeWallClock::new(self.path(machine, "clock")).unwrap();
        self.clocks.insert(machine.to_owned(), clock);
        self.set_clock(machine, self.day);
        if machine != ARBITRATOR {
            self.write_config(machine);
        }
    }

    /// libfaketime shifts each absolute `timerfd` deadline, also on a clock that it does not fake.
    /// That breaks the ring's timer, so the daemons get a copy in which the symbol is renamed.
    fn copy_faketime_without_timerfd(&self) {
        const SYMBOL: &[u8] = b"\0timerfd_settime\0";
        let vars = BTreeMap::from_iter(self.clocks[ROME].faketime_env_vars());
        let mut library = fs::read(&vars["LD_PRELOAD"]).unwrap();
        while let Some(at) = library.windows(SYMBOL.len()).position(|bytes| bytes == SYMBOL) {
            library[at + SYMBOL.len() - 2] = b'X';
        }
        fs::write(self.dir.path().join(FAKETIME_COPY), library).unwrap();
    }

    pub(super) fn write_config(&self, machine: &str) {
        let node = |&id: &u8| Node {
            name: format!("p{id}"),
            id: id.into(),
            ring_address: address(id + 1, RING_PORT),
            votes: 1,
            bmc_address: None,
        };
        let nodes = MemberKind::NativeCluster(self.node_ids.iter().map(node).collect());
        let paris: Vec<_> = self.nodes().iter().map(|node| member_address(node)).collect();
        let text = ClusterBuilder::new("shop", "lan")
            .member("paris", nodes, &paris)
            .member(ROME, MemberKind::SingleMachine, &[member_address(ROME)])
            .member(ARBITRATOR, MemberKind::Arbitrator, &[member_address(ARBITRATOR)])
            .with_guard_settings("off", &[])
            .with_setting("data", "data")
            .with_setting("recorder", "recorder")
            .with_setting("listen", member_address(machine).to_string())
            .render_agent_config(machine);
        fs::write(self.path(machine, "agent.toml"), text).unwrap();
    }

    pub(super) fn set_clock(&self, machine: &str, day: i64) {
        self.clocks[machine].set_offset(day * 86_400).unwrap();
    }

    pub(super) fn advance(&mut self, days: i64) {
        self.day += days;
        self.clocks.keys().for_each(|machine| self.set_clock(machine, self.day));
    }

    fn command(&self, machine: &str, program: PathBuf, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(args).envs(self.clocks[machine].faketime_env_vars());
        command.env("LD_PRELOAD", self.dir.path().join(FAKETIME_COPY));
        command.env("TIERCE_CONFIG", self.path(machine, "agent.toml")).stdin(Stdio::null());
        command
    }

    pub(super) fn run(&self, machine: &str, args: &[&str]) -> CommandOutput {
        let mut command = self.command(machine, env!("CARGO_BIN_EXE_tierce").into(), args);
        CommandOutput::from_output(&command.output().unwrap(), args)
    }

    /// Repeats a command that may meet an election, or an agent that is still starting.
    pub(super) fn run_until_success(&self, machine: &str, args: &[&str]) -> CommandOutput {
        self.wait_for(&format!("{args:?} at {machine}"), || {
            let output = self.run(machine, args);
            if output.exit_code == 0 { Ok(output) } else { Err(output.stderr) }
        })
    }

    /// Passes the invitation on standard input, as an operator does who pastes it.
    pub(super) fn join(&self, machine: &str, inviter: &str, options: &[&str]) {
        self.wait_for("the inviter listens", || {
            UnixStream::connect(self.path(inviter, "data/control.sock")).is_ok()
        });
        let invited = self.run(inviter, &["invite", machine]).assert_success().stdout;
        let line = invited.lines().last().unwrap();
        let (mut command, text) = if machine == ARBITRATOR {
            let program = workspace_program_path("tierce-arbitrator");
            let mut add = self.command(machine, program, &["tenant", "add", "shop", "--join", "-"]);
            add.arg("--data").arg(self.path(machine, ""));
            (add, line.strip_prefix("tierce join ").unwrap())
        } else {
            let args = [&["join", "--no-start"], options].concat();
            (self.command(machine, env!("CARGO_BIN_EXE_tierce").into(), &args), line)
        };
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        writeln!(child.stdin.take().unwrap(), "{text}").unwrap();
        CommandOutput::from_output(&child.wait_with_output().unwrap(), &["join"]).assert_success();
    }

    pub(super) fn start(&mut self, machine: &str) {
        let mut command;
        if machine == ARBITRATOR {
            let args = ["run", "--listen", &member_address(machine).to_string(), "--data"];
            command = self.command(machine, workspace_program_path("tierce-arbitrator"), &args);
            command.arg(self.path(machine, ""));
            command.args(nix::unistd::geteuid().is_root().then_some("--user=root"));
        } else {
            let program = workspace_program_path("tierce-agent");
            command = self.command(machine, program, &["run", "--config"]);
            command.arg(self.path(machine, "agent.toml"));
        }
        let log = File::options().create(true).append(true).open(self.path(machine, "log"));
        let log = log.unwrap();
        let daemon = command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.daemons.insert(machine.to_owned(), daemon);
    }

    pub(super) fn stop(&mut self, machines: &[String]) {
        let mut daemons: Vec<Child> =
            machines.iter().filter_map(|machine| self.daemons.remove(machine)).collect();
        for daemon in &daemons {
            kill(Pid::from_raw(daemon.id().cast_signed()), Signal::SIGTERM).unwrap();
        }
        self.wait_for("the daemons end", || {
            daemons.iter_mut().all(|daemon| daemon.try_wait().unwrap().is_some())
        });
    }

    pub(super) fn status(&self, machine: &str) -> Result<StatusView, String> {
        let output = self.run(machine, &["status", "-o", "json"]);
        serde_json::from_str(&output.stdout).map_err(|_| output.stdout + &output.stderr)
    }

    pub(super) fn wait_for<O: Observation>(&self, goal: &str, poll: impl FnMut() -> O) -> O::Value {
        let log_tail = |machine: &String| {
            let log = fs::read_to_string(self.path(machine, "log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- {machine}\n{}\n", lines[lines.len().saturating_sub(25)..].join("\n"))
        };
        Wait::new(goal, STEP_TIMEOUT)
            .with_interval(Duration::from_millis(300))
            .with_diagnostics(|| self.all().iter().map(log_tail).collect())
            .until(poll)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for daemon in self.daemons.values_mut() {
            let _ = daemon.kill().and_then(|()| daemon.wait());
        }
        for machine in self.clocks.keys() {
            let socket = UnixStream::connect(self.path(machine, "data/site.sock"));
            if let Ok(Ok(node)) = socket.map(|socket| getsockopt(&socket, PeerCredentials)) {
                let _ = kill(Pid::from_raw(node.pid()), Signal::SIGKILL);
            }
        }
    }
}
