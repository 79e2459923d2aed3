//! Finds the parts of a CIB that Tierce's own nodes do not carry out.
//!
//! The scheduler understands more than a live site runs, such as remote nodes and bundles. `table`
//! classifies each part of the schema and each option. A push, `verify`, the import of a CIB and
//! docs/reference/cib-support.md all use that table.

mod table;

use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use crate::ids::IdIndex;
use crate::nvset::pairs_in_set;
use crate::schema::{Problem, Severity};
use crate::values::{parse_bool, parse_duration_ms};
use crate::views::resources::Resource;
use crate::xml::{Document, Element};

/// What Tierce's own nodes do with a part of a CIB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Support {
    Applied,
    /// It describes something, and asks for nothing.
    Informational,
    /// The site accepts it, and says that it changes nothing.
    NoEffect,
    /// The site refuses a change that introduces it.
    Refused,
}

/// The kind of name that a row classifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Scope {
    /// `element` or `element@attribute`.
    Schema,
    ClusterOption,
    ResourceMeta,
    OperationMeta,
    AlertMeta,
    /// A full name, such as `ocf:pacemaker:remote`.
    Agent,
    /// Parts that work by themselves, but not together.
    Combination,
}

/// The value with which a setting asks for nothing, so that the site accepts it silently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InactiveValue {
    None,
    False,
    True,
    Zero,
}

impl InactiveValue {
    fn matches(self, value: &str) -> bool {
        match self {
            Self::None => false,
            Self::False => parse_bool(value) == Some(false),
            Self::True => parse_bool(value) == Some(true),
            Self::Zero => parse_duration_ms(value) == Some(0),
        }
    }
}

#[derive(Debug)]
struct Row {
    /// Separated by spaces. `@attribute` belongs to the element before it. `name=value` stands for
    /// that value alone, and takes precedence over a row with the bare name.
    names: &'static str,
    support: Support,
    /// Gives the reason, unless the names are applied or informational.
    remark: &'static str,
    inactive_value: InactiveValue,
}

impl Row {
    /// Yields the names, with each `@attribute` completed to `element@attribute`.
    fn full_names(&self) -> impl Iterator<Item = String> {
        self.names.split_whitespace().scan("", |element, name| {
            if name.starts_with('@') {
                return Some(format!("{element}{name}"));
            }
            *element = name.split('@').next().unwrap_or(name);
            Some(name.to_owned())
        })
    }
}

/// Ignores the case of `name`, as Pacemaker does for most values.
fn find_row(scope: Scope, name: &str) -> Option<&'static Row> {
    static ROWS: LazyLock<HashMap<(Scope, String), &Row>> = LazyLock::new(|| {
        let mut index = HashMap::new();
        for (scope, rows) in table::TABLE {
            for row in rows {
                index.extend(row.full_names().map(|name| ((scope, name.to_lowercase()), row)));
            }
        }
        index
    });
    ROWS.get(&(scope, name.to_lowercase())).copied()
}

/// One use of something that the nodes refuse, or that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnsupportedUse {
    /// [`Support::Refused`] or [`Support::NoEffect`].
    pub support: Support,
    /// A warning, because the same configuration is valid for Pacemaker. All uses of one feature
    /// have the same message.
    pub problem: Problem,
}

/// Returns the uses in document order. The content of a refused element is not searched.
pub fn find_unsupported(doc: &Document) -> Vec<UnsupportedUse> {
    let mut search = Search { ids: IdIndex::new(doc), uses: Vec::new() };
    search.visit(doc.root());
    search.uses
}

/// Returns the uses that `new` adds to those of `old`. A feature counts only if `new` uses it more
/// often, so that an operator can keep, edit, rename and remove what a site already has.
pub fn find_newly_unsupported(old: &Document, new: &Document) -> Vec<UnsupportedUse> {
    let uses = find_unsupported(new);
    if uses.is_empty() {
        return uses;
    }
    let existing = find_unsupported(old);
    let mut growth_by_feature: HashMap<String, isize> = HashMap::new();
    for (list, step) in [(&uses, 1), (&existing, -1)] {
        for found in list {
            *growth_by_feature.entry(found.problem.message.clone()).or_default() += step;
        }
    }
    let existing: BTreeSet<_> = existing
        .iter()
        .map(|found| (&found.problem.element_label, &found.problem.message))
        .collect();
    let is_added = |Problem { element_label, message, .. }: &Problem| {
        growth_by_feature[message] > 0 && !existing.contains(&(element_label, message))
    };
    uses.into_iter().filter(|found| is_added(&found.problem)).collect()
}

struct Search<'a> {
    ids: IdIndex<'a>,
    uses: Vec<UnsupportedUse>,
}

