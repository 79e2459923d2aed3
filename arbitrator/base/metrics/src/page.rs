//! Renders samples in Prometheus' text exposition format.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::Metric;

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The response to one scrape. Samples may be added in any order.
#[derive(Debug, Default)]
pub struct MetricsPage {
    /// The values of the leading labels of every sample.
    common_label_values: Vec<String>,
    /// Grouped by name, because the format requires a metric's samples to be adjacent.
    sample_lines_by_metric: BTreeMap<&'static str, (&'static Metric, String)>,
}

impl MetricsPage {
    pub fn with_common_labels(common_labels: &[&str]) -> Self {
        let common_labels = common_labels.iter().map(|value| (*value).to_owned()).collect();
        Self { common_label_values: common_labels, sample_lines_by_metric: BTreeMap::new() }
    }

    /// `labels` are the label values that follow the page's common ones.
    ///
    /// # Panics
    ///
    /// Panics if the number of values differs from the number of the metric's labels.
    pub fn add_sample(&mut self, metric: &'static Metric, labels: &[&str], value: f64) {
        let values =
            self.common_label_values.iter().map(String::as_str).chain(labels.iter().copied());
        assert_eq!(metric.labels.len(), values.clone().count(), "labels of {}", metric.name);
        let (_, out) =
            self.sample_lines_by_metric.entry(metric.name).or_insert((metric, String::new()));
        out.push_str(metric.name);
        for (n, (label, value)) in metric.labels.iter().zip(values).enumerate() {
            let _ = write!(out, "{}{label}=\"", if n == 0 { '{' } else { ',' });
            push_escaped_label(out, value);
            out.push('"');
        }
        let end = if metric.labels.is_empty() { "" } else { "}" };
        let _ = match value {
            f64::INFINITY => writeln!(out, "{end} +Inf"),
            f64::NEG_INFINITY => writeln!(out, "{end} -Inf"),
            _ => writeln!(out, "{end} {value}"),
        };
    }

    /// Writes 1 for true and 0 for false.
    pub fn add_bool_sample(&mut self, metric: &'static Metric, labels: &[&str], value: bool) {
        self.add_sample(metric, labels, u8::from(value).into());
    }

    /// Adds one sample per state, with the state as the last label. `current` gets 1, the others 0.
    pub fn add_state_set(
        &mut self,
        metric: &'static Metric,
        labels: &[&str],
        states: &[&str],
        current: &str,
    ) {
        for state in states {
            self.add_bool_sample(metric, &[labels, &[state]].concat(), *state == current);
        }
    }

    pub fn render(&self) -> String {
        let mut out = String::new();
        for (name, (metric, samples)) in &self.sample_lines_by_metric {
            let (help, kind) = (metric.help, metric.kind.as_str());
            let _ = write!(out, "# HELP {name} {help}\n# TYPE {name} {kind}\n{samples}");
        }
        out
    }
}

fn push_escaped_label(out: &mut String, value: &str) {
    for c in value.chars() {
        match c {
            '\\' => out.push_str(r"\\"),
            '"' => out.push_str("\\\""),
            '\n' => out.push_str(r"\n"),
            c => out.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MetricKind;

    static GATES_GAUGE: Metric = Metric {
        name: "house_gates",
        kind: MetricKind::Gauge,
        labels: &["house", "state"],
        help: "Gates by state",
    };
    static AGE_GAUGE: Metric = Metric {
        name: "house_age_seconds",
        kind: MetricKind::Gauge,
        labels: &["house"],
        help: "Its age",
    };

    #[test]
    fn samples_are_grouped_by_metric() {
        let mut page = MetricsPage::with_common_labels(&["a"]);
        page.add_sample(&GATES_GAUGE, &["open"], 2.0);
        page.add_sample(&AGE_GAUGE, &[], 1.5);
        page.add_sample(&GATES_GAUGE, &["shut"], f64::INFINITY);
        let text = "# HELP house_age_seconds Its age\n# TYPE house_age_seconds gauge\n\
                    house_age_seconds{house=\"a\"} 1.5\n\
                    # HELP house_gates Gates by state\n# TYPE house_gates gauge\n\
                    house_gates{house=\"a\",state=\"open\"} 2\n\
                    house_gates{house=\"a\",state=\"shut\"} +Inf\n";
        assert_eq!(page.render(), text);
        assert_eq!((AGE_GAUGE.unit(), GATES_GAUGE.unit()), (Some("seconds"), None));
    }

    #[test]
    fn label_values_are_escaped() {
        let mut page = MetricsPage::default();
        page.add_state_set(&GATES_GAUGE, &["\"\\\n"], &["open", "shut"], "shut");
        let line = r#"house_gates{house="\"\\\n",state="shut"} 1"#;
        assert!(page.render().lines().any(|l| l == line), "{}", page.render());
        assert!(page.render().contains(r#"state="open"} 0"#));
    }

    #[test]
    #[should_panic(expected = "labels of house_gates")]
    fn missing_label_value_panics() {
        MetricsPage::default().add_sample(&GATES_GAUGE, &["a"], 1.0);
    }
}
