//! The outcomes of parts, and the summary at the end of a run. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// A test or a part that lacks its privileges, programs or data.
#[derive(Clone)]
pub(crate) struct SkippedTest {
    name: String,
    missing_prerequisite: String,
    remedy: String,
}

impl SkippedTest {
    pub(crate) fn new(name: &str, missing: &str, remedy: &str) -> Self {
        Self { name: name.into(), missing_prerequisite: missing.into(), remedy: remedy.into() }
    }
}

/// Parses `$TIERCE_SKIP_LOG`. Each line has three fields between tabs: `BINARY_ID TEST_NAME`, what
/// is missing, and how to get it. An incomplete line still counts as a skip.
pub(crate) fn parse_skip_log(text: &str) -> impl Iterator<Item = SkippedTest> {
    text.lines().map(|line| {
        let mut fields = line.splitn(3, '\t');
        let [name, missing, remedy] = [(); 3].map(|()| fields.next().unwrap_or("unknown"));
        SkippedTest::new(name, missing, remedy)
    })
}

/// Scripts and test tools report a skip with a line that starts with `SKIPPED: `.
pub(crate) fn skips_in_output(part: &str, log: &str) -> impl Iterator<Item = SkippedTest> {
    let reasons = log.lines().filter_map(|line| line.strip_prefix("SKIPPED: "));
    reasons.map(move |reason| SkippedTest::new(part, reason, "see the part's log"))
}

/// Selects the first errors of a log and its last lines. The summary includes them, because readers
/// of a CI run often do not see the logs.
pub(crate) fn failure_excerpt(log: &str) -> Vec<String> {
    let lines: Vec<_> = log.lines().collect();
    let is_error = |line: &str| {
        ["panicked at", "FAIL"].iter().any(|mark| line.contains(mark))
            || ["error", "E: ", "W: "].iter().any(|mark| line.starts_with(mark))
    };
    let errors = (0..lines.len()).filter(|index| is_error(lines[*index])).take(15);
    // A failed scenario prints the ends of its transcript and of its journals.
    let context = |index: usize| if lines[index].contains("has the transcript") { 100 } else { 4 };
    let mut selected: BTreeSet<_> =
        errors.flat_map(|index| index.saturating_sub(1)..index + context(index)).collect();
    selected.extend(lines.len().saturating_sub(15)..lines.len());
    selected
        .iter()
        .filter_map(|index| Some(format!("{:>6}  {:.300}", index + 1, lines.get(*index)?)))
        .collect()
}

/// Maps `BINARY_ID TEST_NAME` to true if the test passed.
pub(crate) type TestResults = BTreeMap<String, bool>;

#[derive(Clone, Default)]
pub(crate) struct PartOutcome {
    pub(crate) error: Option<String>,
    pub(crate) log_excerpt: Vec<String>,
    /// The results as nextest reports them. A test that skipped itself appears as passed here, and
    /// is also listed in `skips`.
    pub(crate) test_results: TestResults,
    pub(crate) skips: Vec<SkippedTest>,
    pub(crate) wall_time: Duration,
    pub(crate) cpu_time: Duration,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TestCounts {
    pub(crate) passed: usize,
    pub(crate) failed: usize,
    pub(crate) skipped: usize,
}

impl PartOutcome {
    /// Counts each Rust test once. A part without Rust tests counts as one test.
    pub(crate) fn counts(&self) -> TestCounts {
        let failed: BTreeSet<_> = self.failed_tests().collect();
        let skipped: BTreeSet<_> = self.skips.iter().map(|skip| &skip.name).collect();
        let passed = if self.test_results.is_empty() {
            usize::from(self.error.is_none() && skipped.is_empty())
        } else {
            self.test_results
                .iter()
                .filter(|(name, passed)| **passed && !skipped.contains(name))
                .count()
        };
        TestCounts {
            passed,
            failed: failed.len().max(usize::from(self.error.is_some())),
            skipped: skipped.difference(&failed).count(),
        }
    }

    pub(crate) fn verdict(&self) -> &'static str {
        match self.counts() {
            TestCounts { failed: 1.., .. } => "FAILED",
            TestCounts { skipped: 0, .. } => "passed",
            TestCounts { passed: 0, .. } => "skipped",
            TestCounts { .. } => "passed, with skips",
        }
    }

    fn failed_tests(&self) -> impl Iterator<Item = &String> {
        self.test_results.iter().filter(|(_, passed)| !**passed).map(|(name, _)| name)
    }
}

