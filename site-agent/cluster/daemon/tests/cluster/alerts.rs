//! Tests that Pacemaker's sample alert agents, as Debian ships them, work unmodified at a site of
//! three machines.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt};

use tierce_cib::xml::Document;
use tierce_cluster::control::query_alert_agents;
use tierce_cluster::findings::{self, ClusterManager};
use tierce_cluster::settings::NodeSettings;
use tierce_rig::cluster::{BmcCluster, node_settings};
use tierce_rig::poll_until;
use tierce_rig::sites::{self, MultiNodeOptions, MultiNodeRig};
use tierce_tests::wait::wait_for;

use super::harness::{NODE_COUNT, TestCluster, WAIT_TIMEOUT, has_prerequisites};
use super::sites::{default_rig_options, wait_until};

const SAMPLE_ALERT_AGENT_PATH: &str = "/usr/share/pacemaker/alerts/alert_file.sh.sample";
const DUMMY_RESOURCE_XML: &str = r#"<primitive id="d" class="ocf" provider="heartbeat" type="Dummy">
<operations><op id="m" name="monitor" interval="1s" timeout="60s"/></operations></primitive>"#;
const ALERTS_XML: &str = r#"<alerts>
<alert id="file" path="SAMPLES/alert_file.sh.sample"><recipient id="f" value="DIR/file"/></alert>
<alert id="few" path="SAMPLES/alert_file.sh.sample"><recipient id="a" value="DIR/attributes"/>
  <select><select_attributes><attribute id="x" name="colour"/></select_attributes></select></alert>
<alert id="mail" path="SAMPLES/alert_smtp.sh.sample"><select><select_fencing/></select>
  <instance_attributes id="i"><nvpair id="p" name="PATH" value="DIR:/usr/bin"/>
  </instance_attributes><recipient id="r" value="ops@example.net"/></alert>
<alert id="hangs" path="DIR/hangs">
  <meta_attributes id="h"><nvpair id="t" name="timeout" value="1h"/></meta_attributes></alert>
<alert id="late" path="DIR/late"><select><select_fencing/></select></alert>
</alerts>"#;

/// The long token timeout keeps the ring stable on a loaded test host.
fn start_with_long_token_timeout() -> TestCluster {
    let cluster = TestCluster::with_settings(600, |n, dir, key| NodeSettings {
        token_ms: Some(3_000),
        ..node_settings(n, 0..NODE_COUNT, dir, key)
    });
    cluster.wait_until_all_nodes_joined();
    cluster
}

