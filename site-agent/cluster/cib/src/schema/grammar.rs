//! Parses the rules in `pacemaker.rules` for one version of the schema.

use super::pattern::{
    ANY_CONTENT, EMPTY, GrammarRuleId, NOT_ALLOWED, Pattern, PatternArena, PatternId, ValueTypeId,
};
use super::types::ValueType;
use std::collections::HashMap;

const GRAMMAR_SOURCE: &str = include_str!("pacemaker.rules");

/// The compiled rules of one schema version.
#[derive(Clone, Debug)]
pub(super) struct Grammar {
    pub(super) arena: PatternArena,
    /// Indexed by `GrammarRuleId`.
    pub(super) rule_patterns: Vec<PatternId>,
    pub(super) root_rule: GrammarRuleId,
}

/// `version` is `major * 1000 + minor`.
///
/// # Panics
///
/// Panics if the rules are malformed. They are compiled in, and a test parses every version.
pub(super) fn parse_grammar(version: u32) -> Grammar {
    let mut parser = GrammarParser {
        schema_version: version,
        arena: PatternArena::new(),
        value_type_ids: HashMap::new(),
        tokens_by_definition: HashMap::new(),
        rule_patterns: Vec::new(),
        rule_names: Vec::new(),
        rule_ids: HashMap::new(),
    };
    for (name, content) in read_definitions() {
        if let Some(name) = name.strip_prefix("type ") {
            let kind = parser.parse_value_type(&content);
            parser.arena.value_types.push(kind);
            parser
                .value_type_ids
                .insert(name.to_owned(), parser.arena.value_types.len() as u32 - 1);
        } else {
            parser.tokens_by_definition.insert(name, content);
        }
    }
    let root = parser.intern_rule("cib");
    // Parsing a rule queues the rules that it refers to.
    let mut next_rule = 0;
    while let Some(name) = parser.rule_names.get(next_rule).cloned() {
        let content = if name == "anything" { ANY_CONTENT } else { parser.parse_definition(&name) };
        parser.rule_patterns.push(content);
        next_rule += 1;
    }
    Grammar { arena: parser.arena, rule_patterns: parser.rule_patterns, root_rule: root }
}

/// Returns the name and tokens of each definition. An indented line continues the previous
/// definition.
fn read_definitions() -> Vec<(String, Vec<String>)> {
    let mut definitions: Vec<(String, Vec<String>)> = Vec::new();
    for line in GRAMMAR_SOURCE.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        if line.starts_with(' ') {
            let (_, content) = definitions.last_mut().expect("the first line begins a definition");
            content.extend(tokenize(line));
        } else {
            let (name, content) = line.split_once('=').expect("a definition has a name");
            definitions.push((name.trim().to_owned(), tokenize(content)));
        }
    }
    definitions
}

/// Splits at blanks and around brackets and bars; words in quotes stay together.
fn tokenize(line: &str) -> Vec<String> {
    let mut tokens = Vec::new();
    let mut word = String::new();
    let mut quoted = false;
    for c in line.chars() {
        match c {
            '"' => quoted = !quoted,
            _ if quoted => word.push(c),
            ' ' | '(' | '{' | '|' | ')' | '}' => {
                if !word.is_empty() {
                    tokens.push(std::mem::take(&mut word));
                }
                if c != ' ' {
                    tokens.push(c.to_string());
                }
            }
            // Quantifiers and version bounds start a new token, although no space precedes them.
            '?' | '*' | '+' => {
                if !word.is_empty() {
                    tokens.push(std::mem::take(&mut word));
                }
                tokens.push(c.to_string());
            }
            '<' | '>' => {
                if !word.is_empty() {
                    tokens.push(std::mem::take(&mut word));
                }
                word.push(c);
            }
            _ => word.push(c),
        }
    }
    if !word.is_empty() {
        tokens.push(word);
    }
    tokens
}

struct GrammarParser {
    schema_version: u32,
    arena: PatternArena,
    value_type_ids: HashMap<String, ValueTypeId>,
    tokens_by_definition: HashMap<String, Vec<String>>,
    rule_patterns: Vec<PatternId>,
    rule_names: Vec<String>,
    rule_ids: HashMap<String, GrammarRuleId>,
}

struct TokenCursor<'t> {
    tokens: &'t [String],
    position: usize,
}

impl<'t> TokenCursor<'t> {
    fn peek(&self) -> Option<&'t str> {
        self.tokens.get(self.position).map(String::as_str)
    }

    fn next_token(&mut self) -> Option<&'t str> {
        let token = self.peek();
        self.position += 1;
        token
    }
}

impl GrammarParser {
    /// Returns the id of the rule `name`. A name that is seen for the first time is appended to
    /// `rule_names`, from which `parse_grammar` takes the rules to parse.
    fn intern_rule(&mut self, name: &str) -> GrammarRuleId {
        if let Some(known) = self.rule_ids.get(name) {
            return *known;
        }
        let rule_id = self.rule_names.len() as u32;
        self.rule_names.push(name.to_owned());
        self.rule_ids.insert(name.to_owned(), rule_id);
        rule_id
    }

