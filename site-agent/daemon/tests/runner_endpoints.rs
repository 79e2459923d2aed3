//! Tests of a ticket's endpoints. The kernel gate and the address use a private network namespace;
//! DNS and BGP use the embedded servers on loopback.

use std::net::{IpAddr, SocketAddr};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::runner::rig::{self, RunnerFixture, WAIT_TIMEOUT, build_runtime};
use tierce_agent::runner::{LocalTicketStatus, RunPhase, RunnerEvent};
use tierce_bgp::{Asn, IpNet};
use tierce_dns::{FencedUpdate, Name, Nonce, RecordType, SiteName, query};
use tierce_servers::bgp::{Collector, CollectorConfig};
use tierce_servers::dns::EmbeddedNameServer;
use tierce_tests::skip::{has_programs, has_root, has_root_and_programs};
use tierce_tests::wait::wait_for_async;
use tierce_ticket::holder::StopReason;
use tierce_ticket::report::Fault;
use tokio::time::Instant as TokioInstant;

const ADDRESS_TICKET_TOML: &str = "[[ticket]]\nname = \"web\"\n[ticket.address]\nip \
     = \"192.0.2.10\"\n\
                       interface = \"lo\"\ngate = \"required\"\n";

fn command_stdout(args: &[&str]) -> String {
    let out = Command::new(args[0]).args(&args[1..]).output().unwrap();
    String::from_utf8_lossy(&out.stdout).into_owned()
}

/// Affects only the calling thread and the processes that it spawns.
pub(crate) fn enter_new_network_namespace() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
}

fn has_service_address() -> bool {
    command_stdout(&["ip", "-4", "addr", "show", "dev", "lo"]).contains("192.0.2.10/32")
}

fn is_gate_open() -> bool {
    let rules = command_stdout(&["nft", "list", "table", "inet", "tierce"]);
    rules.contains("192.0.2.10 timeout") || rules.contains("192.0.2.10 expires")
}

#[test]
fn address_follows_ticket_and_expires_when_agent_is_frozen() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace();
    // The guard is off, so only the kernel enforces the lease while the agent is frozen.
    let fixture = RunnerFixture::new("off", ADDRESS_TICKET_TOML);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        assert!(
            has_service_address() && is_gate_open(),
            "{}",
            command_stdout(&["nft", "list", "ruleset"])
        );
        let status = site.wait_for_web_status("running", |r| r.phase == RunPhase::Running).await;
        let layers =
            ["L0 agent timer", "L1 kernel gate", "L1 address lifetime", "no L2 guard: it is off"];
        assert_eq!(status.protection_descriptions, layers);

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert!(!has_service_address() && !is_gate_open());

        site.start_web_ticket(8);
        site.wait_until_web_started(8).await;
        site.renew_lease();
        let deadline = rig::holder_clock_now() + Duration::from_millis(2_920);
        tokio::time::sleep(Duration::from_millis(100)).await;
        // Blocking the runtime's only thread freezes the agent.
        std::thread::sleep(Duration::from_secs(2));
        assert!(is_gate_open() && has_service_address(), "the lease is still valid");
        while rig::holder_clock_now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(
            !is_gate_open(),
            "shut at the deadline: {}",
            command_stdout(&["nft", "list", "ruleset"])
        );
        std::thread::sleep(Duration::from_millis(1_500)); // Address lifetimes are whole seconds.
        assert!(!has_service_address());
    });
}