#[test]
fn alert_agents_run_as_hacluster_and_hung_agent_blocks_no_other() {
    if !has_prerequisites(&[SAMPLE_ALERT_AGENT_PATH]) {
        return;
    }
    let (cluster, dir) = (start_with_long_token_timeout(), tempfile::tempdir().unwrap());
    let dir = dir.path();
    fs::set_permissions(dir, PermissionsExt::from_mode(0o777)).unwrap();
    let script = |name: &str, line: &str| {
        fs::write(dir.join(name), format!("#!/bin/sh\n{line}\n")).unwrap();
        fs::set_permissions(dir.join(name), PermissionsExt::from_mode(0o755)).unwrap();
    };
    script("hangs", "sleep 3600");
    script("sendmail", "cat >>${0%/*}/mail");
    let section = ALERTS_XML.replace("SAMPLES", "/usr/share/pacemaker/alerts");
    let section = Document::parse(section.replace("DIR", dir.to_str().unwrap())).unwrap();
    // The fence devices get a wrong user name, so that fencing fails until the test corrects it.
    let devices =
        cluster.machines.fence_devices_xml("fence_ipmilan").replace("ipmiusr", "stranger");
    let elements = Document::parse(format!("<all>{DUMMY_RESOURCE_XML}{devices}</all>")).unwrap();
    cluster.edit_cib(0, |doc| {
        let configuration = doc.root().child("configuration").unwrap();
        let resources = configuration.child("resources").unwrap().node_id();
        doc.insert_copy(configuration.node_id(), None, section.root());
        for element in
            elements.root().children().filter(|e| matches!(e.id(), Some("d" | "power-2")))
        {
            doc.insert_copy(resources, None, element);
        }
    });
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap_or_default();
    let wait_for_text = |name: &str, text: &str, times: usize| {
        let found =
            poll_until(WAIT_TIMEOUT, || (read(name).matches(text).count() >= times).then_some(()));
        assert!(found.is_some(), "no {text} in {}\n{}", read(name), cluster.format_diagnostics());
    };
    let file = |n: usize, path| {
        cluster.machines.nodes[n].lock_machine().path_seen_from_host(path).unwrap()
    };

    wait_for_text("file", "Resource operation 'monitor (1000)' for 'd'", 1);
    let hacluster = nix::unistd::User::from_name("hacluster").unwrap().unwrap();
    assert_eq!(fs::metadata(dir.join("file")).unwrap().uid(), hacluster.uid.as_raw());
    let inject_failure =
        |n: &usize| fs::remove_file(file(*n, "/run/resource-agents/Dummy-d.state")).is_ok();
    let host = BmcCluster::node_name(wait_for("a node fails the resource", WAIT_TIMEOUT, || {
        (0..NODE_COUNT).find(inject_failure)
    }));
    wait_for_text("file", &format!("'monitor (1000)' for 'd' on '{host}': not running"), 1);
    wait_for_text("file", "'start' for 'd'", 2);
    assert!(!read("file").contains("'monitor' for 'd'"), "a probe must not raise an alert");

    cluster.run_pacemaker_command(1, "attrd_updater", &["-n", "colour", "-U", "red"]).unwrap();
    wait_for_text("attributes", "was updated to 'red'", 1);
    assert_eq!(read("attributes").lines().count(), 1);

    let victim = BmcCluster::node_name(2);
    cluster.machines.nodes[2].lock_machine().power_off();
    wait_for_text("file", &format!("Node '{victim}' is now 'lost'"), 2);
    wait_for_text("file", &format!("has failed to fence {victim}"), 2);
    wait_for_text("mail", "CRM_alert_rc=-201", 2);
    cluster.edit_cib(0, |doc| {
        let user = doc.root().descendants().find(|e| e.id() == Some("power-2-username")).unwrap();
        doc.set_attr(user.node_id(), "value", tierce_rig::bmc::IPMI_CREDENTIALS.0);
    });
    wait_for_text("file", &format!("has fenced {victim}"), 2);
    wait_for_text("mail", "CRM_alert_rc=0", 2);
    assert!(read("mail").contains("To: ops@example.net") && !read("file").contains("begun"));

    // The alert `late` has failed, because its script does not exist yet. The finding must clear
    // once the script exists and a test alert has succeeded on each remaining node.
    let wait_for_finding = |wanted: bool| {
        let found = poll_until(WAIT_TIMEOUT, || {
            let cib = Document::parse(cluster.call_node_cli(0, &["cib"])?).ok()?;
            let elements = findings::collect_findings(&cib, ClusterManager::Tierce, &[]);
            (elements.iter().any(|finding| finding.text.contains("alert late fails")) == wanted)
                .then_some(())
        });
        assert!(found.is_some(), "{}", cluster.format_diagnostics());
    };
    wait_for_finding(true);
    script("late", "true");
    for n in 0..2 {
        let elements = query_alert_agents(&file(n, "/run/tierce/site.sock"), true).unwrap();
        assert!(
            elements.iter().any(|h| h.name == "hangs" && h.sent + h.lost == 0 && h.waiting > 3)
        );
    }
    wait_for_finding(false);
}

#[test]
fn new_active_agent_alerts_on_fencing_of_previous_active_node() {
    if !has_prerequisites(&[]) {
        return;
    }
    let options = MultiNodeOptions {
        timing_profile: "wan".into(),
        ..default_rig_options(600, sites::ClusterStack::Tierce)
    };
    let sites = MultiNodeRig::start(&options).unwrap();
    sites.configure_cib(0, "", "").unwrap();
    let (first, _) = wait_until(&sites, "an agent acts", || sites.find_active_agent(0));
    let log = sites.machine_file_path(first, "alerts");
    let alert = format!(
        "\n[[alert]]\nname = 'log'\non = ['fencing']\n\
         program = ['/bin/sh', '-c', 'echo $TIERCE_ALERT_TEXT >>{log}']\n",
    );
    let text = fs::read_to_string(sites.machine_file_path(first, "agent.toml")).unwrap() + &alert;
    super::site_file::reload_with(&sites, first, &text);
    sites.bmc(first).lock_machine().power_off();
    let (read, text) =
        (|| fs::read_to_string(&log), format!("has fenced {}", BmcCluster::node_name(first)));
    eprintln!("{}", wait_until(&sites, &text, || read().ok().filter(|all| all.contains(&text))));
}
