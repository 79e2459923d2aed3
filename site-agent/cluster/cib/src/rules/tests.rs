use super::*;
use crate::xml::Document;

fn conditions_hold(conditions: &str, context: &RuleContext<'_>) -> bool {
    let doc = Document::parse(format!("<rule id='r'>{conditions}</rule>")).unwrap();
    context.evaluate_rule(doc.root(), &IdIndex::new(&doc))
}

fn context_at<'s>(now: &str) -> RuleContext<'s> {
    let zero = Moment::from_epoch_seconds(0, 0).unwrap();
    RuleContext { now: Moment::parse(now, zero), ..RuleContext::default() }
}

fn date_expression_holds(attributes: &str, children: &str) -> bool {
    let text = format!("<date_expression id='d' {attributes}>{children}</date_expression>");
    conditions_hold(&text, &context_at("2005-01-20 12:30:00Z"))
}

#[test]
fn in_range_is_inclusive_and_gt_lt_are_exclusive() {
    let now = "2005-01-20 12:30:00Z";
    assert!(!date_expression_holds(&format!("operation='gt' start='{now}'"), ""));
    assert!(date_expression_holds("operation='gt' start='2005-01-20 12:29:59Z'", ""));
    assert!(!date_expression_holds(&format!("operation='lt' end='{now}'"), ""));
    assert!(date_expression_holds("operation='lt' end='2005-01-20 12:30:01Z'", ""));
    assert!(date_expression_holds(&format!("operation='in_range' start='{now}' end='{now}'"), ""));
    assert!(date_expression_holds(&format!("start='{now}'"), ""), "in_range is the default");
    assert!(!date_expression_holds("operation='in_range' start='2005-02-01' end='2005-01-01'", ""));
    assert!(!date_expression_holds("operation='in_range'", ""));
}

#[test]
fn malformed_condition_is_false() {
    for attributes in [
        "operation='gt' start='foo'",
        "operation='gt' end='2000-001'",
        "operation='in_range' start='foo' end='2006-001'",
        "operation='never' start='2000-001'",
    ] {
        assert!(!date_expression_holds(attributes, ""), "{attributes}");
    }
    assert!(!date_expression_holds("operation='date_spec'", "<date_spec hours='x'/>"));
    assert!(!date_expression_holds("operation='date_spec'", "<date_spec hours='-'/>"));
    assert!(!conditions_hold("<moon_expression/>", &context_at("2005-001")));
}

#[test]
fn explicit_end_overrides_duration() {
    assert!(date_expression_holds("start='2004-12-20 12:30:00Z'", "<duration months='1'/>"));
    assert!(!date_expression_holds("start='2004-12-20 12:29:59Z'", "<duration months='1'/>"));
    assert!(!date_expression_holds("start='2004-12-20' end='2004-12-25'", "<duration years='1'/>"));
    assert!(!date_expression_holds("start='2004-12-20'", "<duration minutes='x'/>"));
}

#[test]
fn date_spec_requires_all_fields_to_match() {
    let spec = |attributes: &str| {
        date_expression_holds(
            "operation='date_spec' start='2030-001'",
            &format!("<date_spec {attributes}/>"),
        )
    };
    for matching in [
        "",
        "hours='12'",
        "hours='11-12'",
        "hours='12-'",
        "hours='-12'",
        "weekdays='1-5'",
        "yeardays='20'",
        "weeks='3' weekyears='2005'",
        "months='1' monthdays='20'",
        "seconds='0'",
    ] {
        assert!(spec(matching), "{matching}");
    }
    for mismatching in
        ["hours='13'", "hours='13-'", "hours='-11'", "hours='17-9'", "hours='12' months='2'"]
    {
        assert!(!spec(mismatching), "{mismatching}");
    }
}

#[test]
fn date_expression_records_next_change() {
    let cases = [
        ("operation='gt' start='2005-01-20 12:30:00Z'", Some(1)),
        ("operation='lt' end='2005-01-20 13:00:00Z'", Some(1800)),
        ("start='2005-01-20 12:31:00Z'", Some(60)),
        ("start='2005-01-20 12:00:00Z' end='2005-01-20 12:31:00Z'", Some(61)),
        ("operation='gt' start='2005-01-20 12:00:00Z'", None),
    ];
    for (attributes, expected) in cases {
        let next = Cell::new(None);
        let context = RuleContext {
            next_result_change_at: Some(&next),
            ..context_at("2005-01-20 12:30:00Z")
        };
        conditions_hold(&format!("<date_expression id='d' {attributes}/>"), &context);
        let base = context.now.unwrap().epoch_seconds();
        assert_eq!(next.get().map(|change_at| change_at - base), expected, "{attributes}");
    }
}

