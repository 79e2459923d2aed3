//! Evaluates a `rule` for a moment, a node, a resource and an operation.
//!
//! A [`RuleContext`] holds the inputs that a rule can test. A condition on an input that the
//! context lacks is false. For example, cluster options have no node, so a condition on node
//! attributes is false there, even with "ne". A malformed condition is false too, because a rule
//! must not take effect by mistake. [`crate::lint`] reports malformed dates, ranges and durations.
//!
//! Comparisons work like this:
//! - Without a `type`, eq and ne compare strings. The other operations compare integers, or numbers
//!   if one of the values has a decimal point.
//! - Strings are compared without regard to case.
//! - If a value is not a valid integer or number, both are compared as strings.
//! - If one side is missing, only "ne" holds. If both are missing, only "eq" holds.

use crate::ids::IdIndex;
use crate::time::{CalendarFields, CalendarSpan, Moment};
use crate::values;
use crate::xml::Element;
use std::cell::Cell;
use std::cmp::Ordering;

pub type ValueLookup<'s> = &'s dyn Fn(&str) -> Option<&'s str>;

/// The agent of the resource that a rule is evaluated for.
#[derive(Clone, Copy, Debug)]
pub struct RuleAgent<'s> {
    pub class: &'s str,
    /// `None` for classes that have no providers.
    pub provider: Option<&'s str>,
    pub agent_type: &'s str,
}

/// The operation that a rule is evaluated for.
#[derive(Clone, Copy, Debug)]
pub struct RuleOperation<'s> {
    pub name: &'s str,
    pub interval_ms: u64,
}

/// The inputs of rule evaluation. A condition on an absent input is false.
#[derive(Clone, Default)]
pub struct RuleContext<'s> {
    /// The evaluation time, with the UTC offset of the cluster's local time.
    pub now: Option<Moment>,
    /// Includes built-in attributes such as `#uname`.
    pub node_attributes: Option<ValueLookup<'s>>,
    /// The resource's parameters, for `value-source="param"`.
    pub resource_parameters: Option<ValueLookup<'s>>,
    /// The resource's meta-attributes, for `value-source="meta"`.
    pub meta_attributes: Option<ValueLookup<'s>>,
    /// The text that a location constraint's `rsc-pattern` has matched, followed by the pattern's
    /// capture groups. They replace `%0` to `%9` in attribute names.
    pub pattern_captures: &'s [&'s str],
    pub agent: Option<RuleAgent<'s>>,
    pub operation: Option<RuleOperation<'s>>,
    /// Receives the earliest time at which a date condition may change its result, in seconds since
    /// 1970. `date_spec` conditions are not included, and are only re-evaluated at the
    /// `cluster-recheck-interval`.
    pub next_result_change_at: Option<&'s Cell<Option<i64>>>,
}

