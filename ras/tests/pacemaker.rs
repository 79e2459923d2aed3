//! Runs the resource agents under a real Pacemaker, driven by a ticket and without Tierce daemons.
//!
//! The cluster is one isolated node with Debian's corosync and pacemaker. It uses the configuration
//! that the agents' metadata recommends.

use std::time::{Duration, Instant};

use crate::common::{
    BGP_ROUTER_CONFIG, OCF_SUCCESS, SERVICE_ADDRESS, TestNode, WAIT_TIMEOUT,
    attach_client_namespace, can_ping_service, resolve_service_name, start_name_server,
};
use nix::sys::signal::{Signal, kill};
use tierce_tests::wait::{Wait, wait_for};

const COROSYNC_CONF: &str = "
totem { version: 2; cluster_name: one; transport: udpu; crypto_cipher: none; crypto_hash: none }
nodelist { node { ring0_addr: 127.0.0.1; nodeid: 1; name: one } }
quorum { provider: corosync_votequorum }
system { sched_rr: no; move_to_root_cgroup: no }
logging { to_stderr: yes; to_syslog: no }
";

const CIB_XML: &str = r#"
<cib crm_feature_set="3.0.0" validate-with="pacemaker-3.9" epoch="1" num_updates="0"
  admin_epoch="0">
 <configuration>
  <crm_config><cluster_property_set id="options">
   <nvpair id="options-1" name="stonith-enabled" value="false"/>
   <nvpair id="options-2" name="dc-deadtime" value="1s"/>
  </cluster_property_set></crm_config>
  <nodes/>
  <resources><group id="shop">
   <primitive id="shop-gate" class="ocf" provider="tierce" type="gate">
    <instance_attributes id="shop-gate-set">
     <nvpair id="shop-gate-1" name="ip" value="192.0.2.10"/>
     <nvpair id="shop-gate-2" name="lease" value="3s"/>
     <nvpair id="shop-gate-3" name="ticket" value="shop"/>
    </instance_attributes>
    <operations><op id="shop-gate-op" name="monitor" interval="1s" timeout="10s"/></operations>
   </primitive>
   <primitive id="shop-vip" class="ocf" provider="tierce" type="vip">
    <instance_attributes id="shop-vip-set">
     <nvpair id="shop-vip-1" name="ip" value="192.0.2.10"/>
    </instance_attributes>
   </primitive>
   <primitive id="shop-name" class="ocf" provider="tierce" type="dns">
    <instance_attributes id="shop-name-set">
     <nvpair id="shop-name-1" name="hostname" value="www.demo.test"/>
     <nvpair id="shop-name-2" name="zone" value="demo.test"/>
     <nvpair id="shop-name-3" name="server" value="127.0.0.1"/>
     <nvpair id="shop-name-4" name="ip" value="192.0.2.10"/>
     <nvpair id="shop-name-5" name="site" value="paris"/>
     <nvpair id="shop-name-6" name="ticket" value="shop"/>
    </instance_attributes>
   </primitive>
  </group>
  <clone id="routes">
   <meta_attributes id="routes-meta">
    <nvpair id="routes-meta-1" name="promotable" value="true"/>
   </meta_attributes>
   <primitive id="route" class="ocf" provider="tierce" type="bgp">
    <instance_attributes id="route-set">
     <nvpair id="route-1" name="prefix" value="192.0.2.10/32"/>
     <nvpair id="route-2" name="peer" value="127.0.0.1:1790"/>
     <nvpair id="route-3" name="peer_as" value="65000"/>
     <nvpair id="route-4" name="local_as" value="65001"/>
     <nvpair id="route-5" name="next_hop" value="127.0.0.2"/>
     <nvpair id="route-6" name="source" value="127.0.0.2"/>
     <nvpair id="route-7" name="ticket" value="shop"/>
     <nvpair id="route-8" name="standby_route" value="yes"/>
    </instance_attributes>
    <operations>
     <op id="route-op-1" name="monitor" interval="5s" role="Promoted"/>
     <op id="route-op-2" name="monitor" interval="6s" role="Unpromoted"/>
    </operations>
   </primitive>
  </clone></resources>
  <constraints>
   <rsc_ticket id="routes-need-it-too" rsc="routes" rsc-role="Promoted" ticket="shop"
  loss-policy="demote"/>
   <rsc_ticket id="shop-needs-its-ticket" rsc="shop" ticket="shop" loss-policy="stop"/>
  </constraints>
 </configuration>
 <status/>
</cib>
"#;

/// Mounts a private tmpfs on the directories that the cluster writes to, so the host stays clean.
const SETUP_SCRIPT: &str = "
set -e
for place in /dev/shm /var/lib/corosync /var/lib/pacemaker /var/log; do mount -t tmpfs own $place; \
                       done
mkdir -p /var/log/pacemaker /run/crm /run/resource-agents
cd /var/lib/pacemaker
mkdir cib pengine blackbox cores
cp $DIR/cib.xml cib/
chmod 600 cib/cib.xml
chown -R hacluster:haclient . /run/crm /var/log/pacemaker
mount --bind $DIR/etc /etc/corosync
mount --bind $DIR /usr/lib/ocf/resource.d
";

struct PacemakerCluster {
    node: TestNode,
    _daemons: [tierce_rig::ChildProcess; 2],
}

