//! The subset of XPath that people use with `cibadmin --xpath`.
//!
//! It supports `/cib/status`, `//primitive`, `*`, `[@id='a']`, `[@id='a' and @type!='b']`,
//! `[not(@id)]`, `[2]` and `[nvpair/@name='x']`. A last step `/@name` selects the values of an
//! attribute, and `|` joins several queries. Any other syntax is refused with an error that shows
//! where parsing stopped, and is never approximated.

use crate::xml::Element;
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid XPath query at {remaining:?}: {reason} (supported: /a/b, //a, *, [@x='y'], [@x], \
     and, or, not(), [2], @x at the end, |)"
)]
pub struct QueryError {
    /// The unparsed suffix of the query.
    pub remaining: String,
    pub reason: &'static str,
}

#[derive(Clone, Debug, PartialEq)]
pub enum QueryMatch<'a> {
    Element(Element<'a>),
    AttributeValue(&'a str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    union_paths: Vec<LocationPath>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LocationPath {
    is_absolute: bool,
    steps: Vec<LocationStep>,
    selected_attribute: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct LocationStep {
    /// True if `//` precedes the step, so that it selects among all descendants and not only
    /// children.
    matches_any_depth: bool,
    /// `None` for the wildcard `*`.
    element_name: Option<String>,
    predicates: Vec<Predicate>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Predicate {
    Position(usize),
    /// Without a comparison, true if the path selects anything.
    Path(LocationPath, Option<Comparison>),
    And(Box<Predicate>, Box<Predicate>),
    Or(Box<Predicate>, Box<Predicate>),
    Not(Box<Predicate>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Comparison {
    /// True for `=`, false for `!=`.
    expects_equal: bool,
    value: String,
}

/// Limits nested brackets and parentheses, and with them the parser's recursion.
const MAX_NESTING: usize = 16;

impl Query {
    /// Parses one path, or several joined by `|`.
    ///
    /// # Errors
    ///
    /// Fails on invalid syntax, unsupported XPath features or excessive nesting.
    pub fn parse(text: &str) -> Result<Query, QueryError> {
        let mut parser = QueryParser { remaining: text.trim(), nesting_depth: 0 };
        let mut paths = vec![parser.parse_path()?];
        while parser.consume_token("|") {
            paths.push(parser.parse_path()?);
        }
        if parser.remaining.is_empty() {
            Ok(Query { union_paths: paths })
        } else {
            Err(parser.error_at_position("unexpected text"))
        }
    }

    /// Concatenates the matches of the `|` alternatives, without removing duplicates between them.
    pub fn evaluate<'a>(&self, root: Element<'a>) -> Vec<QueryMatch<'a>> {
        let mut matches = Vec::new();
        for path in &self.union_paths {
            for element in path.select_elements(ContextNode::Document(root)) {
                match &path.selected_attribute {
                    None => matches.push(QueryMatch::Element(element)),
                    Some(name) => {
                        matches.extend(element.attr(name).map(QueryMatch::AttributeValue));
                    }
                }
            }
        }
        matches
    }
}

#[derive(Clone, Copy)]
enum ContextNode<'a> {
    /// XPath's document node, whose only child is the root element.
    Document(Element<'a>),
    Element(Element<'a>),
}

impl LocationPath {
    fn select_elements<'a>(&self, start: ContextNode<'a>) -> Vec<Element<'a>> {
        let (mut current, mut from_document) = match start {
            ContextNode::Document(root) => (vec![root], true),
            ContextNode::Element(element) => (vec![element], false),
        };
        for step in &self.steps {
            let mut next = Vec::new();
            let mut visited = BTreeSet::new();
            for element in &current {
                step.collect_matches(*element, from_document, &mut next, &mut visited);
            }
            (current, from_document) = (next, false);
        }
        current
    }

    fn select_attribute_values<'a>(&self, element: Element<'a>) -> Vec<Option<&'a str>> {
        let found = self.select_elements(ContextNode::Element(element));
        match &self.selected_attribute {
            None => found.iter().map(|_| None).collect(),
            Some(name) => found.iter().filter_map(|element| element.attr(name)).map(Some).collect(),
        }
    }
}

