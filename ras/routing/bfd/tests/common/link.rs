//! Two linked network namespaces: the site, and a router with real daemons. The BGP tests use this
//! file too.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tierce_rig::net::Namespace;
use tierce_tests::wait::{Wait, ok_if, wait_for};

pub(crate) const SITE_IP: &str = "198.51.100.1";
pub(crate) const ROUTER_IP: &str = "198.51.100.254";

/// Runs `test` on a runtime whose sockets are all in the namespace.
pub(crate) fn run_in_namespace(namespace: &Namespace, test: impl AsyncFnOnce() + Send) {
    let inside = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build().unwrap().block_on(test());
    };
    namespace.run_inside(inside).unwrap();
}

/// Dropping the link kills the router's daemons, and prints their log if the test has failed.
pub(crate) struct RouterLink {
    pub(crate) site_ns: Namespace,
    router_ns: Namespace,
    dir: tempfile::TempDir,
    daemons: Vec<Child>,
}

impl Drop for RouterLink {
    fn drop(&mut self) {
        for daemon in &mut self.daemons {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.file_path("log")).unwrap_or_default();
            eprintln!("the router's log:\n{log}");
        }
    }
}

impl RouterLink {
    pub(crate) fn new() -> Self {
        let (site_ns, router_ns) = (Namespace::new().unwrap(), Namespace::new().unwrap());
        site_ns.connect_veth("eth0", &router_ns, "eth0").unwrap();
        for (namespace, address) in [(&site_ns, SITE_IP), (&router_ns, ROUTER_IP)] {
            let address = format!("{address}/24");
            namespace.run_ip(&["address", "add", &address, "dev", "eth0"]).unwrap();
        }
        Self { site_ns, router_ns, dir: tempfile::tempdir().unwrap(), daemons: Vec::new() }
    }

    pub(crate) fn file_path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    pub(crate) fn path_arg(&self, file: &str) -> String {
        self.file_path(file).display().to_string()
    }

    pub(crate) fn write_file(&self, file: &str, text: &str) -> String {
        std::fs::write(self.file_path(file), text).unwrap();
        self.path_arg(file)
    }

    /// `args` must keep the daemon in the foreground, so that the test can signal it.
    pub(crate) fn spawn_daemon(&mut self, program: &str, args: &[&str]) {
        let log = File::options().create(true).append(true).open(self.file_path("log")).unwrap();
        let mut command = Command::new(program);
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.router_ns.enter_on_spawn(&mut command).unwrap();
        self.daemons.push(command.spawn().unwrap());
    }

    pub(crate) fn start_bird(&mut self, config: &str) {
        let config =
            format!("router id 10.0.0.254;\nlog stderr all;\nprotocol device {{ }}\n{config}");
        let (config, socket) = (self.write_file("bird.conf", &config), self.path_arg("bird.ctl"));
        self.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    }

    /// If a test needs zebra, it should start zebra first. A daemon that cannot connect to zebra
    /// waits ten seconds before it tries again.
    pub(crate) fn start_frr_daemon(&mut self, daemon: &str, config: &str, extra_args: &[&str]) {
        // The FRR daemons run as an unprivileged user.
        std::fs::set_permissions(self.dir.path(), Permissions::from_mode(0o777)).unwrap();
        let config = self.write_file(&format!("{daemon}.conf"), config);
        let pid = self.path_arg(&format!("{daemon}.pid"));
        let (dir, zebra) = (self.dir.path().display().to_string(), self.path_arg("zserv"));
        let args = ["-P", "0", "--log", "stdout", "-f", &config, "-i", &pid, "-z", &zebra];
        let rest = [&["--vty_socket", &dir], extra_args].concat();
        self.spawn_daemon(&format!("/usr/lib/frr/{daemon}"), &[&args[..], &rest].concat());
        wait_for(daemon, Duration::from_secs(20), || {
            self.file_path(&format!("{daemon}.vty")).exists()
        });
    }

    /// Runs `command` in birdc or vtysh, and returns the output.
    pub(crate) fn run_cli(&self, command: &str) -> String {
        let bird = self.file_path("bird.ctl");
        let output = if bird.exists() {
            let args = ["-r", "-s", bird.to_str().unwrap()].into_iter().chain(command.split(' '));
            Command::new("/usr/sbin/birdc").args(args).output()
        } else {
            let mut vtysh = Command::new("/usr/bin/vtysh");
            vtysh.arg("--vty_socket").arg(self.dir.path()).args(["-c", command]).output()
        };
        String::from_utf8_lossy(&output.unwrap().stdout).into_owned()
    }

    /// Polls, because the router's CLI offers no events to wait on.
    pub(crate) async fn wait_for_output(
        &self,
        command: &str,
        predicate: impl Fn(&str) -> bool,
    ) -> String {
        Wait::new(command, Duration::from_secs(20))
            .with_interval(Duration::from_millis(5))
            .until_async(async || ok_if(self.run_cli(command), |output| predicate(output)))
            .await
    }

    /// A frozen router falls silent without closing its sockets.
    pub(crate) fn set_frozen(&self, frozen: bool) {
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        for daemon in &self.daemons {
            kill(nix::unistd::Pid::from_raw(daemon.id().cast_signed()), signal).unwrap();
        }
    }
}
