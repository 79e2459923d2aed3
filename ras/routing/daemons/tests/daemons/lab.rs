//! A site and its neighbour in two connected network namespaces, each with a real daemon. The
//! neighbour is always BIRD, and tests query it for the routes that it has received.

use std::fs::{File, Permissions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use tierce_rig::net::Namespace;
use tierce_routing_daemons::bird::reply::{ProtocolStatus, Reply, is_reply_complete};
use tierce_routing_daemons::{DaemonSettings, IpNet, RouterClient, RouterError};
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::{Wait, wait_for};

/// Leaves a wide margin for a busy machine. On an idle one, sessions come up within 5 s.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// Enables BGP (AS 65000), OSPFv2 and OSPFv3, so one neighbour serves all tests.
const NEIGHBOUR_CONFIG: &str = r#"
router id 10.9.0.2;
protocol device {}
protocol bgp site {
  local 10.9.0.2 as 65000;
  neighbor 10.9.0.1 as 65001;
  connect delay time 1; connect retry time 1; error wait time 1, 1; hold time 9;
  ipv4 { import all; export none; };
  ipv6 { import all; export none; };
}
protocol ospf v2 inner {
  tick 1;
  ipv4 { import all; export none; };
  area 0 { interface "eth0" { type ptp; hello 1; dead 4; retransmit 2; }; };
}
protocol ospf v3 inner6 {
  tick 1;
  ipv6 { import all; export none; };
  area 0 { interface "eth0" { type ptp; hello 1; dead 4; retransmit 2; }; };
}
"#;

pub(crate) struct Lab {
    pub(crate) site_namespace: Namespace,
    /// The VRF of the site's link and service addresses.
    pub(crate) vrf: Option<String>,
    _neighbour_namespace: Namespace,
    dir: tempfile::TempDir,
    _neighbour: DaemonProcess,
}

/// Killed on drop.
pub(crate) struct DaemonProcess(Child);

impl Drop for DaemonProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl DaemonProcess {
    pub(crate) fn send_signal(&self, signal: Signal) {
        let pid = nix::unistd::Pid::from_raw(self.0.id().cast_signed());
        nix::sys::signal::kill(pid, signal).unwrap();
    }

    /// Sends SIGTERM, as a service manager would, so that the daemon cleans up.
    pub(crate) fn stop(mut self) {
        self.send_signal(Signal::SIGTERM);
        let has_exited = || self.0.try_wait().unwrap().is_some();
        wait_for("the daemon ends", WAIT_TIMEOUT, has_exited);
    }
}

pub(crate) fn default_deadline() -> tokio::time::Instant {
    tokio::time::Instant::now() + WAIT_TIMEOUT
}

impl Lab {
    /// Returns `None` if this machine cannot run the test and skipping is allowed.
    pub(crate) fn new(programs: &[&str]) -> Option<Self> {
        Self::with_neighbour_config(programs, NEIGHBOUR_CONFIG)
    }

    /// Like `new`, but the neighbour's BGP session has only IPv6.
    pub(crate) fn without_bgp_ipv4(programs: &[&str]) -> Option<Self> {
        let config = NEIGHBOUR_CONFIG.replacen("ipv4 { import all; export none; };", "", 1);
        Self::with_neighbour_config(programs, &config)
    }

    fn with_neighbour_config(programs: &[&str], config: &str) -> Option<Self> {
        if !has_root_and_programs(&[programs, &["/usr/sbin/bird"]].concat()) {
            return None;
        }
        let (site, other) = (Namespace::new().unwrap(), Namespace::new().unwrap());
        site.connect_veth("eth0", &other, "eth0").unwrap();
        for (namespace, host) in [(&site, 1), (&other, 2)] {
            namespace
                .run_ip(&["address", "add", &format!("10.9.0.{host}/24"), "dev", "eth0"])
                .unwrap();
            let ipv6_address = format!("2001:db8:9::{host}/64");
            namespace.run_ip(&["address", "add", &ipv6_address, "dev", "eth0", "nodad"]).unwrap();
        }
        let dir = tempfile::tempdir().unwrap();
        // FRR and ExaBGP give up their privileges and still have to reach their sockets.
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        std::fs::write(dir.path().join("neighbour.conf"), config).unwrap();
        let neighbour = spawn_in_namespace(
            &other,
            dir.path(),
            "neighbour",
            &bird_command(dir.path(), "neighbour"),
        );
        Some(Self {
            site_namespace: site,
            vrf: None,
            _neighbour_namespace: other,
            dir,
            _neighbour: neighbour,
        })
    }

    /// Keeps only the link's IPv4 address.
    pub(crate) fn move_site_into_vrf(&mut self, name: &str) {
        let add = ["link", "add", name, "up", "type", "vrf", "table", "10"];
        self.site_namespace.run_ip(&add).unwrap();
        self.site_namespace.run_ip(&["link", "set", "eth0", "master", name]).unwrap();
        self.vrf = Some(name.to_owned());
    }

    pub(crate) fn file_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn write_file(&self, name: &str, text: &str) -> String {
        std::fs::write(self.file_path(name), text).unwrap();
        self.file_path(name).display().to_string()
    }

    /// The output goes to the file `<name>.log` in the lab's directory.
    pub(crate) fn spawn_at_site(&self, name: &str, command: &[String]) -> DaemonProcess {
        spawn_in_namespace(&self.site_namespace, self.dir.path(), name, command)
    }

    /// The command uses the configuration `<name>.conf` and the control socket `<name>.ctl` in the
    /// lab's directory.
    pub(crate) fn bird_command(&self, name: &str) -> Vec<String> {
        bird_command(self.dir.path(), name)
    }

    /// Prints all daemon logs if `test` panics.
    pub(crate) fn run_at_site(&self, test: impl AsyncFnOnce() + Send) {
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(test());
        };
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            self.site_namespace.run_inside(run)
        }));
        match outcome {
            Ok(result) => result.unwrap(),
            Err(panic) => {
                for file in std::fs::read_dir(self.dir.path()).unwrap().flatten() {
                    if file.path().extension().is_some_and(|extension| extension == "log") {
                        let log = std::fs::read_to_string(file.path()).unwrap_or_default();
                        eprintln!("--- {}\n{log}", file.path().display());
                    }
                }
                std::panic::resume_unwind(panic);
            }
        }
    }

    pub(crate) fn query_neighbour(&self, command: &str) -> Reply {
        let mut socket = None;
        wait_for("the neighbour's socket", WAIT_TIMEOUT, || {
            socket = UnixStream::connect(self.file_path("neighbour.ctl")).ok();
            socket.is_some()
        });
        let mut socket = socket.unwrap();
        let mut response = Vec::new();
        for command in [None, Some(command)] {
            if let Some(command) = command {
                writeln!(socket, "{command}").unwrap();
            }
            response.clear();
            let mut octets = [0; 4_096];
            while !is_reply_complete(&response) {
                let read = socket.read(&mut octets).unwrap();
                assert_ne!(read, 0, "the neighbour closed its socket");
                response.extend_from_slice(&octets[..read]);
            }
        }
        Reply::parse(&response)
    }

    /// Returns the BGP MED, or else the metric in the OSPF database.
    pub(crate) fn metric_at_neighbour(&self, prefix: IpNet) -> Option<u32> {
        let route = self.query_neighbour(&format!("show route {prefix} all"));
        route.numeric_attribute("BGP.med").or_else(|| {
            let protocol = if prefix.addr().is_ipv4() { "inner" } else { "inner6" };
            let database = self.query_neighbour(&format!("show ospf state all {protocol}"));
            database.ospf_external_metric("10.9.0.1", &prefix.to_string())
        })
    }

    /// Sums the withdrawals that the neighbour has received over all protocols.
    pub(crate) fn withdrawal_count(&self) -> u32 {
        let count = |protocol: &ProtocolStatus| {
            let mut details = protocol.detail_lines.iter();
            let line = details.find_map(|line| line.strip_prefix("Import withdraws:"))?;
            line.split_whitespace().next()?.parse::<u32>().ok()
        };
        self.query_neighbour("show protocols all").protocols().iter().filter_map(count).sum()
    }
}