impl PacemakerCluster {
    fn new(node: TestNode) -> Self {
        std::fs::create_dir(node.temp_file_path("etc")).unwrap();
        // corosync's parser requires one setting per line.
        let corosync = COROSYNC_CONF.replace("; ", "\n").replace("{ ", "{\n").replace(" }", "\n}");
        node.write_file("etc/corosync.conf", &corosync);
        node.write_file("cib.xml", CIB_XML.trim());
        node.run_shell(&format!("DIR={}\n{SETUP_SCRIPT}", node.temp_file_path("").display()))
            .assert_exit_code(OCF_SUCCESS);
        let corosync = node.spawn_daemon("/usr/sbin/corosync", &["-f"]);
        wait_for("corosync answers", WAIT_TIMEOUT, || {
            node.run_shell("corosync-cmapctl totem.version").exit_code == 0
        });
        let pacemaker = node.spawn_daemon("/usr/sbin/pacemakerd", &[]);
        let cluster = Self { node, _daemons: [corosync, pacemaker] };
        wait_for("the cluster is up", WAIT_TIMEOUT, || {
            cluster.crm_mon_output_contains("Online: [ one ]")
        });
        cluster
    }

    fn crm_mon_output_contains(&self, text: &str) -> bool {
        self.node.run_shell("crm_mon -1 --inactive").stdout_or_stderr.contains(text)
    }

    fn run_crm_ticket(&self, args: &str) {
        self.node
            .run_shell(&format!("crm_ticket --ticket shop --force {args}"))
            .assert_exit_code(OCF_SUCCESS);
    }

    /// `pacemaker-execd` runs all resource actions, so SIGSTOP also suspends the monitors.
    fn signal_execd(&self, signal: Signal) {
        let processes = self.node.machine.processes();
        let (pid, _) = processes.iter().find(|(_, name)| name == "pacemaker-execd").unwrap();
        kill(*pid, signal).unwrap();
    }
}

#[test]
fn ticket_grant_starts_endpoint_and_revoke_stops_it() {
    let programs = ["/usr/sbin/pacemakerd", "/usr/sbin/corosync", "/usr/sbin/crm_ticket"];
    let more_programs = ["/usr/sbin/crm_mon", "/usr/sbin/named", "/usr/bin/dig", "/usr/sbin/bird"];
    let Some(node) = TestNode::new("pacemaker", &[&programs[..], &more_programs].concat()) else {
        return;
    };
    let client = attach_client_namespace(&node);
    let _named = start_name_server(&node);
    let config = node.write_file("bird.conf", BGP_ROUTER_CONFIG);
    let socket = node.temp_file_path("bird.ctl").display().to_string();
    let _bird = node.spawn_daemon("/usr/sbin/bird", &["-f", "-c", &config, "-s", &socket]);
    let cluster = PacemakerCluster::new(node);
    let node = &cluster.node;
    let route_has_med = |route_has_med: &str| {
        let show = format!("birdc -s {socket} -r show route {SERVICE_ADDRESS}/32 all");
        node.run_shell(&show).stdout_or_stderr.contains(&format!("BGP.med: {route_has_med}"))
    };
    wait_for("all resources are probed and stopped", WAIT_TIMEOUT, || {
        cluster.node.run_shell("crm_mon -1 --inactive").stdout_or_stderr.matches("Stopped").count()
            == 3
    });
    assert!(!can_ping_service(&client) && resolve_service_name(node).is_empty());
    wait_for("the standby route has the worst MED", WAIT_TIMEOUT, || route_has_med("4294967295"));

    cluster.run_crm_ticket("--set-attr term --attr-value 7");
    let started_at = Instant::now();
    cluster.run_crm_ticket("--grant");
    Wait::new("the name points here", WAIT_TIMEOUT)
        .with_proportional_interval()
        .until(|| resolve_service_name(node) == SERVICE_ADDRESS);
    println!("from the grant to the last resource's start: {:?}", started_at.elapsed());
    assert!(can_ping_service(&client));
    wait_for("the route has the term's metric", WAIT_TIMEOUT, || route_has_med("4294967288"));
    let fence = node
        .run_shell("dig +short @127.0.0.1 _ticket.www.demo.test TXT")
        .assert_exit_code(OCF_SUCCESS);
    assert!(fence.contains("term=7 site=paris"), "the ticket's term counts: {fence}");

    // Each monitor renews the gate's lease, so the gate closes once monitors stop running.
    std::thread::sleep(Duration::from_secs(4));
    assert!(
        can_ping_service(&client),
        "{}",
        node.run_shell("crm_mon -1 --inactive").stdout_or_stderr
    );
    cluster.signal_execd(Signal::SIGSTOP);
    let started_at = Instant::now();
    Wait::new("a frozen manager's gate closes", WAIT_TIMEOUT)
        .with_proportional_interval()
        .until(|| !can_ping_service(&client));
    println!("closed {:?} after the manager froze, with a lease of 3 s", started_at.elapsed());
    cluster.signal_execd(Signal::SIGCONT);
    wait_for("Pacemaker restarts the closed gate", WAIT_TIMEOUT, || can_ping_service(&client));

    cluster.run_crm_ticket("--revoke");
    wait_for("all is stopped", WAIT_TIMEOUT, || {
        cluster.node.run_shell("crm_mon -1 --inactive").stdout_or_stderr.matches("Stopped").count()
            == 3
    });
    assert!(!can_ping_service(&client));
    wait_for("the route stands by again", WAIT_TIMEOUT, || route_has_med("4294967295"));
    assert!(
        !node.run_shell("ip -o address show dev site0").stdout_or_stderr.contains(SERVICE_ADDRESS)
    );
    assert_eq!(resolve_service_name(node), SERVICE_ADDRESS, "a stop must keep the DNS record");
}
