//! Test fixture: an isolated machine with the agents installed under their names.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use tierce_rig::net::Namespace;
use tierce_rig::{ChildProcess, Machine, Programs, RigError};
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::wait_for;

pub const AGENT_NAMES: [&str; 7] = ["gate", "vip", "bgp", "ospf", "dns", "drain", "ctdb"];

pub const SERVICE_ADDRESS: &str = "192.0.2.10";

/// Configures BIRD as a router that waits on 127.0.0.1:1790 for a speaker at 127.0.0.2.
pub const BGP_ROUTER_CONFIG: &str = r"
router id 10.0.0.254;
protocol device { }
protocol direct { ipv4; }
protocol bgp site {
    local 127.0.0.1 port 1790 as 65000;
    neighbor 127.0.0.2 as 65001;
    passive on; multihop 2; med metric on;
    ipv4 { import all; export none; };
}
";

pub const OCF_SUCCESS: i32 = 0;
pub const OCF_ERR_GENERIC: i32 = 1;
pub const OCF_ERR_PERM: i32 = 4;
pub const OCF_ERR_CONFIGURED: i32 = 6;
pub const OCF_NOT_RUNNING: i32 = 7;
pub const OCF_RUNNING_PROMOTED: i32 = 8;
pub const OCF_DEGRADED: i32 = 190;

pub struct TestNode {
    // Declared first, so that the node's processes are killed before the other fields are dropped.
    pub machine: Machine,
    pub namespace: Arc<Namespace>,
    dir: tempfile::TempDir,
}

#[derive(Debug)]
pub struct CommandResult {
    pub exit_code: i32,
    /// Standard output if the command exited with 0, and standard error otherwise.
    pub stdout_or_stderr: String,
}

impl TestNode {
    /// Returns `None` if this machine cannot run the test and skipping is allowed.
    pub fn new(name: &str, programs: &[&str]) -> Option<Self> {
        has_root_and_programs(programs).then(|| Self::with_installed_agents(name))
    }

    fn with_installed_agents(name: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        // `ocf-tester` also runs the agent as user nobody.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let agents = dir.path().join("tierce");
        std::fs::create_dir(&agents).unwrap();
        std::fs::copy(env!("CARGO_BIN_EXE_tierce-ra"), agents.join("tierce-ra")).unwrap();
        for agent in AGENT_NAMES {
            symlink("tierce-ra", agents.join(agent)).unwrap();
        }
        let tool = Programs::locate().unwrap().path("tierce-rig-tool").unwrap();
        let namespace = Arc::new(Namespace::new().unwrap());
        let machine = Machine::new(name, &tool, &namespace).unwrap();
        Self { machine, namespace, dir }
    }

    pub fn temp_file_path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    pub fn write_file(&self, file: &str, text: &str) -> String {
        std::fs::write(self.temp_file_path(file), text).unwrap();
        self.temp_file_path(file).display().to_string()
    }

    /// Calls an agent as a cluster manager does. The keys `instance`, `interval`, `timeout` and
    /// `level` in `parameters` set the manager's own variables; all others are resource parameters.
    /// The resource name defaults to `agent`.
    pub fn call_agent(
        &self,
        agent: &str,
        action: &str,
        parameters: &[(&str, &str)],
    ) -> CommandResult {
        let mut command = Command::new(self.temp_file_path("tierce").join(agent));
        command.arg(action).env("OCF_RESOURCE_INSTANCE", agent).env("OCF_ROOT", "/usr/lib/ocf");
        for (name, value) in parameters {
            match *name {
                "instance" => command.env("OCF_RESOURCE_INSTANCE", value),
                "interval" => command.env("OCF_RESKEY_CRM_meta_interval", value),
                "timeout" => command.env("OCF_RESKEY_CRM_meta_timeout", value),
                "level" => command.env("OCF_CHECK_LEVEL", value),
                name => command.env(format!("OCF_RESKEY_{name}"), value),
            };
        }
        self.run_command(command)
    }

