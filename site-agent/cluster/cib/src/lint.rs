//! Finds values that the schema accepts as text, but that are invalid for their setting.
//!
//! An invalid date makes its condition false for ever, and an invalid timeout falls back to the
//! default. Pacemaker accepts both mistakes, so they are reported as warnings.

use crate::durations;
use crate::nvpair_lint;
use crate::rules;
use crate::schema::{Problem, Severity};
use crate::time::Moment;
use crate::xml::{Document, Element};

/// Returns the problems in document order.
pub fn find_invalid_values(doc: &Document) -> Vec<Problem> {
    let mut problems = Vec::new();
    let configuration = doc.root().child("configuration");
    for element in configuration.into_iter().flat_map(Element::descendants) {
        let mut warn = |message: String, hint: &str| {
            let problem = Problem::new(element, message, hint);
            problems.push(Problem { severity: Severity::Warning, ..problem });
        };
        match element.name() {
            "date_expression" => warn_of_invalid_dates(element, &mut warn),
            "duration" if rules::parse_duration_element(element).is_none() => {
                warn("its fields must be integers".to_owned(), "for example hours=\"12\"");
            }
            "date_spec" => warn_of_invalid_date_ranges(element, &mut warn),
            "op" | "op_expression" => problems.extend(durations::find_invalid_in_element(element)),
            "nvpair" => match nvpair_lint::check_name_and_value(element) {
                Some(problem) => problems.push(problem),
                None => problems.extend(durations::find_invalid_in_element(element)),
            },
            "operations" => problems.extend(nvpair_lint::find_duplicate_operations(element)),
            _ => {}
        }
    }
    problems
}

fn warn_of_invalid_dates(expression: Element<'_>, warn: &mut dyn FnMut(String, &str)) {
    let Some(now) = Moment::from_epoch_seconds(0, 0) else {
        return;
    };
    for name in ["start", "end"] {
        if let Some(text) = expression.attr(name)
            && Moment::parse(text, now).is_none()
        {
            let message = format!("{name}={text:?} is not a valid date: the condition never holds");
            warn(message, "for example 2026-09-24 00:30:00 +01:00, 2026-267 or 2026-W39-4");
        }
    }
}

fn warn_of_invalid_date_ranges(spec: Element<'_>, warn: &mut dyn FnMut(String, &str)) {
    for (name, range) in spec.attrs().filter(|(name, _)| !matches!(*name, "id" | "moon")) {
        if rules::range_contains(range, 0).is_none() {
            let message =
                format!("{name}={range:?} is not a valid range: the condition never holds");
            warn(message, "for example 12, 9-17, 9- or -17");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lint_messages(xml: &str) -> Vec<String> {
        let text = format!("<cib><configuration>{xml}</configuration></cib>");
        find_invalid_values(&Document::parse(text).unwrap())
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn valid_values_produce_no_problems() {
        let messages = lint_messages(
            "<cluster_property_set><nvpair name='stonith-enabled'/><nvpair name='fencing-enabled'/>
             <nvpair name='my-own-thing'/></cluster_property_set>
             <meta_attributes><nvpair name='stonith-enabledd'/></meta_attributes>
             <date_expression start='2005-020' end='12:30'><duration hours='1'/></date_expression>
             <date_spec id='x' hours='9-17' weekdays='1-' moon='?'/>
             <op interval='0' timeout='PT5M' start-delay='5 sec'/>",
        );
        assert_eq!(messages, Vec::<String>::new());
    }

    #[test]
    fn invalid_values_produce_warnings() {
        for (xml, expected) in [
            (
                "<cluster_property_set><nvpair name='stonith-enabeld'/></cluster_property_set>",
                "did you mean stonith-enabled?",
            ),
            ("<date_expression start='tomorrow'/>", "start=\"tomorrow\" is not a valid date"),
            ("<duration hours='x'/>", "must be integers"),
            ("<date_spec hours='9-17,20'/>", "hours=\"9-17,20\" is not a valid range"),
            ("<op interval='1d'/>", "interval=\"1d\" is not a valid duration"),
            ("<op_expression interval='often'/>", "is not a valid duration"),
        ] {
            let messages = lint_messages(xml);
            assert!(messages.len() == 1 && messages[0].contains(expected), "{xml}: {messages:?}");
            assert!(messages[0].contains("warning"), "{messages:?}");
        }
    }
}
