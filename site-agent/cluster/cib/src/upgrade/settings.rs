//! Renames, moves or drops the settings of schema 2 that schema 3 no longer accepts.

use super::references::{inline_references, restore_references};
use super::{
    UpgradedCib, configuration_section, dropped_setting_warning, has_rule, operations,
    remove_empty_sets,
};
use crate::schema::Problem;
use crate::xml::{Document, Element, NodeId};

/// The schema 3 equivalent of an obsolete `nvpair`.
#[derive(Clone, Copy)]
enum SettingReplacement {
    /// The setting has no equivalent. The text is a hint for the operator.
    Removed(&'static str),
    Renamed(&'static str),
    /// The new name and the new value.
    NameAndValue(&'static str, &'static str),
    /// The pair moves to `op_defaults` under this name.
    OperationDefault(&'static str),
    /// The pair moves to `rsc_defaults` under this name, with a new value if one is given.
    ResourceDefault(&'static str, Option<&'static str>),
}

#[derive(Clone, Copy)]
enum ValueFilter {
    Any,
    OneOf(&'static [&'static str]),
    /// Matches a value that starts with this prefix and has no comma. The translation strips the
    /// prefix, so `port:uuid` becomes `uuid`.
    SingleEntryWithPrefix(&'static str),
}

#[derive(Clone, Copy)]
struct UpgradeRule {
    old_name: &'static str,
    value_filter: ValueFilter,
    replacement: SettingReplacement,
}

impl UpgradeRule {
    const fn new(
        old_name: &'static str,
        filter: ValueFilter,
        replacement: SettingReplacement,
    ) -> Self {
        Self { old_name, value_filter: filter, replacement }
    }
}

const ONLY_MINUS_INFINITY: ValueFilter = ValueFilter::OneOf(&["-INFINITY"]);
const REMOVE_AND_SUGGEST_MIGRATION_THRESHOLD: SettingReplacement =
    SettingReplacement::Removed("set migration-threshold in rsc_defaults");
const REMOVE_AND_SUGGEST_ALERTS: SettingReplacement =
    SettingReplacement::Removed("write an <alert> instead");
const REPLACE_WITH_TARGET_ROLE_STOPPED: SettingReplacement =
    SettingReplacement::NameAndValue("target-role", "Stopped");

/// The first matching rule applies.
const CLUSTER_OPTION_RULES: &[UpgradeRule] = &[
    UpgradeRule::new(
        "cluster-infrastructure",
        ValueFilter::OneOf(&[
            "heartbeat",
            "openais",
            "classic openais",
            "classic openais (with plugin)",
            "cman",
        ]),
        SettingReplacement::Removed("no action needed: only corosync is supported"),
    ),
    UpgradeRule::new(
        "cluster_recheck_interval",
        ValueFilter::Any,
        SettingReplacement::Renamed("cluster-recheck-interval"),
    ),
    UpgradeRule::new("dc_deadtime", ValueFilter::Any, SettingReplacement::Renamed("dc-deadtime")),
    UpgradeRule::new(
        "default-action-timeout",
        ValueFilter::Any,
        SettingReplacement::OperationDefault("timeout"),
    ),
    UpgradeRule::new(
        "default_action_timeout",
        ValueFilter::Any,
        SettingReplacement::OperationDefault("timeout"),
    ),
    UpgradeRule::new(
        "default-migration-threshold",
        ValueFilter::Any,
        REMOVE_AND_SUGGEST_MIGRATION_THRESHOLD,
    ),
    UpgradeRule::new(
        "default_migration_threshold",
        ValueFilter::Any,
        REMOVE_AND_SUGGEST_MIGRATION_THRESHOLD,
    ),
    UpgradeRule::new(
        "default-resource-stickiness",
        ValueFilter::Any,
        SettingReplacement::ResourceDefault("resource-stickiness", None),
    ),
    UpgradeRule::new(
        "default_resource_stickiness",
        ValueFilter::Any,
        SettingReplacement::ResourceDefault("resource-stickiness", None),
    ),
    UpgradeRule::new(
        "default-resource-failure-stickiness",
        ONLY_MINUS_INFINITY,
        SettingReplacement::ResourceDefault("migration-threshold", Some("1")),
    ),
    UpgradeRule::new(
        "default-resource-failure-stickiness",
        ValueFilter::Any,
        REMOVE_AND_SUGGEST_MIGRATION_THRESHOLD,
    ),
    UpgradeRule::new(
        "default_resource_failure_stickiness",
        ONLY_MINUS_INFINITY,
        SettingReplacement::ResourceDefault("migration-threshold", Some("1")),
    ),
    UpgradeRule::new(
        "default_resource_failure_stickiness",
        ValueFilter::Any,
        REMOVE_AND_SUGGEST_MIGRATION_THRESHOLD,
    ),
    UpgradeRule::new(
        "election_timeout",
        ValueFilter::Any,
        SettingReplacement::Renamed("election-timeout"),
    ),
    UpgradeRule::new(
        "expected-quorum-votes",
        ValueFilter::Any,
        SettingReplacement::Removed("no action needed: membership counts the votes"),
    ),
    UpgradeRule::new(
        "is-managed-default",
        ValueFilter::Any,
        SettingReplacement::ResourceDefault("is-managed", None),
    ),
    UpgradeRule::new(
        "is_managed_default",
        ValueFilter::Any,
        SettingReplacement::ResourceDefault("is-managed", None),
    ),
    UpgradeRule::new(
        "no_quorum_policy",
        ValueFilter::Any,
        SettingReplacement::Renamed("no-quorum-policy"),
    ),
    UpgradeRule::new("notification-agent", ValueFilter::Any, REMOVE_AND_SUGGEST_ALERTS),
    UpgradeRule::new("notification-recipient", ValueFilter::Any, REMOVE_AND_SUGGEST_ALERTS),
    UpgradeRule::new(
        "remove_after_stop",
        ValueFilter::Any,
        SettingReplacement::Renamed("remove-after-stop"),
    ),
    UpgradeRule::new(
        "shutdown_escalation",
        ValueFilter::Any,
        SettingReplacement::Renamed("shutdown-escalation"),
    ),
    UpgradeRule::new(
        "startup_fencing",
        ValueFilter::Any,
        SettingReplacement::Renamed("startup-fencing"),
    ),
    UpgradeRule::new(
        "stonith_action",
        ValueFilter::Any,
        SettingReplacement::Renamed("stonith-action"),
    ),
    UpgradeRule::new(
        "stonith_enabled",
        ValueFilter::Any,
        SettingReplacement::Renamed("stonith-enabled"),
    ),
    UpgradeRule::new(
        "stop_orphan_actions",
        ValueFilter::Any,
        SettingReplacement::Renamed("stop-orphan-actions"),
    ),
    UpgradeRule::new(
        "stop_orphan_resources",
        ValueFilter::Any,
        SettingReplacement::Renamed("stop-orphan-resources"),
    ),
    UpgradeRule::new(
        "symmetric_cluster",
        ValueFilter::Any,
        SettingReplacement::Renamed("symmetric-cluster"),
    ),
    UpgradeRule::new(
        "transition_idle_timeout",
        ValueFilter::Any,
        SettingReplacement::Renamed("cluster-delay"),
    ),
];

const FENCE_PARAMETER_RULES: &[UpgradeRule] = &[
    UpgradeRule::new(
        "pcmk_arg_map",
        ValueFilter::SingleEntryWithPrefix("port:"),
        SettingReplacement::Renamed("pcmk_host_argument"),
    ),
    UpgradeRule::new(
        "pcmk_arg_map",
        ValueFilter::Any,
        SettingReplacement::Removed("set pcmk_host_argument"),
    ),
    UpgradeRule::new(
        "pcmk_list_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_list_action"),
    ),
    UpgradeRule::new(
        "pcmk_monitor_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_monitor_action"),
    ),
    UpgradeRule::new(
        "pcmk_off_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_off_action"),
    ),
    UpgradeRule::new(
        "pcmk_on_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_on_action"),
    ),
    UpgradeRule::new(
        "pcmk_reboot_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_reboot_action"),
    ),
    UpgradeRule::new(
        "pcmk_status_cmd",
        ValueFilter::Any,
        SettingReplacement::Renamed("pcmk_status_action"),
    ),
];

