//! Tests of several addresses and prefixes, of their reload and of their repair. The site is cabled
//! to a real BIRD router.

use std::process::{Child, Command};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use tierce_rig::net::Namespace;
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::wait_for_async;
use tierce_ticket::holder::StopReason;

use crate::runner::rig::{
    RunnerFixture, TestRunner, WAIT_TIMEOUT, build_runtime, dummy_ticket_toml,
};
use crate::runner_endpoints::enter_new_network_namespace;

const PROGRAMS: &[&str] = &["/usr/sbin/bird", "/usr/sbin/birdc", "/usr/sbin/nft"];

const ROUTER_CONFIG: &str = r#"
router id 10.0.0.254;
protocol device { scan time 1; }
template bgp site {
    local as 65000; passive; graceful restart off; error wait time 1, 1;
    ipv4 { import all; export none; }; ipv6 { import all; export none; };
}
protocol bgp uplink1 from site { neighbor 10.1.0.1 as 65001; }
protocol bgp uplink2 from site { neighbor 10.2.0.7 as 65001; }
protocol bgp uplink6 from site { neighbor 2001:db8:1::1 as 65001; }
protocol bgp link_local from site { neighbor fe80::2 as 65001; interface "eth2"; }
"#;

const FIRST_PEER: &str = "{ address = '10.1.0.254', as = 65000 }";
const SECOND_PEER: &str = "{ address = '10.2.0.254', as = 65000, source = '10.2.0.7' }";

fn run_shell(line: &str) -> String {
    let output = Command::new("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn has_address(address: &str) -> bool {
    run_shell("ip -o address show").contains(&format!(" {address} "))
}

fn gate_rules() -> String {
    run_shell("nft list table inet tierce")
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    wait_for_async(description, WAIT_TIMEOUT, async || condition()).await;
}

/// The calling thread becomes the site, with the links eth1 and eth2 to the router.
struct Router {
    bird: Child,
    dir: tempfile::TempDir,
    _namespace: Namespace,
}

impl Router {
    fn start() -> Self {
        let (site, router) = (Namespace::new().unwrap(), Namespace::new().unwrap());
        for link in ["eth1", "eth2"] {
            site.connect_veth(link, &router, link).unwrap();
        }
        for (namespace, link, addresses) in [
            (&site, "eth1", ["10.1.0.1/24", "10.1.0.7/24", "2001:db8:1::1/64"]),
            (&site, "eth2", ["10.2.0.1/24", "10.2.0.7/24", "fe80::2/64"]),
            (&router, "eth1", ["10.1.0.254/24", "2001:db8:1::254/64", "fe80::1/64"]),
            (&router, "eth2", ["10.2.0.254/24", "2001:db8:2::254/64", "fe80::1/64"]),
        ] {
            namespace.run_ip(&["-6", "address", "flush", "dev", link]).unwrap();
            for address in addresses {
                namespace.run_ip(&["address", "add", address, "dev", link, "nodad"]).unwrap();
            }
        }
        setns(site.fd(), CloneFlags::CLONE_NEWNET).unwrap();
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("conf"), ROUTER_CONFIG).unwrap();
        let mut bird = Command::new("/usr/sbin/bird");
        bird.args(["-f", "-c", "conf", "-s", "ctl"]).current_dir(dir.path());
        router.enter_on_spawn(&mut bird).unwrap();
        Self { bird: bird.spawn().unwrap(), dir, _namespace: router }
    }

    fn query(&self, command: &str) -> String {
        run_shell(&format!("birdc -s {}/ctl {command} || true", self.dir.path().display()))
    }

    /// Returns the route that the session has delivered, or nothing.
    fn route(&self, session: &str, prefix: &str) -> String {
        let text = self.query(&format!("show route {prefix} protocol {session} all"));
        if text.contains("BGP.origin") { text } else { String::new() }
    }

    async fn wait_for_route(&self, session: &str, prefix: &str, attributes: &[&str]) {
        wait_for_async(&format!("{attributes:?} from {session}"), WAIT_TIMEOUT, async || {
            let route = self.route(session, prefix);
            let is_complete = !route.is_empty() && attributes.iter().all(|a| route.contains(a));
            if is_complete { Ok(()) } else { Err(route + &self.query("show protocols")) }
        })
        .await;
    }

    /// Returns the number of withdrawals that the session has delivered since it came up, and the
    /// site's end of its connection.
    fn session_history(&self, session: &str, router: &str) -> (String, String) {
        let details = self.query(&format!("show protocols all {session}"));
        let withdrawals = details.lines().find(|line| line.contains("Import withdraws")).unwrap();
        let connection = run_shell(&format!("ss -Htn state established dst {router}"));
        let field = |text: &str| text.split_whitespace().nth(2).unwrap().to_owned();
        (field(withdrawals), field(&connection))
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        let _ = (self.bird.kill(), self.bird.wait());
    }
}