    fn parse_definition(&mut self, name: &str) -> PatternId {
        let tokens =
            self.tokens_by_definition.get(name).unwrap_or_else(|| panic!("no rule {name}")).clone();
        let mut cursor = TokenCursor { tokens: &tokens, position: 0 };
        let content = self.parse_alternatives(&mut cursor);
        assert!(cursor.peek().is_none(), "trailing tokens in rule {name}");
        content
    }

    fn parse_value_type(&self, tokens: &[String]) -> ValueType {
        let (negative, mut rest) = match tokens.split_first() {
            Some((first, rest)) if first == "not" => (true, rest),
            _ => (false, tokens),
        };
        let mut values = Vec::new();
        while let Some((word, after)) = rest.split_first() {
            let has_version_bound = after.first().is_some_and(|next| next.starts_with(['<', '>']));
            if !has_version_bound || self.satisfies_version_bound(&after[0]) {
                values.push(word.clone());
            }
            rest = &after[usize::from(has_version_bound)..];
        }
        if negative { ValueType::NoneOf(values) } else { ValueType::OneOf(values) }
    }

    /// `bound_text` has the form ">=3.2" or "<4.0".
    fn satisfies_version_bound(&self, bound_text: &str) -> bool {
        let number = bound_text.trim_start_matches(['<', '>', '=']);
        let (major, minor) = number.split_once('.').expect("a version has two numbers");
        let number = |text: &str| text.parse::<u32>().expect("a version is a number");
        let bound = number(major) * 1000 + number(minor);
        if bound_text.starts_with('<') {
            self.schema_version < bound
        } else {
            self.schema_version >= bound
        }
    }

    fn parse_alternatives(&mut self, cursor: &mut TokenCursor<'_>) -> PatternId {
        let mut pattern = self.parse_sequence(cursor, false);
        while cursor.peek() == Some("|") {
            cursor.next_token();
            let next = self.parse_sequence(cursor, false);
            pattern = self.arena.choice(pattern, next);
        }
        pattern
    }

    /// Parses the items up to the next `|` or closing bracket. Items that belong to other schema
    /// versions are skipped. If that skips all of them, returns `NOT_ALLOWED`, so that this
    /// alternative disappears instead of matching empty content.
    fn parse_sequence(&mut self, cursor: &mut TokenCursor<'_>, is_interleaved: bool) -> PatternId {
        let (mut pattern, mut kept, mut skipped) = (EMPTY, 0, 0);
        while let Some(token) = cursor.peek() {
            if matches!(token, "|" | ")" | "}") {
                break;
            }
            let Some(item) = self.parse_quantified_item(cursor) else {
                skipped += 1;
                continue;
            };
            kept += 1;
            pattern = if is_interleaved {
                self.arena.interleave(pattern, item)
            } else {
                self.arena.sequence(pattern, item)
            };
        }
        if kept == 0 && skipped > 0 { NOT_ALLOWED } else { pattern }
    }

    /// Returns `None` if the item's version bound excludes this schema version.
    fn parse_quantified_item(&mut self, cursor: &mut TokenCursor<'_>) -> Option<PatternId> {
        let mut item = match cursor.next_token()? {
            "(" => {
                let inner = self.parse_alternatives(cursor);
                cursor.next_token();
                inner
            }
            "{" => {
                let inner = self.parse_sequence(cursor, true);
                cursor.next_token();
                inner
            }
            word => self.parse_atom(word),
        };
        if let Some(quantifier @ ("?" | "*" | "+")) = cursor.peek() {
            cursor.next_token();
            if quantifier != "?" {
                item = self.arena.one_or_more(item);
            }
            if quantifier != "+" {
                item = self.arena.choice(item, EMPTY);
            }
        }
        match cursor.peek().filter(|token| token.starts_with(['<', '>'])) {
            Some(bound_text) => {
                cursor.next_token();
                self.satisfies_version_bound(bound_text).then_some(item)
            }
            None => Some(item),
        }
    }

    fn parse_atom(&mut self, word: &str) -> PatternId {
        if let Some(fragment) = word.strip_prefix('%') {
            return self.parse_definition(&format!("%{fragment}"));
        }
        if let Some(attr) = word.strip_prefix('@') {
            let (name, kind) = attr.split_once(':').unwrap_or((attr, "text"));
            let kind = self.intern_value_type(kind);
            let name = self.arena.intern_name(name);
            return self.arena.intern(Pattern::Attr { name, value_type: kind });
        }
        let (name, rule) = word.split_once(':').unwrap_or((word, word));
        let rule = self.intern_rule(rule);
        let name = self.arena.intern_name(name);
        self.arena.intern(Pattern::Child { name, rule })
    }

    fn intern_value_type(&mut self, name: &str) -> ValueTypeId {
        if let Some(known) = self.value_type_ids.get(name) {
            return *known;
        }
        let kind = ValueType::from_builtin_name(name).unwrap_or_else(|| panic!("no type {name}"));
        self.arena.value_types.push(kind);
        let type_id = self.arena.value_types.len() as u32 - 1;
        self.value_type_ids.insert(name.to_owned(), type_id);
        type_id
    }
}