impl<'a> Search<'a> {
    fn visit(&mut self, element: Element<'a>) {
        let tag = element.name();
        if tag == "status" || self.check(element, Scope::Schema, tag, None) {
            return;
        }
        for (name, value) in element.attrs() {
            self.check(element, Scope::Schema, &format!("{tag}@{name}"), Some(value));
        }
        match tag {
            "primitive" => self.check_primitive(element),
            "op" | "op_defaults" => self.check_start_delay(element),
            "alert" | "recipient" => {
                for set in ["meta_attributes", "instance_attributes"] {
                    self.check_for_rules(element, set, table::RULE_IN_ALERT);
                }
            }
            _ => {}
        }
        let (set, scope) = match tag {
            "crm_config" => ("cluster_property_set", Scope::ClusterOption),
            "op" | "op_defaults" => ("meta_attributes", Scope::OperationMeta),
            "alert" | "recipient" => ("meta_attributes", Scope::AlertMeta),
            _ => ("meta_attributes", Scope::ResourceMeta),
        };
        for (name, value) in self.pairs(element, set) {
            self.check(element, scope, name, Some(value));
        }
        for child in element.children() {
            self.visit(child);
        }
    }

    fn sets(&self, owner: Element<'a>, tag: &'a str) -> Vec<Element<'a>> {
        owner.children_named(tag).filter_map(|set| self.ids.resolve_ref(set)).collect()
    }

    /// Includes the sets whose rules do not hold now, because they may hold later.
    fn pairs(&self, owner: Element<'a>, tag: &'a str) -> Vec<(&'a str, &'a str)> {
        self.sets(owner, tag).into_iter().flat_map(|set| pairs_in_set(set, &self.ids)).collect()
    }

    fn check_primitive(&mut self, primitive: Element<'a>) {
        let resource = Resource::from_element(primitive, &self.ids);
        if let Some(agent) = resource.and_then(|resource| resource.full_agent_name()) {
            self.check(primitive, Scope::Agent, agent.trim_end_matches(".service"), None);
        }
        if primitive.attr("class") != Some("stonith") {
            return;
        }
        self.check_for_rules(primitive, "instance_attributes", table::RULE_IN_FENCE_DEVICE);
    }

    fn check_for_rules(&mut self, owner: Element<'a>, set_tag: &'a str, combination: &str) {
        if self.sets(owner, set_tag).iter().any(|set| set.child("rule").is_some()) {
            self.check(owner, Scope::Combination, combination, None);
        }
    }

    /// `owner` is an `op`, or `op_defaults`, which also applies to starts and stops.
    fn check_start_delay(&mut self, owner: Element<'a>) {
        let settings: Vec<_> = owner.attrs().chain(self.pairs(owner, "meta_attributes")).collect();
        let is_positive = |name: &str| {
            let mut values = settings.iter().filter(|(key, _)| *key == name);
            values.any(|(_, value)| parse_duration_ms(value).is_some_and(|ms| ms > 0))
        };
        if is_positive("start-delay") && !(owner.name() == "op" && is_positive("interval")) {
            self.check(owner, Scope::Combination, table::DELAY_OF_SINGLE_ACTION, None);
        }
    }

    /// Records a use unless the nodes carry it out. Returns true if they refuse it. A name that the
    /// table lacks is an administrator's own, or a mistake that the schema reports.
    fn check(&mut self, at: Element<'a>, scope: Scope, name: &str, value: Option<&str>) -> bool {
        let exact = value.map(|value| format!("{name}={}", value.to_lowercase()));
        let exact = exact.and_then(|feature| Some((find_row(scope, &feature)?, feature)));
        let Some((row, feature)) = exact.or_else(|| Some((find_row(scope, name)?, name.into())))
        else {
            return false;
        };
        if value.is_some_and(|value| row.inactive_value.matches(value)) {
            return false;
        }
        let feature = match scope {
            Scope::Combination => "this",
            _ => feature.split_once('@').map_or(feature.as_str(), |(_, attribute)| attribute),
        };
        let (message, hint) = match row.support {
            Support::Applied | Support::Informational => return false,
            Support::NoEffect => (format!("{feature} has no effect on Tierce's own nodes"), ""),
            Support::Refused => (
                format!("Tierce's own nodes do not carry out {feature}"),
                "remove it, or keep Pacemaker and run Tierce beside it: \
                 docs/reference/cib-support.md",
            ),
        };
        let problem = Problem::new(at, format!("{message}: {}", row.remark), hint);
        let problem = Problem { severity: Severity::Warning, ..problem };
        self.uses.push(UnsupportedUse { support: row.support, problem });
        row.support == Support::Refused
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod page {
    use std::fmt::Write as _;

    use super::{InactiveValue, Scope, Support, table};

    const PAGE_PATH: &str =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/cib-support.md");
    const PAGE_PREFACE: &str = include_str!("page_preface.txt");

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
            let _ =
                write!(page, "\n## {heading}\n\n| what | carried out | remark |\n|---|---|---|\n");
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
}
