//! Fixtures: an arbitrator child process, tenant authorities, and sites that run in the test
//! process.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;
use tierce_link::{Ca, Name, QuicLinkSettings, Role as LinkRole, Tenant, TenantQuota};
use tierce_member::{ConfiguredPeer, Host, HostOptions, MemberHandle, MemberOptions};
use tierce_tests::wait::{wait_for, wait_for_async};
use tierce_ticket::command::{Command as TicketCommand, CommandOutcome};
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition, TicketPolicy};
use tierce_ticket::member::{FoundingPlan, Input, PlannedMember};
use tierce_ticket::timing::{Profile, Timing};

pub const ARBITRATOR_BIN: &str = env!("CARGO_BIN_EXE_tierce-arbitrator");
/// Generous for loaded machines: the awaited events take about a second on an idle one.
pub const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// Mode 0755, so that a daemon that has dropped privileges can enter the directory.
pub fn world_readable_tempdir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    dir
}

/// A running arbitrator. It is killed when dropped.
pub struct ArbitratorProcess {
    pub child: Child,
    pub data_dir: PathBuf,
    pub listen_addr: SocketAddr,
    pub metrics_addr: SocketAddr,
    log_path: PathBuf,
}

impl ArbitratorProcess {
    pub fn start(data: &Path) -> Self {
        Self::start_with(data, "127.0.0.1:0", &[], &[])
    }

    /// Blocks until the daemon logs that it is ready.
    pub fn start_with(data: &Path, listen: &str, args: &[&str], env: &[(&str, &str)]) -> Self {
        let number = fs::read_dir(data.parent().unwrap()).unwrap().count();
        let log = data.with_extension(format!("log{number}"));
        let mut command = Command::new(ARBITRATOR_BIN);
        command.args(["run", "--listen", listen, "--metrics", "127.0.0.1:0", "--data"]).arg(data);
        command.args(args).env("TIERCE_LOG_FORMAT", "json").stderr(File::create(&log).unwrap());
        if !args.contains(&"--user") {
            let runtime = data.with_extension("run");
            fs::create_dir_all(&runtime).unwrap();
            command.env("RUNTIME_DIRECTORY", runtime).args(["--user", &current_user_name()]);
        }
        for (key, value) in env {
            command.env(key, value);
        }
        let child = command.spawn().unwrap();
        let unknown = "127.0.0.1:0".parse().unwrap();
        let mut daemon = Self {
            child,
            data_dir: data.to_owned(),
            listen_addr: unknown,
            metrics_addr: unknown,
            log_path: log,
        };
        daemon.wait_for_log_line("\"message\":\"ready:");
        let listening = daemon.wait_for_log_line("\"message\":\"listening\"");
        let line: Value = serde_json::from_str(&listening).unwrap();
        let address = |field: &str| line["fields"][field].as_str().unwrap().parse().unwrap();
        (daemon.listen_addr, daemon.metrics_addr) = (address("listen"), address("metrics"));
        daemon
    }

    pub fn read_log(&self) -> String {
        fs::read_to_string(&self.log_path).unwrap_or_default()
    }

    pub fn wait_for_log_line(&mut self, needle: &str) -> String {
        wait_for(needle, WAIT_TIMEOUT, || {
            let log = self.read_log();
            if let Some(line) = log.lines().find(|l| l.contains(needle)) {
                return Ok(line.to_owned());
            }
            let exit_status = self.child.try_wait().unwrap();
            assert!(exit_status.is_none(), "the arbitrator ended ({exit_status:?}):\n{log}");
            Err(log)
        })
    }

