//! Validates a CIB against its schema, and lists all errors with their lines.
//!
//! The grammar is in the data file `pacemaker.rules`. That one file covers the schemas
//! pacemaker-3.0 to 3.10 and 4.0, and notes what each version added or removed. Schema 3.10 is
//! treated like 3.9, and 4.0 like 3.9 without the features that 4.0 removed. A CIB of an older
//! schema is translated first ([`crate::upgrade`]).
//!
//! After an error, the check continues as if the mistake had been corrected. So each mistake is
//! reported once. Like Pacemaker, we do not check the content of `status`.

mod grammar;
mod pattern;
mod types;

use crate::format;
use crate::xml::{Document, Element};
use grammar::Grammar;
use pattern::{ANY_CONTENT, GrammarRuleId, NOT_ALLOWED, NameId, Pattern, PatternId};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;
use tierce_remedy::Tierce;

/// A Pacemaker schema version, as declared in `validate-with`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SchemaVersion {
    major: u32,
    minor: u32,
}

/// The document does not declare a supported schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SchemaError {
    #[error("the root element is <{0}>, not <cib>: this is not a CIB")]
    NotACib(String),
    #[error("the <cib> has no validate-with: add validate-with=\"{}\"", SchemaVersion::NEWEST_V3)]
    Undeclared,
    #[error(
        "validate-with=\"none\" turns the check off: write validate-with=\"{}\"",
        SchemaVersion::NEWEST_V3
    )]
    ValidationDisabled,
    #[error(
        "schema {0} is too old to validate: upgrade the configuration first ({next})",
        next = Tierce::CibUpgrade
    )]
    TooOld(String),
    #[error(
        "schema {0} is not known: the newest supported schema is {newest}",
        newest = SchemaVersion::NEWEST
    )]
    Unknown(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The configuration is rejected.
    Error,
    /// The configuration is accepted, but probably has a mistake.
    Warning,
}

/// An error or a warning about one element of a CIB.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// Counts from 1. Zero if the element was not parsed from text.
    pub line: u32,
    /// A label such as `<primitive id="db">`.
    pub element_label: String,
    pub message: String,
    /// The allowed values or a suggested fix. May be empty.
    pub hint: String,
    pub severity: Severity,
    pub kind: ProblemKind,
}

/// Lets callers recognize specific problems without matching on the message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// The attribute of this name refers to an element that is missing or of the wrong kind.
    InvalidReference(String),
    /// Fencing is enabled, and there is no fence device.
    NoFenceDevice,
    Other,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let warning = if self.severity == Severity::Warning { "warning: " } else { "" };
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        write!(f, "{warning}{}: {}", self.element_label, self.message)?;
        if !self.hint.is_empty() {
            write!(f, " ({})", self.hint)?;
        }
        Ok(())
    }
}

impl Problem {
    pub(crate) fn new(
        element: Element<'_>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) -> Problem {
        Problem {
            line: element.line(),
            element_label: format::element_label(element),
            message: message.into(),
            hint: hint.into(),
            severity: Severity::Error,
            kind: ProblemKind::Other,
        }
    }
}

impl fmt::Display for SchemaVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pacemaker-{}.{}", self.major, self.minor)
    }
}

impl SchemaVersion {
    /// Older schemas must be upgraded before they can be validated.
    pub const OLDEST_VALIDATABLE: SchemaVersion = SchemaVersion { major: 3, minor: 0 };
    pub const NEWEST_V3: SchemaVersion = SchemaVersion { major: 3, minor: 10 };
    pub const NEWEST: SchemaVersion = SchemaVersion { major: 4, minor: 0 };

    /// Parses a name such as "pacemaker-3.7".
    ///
    /// # Errors
    ///
    /// Fails if the schema is older than 3.0 or unknown.
    pub fn from_name(name: &str) -> Result<SchemaVersion, SchemaError> {
        if name == "transitional-0.6" {
            return Err(SchemaError::TooOld(name.to_owned()));
        }
        let unknown = || SchemaError::Unknown(name.to_owned());
        let (major, minor) = name
            .strip_prefix("pacemaker-")
            .and_then(|version| version.split_once('.'))
            .ok_or_else(unknown)?;
        let parse_number = |text: &str| text.parse::<u32>().map_err(|_| unknown());
        let schema = SchemaVersion { major: parse_number(major)?, minor: parse_number(minor)? };
        match (schema.major, schema.minor) {
            (0..=2, _) => Err(SchemaError::TooOld(name.to_owned())),
            (3, 0..=10) | (4, 0) => Ok(schema),
            _ => Err(unknown()),
        }
    }