#[test]
fn renewals_keep_address_up_and_guard_removes_it_after_agent_exit() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace();
    let fixture = RunnerFixture::new("record", ADDRESS_TICKET_TOML);
    let first = build_runtime();
    first.block_on(async {
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let started_at = Instant::now();
        while started_at.elapsed() < Duration::from_secs(4) {
            assert!(is_gate_open() && has_service_address(), "after {:?}", started_at.elapsed());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    drop(first);
    build_runtime().block_on(wait_for_async("the guard's stop", WAIT_TIMEOUT, async || {
        !is_gate_open() && !has_service_address()
    }));
    build_runtime().block_on(wait_for_async("the guard's stop event", WAIT_TIMEOUT, async || {
        fixture.read_guard_events().contains("stopped ticket=4")
    }));
    assert_eq!(fixture.read_file("record"), "");
}

/// A leftover gate would keep blocking the address, which a resource or another program may now
/// manage.
#[test]
fn address_removed_from_config_is_no_longer_gated() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace();
    let fixture = RunnerFixture::new("off", ADDRESS_TICKET_TOML);
    let is_gated =
        || command_stdout(&["nft", "list", "table", "inet", "tierce"]).contains("192.0.2.10");
    let first = build_runtime();
    first.block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
    });
    drop(first);
    assert!(is_gated());
    fixture.write_config(&rig::dummy_ticket_toml(&["a"]));
    build_runtime().block_on(async {
        let _site = fixture.start_runner();
        wait_for_async("removal of the gate", WAIT_TIMEOUT, async || !is_gated()).await;
    });
}

#[test]
fn missing_net_admin_fails_required_gate_and_degrades_preferred_gate() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace();
    // Capabilities are per thread, so other tests keep CAP_NET_ADMIN.
    drop_net_admin();
    let gate_only = ADDRESS_TICKET_TOML.replace("interface = \"lo\"\n", "");
    let fixture = RunnerFixture::new("off", &gate_only);
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        let event = site
            .wait_for_event("the failed start", |e| matches!(e, RunnerEvent::StartFailed { .. }))
            .await;
        let RunnerEvent::StartFailed { reason, .. } = event else { unreachable!("matched above") };
        assert!(reason.contains("required") && reason.contains("CAP_NET_ADMIN"), "{reason}");
    });
    let fixture = RunnerFixture::new("off", &gate_only.replace("required", "preferred"));
    build_runtime().block_on(async {
        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let status = site.wait_for_web_status("running", |r| r.phase == RunPhase::Running).await;
        assert!(
            status
                .protection_descriptions
                .iter()
                .any(|l| l.starts_with("no L1 kernel gate: not permitted")),
            "{status:?}"
        );
    });
}

fn drop_net_admin() {
    #[repr(C)]
    struct CapabilityHeader {
        version: u32,
        pid: i32,
    }
    // The version is the kernel's `_LINUX_CAPABILITY_VERSION_3`.
    let mut header = CapabilityHeader { version: 0x2008_0522, pid: 0 };
    // The effective, permitted and inheritable masks, for capabilities 0 to 31 and 32 to 63.
    let mut sets = [[0u32; 3]; 2];
    // SAFETY: header and sets have the layout of version 3 and live through both calls.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_capget, &raw mut header, sets.as_mut_ptr()), 0);
        sets[0][0] &= !(1 << 12); // CAP_NET_ADMIN
        assert_eq!(libc::syscall(libc::SYS_capset, &raw mut header, sets.as_ptr()), 0);
    }
}

fn parse_dns_name(text: &str) -> Name {
    Name::from_ascii(text).unwrap()
}

fn dns_query_deadline() -> TokioInstant {
    TokioInstant::now() + Duration::from_secs(20)
}

async fn resolve_service_name(server: SocketAddr) -> Vec<IpAddr> {
    let response =
        query(server, &parse_dns_name("www.demo.test."), RecordType::A, dns_query_deadline())
            .await
            .unwrap();
    response.addresses()
}

fn dns_and_bgp_ticket_toml(dns: SocketAddr, bgp: SocketAddr) -> String {
    format!(
        "[[ticket]]\nname = \"web\"\n\
         [ticket.dns]\nserver = \"{dns}\"\nzone = \"demo.test\"\nname = \"www.demo.test\"\n\
         addresses = [\"192.0.2.10\"]\n\
         [ticket.bgp]\nlocal-as = 65001\nrouter-id = \"10.0.0.1\"\n\
         prefix = \"192.0.2.10/32\"\nnext-hop = \"192.0.2.1\"\n\
         [[ticket.bgp.peer]]\naddress = \"{bgp}\"\nas = 65000\n"
    )
}

