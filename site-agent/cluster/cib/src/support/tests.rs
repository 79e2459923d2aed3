use std::fmt::Write as _;
use std::process::Command;

use tierce_tests::skip::has_programs;

use super::*;
use crate::nvpair_lint::META_ATTRIBUTE_TYPES;
use crate::schema::element_and_attribute_names;
use crate::views::options::KNOWN_OPTIONS;

const PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/cib-support.md");
const PAGE_PREFACE: &str = "\
# What Tierce's own nodes carry out

This page lists each part of a CIB, and says what [a site of Tierce's own nodes](site.md) does with
it. It is generated from `site-agent/cluster/cib/src/support/table.rs`.

| carried out | meaning |
|---|---|
| yes | The nodes do what Pacemaker's documentation says. |
| nothing to do | It describes something, and asks for nothing. |
| no effect | The site accepts it. A push says that it changes nothing. |
| refused | The site refuses a change that adds it, even with `--force`. |

If you need something that is refused, keep Pacemaker and
[run Tierce beside it](site.md#with-a-pacemaker-that-is-there-already). This page does not limit
such a site. `tierce cib verify` and `tierce config import cib` name these parts of a file.

A site that already has a refused part keeps running. You can still edit that part, remove it, and
change everything else. Options and meta-attributes with names of your own are stored, and rules can
read them. [Fencing](fencing.md) has the parameters of fence devices.

`op @name` is an attribute of an element. `a//b` means `b` anywhere inside `a`.
";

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

fn render_page() -> String {
    let mut page = PAGE_PREFACE.to_owned();
    for (scope, rows) in table::TABLE {
        let heading = match scope {
            Scope::Schema => "Elements and their attributes",
            Scope::ClusterOption => "Cluster options",
            Scope::ResourceMeta => "Meta-attributes of resources",
            Scope::OperationMeta => "Meta-attributes of operations",
            Scope::AlertMeta => "Meta-attributes of alerts",
            Scope::Agent => "Resource agents that depend on the cluster",
            Scope::Combination => "Combinations",
        };
        let _ = write!(page, "\n## {heading}\n\n| what | carried out | remark |\n|---|---|---|\n");
        for row in rows {
            let names = row.names.split_whitespace().collect::<Vec<_>>().join("`, `");
            let names = names.replace("`, `@", "@").replace('@', " @");
            let support = match row.support {
                Support::Applied => "yes",
                Support::Informational => "nothing to do",
                Support::NoEffect => "no effect",
                Support::Refused => "**refused**",
            };
            let exception = match row.inactive_value {
                InactiveValue::None => "",
                InactiveValue::False => ", unless false",
                InactiveValue::True => ", unless true",
                InactiveValue::Zero => ", unless 0",
            };
            let _ = writeln!(page, "| `{names}` | {support}{exception} | {} |", row.remark);
        }
    }
    page
}

#[test]
fn page_matches_the_table() {
    if std::env::var_os("TIERCE_WRITE").is_some() {
        return std::fs::write(PAGE_PATH, render_page()).unwrap();
    }
    let hint = "the page is out of date; run: TIERCE_WRITE=1 cargo test -p tierce-cib support";
    assert!(std::fs::read_to_string(PAGE_PATH).unwrap() == render_page(), "{hint}");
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
        (meta("primitive class='stonith'", "target-role", "Stopped"), Some(NoEffect)),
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
