//! Speakers against real routers, BIRD 2 and FRR, each in a network namespace of its own.
//!
//! A namespace keeps the routers' fixed ports and their kernel routes away from the host. All
//! sockets of a test are made on one thread that lives in the namespace.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::common::{self, service_prefix, site_speaker_config, wait_until_established};
use tierce_bgp::{BgpTerm, GracefulRestartPolicy, IpNet, Speaker, SpeakerHandle, SpeakerState};
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::{Wait, ok_if};

const ROUTER_IP: &str = "198.51.100.254";

/// A namespace with one link (a veth pair) that carries the addresses of both sites and the router.
struct RouterNamespace {
    name: String,
    dir: tempfile::TempDir,
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for RouterNamespace {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "delete", &self.name]).status();
    }
}

impl RouterNamespace {
    /// Returns `None` if the test cannot run on this machine and may be skipped.
    fn new(program: &str) -> Option<Self> {
        static NEXT_NAMESPACE_NUMBER: AtomicU32 = AtomicU32::new(0);
        if !has_root_and_programs(&[program]) {
            return None;
        }
        let name = format!(
            "tierce-bgp-{}-{}",
            std::process::id(),
            NEXT_NAMESPACE_NUMBER.fetch_add(1, Ordering::Relaxed)
        );
        let lab = Self { name, dir: tempfile::tempdir().unwrap() };
        let ip = |args: &str| {
            let output = Command::new("ip").args(args.split(' ')).output().unwrap();
            assert!(output.status.success(), "ip {args}: {output:?}");
        };
        let ns = &lab.name;
        ip(&format!("netns add {ns}"));
        ip(&format!("-n {ns} link set lo up"));
        ip(&format!("-n {ns} link add lab0 type veth peer name lab1"));
        for host in [1, 2, 254] {
            ip(&format!("-n {ns} address add 198.51.100.{host}/24 dev lab0"));
        }
        for end in ["lab0", "lab1"] {
            ip(&format!("-n {ns} link set {end} up"));
        }
        Some(lab)
    }

    fn file_path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    fn write_file(&self, file: &str, text: &str) -> String {
        std::fs::write(self.file_path(file), text).unwrap();
        self.file_path(file).display().to_string()
    }

    fn spawn_daemon(&self, program: &str, args: &[&str]) -> KillOnDrop {
        let log = File::create(self.file_path("log")).unwrap();
        let child = Command::new("ip")
            .args(["netns", "exec", &self.name, program])
            .args(args)
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        KillOnDrop(child)
    }

    fn read_log(&self) -> String {
        std::fs::read_to_string(self.file_path("log")).unwrap_or_default()
    }

    /// Runs `test` on a thread whose sockets are all in the namespace.
    fn run_inside(&self, test: impl AsyncFnOnce() + Send) {
        let ns = File::open(format!("/run/netns/{}", self.name)).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                nix::sched::setns(ns, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
                let runtime = tokio::runtime::Builder::new_current_thread();
                { runtime }.enable_all().build().unwrap().block_on(test());
            });
            if let Err(panic) = thread.join() {
                eprintln!("the router's log:\n{}", self.read_log());
                std::panic::resume_unwind(panic);
            }
        });
    }
}

fn stdout_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Polls, because the router's CLI offers no events. Returns the output and the time waited.
async fn wait_for_router_output(
    show: impl Fn() -> String,
    predicate: impl Fn(&str) -> bool,
) -> (String, Duration) {
    let started = Instant::now();
    let output = Wait::new("the router's state", Duration::from_secs(30))
        .with_interval(Duration::from_millis(2))
        .until_async(async || ok_if(show(), |output| predicate(output)))
        .await;
    (output, started.elapsed())
}

/// The speaker connects from the address of site `number`, because the router identifies its
/// neighbours by source address.
fn spawn_speaker(number: u8, port: u16) -> SpeakerHandle {
    let router = SocketAddr::new(ROUTER_IP.parse().unwrap(), port);
    let mut config = site_speaker_config(number, router);
    config.local_addr = Some(common::next_hop(number).into());
    config.communities = vec![(65_001 << 16) | 7];
    config.large_communities = vec![(65_001, 1, 2)];
    // Use the strict policy, to prove that it accepts the harmless graceful restart offer that BIRD
    // and FRR send by default.
    config.graceful_restart_policy = GracefulRestartPolicy::Refuse;
    Speaker::spawn(config).unwrap()
}

async fn assert_established(speaker: &SpeakerHandle) {
    // The router may not be listening yet. The speaker retries by itself.
    assert_eq!(wait_until_established(speaker).await.state, SpeakerState::Established);
}

fn run_birdc(socket: &str, command: &str) -> String {
    let args = ["-s", socket, "-r"].into_iter().chain(command.split(' '));
    stdout_text(&Command::new("/usr/sbin/birdc").args(args).output().unwrap())
}

/// BIRD marks the best route with an asterisk.
fn bird_best_route_line(output: &str) -> Option<&str> {
    output.lines().find(|line| line.contains('*'))
}

