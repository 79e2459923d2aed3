//! Calls the agents as a cluster manager does, on an isolated node with real packets, a real router
//! and a real name server.

use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tierce_rig::ChildProcess;
use tierce_tests::wait::wait_for;

use crate::common::{
    AGENT_NAMES, BGP_ROUTER_CONFIG, OCF_DEGRADED, OCF_ERR_CONFIGURED, OCF_ERR_GENERIC,
    OCF_ERR_PERM, OCF_NOT_RUNNING, OCF_RUNNING_PROMOTED, OCF_SUCCESS, TestNode, WAIT_TIMEOUT,
    attach_client_namespace, can_ping_service, resolve_service_name, start_name_server,
};

const BGPD: &str = "/usr/lib/frr/bgpd";
const MONITOR_INTERVAL_PARAM: (&str, &str) = ("interval", "400");

#[test]
fn address_responds_only_while_gate_is_open_and_lease_is_renewed() {
    let Some(node) = TestNode::new("gate", &["/usr/sbin/nft", "/usr/bin/ping"]) else { return };
    let client = attach_client_namespace(&node);
    let ip = ("ip", "192.0.2.10");
    let (gate, vip) = (
        |a, extra: &[_]| node.call_agent("gate", a, &[&[ip], extra].concat()),
        |a| node.call_agent("vip", a, &[ip]),
    );
    // Neither a probe nor the reload of a stopped resource may create any nftables rules.
    gate("reload-agent", &[]).assert_exit_code(OCF_NOT_RUNNING);
    vip("reload-agent").assert_exit_code(OCF_NOT_RUNNING);
    gate("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    vip("monitor").assert_exit_code(OCF_NOT_RUNNING);
    assert_eq!(node.run_shell("nft list ruleset").assert_exit_code(OCF_SUCCESS), "");

    vip("start").assert_exit_code(OCF_SUCCESS);
    let addresses = node.run_shell("ip -o address show dev site0").assert_exit_code(OCF_SUCCESS);
    assert!(
        addresses.contains("192.0.2.10/24"),
        "interface and mask of the neighbour address: {addresses}"
    );
    gate("stop", &[]).assert_exit_code(OCF_SUCCESS);
    assert!(!can_ping_service(&client), "the address is set, but the gate is shut");
    gate("start", &[]).assert_exit_code(OCF_SUCCESS);
    assert!(can_ping_service(&client));
    for _ in 0..2 {
        gate("monitor", &[MONITOR_INTERVAL_PARAM]).assert_exit_code(OCF_SUCCESS);
        vip("monitor").assert_exit_code(OCF_SUCCESS);
    }

    // Recurring monitors extend a lease. Probes do not, so the lease then expires.
    let lease = ("lease", "3s");
    gate("reload-agent", &[lease]).assert_exit_code(OCF_SUCCESS);
    for _ in 0..4 {
        std::thread::sleep(Duration::from_secs(1));
        gate("monitor", &[lease, MONITOR_INTERVAL_PARAM]).assert_exit_code(OCF_SUCCESS);
    }
    let output = gate("monitor", &[lease, ("level", "10")]).assert_exit_code(OCF_SUCCESS);
    assert!(output.contains("192.0.2.10 is open for another "), "{output}");
    wait_for("the gate shuts without monitors", WAIT_TIMEOUT, || {
        gate("monitor", &[lease]).exit_code == OCF_NOT_RUNNING
    });
    assert!(!can_ping_service(&client));
    gate("monitor", &[lease, MONITOR_INTERVAL_PARAM])
        .assert_exit_reason(OCF_NOT_RUNNING, &["lease", "start it again"]);
    assert!(!can_ping_service(&client), "a monitor reopened the shut gate");

    for _ in 0..2 {
        vip("stop").assert_exit_code(OCF_SUCCESS);
        gate("stop", &[]).assert_exit_code(OCF_SUCCESS);
    }
    vip("monitor").assert_exit_code(OCF_NOT_RUNNING);
    assert!(
        node.run_shell("ip -o address show dev site0").stdout_or_stderr.contains("192.0.2.1/24")
    );
}

#[test]
fn invalid_parameters_fail_start_with_reason_but_not_stop() {
    let Some(node) = TestNode::new("refused", &["/usr/bin/setpriv"]) else { return };
    let assert_rejected = |agent: &str, parameters: &[(&str, &str)], fragments: &[&str]| {
        node.call_agent(agent, "validate-all", parameters)
            .assert_exit_reason(OCF_ERR_CONFIGURED, fragments);
        node.call_agent(agent, "start", parameters)
            .assert_exit_reason(OCF_ERR_CONFIGURED, fragments);
        node.call_agent(agent, "stop", parameters).assert_exit_code(OCF_SUCCESS);
    };
    let ip = ("ip", "192.0.2.10");
    assert_rejected("gate", &[], &["ip is not set", "set it"]);
    assert_rejected("gate", &[("ip", "192.0.2.300")], &["192.0.2.300", "an address such as"]);
    assert_rejected("gate", &[ip, ("leese", "30s")], &["leese", "did you mean lease?"]);
    assert_rejected("gate", &[ip, ("lease", "soon")], &["lease", "30s"]);
    assert_rejected("vip", &[ip, ("cidr_netmask", "33")], &["cidr_netmask", "33"]);
    assert_rejected("vip", &[ip, ("lvs_support", "true")], &["lvs_support"]);

    // The start succeeds, because only a recurring monitor knows its interval and can detect that
    // the lease is too short for it.
    let short = [ip, ("lease", "5s"), ("interval", "10000")];
    node.call_agent("gate", "start", &short).assert_exit_code(OCF_SUCCESS);
    node.call_agent("gate", "monitor", &short)
        .assert_exit_reason(OCF_ERR_CONFIGURED, &["at least twice the interval"]);

    node.call_agent("vip", "start", &[ip]).assert_exit_reason(5, &["set nic"]);
    let drop_capabilities = "setpriv --bounding-set -all --inh-caps -all";
    let gate = node.temp_file_path("tierce/gate").display().to_string();
    let result =
        node.run_shell(&format!("OCF_RESKEY_ip=192.0.2.10 {drop_capabilities} {gate} start"));
    result.assert_exit_reason(OCF_ERR_PERM, &["CAP_NET_ADMIN"]);
    node.call_agent("gate", "dance", &[ip]).assert_exit_reason(3, &["dance"]);
}

#[test]
fn reload_changes_address_lists_and_stop_removes_what_was_set() {
    let Some(node) = TestNode::new("lists", &["/usr/sbin/nft", "/usr/bin/ping"]) else { return };
    let client = attach_client_namespace(&node);
    let call_both = |action, ips, extra: &[_]| {
        for agent in ["gate", "vip"] {
            let nic = (agent == "vip").then_some(("nic", "site0"));
            let parameters = [&[("ip", ips)], nic.as_slice(), extra].concat();
            node.call_agent(agent, action, &parameters).assert_exit_code(OCF_SUCCESS);
        }
    };
    let list = |command| node.run_shell(command).assert_exit_code(OCF_SUCCESS);
    let is_set = |ip: &str| list("ip -o address show").contains(&format!(" {ip}/"));
    let is_open = |ip: &str| list("nft list table inet tierce").matches(ip).count() > 1;
    let (old, new) = ("192.0.2.11 2001:db8::10", "192.0.2.10 2001:db8::10");

    call_both("start", old, &[]);
    assert!(old.split(' ').all(|ip| is_set(ip) && is_open(ip)) && !can_ping_service(&client));
    call_both("reload-agent", new, &[]);
    assert!(can_ping_service(&client) && is_set("2001:db8::10") && is_open("2001:db8::10"));
    assert!(!is_set("192.0.2.11") && !is_open("192.0.2.11"));
    // The manager replaces its recurring monitor only after the reload.
    call_both("monitor", old, &[MONITOR_INTERVAL_PARAM]);
    list("ip address delete 2001:db8::10/128 dev site0");
    node.call_agent("vip", "monitor", &[("ip", new), MONITOR_INTERVAL_PARAM])
        .assert_exit_reason(OCF_ERR_GENERIC, &["2001:db8::10 is missing"]);

    // After a failed reload, the stop gets parameters that do not name what runs.
    for ips in ["192.0.2.12", "192.0.2.300"] {
        call_both("start", new, &[]);
        call_both("stop", ips, &[]);
        assert!(new.split(' ').all(|ip| !is_set(ip) && !is_open(ip)), "{ips}");
    }
}

#[test]
fn bgp_reload_adds_router_and_prefix_and_keeps_session() {
    let Some(node) = TestNode::new("reload", &["/usr/sbin/bird", "/usr/sbin/birdc"]) else {
        return;
    };
    let second = BGP_ROUTER_CONFIG[BGP_ROUTER_CONFIG.find("protocol bgp").unwrap()..]
        .replace("site", "second")
        .replace("127.0.0.2", "127.0.0.3")
        .replace("1790", "1791");
    let config = node.write_file("bird.conf", &format!("{BGP_ROUTER_CONFIG}{second}"));
    let socket = node.temp_file_path("bird.ctl").display().to_string();
    let _bird = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    let routes = |session: &str| {
        node.run_shell(&format!("birdc -s {socket} show route protocol {session} all"))
            .stdout_or_stderr
    };
    let connection = || node.run_shell("ss -Htn dport = :1790 | cut -d: -f2").stdout_or_stderr;
    let bgp = |action: &str, extra: &[_]| {
        let common =
            [("peer_as", "65000"), ("local_as", "65001"), ("router_id", "10.0.0.1"), ("term", "7")];
        node.call_agent("bgp", action, &[&common[..], extra].concat())
    };
    let one_router = [("peer", "127.0.0.1:1790"), ("source", "127.0.0.2")];
    bgp("start", &[&one_router[..], &[("prefix", "192.0.2.10/32 192.0.2.11/32")]].concat())
        .assert_exit_code(OCF_SUCCESS);
    wait_for("the first routes", WAIT_TIMEOUT, || routes("site").contains("192.0.2.11/32"));
    let first_connection = connection();
    assert!(!first_connection.is_empty());

    let changed = [
        ("prefix", "192.0.2.10/32 192.0.2.12/32"),
        ("peer", "127.0.0.1:1790 127.0.0.1:1791"),
        ("source", "127.0.0.2 127.0.0.3"),
        ("communities", "65001:7:9"),
        ("min_peers", "2"),
    ];
    bgp("reload-agent", &changed).assert_exit_code(OCF_SUCCESS);
    for (session, next_hop) in [("site", "next_hop: 127.0.0.2"), ("second", "next_hop: 127.0.0.3")]
    {
        wait_for("the new routes", WAIT_TIMEOUT, || {
            let routes = routes(session);
            [next_hop, "(65001, 7, 9)", "med: 4294967288"]
                .iter()
                .all(|a| routes.matches(a).count() == 2)
                && !routes.contains("192.0.2.11/32")
        });
    }
    assert_eq!(connection(), first_connection);

    // Another resource would compete for a session that the reload has added.
    let rival = [
        ("instance", "rival"),
        ("timeout", "400"),
        ("prefix", "192.0.2.20/32"),
        ("peer", "127.0.0.1:1791"),
        ("source", "127.0.0.3"),
    ];
    for action in ["start", "validate-all"] {
        bgp(action, &[&rival[..], &[("level", "10")]].concat())
            .assert_exit_reason(OCF_ERR_GENERIC, &["resource bgp has", "127.0.0.1:1791", "source"]);
    }
    bgp("monitor", &rival).assert_exit_code(OCF_NOT_RUNNING);

    let mistake = [("prefix", "192.0.2.300/32")];
    bgp("reload-agent", &mistake).assert_exit_code(OCF_ERR_CONFIGURED);
    bgp("stop", &mistake).assert_exit_code(OCF_SUCCESS);
    wait_for("the withdrawal", WAIT_TIMEOUT, || !routes("site").contains("BGP.med"));
    let output = bgp("start", &rival).stdout_or_stderr;
    assert!(!output.contains("resource bgp has"), "{output}");
}

/// Sends SIGKILL to the `bgp` keeper, and waits until it has exited.
fn kill_bgp_keeper(node: &TestNode) {
    let kill = "kill -9 $pid; while kill -0 $pid 2>/dev/null; do sleep 0.01; done";
    node.run_shell(&format!("read -r pid < /run/resource-agents/tierce-bgp-bgp.pid; {kill}"))
        .assert_exit_code(OCF_SUCCESS);
}

#[test]
fn bgp_route_carries_term_as_med_until_keeper_exits() {
    let Some(node) = TestNode::new("bgp", &["/usr/sbin/bird", "/usr/sbin/birdc"]) else { return };
    let config = node.write_file("bird.conf", BGP_ROUTER_CONFIG);
    let socket = node.temp_file_path("bird.ctl").display().to_string();
    let _bird = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    let route = || {
        node.run_shell(&format!("birdc -s {socket} -r show route 192.0.2.10/32 all"))
            .stdout_or_stderr
    };
    let common = [
        ("prefix", "192.0.2.10/32"),
        ("peer", "127.0.0.1:1790"),
        ("peer_as", "65000"),
        ("local_as", "65001"),
        ("next_hop", "127.0.0.2"),
        ("source", "127.0.0.2"),
        ("communities", "65001:7"),
    ];
    let bgp =
        |action: &str, extra: &[_]| node.call_agent("bgp", action, &[&common[..], extra].concat());

    bgp("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    bgp("start", &[]).assert_exit_reason(OCF_ERR_CONFIGURED, &["term", "set ticket"]);
    bgp("start", &[("term", "7")]).assert_exit_code(OCF_SUCCESS);
    wait_for("BIRD has it", WAIT_TIMEOUT, || route().contains("BGP.med: 4294967288"));
    assert!(route().contains("(65001,7)"), "{}", route());
    bgp("monitor", &[("level", "10")]).assert_exit_code(OCF_SUCCESS);

    // Draining adds the GRACEFUL_SHUTDOWN community, and stopping the drain removes it.
    let drain = |action: &str| node.call_agent("drain", action, &[("route", "bgp")]);
    drain("start").assert_exit_code(OCF_SUCCESS);
    wait_for("it is drained", WAIT_TIMEOUT, || route().contains("(65535,0)"));
    drain("monitor").assert_exit_code(OCF_SUCCESS);
    drain("stop").assert_exit_code(OCF_SUCCESS);
    wait_for("it is not drained", WAIT_TIMEOUT, || !route().contains("(65535,0)"));
    bgp("stop", &[]).assert_exit_code(OCF_SUCCESS);
    wait_for("it is withdrawn", WAIT_TIMEOUT, || !route().contains("BGP.med"));

    // A clone stands by first. It announces a standby route only on request.
    let clone = ("CRM_meta_promoted_max", "1");
    bgp("start", &[clone]).assert_exit_code(OCF_SUCCESS);
    bgp("monitor", &[clone, ("level", "10")]).assert_exit_code(OCF_SUCCESS);
    assert!(!route().contains("BGP.med"), "{}", route());
    bgp("monitor", &[clone]).assert_exit_code(OCF_SUCCESS);
    bgp("promote", &[clone, ("term", "8")]).assert_exit_code(OCF_SUCCESS);
    bgp("monitor", &[clone]).assert_exit_code(OCF_RUNNING_PROMOTED);
    wait_for("it took over", WAIT_TIMEOUT, || route().contains("BGP.med: 4294967287"));
    bgp("demote", &[clone]).assert_exit_code(OCF_SUCCESS);
    wait_for("the demotion withdraws it", WAIT_TIMEOUT, || !route().contains("BGP.med"));
    bgp("demote", &[clone, ("standby_route", "yes")]).assert_exit_code(OCF_SUCCESS);
    wait_for("it stands by again", WAIT_TIMEOUT, || route().contains("BGP.med: 4294967295"));
    bgp("monitor", &[clone]).assert_exit_code(OCF_SUCCESS);

    // The route disappears with the keeper process. A stop kills a frozen keeper.
    kill_bgp_keeper(&node);
    wait_for("a killed speaker's route goes", WAIT_TIMEOUT, || !route().contains("BGP.med"));
    bgp("monitor", &[MONITOR_INTERVAL_PARAM])
        .assert_exit_reason(OCF_NOT_RUNNING, &["no route is left"]);
    bgp("start", &[("term", "9"), ("lease", "1s")]).assert_exit_code(OCF_SUCCESS);
    wait_for("its lease ends without monitors", WAIT_TIMEOUT, || {
        bgp("monitor", &[]).exit_code == OCF_NOT_RUNNING
    });
    bgp("start", &[("term", "9")]).assert_exit_code(OCF_SUCCESS);
    let keeper =
        node.run_shell("cat /run/resource-agents/tierce-bgp-bgp.pid").assert_exit_code(OCF_SUCCESS);
    node.run_shell(&format!("kill -STOP {keeper}")).assert_exit_code(OCF_SUCCESS);
    bgp("stop", &[("timeout", "3000")]).assert_exit_code(OCF_SUCCESS);
    wait_for("a frozen speaker's route goes", WAIT_TIMEOUT, || !route().contains("BGP.med"));
    assert_eq!(node.machine.processes().len(), 1, "{:?}", node.machine.processes());

    let unreachable_peer = [("peer", "127.0.0.1:1791"), ("term", "9"), ("timeout", "2000")];
    bgp("start", &unreachable_peer).assert_exit_reason(OCF_ERR_GENERIC, &["127.0.0.1", "refused"]);
    bgp("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
}

/// Configures the node's own BIRD with a BGP session and an export filter. It deliberately lacks
/// the kernel and pipe protocols that the agent requires, so that `validate-all` has to print them.
const LOCAL_BIRD_CONFIG: &str = "
protocol device { }
protocol bgp upstream {
    local 127.0.0.2 as 65001;
    neighbor 127.0.0.1 port 1790 as 65000;
    multihop 2; connect retry time 1; connect delay time 1; error wait time 1, 1;
    ipv4 {
        import none; next hop address 127.0.0.2;
        export filter { if proto = \"tierce4_kernel\" then { bgp_med = krt_window; accept; \
    } reject; };
    };
}
";

#[test]
fn bird_backend_announces_route_until_stop_withdraws_it() {
    let Some(node) = TestNode::new("daemon", &["/usr/sbin/bird", "/usr/sbin/birdc"]) else {
        return;
    };
    let config = node.write_file("router.conf", BGP_ROUTER_CONFIG);
    let router = node.temp_file_path("router.ctl").display().to_string();
    let _router = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &router]);
    let route = || {
        node.run_shell(&format!("birdc -s {router} -r show route 192.0.2.10/32 all"))
            .stdout_or_stderr
    };
    let socket = node.temp_file_path("own.ctl").display().to_string();
    let common = [("backend", "bird"), ("prefix", "192.0.2.10/32"), ("socket", &socket)];
    let bgp =
        |action: &str, extra: &[_]| node.call_agent("bgp", action, &[&common[..], extra].concat());
    let term = ("term", "7");

    bgp("start", &[term]).assert_exit_reason(OCF_ERR_GENERIC, &["BIRD"]);
    // `validate-all` prints the lines that the configuration lacks.
    let unprepared = format!("router id 10.0.0.2;\n{LOCAL_BIRD_CONFIG}");
    let config = node.write_file("own.conf", &unprepared);
    let local_bird = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    wait_for("BIRD answers", WAIT_TIMEOUT, || {
        node.run_shell(&format!("birdc -s {socket} show status")).exit_code == 0
    });
    let level = ("level", "10");
    bgp("validate-all", &[level]).assert_exit_reason(OCF_ERR_GENERIC, &["tierce4"]);
    let parameters = common.map(|(name, value)| format!("OCF_RESKEY_{name}={value}")).join(" ");
    let agent = node.temp_file_path("tierce/bgp").display().to_string();
    let lines = node
        .run_shell(&format!("{parameters} OCF_CHECK_LEVEL=10 {agent} validate-all; true"))
        .assert_exit_code(OCF_SUCCESS);
    assert!(lines.contains("protocol kernel tierce4_kernel"), "{lines}");
    node.write_file("own.conf", &format!("{unprepared}{lines}"));
    node.run_shell(&format!("birdc -s {socket} configure")).assert_exit_code(OCF_SUCCESS);
    wait_for("it is ready", WAIT_TIMEOUT, || {
        bgp("validate-all", &[level]).exit_code == OCF_SUCCESS
    });

    bgp("start", &[term]).assert_exit_code(OCF_SUCCESS);
    wait_for("the router has it", WAIT_TIMEOUT, || route().contains("BGP.med: 4294967288"));
    bgp("monitor", &[level, MONITOR_INTERVAL_PARAM]).assert_exit_code(OCF_SUCCESS);
    // The daemon keeps announcing after the keeper dies, so the monitor must fail.
    kill_bgp_keeper(&node);
    bgp("monitor", &[MONITOR_INTERVAL_PARAM])
        .assert_exit_reason(OCF_ERR_GENERIC, &["still announces"]);
    bgp("stop", &[]).assert_exit_code(OCF_SUCCESS);
    wait_for("it is withdrawn", WAIT_TIMEOUT, || !route().contains("BGP.med"));
    bgp("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    drop(local_bird);
    bgp("stop", &[]).assert_exit_code(OCF_SUCCESS);
}

const OSPF_ROUTER_CONFIG: &str = r#"
router id 10.0.0.254;
protocol device { }
protocol ospf v2 inner {
    tick 1; ipv4 { import all; export none; };
    area 0 { interface "eth0" { type ptp; hello 1; dead 4; }; };
}
"#;

#[test]
fn ospf_route_is_announced_while_agent_runs() {
    let bird = ["/usr/sbin/bird", "/usr/sbin/birdc"];
    let programs = [bird[0], bird[1], "/usr/sbin/ocf-tester", "/usr/bin/xmllint"];
    let (Some(node), Some(router)) =
        (TestNode::new("ospf", &programs), TestNode::new("router", &[]))
    else {
        return;
    };
    node.namespace.connect_veth("site0", &router.namespace, "eth0").unwrap();
    node.namespace.run_ip(&["address", "add", "198.51.100.1/24", "dev", "site0"]).unwrap();
    router.namespace.run_ip(&["address", "add", "198.51.100.254/24", "dev", "eth0"]).unwrap();
    let config = router.write_file("bird.conf", OSPF_ROUTER_CONFIG);
    let socket = router.temp_file_path("bird.ctl").display().to_string();
    let _bird = router.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    let route = || {
        router
            .run_shell(&format!("birdc -s {socket} -r show route 192.0.2.10/32 all"))
            .stdout_or_stderr
    };
    let common = [
        ("prefix", "192.0.2.10/32"),
        ("interface", "site0"),
        ("router_id", "10.0.0.1"),
        ("hello_interval", "1s"),
        ("dead_interval", "4s"),
    ];
    let ospf =
        |action: &str, extra: &[_]| node.call_agent("ospf", action, &[&common[..], extra].concat());
    let started_at = Instant::now();
    ospf("start", &[("term", "7")]).assert_exit_code(OCF_SUCCESS);
    println!("a start takes {:?} with hellos each second", started_at.elapsed());
    wait_for("BIRD has it", WAIT_TIMEOUT, || route().contains("OSPF.metric2: 16777207"));
    ospf("monitor", &[("level", "10")]).assert_exit_code(OCF_SUCCESS);
    ospf("stop", &[]).assert_exit_code(OCF_SUCCESS);
    wait_for("it is withdrawn", WAIT_TIMEOUT, || !route().contains("OSPF.metric2"));
    ospf("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    let options = common.map(|(name, value)| format!("-o {name}={value}")).join(" ");
    assert_passes_ocf_tester(&node, "ospf", &format!("{options} -o term=8"));
    let other =
        [("network", "broadcast"), ("hello_interval", "2s"), ("term", "7"), ("timeout", "6000")];
    ospf("start", &other).assert_exit_reason(OCF_ERR_GENERIC, &["hello interval"]);
}

const DNS_PARAMS: [(&str, &str); 3] =
    [("hostname", "www.demo.test"), ("zone", "demo.test"), ("server", "127.0.0.1")];

#[test]
fn dns_name_follows_newest_term_and_survives_stop() {
    let Some(node) = TestNode::new("dns", &["/usr/sbin/named", "/usr/bin/dig"]) else { return };
    let _named = start_name_server(&node);
    let site = |site: &'static str, address: &'static str, action: &str, extra: &[_]| {
        let site_params = [("site", site), ("ip", address), ("instance", site)];
        node.call_agent("dns", action, &[&DNS_PARAMS[..], &site_params, extra].concat())
    };
    let paris = |action: &str, extra: &[_]| site("paris", "192.0.2.10", action, extra);
    let oslo = |action: &str, extra: &[_]| site("oslo", "192.0.2.20", action, extra);

    paris("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    paris("start", &[("term", "5")]).assert_exit_code(OCF_SUCCESS);
    assert_eq!(resolve_service_name(&node), "192.0.2.10");
    paris("monitor", &[("level", "10")]).assert_exit_code(OCF_SUCCESS);
    paris("stop", &[]).assert_exit_code(OCF_SUCCESS);
    paris("monitor", &[]).assert_exit_code(OCF_NOT_RUNNING);
    assert_eq!(resolve_service_name(&node), "192.0.2.10", "a stop must keep the records");

    oslo("start", &[("term", "6")]).assert_exit_code(OCF_SUCCESS);
    paris("start", &[("term", "5")]).assert_exit_reason(OCF_ERR_PERM, &["oslo", "newer term 6"]);
    assert_eq!(resolve_service_name(&node), "192.0.2.20");
    // An unreachable secondary degrades the resource, but does not fail it.
    let dead = [("verify", "127.0.0.1:54"), ("level", "10"), ("term", "6")];
    oslo("monitor", &dead).assert_exit_reason(OCF_DEGRADED, &["127.0.0.1:54"]);

    // Without a term, the site that starts last wins, and the former holder's monitor then fails.
    paris("start", &[]).assert_exit_code(OCF_SUCCESS);
    assert_eq!(resolve_service_name(&node), "192.0.2.10");
    paris("start", &[]).assert_exit_code(OCF_SUCCESS); // the same site reuses its term
    let fence = node
        .run_shell("dig +short @127.0.0.1 _ticket.www.demo.test TXT")
        .assert_exit_code(OCF_SUCCESS);
    assert!(fence.contains("term=7 site=paris"), "{fence}");
    oslo("monitor", &[]).assert_exit_reason(OCF_ERR_PERM, &["paris", "term 7"]);
}

#[test]
fn dns_monitor_repairs_several_names_and_tolerates_a_dead_primary() {
    let programs = ["/usr/sbin/named", "/usr/bin/dig", "/usr/bin/nsupdate"];
    let Some(node) = TestNode::new("dns-repair", &programs) else { return };
    let _named = start_name_server(&node);
    let call = |action: &str, names: &'static str, servers: &'static str| {
        let ip = ("ip", "192.0.2.10 2001:db8::10");
        let site = [("zone", "demo.test"), ("site", "paris"), ("term", "5"), ip];
        let mut params = [&site[..], &[("hostname", names), ("server", servers)]].concat();
        params.extend((action == "monitor").then_some(MONITOR_INTERVAL_PARAM));
        node.call_agent("dns", action, &params)
    };
    let update = |change: &str| {
        let script = format!("printf 'server 127.0.0.1\\nzone demo.test\\n{change}\\nsend\\n'");
        node.run_shell(&format!("{script} | nsupdate")).assert_exit_code(OCF_SUCCESS);
    };
    let resolve = |question: &str| {
        let answer = node.run_shell(&format!("dig +short @127.0.0.1 {question}"));
        answer.assert_exit_code(OCF_SUCCESS).trim().to_owned()
    };
    let (one_name, two_names) = ("www.demo.test", "www.demo.test api.demo.test");
    let (live, dead, both) = ("127.0.0.1", "127.0.0.1:54", "127.0.0.1:54 127.0.0.1");

    call("start", one_name, dead).assert_exit_reason(OCF_ERR_GENERIC, &[dead]);
    call("start", one_name, both).assert_exit_code(OCF_SUCCESS);
    call("monitor", one_name, both).assert_exit_reason(OCF_DEGRADED, &[dead]);
    call("reload-agent", two_names, both).assert_exit_code(OCF_SUCCESS);
    assert_eq!(resolve("api.demo.test AAAA"), "2001:db8::10");

    // A monitor must not write what neither a start nor a reload has set.
    call("monitor", "old.demo.test", live).assert_exit_reason(OCF_DEGRADED, &["other records"]);
    assert_eq!(resolve("old.demo.test A"), "");

    update("del www.demo.test A\\ndel _ticket.api.demo.test TXT");
    call("monitor", two_names, live).assert_exit_code(OCF_SUCCESS);
    assert_eq!(resolve_service_name(&node), "192.0.2.10");
    assert!(resolve("_ticket.api.demo.test TXT").contains("term=5 site=paris"));

    update("del api.demo.test\\nadd api.demo.test 1 CNAME ns.demo.test");
    call("monitor", two_names, live).assert_exit_reason(OCF_DEGRADED, &["has a CNAME"]);
}

fn assert_passes_ocf_tester(node: &TestNode, agent: &str, options: &str) {
    let path = node.temp_file_path("tierce").join(agent).display().to_string();
    let result = node.run_shell(&format!("ocf-tester -n {agent} {options} {path} 2>&1"));
    assert!(
        result.exit_code == 0 && result.stdout_or_stderr.contains("passed all tests"),
        "{agent}: {}",
        result.stdout_or_stderr
    );
}

#[test]
fn agents_pass_ocf_tester_and_have_valid_metadata() {
    let programs =
        ["/usr/sbin/ocf-tester", "/usr/bin/xmllint", "/usr/sbin/named", "/usr/sbin/bird"];
    let Some(node) = TestNode::new("tester", &programs) else { return };
    let _client = attach_client_namespace(&node);
    let _named = start_name_server(&node);
    let config = node.write_file("bird.conf", BGP_ROUTER_CONFIG);
    let socket = node.temp_file_path("bird.ctl").display().to_string();
    let _bird = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    let route = "-o prefix=192.0.2.10/32 -o peer=127.0.0.1:1790 -o peer_as=65000 -o local_as=65001 \
                 -o next_hop=127.0.0.2 -o source=127.0.0.2 -o term=7";
    let name = "-o hostname=www.demo.test -o zone=demo.test -o server=127.0.0.1 -o site=paris \
                -o ip=192.0.2.10";
    for (agent, tester_args) in [
        ("gate", "-o ip=192.0.2.10"),
        ("vip", "-o ip=192.0.2.10 -o nic=site0 -o cidr_netmask=32"),
        ("bgp", route),
        ("dns", name),
    ] {
        assert_passes_ocf_tester(&node, agent, tester_args);
    }
    let parameters = route.split("-o ").filter_map(|pair| pair.trim().split_once('='));
    node.call_agent("bgp", "start", &parameters.collect::<Vec<_>>()).assert_exit_code(OCF_SUCCESS);
    assert_passes_ocf_tester(&node, "drain", "-o route=bgp");
    for agent in AGENT_NAMES {
        let xml = node.call_agent(agent, "meta-data", &[]).assert_exit_code(OCF_SUCCESS);
        // Parse with the same options as Tierce's executor.
        let options = roxmltree::ParsingOptions { allow_dtd: true, ..Default::default() };
        let document = roxmltree::Document::parse_with_options(&xml, options).unwrap();
        assert_eq!(document.root_element().attribute("name"), Some(agent));
        let descriptions = document.descendants().filter(|node| node.has_tag_name("longdesc"));
        let mentions_freeze = |text: &str| text.contains("When the node freezes");
        assert_eq!(
            descriptions.filter(|node| node.text().is_some_and(mentions_freeze)).count(),
            1,
            "{agent}"
        );
    }
}

#[test]
fn ctdb_rejects_invalid_parameters_and_missing_lock_service() {
    let Some(node) = TestNode::new("ctdb", &[]) else { return };
    let socket = ("socket", "/nonexistent/ctdbd.socket");
    node.call_agent("ctdb", "validate-all", &[("dead_time", "5s")]).assert_exit_code(OCF_SUCCESS);
    for wrong in [("dead_time", "1s"), ("dead_time", "2500ms"), ("smb_conf", "a"), ("lock", "a")] {
        node.call_agent("ctdb", "validate-all", &[wrong]).assert_exit_code(OCF_ERR_CONFIGURED);
    }
    let not_installed = 5;
    node.call_agent("ctdb", "start", &[socket]).assert_exit_code(not_installed);
    node.call_agent("ctdb", "monitor", &[socket]).assert_exit_code(OCF_NOT_RUNNING);
    node.call_agent("ctdb", "stop", &[socket]).assert_exit_code(OCF_SUCCESS);
}

/// Returns the daemon, and the directory of its socket.
fn spawn_bgpd(node: &TestNode, config: &str) -> (ChildProcess, String) {
    let config = node.write_file("bgpd.conf", &format!("hostname site\n{config}"));
    let [dir, pid] = ["", "bgpd.pid"].map(|file| node.temp_file_path(file).display().to_string());
    let options = ["--no_zebra", "--skip_runas", "--vty_port=0", "--vty_socket", &dir];
    let bgpd = node.spawn_daemon(BGPD, &[&options[..], &["-f", &config, "-i", &pid]].concat());
    wait_for("bgpd listens", WAIT_TIMEOUT, || {
        UnixStream::connect(node.temp_file_path("bgpd.vty")).is_ok()
    });
    (bgpd, dir)
}

#[test]
fn route_without_keeper_is_not_stopped_while_frr_hangs() {
    let Some(node) = TestNode::new("frr", &[BGPD]) else { return };
    let (bgpd, dir) = spawn_bgpd(&node, "router bgp 65001\n");
    let parameters = [("backend", "frr"), ("prefix", "192.0.2.10/32"), ("socket", &dir)];
    let monitor = || node.call_agent("bgp", "monitor", &parameters);
    bgpd.signal(Signal::SIGSTOP).unwrap();
    monitor().assert_exit_code(OCF_NOT_RUNNING);

    // A keeper that dies leaves this record of its start.
    node.run_shell(
        "mkdir -p /run/resource-agents; touch /run/resource-agents/tierce-bgp-bgp.route",
    )
    .assert_exit_code(0);
    monitor().assert_exit_code(OCF_ERR_GENERIC);
}

/// A restart of FRR fails the monitor, so the recovery can arrive before FRR has loaded its file.
/// The manager fences the node if the stop fails. FRR loads the file line by line, and each
/// configuration here is one of the states in between.
#[test]
fn route_recovery_needs_no_fencing_while_frr_is_starting() {
    let default_instance = "router bgp 65001\n";
    let both_instances = "router bgp 65001\nexit\nrouter bgp 65001 vrf red\n";
    for (config, vrf, has_instance) in [
        ("", None, false),
        ("", Some("red"), false),
        (default_instance, Some("red"), false),
        (default_instance, None, true),
        (both_instances, Some("red"), true),
        (both_instances, None, true),
    ] {
        eprintln!("the configuration is {config:?}, and the VRF is {vrf:?}");
        let Some(node) = TestNode::new("frr", &[BGPD]) else { return };
        let (_bgpd, dir) = spawn_bgpd(&node, config);
        let mut parameters =
            vec![("backend", "frr"), ("prefix", "192.0.2.10/32"), ("socket", &dir), ("term", "7")];
        parameters.extend(vrf.map(|vrf| ("vrf", vrf)));
        let bgp = |action| node.call_agent("bgp", action, &parameters);

        bgp("monitor").assert_exit_code(OCF_NOT_RUNNING);
        if !has_instance {
            bgp("start").assert_exit_reason(OCF_ERR_GENERIC, &["still starting", "router bgp"]);
        }
        bgp("stop").assert_exit_code(OCF_SUCCESS);
    }
}
