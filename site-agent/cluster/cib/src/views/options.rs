//! Cluster options: known names, their older names, defaults.
//!
//! Pacemaker 3.0.2 renamed stonith-* to fencing-*. Both names are accepted, and the newer one takes
//! precedence.

use crate::ids::IdIndex;
use crate::nvset::NvPairs;
use crate::rules::RuleContext;
use crate::xml::Document;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterOptionSpec {
    pub name: &'static str,
    /// A deprecated alias. The fencing-* options were renamed in Pacemaker 3.0.2.
    pub old_name: Option<&'static str>,
    /// The value that applies if the option is not set. `None` means that there is no fixed
    /// default.
    pub default: Option<&'static str>,
}

const fn define_option(name: &'static str, default: &'static str) -> ClusterOptionSpec {
    ClusterOptionSpec { name, old_name: None, default: Some(default) }
}

const fn define_renamed_option(
    name: &'static str,
    old: &'static str,
    default: &'static str,
) -> ClusterOptionSpec {
    ClusterOptionSpec { name, old_name: Some(old), default: Some(default) }
}

/// Sorted by name.
pub const KNOWN_OPTIONS: &[ClusterOptionSpec] = &[
    define_option("batch-limit", "0"),
    define_option("cancel-removed-actions", "true"),
    define_option("cluster-delay", "60s"),
    define_option("cluster-ipc-limit", "500"),
    define_option("cluster-recheck-interval", "15min"),
    define_option("concurrent-fencing", "true"),
    define_option("dc-deadtime", "20s"),
    define_option("election-timeout", "2min"),
    define_option("enable-acl", "false"),
    define_option("enable-startup-probes", "true"),
    define_option("fence-remote-without-quorum", "false"),
    define_renamed_option("fencing-action", "stonith-action", "reboot"),
    define_renamed_option("fencing-enabled", "stonith-enabled", "true"),
    define_renamed_option("fencing-max-attempts", "stonith-max-attempts", "10"),
    define_renamed_option("fencing-reaction", "fence-reaction", "stop"),
    define_renamed_option("fencing-timeout", "stonith-timeout", "60s"),
    define_renamed_option("fencing-watchdog-timeout", "stonith-watchdog-timeout", "0"),
    define_option("have-watchdog", "false"),
    define_renamed_option("join-finalization-timeout", "crmd-finalization-timeout", "30min"),
    define_renamed_option("join-integration-timeout", "crmd-integration-timeout", "3min"),
    define_option("load-threshold", "80%"),
    define_option("maintenance-mode", "false"),
    define_option("migration-limit", "-1"),
    define_option("no-quorum-policy", "stop"),
    define_option("node-action-limit", "0"),
    define_option("node-health-base", "0"),
    define_option("node-health-green", "0"),
    define_option("node-health-red", "-INFINITY"),
    define_option("node-health-strategy", "none"),
    define_option("node-health-yellow", "0"),
    define_option("node-pending-timeout", "0"),
    define_option("pe-error-series-max", "-1"),
    define_option("pe-input-series-max", "4000"),
    define_option("pe-warn-series-max", "5000"),
    define_option("placement-strategy", "default"),
    define_option("priority-fencing-delay", "0"),
    define_option("shutdown-escalation", "20min"),
    define_option("shutdown-lock", "false"),
    define_option("shutdown-lock-limit", "0"),
    define_option("start-failure-is-fatal", "true"),
    define_option("startup-fencing", "true"),
    define_option("stop-all-resources", "false"),
    define_renamed_option("stop-removed-resources", "stop-orphan-resources", "true"),
    define_option("symmetric-cluster", "true"),
    define_renamed_option("transition-delay", "crmd-transition-delay", "0s"),
];

#[derive(Clone, Debug, Default)]
pub struct ClusterOptions<'a> {
    configured_values: NvPairs<'a>,
}

impl<'a> ClusterOptions<'a> {
    /// Reads the options in `crm_config`. A set with rules counts only if one of them holds in
    /// `context`.
    pub fn from_document(
        doc: &'a Document,
        ids: &IdIndex<'a>,
        context: &RuleContext<'_>,
    ) -> ClusterOptions<'a> {
        let section = doc.root().child("configuration").and_then(|part| part.child("crm_config"));
        let configured = section.map_or_else(NvPairs::default, |section| {
            NvPairs::from_element(section, "cluster_property_set", ids, context)
        });
        ClusterOptions { configured_values: configured }
    }

    /// The value of an option under either of its names, or its default.
    pub fn get(&self, name: &str) -> Option<&'a str> {
        let spec =
            KNOWN_OPTIONS.iter().find(|spec| spec.name == name || spec.old_name == Some(name));
        let Some(spec) = spec else {
            return self.configured_values.get(name);
        };
        let old = || spec.old_name.and_then(|old| self.configured_values.get(old));
        self.configured_values.get(spec.name).or_else(old).or(spec.default)
    }

    /// Yields names and values as written, without defaults or alias resolution.
    pub fn iter_configured(&self) -> impl Iterator<Item = (&'a str, &'a str)> + '_ {
        self.configured_values.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_option_name_is_accepted_and_new_name_wins() {
        let text = |pairs: &str| {
            format!(
                "<cib><configuration><crm_config><cluster_property_set id='o'>{pairs}
                 </cluster_property_set></crm_config></configuration></cib>"
            )
        };
        let value = |pairs: &str, name: &str| {
            let doc = Document::parse(text(pairs)).unwrap();
            let options =
                ClusterOptions::from_document(&doc, &IdIndex::new(&doc), &RuleContext::default());
            options.get(name).map(str::to_owned)
        };
        let old = "<nvpair id='a' name='stonith-enabled' value='false'/>";
        let both = format!("{old}<nvpair id='b' name='fencing-enabled' value='true'/>");
        assert_eq!(value(old, "fencing-enabled").as_deref(), Some("false"));
        assert_eq!(value(&both, "stonith-enabled").as_deref(), Some("true"));
        assert_eq!(value("", "no-quorum-policy").as_deref(), Some("stop"));
        assert_eq!(value("", "my-own"), None);
    }

    #[test]
    fn known_options_are_sorted_and_unique() {
        assert!(KNOWN_OPTIONS.windows(2).all(|pair| pair[0].name < pair[1].name));
    }
}