#[test]
fn bird_prefers_route_with_newer_term() {
    let Some(lab) = RouterNamespace::new("/usr/sbin/bird") else { return };
    let neighbour = |number: u8| {
        format!(
            r"
protocol bgp site{number} {{
    local {ROUTER_IP} port 1790 as 65000;
    neighbor 198.51.100.{number} as 6500{number};
    passive on; multihop 2; med metric on;
    ipv4 {{ import all; export none; }};
    ipv6 {{ import all; export none; }};
}}"
        )
    };
    let config = format!(
        "router id 10.0.0.254;\nprotocol device {{ }}\nprotocol direct {{ ipv4; ipv6; }}\n{}{}\n",
        neighbour(1),
        neighbour(2)
    );
    let config = lab.write_file("bird.conf", &config);
    let socket = lab.file_path("bird.ctl").display().to_string();
    let _bird = lab.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);

    lab.run_inside(async || {
        let (a, b) = (spawn_speaker(1, 1790), spawn_speaker(2, 1790));
        assert_established(&a).await;
        assert_established(&b).await;
        let show = || run_birdc(&socket, "show route 192.0.2.10/32 all");

        a.announce(service_prefix(), BgpTerm(1_007)).unwrap();
        let prefix_v6: IpNet = "2001:db8::10/128".parse().unwrap();
        a.announce(prefix_v6, BgpTerm(1_007)).unwrap();
        let (output, _) =
            wait_for_router_output(show, |output| output.contains("BGP.med: 4294967288")).await;
        assert!(output.contains("BGP.community: (65001,7)"), "{output}");
        assert!(output.contains("BGP.large_community: (65001, 1, 2)"), "{output}");
        assert!(output.contains("BGP.next_hop: 198.51.100.1"), "{output}");
        let show_v6 = || run_birdc(&socket, "show route 2001:db8::10/128 all");
        wait_for_router_output(show_v6, |output| output.contains("BGP.med: 4294967288")).await;

        // The newer term must win although the stale route is never withdrawn.
        let mut times = Vec::new();
        for step in 0..20_u8 {
            let (site, name) = if step % 2 == 0 { (&b, "site2") } else { (&a, "site1") };
            site.announce(service_prefix(), BgpTerm(1_008 + u64::from(step))).unwrap();
            let is_best =
                |output: &str| bird_best_route_line(output).is_some_and(|l| l.contains(name));
            let (output, elapsed) = wait_for_router_output(show, is_best).await;
            assert!(output.contains("site1") && output.contains("site2"), "{output}");
            times.push(elapsed);
        }
        times.sort();
        println!(
            "BIRD, newer term chosen, with the time of birdc: median {:?}, worst {:?}",
            times[10], times[19]
        );

        // The route of a killed speaker must disappear at once, because graceful restart was not
        // negotiated.
        let status = a.watch_status().borrow().clone();
        println!("BIRD's OPEN: {:?}", status.anomalies);
        a.kill();
        let (_, elapsed) = wait_for_router_output(show, |output| !output.contains("site1")).await;
        println!("BIRD, route of a killed speaker gone after {elapsed:?}");
        assert!(elapsed < Duration::from_secs(2), "{elapsed:?}");
        assert!(show().contains("site2"));
    });
}

#[test]
fn frr_prefers_route_with_newer_term() {
    let Some(lab) = RouterNamespace::new("/usr/lib/frr/bgpd") else { return };
    let neighbour = |number: u8| {
        format!(
            " neighbor 198.51.100.{number} remote-as 6500{number}\n \
             neighbor 198.51.100.{number} passive\n \
             neighbor 198.51.100.{number} disable-connected-check\n"
        )
    };
    let config = format!(
        "router bgp 65000\n bgp router-id 10.0.0.254\n no bgp ebgp-requires-policy\n \
         no bgp network import-check\n bgp always-compare-med\n{}{}",
        neighbour(1),
        neighbour(2)
    );
    let config = lab.write_file("bgpd.conf", &config);
    let dir = lab.dir.path().display().to_string();
    let pid = lab.file_path("bgpd.pid").display().to_string();
    let args = ["--skip_runas", "--no_kernel", "--no_zebra", "-p", "1791", "-l", ROUTER_IP, "-f"];
    let rest = [config.as_str(), "-i", &pid, "--vty_socket", &dir, "-P", "0"];
    let _frr = lab.spawn_daemon("/usr/lib/frr/bgpd", &[&args[..], &rest[..]].concat());

    lab.run_inside(async || {
        let (a, b) = (spawn_speaker(1, 1791), spawn_speaker(2, 1791));
        assert_established(&a).await;
        assert_established(&b).await;
        let show = || {
            let command = ["-c", "show bgp ipv4 unicast 192.0.2.10/32"];
            let output = Command::new("vtysh").args(["--vty_socket", &dir]).args(command).output();
            stdout_text(&output.unwrap())
        };
        a.announce(service_prefix(), BgpTerm(1_007)).unwrap();
        let (routes, _) =
            wait_for_router_output(show, |routes| routes.contains("metric 4294967288")).await;
        assert!(routes.contains("Community: 65001:7"), "{routes}");
        assert!(routes.contains("Large Community: 65001:1:2"), "{routes}");

        b.announce(service_prefix(), BgpTerm(1_008)).unwrap();
        let best = |routes: &str, metric: &str| {
            routes.lines().any(|line| line.contains(metric) && line.contains("best"))
        };
        let (_, elapsed) =
            wait_for_router_output(show, |routes| best(routes, "metric 4294967287")).await;
        println!("FRR, newer term chosen, with the time of vtysh: {elapsed:?}");
        println!("FRR's OPEN: {:?}", a.watch_status().borrow().anomalies);
        b.kill();
        let (_, elapsed) =
            wait_for_router_output(show, |routes| !routes.contains("metric 4294967287")).await;
        println!("FRR, route of a killed speaker gone after {elapsed:?}");
        assert!(elapsed < Duration::from_secs(5), "{elapsed:?}");
    });
}