fn bird_command(dir: &Path, name: &str) -> Vec<String> {
    let file = |extension: &str| dir.join(format!("{name}.{extension}")).display().to_string();
    ["/usr/sbin/bird", "-f", "-c", &file("conf"), "-s", &file("ctl")].map(str::to_owned).into()
}

fn spawn_in_namespace(
    namespace: &Namespace,
    dir: &Path,
    name: &str,
    command: &[String],
) -> DaemonProcess {
    let log = File::options().create(true).append(true).open(dir.join(format!("{name}.log")));
    let log = log.unwrap();
    let mut process = Command::new(&command[0]);
    process.args(&command[1..]).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
    namespace.enter_on_spawn(&mut process).unwrap();
    DaemonProcess(process.spawn().unwrap())
}

/// Retries, because a daemon that has just started may not be listening yet.
pub(crate) async fn connect_once_daemon_listens(daemon: DaemonSettings) -> RouterClient {
    Wait::new("the daemon answers", WAIT_TIMEOUT)
        .with_interval(Duration::from_millis(20))
        .until_async(async || RouterClient::open(daemon.clone(), default_deadline()).await)
        .await
}

pub(crate) async fn wait_for_peer_up(router: &mut RouterClient, prefix: IpNet) {
    Wait::new("a neighbour is up", WAIT_TIMEOUT)
        .with_interval(Duration::from_millis(20))
        .until_async(async || {
            let report = match router.query_exports(prefix, default_deadline()).await {
                Err(error @ RouterError::NotStarted { .. }) => return Err(error.to_string()),
                result => result.unwrap(),
            };
            if report.count_peers_up() == 1 { Ok(()) } else { Err(format!("{report:?}")) }
        })
        .await;
}