const META_ATTRIBUTE_RULES: &[UpgradeRule] = &[
    UpgradeRule::new("isolation", ValueFilter::Any, REPLACE_WITH_TARGET_ROLE_STOPPED),
    UpgradeRule::new("isolation-host", ValueFilter::Any, REPLACE_WITH_TARGET_ROLE_STOPPED),
    UpgradeRule::new("isolation-instance", ValueFilter::Any, REPLACE_WITH_TARGET_ROLE_STOPPED),
    UpgradeRule::new("isolation-wrapper", ValueFilter::Any, REPLACE_WITH_TARGET_ROLE_STOPPED),
    UpgradeRule::new(
        "resource-failure-stickiness",
        ONLY_MINUS_INFINITY,
        SettingReplacement::NameAndValue("migration-threshold", "1"),
    ),
    UpgradeRule::new(
        "resource-failure-stickiness",
        ValueFilter::Any,
        SettingReplacement::Removed("set migration-threshold"),
    ),
    UpgradeRule::new(
        "resource_failure_stickiness",
        ONLY_MINUS_INFINITY,
        SettingReplacement::NameAndValue("migration-threshold", "1"),
    ),
    UpgradeRule::new(
        "resource_failure_stickiness",
        ValueFilter::Any,
        SettingReplacement::Removed("set migration-threshold"),
    ),
];

