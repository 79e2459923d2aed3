//! Finds options and meta-attributes with an unknown name or an invalid value.
//!
//! The cluster ignores such a setting and usually applies the default, which can be the opposite of
//! what was meant. Whatever Pacemaker's `crm_verify` treats as an error is an error here too.

use crate::format;
use crate::schema::{Problem, Severity};
use crate::values;
use crate::views::options::{ClusterOptionSpec, KNOWN_OPTIONS};
use crate::xml::Element;

#[derive(Clone, Copy)]
pub(crate) enum ValueType {
    Boolean,
    /// A number, a score or a duration.
    Number,
    OneOf(&'static [&'static str]),
    Any,
}

const ALLOWED_VALUES_BY_OPTION: &[(&str, &[&str])] = &[
    ("fencing-action", &["reboot", "off", "poweroff"]),
    ("fencing-reaction", &["stop", "panic"]),
    ("no-quorum-policy", &["stop", "freeze", "ignore", "demote", "fence", "suicide"]),
    ("node-health-strategy", &["none", "migrate-on-red", "only-green", "progressive", "custom"]),
    ("placement-strategy", &["default", "utilization", "minimal", "balanced"]),
];

const TARGET_ROLES: &[&str] = &["Started", "Stopped", "Promoted", "Unpromoted", "Master", "Slave"];

pub(crate) const META_ATTRIBUTE_TYPES: &[(&str, ValueType)] = &[
    ("allow-migrate", ValueType::Boolean),
    ("allow-unhealthy-nodes", ValueType::Boolean),
    ("clone-max", ValueType::Number),
    ("clone-min", ValueType::Number),
    ("clone-node-max", ValueType::Number),
    ("container-attribute-target", ValueType::Any),
    ("critical", ValueType::Boolean),
    ("failure-timeout", ValueType::Number),
    ("globally-unique", ValueType::Boolean),
    ("interleave", ValueType::Boolean),
    ("is-managed", ValueType::Boolean),
    ("maintenance", ValueType::Boolean),
    ("master-max", ValueType::Number),
    ("master-node-max", ValueType::Number),
    ("migration-threshold", ValueType::Number),
    ("multiple-active", ValueType::OneOf(&["block", "stop_only", "stop_start", "stop_unexpected"])),
    ("notify", ValueType::Boolean),
    ("ordered", ValueType::Boolean),
    ("priority", ValueType::Number),
    ("promotable", ValueType::Boolean),
    ("promoted-max", ValueType::Number),
    ("promoted-node-max", ValueType::Number),
    ("provides", ValueType::Any),
    ("remote-addr", ValueType::Any),
    ("remote-allow-migrate", ValueType::Boolean),
    ("remote-connect-timeout", ValueType::Number),
    ("remote-node", ValueType::Any),
    ("remote-port", ValueType::Number),
    ("requires", ValueType::OneOf(&["nothing", "quorum", "fencing", "unfencing"])),
    ("resource-stickiness", ValueType::Number),
    ("target-role", ValueType::OneOf(TARGET_ROLES)),
];

/// An invalid value is an error for these meta-attributes, and only a warning for the others.
const MUST_BE_VALID_META_ATTRIBUTES: &[&str] = &["requires", "target-role"];

/// The elements whose `meta_attributes` configure resources.
const RESOURCE_META_PARENT_ELEMENTS: &[&str] =
    &["primitive", "template", "group", "clone", "master", "bundle", "rsc_defaults"];

impl ValueType {
    fn for_option(option: &ClusterOptionSpec) -> Self {
        if let Some((_, choices)) =
            ALLOWED_VALUES_BY_OPTION.iter().find(|(name, _)| *name == option.name)
        {
            return Self::OneOf(choices);
        }
        match option.default {
            Some("true" | "false") => Self::Boolean,
            Some(number) if !number.ends_with('%') => Self::Number,
            _ => Self::Any,
        }
    }

    fn allows(self, value: &str) -> bool {
        match self {
            Self::Boolean => values::parse_bool(value).is_some(),
            Self::Number => {
                values::parse_score(value).is_some() || values::parse_duration_ms(value).is_some()
            }
            Self::OneOf(choices) => choices.iter().any(|choice| choice.eq_ignore_ascii_case(value)),
            Self::Any => true,
        }
    }

    /// Suggests the closest valid value, or lists all valid values if none is close.
    fn correction_hint(self, value: &str) -> String {
        let choices = match self {
            Self::Boolean => &["true", "false"],
            Self::OneOf(choices) => choices,
            Self::Number | Self::Any => return "a number is needed".to_owned(),
        };
        format::did_you_mean(value, choices)
            .unwrap_or_else(|| format!("one of {}", format::join_with_commas(choices)))
    }
}

