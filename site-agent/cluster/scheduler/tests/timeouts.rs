//! The timeouts that nodes publish as attributes.

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_scheduler::{JobKind, Task, schedule};

/// The configured timeout is 8 s.
fn start_timeout_ms(provider: &str, published: &str) -> Option<u64> {
    let xml = format!(
        r#"<cib have-quorum="1" dc-uuid="1" validate-with="pacemaker-3.9"><configuration>
<crm_config><cluster_property_set id="o"><nvpair id="f" name="stonith-enabled" value="false"/>
</cluster_property_set></crm_config><nodes><node id="1" uname="n1"/></nodes>
<resources><primitive id="db" class="ocf" provider="{provider}" type="primary"><operations>
<op id="s" name="start" interval="0" timeout="8s"/></operations></primitive></resources>
<constraints/></configuration><status>
<node_state id="1" uname="n1" in_ccm="true" crmd="online" join="member" expected="member">
<transient_attributes id="1"><instance_attributes id="a">
<nvpair id="t" name="tierce-timeout-start-db" value="{published}"/>
</instance_attributes></transient_attributes></node_state></status></cib>"#
    );
    let mut doc = Document::parse(xml).unwrap();
    let now = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
    let jobs = schedule(&mut doc, now).unwrap().jobs();
    jobs.into_iter().find_map(|job| match job.kind {
        JobKind::Operation(op) if op.record.task == Task::Start => Some(op.timeout),
        _ => None,
    })
}

#[test]
fn node_extends_but_never_shortens_a_promotion_timeout() {
    assert_eq!(start_timeout_ms("tierce", "16000"), Some(16_000));
    assert_eq!(start_timeout_ms("tierce", "4000"), Some(8000));
    assert_eq!(start_timeout_ms("tierce", ""), Some(8000));
    assert_eq!(start_timeout_ms("heartbeat", "16000"), Some(8000));
}
