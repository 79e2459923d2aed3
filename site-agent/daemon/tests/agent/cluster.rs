//! A fixture that runs two agent processes and an arbitrator in a temporary directory.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tierce_link::{QuicLinkSettings, TenantQuota};
use tierce_member::{Host, HostOptions, MemberOptions, connection_timers};
use tierce_rig::builder::{
    ClusterBuilder, DaemonPlacement, TicketBuilder, free_loopback_addresses,
};
use tierce_rig::{ChildProcess, Programs};
use tierce_tests::wait::{Wait, poll_until};
use tierce_ticket::timing::Profile;

pub(crate) const SITES: [&str; 2] = ["paris", "rome"];
const ARBITRATOR_NAME: &str = "zurich";
const DUMMY_AGENT_PATH: &str = "/usr/lib/ocf/resource.d/heartbeat/Dummy";

/// Prints the reason if the test must be skipped on this machine.
pub(crate) fn has_root_and_dummy_agent() -> bool {
    // Resource agents write to /run, which needs root.
    tierce_tests::skip::has_root_and_programs(&[DUMMY_AGENT_PATH])
}

pub(crate) struct AgentCluster {
    dir: tempfile::TempDir,
    agents: Vec<(String, ChildProcess)>,
    builder: ClusterBuilder,
    arbitrator_shutdown: Option<mpsc::Sender<()>>,
}

impl AgentCluster {
    /// Starts only the arbitrator. `edit_config` receives each site's name and configuration text.
    pub(crate) fn new(edit_config: impl Fn(&str, String) -> String) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let addresses = free_loopback_addresses(3).expect("free ports");
        let guard = Programs::build_if_missing("tierce-guard").expect("the guard is built");
        let params = [("state", "{dir}/{site}.state")];
        let builder = ClusterBuilder::new("test", "metro-fast")
            .placement(DaemonPlacement::Loopback, dir.path())
            .standard_members(&addresses)
            .with_guard_settings(
                "record:{dir}/{site}.record",
                &[&guard.to_string_lossy(), "--no-realtime"],
            )
            .ticket(&TicketBuilder::automatic("web").resource(
                "dummy",
                "ocf:heartbeat:Dummy",
                &params,
            ));
        builder.issue_identities().expect("identities");
        for site in SITES {
            let text = edit_config(site, builder.render_agent_config(site));
            std::fs::write(dir.path().join(format!("{site}.toml")), text).expect("written");
        }
        let arbitrator = spawn_arbitrator(dir.path().join(ARBITRATOR_NAME), addresses[2].port());
        Self { dir, agents: Vec::new(), builder, arbitrator_shutdown: Some(arbitrator) }
    }

    pub(crate) fn start_agent(&mut self, site: &str) {
        self.start_agent_with_env(site, &[]);
    }

    pub(crate) fn start_agent_with_env(&mut self, site: &str, env: &[(&str, String)]) {
        let agent =
            Programs::locate().and_then(|programs| self.builder.daemon_command(&programs, site));
        let mut agent = agent.expect("the agent is built");
        agent.arg("--foreground").env("TIERCE_LOG", "info").envs(env.iter().cloned());
        let agent = ChildProcess::spawn(&mut agent, &self.temp_path(&format!("{site}.log")));
        self.agents.push((site.to_owned(), agent.expect("the agent starts")));
    }

    fn take_agent(&mut self, site: &str) -> ChildProcess {
        let index = self.agents.iter().position(|(s, _)| s == site).expect("it runs");
        self.agents.remove(index).1
    }

    pub(crate) fn stop_arbitrator(&mut self) {
        self.arbitrator_shutdown = None;
    }

    pub(crate) fn kill_agent(&mut self, site: &str) {
        self.take_agent(site).kill();
    }

    /// Sends SIGTERM and returns the exit code.
    pub(crate) fn terminate_agent(&mut self, site: &str) -> Option<i32> {
        self.signal_agent(site, Signal::SIGTERM);
        self.wait_for_exit(site)
    }

    pub(crate) fn agent_is_alive(&mut self, site: &str) -> bool {
        let child = self.agents.iter_mut().find(|(s, _)| s == site);
        child.is_some_and(|(_, c)| c.exit_status().is_none())
    }

    /// Returns the exit code, or `None` after death by a signal. Panics after 20 seconds.
    pub(crate) fn wait_for_exit(&mut self, site: &str) -> Option<i32> {
        let mut child = self.take_agent(site);
        if let Some(status) = poll_until(Duration::from_secs(20), || child.exit_status()) {
            return status.code();
        }
        panic!("{site} did not end\n{}", self.log_tails());
    }

    pub(crate) fn signal_agent(&self, site: &str, signal: Signal) {
        let (_, child) = self.agents.iter().find(|(s, _)| s == site).expect("it runs");
        child.signal(signal).expect("sent");
    }

    /// Runs `tierce-agent` to completion, and returns its exit code and stderr.
    pub(crate) fn run_agent_command(&self, args: &[&str], config: &str) -> (Option<i32>, String) {
        let output = Command::new(env!("CARGO_BIN_EXE_tierce-agent"))
            .args(args)
            .arg("--config")
            .arg(self.temp_path(config))
            .output()
            .expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    /// Panics if the file does not contain `from`. Does not reload the agent.
    pub(crate) fn replace_in_config(&self, site: &str, from: &str, to: &str) {
        let path = self.temp_path(&format!("{site}.toml"));
        let text = std::fs::read_to_string(&path).expect("a file");
        assert!(text.contains(from), "{from} is not in {text}");
        std::fs::write(&path, text.replace(from, to)).expect("written");
    }

    /// Returns the agent's CPU use over `window` in percent of a core, and its anonymous RSS in
    /// KiB.
    pub(crate) fn measure_cpu_and_rss(&self, site: &str, window: Duration) -> (f64, u64) {
        let (_, child) = self.agents.iter().find(|(s, _)| s == site).expect("it runs");
        let proc = PathBuf::from(format!("/proc/{}", child.pid()));
        let before = child.cpu_time();
        std::thread::sleep(window);
        let used = (child.cpu_time() - before).process.as_secs_f64();
        let status = std::fs::read_to_string(proc.join("status")).expect("it runs");
        let rss = status.lines().find_map(|l| l.strip_prefix("RssAnon:"));
        let rss = rss.and_then(|l| l.trim().strip_suffix(" kB")?.parse().ok());
        (100.0 * used / window.as_secs_f64(), rss.expect("a process has memory"))
    }

    /// The guards of this fixture write their last resort to a file instead of resetting the
    /// machine.
    pub(crate) fn recorded_last_resort(&self, site: &str) -> Option<String> {
        let record = std::fs::read_to_string(self.temp_path(&format!("{site}.record"))).ok();
        record.filter(|text| !text.is_empty())
    }

    /// Waits for the control socket first, because the agent may still be starting.
    pub(crate) fn control_request(&self, site: &str, body: &Value) -> Value {
        let socket = self.temp_path(site).join("control.sock");
        Wait::new(&format!("{site} listens"), Duration::from_secs(10))
            .with_diagnostics(|| self.log_tails())
            .until(|| UnixStream::connect(&socket));
        send_control_request(&socket, body)
    }

    pub(crate) fn temp_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn resource_runs_at(&self, site: &str) -> bool {
        self.temp_path(&format!("{site}.state")).exists()
    }

    pub(crate) fn assert_no_overlap(&self) {
        let both = SITES.iter().all(|s| self.resource_runs_at(s));
        assert!(!both, "the resource runs at both sites\n{}", self.log_tails());
    }

    pub(crate) fn read_log(&self, site: &str) -> String {
        std::fs::read_to_string(self.temp_path(&format!("{site}.log"))).unwrap_or_default()
    }

    pub(crate) fn log_tails(&self) -> String {
        let tail = |site: &str| {
            let log = self.read_log(site);
            let lines: Vec<&str> = log.lines().collect();
            let from = lines.len().saturating_sub(60);
            format!("--- {site}\n{}\n", lines[from..].join("\n"))
        };
        SITES.iter().map(|s| tail(s)).collect()
    }
}

