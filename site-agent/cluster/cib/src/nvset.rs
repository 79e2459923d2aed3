//! Resolves the effective values of name-value sets.
//!
//! An element may have several sets of one kind (`instance_attributes`, `meta_attributes`,
//! `utilization`, `cluster_property_set`). A set applies if it has no rule, or if one of its rules
//! holds. Among those, precedence is as follows:
//!
//! - The set `cib-bootstrap-options` comes first, whatever its score.
//! - Otherwise the set with the highest `score` wins.
//! - Among sets with the same score, the *last* in the document wins.
//! - Within a set, the first pair wins.
//!
//! A pair without a value is ignored. The value `#default` removes the value that the name has so
//! far, even one from a set of higher precedence. A set of lower precedence can then give another.

use crate::ids::IdIndex;
use crate::rules::RuleContext;
use crate::values;
use crate::xml::Element;

/// This option set takes precedence over all others, whatever its score.
pub const BOOTSTRAP_SET_ID: &str = "cib-bootstrap-options";

/// Effective name-value pairs. Each name occurs once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NvPairs<'a> {
    pairs: Vec<(&'a str, &'a str)>,
}

impl<'a> NvPairs<'a> {
    /// Merges those children of `parent` that are named `set_name` and apply in `context`.
    pub fn from_element(
        parent: Element<'a>,
        set_name: &'a str,
        ids: &IdIndex<'a>,
        context: &RuleContext<'_>,
    ) -> NvPairs<'a> {
        let mut pairs = NvPairs::default();
        pairs.merge_sets(parent.children_named(set_name), ids, context);
        pairs
    }

    /// Existing values take precedence over those in `sets`, except that `#default` removes them.
    pub fn merge_sets(
        &mut self,
        sets: impl Iterator<Item = Element<'a>>,
        ids: &IdIndex<'a>,
        context: &RuleContext<'_>,
    ) {
        for set in sort_by_precedence(sets, ids) {
            if !is_set_applicable(set, ids, context) {
                continue;
            }
            for (name, value) in pairs_including_resets(set, ids) {
                if is_reset(value) {
                    self.pairs.retain(|pair| pair.0 != name);
                } else {
                    self.insert_if_absent(name, value);
                }
            }
        }
    }

    pub fn insert_if_absent(&mut self, name: &'a str, value: &'a str) {
        if self.get(name).is_none() {
            self.pairs.push((name, value));
        }
    }

    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.pairs.iter().find(|pair| pair.0 == name).map(|pair| pair.1)
    }

    /// All pairs, in the order of precedence of their sets.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + '_ {
        self.pairs.iter().copied()
    }

    pub fn len(&self) -> usize {
        self.pairs.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pairs.is_empty()
    }
}

/// The highest precedence comes first. References are resolved, and dangling ones are dropped.
pub fn sort_by_precedence<'a>(
    sets: impl Iterator<Item = Element<'a>>,
    ids: &IdIndex<'a>,
) -> Vec<Element<'a>> {
    let mut ordered: Vec<(bool, i32, Element<'a>)> = sets
        .filter_map(|set| ids.resolve_ref(set))
        .map(|set| {
            let score = set.attr("score").and_then(values::parse_score).unwrap_or(0);
            (set.id() == Some(BOOTSTRAP_SET_ID), score, set)
        })
        .collect();
    // The sort is stable, so reversing first lets the later set win a tie.
    ordered.reverse();
    ordered.sort_by_key(|(bootstrap, score, _)| std::cmp::Reverse((*bootstrap, *score)));
    ordered.into_iter().map(|(.., set)| set).collect()
}

/// A set applies if it has no rule, or if any of its rules matches.
pub fn is_set_applicable<'a>(
    set: Element<'a>,
    ids: &IdIndex<'a>,
    context: &RuleContext<'_>,
) -> bool {
    let mut rules = set.children_named("rule").peekable();
    rules.peek().is_none() || rules.any(|rule| context.evaluate_rule(rule, ids))
}