fn address_table(ip: &str, keys: &str) -> String {
    format!("[[ticket.address]]\nip = '{ip}'\ninterface = 'eth1'\n{keys}\n")
}

fn bgp_table(keys: &str, peers: &[&str]) -> String {
    let peers = peers.join(", ");
    format!("[ticket.bgp]\nlocal-as = 65001\nrouter-id = '10.1.0.1'\npeer = [{peers}]\n{keys}\n")
}

fn web_ticket(tables: &[String]) -> String {
    dummy_ticket_toml(&["a"]) + &tables.concat()
}

async fn start_web(fixture: &RunnerFixture) -> TestRunner {
    let mut site = fixture.start_runner();
    site.spawn_lease_renewal();
    site.start_web_ticket(7);
    site.wait_until_web_started(7).await;
    site
}

async fn reload(fixture: &RunnerFixture, site: &TestRunner, tables: &[String]) {
    fixture.write_config(&web_ticket(tables));
    let config = fixture.load_config();
    site.handle.reconfigure(config.tickets.clone(), config.timing());
    site.handle.view().await;
}

/// An empty `text` waits until there is no finding.
async fn wait_for_finding(site: &TestRunner, text: &str) {
    wait_for_async(text, WAIT_TIMEOUT, async || {
        let findings = site.handle.view().await.findings;
        let mut texts = findings.iter().map(|f| &f.text).filter(|text| text.contains("address"));
        let is_met =
            if text.is_empty() { texts.count() == 0 } else { texts.any(|t| t.contains(text)) };
        if is_met { Ok(()) } else { Err(format!("{findings:?}")) }
    })
    .await;
}

#[test]
fn each_session_carries_its_family_with_its_own_next_hop() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    let router = Router::start();
    let (v4, v6) = ("192.0.2.10/32", "2001:db8:f::10/128");
    let keys =
        format!("prefix = ['{v4}', '{v6}']\ncommunities = ['65000:1', '65000:2:3']\nprepend = 2");
    let peers = [
        "{ address = '10.1.0.254', as = 65000, next-hop = ['10.1.0.7', '2001:db8:1::1'] }",
        SECOND_PEER,
        "{ address = '[2001:db8:1::254]:179', as = 65000 }",
        "{ address = '[fe80::1%eth2]:179', as = 65000 }",
    ];
    let tables = [
        address_table("192.0.2.10", ""),
        address_table("2001:db8:f::10", ""),
        bgp_table(&keys, &peers),
    ];
    let fixture = RunnerFixture::new("off", &web_ticket(&tables));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        assert!(has_address(v4) && has_address(v6));
        for (session, prefix, next_hop) in [
            ("uplink1", v4, "via 10.1.0.7 on eth1"),
            ("uplink1", v6, "via 2001:db8:1::1 on eth1"),
            ("uplink2", v4, "via 10.2.0.7 on eth2"),
            ("uplink6", v6, "via 2001:db8:1::1 on eth1"),
            ("link_local", v6, "via fe80::2 on eth2"),
        ] {
            let attributes = [next_hop, "65001 65001 65001\n", "(65000,1)", "(65000, 2, 3)"];
            router.wait_for_route(session, prefix, &attributes).await;
        }
        let status = site.wait_for_web_status("the routes", |_| true).await;
        let peer_counts: Vec<_> = status.routes.iter().map(|route| route.peers.len()).collect();
        assert_eq!(peer_counts, [2, 3]);
        assert!(status.routes.iter().flat_map(|route| &route.peers).all(|p| p.metric.is_some()));
        let source = run_shell("ip route get 2001:db8:1::254");
        assert!(source.contains("src 2001:db8:1::1 "), "{source}");

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert!(!has_address(v4) && !has_address(v6));
        wait_until("the withdrawals", || !router.query("show route all").contains("BGP.")).await;
    });
}

