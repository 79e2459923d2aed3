//! A real router and sites in anonymous network namespaces, which vanish with their processes.

use std::fs::{File, Permissions};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use tierce_bfd::BfdConfig;
use tierce_ospf::{Ipv4Net, OspfConfig, OspfTerm, Speaker, SpeakerHandle, SpeakerStatus};
use tierce_rig::net::Namespace;
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::Wait;
use tokio::runtime::{Builder, Runtime};

/// A router may need a dead interval plus an SPF delay to react.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn service_prefix(host: u8) -> Ipv4Net {
    Ipv4Net::from(Ipv4Addr::new(192, 0, 2, host))
}

/// The router's namespace and daemons.
pub(crate) struct RouterLab {
    namespace: Namespace,
    dir: tempfile::TempDir,
    daemons: Mutex<Vec<DaemonProcess>>,
}

/// Killed on drop.
struct DaemonProcess(Child);

impl Drop for DaemonProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A host that is connected to the router.
pub(crate) struct Site {
    pub(crate) namespace: Namespace,
    pub(crate) address: Ipv4Addr,
    pub(crate) router_id: Ipv4Addr,
    runtime: Runtime,
}

impl RouterLab {
    /// Returns `None` if this machine cannot run the test and skipping is allowed.
    pub(crate) fn new(program: &str) -> Option<Self> {
        if !has_root_and_programs(&[program]) {
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        // FRR's daemons drop root privileges before they create their sockets here.
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o777)).unwrap();
        Some(Self { namespace: Namespace::new().unwrap(), dir, daemons: Mutex::default() })
    }

    pub(crate) fn add_point_to_point_site(&self, number: u8) -> Site {
        let site = Site::new(number, Ipv4Addr::new(10, 1, number, 2));
        let port = format!("site{number}");
        self.namespace.connect_veth(&port, &site.namespace, "eth0").unwrap();
        self.namespace
            .run_ip(&["address", "add", &format!("10.1.{number}.1/30"), "dev", &port])
            .unwrap();
        site.namespace
            .run_ip(&["address", "add", &format!("{}/30", site.address), "dev", "eth0"])
            .unwrap();
        site
    }

    /// Site 1 must be added first, because it creates the router's bridge `lan`.
    pub(crate) fn add_broadcast_site(&self, number: u8) -> Site {
        if number == 1 {
            self.namespace.run_ip(&["link", "add", "lan", "type", "bridge"]).unwrap();
            self.namespace.run_ip(&["link", "set", "lan", "up"]).unwrap();
            self.namespace.run_ip(&["address", "add", "10.1.0.254/24", "dev", "lan"]).unwrap();
        }
        let site = Site::new(number, Ipv4Addr::new(10, 1, 0, number));
        let port = format!("port{number}");
        self.namespace.connect_veth(&port, &site.namespace, "eth0").unwrap();
        self.namespace.run_ip(&["link", "set", &port, "master", "lan"]).unwrap();
        site.namespace
            .run_ip(&["address", "add", &format!("{}/24", site.address), "dev", "eth0"])
            .unwrap();
        site
    }

    fn temp_file_path(&self, file: &str) -> String {
        self.dir.path().join(file).display().to_string()
    }

    fn spawn_daemon(&self, program: &str, args: &[&str]) {
        let log = File::create(self.temp_file_path("log")).unwrap();
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.namespace.enter_on_spawn(&mut command).unwrap();
        self.daemons.lock().unwrap().push(DaemonProcess(command.spawn().unwrap()));
    }

    pub(crate) fn start_frr(&self, ospfd_config: &str) {
        self.start_frr_daemon("zebra", "", &[]);
        self.start_frr_daemon("ospfd", ospfd_config, &[]);
    }

    /// Defines the BFD profile `fast` (50 ms × 3), to which `config` can refer.
    pub(crate) fn start_frr_with_bfd(&self, config: &str) {
        let bfd =
            "bfd\n profile fast\n  receive-interval 50\n  transmit-interval 50\n exit\nexit\n";
        self.start_frr_daemon("zebra", "", &[]);
        self.start_frr_daemon("bfdd", bfd, &["--bfdctl", &self.temp_file_path("bfdctl")]);
        self.start_frr_daemon("ospfd", config, &[]);
    }

    fn start_frr_daemon(&self, daemon: &str, config: &str, extra_args: &[&str]) {
        let (dir, zserv) = (self.dir.path().display().to_string(), self.temp_file_path("zserv"));
        let (file, pid) =
            (self.temp_file_path(&format!("{daemon}.conf")), self.temp_file_path(daemon));
        std::fs::write(&file, config).unwrap();
        let files = ["-f", &file, "-i", &pid, "-z", &zserv, "--vty_socket", &dir];
        let rest = ["-P", "0", "--log", "stdout"];
        self.spawn_daemon(
            &format!("/usr/lib/frr/{daemon}"),
            &[&files[..], &rest[..], extra_args].concat(),
        );
        // Wait for zebra's socket, because the other FRR daemons get their interfaces through it,
        // and take seconds to retry if it is missing.
        self.wait_until("the socket of zebra", || Path::new(&zserv).exists());
    }

    /// Uses area 1 if `area_config` declares a stub area, and area 0 otherwise.
    pub(crate) fn start_bird(&self, area_config: &str) {
        let number = u8::from(area_config.contains("stub"));
        let config = format!(
            "router id 10.0.0.254;\nprotocol device {{ }}\n\
             protocol kernel {{ ipv4 {{ export all; }}; }}\n\
             protocol ospf v2 lab {{ ipv4 {{ import all; }};\n area {number} {{ {area_config} \
             }}; }}\n"
        );
        std::fs::write(self.temp_file_path("bird.conf"), config).unwrap();
        let (config, socket) = (self.temp_file_path("bird.conf"), self.temp_file_path("bird.ctl"));
        self.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    }

    pub(crate) fn vtysh(&self, command: &str) -> String {
        let dir = self.dir.path().display().to_string();
        capture_stdout(Command::new("vtysh").args(["--vty_socket", &dir, "-c", command]))
    }

    pub(crate) fn birdc(&self, command: &str) -> String {
        let socket = self.temp_file_path("bird.ctl");
        capture_stdout(
            Command::new("/usr/sbin/birdc").args(["-s", &socket, "-r"]).args(command.split(' ')),
        )
    }

    /// Polls the router's kernel table. With `gateway` set to `None`, waits until the route is
    /// gone.
    pub(crate) fn wait_for_route(&self, prefix: Ipv4Net, gateway: Option<Ipv4Addr>) {
        let hex = |address: Ipv4Addr| format!("{:08X}", u32::from_ne_bytes(address.octets()));
        let (destination, expected_gateway) = (hex(prefix.network()), gateway.map(hex));
        let current_gateway = || {
            let table = std::fs::read_to_string("/proc/thread-self/net/route").unwrap();
            let mut routes = table.lines().map(|line| line.split('\t').collect::<Vec<_>>());
            routes.find(|route| route[1] == destination).map(|route| route[2].to_owned())
        };
        let description = format!("a route to {prefix} by {gateway:?}");
        self.namespace
            .run_inside(|| self.wait_until(&description, || current_gateway() == expected_gateway))
            .unwrap();
    }

    fn wait_until(&self, description: &str, condition: impl Fn() -> bool) {
        Wait::new(description, WAIT_TIMEOUT)
            .with_proportional_interval()
            .with_diagnostics(|| {
                std::fs::read_to_string(self.temp_file_path("log")).unwrap_or_default()
            })
            .until(condition);
    }
}