    pub fn resident_kib(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().try_into().unwrap())
    }

    pub fn send_signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    /// Sends SIGTERM, and returns the exit status and the shutdown time.
    pub fn terminate(mut self) -> (ExitStatus, Duration) {
        let start = Instant::now();
        self.send_signal(Signal::SIGTERM);
        let status = self.child.wait().unwrap();
        (status, start.elapsed())
    }

    pub fn http_get_raw(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.metrics_addr).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    }

    /// Returns the status code and the body.
    pub fn http_get(&self, path: &str) -> (u16, String) {
        let text = self.http_get_raw(path);
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
    }

    /// `series` is the series name with its labels. Panics if the series is missing.
    pub fn scrape_metric(&self, series: &str) -> f64 {
        let (_, text) = self.http_get("/metrics");
        let line = text.lines().find_map(|l| l.strip_prefix(series));
        line.unwrap_or_else(|| panic!("no {series} in\n{text}")).trim().parse().unwrap()
    }

    pub fn list_tenants(&self) -> Vec<Value> {
        list_tenants(&self.data_dir)
    }

    pub fn tenant_row(&self, name: &str) -> Value {
        let all = self.list_tenants();
        let found = all.iter().find(|t| t["name"] == name).cloned();
        found.unwrap_or_else(|| panic!("no {name} in {all:?}"))
    }

    pub fn tenant_state(&self, name: &str) -> String {
        self.tenant_row(name)["state"].as_str().unwrap().to_owned()
    }
}

impl Drop for ArbitratorProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of the arbitrator\n{}", self.read_log());
        }
        // Each daemon leaves its own recorder files on tmpfs, where they would use up memory.
        let recorder = format!("arbitrator@{}.", self.listen_addr.port());
        for entry in fs::read_dir("/run/tierce").into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&recorder) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

pub fn current_user_name() -> String {
    nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap().name
}

/// Runs `tierce-arbitrator tenant ARGS... --data DIR`, without checking the exit status.
pub fn run_tenant_command(data: &Path, args: &[&str]) -> Output {
    Command::new(ARBITRATOR_BIN).arg("tenant").args(args).arg("--data").arg(data).output().unwrap()
}

/// Asserts success and returns stdout.
pub fn expect_tenant_command_success(data: &Path, args: &[&str]) -> String {
    let out = run_tenant_command(data, args);
    let err = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success(), "tenant {args:?}: {:?}\n{err}", out.status);
    String::from_utf8(out.stdout).unwrap()
}

/// Asserts the exit code, and that stderr has the `error`, `effect`, `inspect` and `safer` lines of
/// an error message. Returns stderr.
pub fn expect_tenant_command_failure(data: &Path, args: &[&str], code: i32) -> String {
    let out = run_tenant_command(data, args);
    let err = String::from_utf8(out.stderr).unwrap();
    assert_eq!(out.status.code(), Some(code), "tenant {args:?}\n{err}");
    assert!(out.stdout.is_empty(), "stdout is for data");
    for part in ["error: ", "effect: ", "inspect: ", "safer: "] {
        assert!(err.contains(part), "no {part} in\n{err}");
    }
    err
}

pub fn list_tenants(data: &Path) -> Vec<Value> {
    let text = expect_tenant_command_success(data, &["list", "-o", "json"]);
    let value: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(value["apiVersion"], "tierce/v1");
    value["tenants"].as_array().unwrap().clone()
}

/// Keeps the in-process sites running while `work` blocks.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap()
}

/// A tenant's certificate authority, with the PKI directories of its members.
pub struct TestTenant {
    pub dir: TempDir,
    pub ca: Ca,
    pub name: String,
}

impl TestTenant {
    pub fn new(tenant: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::init(&dir.path().join("ca"), &Tenant::new(tenant).unwrap()).unwrap();
        Self { dir, ca, name: tenant.to_owned() }
    }

    pub fn with_cert_lifetime(tenant: &str, lifetime: Duration) -> Self {
        let mut fixture = Self::new(tenant);
        fixture.ca = fixture.ca.with_certificate_lifetime(lifetime);
        fixture
    }

    pub fn member_path(&self, member: &str) -> PathBuf {
        self.dir.path().join(member)
    }

    pub fn issue_member_dir(&self, role: LinkRole, name: &str) -> PathBuf {
        let path = self.member_path(name);
        self.ca.issue_to_dir(role, &Name::new(name).unwrap(), &path).unwrap();
        path
    }

    /// Returns the path as a string, for `--member-dir`.
    pub fn issue_arbitrator_dir(&self) -> String {
        self.issue_member_dir(LinkRole::Arbitrator, "arb").display().to_string()
    }

    pub fn add_to_arbitrator(&self, data: &Path) -> String {
        let dir = self.issue_arbitrator_dir();
        expect_tenant_command_success(data, &["add", &self.name, "--member-dir", &dir])
    }
}