impl RuleContext<'_> {
    /// Returns whether the rule holds in this context. An `id-ref` is followed, and a dangling or
    /// circular one evaluates to `false`.
    pub fn evaluate_rule<'a>(&self, rule: Element<'a>, ids: &IdIndex<'a>) -> bool {
        self.evaluate_nested_rule(rule, ids, &[])
    }

    fn evaluate_nested_rule<'a>(
        &self,
        rule: Element<'a>,
        ids: &IdIndex<'a>,
        ancestors: &[Element<'a>],
    ) -> bool {
        let Some(rule) = ids.resolve_ref(rule).filter(|rule| !ancestors.contains(rule)) else {
            return false;
        };
        let mut path = ancestors.to_vec();
        path.push(rule);
        let is_or = rule.attr("boolean-op").is_some_and(|op| op.eq_ignore_ascii_case("or"));
        let mut conditions = rule.children();
        if is_or {
            conditions.any(|condition| self.evaluate_condition(condition, ids, &path))
        } else {
            conditions.all(|condition| self.evaluate_condition(condition, ids, &path))
        }
    }

    /// Replaces `%0` to `%9` in `text` with the entries of `pattern_captures`. If that list is
    /// empty, the text is returned unchanged.
    pub fn expand_captures(&self, text: &str) -> String {
        let mut out = String::with_capacity(text.len());
        let mut rest = text;
        while let Some(index) = rest.find('%').filter(|_| !self.pattern_captures.is_empty()) {
            out.push_str(&rest[..index]);
            rest = &rest[index + 1..];
            let Some(digit) = rest.chars().next().and_then(|c| c.to_digit(10)) else {
                out.push('%');
                continue;
            };
            rest = &rest[1..];
            out.push_str(self.pattern_captures.get(digit as usize).copied().unwrap_or(""));
        }
        out.push_str(rest);
        out
    }

    fn evaluate_condition<'a>(
        &self,
        condition: Element<'a>,
        ids: &IdIndex<'a>,
        ancestors: &[Element<'a>],
    ) -> bool {
        match condition.name() {
            "rule" => self.evaluate_nested_rule(condition, ids, ancestors),
            "expression" => self.evaluate_attribute_expression(condition).unwrap_or(false),
            "date_expression" => self.evaluate_date_expression(condition).unwrap_or(false),
            "op_expression" => self.evaluate_op_expression(condition).unwrap_or(false),
            "rsc_expression" => self.evaluate_rsc_expression(condition).unwrap_or(false),
            _ => false,
        }
    }

    /// Returns `None` if the expression is malformed or the context has no node.
    fn evaluate_attribute_expression(&self, expression: Element<'_>) -> Option<bool> {
        let node = self.node_attributes?;
        let name = expression.attr("attribute")?;
        let actual =
            if name.contains('%') { node(&self.expand_captures(name)) } else { node(name) };
        let literal = expression.attr("value");
        let expected = match expression.attr("value-source") {
            Some("param") => self.resource_parameters.and_then(|lookup| lookup(literal?)),
            Some("meta") => self.meta_attributes.and_then(|lookup| lookup(literal?)),
            _ => literal,
        };
        let operation = expression.attr("operation")?;
        match operation {
            "defined" => return Some(actual.is_some()),
            "not_defined" => return Some(actual.is_none()),
            _ => {}
        }
        let (Some(left), Some(right)) = (actual, expected) else {
            return match operation {
                "eq" => Some(actual.is_none() && expected.is_none()),
                "ne" => Some(actual.is_some() || expected.is_some()),
                _ => Some(false),
            };
        };
        let order =
            compare_values(left, right, comparison_type(expression, operation, left, right));
        match operation {
            "eq" => Some(order.is_eq()),
            "ne" => Some(order.is_ne()),
            "lt" => Some(order.is_lt()),
            "lte" => Some(order.is_le()),
            "gt" => Some(order.is_gt()),
            "gte" => Some(order.is_ge()),
            _ => None,
        }
    }

    /// Returns `None` if the expression is malformed or the context has no time.
    fn evaluate_date_expression(&self, expression: Element<'_>) -> Option<bool> {
        let now = self.now?;
        let moment = |name: &str| match expression.attr(name) {
            None => Some(None),
            Some(text) => Moment::parse(text, now).map(Some),
        };
        match expression.attr("operation").unwrap_or("in_range") {
            "gt" => {
                let start = moment("start")??;
                if now <= start {
                    self.note_result_change_at(start.epoch_seconds().saturating_add(1));
                }
                Some(now > start)
            }
            "lt" => {
                let end = moment("end")??;
                if now < end {
                    self.note_result_change_at(end.epoch_seconds());
                }
                Some(now < end)
            }
            "in_range" => {
                let start = moment("start")?;
                let end = match (moment("end")?, start, expression.child("duration")) {
                    (None, Some(start), Some(duration)) => {
                        Some(start.checked_add(&parse_duration_element(duration)?)?)
                    }
                    (end, ..) => end,
                };
                self.evaluate_date_range(now, start, end)
            }
            "date_spec" => {
                let spec = expression.child("date_spec");
                spec.map_or(Some(true), |spec| matches_date_spec(spec, now.calendar_fields()))
            }
            _ => None,
        }
    }

    fn evaluate_date_range(
        &self,
        now: Moment,
        start: Option<Moment>,
        end: Option<Moment>,
    ) -> Option<bool> {
        if start.is_none() && end.is_none() {
            return None;
        }
        if let Some(start) = start.filter(|start| now < *start) {
            self.note_result_change_at(start.epoch_seconds());
            return Some(false);
        }
        if let Some(end) = end {
            if now <= end {
                self.note_result_change_at(end.epoch_seconds().saturating_add(1));
            }
            return Some(now <= end);
        }
        Some(true)
    }

    fn note_result_change_at(&self, epoch_seconds: i64) {
        if let Some(next) = self.next_result_change_at {
            next.set(Some(next.get().map_or(epoch_seconds, |known| known.min(epoch_seconds))));
        }
    }

    fn evaluate_op_expression(&self, expression: Element<'_>) -> Option<bool> {
        let operation = self.operation?;
        let name_matches = expression.attr("name")? == operation.name;
        let interval_matches = match expression.attr("interval") {
            None => true,
            Some(text) => values::parse_duration_ms(text)? == operation.interval_ms,
        };
        Some(name_matches && interval_matches)
    }

    fn evaluate_rsc_expression(&self, expression: Element<'_>) -> Option<bool> {
        let agent = self.agent?;
        let attr_matches = |name: &str, value: Option<&str>| {
            expression.attr(name).is_none_or(|wanted| Some(wanted) == value)
        };
        Some(
            attr_matches("class", Some(agent.class))
                && attr_matches("provider", agent.provider)
                && attr_matches("type", Some(agent.agent_type)),
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ComparisonType {
    String,
    Integer,
    Number,
    Version,
}

fn comparison_type(
    expression: Element<'_>,
    operation: &str,
    left: &str,
    right: &str,
) -> ComparisonType {
    match expression.attr("type") {
        Some("string") => ComparisonType::String,
        Some("integer") => ComparisonType::Integer,
        Some("number") => ComparisonType::Number,
        Some("version") => ComparisonType::Version,
        _ if matches!(operation, "eq" | "ne") => ComparisonType::String,
        _ if left.contains('.') || right.contains('.') => ComparisonType::Number,
        _ => ComparisonType::Integer,
    }
}

fn compare_values(left: &str, right: &str, kind: ComparisonType) -> Ordering {
    let typed = match kind {
        ComparisonType::String => None,
        ComparisonType::Integer => values::parse_leading_integer(left)
            .zip(values::parse_leading_integer(right))
            .map(|(left, right)| left.cmp(&right)),
        ComparisonType::Number => values::parse_leading_float(left)
            .zip(values::parse_leading_float(right))
            .and_then(|(left, right)| left.partial_cmp(&right)),
        ComparisonType::Version => Some(compare_versions(left, right)),
    };
    typed.unwrap_or_else(|| {
        let lower = |text: &str| text.to_ascii_lowercase();
        lower(left).cmp(&lower(right))
    })
}

/// Versions are numbers separated by dots. A missing or invalid number counts as zero.
fn compare_versions(left: &str, right: &str) -> Ordering {
    let parts = |text: &str| -> Vec<i64> {
        text.split('.').map(|part| part.trim().parse().unwrap_or(0)).collect()
    };
    let (mut left, mut right) = (parts(left), parts(right));
    let length = left.len().max(right.len());
    left.resize(length, 0);
    right.resize(length, 0);
    left.cmp(&right)
}

/// Returns `None` if a field is not an integer or the sum overflows.
pub fn parse_duration_element(duration: Element<'_>) -> Option<CalendarSpan> {
    let mut span = CalendarSpan::default();
    for (name, value) in duration.attrs() {
        let (field, factor) = match name {
            "years" => (&mut span.years, 1),
            "months" => (&mut span.months, 1),
            "weeks" => (&mut span.days, 7),
            "days" => (&mut span.days, 1),
            "hours" => (&mut span.seconds, 3600),
            "minutes" => (&mut span.seconds, 60),
            "seconds" => (&mut span.seconds, 1),
            _ => continue,
        };
        let value: i64 = value.trim().parse().ok()?;
        *field = field.checked_add(value.checked_mul(factor)?)?;
    }
    Some(span)
}

/// Returns `None` if a range is malformed.
fn matches_date_spec(spec: Element<'_>, now: CalendarFields) -> Option<bool> {
    for (name, range) in spec.attrs() {
        let value = match name {
            "years" => now.year,
            "months" => now.month,
            "monthdays" => now.month_day,
            "yeardays" => now.year_day,
            "weekdays" => now.week_day,
            "weekyears" => now.iso_week_year,
            "weeks" => now.iso_week,
            "hours" => now.hour,
            "minutes" => now.minute,
            "seconds" => now.second,
            _ => continue,
        };
        if !range_contains(range, value)? {
            return Some(false);
        }
    }
    Some(true)
}

/// `range` is inclusive, and has the form "12", "9-17", "9-" or "-17". Returns `None` for anything
/// else.
pub(crate) fn range_contains(range: &str, value: i64) -> Option<bool> {
    let (low, high) = match range.split_once('-') {
        None => {
            let only = range.trim().parse().ok()?;
            (Some(only), Some(only))
        }
        Some((low, high)) => {
            let bound = |text: &str| match text.trim() {
                "" => Some(None),
                text => text.parse::<i64>().ok().map(Some),
            };
            (bound(low)?, bound(high)?)
        }
    };
    if low.is_none() && high.is_none() {
        return None;
    }
    Some(low.is_none_or(|low| low <= value) && high.is_none_or(|high| value <= high))
}

#[cfg(test)]
mod tests;