#[test]
fn reload_changes_endpoints_without_restart_or_flap() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    let router = Router::start();
    let (old, new) = ("192.0.2.10/32", "192.0.2.11/32");
    let one_router =
        [address_table("192.0.2.10", ""), bgp_table(&format!("prefix = '{old}'"), &[FIRST_PEER])];
    let fixture = RunnerFixture::new("off", &web_ticket(&one_router));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        router.wait_for_route("uplink1", old, &[]).await;
        let history = router.session_history("uplink1", "10.1.0.254");
        let started_at = || std::fs::metadata(fixture.path("a.state")).unwrap().modified().unwrap();
        let first_start = started_at();

        // A typing error in the only router waits for the next start.
        let mistyped = one_router.clone().map(|table| table.replace("10.1.0.254", "10.1.0.253"));
        reload(&fixture, &site, &mistyped).await;
        assert!(site.handle.view().await.tickets["web"].has_pending_settings);

        let keys = format!("prefix = ['{old}', '{new}']\ncommunities = ['65000:1']");
        let mut tables = vec![
            address_table("192.0.2.10", ""),
            address_table("192.0.2.11", ""),
            bgp_table(&keys, &[FIRST_PEER, SECOND_PEER]),
        ];
        reload(&fixture, &site, &tables).await;
        assert!(has_address(new) && gate_rules().contains("192.0.2.11 timeout"));
        for (session, prefix) in
            [("uplink1", old), ("uplink1", new), ("uplink2", old), ("uplink2", new)]
        {
            router.wait_for_route(session, prefix, &["(65000,1)", "med: 4294967288"]).await;
        }
        assert_eq!(router.session_history("uplink1", "10.1.0.254"), history);

        // A mistake leaves everything as it is.
        run_shell("ip address add 192.0.2.14/32 dev eth1");
        tables.insert(2, address_table("192.0.2.14", ""));
        tables[0] = address_table("192.0.2.12", "");
        tables[1] = address_table("192.0.2.13", "").replace("eth1", "eth9");
        reload(&fixture, &site, &tables).await;
        wait_for_finding(&site, "keeps its old addresses").await;
        assert!(has_address(old) && has_address(new) && !has_address("192.0.2.12/32"));
        assert!(has_address("192.0.2.14/32"), "the system's own address stays");
        assert!(!gate_rules().contains("192.0.2.12") && !gate_rules().contains("192.0.2.13"));
        assert_eq!(router.session_history("uplink1", "10.1.0.254"), history);

        // The first uplink's address must not become the second one's next hop by default.
        let common_hop = keys.replace("65000:1", "65000:2") + "\nnext-hop = '10.1.0.1'";
        tables = ["192.0.2.10", "192.0.2.11"].map(|ip| address_table(ip, "")).into();
        tables.push(bgp_table(&common_hop, &[FIRST_PEER, SECOND_PEER]));
        reload(&fixture, &site, &tables).await;
        router.wait_for_route("uplink2", old, &["(65000,2)", "next_hop: 10.2.0.7"]).await;

        let second_peer = SECOND_PEER.replace(" }", ", next-hop = '10.1.0.1' }");
        tables[2] = bgp_table(&keys, &[FIRST_PEER, &second_peer]);
        reload(&fixture, &site, &tables).await;
        site.wait_for_web_status("the warning about the second uplink", |status| {
            format!("{:?}", status.routes).contains("belongs to the session with another router")
        })
        .await;

        let only_new = bgp_table(&format!("prefix = '{new}'"), &[FIRST_PEER]);
        reload(&fixture, &site, &[address_table("192.0.2.11", "prefix = 28"), only_new]).await;
        wait_for_finding(&site, "").await;
        assert!(has_address("192.0.2.11/28") && !has_address(old) && !has_address(new));
        assert!(!gate_rules().contains("192.0.2.10"));
        wait_until("the end of the old routes", || {
            router.route("uplink1", old).is_empty() && router.route("uplink2", new).is_empty()
        })
        .await;
        assert!(!router.route("uplink1", new).is_empty());
        assert_eq!(router.session_history("uplink1", "10.1.0.254").1, history.1);
        assert_eq!(started_at(), first_start);

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert!(!has_address("192.0.2.11/28"));
        wait_until("the withdrawal", || router.route("uplink1", new).is_empty()).await;
    });
}