impl LocationStep {
    /// Appends the elements that this step selects below `element`, unless `visited` has them. If
    /// `from_document` is set, `element` is the root and the step starts above it, so the root
    /// itself can match.
    fn collect_matches<'a>(
        &self,
        element: Element<'a>,
        from_document: bool,
        matches: &mut Vec<Element<'a>>,
        visited: &mut BTreeSet<crate::xml::NodeId>,
    ) {
        // In `//a[2]`, positions count among siblings, so candidates are grouped by parent.
        let mut parents = Vec::new();
        if self.matches_any_depth {
            parents.push(element);
            parents.extend(element.descendants());
        } else if !from_document {
            parents.push(element);
        }
        let name_matches = |child: &Element<'a>| {
            self.element_name.as_deref().is_none_or(|name| child.name() == name)
        };
        let mut groups: Vec<Vec<Element<'a>>> = Vec::new();
        if from_document && name_matches(&element) {
            groups.push(vec![element]);
        }
        groups
            .extend(parents.iter().map(|parent| parent.children().filter(name_matches).collect()));
        for mut group in groups {
            for predicate in &self.predicates {
                let mut position = 0;
                group.retain(|element| {
                    position += 1;
                    predicate.matches(*element, position)
                });
            }
            matches.extend(group.into_iter().filter(|element| visited.insert(element.node_id())));
        }
    }
}

impl Predicate {
    fn matches(&self, element: Element<'_>, position: usize) -> bool {
        match self {
            Predicate::Position(wanted) => position == *wanted,
            Predicate::Path(path, None) => !path.select_attribute_values(element).is_empty(),
            Predicate::Path(path, Some(Comparison { expects_equal: equal, value })) => path
                .select_attribute_values(element)
                .into_iter()
                .any(|found| (found.unwrap_or("") == value.as_str()) == *equal),
            Predicate::And(a, b) => a.matches(element, position) && b.matches(element, position),
            Predicate::Or(a, b) => a.matches(element, position) || b.matches(element, position),
            Predicate::Not(predicate) => !predicate.matches(element, position),
        }
    }
}

struct QueryParser<'t> {
    remaining: &'t str,
    nesting_depth: usize,
}