fn attribute_expression_holds(value: Option<&'static str>, expression: &str) -> bool {
    let node = |name: &str| value.filter(|_| name == "a");
    let meta = |name: &str| (name == "m").then_some("5");
    let context = RuleContext {
        node_attributes: Some(&node),
        meta_attributes: Some(&meta),
        ..RuleContext::default()
    };
    conditions_hold(&format!("<expression id='e' attribute='a' {expression}/>"), &context)
}

#[test]
fn values_are_compared_by_type() {
    for (value, expression) in [
        ("abc", "operation='eq' value='ABC'"),
        ("9", "operation='lt' value='10'"),
        ("10", "operation='lt' type='string' value='9'"),
        ("1.5", "operation='gt' value='1.25'"),
        ("1.5", "operation='gt' value='1'"),
        ("1.5", "operation='eq' type='integer' value='1.25'"),
        ("10x", "operation='eq' type='integer' value='10'"),
        ("1e1", "operation='eq' type='number' value='10'"),
        ("foo", "operation='gt' type='integer' value='10'"),
        ("1.10", "operation='gt' type='version' value='1.9'"),
        ("1.2", "operation='eq' type='version' value='1.2.0'"),
        ("1.2-1", "operation='lt' type='version' value='1.2'"),
        ("5", "operation='eq' value='m' value-source='meta'"),
        ("5", "operation='ne' value='q' value-source='meta'"),
        ("x", "operation='defined'"),
    ] {
        assert!(attribute_expression_holds(Some(value), expression), "{value} {expression}");
    }
    assert!(!attribute_expression_holds(Some("5"), "operation='eq'"));
    assert!(!attribute_expression_holds(Some("5"), "value='5'"), "an operation is needed");
}

#[test]
fn missing_attribute_matches_only_ne_and_not_defined() {
    for (expected, operation) in
        [(true, "ne"), (true, "not_defined"), (false, "eq"), (false, "lt"), (false, "gte")]
    {
        let expression = format!("operation='{operation}' value='1'");
        assert_eq!(attribute_expression_holds(None, &expression), expected, "{operation}");
    }
    let no_node = "<expression id='e' attribute='a' operation='ne' value='1'/>";
    assert!(!conditions_hold(no_node, &RuleContext::default()), "without a node, even ne is false");
}

#[test]
fn op_and_rsc_expressions_match_context() {
    let agent = RuleAgent { class: "ocf", provider: Some("heartbeat"), agent_type: "IPaddr2" };
    let operation = RuleOperation { name: "monitor", interval_ms: 10_000 };
    let context =
        RuleContext { agent: Some(agent), operation: Some(operation), ..RuleContext::default() };
    for (expected, text) in [
        (true, "<op_expression name='monitor'/>"),
        (true, "<op_expression name='monitor' interval='10s'/>"),
        (false, "<op_expression name='monitor' interval='11s'/>"),
        (false, "<op_expression interval='10s'/>"),
        (true, "<rsc_expression class='ocf' type='IPaddr2'/>"),
        (false, "<rsc_expression class='lsb'/>"),
        (true, "<rule boolean-op='or'><op_expression name='x'/><rsc_expression/></rule>"),
        (false, "<rule><op_expression name='x'/><rsc_expression/></rule>"),
    ] {
        assert_eq!(conditions_hold(text, &context), expected, "{text}");
    }
}

#[test]
fn pattern_captures_expand_in_attribute_names() {
    let node = |name: &str| (name == "place-7").then_some("1");
    let captures = ["web-7", "7"];
    let context = RuleContext {
        node_attributes: Some(&node),
        pattern_captures: &captures,
        ..RuleContext::default()
    };
    let text = "<expression id='e' attribute='place-%1' operation='defined'/>";
    assert!(conditions_hold(text, &context));
    assert_eq!(context.expand_captures("%0/%2%x"), "web-7/%x");
}

#[test]
fn circular_reference_is_false() {
    let context = RuleContext::default();
    assert!(!conditions_hold("<rule id='a'><rule id-ref='a'/></rule>", &context));
    assert!(conditions_hold("<rule id='a'/><rule id-ref='a'/><rule id-ref='a'/>", &context));
}
