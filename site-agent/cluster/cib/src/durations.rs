//! Finds durations that cannot be parsed.
//!
//! The scheduler replaces an invalid duration by the default, as Pacemaker does. So checking a CIB
//! file only warns of such a value, but a running site refuses a change that introduces one.

use std::collections::BTreeSet;

use crate::schema::{Problem, Severity};
use crate::values;
use crate::views::options::KNOWN_OPTIONS;
use crate::xml::{Document, Element};

const OPERATION_DURATION_ATTRS: &[&str] = &["interval", "timeout", "start-delay"];
const RESOURCE_DURATION_ATTRS: &[&str] = &["failure-timeout", "remote-connect-timeout"];
const CLUSTER_DURATION_OPTIONS: &[&str] = &[
    "cluster-delay",
    "cluster-recheck-interval",
    "dc-deadtime",
    "election-timeout",
    "fencing-timeout",
    "fencing-watchdog-timeout",
    "join-finalization-timeout",
    "join-integration-timeout",
    "node-pending-timeout",
    "priority-fencing-delay",
    "shutdown-escalation",
    "shutdown-lock-limit",
    "transition-delay",
];

/// Returns the invalid durations in the configuration of `new`, except those that `old` has with
/// the same element, name and value.
pub fn find_newly_invalid(old: &Document, new: &Document) -> Vec<Problem> {
    let mut problems = find_invalid_in_configuration(new);
    if !problems.is_empty() {
        let existing = find_invalid_in_configuration(old);
        let existing: BTreeSet<_> =
            existing.iter().map(|p| (&p.element_label, &p.message)).collect();
        problems.retain(|p| !existing.contains(&(&p.element_label, &p.message)));
    }
    problems
}

fn find_invalid_in_configuration(doc: &Document) -> Vec<Problem> {
    let configuration = doc.root().child("configuration");
    configuration
        .into_iter()
        .flat_map(Element::descendants)
        .flat_map(find_invalid_in_element)
        .collect()
}

/// Only `op`, `op_expression` and `nvpair` elements can have durations. Children are not searched,
/// and all problems are warnings.
pub(crate) fn find_invalid_in_element(element: Element<'_>) -> Vec<Problem> {
    let warn = |(name, text): (&str, &str)| {
        values::parse_duration_ms(text).is_none().then(|| {
            let message = format!("{name}={text:?} is not a valid duration");
            let problem = Problem::new(element, message, "for example 10s, 1min, 500ms or PT5M");
            Problem { severity: Severity::Warning, ..problem }
        })
    };
    match element.name() {
        "op" | "op_expression" => {
            let durations =
                element.attrs().filter(|(name, _)| OPERATION_DURATION_ATTRS.contains(name));
            durations.filter_map(warn).collect()
        }
        "nvpair" => as_duration_setting(element).and_then(warn).into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Returns the name and value of a pair, if that value must be a duration.
fn as_duration_setting(pair: Element<'_>) -> Option<(&str, &str)> {
    let name = pair.attr("name")?;
    let value = pair.attr("value").filter(|value| *value != "#default")?;
    let set = pair.parent()?;
    let owner = set.parent()?;
    let is_duration = match (set.name(), owner.name()) {
        ("cluster_property_set", _) => {
            let renamed = KNOWN_OPTIONS.iter().find(|known| known.old_name == Some(name));
            let name = renamed.map_or(name, |known| known.name);
            // A negative value asks Pacemaker to derive this timeout from SBD's.
            let is_derived = name == "fencing-watchdog-timeout"
                && value.strip_prefix('-').and_then(values::parse_duration_ms).is_some();
            CLUSTER_DURATION_OPTIONS.contains(&name) && !is_derived
        }
        ("meta_attributes", _) if value == "default" => false,
        ("meta_attributes", "op" | "op_defaults") => OPERATION_DURATION_ATTRS.contains(&name),
        ("meta_attributes", "alert" | "recipient") => name == "timeout",
        ("meta_attributes", _) => RESOURCE_DURATION_ATTRS.contains(&name),
        _ => name == "reconnect_interval" && owner.attr("type") == Some("remote"),
    };
    is_duration.then_some((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_duration_settings_are_checked() {
        for (owner, set, name, value, expected_count) in [
            ("op_defaults", "meta_attributes", "timeout", "soon", 1),
            ("op_defaults", "meta_attributes", "timeout", "#default", 0),
            ("op", "meta_attributes", "start-delay", "-5s", 1),
            ("alert", "meta_attributes", "timeout", "soon", 1),
            ("clone", "meta_attributes", "failure-timeout", "1d", 1),
            ("clone", "meta_attributes", "failure-timeout", "P1D", 0),
            ("primitive", "instance_attributes", "timeout", "soon", 0),
            ("crm_config", "cluster_property_set", "stonith-timeout", "6Os", 1),
            ("crm_config", "cluster_property_set", "stonith-watchdog-timeout", "-1", 0),
        ] {
            let doc = Document::parse(format!(
                "<cib><configuration><{owner}><{set}><nvpair name='{name}' value='{value}'/>
                 </{set}></{owner}></configuration></cib>"
            ));
            let problems = find_invalid_in_configuration(&doc.unwrap());
            assert_eq!(problems.len(), expected_count, "{owner}: {name}={value}");
        }
    }
}