impl QueryParser<'_> {
    fn error_at_position(&self, reason: &'static str) -> QueryError {
        QueryError { remaining: self.remaining.to_owned(), reason }
    }

    /// Also skips surrounding whitespace. Consumes nothing if the token is absent.
    fn consume_token(&mut self, token: &str) -> bool {
        let Some(rest) = self.remaining.trim_start().strip_prefix(token) else {
            return false;
        };
        self.remaining = rest.trim_start();
        true
    }

    fn parse_name(&mut self) -> Result<String, QueryError> {
        let is_part = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-' | '.');
        let end = self.remaining.find(|c| !is_part(c)).unwrap_or(self.remaining.len());
        if end == 0 || !self.remaining.starts_with(|c: char| c.is_alphabetic() || c == '_') {
            return Err(self.error_at_position("a name is expected"));
        }
        let name = self.remaining[..end].to_owned();
        self.remaining = &self.remaining[end..];
        if self.remaining.starts_with("::") || self.remaining.starts_with('(') {
            return Err(self.error_at_position("axes and functions are not supported"));
        }
        Ok(name)
    }

    fn parse_path(&mut self) -> Result<LocationPath, QueryError> {
        let (mut steps, mut attribute) = (Vec::new(), None);
        let mut any_depth = self.consume_token("//");
        let absolute = any_depth || self.consume_token("/");
        loop {
            if self.consume_token("@") {
                if any_depth {
                    steps.push(LocationStep {
                        matches_any_depth: any_depth,
                        element_name: None,
                        predicates: Vec::new(),
                    });
                }
                attribute = Some(self.parse_name()?);
                break;
            }
            let name = if self.consume_token("*") { None } else { Some(self.parse_name()?) };
            let mut predicates = Vec::new();
            while self.consume_token("[") {
                predicates.push(self.parse_disjunction()?);
                if !self.consume_token("]") {
                    return Err(self.error_at_position("] is expected"));
                }
            }
            steps.push(LocationStep {
                matches_any_depth: any_depth,
                element_name: name,
                predicates,
            });
            any_depth = self.consume_token("//");
            if !any_depth && !self.consume_token("/") {
                break;
            }
        }
        Ok(LocationPath { is_absolute: absolute, steps, selected_attribute: attribute })
    }

    fn parse_disjunction(&mut self) -> Result<Predicate, QueryError> {
        self.nesting_depth += 1;
        if self.nesting_depth > MAX_NESTING {
            return Err(self.error_at_position("nested too deep"));
        }
        let mut predicate = self.parse_conjunction()?;
        while self.consume_keyword("or") {
            predicate = Predicate::Or(Box::new(predicate), Box::new(self.parse_conjunction()?));
        }
        self.nesting_depth -= 1;
        Ok(predicate)
    }

    fn parse_conjunction(&mut self) -> Result<Predicate, QueryError> {
        let mut predicate = self.parse_condition()?;
        while self.consume_keyword("and") {
            predicate = Predicate::And(Box::new(predicate), Box::new(self.parse_condition()?));
        }
        Ok(predicate)
    }

    fn consume_keyword(&mut self, keyword: &str) -> bool {
        let Some(after) = self.remaining.trim_start().strip_prefix(keyword) else {
            return false;
        };
        after.starts_with([' ', '(', '@', '\t']) && self.consume_token(keyword)
    }

    fn parse_condition(&mut self) -> Result<Predicate, QueryError> {
        let digits = self.remaining.bytes().take_while(u8::is_ascii_digit).count();
        if digits > 0 {
            let number = self.remaining[..digits]
                .parse()
                .map_err(|_| self.error_at_position("the position is too large"))?;
            self.remaining = self.remaining[digits..].trim_start();
            return Ok(Predicate::Position(number));
        }
        if self.consume_token("not(") {
            let predicate = self.parse_disjunction()?;
            return self.expect_closing_paren(Predicate::Not(Box::new(predicate)));
        }
        if self.consume_token("(") {
            let predicate = self.parse_disjunction()?;
            return self.expect_closing_paren(predicate);
        }
        let path = self.parse_path()?;
        if path.is_absolute {
            return Err(self.error_at_position("a path in brackets must be relative"));
        }
        let equal = if self.consume_token("!=") {
            false
        } else if self.consume_token("=") {
            true
        } else {
            return Ok(Predicate::Path(path, None));
        };
        if path.selected_attribute.is_none() {
            return Err(self.error_at_position("only attributes have values"));
        }
        let quote = self.remaining.chars().next().filter(|c| matches!(c, '\'' | '"'));
        let quote = quote.ok_or_else(|| self.error_at_position("a quoted value is expected"))?;
        let inside = &self.remaining[1..];
        let end =
            inside.find(quote).ok_or_else(|| self.error_at_position("the quote is not closed"))?;
        let value = inside[..end].to_owned();
        self.remaining = inside[end + 1..].trim_start();
        Ok(Predicate::Path(path, Some(Comparison { expects_equal: equal, value })))
    }

    fn expect_closing_paren(&mut self, predicate: Predicate) -> Result<Predicate, QueryError> {
        if self.consume_token(")") {
            Ok(predicate)
        } else {
            Err(self.error_at_position(") is expected"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::Document;

    const SAMPLE_CIB: &str =
        "<cib><a id='1' x='p'><n name='k' value='v'/></a><a id='2' x='q'><n name='k'/>
        <b><a id='3'/></b></a><s/></cib>";

    fn format_query_matches(query: &str) -> String {
        let doc = Document::parse(SAMPLE_CIB).unwrap();
        let found =
            Query::parse(query).unwrap_or_else(|error| panic!("{error}")).evaluate(doc.root());
        let ids: Vec<&str> = found
            .iter()
            .map(|found| match found {
                QueryMatch::Element(element) => element.id().unwrap_or(element.name()),
                QueryMatch::AttributeValue(value) => value,
            })
            .collect();
        ids.join(" ")
    }

    #[test]
    fn supported_queries_select_expected_nodes() {
        for (query, expected) in [
            ("/cib", "cib"),
            ("/cib/a", "1 2"),
            ("//a", "1 2 3"),
            ("/cib//a[@id='3']", "3"),
            ("//a[@id=\"1\" or @x='q']", "1 2"),
            ("//a[@id!='1' and @x]", "2"),
            ("//a[not(@x)]/@id", "3"),
            ("/cib/a[2]", "2"),
            ("/cib/*[3]", "s"),
            ("//a[n/@value='v']", "1"),
            ("//a[b]", "2"),
            ("//a[b/a[@id='3']]", "2"),
            ("/a", ""),
            ("//s | //b", "s b"),
            (" //a [ @id = '1' ] / n ", "n"),
            ("cib/s", "s"),
            ("//@id", "1 2 3"),
        ] {
            assert_eq!(format_query_matches(query), expected, "{query}");
        }
    }

    #[test]
    fn parse_rejects_invalid_and_unsupported_syntax() {
        for query in [
            "",
            "/",
            "//a[",
            "//a[@id='1]",
            "//a[@id=1]",
            "//a[position()=1]",
            "//a/parent::b",
            "//a[contains(@id,'1')]",
            "//a]",
            "//a/text()",
            "//a[n='x']",
            "//a/..",
            "//a[/b]",
        ] {
            assert!(Query::parse(query).is_err(), "{query}");
        }
        let nested = format!("//a{}{}", "[not(a".repeat(40), ")]".repeat(40));
        assert!(Query::parse(&nested).is_err());
    }
}
