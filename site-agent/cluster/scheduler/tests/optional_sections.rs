//! Checks the output of `--show-attrs`, `--show-failcounts` and `--show-utilization` against the
//! format of Pacemaker's `crm_simulate`.

use tierce_cib::time::Moment;
use tierce_scheduler::simulate::{self, SimulationRequest};

const CIB_WITH_FAILURES: &str = r#"<cib have-quorum="1" validate-with="pacemaker-3.9">
<configuration><crm_config><cluster_property_set id="o">
<nvpair id="o-f" name="stonith-enabled" value="false"/>
<nvpair id="o-p" name="placement-strategy" value="utilization"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"><instance_attributes id="n1-a">
<nvpair id="n1-x" name="rack" value="left"/><nvpair id="n1-s" name="standby"
value="off"/></instance_attributes>
<utilization id="n1-u"><nvpair id="n1-m" name="memory" value="512"/>
<nvpair id="n1-c" name="cpu" value="2"/></utilization></node><node id="2" uname="n2"/></nodes>
<resources><primitive id="a" class="ocf" provider="pacemaker" type="Dummy">
<meta_attributes id="a-m"><nvpair id="a-t" name="migration-threshold" value="3"/></meta_attributes>
<utilization id="a-u"><nvpair id="a-c" name="cpu" value="1"/></utilization></primitive>
<primitive id="b" class="ocf" provider="pacemaker" type="Dummy"/></resources>
<constraints/></configuration><status>
<node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member">
<transient_attributes id="1"><instance_attributes id="s-1">
<nvpair id="s-f" name="fail-count-a#monitor_10000" value="1"/>
<nvpair id="s-l" name="last-failure-a#monitor_10000" value="1666727868"/>
<nvpair id="s-p" name="pingd" value="7"/></instance_attributes></transient_attributes>
<lrm id="1"><lrm_resources><lrm_resource id="a" class="ocf" provider="pacemaker" type="Dummy">
<lrm_rsc_op id="a_start_0" operation="start"
interval="0" call-id="1" rc-code="0" op-status="0" transition-key="1:1:0:x"/>
<lrm_rsc_op id="a_last_failure_0" operation_key="a_monitor_10000" operation="monitor"
interval="10000" call-id="2" rc-code="1" op-status="2"
transition-key="2:1:0:x" exit-reason="no answer" last-rc-change="1666727868" exec-time="20012"
queue-time="3"/>
<lrm_rsc_op id="a_monitor_10000" operation_key="a_monitor_10000" operation="monitor"
interval="10000" call-id="2" rc-code="1" op-status="2"
transition-key="2:1:0:x" exit-reason="no answer" last-rc-change="1666727868" exec-time="20012"
queue-time="3"/></lrm_resource>
<lrm_resource id="b" class="ocf" provider="pacemaker" type="Dummy">
<lrm_rsc_op id="b_last_failure_0" operation_key="b_monitor_0"
operation="monitor" interval="0" call-id="3" rc-code="5" op-status="0"
transition-key="3:1:7:x"/></lrm_resource></lrm_resources></lrm></node_state>
</status></cib>"#;

#[test]
fn attributes_failures_and_capacity_are_printed_only_on_request() {
    let show = |options: &[&str]| {
        let args = ["-x", "-", "-R"].iter().chain(options).map(ToString::to_string);
        let request = SimulationRequest::parse(args).expect("the options are known");
        let now = Moment::from_epoch_seconds(1_666_728_000, 0).expect("a moment");
        simulate::simulate_xml(CIB_WITH_FAILURES.to_owned(), &request, now)
            .expect("it is planned")
            .stdout
    };
    let full_output = show(&["-A", "-c", "-U"]);
    for block in [
        "  * Node Attributes:\n    * Node: n1:\n      * pingd                           \t: \
         7         \n      * rack                            \t: left      \n\n",
        "  * Migration Summary:\n    * Node: n1:\n      * a: migration-threshold=3 fail-count=1 \
         last-failure='Tue Oct 25 19:57:48 2022'\n",
        // The duplicate history entry is listed once. The missing agent of `b` is not listed as a
        // failure.
        "\n  * Failed Resource Actions:\n    * a_monitor_10000 on n1 'Error occurred' (1): \
         call=2, status='Timed out', exitreason='no answer', last-rc-change='Tue Oct 25 19:57:48 \
         2022', queued=3ms, exec=20012ms\n\n",
        "Original: n1 capacity: cpu=2 memory=512\nOriginal: n2 capacity:\n\
         Remaining: n1 capacity: cpu=1 memory=512\n",
    ] {
        assert!(full_output.contains(block), "{block}\n{full_output}");
    }
    let default_output = show(&[]);
    assert!(
        !default_output.contains("Attributes")
            && !default_output.contains("Summary:\n    *")
            && !default_output.contains("capacity"),
        "{default_output}"
    );
}