pub fn lan_timing() -> Timing {
    Profile::Lan.timing()
}

/// A site's member in this process.
pub struct Site {
    pub host: Host,
    pub handle: MemberHandle,
}

/// The sites `east` and `west`, which form a cluster with the arbitrator under test.
pub struct SitePair(pub Vec<Site>);

impl SitePair {
    /// Waits until both sites have a session, which shows that the protocol works end to end.
    pub async fn form_cluster(fixture: &TestTenant, arbitrator: SocketAddr) -> Self {
        let sites = Self::start(fixture, arbitrator);
        sites.wait_for_sessions().await;
        sites
    }

    pub fn start(fixture: &TestTenant, arbitrator: SocketAddr) -> Self {
        let names = ["east", "west"];
        let link = QuicLinkSettings::for_renewal_period(Duration::from_millis(500), 6);
        let local = "127.0.0.1:0".parse().unwrap();
        let hosts: Vec<Host> = names
            .iter()
            .map(|_| {
                Host::start(HostOptions {
                    listen_addr: local,
                    link_settings: link.clone(),
                    boot_marker_dir: None,
                })
                .unwrap()
            })
            .collect();
        let mut members: Vec<PlannedMember> = names
            .iter()
            .zip(&hosts)
            .map(|(name, host)| PlannedMember {
                name: name.parse().unwrap(),
                role: Role::Site,
                addresses: vec![host.local_addr().unwrap().to_string()],
            })
            .collect();
        members.push(PlannedMember {
            name: "arb".parse().unwrap(),
            role: Role::Arbitrator,
            addresses: vec![arbitrator.to_string()],
        });
        let plan = FoundingPlan { members: members.clone(), timing: lan_timing() };
        let mut sites = Vec::new();
        for (name, host) in names.iter().zip(hosts) {
            let pki_dir = fixture.member_path(name);
            if !pki_dir.exists() {
                fixture.issue_member_dir(LinkRole::Site, name);
            }
            let peers = members.iter().filter(|m| m.name.as_str() != *name);
            let (handle, mut events) = host
                .add_member(MemberOptions {
                    tenant: fixture.name.clone(),
                    name: name.parse().unwrap(),
                    role: Role::Site,
                    store_dir: fixture.member_path(&format!("{name}-store")),
                    pki_dir,
                    shared_settings_digest: [7; 16],
                    has_services_on_other_nodes: false,
                    founding_plan: Some(plan.clone()),
                    peers: peers
                        .map(|m| ConfiguredPeer {
                            name: m.name.clone(),
                            role: m.role,
                            addresses: m.addresses.clone(),
                        })
                        .collect(),
                    quota: TenantQuota::default(),
                })
                .unwrap();
            tokio::spawn(async move { while events.recv().await.is_some() {} });
            let runner = handle.clone();
            tokio::spawn(async move {
                // The site runs no services, so it can always report that it is able to stop them
                // (R15).
                while runner.try_send_core_input(Input::Healthy).is_ok() {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            });
            sites.push(Site { host, handle });
        }
        Self(sites)
    }

    pub async fn wait_for_sessions(&self) {
        wait_for_async("both sites have sessions", WAIT_TIMEOUT, async || {
            let open =
                self.0[0].handle.inspect(|m, _| m.registry().map(|d| d.open_sessions().count()));
            open.await.flatten() == Some(2)
        })
        .await;
    }

    pub async fn set_padded_ticket_policy(&self, name: &str, padding: &str) -> CommandOutcome {
        let require = if padding.is_empty() {
            vec![]
        } else {
            vec![("pad".parse().unwrap(), padding.into())]
        };
        let policy = TicketPolicy {
            mode: FailoverMode::Manual,
            regrant: RegrantCondition::Lapse,
            on_loss: LossPolicy::Stop,
            preferred_sites: vec![],
            min_move_interval: Duration::ZERO,
            required_attributes: require.into_iter().collect(),
            stop_budget: lan_timing().stop_budget,
            is_lent: false,
        };
        let command = TicketCommand::SetTicket { name: name.parse().unwrap(), policy };
        self.0[0].handle.execute_command(command).await
    }

    pub async fn stop(self) {
        for site in self.0 {
            site.handle.shutdown().await;
            site.host.shut_down_link("the test ends").await;
        }
    }
}
