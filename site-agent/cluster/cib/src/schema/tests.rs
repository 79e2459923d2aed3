use super::*;

fn cib_xml(schema_name: &str, resources: &str, constraints: &str) -> String {
    format!(
        "<cib validate-with='{schema_name}' admin_epoch='0' epoch='1' num_updates='0'>
<configuration><crm_config/><nodes/>
<resources>
{resources}
</resources>
<constraints>
{constraints}
</constraints></configuration><status><anything goes='1'>here</anything></status></cib>"
    )
}

fn validation_messages(schema_name: &str, resources: &str, constraints: &str) -> Vec<String> {
    let doc = Document::parse(cib_xml(schema_name, resources, constraints)).unwrap();
    let schema = SchemaVersion::from_document(&doc).unwrap();
    schema.validate(&doc).iter().map(ToString::to_string).collect()
}

const DUMMY_PRIMITIVE: &str = "<primitive id='a' class='ocf' provider='pacemaker' type='Dummy'/>";

#[test]
fn every_schema_version_accepts_minimal_cib() {
    for minor in 0..=10 {
        assert!(
            validation_messages(&format!("pacemaker-3.{minor}"), DUMMY_PRIMITIVE, "").is_empty()
        );
    }
    assert!(validation_messages("pacemaker-4.0", DUMMY_PRIMITIVE, "").is_empty());
}

#[test]
fn all_errors_are_reported_with_line_and_hint() {
    let messages = validation_messages(
        "pacemaker-3.7",
        "<primitive id='a' clas='ocf' provider='pacemaker' type='Dummy'/>
<group id='g'/>
<clone id='c'><primitive id='a' class='lsb' type='x'/><primitive id='b' class='lsb' \
         type='x'/></clone>
<primitive id='7' class='ocf' provider='p' \
         type='t'><operation/><operations>text</operations></primitive>",
        "<rsc_location id='l' rsc='a' node='n'/>
<rsc_order id='o' first='a' then='b' kind='mandatory'/>",
    );
    for expected in [
        "line 4: <primitive id=\"a\">: unknown attribute clas (did you mean class?)",
        "line 4: <primitive id=\"a\">: attribute class is missing",
        "line 5: <group id=\"g\">: child <primitive> is missing",
        "line 6: <primitive id=\"b\">: one <primitive> too many in <clone id=\"c\">",
        "line 6: <primitive id=\"a\">: id \"a\" is taken by",
        "line 7: <primitive id=\"7\">: id=\"7\" is not allowed",
        "line 7: <operation>: <operation> is not allowed in <primitive id=\"7\"> (did you mean \
         operations?)",
        "line 7: <operations>: unexpected text content",
        "line 10: <rsc_location id=\"l\">: attribute score is missing",
        "line 11: <rsc_order id=\"o\">: kind=\"mandatory\" is not allowed (allowed: Optional, \
         Mandatory, Serialize)",
    ] {
        assert!(
            messages.iter().any(|problem| problem.starts_with(expected)),
            "{expected}\n{messages:#?}"
        );
    }
}

#[test]
fn features_are_accepted_only_by_their_schema_versions() {
    let bundle = "<bundle id='b'><podman image='i'/></bundle>";
    assert_eq!(validation_messages("pacemaker-3.1", bundle, "").len(), 2);
    assert!(validation_messages("pacemaker-3.2", bundle, "").is_empty());
    let master = "<master id='m'><primitive id='a' class='lsb' type='x'/></master>";
    assert!(validation_messages("pacemaker-3.10", master, "").is_empty());
    assert!(!validation_messages("pacemaker-4.0", master, "").is_empty());
    let role = "<rsc_ticket id='t' rsc='a' rsc-role='Promoted' ticket='T'/>";
    assert!(!validation_messages("pacemaker-3.6", DUMMY_PRIMITIVE, role).is_empty());
    assert!(validation_messages("pacemaker-3.7", DUMMY_PRIMITIVE, role).is_empty());
}

#[test]
fn order_score_is_accepted_in_every_version() {
    let resources =
        "<primitive id='a' class='lsb' type='x'/><primitive id='b' class='lsb' type='x'/>";
    let pair = "<rsc_order id='o' score='INFINITY' first='a' then='b'/>";
    let set = "<rsc_order id='o'><resource_set id='s' ordering='listed'><resource_ref \
               id='a'/><resource_ref id='b'/></resource_set></rsc_order>";
    for schema in ["pacemaker-3.0", "pacemaker-3.10", "pacemaker-4.0"] {
        assert_eq!(validation_messages(schema, resources, pair), [""; 0]);
        assert_eq!(validation_messages(schema, resources, set), [""; 0]);
    }
}

#[test]
fn schema_4_accepts_formerly_reserved_names() {
    let meta = "<primitive id='a' class='lsb' type='x'><meta_attributes id='m'><nvpair id='i' \
                name='isolation' value='x'/></meta_attributes></primitive>";
    assert!(!validation_messages("pacemaker-3.10", meta, "").is_empty());
    assert_eq!(validation_messages("pacemaker-4.0", meta, ""), [""; 0]);
    let days = "<rsc_location id='l' rsc='a'><rule id='r' score='1'><date_expression id='d' \
                operation='date_spec'><date_spec id='s' \
                yearsdays='1'/></date_expression></rule></rsc_location>";
    assert_eq!(validation_messages("pacemaker-4.0", DUMMY_PRIMITIVE, days), [""; 0]);
}

#[test]
fn unsupported_schema_declarations_are_refused() {
    let declared = |schema_name: &str| {
        let doc = Document::parse(cib_xml(schema_name, "", "")).unwrap();
        SchemaVersion::from_document(&doc).map_err(|error| error.to_string())
    };
    assert!(declared("pacemaker-2.10").unwrap_err().contains("tierce cib upgrade"));
    assert!(declared("pacemaker-5.0").unwrap_err().contains("pacemaker-4.0"));
    assert!(declared("none").unwrap_err().contains("turns the check off"));
    let doc = Document::parse("<cibb/>").unwrap();
    assert_eq!(SchemaVersion::from_document(&doc), Err(SchemaError::NotACib("cibb".to_owned())));
}