fn capture_stdout(command: &mut Command) -> String {
    String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned()
}

impl Site {
    fn new(number: u8, address: Ipv4Addr) -> Self {
        let namespace = Namespace::new().unwrap();
        // The runtime's threads inherit the namespace of the thread that creates them.
        let build = || Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let runtime = namespace.run_inside(build).unwrap();
        Self { namespace, address, router_id: Ipv4Addr::new(10, 0, 0, number), runtime }
    }

    /// The intervals match those of the lab's routers.
    pub(crate) fn ospf_config(&self) -> OspfConfig {
        let mut config = OspfConfig::new("eth0", self.router_id);
        config.hello_interval = Duration::from_secs(1);
        config.dead_interval = Duration::from_secs(4);
        config.base_term = OspfTerm(1_000);
        config
    }

    pub(crate) fn start_speaker(&self, config: OspfConfig) -> SpeakerHandle {
        let spawn = || {
            let _runtime_guard = self.runtime.enter();
            Speaker::spawn(config)
        };
        self.namespace.run_inside(spawn).unwrap().unwrap()
    }

    pub(crate) fn wait_for_status(
        &self,
        speaker: &SpeakerHandle,
        predicate: impl FnMut(&SpeakerStatus) -> bool,
    ) -> SpeakerStatus {
        let mut status = speaker.watch_status();
        self.runtime.block_on(async {
            let found = tokio::time::timeout(WAIT_TIMEOUT, status.wait_for(predicate)).await;
            let found = found.map(|status| status.unwrap().clone()).ok();
            found.unwrap_or_else(|| panic!("not in time: {:#?}", speaker.watch_status().borrow()))
        })
    }

    /// Works only for point-to-point sites.
    pub(crate) fn establish_bfd_session(&self) -> tierce_bfd::BfdSessionHandle {
        let [a, b, c, _] = self.address.octets();
        let mut config = BfdConfig::new(Ipv4Addr::new(a, b, c, 1).into());
        config.packet_interval = Duration::from_millis(50);
        let spawn = || {
            let _runtime_guard = self.runtime.enter();
            tierce_bfd::BfdSession::spawn(config)
        };
        let session = self.namespace.run_inside(spawn).unwrap().unwrap();
        let mut status = session.watch_status();
        // Wait for the negotiated intervals, because a session starts at one packet per second.
        let fast = Some(Duration::from_millis(150));
        let up = status.wait_for(|status| status.peer_detection_time == fast);
        self.runtime
            .block_on(async { tokio::time::timeout(WAIT_TIMEOUT, up).await })
            .unwrap()
            .unwrap();
        session
    }

    pub(crate) fn shut_down_speaker(&self, speaker: SpeakerHandle) {
        self.runtime.block_on(speaker.shutdown());
    }
}