#[test]
fn route_and_dns_follow_ticket_and_stale_term_fails_start() {
    build_runtime().block_on(async {
        let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let name_server =
            EmbeddedNameServer::bind(any_port, &parse_dns_name("demo.test."), &[]).await.unwrap();
        let config = CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
        let collector = Collector::bind(config).await.unwrap().spawn();
        let server = name_server.local_addr();
        tokio::spawn(name_server.serve(std::future::pending()));
        let fixture =
            RunnerFixture::new("off", &dns_and_bgp_ticket_toml(server, collector.local_addr()));
        let prefix: IpNet = "192.0.2.10/32".parse().unwrap();

        let mut site = fixture.start_runner();
        wait_for_async("the session", WAIT_TIMEOUT, async || {
            !collector.established_peers().is_empty()
        })
        .await;
        let started_at = Instant::now();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        println!("started in {:?}", started_at.elapsed());
        assert_eq!(resolve_service_name(server).await, ["192.0.2.10".parse::<IpAddr>().unwrap()]);
        wait_for_async("the route", WAIT_TIMEOUT, async || collector.best_route(&prefix).is_some())
            .await;
        assert_eq!(collector.best_route(&prefix).unwrap().med.0, u32::MAX - 7);

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        wait_for_async("the withdrawal", WAIT_TIMEOUT, async || {
            collector.best_route(&prefix).is_none()
        })
        .await;
        assert_eq!(resolve_service_name(server).await.len(), 1, "a stop leaves the DNS records");

        // A holder with a newer term updates the name, so a start with term 8 must fail.
        let newer = FencedUpdate {
            server,
            zone: parse_dns_name("demo.test."),
            name: parse_dns_name("www.demo.test."),
            addrs: vec!["192.0.2.20".parse().unwrap()],
            ttl: 1,
            term: tierce_dns::DnsTerm(9),
            site: SiteName::new("rome").unwrap(),
            nonce: Nonce::random().unwrap(),
            tsig_key: None,
        };
        newer.apply(dns_query_deadline()).await.unwrap();
        site.start_web_ticket(8);
        let event = site
            .wait_for_event("the failed start", |e| matches!(e, RunnerEvent::StartFailed { .. }))
            .await;
        let RunnerEvent::StartFailed { reason, .. } = event else { unreachable!("matched above") };
        assert!(reason.contains("newer term 9"), "{reason}");
        assert_eq!(resolve_service_name(server).await, ["192.0.2.20".parse::<IpAddr>().unwrap()]);
    });
}

#[test]
fn unreachable_dns_server_does_not_block_start_and_is_retried() {
    build_runtime().block_on(async {
        let any_port: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let first =
            EmbeddedNameServer::bind(any_port, &parse_dns_name("demo.test."), &[]).await.unwrap();
        let server = first.local_addr();
        drop(first);
        let ticket = dns_and_bgp_ticket_toml(server, "127.0.0.1:9".parse().unwrap());
        let fixture = RunnerFixture::new("off", ticket.split("[ticket.bgp]").next().unwrap());
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        let status = site
            .wait_for_web_status("the DNS error", |r| {
                r.protection_descriptions.iter().any(|l| l.starts_with("no L4 (DNS)"))
            })
            .await;
        assert_eq!(status.phase, RunPhase::Running);
        let name_server =
            EmbeddedNameServer::bind(server, &parse_dns_name("demo.test."), &[]).await.unwrap();
        tokio::spawn(name_server.serve(std::future::pending()));
        site.wait_for_web_status("DNS recovery", |r| {
            !r.protection_descriptions.iter().any(|l| l.starts_with("no L4"))
        })
        .await;
        assert_eq!(resolve_service_name(server).await.len(), 1);
    });
}