pub(crate) struct RunSummary<'a> {
    pub(crate) outcomes: Vec<(&'a str, &'a PartOutcome)>,
    /// The summary appends the names of the failed parts to this command.
    pub(crate) rerun_command: &'a str,
}

impl RunSummary<'_> {
    pub(crate) fn counts(&self) -> TestCounts {
        let mut sum = TestCounts::default();
        for counts in self.outcomes.iter().map(|(_, outcome)| outcome.counts()) {
            sum.passed += counts.passed;
            sum.failed += counts.failed;
            sum.skipped += counts.skipped;
        }
        sum
    }

    fn write_skips(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_remedy = BTreeMap::<_, BTreeSet<_>>::new();
        for skip in self.outcomes.iter().flat_map(|(_, outcome)| &outcome.skips) {
            by_remedy
                .entry(&skip.remedy)
                .or_default()
                .insert((&skip.name, &skip.missing_prerequisite));
        }
        for (remedy, skips) in by_remedy {
            writeln!(f, "\nSKIPPED; to run these: {remedy}")?;
            for (name, missing) in skips {
                writeln!(f, "  {name} ({missing})")?;
            }
        }
        Ok(())
    }

    fn write_failures(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, outcome) in self.outcomes.iter().filter(|(_, o)| !o.log_excerpt.is_empty()) {
            writeln!(f, "\nfrom {name}.log:\n{}", outcome.log_excerpt.join("\n"))?;
        }
        writeln!(f)?;
        let mut names = Vec::new();
        for (name, outcome) in &self.outcomes {
            let Some(error) = &outcome.error else { continue };
            names.push(*name);
            writeln!(f, "FAILED: {name}: {error}")?;
            for test in outcome.failed_tests() {
                writeln!(f, "  {test}")?;
            }
        }
        if !names.is_empty() {
            let (rerun, names) = (self.rerun_command, names.join(" "));
            writeln!(f, "next: {rerun} {names}; for one Rust test: tests/run test NAME")?;
        }
        Ok(())
    }
}

impl fmt::Display for RunSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<22} {:>8} {:>7}", "part", "clock, s", "CPU, s")?;
        for (name, outcome) in &self.outcomes {
            let (wall, cpu) = (outcome.wall_time.as_secs(), outcome.cpu_time.as_secs());
            writeln!(f, "{name:<22} {wall:>8} {cpu:>7}  {}", outcome.verdict())?;
        }
        self.write_skips(f)?;
        self.write_failures(f)?;
        let TestCounts { passed, failed, skipped } = self.counts();
        writeln!(f, "{passed} passed, {failed} failed, {skipped} skipped")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_outcome(tests: &[(&str, bool)], skip_log: &str) -> PartOutcome {
        PartOutcome {
            test_results: tests
                .iter()
                .map(|(name, passed)| ((*name).to_owned(), *passed))
                .collect(),
            skips: parse_skip_log(skip_log).collect(),
            ..PartOutcome::default()
        }
    }

    #[test]
    fn skipped_tests_are_grouped_by_remedy_and_do_not_pass() {
        let tests = [("x a", true), ("x b", true), ("x c", true), ("y a", true)];
        let unit = build_outcome(
            &tests,
            "x a\troot\tsudo\nx b\tjq\tapt\nx c\troot\tsudo\nx a\troot\tsudo",
        );
        let lint = PartOutcome::default();
        let text =
            RunSummary { outcomes: vec![("unit", &unit), ("fmt", &lint)], rerun_command: "" }
                .to_string();
        assert!(text.contains("these: sudo\n  x a (root)\n  x c (root)\n"), "{text}");
        assert!(text.ends_with("\n2 passed, 0 failed, 3 skipped\n"), "{text}");
    }

    #[test]
    fn a_test_that_skips_and_then_fails_counts_as_failed() {
        let counts = build_outcome(&[("x a", false)], "x a\troot\tsudo").counts();
        assert_eq!(counts, TestCounts { passed: 0, failed: 1, skipped: 0 });
    }

    #[test]
    fn an_error_counts_even_if_all_tests_pass() {
        let outcome =
            PartOutcome { error: Some("killed".into()), ..build_outcome(&[("x a", true)], "") };
        assert_eq!(outcome.counts(), TestCounts { passed: 1, failed: 1, skipped: 0 });
    }

    #[test]
    fn excerpt_includes_early_panic_and_last_lines() {
        let lines =
            failure_excerpt(&format!("panicked at x\ncause\n{}last", "noise\n".repeat(500)));
        assert!(lines[1].ends_with("cause") && lines[18].ends_with("last"), "{lines:?}");
    }
}
