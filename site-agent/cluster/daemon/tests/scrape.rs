//! Scrapes the metrics of two nodes on loopback that run a Dummy resource.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::Document;
use tierce_guard_client::GuardMode;
use tierce_rig::cluster::node_settings;
use tierce_tests::skip::has_root_and_programs;
use tierce_tests::wait::Wait;

const DUMMY_AGENT_PATH: &str = "/usr/lib/ocf/resource.d/heartbeat/Dummy";
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The Dummy resource of the test. `BAN_N2_XML` keeps n2 from probing it, because both nodes share
/// this machine and would see the same state file.
const SERVICE_XML: &str = r#"<primitive id="web" class="ocf" provider="heartbeat" type="Dummy">
<instance_attributes id="web-p"><nvpair id="web-state" name="state" value="STATE"/>
</instance_attributes>
<operations><op id="web-m" name="monitor" interval="1s" timeout="20s"/></operations></primitive>"#;
const BAN_N2_XML: &str = r#"<rsc_location id="not-n2" rsc="web" node="n2" score="-INFINITY"
      resource-discovery="never"/>"#;
const NO_FENCING_XML: &str = r#"<cluster_property_set id="o">
<nvpair id="o-s" name="stonith-enabled" value="false"/></cluster_property_set>"#;

struct NodeProcess {
    settings_path: PathBuf,
    log_path: PathBuf,
    child: Child,
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl NodeProcess {
    fn start(dir: &Path, n: usize, ports: [u16; 2], metrics_address: &str) -> Self {
        let node_dir = dir.join(format!("n{n}"));
        std::fs::create_dir(&node_dir).unwrap();
        let mut settings = node_settings(n - 1, 0..2, &node_dir, &dir.join("key"));
        for (node, port) in settings.nodes.iter_mut().zip(ports) {
            node.name = format!("n{}", node.id);
            node.addresses = vec![([127, 0, 0, 1], port).into()];
        }
        settings.node = format!("n{n}");
        settings.control_socket = node_dir.join("site.sock");
        settings.metrics_address = Some(metrics_address.parse().unwrap());
        settings.guard.last_resort = GuardMode::Off;
        let (file, log) = (node_dir.join("node.toml"), node_dir.join("log"));
        settings.write(&file).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_tierce-site-node"))
            .arg("run")
            .arg(&file)
            .env("RUNTIME_DIRECTORY", &node_dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Self { settings_path: file, log_path: log, child }
    }

    fn call_node_cli(&self, args: &[&str]) -> Option<String> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tierce-site-node"));
        let out = command.arg("ask").arg(&self.settings_path).args(args).output().unwrap();
        out.status.success().then(|| String::from_utf8(out.stdout).unwrap())
    }

    /// Panics with the node's log on timeout.
    fn wait_until<T>(&self, description: &str, poll: impl FnMut() -> Option<T>) -> T {
        Wait::new(description, WAIT_TIMEOUT)
            .with_interval(Duration::from_millis(100))
            .with_diagnostics(|| std::fs::read_to_string(&self.log_path).unwrap_or_default())
            .until(poll)
    }

    /// Appends each XML fragment to the named section of the configuration.
    fn append_to_cib(&self, dir: &Path, fragments: &[(&str, &str)]) {
        let old = Document::parse(self.call_node_cli(&["cib"]).unwrap()).unwrap();
        let mut new = old.clone();
        for (section, text) in fragments {
            let part = Document::parse(*text).unwrap();
            let configuration = new.root().child("configuration").unwrap();
            let parent = configuration.child(section).unwrap().node_id();
            new.insert_copy(parent, None, part.root());
        }
        Version::from_element(old.root())
            .unwrap()
            .bumped(ChangeScope::Configuration)
            .write_to(&mut new);
        let file = dir.join("patch");
        std::fs::write(&file, tierce_cib::patch::diff(&old, &new).unwrap().to_xml()).unwrap();
        self.call_node_cli(&["patch", &file.display().to_string()]).unwrap();
    }
}

fn scrape_metrics(address: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

#[test]
fn metrics_use_ha_cluster_exporter_names() {
    if !has_root_and_programs(&[DUMMY_AGENT_PATH]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    tierce_rig::sites::write_secret_key(&dir.path().join("key"), [7; 32]).unwrap();
    let ring_sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let ports = ring_sockets.each_ref().map(|s| s.local_addr().unwrap().port());
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = listeners.each_ref().map(|s| s.local_addr().unwrap().to_string());
    drop((ring_sockets, listeners));
    let [first, _second] =
        [1, 2].map(|n| NodeProcess::start(dir.path(), n, ports, &addresses[n - 1]));
    first.wait_until("the ring", || {
        let state: serde_json::Value =
            serde_json::from_str(&first.call_node_cli(&["state"])?).unwrap();
        (state["members"].as_array()?.len() == 2).then_some(())
    });
    let service = SERVICE_XML.replace("STATE", &dir.path().join("web").display().to_string());
    first.append_to_cib(
        dir.path(),
        &[("crm_config", NO_FENCING_XML), ("resources", &service), ("constraints", BAN_N2_XML)],
    );
    let expected = [
        r#"ha_cluster_pacemaker_nodes{node="n2",type="member",status="online"} 1"#,
        r#"ha_cluster_pacemaker_nodes{node="n2",type="member",status="unclean"} 0"#,
        concat!(
            r#"ha_cluster_pacemaker_resources{node="n1",resource="web",role="started","#,
            r#"managed="true",status="active",agent="ocf:heartbeat:Dummy",group="",clone=""} 1"#,
        ),
        r#"ha_cluster_pacemaker_fail_count{node="n1",resource="web"} 0"#,
        r#"ha_cluster_pacemaker_migration_threshold{node="n1",resource="web"} 1000000"#,
        concat!(
            r#"ha_cluster_pacemaker_location_constraints{constraint="not-n2",node="n2","#,
            r#"resource="web",role=""} -Inf"#,
        ),
        "ha_cluster_pacemaker_stonith_enabled 0",
        "ha_cluster_corosync_quorate 1",
        r#"ha_cluster_corosync_quorum_votes{type="total_votes"} 2"#,
        r#"ha_cluster_corosync_member_votes{node_id="1",node="n1",local="true"} 1"#,
        "ha_cluster_corosync_ring_errors 0",
        r#"tierce_path_up{node="n1",peer="n2",network="0"} 1"#,
    ];
    let mut last = "";
    let metrics = first.wait_until("the service", || {
        let text = scrape_metrics(&addresses[0]);
        let missing = expected.iter().find(|line| !text.lines().any(|l| l == **line));
        let Some(missing) = missing else { return Some(text) };
        if last != *missing {
            eprintln!("not yet: {missing}");
        }
        last = missing;
        None
    });
    tierce_tests::scrape::assert_valid_metrics(
        &metrics,
        tierce_metrics::node::ALL.iter().map(|m| m.name),
    );
}