#[test]
fn first_address_of_a_running_ticket_is_renewed_and_ends_with_it() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    let _router = Router::start();
    let fixture = RunnerFixture::new("off", &web_ticket(&[]));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        reload(&fixture, &site, &[address_table("192.0.2.10", "")]).await;
        run_shell("ip address delete 192.0.2.10/32 dev eth1");
        wait_until("a renewal", || has_address("192.0.2.10/32")).await;
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert!(!has_address("192.0.2.10/32") && !gate_rules().contains("192.0.2.10 timeout"));
    });
}

#[test]
fn reload_tolerates_only_addresses_that_were_missing_before() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    let _router = Router::start();
    run_shell("echo 1 >/proc/sys/net/ipv6/conf/eth1/disable_ipv6");
    let mut tables = [
        address_table("192.0.2.10", ""),
        address_table("2001:db8:f::10", ""),
        address_table("192.0.2.13", "").replace("eth1", "eth9"),
    ];
    let fixture = RunnerFixture::new("off", &web_ticket(&tables));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        tables[0] = address_table("192.0.2.11", "");
        reload(&fixture, &site, &tables).await;
        assert!(has_address("192.0.2.11/32") && !has_address("192.0.2.10/32"));

        reload(&fixture, &site, &tables[1..]).await;
        wait_for_finding(&site, "keeps its old addresses").await;
        assert!(has_address("192.0.2.11/32"), "the last working address stays");

        reload(&fixture, &site, &tables[..2]).await;
        assert!(!gate_rules().contains("192.0.2.13"));

        tables[1] = address_table("2001:db8:f::11", "");
        reload(&fixture, &site, &tables[..2]).await;
        wait_for_finding(&site, "keeps its old addresses").await;
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
    });
}

