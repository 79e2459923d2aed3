//! Tests of placement explanations, including that contributions add up to each final score.

use std::collections::BTreeMap;

use tierce_cib::time::Moment;
use tierce_cib::values::{self, INFINITY};
use tierce_cib::xml::Document;
use tierce_scheduler::{BuiltinScoreRule, NodeOutcome, Plan, ScoreSource, schedule};
use tierce_tests::scheduler_cases;

fn fixed_time() -> Moment {
    Moment::from_epoch_seconds(1_700_000_000, 0).expect("a moment")
}

/// Parses the text of `crm_simulate --show-scores`. Each key is a resource id and a node name.
fn parse_printed_scores(plan: &Plan<'_>) -> BTreeMap<(String, String), i32> {
    let mut scores = BTreeMap::new();
    for line in plan.format_scores().lines() {
        let Some((head, score)) = line.rsplit_once(": ") else { continue };
        let Some((head, node)) = head.split_once(" allocation score on ") else { continue };
        let Some((_, resource)) = head.split_once(": ") else { continue };
        let score = values::parse_score(score).expect("a score is a number");
        scores.insert((resource.to_owned(), node.to_owned()), score);
    }
    scores
}

/// Each score must equal both the sum of its contributions and the value that `crm_simulate
/// --show-scores` prints.
fn assert_scores_consistent(plan: &Plan<'_>, name: &str) {
    let printed = parse_printed_scores(plan);
    let mut occurrences: BTreeMap<&str, u32> = BTreeMap::new();
    for resource in plan.resource_ids() {
        *occurrences.entry(resource).or_default() += 1;
    }
    // Skip ambiguous ids: an orphan can have the same id as a configured resource.
    for (resource, _) in occurrences.into_iter().filter(|(_, occurrences)| *occurrences == 1) {
        let explained = plan.explain(resource).expect("it is a resource of the plan");
        for node in &explained.nodes {
            let context = format!("{name}: {resource} on {}: {:?}", node.node, node.contributions);
            assert_eq!(node.sum_contributions(), Some(node.score), "{context}");
            if let Some(printed_score) = printed.get(&(resource.to_owned(), node.node.clone())) {
                assert_eq!(*printed_score, node.score, "{context}");
            }
            if node.outcome == NodeOutcome::Chosen {
                assert_eq!(
                    explained.assigned_node.as_deref(),
                    Some(node.node.as_str()),
                    "{context}"
                );
            }
        }
    }
}

#[test]
fn contributions_sum_to_score_in_all_regression_cases() {
    let files = scheduler_cases::input_cib_paths();
    if files.is_empty() {
        return;
    }
    let mut count = 0;
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a case is readable");
        let mut doc = Document::parse(text).expect("a case is XML");
        if let Ok(plan) = schedule(&mut doc, fixed_time()) {
            assert_scores_consistent(&plan, &file.display().to_string());
            count += 1;
        }
    }
    assert!(count > 400, "only {count} cases could be planned");
}

fn two_node_cib(resources: &str, constraints: &str, history: [&str; 2], tickets: &str) -> Document {
    let state = |n: usize, history: &str| {
        format!(
            r#"<node_state id="{n}" uname="n{n}" in_ccm="true" crmd="online" join="member"
expected="member">
<lrm id="{n}"><lrm_resources>{history}</lrm_resources></lrm></node_state>"#
        )
    };
    let (one, two) = (state(1, history[0]), state(2, history[1]));
    Document::parse(format!(
        r#"<cib have-quorum="1" validate-with="pacemaker-3.9"><configuration><crm_config>
<cluster_property_set id="o">
<nvpair id="o-f" name="stonith-enabled" value="false"/></cluster_property_set></crm_config>
<nodes><node id="1" uname="n1"/><node id="2" uname="n2"/></nodes><resources>{resources}</resources>
<constraints>{constraints}</constraints>
<rsc_defaults><meta_attributes id="d"><nvpair id="d-s" name="resource-stickiness"
value="7"/></meta_attributes></rsc_defaults>
</configuration><status>{one}{two}<tickets>{tickets}</tickets></status></cib>"#
    ))
    .expect("it is XML")
}