/// Returns the set's pairs in document order, with `id-ref` resolved. A name may occur more than
/// once. Pairs without a value, or with the value `#default`, are skipped.
pub fn pairs_in_set<'a>(
    set: Element<'a>,
    ids: &IdIndex<'a>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    pairs_including_resets(set, ids).filter(|(_, value)| !is_reset(value))
}

fn is_reset(value: &str) -> bool {
    value.eq_ignore_ascii_case("#default")
}

fn pairs_including_resets<'a>(
    set: Element<'a>,
    ids: &IdIndex<'a>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    set.children_named("nvpair").filter_map(|pair| {
        let source = ids.resolve_ref(pair)?;
        let name = pair.attr("name").or_else(|| source.attr("name"))?;
        Some((name, source.attr("value")?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::Document;

    fn format_effective_pairs(sets: &str) -> String {
        let doc =
            Document::parse(format!("<cib><configuration><a>{sets}</a></configuration></cib>"))
                .unwrap();
        let ids = IdIndex::new(&doc);
        let parent = doc.root().descendants().nth(1).unwrap();
        let pairs = NvPairs::from_element(parent, "s", &ids, &RuleContext::default());
        let entries: Vec<String> =
            pairs.iter().map(|(name, value)| format!("{name}={value} ")).collect();
        entries.concat()
    }

    fn set_xml(id: &str, score: &str, pairs: &[(&str, &str)]) -> String {
        let pairs: Vec<String> = pairs
            .iter()
            .map(|(name, value)| {
                format!("<nvpair id='{id}-{name}' name='{name}' value='{value}'/>")
            })
            .collect();
        format!("<s id='{id}' score='{score}'>{}</s>", pairs.concat())
    }

    #[test]
    fn set_with_highest_score_wins() {
        let text = set_xml("x", "1", &[("a", "1")])
            + &set_xml("y", "-INFINITY", &[("a", "2"), ("b", "2")]);
        assert_eq!(format_effective_pairs(&text), "a=1 b=2 ");
    }

    #[test]
    fn ties_go_to_last_set_and_first_pair() {
        let text = set_xml("x", "0", &[("a", "1")]) + &set_xml("y", "0", &[("a", "2"), ("a", "3")]);
        assert_eq!(format_effective_pairs(&text), "a=2 ");
    }

    #[test]
    fn default_removes_higher_value_and_lets_lower_one_apply() {
        let text = set_xml("x", "9", &[("a", "1"), ("b", "1"), ("c", "#default")])
            + &set_xml("y", "5", &[("a", "#default"), ("b", "#DEFAULT"), ("c", "2")])
            + &set_xml("z", "1", &[("b", "3")]);
        assert_eq!(format_effective_pairs(&text), "c=2 b=3 ");
    }

    #[test]
    fn bootstrap_set_wins_regardless_of_score() {
        let text = set_xml(BOOTSTRAP_SET_ID, "-5", &[("a", "1")])
            + &set_xml("y", "INFINITY", &[("a", "2")]);
        assert_eq!(format_effective_pairs(&text), "a=1 ");
    }

    #[test]
    fn references_resolve_and_cycles_are_ignored() {
        let text = set_xml("x", "0", &[("a", "1")])
            + "<s id-ref='y'/><z>"
            + &set_xml("y", "7", &[("a", "2"), ("b", "#default")])
            + "</z><s id='w'><nvpair id-ref='y-a' name='c'/><nvpair id-ref='y-a'/></s>";
        assert_eq!(format_effective_pairs(&text), "a=2 c=2 ");
        assert_eq!(format_effective_pairs("<s id='x' id-ref='x'/>"), "");
    }

    #[test]
    fn set_with_rules_applies_if_any_matches() {
        let false_rule =
            "<rule id='r'><date_expression id='d' operation='gt' start='2000-001'/></rule>";
        let text = format!("<s id='x'>{false_rule}<nvpair id='n' name='a' value='1'/></s>");
        assert_eq!(format_effective_pairs(&text), "", "without a clock no date holds");
        let true_rule = "<rule id='q'/>";
        let text =
            format!("<s id='x'>{false_rule}{true_rule}<nvpair id='n' name='a' value='1'/></s>");
        assert_eq!(format_effective_pairs(&text), "a=1 ");
    }
}
