//! Situations in which a plan must not fence, stop or restart anything, and must not be refused as
//! cyclic.

use tierce_cib::canonical::parameters_digest;

use crate::nodes::{
    CibBuilder, dummy_xml, meta_xml, nvpair, primitive_xml, single_op_history, started_history,
    stopped_history, with_stopped_probes,
};

const OUTDATED_DIGEST: &str = "0123";

fn with_digest(history: &str, digest: &str) -> String {
    history.replace("call-id=", &format!(r#"op-digest="{digest}" call-id="#))
}

fn clone_xml(id: &str, meta: &str) -> String {
    format!(r#"<clone id="{id}-clone">{}{meta}</clone>"#, dummy_xml(id, ""))
}

#[test]
fn remote_node_with_a_fencing_time_is_not_fenced_again() {
    let reconnect = nvpair("reconnect_interval", "60s");
    let reconnect = format!(r#"<instance_attributes id="i">{reconnect}</instance_attributes>"#);
    let resources = primitive_xml("f", "stonith", "fence_x", "")
        + &primitive_xml("r", "ocf", "remote", &reconnect);
    let lost = single_op_history("r", "ocf", "remote", "stop", 0, 0).replace(
        "</lrm_resource>",
        r#"<lrm_rsc_op id="r_last_failure_0" operation="monitor" interval="10000" call-id="0"
rc-code="1" op-status="0" transition-key="1:1:0:x"/></lrm_resource>"#,
    );
    let mut cluster = CibBuilder::new(&resources).with_history(1, &lost);
    cluster.remote_histories.push(("r", String::new()));
    for (value, is_fenced_now) in [("0", true), ("1", false), ("1699999990", false)] {
        let state = format!(r#"remote_node="true" node_fenced="{value}""#);
        let xml = cluster.to_xml().replace(r#"remote_node="true""#, &state);
        let output = crate::nodes::simulate_cib(xml).stdout;
        assert_eq!(output.contains("Fencing r"), is_fenced_now, "{value}: {output}");
    }
}

#[test]
fn old_record_of_another_instance_number_restarts_nothing() {
    let running = with_digest(&started_history("a:1"), &parameters_digest([]));
    let old_records = [
        with_digest(&stopped_history("a:0"), OUTDATED_DIGEST),
        single_op_history("a:0", "ocf", "FormerAgent", "stop", 0, 0),
    ];
    for old in old_records {
        let cluster = CibBuilder::new(&clone_xml("a", "")).without_fencing();
        cluster.with_history(1, &(old + &running)).simulate().assert_no_action("stop on n1");
    }
    let changed = stopped_history("a:0") + &with_digest(&started_history("a:1"), OUTDATED_DIGEST);
    let cluster = CibBuilder::new(&clone_xml("a", "")).without_fencing();
    let trace = cluster.with_history(1, &changed).simulate();
    assert!(trace.actions.iter().any(|action| action.ends_with("stop on n1")));
}

#[test]
fn surplus_instance_stops_before_another_takes_its_node() {
    let meta = nvpair("clone-max", "1") + &nvpair("allow-migrate", "true");
    let meta = format!(r#"<meta_attributes id="m">{meta}</meta_attributes>"#);
    let mut cluster = CibBuilder::new(&clone_xml("a", &meta)).without_fencing();
    cluster.constraints += r#"<rsc_location id="l" rsc="a-clone" node="n1" score="-INFINITY"/>"#;
    let running = started_history("a");
    let trace = cluster.with_history(1, &running).with_history(2, &running).simulate();
    trace.assert_no_action("migrate");
    trace.assert_action_order(&["Resource action: a stop on n2", "Resource action: a start on n2"]);
}

#[test]
fn role_of_a_clone_that_has_no_roles_only_colocates() {
    let interleave = meta_xml("b", "interleave", "true");
    for (id, dependent) in [("b", dummy_xml("b", "")), ("b-clone", clone_xml("b", &interleave))] {
        let mut cluster = CibBuilder::new(&(clone_xml("a", "") + &dependent))
            .without_fencing()
            .with_history(1, &(started_history("a") + &started_history("b")))
            .with_history(2, &(stopped_history("a") + &stopped_history("b")));
        cluster.constraints = format!(
            r#"<rsc_colocation id="c" rsc="{id}" with-rsc="a-clone" with-rsc-role="Promoted"
score="INFINITY"/><rsc_location id="l" rsc="a-clone" node="n2" score="-INFINITY"/>
<rsc_location id="p" rsc="{id}" node="n2" score="5"/>"#
        );
        assert_eq!(cluster.simulate().actions, [""; 0], "{id}");
    }
}

/// The clone `a` runs on both unfenced nodes. `b` starts after it, and is not probed on `n2` yet.
fn cluster_with_unprobed_dependent(device_digest: &str) -> CibBuilder {
    let resources =
        primitive_xml("f", "stonith", "fence_x", &meta_xml("f", "provides", "unfencing"))
            + &clone_xml("a", "")
            + &clone_xml("b", "");
    let device = |task, rc| single_op_history("f", "stonith", "fence_x", task, rc, rc);
    let mut cluster = CibBuilder::new(&resources)
        .with_node_attribute(1, "#node-unfenced", "1")
        .with_node_attribute(2, "#node-unfenced", "1")
        .with_history(1, &with_digest(&device("start", 0), device_digest))
        .with_history(1, &(started_history("a") + &started_history("b")))
        .with_history(2, &(device("monitor", 7) + &started_history("a")));
    cluster.constraints = r#"<rsc_order id="ab" first="a-clone" then="b-clone"/>"#.into();
    cluster
}

#[test]
fn changed_device_unfences_only_the_node_that_runs_it() {
    let trace = cluster_with_unprobed_dependent(OUTDATED_DIGEST).simulate();
    trace.expect_action_index("Fencing n1 (on)");
    trace.assert_no_action("Fencing n2");
    trace.assert_no_action("a stop on n2");
}

#[test]
fn probe_precedes_an_unfencing_that_waits_for_it() {
    let cluster = cluster_with_unprobed_dependent(&parameters_digest([]));
    cluster
        .with_node_attribute(2, "#digests-all", "f:fence_x:0123,")
        .simulate()
        .assert_action_order(&[
            "Resource action: b monitor on n2",
            "Resource action: a stop on n2",
            "Fencing n2 (on)",
            "Resource action: a start on n2",
        ]);
}

/// Without this record, a changed device would reach only the node that runs it.
#[test]
fn unfencing_records_the_device_definitions() {
    let device = primitive_xml("f", "stonith", "fence_x", &meta_xml("f", "provides", "unfencing"));
    let cluster = with_stopped_probes(
        CibBuilder::new(&(device + &dummy_xml("a", ""))),
        "f",
        "stonith",
        "fence_x",
    );
    let unfenced = cluster.simulate().simulation_output.output_cib;
    assert!(!crate::nodes::simulate_cib(unfenced.clone()).stdout.contains("Fencing"));
    let disks = nvpair("devices", "sdb");
    let changed =
        format!(r#"<instance_attributes id="i">{disks}</instance_attributes></primitive>"#);
    let output = crate::nodes::simulate_cib(unfenced.replacen("</primitive>", &changed, 1)).stdout;
    assert!(output.contains("Fencing n1 (on)") && output.contains("Fencing n2 (on)"), "{output}");
}