    /// Yields the oldest schema first.
    pub fn all_v3() -> impl Iterator<Item = SchemaVersion> {
        (Self::OLDEST_VALIDATABLE.minor..=Self::NEWEST_V3.minor)
            .map(|minor| SchemaVersion { major: 3, minor })
    }

    /// Reads the root's `validate-with` attribute.
    ///
    /// # Errors
    ///
    /// Fails if the root is not `cib`, or if the attribute is missing, "none", too old or unknown.
    pub fn from_document(doc: &Document) -> Result<SchemaVersion, SchemaError> {
        let root = doc.root();
        if root.name() != "cib" {
            return Err(SchemaError::NotACib(root.name().to_owned()));
        }
        match root.attr("validate-with").map(str::trim) {
            None => Err(SchemaError::Undeclared),
            Some("none") => Err(SchemaError::ValidationDisabled),
            Some(name) => SchemaVersion::from_name(name),
        }
    }

    fn grammar(self) -> Grammar {
        static GRAMMAR_CACHE: OnceLock<std::sync::Mutex<BTreeMap<SchemaVersion, Grammar>>> =
            OnceLock::new();
        let cache = GRAMMAR_CACHE.get_or_init(std::sync::Mutex::default);
        let mut cache = cache.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let build = || grammar::parse_grammar(self.major * 1000 + self.minor);
        cache.entry(self).or_insert_with(build).clone()
    }

    /// Returns all violations of this schema, sorted by line.
    pub fn validate(self, doc: &Document) -> Vec<Problem> {
        let mut validator = Validator {
            grammar: self.grammar(),
            elements_by_id: BTreeMap::new(),
            unchecked_references: Vec::new(),
            problems: Vec::new(),
        };
        let root = doc.root();
        if root.name() == "cib" {
            let mut stack = vec![(root, validator.grammar.root_rule)];
            while let Some((element, rule)) = stack.pop() {
                validator.validate_element(element, rule, &mut stack);
            }
            validator.validate_references();
        } else {
            validator.add_error(root, "this is not a CIB", "the root element must be <cib>");
        }
        validator.problems.sort();
        validator.problems
    }
}

/// Upgrades a configuration older than 3.0 to schema 3, and discards the warnings about dropped
/// settings.
///
/// # Errors
///
/// Returns the validation problems if no 3.x schema accepts the result.
pub fn upgrade_ignoring_warnings(doc: &Document) -> Result<Document, Vec<Problem>> {
    crate::upgrade::upgrade(doc).map(|upgraded| upgraded.doc)
}

struct IdReference<'a> {
    element: Element<'a>,
    attribute: NameId,
    target_id: &'a str,
}

struct Validator<'a> {
    grammar: Grammar,
    elements_by_id: BTreeMap<&'a str, Element<'a>>,
    /// Checked after the traversal, when all ids are known.
    unchecked_references: Vec<IdReference<'a>>,
    problems: Vec<Problem>,
}

impl<'a> Validator<'a> {
    fn add_error(
        &mut self,
        element: Element<'_>,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.problems.push(Problem::new(element, message, hint));
    }

