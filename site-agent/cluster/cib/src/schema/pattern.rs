//! Patterns for the content of elements, and their derivatives.
//!
//! This is the usual way to check RELAX NG. The derivative of a pattern by an attribute or a child
//! is the pattern for the remaining content. An element is complete if the remaining pattern
//! matches empty content. Patterns are interned in an arena, so equal ones are stored once, and
//! each derivative by a child is computed once.

use super::types::ValueType;
use std::collections::HashMap;

/// An index into the arena. Equal patterns have equal ids.
pub(super) type PatternId = u32;
/// An interned element or attribute name.
pub(super) type NameId = u32;
pub(super) type GrammarRuleId = u32;
pub(super) type ValueTypeId = u32;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Pattern {
    Empty,
    /// Matches nothing. This pattern remains after an attribute or a child that is not allowed.
    NotAllowed,
    /// Matches any attributes and children, without validating them.
    AnyContent,
    Attr {
        name: NameId,
        value_type: ValueTypeId,
    },
    Child {
        name: NameId,
        rule: GrammarRuleId,
    },
    Choice(PatternId, PatternId),
    Sequence(PatternId, PatternId),
    /// Matches both patterns, with their items in any order.
    Interleave(PatternId, PatternId),
    OneOrMore(PatternId),
}

pub(super) const EMPTY: PatternId = 0;
pub(super) const NOT_ALLOWED: PatternId = 1;
pub(super) const ANY_CONTENT: PatternId = 2;

/// Interns patterns, together with the names and value types that they refer to.
#[derive(Clone, Debug)]
pub(super) struct PatternArena {
    patterns: Vec<Pattern>,
    nullable_by_pattern: Vec<bool>,
    pattern_ids: HashMap<Pattern, PatternId>,
    names: Vec<String>,
    name_ids: HashMap<String, NameId>,
    pub(super) value_types: Vec<ValueType>,
    child_derivative_cache: HashMap<(PatternId, NameId), PatternId>,
}

impl PatternArena {
    pub(super) fn new() -> PatternArena {
        let mut arena = PatternArena {
            patterns: Vec::new(),
            nullable_by_pattern: Vec::new(),
            pattern_ids: HashMap::new(),
            names: Vec::new(),
            name_ids: HashMap::new(),
            value_types: Vec::new(),
            child_derivative_cache: HashMap::new(),
        };
        for pattern in [Pattern::Empty, Pattern::NotAllowed, Pattern::AnyContent] {
            arena.intern(pattern);
        }
        arena
    }

    pub(super) fn intern_name(&mut self, text: &str) -> NameId {
        if let Some(known) = self.name_ids.get(text) {
            return *known;
        }
        let name_id = self.names.len() as u32;
        self.names.push(text.to_owned());
        self.name_ids.insert(text.to_owned(), name_id);
        name_id
    }

    pub(super) fn find_name_id(&self, name: &str) -> Option<NameId> {
        self.name_ids.get(name).copied()
    }

    pub(super) fn resolve_name(&self, name: NameId) -> &str {
        &self.names[name as usize]
    }

    pub(super) fn intern(&mut self, pattern: Pattern) -> PatternId {
        if let Some(known) = self.pattern_ids.get(&pattern) {
            return *known;
        }
        let nullable = match pattern {
            Pattern::Empty | Pattern::AnyContent => true,
            Pattern::NotAllowed | Pattern::Attr { .. } | Pattern::Child { .. } => false,
            Pattern::Choice(a, b) => self.is_nullable(a) || self.is_nullable(b),
            Pattern::Sequence(a, b) | Pattern::Interleave(a, b) => {
                self.is_nullable(a) && self.is_nullable(b)
            }
            Pattern::OneOrMore(a) => self.is_nullable(a),
        };
        let id = self.patterns.len() as PatternId;
        self.patterns.push(pattern);
        self.nullable_by_pattern.push(nullable);
        self.pattern_ids.insert(pattern, id);
        id
    }

    pub(super) fn get(&self, id: PatternId) -> Pattern {
        self.patterns[id as usize]
    }

    /// A nullable pattern matches empty content.
    pub(super) fn is_nullable(&self, id: PatternId) -> bool {
        self.nullable_by_pattern[id as usize]
    }

    pub(super) fn choice(&mut self, a: PatternId, b: PatternId) -> PatternId {
        match (a, b) {
            (NOT_ALLOWED, other) | (other, NOT_ALLOWED) => other,
            _ if a == b => a,
            _ => self.intern(Pattern::Choice(a, b)),
        }
    }

    pub(super) fn sequence(&mut self, a: PatternId, b: PatternId) -> PatternId {
        match (a, b) {
            (NOT_ALLOWED, _) | (_, NOT_ALLOWED) => NOT_ALLOWED,
            (EMPTY, other) | (other, EMPTY) => other,
            _ => self.intern(Pattern::Sequence(a, b)),
        }
    }

    pub(super) fn interleave(&mut self, a: PatternId, b: PatternId) -> PatternId {
        match (a, b) {
            (NOT_ALLOWED, _) | (_, NOT_ALLOWED) => NOT_ALLOWED,
            (EMPTY, other) | (other, EMPTY) => other,
            _ => self.intern(Pattern::Interleave(a, b)),
        }
    }

    pub(super) fn one_or_more(&mut self, a: PatternId) -> PatternId {
        if a == NOT_ALLOWED || a == EMPTY { a } else { self.intern(Pattern::OneOrMore(a)) }
    }