#[test]
fn emptied_dns_key_file_is_reported_and_reread() {
    const TSIG_KEY: &str =
        "key site { algorithm hmac-sha256; secret \"c2VjcmV0LXNlY3JldC1zZWNy\"; };";
    build_runtime().block_on(async {
        let (any_port, zone) = ("127.0.0.1:0".parse().unwrap(), parse_dns_name("demo.test."));
        let server = EmbeddedNameServer::bind(any_port, &zone, &[]).await.unwrap().local_addr();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, TSIG_KEY).unwrap();
        let ticket = dns_and_bgp_ticket_toml(server, any_port);
        let ticket = ticket.split("[ticket.bgp]").next().unwrap();
        let ticket = format!("{ticket}key-file = '{}'\n", file.path().display());
        let fixture = RunnerFixture::new("off", &ticket);
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        std::fs::write(&file, "").unwrap();
        let is_key_error = |fault: &Fault| fault.reason.contains("the key file");
        site.wait_for_web_status("the reason", |r| r.dns.fault.as_ref().is_some_and(is_key_error))
            .await;
        std::fs::write(&file, TSIG_KEY).unwrap();
        let key = tierce_dns::TsigKey::parse(TSIG_KEY).unwrap();
        let name_server =
            EmbeddedNameServer::bind_with_tsig(server, &zone, &[], key).await.unwrap();
        tokio::spawn(name_server.serve(std::future::pending()));
        site.wait_for_web_status("the update", |r| r.dns.fault.is_none()).await;
    });
}

#[test]
fn route53_update_survives_throttling_and_stale_term_stops_service() {
    if !has_programs(&tierce_tests::route53::FakeRoute53::REQUIRED_PROGRAMS) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut aws = tierce_tests::route53::FakeRoute53::start(dir.path());
    build_runtime().block_on(async {
        let fixture = RunnerFixture::new("off", &aws.ticket_config_toml());
        let mut site = fixture.start_runner();
        site.spawn_lease_renewal();
        aws.send_command(&format!("faults{}", " Throttling".repeat(99)));
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        site.wait_for_web_status("the DNS error", |r| r.dns.fault.is_some()).await;
        aws.send_command("faults");
        site.wait_for_web_status("the update", |r| r.dns.fault.is_none()).await;
        assert_eq!(aws.send_command("get www.demo.test. A"), "192.0.2.10");
        let fence = aws.send_command("get _ticket.www.demo.test. TXT");
        assert!(fence.contains("term=7 "), "{fence}");
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;

        let newer = fence.replace("term=7", "term=9");
        aws.send_command(&format!("put _ticket.www.demo.test. TXT {newer}"));
        site.start_web_ticket(8);
        site.wait_for_event("the refusal", |e| format!("{e:?}").contains("newer term 9")).await;
        site.wait_for_web_status("the stop", |r| r.phase != RunPhase::Running).await;
        assert_eq!(aws.send_command("get _ticket.www.demo.test. TXT"), newer);
    });
}

/// Starts BIRD with the snippet that the agent requires, and with `edge` as its only neighbour.
pub(crate) fn spawn_bird(
    fixture: &RunnerFixture,
    required_config: &str,
    edge: SocketAddr,
) -> std::process::Child {
    let config = format!(
        "router id 10.0.0.1;\nprotocol device {{}}\n{required_config}\n\
         protocol bgp edge {{\n local 127.0.0.2 as 65001; neighbor 127.0.0.1 port {} as 65000;\n \
         multihop; graceful restart off; connect delay time 1; connect retry time 1;\n \
         error wait time 1, 1;\n \
         ipv4 {{ import none; next hop address 127.0.0.2; export filter {{\n  \
         if proto = \"tierce4_kernel\" then {{ bgp_med = krt_window; accept; }} reject; }}; }};\n\
         }}\n",
        edge.port()
    );
    std::fs::write(fixture.path("bird.conf"), config).unwrap();
    let file = |name: &str| fixture.path(name).display().to_string();
    let args = ["-f", "-c", &file("bird.conf"), "-s", &file("bird.ctl"), "-P", &file("bird.pid")];
    Command::new("/usr/sbin/bird").args(args).spawn().unwrap()
}