fn primitive_xml(id: &str) -> String {
    format!(r#"<primitive id="{id}" class="ocf" provider="pacemaker" type="Dummy"/>"#)
}

fn history_xml(id: &str, task: &str, rc: i32) -> String {
    format!(
        r#"<lrm_resource id="{id}" class="ocf" provider="pacemaker" type="Dummy">
<lrm_rsc_op id="{id}_{task}_0"
operation="{task}" interval="0" call-id="1" rc-code="{rc}" op-status="0"
transition-key="1:1:{rc}:x"/></lrm_resource>"#
    )
}

#[test]
fn explanation_shows_stickiness_outweighing_location() {
    let location = r#"<rsc_location id="there" rsc="a" node="n2" score="5"/>"#;
    let (up, down) = (history_xml("a", "start", 0), history_xml("a", "monitor", 7));
    let mut doc = two_node_cib(&primitive_xml("a"), location, [&up, &down], "");
    let explanation = schedule(&mut doc, fixed_time())
        .expect("it can be planned")
        .explain("a")
        .expect("it is there");
    assert_eq!(explanation.assigned_node.as_deref(), Some("n1"));
    assert_eq!(
        explanation.nodes[0].contributions[0].source,
        ScoreSource::Builtin(BuiltinScoreRule::Stickiness)
    );
    assert_eq!(
        explanation.nodes[1].contributions[0].source,
        ScoreSource::Location { id: "there".into() }
    );
    assert_eq!(explanation.nodes[1].outcome, NodeOutcome::Outranked("a lower score"));
}

#[test]
fn explanation_names_missing_ticket_and_causing_order() {
    let constraints = r#"<rsc_ticket id="needs" rsc="a" ticket="T" loss-policy="stop"/>
<rsc_order id="first" first="a" then="b"/>"#;
    let up = history_xml("a", "start", 0) + &history_xml("b", "start", 0);
    let down = history_xml("a", "monitor", 7) + &history_xml("b", "monitor", 7);
    let resources = primitive_xml("a") + &primitive_xml("b");
    let mut doc = two_node_cib(&resources, constraints, [&up, &down], "");
    let plan = schedule(&mut doc, fixed_time()).expect("it can be planned");
    let a = plan.explain("a").expect("it is there");
    assert_eq!(a.assigned_node, None);
    let ticket = ScoreSource::Ticket { id: "needs".into(), ticket: "T".into(), standby: false };
    assert!(a.nodes.iter().all(|n| n.contributions.iter().any(|p| p.source == ticket)), "{a:#?}");
    let b = plan.explain("b").expect("it is there");
    let stop = b.actions.iter().find(|x| x.key == "b_stop_0").expect("it stops");
    assert_eq!(stop.constraint.as_deref(), Some("first"));
    assert!(stop.caused_by.as_deref().is_some_and(|by| by.starts_with("a_")), "{stop:?}");
}

#[test]
fn explanation_names_colocation_and_primary() {
    let constraints = r#"<rsc_colocation id="with" rsc="b" with-rsc="a" score="INFINITY"/>
<rsc_location id="l" rsc="a" node="n2" score="5"/>"#;
    let mut doc =
        two_node_cib(&(primitive_xml("a") + &primitive_xml("b")), constraints, ["", ""], "");
    let explanation = schedule(&mut doc, fixed_time())
        .expect("it can be planned")
        .explain("b")
        .expect("it is there");
    assert_eq!(explanation.assigned_node.as_deref(), Some("n2"));
    let with = ScoreSource::ColocationPrimary { id: "with".into(), resource: "a".into() };
    assert!(
        explanation.nodes[0].contributions.iter().any(|p| p.source == with && p.score == -INFINITY),
        "{explanation:#?}"
    );
    assert_eq!(explanation.nodes[0].outcome, NodeOutcome::Banned);
}

#[test]
fn explanation_gives_reason_for_promotion_decision() {
    let clone = |constraints: &str| {
        let resources = format!(
            r#"<clone id="c"><meta_attributes id="c-m">
<nvpair id="c-p" name="promotable" value="true"/></meta_attributes>{}</clone>"#,
            primitive_xml("a")
        );
        two_node_cib(
            &resources,
            constraints,
            ["", ""],
            r#"<ticket_state id="S" granted="true" standby="true"/>"#,
        )
    };
    let reasons = |mut doc: Document| {
        let plan = schedule(&mut doc, fixed_time()).expect("it can be planned");
        let all: Vec<_> = plan.primitive_ids("c").iter().filter_map(|p| plan.explain(p)).collect();
        all.iter().filter_map(|e| e.promotion.map(|(_, reasons)| reasons)).collect::<Vec<_>>()
    };
    assert_eq!(reasons(clone("")), ["not promoted: its promotion score is below zero"; 2]);
    let location = r##"<rsc_location id="l" rsc="c"><rule id="r" role="Promoted" score="100">
<expression id="e" attribute="#uname" operation="eq" value="n1"/></rule></rsc_location>"##;
    assert_eq!(
        reasons(clone(location)),
        ["it is promoted", "not promoted: higher-ranked instances already fill promoted-max"]
    );
    let ticket =
        format!(r#"{location}<rsc_ticket id="t" rsc="c" rsc-role="Promoted" ticket="S"/>"#);
    assert!(
        reasons(clone(&ticket)).contains(&"not promoted: its ticket is not granted, or on standby")
    );
}
