//! The report as JUnit XML. Every check and every phase is a test case.

use std::fmt::Write as _;

use tierce_cib::xml::escaped;

use super::report::{Report, Verdict};

struct TestCase {
    classname_suffix: String,
    name: String,
    duration_ms: f64,
    failure_message: Option<String>,
}

pub fn render_junit(report: &Report) -> String {
    let mut cases = Vec::new();
    let mut add_case = |group: &str, name: &str, ms: f64, failure: Option<String>| {
        cases.push(TestCase {
            classname_suffix: group.to_owned(),
            name: name.to_owned(),
            duration_ms: ms,
            failure_message: failure,
        });
    };
    for c in &report.preflight {
        add_case("preflight", &c.name, 0.0, c.failure().map(ToString::to_string));
    }
    for phase in &report.phases {
        let failure_text = || match phase.failures.as_slice() {
            [] => "failed".to_owned(),
            failure_text => failure_text.join("; "),
        };
        add_case(
            "phase",
            &phase.name,
            phase.end_ms - phase.start_ms,
            (!phase.passed).then(failure_text),
        );
    }
    for c in &report.validation {
        add_case("validation", &c.name, 0.0, c.failure().map(ToString::to_string));
    }
    for loss in &report.loss_forecasts {
        let failure = (!loss.unattended).then(|| loss.reason.clone());
        add_case("loss", &format!("{} without {}", loss.ticket, loss.site), 0.0, failure);
    }
    let ran_twice = report.overlap_ms > 0.0 || report.stale_answers > 0;
    let overlap =
        format!("{} ms at two sites, {} stale answers", report.overlap_ms, report.stale_answers);
    if report.verdict != Verdict::Refused {
        add_case("safety", "overlap", 0.0, ran_twice.then_some(overlap));
    }
    add_case("verdict", "verdict", 0.0, (!report.passed()).then(|| report.summary.clone()));
    let failures = cases.iter().filter(|c| c.failure_message.is_some()).count();
    let (name, tests, time) =
        (escaped(&format!("tierce {}", report.drill)), cases.len(), report.duration_ms);
    let mut out = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites name=\"tierce\" \
         tests=\"{tests}\" failures=\"{failures}\">\n<testsuite name=\"{name}\" tests=\"{tests}\" \
         failures=\"{failures}\" errors=\"0\" skipped=\"0\" time=\"{:.3}\" timestamp=\"{}\">\n",
        time / 1e3,
        escaped(&report.started)
    );
    write_properties(&mut out, report);
    for TestCase { classname_suffix: group, name, duration_ms: ms, failure_message: failure } in
        &cases
    {
        let _ = write!(
            out,
            "<testcase classname=\"tierce.{}.{group}\" name=\"{}\" time=\"{:.3}\"",
            escaped(&report.drill),
            escaped(name),
            ms / 1e3
        );
        let _ = match failure {
            Some(message) => {
                writeln!(out, "><failure message=\"{}\"/></testcase>", escaped(message))
            }
            None => writeln!(out, "/>"),
        };
    }
    out + "</testsuite>\n</testsuites>\n"
}

fn write_properties(out: &mut String, report: &Report) {
    let score = report.score.as_ref().map(|s| s.total.to_string());
    let values = [
        ("verdict", Some(report.verdict.as_str().to_owned())),
        ("score", score),
        ("operator", Some(report.operator.clone())),
        ("digest", report.config_digest.clone()),
        ("ticket", report.scope.as_ref().map(|s| s.ticket.clone())),
        ("left", report.leftovers.clone()),
    ];
    *out += "<properties>\n";
    for (name, value) in values.into_iter().filter_map(|(n, v)| Some((n, v?))) {
        let _ = writeln!(out, "<property name=\"{name}\" value=\"{}\"/>", escaped(&value));
    }
    *out += "</properties>\n";
}

#[cfg(test)]
mod tests {
    use super::super::report::tests::sample_report;
    use super::*;

    #[test]
    fn checks_and_phases_become_escaped_test_cases() {
        let page = render_junit(&sample_report());
        // The cases are: quorum, two phases, term, overlap and verdict.
        assert_eq!(page.matches("<testcase ").count(), 6, "{page}");
        assert!(page.contains("tests=\"6\" failures=\"3\""), "{page}");
        assert_eq!(page.matches("<failure ").count(), 3, "{page}");
        assert!(page.contains("it \u{fffd}[31mended &amp; &lt;b&gt;\u{fffd}"), "{page}");
        assert!(!page.contains("<b>") && !page.contains("<script>"), "{page}");
        assert!(page.contains("name=\"score\""), "{page}");
    }
}