fn find_upgrade_rule(rules: &[UpgradeRule], pair: Element<'_>) -> Option<UpgradeRule> {
    let value = pair.attr("value").unwrap_or_default();
    let matches_value = |filter: ValueFilter| match filter {
        ValueFilter::Any => true,
        ValueFilter::OneOf(values) => values.contains(&value),
        ValueFilter::SingleEntryWithPrefix(prefix) => {
            value.starts_with(prefix) && !value.contains(',')
        }
    };
    rules
        .iter()
        .find(|rule| pair.attr("name") == Some(rule.old_name) && matches_value(rule.value_filter))
        .copied()
}

pub(super) fn translate_settings(source: &Document) -> UpgradedCib {
    let (old, inlined) = inline_references(source);
    let mut translator = SettingsTranslator { doc: old.clone(), warnings: Vec::new() };
    if let Some(configuration) = configuration_section(&old) {
        translator.translate_cluster_options(configuration);
        for element in configuration.descendants() {
            match element.name() {
                "node" if element.attr("type") == Some("normal") => {
                    translator.doc.set_attr(element.node_id(), "type", "member");
                }
                // These attributes never had any effect.
                "rsc_colocation" => {
                    for name in ["score-attribute", "score-attribute-mangle"] {
                        translator.doc.remove_attr(element.node_id(), name);
                    }
                }
                "primitive" | "template" => translator.translate_resource(element),
                _ => {}
            }
        }
    }
    restore_references(&mut translator.doc, &inlined, &old);
    UpgradedCib { doc: translator.doc, warnings: translator.warnings }
}

struct SettingsTranslator {
    doc: Document,
    warnings: Vec<Problem>,
}

impl SettingsTranslator {
    /// Returns `false` if the pair was dropped, or must move to a defaults section.
    fn translate_pair(
        &mut self,
        pair: Element<'_>,
        UpgradeRule { value_filter: filter, replacement, .. }: UpgradeRule,
    ) -> bool {
        let node = pair.node_id();
        let (name, value) = match replacement {
            SettingReplacement::Removed(hint) => {
                self.drop_with_warning(pair, hint);
                return false;
            }
            SettingReplacement::Renamed(name) | SettingReplacement::OperationDefault(name) => {
                (name, None)
            }
            SettingReplacement::NameAndValue(name, value) => (name, Some(value)),
            SettingReplacement::ResourceDefault(name, value) => (name, value),
        };
        self.doc.set_attr(node, "name", name);
        let stripped = match filter {
            ValueFilter::SingleEntryWithPrefix(prefix) => {
                pair.attr("value").and_then(|value| value.strip_prefix(prefix))
            }
            _ => None,
        };
        if let Some(value) = value.or(stripped) {
            self.doc.set_attr(node, "value", value);
        }
        !matches!(
            replacement,
            SettingReplacement::OperationDefault(_) | SettingReplacement::ResourceDefault(..)
        )
    }

    fn drop_with_warning(&mut self, pair: Element<'_>, hint: &str) {
        let attr = |name| pair.attr(name).unwrap_or_default();
        let message = format!("{}={:?} is obsolete and is dropped", attr("name"), attr("value"));
        self.warnings.push(dropped_setting_warning(pair, message, hint));
        self.doc.remove(pair.node_id());
    }

