//! Tests the findings that a CIB yields.

use super::*;

const HEALTHY_CIB: &str = "<cib><configuration><crm_config><cluster_property_set id='o'><!--o-->
        </cluster_property_set></crm_config><nodes><node id='1' uname='n1'><!--n--></node>
        <node id='2' uname='n2'/></nodes><resources><primitive id='web' class='ocf'/>
        <primitive id='ping' class='ocf'><meta_attributes><nvpair name='tierce-ticket' \
                        value='none'/>
        </meta_attributes></primitive><primitive id='pdu' class='stonith' type='fence_apc'>
        <instance_attributes id='p'><nvpair id='h' name='pcmk_host_list' value='n1 n2'/>
        </instance_attributes></primitive></resources><constraints>
        <rsc_ticket id='c' rsc='web' ticket='t'/></constraints></configuration><status>
        <node_state uname='n1' in_ccm='true' crmd='online'><transient_attributes><!--a-->
        </transient_attributes></node_state><node_state uname='n2' crmd='online' in_ccm='true'/>
        </status></cib>";

#[test]
fn each_fault_yields_one_finding_with_remedy() {
    let findings_for = |text: String, manager| {
        collect_findings(&Document::parse(text).unwrap(), manager, &["t".to_owned()])
    };
    assert_eq!(findings_for(HEALTHY_CIB.to_owned(), ClusterManager::Tierce), []);
    assert_eq!(findings_for(HEALTHY_CIB.to_owned(), ClusterManager::Pacemaker), []);
    let pair = |name: &str, value: &str| format!("<nvpair id='x' name='{name}' value='{value}'/>");
    let recovered = HEALTHY_CIB.replace("<!--a-->", &pair("fail-count-web#monitor_1000", "1"));
    assert_eq!(findings_for(recovered.clone(), ClusterManager::Tierce), []);
    let failure = pair("fail-count-web#monitor_1000", "1");
    let state = format!("in_ccm='true'><transient_attributes>{failure}</transient_attributes>");
    let recovered_twice = recovered.replace("in_ccm='true'/>", &(state + "</node_state>"));
    assert_eq!(findings_for(recovered_twice, ClusterManager::Tierce), []);
    let strict =
        format!("<rsc_defaults>{}</rsc_defaults><nodes>", pair("migration-threshold", "1"));
    assert_eq!(
        findings_for(recovered.replace("<nodes>", &strict), ClusterManager::Tierce).len(),
        1
    );
    let up = "in_ccm='true'/>";
    let fenced = "expected='down'/><fencings><fencing node='n2' dead='true'/></fencings>";
    let maintenance =
        format!("<instance_attributes>{}</instance_attributes>", pair("maintenance", "on"));
    for (old, new, message, hint) in [
        ("rsc='web'", "rsc='ping'", "web runs under no ticket", "set web --ticket t"),
        ("n1 n2", "n1", "no fence device covers n2", "add fence AGENT n2:"),
        (up, "expected='member'/>", "n2 is lost", "nodes confirm-off n2"),
        (up, "expected='down'/>", "n2 is down", "systemctl start"),
        (up, fenced, "fenced", "power-on n2"),
        (up, &fenced.replace("dead=", "crashed='true' dead="), "its dump", "wait"),
        ("<!--a-->", &pair(AGENT_MISSING_ATTR, "missing"), "n1 has no agent", "config check"),
        ("<!--a-->", &pair("fail-count-pdu#start_0", "INFINITY"), "pdu has failed", "fence test"),
        (
            "<!--a-->",
            &pair("tierce-fault-device-pdu", "refused"),
            "pdu does not work",
            "fence test",
        ),
        ("<!--o-->", &pair("stonith-enabled", "false"), "fencing is off", "push"),
        ("<!--o-->", &pair("maintenance-mode", "true"), "the cluster is in", "maintenance off"),
        ("<!--a-->", &pair("fail-count-web#start_0", "INFINITY"), "failed on n1", "cleanup web"),
        (
            "<!--a-->",
            &(pair("fail-count-web#start_0", "INFINITY")
                + "<lrm_rsc_op id='web_last_failure_0' exit-reason='no disk'/>"),
            "failed on n1: no disk",
            "cleanup web",
        ),
        (
            "<!--a-->",
            "<lrm_resource id='old'><lrm_rsc_op operation='stop' rc-code='1'/></lrm_resource>",
            "old does not stop on n1",
            "cleanup old",
        ),
        ("<!--a-->", &pair(INHERITED_FENCING_ATTR, "true"), "n1 runs nothing", "wait"),
        ("<!--n-->", &maintenance, "n1 is in maintenance", "off --node n1"),
    ] {
        let findings = findings_for(HEALTHY_CIB.replace(old, new), ClusterManager::Tierce);
        assert!(
            findings.len() == 1
                && findings[0].text.contains(message)
                && findings[0].remedy.contains(hint),
            "{message}: {findings:?}"
        );
        let findings = findings_for(HEALTHY_CIB.replace(old, new), ClusterManager::Pacemaker);
        let is_ours =
            ["tierce cluster", "tierce nodes"].map(|own| findings[0].remedy.contains(own));
        assert!(findings.len() == 1 && is_ours == [false; 2], "{message}: {findings:?}");
    }
    let dummy =
        findings_for(HEALTHY_CIB.replace("fence_apc", "fence_dummy"), ClusterManager::Tierce);
    assert!(dummy[0].text.contains("needs a BMC"), "{dummy:?}");
    let mistyped = HEALTHY_CIB.replace("ticket='t'", "ticket='tt'");
    assert_eq!(findings_for(mistyped.clone(), ClusterManager::Pacemaker), []);
    assert!(
        findings_for(mistyped, ClusterManager::Tierce)[0]
            .text
            .contains("c names the unknown ticket tt")
    );
    // The remaining faults are checked only for `ClusterManager::Tierce`, because Pacemaker's
    // nodes do not publish these attributes.
    let bare =
        HEALTHY_CIB.replace("<!--a-->", &pair(CRASH_DUMP_FAULT_ATTR, "no crash kernel is loaded"));
    let findings = findings_for(bare, ClusterManager::Tierce);
    assert!(
        findings.len() == 1 && findings[0].text.contains("n1: no crash kernel"),
        "{findings:?}"
    );
    let fault = Finding::site_fault("d cannot fence node n2: why", remedy!("cure"));
    let fault = serde_json::to_string(&fault).unwrap();
    for (name, value, message, hint) in [
        (FENCE_TEST_FAILED_ATTR, "1", "failed for n1", "fence test"),
        (SBD_FAULT_ATTR, fault.as_str(), "n2: why (seen from n1)", "cure"),
    ] {
        let findings = findings_for(
            HEALTHY_CIB.replace("<!--a-->", &pair(name, value)),
            ClusterManager::Tierce,
        );
        assert!(
            findings.len() == 1
                && findings[0].text.contains(message)
                && findings[0].remedy.contains(hint),
            "{findings:?}"
        );
    }
    let sbd = HEALTHY_CIB.replace("fence_apc", "fence_tierce_sbd").replace(up, fenced);
    assert!(
        findings_for(sbd, ClusterManager::Tierce)[0].remedy.contains("its console"),
        "SBD cannot power on"
    );
    let cut = HEALTHY_CIB.replace("<!--a-->", &pair("tierce-fault-link-2", "n2"));
    let findings = findings_for(cut, ClusterManager::Tierce);
    assert!(
        findings.len() == 1 && findings[0].text.contains("n1 does not reach n2"),
        "{findings:?}"
    );
}

#[test]
fn standby_node_is_not_usable() {
    let standby = "<instance_attributes><nvpair name='standby' value='on'/></instance_attributes>";
    assert_eq!(
        online_nodes_not_in_standby_or_maintenance(
            &Document::parse(HEALTHY_CIB.replace("<!--n-->", standby)).unwrap()
        ),
        ["n2"]
    );
}