impl Drop for AgentCluster {
    fn drop(&mut self) {
        self.agents.clear();
        // Guards outlive their agents by design, so kill them separately.
        for site in SITES {
            let socket = self.temp_path(site).join("guard.sock");
            let Ok(mut client) = tierce_guard::GuardClient::connect(&socket) else { continue };
            let _ = client.request_status();
            while let Ok(Some(reply)) = client.recv_timeout(Duration::from_secs(5)) {
                if let tierce_guard::Reply::Status(status) = reply {
                    let _ = kill(Pid::from_raw(status.pid.cast_signed()), Signal::SIGKILL);
                    break;
                }
            }
        }
    }
}

/// Returns the last line of the response, or an empty object if there is no response.
pub(crate) fn send_control_request(socket: &Path, body: &Value) -> Value {
    let mut last = Value::Object(serde_json::Map::new());
    let Ok(mut stream) = UnixStream::connect(socket) else { return last };
    stream.set_read_timeout(Some(Duration::from_secs(40))).expect("a timeout");
    let mut request = body.clone();
    request["apiVersion"] = "tierce/v1".into();
    if stream.write_all(format!("{request}\n").as_bytes()).is_ok() {
        for line in BufReader::new(&stream).lines().map_while(Result::ok) {
            last = serde_json::from_str(&line).expect("JSON");
        }
    }
    last
}

/// Returns the raw response, including the status line and headers.
pub(crate) fn http_get(address: std::net::SocketAddr, path: &str) -> String {
    let mut stream = std::net::TcpStream::connect(address).expect("metrics are served");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("the response is read");
    text
}

/// Runs the arbitrator in a thread until the returned sender is dropped.
fn spawn_arbitrator(dir: PathBuf, port: u16) -> mpsc::Sender<()> {
    let (shutdown_tx, shutdown_rx) = mpsc::channel();
    let (ready_tx, ready_rx) = mpsc::channel();
    std::thread::spawn(move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async move {
            // Like a real arbitrator, use long timeouts, so that the sites' timeouts decide when a
            // connection is dead.
            let timing = Profile::Cautious.timing();
            let host = Host::start(HostOptions {
                listen_addr: format!("127.0.0.1:{port}").parse().expect("an address"),
                link_settings: QuicLinkSettings::new(connection_timers(&timing)),
                boot_marker_dir: None,
            })
            .expect("a host");
            let options = MemberOptions {
                tenant: "test".to_owned(),
                name: ARBITRATOR_NAME.parse().expect("a name"),
                role: tierce_ticket::configuration::Role::Arbitrator,
                store_dir: dir.join("store"),
                pki_dir: dir.join("pki"),
                shared_settings_digest: [0; 16],
                has_services_on_other_nodes: false,
                founding_plan: None,
                peers: Vec::new(),
                quota: TenantQuota::default(),
            };
            let (_member, mut events) = host.add_member(options).expect("a member");
            ready_tx.send(()).expect("the test waits");
            let shutdown = tokio::task::spawn_blocking(move || shutdown_rx.recv());
            tokio::pin!(shutdown);
            loop {
                tokio::select! {
                    _ = events.recv() => {}
                    _ = &mut shutdown => return,
                }
            }
        });
    });
    ready_rx.recv().expect("the arbitrator starts");
    shutdown_tx
}