#[test]
fn changed_address_is_restored_at_holder_and_named_at_standby() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    let _router = Router::start();
    let (v4, v6) = ("192.0.2.10/32", "2001:db8:f::10/128");
    let tables = [address_table("192.0.2.10", "gate = 'off'"), address_table("2001:db8:f::10", "")];
    let fixture = RunnerFixture::new("off", &web_ticket(&tables));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        let count_repairs = async || site.handle.view().await.repair_counts["address"];
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(count_repairs().await, 0);
        // The runtime has one thread, so no renewal is submitted during a command.
        for (count, sabotage) in (1..).zip([
            format!("ip address delete {v4} dev eth1"),
            format!("ip address change {v4} dev eth1 valid_lft forever preferred_lft forever"),
            format!("ip address delete {v6} dev eth1; ip address add 2001:db8:f::10/64 dev eth1"),
        ]) {
            std::thread::sleep(Duration::from_millis(100));
            run_shell(&sabotage);
            wait_for_async(&sabotage, WAIT_TIMEOUT, async || count_repairs().await == count).await;
            assert!(has_address(v4) && has_address(v6), "{sabotage}");
        }
        run_shell("echo 1 >/proc/sys/net/ipv6/conf/eth1/disable_ipv6");
        wait_for_finding(&site, "2001:db8:f::10 cannot be set").await;
        run_shell("echo 0 >/proc/sys/net/ipv6/conf/eth1/disable_ipv6");
        wait_for_finding(&site, "").await;
        assert!(has_address(v6));

        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        run_shell(&format!("ip address add {v4} dev eth2"));
        wait_for_finding(&site, "192.0.2.10 answers without its ticket").await;
        run_shell(&format!("ip address delete {v4} dev eth2"));
        wait_for_finding(&site, "").await;
        assert!(!has_address(v4) && !has_address(v6), "a standby restores nothing");
    });
}

#[test]
fn service_address_leaves_the_subnet_to_the_host_and_replaces_a_failed_duplicate() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    enter_new_network_namespace();
    run_shell(
        "ip link add svc up type veth peer name other; ip link set other up
         ip address add fd00::100/64 dev other nodad; ip address add fd00::100/64 dev svc",
    );
    let addresses = || run_shell("ip -o address show dev svc");
    tierce_tests::wait::wait_for("DAD", WAIT_TIMEOUT, || addresses().contains("dadfailed"));
    let tables = [("10.9.0.100", 24), ("fd00::100", 64)].map(|(ip, length)| {
        address_table(ip, &format!("prefix = {length}")).replace("eth1", "svc")
    });
    let fixture = RunnerFixture::new("off", &web_ticket(&tables));
    build_runtime().block_on(async {
        let mut site = start_web(&fixture).await;
        wait_until("a usable IPv6 address", || !addresses().contains("dadfailed")).await;
        // The host's address comes second, as it does after its interface has bounced.
        let route = || run_shell("ip route show 10.9.0.0/24");
        assert!(!route().is_empty());
        run_shell("ip address add 10.9.0.1/24 dev svc");
        wait_until("the host's route", || route().trim_end().ends_with("src 10.9.0.1")).await;
        wait_until("the service address", || has_address("10.9.0.100/24")).await;
        site.stop_web_ticket(7, StopReason::Handover);
        site.wait_until_web_stopped(7).await;
        assert!(has_address("10.9.0.1/24") && !has_address("10.9.0.100/24"));
    });
}

#[test]
fn neighbours_learn_of_a_new_mac_address() {
    if !has_root_and_programs(PROGRAMS) {
        return;
    }
    enter_new_network_namespace();
    run_shell("ip link add svc up type veth peer name other; ip link set other up");
    // Both ends share a namespace, where the service address counts as a local one.
    run_shell("echo 1 >/proc/sys/net/ipv4/conf/other/accept_local");
    let table = address_table("10.9.0.100", "prefix = 24").replace("eth1", "svc");
    let fixture = RunnerFixture::new("off", &web_ticket(&[table]));
    build_runtime().block_on(async {
        let _site = start_web(&fixture).await;
        // The announcements of the start must be over.
        tokio::time::sleep(Duration::from_secs(3)).await;
        run_shell(
            "ip link set svc address 02:00:00:00:00:02
             ip neighbour replace 10.9.0.100 lladdr 02:00:00:00:00:01 dev other nud stale",
        );
        let entry = || run_shell("ip neighbour show 10.9.0.100 dev other");
        wait_until("the new MAC address", || entry().contains("02:00:00:00:00:02")).await;
    });
}
