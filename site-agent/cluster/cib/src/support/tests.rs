use std::process::Command;

use tierce_tests::skip::has_programs;

use super::*;
use crate::nvpair_lint::META_ATTRIBUTE_TYPES;
use crate::schema::element_and_attribute_names;
use crate::views::options::KNOWN_OPTIONS;

fn assert_classified(scope: Scope, names: impl IntoIterator<Item = impl AsRef<str>>) {
    let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    let missing: Vec<_> = names.iter().filter(|name| find_row(scope, name).is_none()).collect();
    assert!(!names.is_empty() && missing.is_empty(), "add to table.rs: {scope:?} {missing:?}");
}

#[test]
fn each_schema_element_and_attribute_is_classified() {
    let names = element_and_attribute_names();
    assert_classified(Scope::Schema, &names);
    let (_, rows) = table::TABLE[0];
    for name in rows.iter().flat_map(Row::full_names) {
        assert!(names.contains(name.split('=').next().unwrap()), "the schema has no {name}");
    }
}

#[test]
fn each_known_option_and_meta_attribute_is_classified() {
    let options = KNOWN_OPTIONS.iter().flat_map(|option| [Some(option.name), option.old_name]);
    assert_classified(Scope::ClusterOption, options.flatten());
    assert_classified(Scope::ResourceMeta, META_ATTRIBUTE_TYPES.iter().map(|(name, _)| name));
    let schema = element_and_attribute_names();
    let settings = schema.iter().filter_map(|name| name.strip_prefix("op@"));
    let settings = settings.filter(|name| !["id", "name", "description"].contains(name));
    assert_classified(Scope::OperationMeta, settings);
}

#[test]
fn each_option_of_the_installed_pacemaker_is_classified() {
    for daemon in ["schedulerd", "controld", "based"] {
        let program = format!("/usr/lib/pacemaker/pacemaker-{daemon}");
        if !has_programs(&[&program]) {
            return;
        }
        let metadata = Command::new(program).arg("metadata").output().unwrap().stdout;
        let metadata = String::from_utf8(metadata).unwrap();
        let parameters = metadata.split("<parameter name=\"").skip(1);
        assert_classified(Scope::ClusterOption, parameters.filter_map(|p| p.split('"').next()));
    }
}

#[test]
fn no_name_is_classified_twice() {
    for (scope, rows) in table::TABLE {
        let mut names = BTreeSet::new();
        for name in rows.iter().flat_map(Row::full_names) {
            assert!(names.insert(name.clone()), "{scope:?} {name}");
        }
    }
}

fn parse_configuration(content: &str) -> Document {
    Document::parse(format!("<cib><configuration>{content}</configuration></cib>")).unwrap()
}

fn with_pair(owner: &str, set: &str, name: &str, value: &str) -> String {
    let tag = owner.split(' ').next().unwrap();
    format!("<{owner}><{set} id='s'><nvpair id='p' name='{name}' value='{value}'/></{set}></{tag}>")
}

#[test]
fn each_kind_of_use_is_found_once() {
    use Support::{NoEffect, Refused};
    let option = |name, value| with_pair("crm_config", "cluster_property_set", name, value);
    let meta = |owner, name, value| with_pair(owner, "meta_attributes", name, value);
    let rule = "<instance_attributes><rule/></instance_attributes>";
    let remote = "class='ocf' provider='pacemaker' type='remote'";
    let shared_pair = with_pair("node", "instance_attributes", "remote-node", "vm")
        + "<primitive><meta_attributes><nvpair id-ref='p'/></meta_attributes></primitive>";
    for (content, expected) in [
        (format!("<primitive {remote}/>"), Some(Refused)),
        (format!("<template id='t' {remote}/><primitive template='t'/>"), Some(Refused)),
        ("<primitive class='systemd' type='dlm.service'/>".into(), Some(Refused)),
        ("<primitive class='nagios' type='check_tcp'/>".into(), Some(Refused)),
        ("<bundle id='b'><podman image='i'/></bundle>".into(), Some(Refused)),
        (meta("primitive", "remote-node", "vm"), Some(Refused)),
        (shared_pair, Some(Refused)),
        (meta("primitive", "remote-node", "#default"), None),
        (meta("primitive", "my-own", "1"), None),
        ("<acls/>".into(), None),
        ("<acls><acl_role id='r'><acl_permission/></acl_role></acls>".into(), Some(Refused)),
        (option("enable-acl", "yes"), Some(Refused)),
        (option("enable-acl", "no"), None),
        (option("no-quorum-policy", "Suicide"), Some(Refused)),
        (option("no-quorum-policy", "freeze"), None),
        (option("stonith-watchdog-timeout", "-1"), Some(Refused)),
        (option("stonith-watchdog-timeout", "0s"), None),
        (option("dc-deadtime", "5s"), Some(NoEffect)),
        (option("dc-version", "2.1.5"), None),
        ("<op interval='10s' start-delay='5s'/>".into(), None),
        ("<op interval='0' start-delay='0s'/>".into(), None),
        ("<op interval='0' start-delay='5s'/>".into(), Some(Refused)),
        (meta("op_defaults", "start-delay", "5s"), Some(Refused)),
        (meta("op", "interval-origin", "02:00"), Some(Refused)),
        (format!("<primitive class='stonith'>{rule}</primitive>"), Some(Refused)),
        (format!("<primitive class='lsb'>{rule}</primitive>"), None),
        (format!("<alert><recipient>{rule}</recipient></alert>"), Some(Refused)),
        (meta("primitive class='stonith'", "target-role", "Stopped"), None),
    ] {
        let uses = find_unsupported(&parse_configuration(&content));
        let found: Vec<Support> = uses.iter().map(|found| found.support).collect();
        assert_eq!(found, Vec::from_iter(expected), "{content}");
    }
    let uses = find_unsupported(&Document::parse("<cib remote-tls-port='1234'/>").unwrap());
    assert!(uses[0].problem.to_string().contains("carry out remote-tls-port"), "{uses:?}");
}

#[test]
fn existing_use_may_be_kept_renamed_or_removed_but_not_multiplied() {
    let added = |new: &str| {
        let old = parse_configuration("<bundle id='a'/>");
        let uses = find_newly_unsupported(&old, &parse_configuration(new));
        uses.into_iter().map(|found| found.problem.element_label).collect::<Vec<_>>()
    };
    for new in ["", "<bundle id='a'/><group/>", "<bundle id='b'><network/></bundle>"] {
        assert_eq!(added(new), [""; 0], "{new}");
    }
    assert_eq!(added("<bundle id='a'/><bundle id='b'/>"), ["<bundle id=\"b\">"]);
}