    fn translate_cluster_options(&mut self, configuration: Element<'_>) {
        let (mut operations, mut resources) = (Vec::new(), Vec::new());
        let config = configuration.child("crm_config");
        let sets: Vec<Element<'_>> =
            config.into_iter().flat_map(|c| c.children_named("cluster_property_set")).collect();
        // Skip sets with a rule, because a moved pair would lose its condition. Validation reports
        // their obsolete pairs.
        for pair in sets.iter().filter(|set| !has_rule(**set)).flat_map(|set| set.children()) {
            let Some(rule) = find_upgrade_rule(CLUSTER_OPTION_RULES, pair) else { continue };
            if self.translate_pair(pair, rule) {
                continue;
            }
            match rule.replacement {
                SettingReplacement::OperationDefault(name) => operations.push((pair, name)),
                SettingReplacement::ResourceDefault(name, _) => resources.push((pair, name)),
                _ => {}
            }
        }
        self.move_to_defaults(configuration, "op_defaults", &operations);
        self.move_to_defaults(configuration, "rsc_defaults", &resources);
        remove_empty_sets(&mut self.doc, &sets.iter().map(|set| set.node_id()).collect::<Vec<_>>());
    }

    /// Moves `pairs` into `section`, which is `op_defaults` or `rsc_defaults`. If that section
    /// already sets a name, its value is kept and the old pair is removed.
    fn move_to_defaults(
        &mut self,
        configuration: Element<'_>,
        section: &str,
        pairs: &[(Element<'_>, &str)],
    ) {
        if pairs.is_empty() {
            return;
        }
        let existing_section = configuration.child(section);
        let sets: Vec<Element<'_>> = existing_section
            .into_iter()
            .flat_map(|section| section.children_named("meta_attributes"))
            .filter(|set| !has_rule(*set))
            .collect();
        let target_set = match (existing_section, sets.first()) {
            (_, Some(set)) => Some(set.node_id()),
            // If the section exists but has no unconditional set, drop the pairs, as Pacemaker
            // does.
            (Some(_), None) => None,
            (None, None) => {
                let section_node = self.doc.append_element(configuration.node_id(), section);
                let set = self.doc.append_element(section_node, "meta_attributes");
                self.doc.set_attr(set, "id", &format!("_2TO3_-{}", section.replace('_', "-")));
                Some(set)
            }
        };
        for (pair, name) in pairs {
            let mut known = sets.iter().flat_map(|set| set.children());
            let is_set = known.any(|other| other.attr("name") == Some(*name));
            match target_set {
                Some(target_set) if !is_set => self.doc.move_node(pair.node_id(), target_set, None),
                Some(_) => self.doc.remove(pair.node_id()),
                None => self.drop_with_warning(*pair, &format!("set {name} in {section}")),
            }
        }
    }

    fn translate_resource(&mut self, resource: Element<'_>) {
        let sets: Vec<Element<'_>> = resource
            .children()
            .filter(|set| matches!(set.name(), "instance_attributes" | "meta_attributes"))
            .collect();
        for set in &sets {
            let is_meta = set.name() == "meta_attributes";
            let mut is_first = true;
            for pair in set.children_named("nvpair") {
                let Some(rule) = find_upgrade_rule(
                    if is_meta { META_ATTRIBUTE_RULES } else { FENCE_PARAMETER_RULES },
                    pair,
                ) else {
                    is_first = false;
                    continue;
                };
                // As in Pacemaker, an obsolete meta-attribute is translated only if no pair before
                // it remains in its set, or if the set has a rule. Otherwise it is dropped.
                let drops = is_meta && !is_first && !has_rule(*set);
                match rule.replacement {
                    SettingReplacement::Removed(_) => {}
                    SettingReplacement::NameAndValue(name, value) if drops => {
                        self.drop_with_warning(pair, &format!("set {name}={value}"));
                    }
                    _ => is_first = false,
                }
                if !drops || matches!(rule.replacement, SettingReplacement::Removed(_)) {
                    self.translate_pair(pair, rule);
                }
            }
        }
        operations::translate_operations(&mut self.doc, resource);
        remove_empty_sets(&mut self.doc, &sets.iter().map(|set| set.node_id()).collect::<Vec<_>>());
    }
}

pub(super) fn node_ids(elements: &[Element<'_>]) -> Vec<NodeId> {
    elements.iter().map(|element| element.node_id()).collect()
}