    /// Validates the element's attributes and the sequence of its children. Each child that the
    /// schema knows is pushed onto `stack` with its grammar rule, so that the caller validates it
    /// without recursion.
    fn validate_element(
        &mut self,
        element: Element<'a>,
        rule: GrammarRuleId,
        stack: &mut Vec<(Element<'a>, GrammarRuleId)>,
    ) {
        let full_pattern = self.grammar.rule_patterns[rule as usize];
        if full_pattern == ANY_CONTENT {
            return;
        }
        let remaining = self.validate_attributes(element, full_pattern);
        if element.has_text() {
            self.add_error(element, "unexpected text content", "only elements are allowed");
        }
        self.validate_children(element, full_pattern, remaining, stack);
    }

    /// Returns the pattern that the element's children must match.
    fn validate_attributes(&mut self, element: Element<'a>, full_pattern: PatternId) -> PatternId {
        let mut remaining = full_pattern;
        for (name, value) in element.attrs() {
            let Some(name_id) = self.grammar.arena.find_name_id(name) else {
                self.report_unknown_attribute(element, name, full_pattern);
                continue;
            };
            let next = self.grammar.arena.derive_by_attr(remaining, name_id, Some(value));
            if next != NOT_ALLOWED {
                self.record_id_or_reference(element, remaining, name_id, value);
                remaining = next;
                continue;
            }
            let lenient = self.grammar.arena.derive_by_attr(remaining, name_id, None);
            if lenient != NOT_ALLOWED {
                self.report_invalid_value(element, remaining, name_id, value);
                remaining = lenient;
            } else if self.declares_attribute(full_pattern, name_id) {
                let message = format!("attribute {name} conflicts with other attributes");
                self.add_error(element, message, "remove it, or the others");
            } else {
                self.report_unknown_attribute(element, name, full_pattern);
            }
        }
        let content = self.grammar.arena.derive_by_start_tag_end(remaining, false);
        if content != NOT_ALLOWED {
            return content;
        }
        let is_attribute = |needed: &String| needed.contains("attribute ");
        let missing: Vec<String> = self
            .grammar
            .arena
            .describe_required_content(remaining)
            .into_iter()
            .filter(is_attribute)
            .collect();
        self.add_error(element, format!("{} is missing", missing.join(", ")), "add it");
        self.grammar.arena.derive_by_start_tag_end(remaining, true)
    }

    fn declares_attribute(&self, content: PatternId, name_id: NameId) -> bool {
        let parts = self.grammar.arena.leaf_patterns(content);
        parts.iter().any(|part| matches!(part, Pattern::Attr { name, .. } if *name == name_id))
    }

    fn report_unknown_attribute(
        &mut self,
        element: Element<'_>,
        name: &str,
        full_pattern: PatternId,
    ) {
        let arena = &self.grammar.arena;
        let mut known: Vec<&str> = Vec::new();
        for part in arena.leaf_patterns(full_pattern) {
            if let Pattern::Attr { name, .. } = part
                && !known.contains(&arena.resolve_name(name))
            {
                known.push(arena.resolve_name(name));
            }
        }
        let hint = format::did_you_mean(name, &known)
            .unwrap_or_else(|| format!("known attributes: {}", format::join_with_commas(&known)));
        self.add_error(element, format!("unknown attribute {name}"), hint);
    }

    fn report_invalid_value(
        &mut self,
        element: Element<'_>,
        remaining: PatternId,
        name_id: NameId,
        value: &str,
    ) {
        let arena = &self.grammar.arena;
        let mut allowed_types = Vec::new();
        for part in arena.leaf_patterns(remaining) {
            if let Pattern::Attr { name, value_type: kind } = part
                && name == name_id
            {
                let described = arena.value_types[kind as usize].describe();
                if !allowed_types.contains(&described) {
                    allowed_types.push(described);
                }
            }
        }
        let message = format!("{}={value:?} is not allowed", arena.resolve_name(name_id));
        self.add_error(element, message, format!("allowed: {}", allowed_types.join(", or ")));
    }

    /// If the attribute is an id, stores it and reports an error if it is a duplicate. If the
    /// attribute refers to an id, queues it for `validate_references`.
    fn record_id_or_reference(
        &mut self,
        element: Element<'a>,
        remaining: PatternId,
        name_id: NameId,
        value: &'a str,
    ) {
        let arena = &self.grammar.arena;
        let kind = arena.leaf_patterns(remaining).into_iter().find_map(|part| match part {
            Pattern::Attr { name, value_type: kind } if name == name_id => {
                Some(&arena.value_types[kind as usize])
            }
            _ => None,
        });
        let (is_id, is_reference) =
            (kind == Some(&types::ValueType::Id), kind == Some(&types::ValueType::IdRef));
        if is_reference {
            self.unchecked_references.push(IdReference {
                element,
                attribute: name_id,
                target_id: value.trim(),
            });
        } else if is_id && let Some(other) = self.elements_by_id.insert(value.trim(), element) {
            let (other, line) = (format::element_label(other), other.line());
            let message = format!("id {value:?} is taken by {other} on line {line}");
            self.add_error(element, message, "give it another id");
        }
    }

    fn validate_references(&mut self) {
        let references = std::mem::take(&mut self.unchecked_references);
        for IdReference { element, attribute: name_id, target_id: value } in references {
            if self.elements_by_id.contains_key(value) {
                continue;
            }
            let suggestion = format::closest_match(value, self.elements_by_id.keys().copied());
            let hint = suggestion.map_or_else(
                || "no element has that id".to_owned(),
                |suggestion| format!("did you mean {suggestion}?"),
            );
            let name = self.grammar.arena.resolve_name(name_id);
            let message = format!("{name}={value:?} is not a known id");
            let kind = ProblemKind::InvalidReference(name.to_owned());
            self.problems.push(Problem { kind, ..Problem::new(element, message, hint) });
        }
    }

    fn validate_children(
        &mut self,
        element: Element<'a>,
        full_pattern: PatternId,
        mut remaining: PatternId,
        stack: &mut Vec<(Element<'a>, GrammarRuleId)>,
    ) {
        let first = stack.len();
        for child in element.children() {
            let name_id = self.grammar.arena.find_name_id(child.name());
            let next = name_id
                .map_or(NOT_ALLOWED, |name| self.grammar.arena.derive_by_child(remaining, name));
            if next == NOT_ALLOWED {
                self.report_unexpected_child(element, child, full_pattern, remaining);
            } else {
                remaining = next;
            }
            if let Some(rule) = self.grammar_rule_for_child(full_pattern, name_id) {
                stack.push((child, rule));
            }
        }
        // Reverse the children so that they are popped in document order. Of two elements with the
        // same id, the later one then gets the error.
        stack[first..].reverse();
        if !self.grammar.arena.is_nullable(remaining) {
            let missing = self.grammar.arena.describe_required_content(remaining).join(", ");
            self.add_error(element, format!("child {missing} is missing"), "add it");
        }
    }

    /// Returns the grammar rule for a child with this name. The first match is enough, because all
    /// children of one name in one parent share a rule.
    fn grammar_rule_for_child(
        &self,
        full_pattern: PatternId,
        name_id: Option<NameId>,
    ) -> Option<GrammarRuleId> {
        let name_id = name_id?;
        self.grammar.arena.leaf_patterns(full_pattern).iter().find_map(|part| match part {
            Pattern::Child { name, rule } if *name == name_id => Some(*rule),
            _ => None,
        })
    }

    fn report_unexpected_child(
        &mut self,
        parent: Element<'_>,
        child: Element<'_>,
        full_pattern: PatternId,
        remaining: PatternId,
    ) {
        let arena = &self.grammar.arena;
        let children = |content: PatternId| -> Vec<&str> {
            let mut names = Vec::new();
            for part in arena.leaf_patterns(content) {
                if let Pattern::Child { name, .. } = part {
                    names.push(arena.resolve_name(name));
                }
            }
            names
        };
        let (declared, still_allowed) = (children(full_pattern), children(remaining));
        let parent_label = format::element_label(parent);
        let name = child.name();
        let (message, hint) = if still_allowed.contains(&name) {
            (format!("<{name}> is out of order in {parent_label}"), "check the order".to_owned())
        } else if declared.contains(&name) {
            let rest = if still_allowed.is_empty() {
                "nothing more".to_owned()
            } else {
                format::join_with_commas(&still_allowed)
            };
            (format!("one <{name}> too many in {parent_label}"), format!("still allowed: {rest}"))
        } else {
            let hint = format::did_you_mean(name, &declared).unwrap_or_else(|| {
                if declared.is_empty() {
                    "no children are allowed".to_owned()
                } else {
                    format!("allowed children: {}", format::join_with_commas(&declared))
                }
            });
            (format!("<{name}> is not allowed in {parent_label}"), hint)
        };
        self.add_error(child, message, hint);
    }
}

/// Returns each `element` and `element@attribute` that some version of the schema allows.
#[cfg(test)]
pub(crate) fn element_and_attribute_names() -> std::collections::BTreeSet<String> {
    let mut names = std::collections::BTreeSet::new();
    for version in (3000..=3010).chain([4000]) {
        let Grammar { arena, rule_patterns, root_rule } = grammar::parse_grammar(version);
        let (mut pending, mut visited) = (vec![("cib", root_rule)], Vec::new());
        while let Some((element, rule)) = pending.pop() {
            if visited.contains(&(element, rule)) {
                continue;
            }
            visited.push((element, rule));
            names.insert(element.to_owned());
            for leaf in arena.leaf_patterns(rule_patterns[rule as usize]) {
                match leaf {
                    Pattern::Attr { name, .. } => {
                        names.insert(format!("{element}@{}", arena.resolve_name(name)));
                    }
                    Pattern::Child { name, rule } => pending.push((arena.resolve_name(name), rule)),
                    _ => {}
                }
            }
        }
    }
    names
}

#[cfg(test)]
mod tests;