    /// The pattern that remains after an attribute. If `value` is `None`, any value matches.
    pub(super) fn derive_by_attr(
        &mut self,
        id: PatternId,
        name: NameId,
        value: Option<&str>,
    ) -> PatternId {
        match self.get(id) {
            Pattern::Attr { name: expected, value_type } if expected == name => {
                let is_valid =
                    value.is_none_or(|value| self.value_types[value_type as usize].allows(value));
                if is_valid { EMPTY } else { NOT_ALLOWED }
            }
            Pattern::Choice(a, b) => {
                let (a, b) =
                    (self.derive_by_attr(a, name, value), self.derive_by_attr(b, name, value));
                self.choice(a, b)
            }
            Pattern::Sequence(a, b) => {
                let first = self.derive_by_attr(a, name, value);
                let first = self.sequence(first, b);
                let second = self.derive_by_attr(b, name, value);
                let second = self.sequence(a, second);
                self.choice(first, second)
            }
            Pattern::Interleave(a, b) => {
                let first = self.derive_by_attr(a, name, value);
                let first = self.interleave(first, b);
                let second = self.derive_by_attr(b, name, value);
                let second = self.interleave(a, second);
                self.choice(first, second)
            }
            Pattern::OneOrMore(a) => {
                let first = self.derive_by_attr(a, name, value);
                let more = self.choice(id, EMPTY);
                self.sequence(first, more)
            }
            Pattern::AnyContent => ANY_CONTENT,
            _ => NOT_ALLOWED,
        }
    }

    /// Returns the pattern that remains after the last attribute. With `ignore_missing`, required
    /// attributes are treated as present.
    pub(super) fn derive_by_start_tag_end(
        &mut self,
        id: PatternId,
        ignore_missing: bool,
    ) -> PatternId {
        match self.get(id) {
            Pattern::Attr { .. } if ignore_missing => EMPTY,
            Pattern::Attr { .. } => NOT_ALLOWED,
            Pattern::Choice(a, b) => {
                let (a, b) = (
                    self.derive_by_start_tag_end(a, ignore_missing),
                    self.derive_by_start_tag_end(b, ignore_missing),
                );
                self.choice(a, b)
            }
            Pattern::Sequence(a, b) => {
                let (a, b) = (
                    self.derive_by_start_tag_end(a, ignore_missing),
                    self.derive_by_start_tag_end(b, ignore_missing),
                );
                self.sequence(a, b)
            }
            Pattern::Interleave(a, b) => {
                let (a, b) = (
                    self.derive_by_start_tag_end(a, ignore_missing),
                    self.derive_by_start_tag_end(b, ignore_missing),
                );
                self.interleave(a, b)
            }
            Pattern::OneOrMore(a) => {
                let a = self.derive_by_start_tag_end(a, ignore_missing);
                self.one_or_more(a)
            }
            _ => id,
        }
    }

    /// Returns the pattern that remains after a child called `name`. Results are cached.
    pub(super) fn derive_by_child(&mut self, id: PatternId, name: NameId) -> PatternId {
        if let Some(known) = self.child_derivative_cache.get(&(id, name)) {
            return *known;
        }
        let derivative = match self.get(id) {
            Pattern::Child { name: expected, .. } if expected == name => EMPTY,
            Pattern::Choice(a, b) => {
                let (a, b) = (self.derive_by_child(a, name), self.derive_by_child(b, name));
                self.choice(a, b)
            }
            Pattern::Sequence(a, b) => {
                let first = self.derive_by_child(a, name);
                let first = self.sequence(first, b);
                let second =
                    if self.is_nullable(a) { self.derive_by_child(b, name) } else { NOT_ALLOWED };
                self.choice(first, second)
            }
            Pattern::Interleave(a, b) => {
                let first = self.derive_by_child(a, name);
                let first = self.interleave(first, b);
                let second = self.derive_by_child(b, name);
                let second = self.interleave(a, second);
                self.choice(first, second)
            }
            Pattern::OneOrMore(a) => {
                let first = self.derive_by_child(a, name);
                let more = self.choice(id, EMPTY);
                self.sequence(first, more)
            }
            Pattern::AnyContent => ANY_CONTENT,
            _ => NOT_ALLOWED,
        };
        self.child_derivative_cache.insert((id, name), derivative);
        derivative
    }

    /// Returns the distinct `Attr` and `Child` patterns within `id`.
    pub(super) fn leaf_patterns(&self, id: PatternId) -> Vec<Pattern> {
        let (mut leaves, mut stack) = (Vec::new(), vec![id]);
        while let Some(id) = stack.pop() {
            match self.get(id) {
                Pattern::Choice(a, b) | Pattern::Sequence(a, b) | Pattern::Interleave(a, b) => {
                    stack.extend([b, a]);
                }
                Pattern::OneOrMore(a) => stack.push(a),
                part @ (Pattern::Attr { .. } | Pattern::Child { .. })
                    if !leaves.contains(&part) =>
                {
                    leaves.push(part);
                }
                _ => {}
            }
        }
        leaves
    }

    /// Names the attributes and children that the pattern requires, for an error message.
    /// Alternatives are joined by "or".
    pub(super) fn describe_required_content(&self, id: PatternId) -> Vec<String> {
        match self.get(id) {
            Pattern::Attr { name, .. } => vec![format!("attribute {}", self.resolve_name(name))],
            Pattern::Child { name, .. } => vec![format!("<{}>", self.resolve_name(name))],
            Pattern::Sequence(a, b) | Pattern::Interleave(a, b) => {
                let mut both = self.describe_required_content(a);
                both.extend(self.describe_required_content(b));
                both.dedup();
                both
            }
            Pattern::Choice(a, b) if !self.is_nullable(id) => {
                let (a, b) = (
                    self.describe_required_content(a).join(" and "),
                    self.describe_required_content(b).join(" and "),
                );
                vec![if a == b { a } else { format!("{a} or {b}") }]
            }
            Pattern::OneOrMore(a) => self.describe_required_content(a),
            _ => Vec::new(),
        }
    }
}