/// An unknown name is reported only if it resembles a known one, because custom names are allowed.
pub(crate) fn check_name_and_value(pair: Element<'_>) -> Option<Problem> {
    let name = pair.attr("name")?;
    let set = pair.parent()?;
    let (value_type, suggestion, severity) = match set.name() {
        "cluster_property_set" => {
            let names = |known: &ClusterOptionSpec| [Some(known.name), known.old_name];
            let known = KNOWN_OPTIONS.iter().find(|known| names(known).contains(&Some(name)));
            let suggestion =
                format::closest_match(name, KNOWN_OPTIONS.iter().flat_map(names).flatten());
            (known.map(ValueType::for_option), suggestion, Severity::Error)
        }
        "meta_attributes" if RESOURCE_META_PARENT_ELEMENTS.contains(&set.parent()?.name()) => {
            let known = META_ATTRIBUTE_TYPES.iter().find(|(known, _)| *known == name);
            let suggestion =
                format::closest_match(name, META_ATTRIBUTE_TYPES.iter().map(|(known, _)| *known));
            let strict = MUST_BE_VALID_META_ATTRIBUTES.contains(&name);
            let severity = if strict { Severity::Error } else { Severity::Warning };
            (known.map(|(_, value_type)| *value_type), suggestion, severity)
        }
        _ => return None,
    };
    let Some(value_type) = value_type else {
        let (message, hint) =
            (format!("unknown setting {name}"), format!("did you mean {}?", suggestion?));
        return Some(Problem { severity: Severity::Warning, ..Problem::new(pair, message, hint) });
    };
    let value = pair.attr("value").filter(|value| !value_type.allows(value))?;
    if set.name() == "meta_attributes" && matches!(value, "default" | "#default") {
        return None;
    }
    // In a resource's setting, an invalid boolean counts as false.
    let fallback = match value_type {
        ValueType::Boolean if set.name() == "meta_attributes" => "false",
        _ => "the default",
    };
    let message = format!("{name}={value:?} is invalid: {fallback} is used instead");
    Some(Problem { severity, ..Problem::new(pair, message, value_type.correction_hint(value)) })
}

/// Reports each recurring operation that repeats the name and interval of an earlier one.
pub(crate) fn find_duplicate_operations(operations: Element<'_>) -> Vec<Problem> {
    let mut seen: Vec<(&str, u64, Element<'_>)> = Vec::new();
    let mut problems = Vec::new();
    for op in operations.children_named("op") {
        let interval = op.attr("interval").and_then(values::parse_duration_ms).unwrap_or(0);
        let Some(name) = op.attr("name").filter(|_| interval > 0) else { continue };
        let Some((.., first)) = seen.iter().find(|(n, i, _)| (*n, *i) == (name, interval)) else {
            seen.push((name, interval, op));
            continue;
        };
        let message = format!("{} has the same name and interval", format::element_label(*first));
        problems.push(Problem::new(op, message, "give each its own interval, such as 10s and 11s"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::Document;

    fn lint_messages(xml: &str) -> Vec<String> {
        let doc = Document::parse(format!("<cib><configuration>{xml}</configuration></cib>"));
        crate::lint::find_invalid_values(&doc.unwrap()).iter().map(ToString::to_string).collect()
    }

    fn lint_option(name: &str, value: &str) -> Vec<String> {
        lint_messages(&format!(
            "<cluster_property_set><nvpair name='{name}' value='{value}'/></cluster_property_set>"
        ))
    }

    fn lint_meta_attribute(name: &str, value: &str) -> Vec<String> {
        lint_messages(&format!(
            "<clone><meta_attributes><nvpair name='{name}' \
             value='{value}'/></meta_attributes></clone>"
        ))
    }

    #[test]
    fn invalid_value_is_reported_with_suggestion() {
        for (messages, expected) in [
            (lint_option("stonith-enabled", "flase"), "did you mean false?"),
            (lint_option("no-quorum-policy", "freze"), "did you mean freeze?"),
            (lint_option("batch-limit", "many"), "a number is needed"),
            (lint_option("placement-strategy", "x"), "one of default, utilization"),
            (lint_meta_attribute("target-role", "Sterted"), "did you mean Started?"),
        ] {
            assert!(
                messages.len() == 1 && messages[0].contains(expected),
                "{expected}: {messages:?}"
            );
            assert!(!messages[0].contains("warning"), "{messages:?}");
        }
        for (messages, expected) in [
            (lint_meta_attribute("target-rol", "Stopped"), "did you mean target-role?"),
            (lint_meta_attribute("is-managed", "flase"), "did you mean false?"),
            (lint_meta_attribute("migration-threshold", "few"), "a number is needed"),
        ] {
            assert!(
                messages.len() == 1 && messages[0].contains(expected),
                "{expected}: {messages:?}"
            );
            assert!(messages[0].contains("warning"), "{messages:?}");
        }
    }

    #[test]
    fn defaults_valid_values_and_custom_names_are_accepted() {
        for known in KNOWN_OPTIONS {
            let default = known.default.unwrap_or_default();
            assert_eq!(lint_option(known.name, default), Vec::<String>::new());
        }
        for (name, value) in [("target-role", "stopped"), ("resource-stickiness", "INFINITY")] {
            assert_eq!(lint_meta_attribute(name, value), Vec::<String>::new());
        }
        assert_eq!(lint_meta_attribute("my-own", "x"), Vec::<String>::new());
    }

    #[test]
    fn monitors_with_same_interval_are_reported() {
        let lint_monitors = |first: &str, second: &str| {
            lint_messages(&format!(
                "<operations><op id='a' name='monitor' interval='{first}'/>
                 <op id='b' name='monitor' interval='{second}' role='Promoted'/></operations>"
            ))
        };
        let messages = lint_monitors("60s", "1min");
        assert!(
            messages.len() == 1 && messages[0].contains("<op id=\"a\"> has the same"),
            "{messages:?}"
        );
        assert_eq!(lint_monitors("10s", "11s").len() + lint_monitors("0", "0s").len(), 0);
    }
}