    pub fn run_shell(&self, line: &str) -> CommandResult {
        let mut command = Command::new("sh");
        command.args(["-c", line]);
        self.run_command(command)
    }

    fn run_command(&self, command: Command) -> CommandResult {
        match self.machine.run(command) {
            Ok(out) => CommandResult {
                exit_code: 0,
                stdout_or_stderr: String::from_utf8_lossy(&out.stdout).into_owned(),
            },
            Err(RigError::ProgramFailed { exit_code: code, stderr: output, .. }) => {
                CommandResult { exit_code: code.unwrap_or(-1), stdout_or_stderr: output }
            }
            Err(other) => panic!("{other}"),
        }
    }

    /// The daemon is killed when the node or the returned handle is dropped.
    pub fn spawn_daemon(&self, program: &str, args: &[&str]) -> ChildProcess {
        let mut command = Command::new(program);
        command.args(args);
        self.machine.start_process(program, command, &self.temp_file_path("log")).unwrap()
    }
}

impl CommandResult {
    #[track_caller]
    pub fn assert_exit_code(self, code: i32) -> String {
        assert_eq!(self.exit_code, code, "{}", self.stdout_or_stderr);
        self.stdout_or_stderr
    }

    /// The exit code must equal `code`, and the reason must contain all `fragments`.
    #[track_caller]
    pub fn assert_exit_reason(self, code: i32, fragments: &[&str]) {
        let output = self.assert_exit_code(code);
        assert!(output.contains("ocf-exit-reason:"), "{output}");
        assert!(
            fragments.iter().all(|fragment| output.contains(fragment)),
            "{fragments:?} in {output}"
        );
    }
}

pub fn can_ping_service(client: &Namespace) -> bool {
    let mut ping = Command::new("ping");
    ping.args(["-c", "1", "-W", "1", SERVICE_ADDRESS]).stdout(Stdio::null());
    client.enter_on_spawn(&mut ping).unwrap();
    ping.status().unwrap().success()
}

/// Connects a new namespace to the node's interface `site0`, in 192.0.2.0/24.
pub fn attach_client_namespace(node: &TestNode) -> Namespace {
    let client = Namespace::new().unwrap();
    node.namespace.connect_veth("site0", &client, "client0").unwrap();
    node.namespace.run_ip(&["address", "add", "192.0.2.1/24", "dev", "site0"]).unwrap();
    client.run_ip(&["address", "add", "192.0.2.2/24", "dev", "client0"]).unwrap();
    client
}

/// Starts BIND as the primary of the zone demo.test, and waits until it answers. It accepts
/// unsigned updates from 127.0.0.1.
pub fn start_name_server(node: &TestNode) -> ChildProcess {
    let dir = node.temp_file_path("").display().to_string();
    let config = format!(
        r#"
options {{
    directory "{dir}"; pid-file "named.pid"; session-keyfile "session.key";
    listen-on {{ 127.0.0.1; }}; listen-on-v6 {{ none; }};
    recursion no; notify no; dnssec-validation no; allow-transfer {{ none; }};
}};
controls {{ }};
zone "demo.test" {{ type primary; file "demo.zone"; allow-update {{ 127.0.0.1; }}; }};
"#
    );
    let config = node.write_file("named.conf", &config);
    let zone = "$TTL 1\n@ SOA ns hostmaster 1 60 60 3600 1\n@ NS ns\nns A 127.0.0.1\n";
    node.write_file("demo.zone", zone);
    let named = node.spawn_daemon("/usr/sbin/named", &["-g", "-n", "1", "-c", &config]);
    let query = "dig +short +tries=1 +time=1 @127.0.0.1 demo.test SOA";
    wait_for("named answers", WAIT_TIMEOUT, || {
        node.run_shell(query).stdout_or_stderr.contains("hostmaster")
    });
    named
}

pub fn resolve_service_name(node: &TestNode) -> String {
    node.run_shell("dig +short @127.0.0.1 www.demo.test A")
        .assert_exit_code(OCF_SUCCESS)
        .trim()
        .to_owned()
}

pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