#[test]
fn bird_announces_route_and_reannounces_after_restart() {
    if !has_root_and_programs(&["/usr/sbin/bird"]) {
        return;
    }
    enter_new_network_namespace();
    let router = "[ticket.router]\ndaemon = \"bird\"\nprefix = \"192.0.2.10/32\"\n\
                  socket = \"DIR/bird.ctl\"\nbase-term = 5\n";
    let fixture = RunnerFixture::new("off", &format!("[[ticket]]\nname = \"web\"\n{router}"));
    let route = fixture.load_config().tickets[0].routes().remove(0);
    let required_config = tierce_agent::routes::required_daemon_config(&route).unwrap().unwrap();
    build_runtime().block_on(async {
        let config = CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
        let collector = Collector::bind(config).await.unwrap().spawn();
        let prefix: IpNet = "192.0.2.10/32".parse().unwrap();
        let metric = || collector.best_route(&prefix).map(|route| route.med.0);
        let mut daemon = spawn_bird(&fixture, &required_config, collector.local_addr());
        wait_for_async("the session", WAIT_TIMEOUT, async || {
            !collector.established_peers().is_empty()
        })
        .await;

        let mut site = fixture.start_runner();
        site.start_web_ticket(7);
        site.wait_until_web_started(7).await;
        wait_for_async("the route", WAIT_TIMEOUT, async || metric() == Some(u32::MAX - 2)).await;
        let is_advertised = |r: &LocalTicketStatus| {
            r.routes.iter().flat_map(|route| &route.peers).any(|peer| peer.metric.is_some())
        };
        site.wait_for_web_status("the advertised metric", is_advertised).await;

        daemon.kill().unwrap();
        daemon.wait().unwrap();
        wait_for_async("loss of the route", WAIT_TIMEOUT, async || metric().is_none()).await;
        let mut daemon = spawn_bird(&fixture, &required_config, collector.local_addr());
        wait_for_async("the route again", WAIT_TIMEOUT, async || metric() == Some(u32::MAX - 2))
            .await;

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        wait_for_async("the withdrawal", WAIT_TIMEOUT, async || metric().is_none()).await;

        // If BIRD is down during the stop, it must not relearn the route when it restarts.
        let has_kernel_route = || {
            let list =
                Command::new("ip").args(["route", "show", "table", "7411"]).output().unwrap();
            String::from_utf8_lossy(&list.stdout).contains("192.0.2.10")
        };
        site.start_web_ticket(8);
        site.wait_until_web_started(8).await;
        wait_for_async("the route in the kernel", WAIT_TIMEOUT, async || has_kernel_route()).await;
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        site.stop_web_ticket(8, StopReason::Handover);
        site.wait_until_web_stopped(8).await;
        wait_for_async("removal of the kernel route", WAIT_TIMEOUT, async || !has_kernel_route())
            .await;
    });
}

#[test]
fn bgp_peer_change_closes_old_session_and_withdraws_standby_route() {
    if !has_root() {
        return;
    }
    enter_new_network_namespace(); // Keeps the gate's rules off the host.
    build_runtime().block_on(async {
        let config = || CollectorConfig::loopback(Asn(65_000), Duration::from_secs(9));
        let first = Collector::bind(config()).await.unwrap().spawn();
        let second = Collector::bind(config()).await.unwrap().spawn();
        let ticket = |router: SocketAddr| {
            format!(
                "[[ticket]]\nname = \"web\"\n[ticket.address]\nip = \"192.0.2.10\"\n\
                 [ticket.bgp]\nlocal-as = 65001\nrouter-id = \"10.0.0.1\"\nstandby = true\n\
                 prefix = \"192.0.2.10/32\"\nnext-hop = \"192.0.2.1\"\n\
                 [[ticket.bgp.peer]]\naddress = \"{router}\"\nas = 65000\n"
            )
        };
        let prefix: IpNet = "192.0.2.10/32".parse().unwrap();
        let fixture = RunnerFixture::new("off", &ticket(first.local_addr()));
        let site = fixture.start_runner();
        site.handle.set_remote_prefixes(Some(std::collections::BTreeMap::new()));
        wait_for_async("the standby's route", WAIT_TIMEOUT, async || {
            first.best_route(&prefix).is_some()
        })
        .await;

        fixture.write_config(&ticket(second.local_addr()));
        site.handle.reconfigure(fixture.load_config().tickets, fixture.load_config().timing());
        wait_for_async("the new router's route", WAIT_TIMEOUT, async || {
            second.best_route(&prefix).is_some()
        })
        .await;
        wait_for_async("the old session to close", WAIT_TIMEOUT, async || {
            first.established_peers().is_empty()
        })
        .await;
        assert!(first.best_route(&prefix).is_none());
    });
}
