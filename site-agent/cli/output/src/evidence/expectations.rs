//! The additional expectations that a drill's file sets.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_api::check::Check;
use tierce_remedy::remedy;

use super::report::{Report, Verdict};
use crate::format::span;

/// What is expected of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expectations {
    /// Name of the drill's file; empty: it has none.
    pub name: String,
    /// In the words of whoever wrote it.
    pub hypothesis: Option<String>,
    /// Longest time without service.
    pub outage: Option<Duration>,
    /// Lowest score.
    pub score: Option<u32>,
    /// The command that does the same once more, if it is another one than usual.
    pub again: Option<String>,
}

impl Expectations {
    /// Holds a report that has its verdict to it: what passed and is not as expected has failed.
    pub fn judge(&self, r: &mut Report) {
        r.name.clone_from(&self.name);
        r.aim.clone_from(&self.hypothesis);
        if let Some(again) = &self.again {
            r.again.clone_from(again);
        }
        if ![Verdict::Passed, Verdict::Failed].contains(&r.verdict) {
            return; // it did not come to its end: there is nothing to compare
        }
        let mut found = Vec::new();
        if let Some(most) = self.outage {
            let was = r.outage_ms();
            let text = format!("was {was:.0} ms; the limit is {}", span(most));
            let next = remedy!("shorten the slowest phase, or raise the limit in the drill's file");
            let is_met = was <= most.as_secs_f64() * 1e3;
            found.push(Check::require("expected outage", is_met, text, next));
        }
        if let (Some(least), Some(score)) = (self.score, &r.score) {
            let text = format!("{}; expected: {least}", score.total);
            let next = remedy!("improve the parts of the score that have lost points");
            found.push(Check::require("expected score", score.total >= least, text, next));
        }
        let missed: Vec<String> = found
            .iter()
            .filter(|c| !c.passed())
            .map(|c| format!("{} {}", c.name, c.text()))
            .collect();
        r.validation.extend(found);
        if !missed.is_empty() {
            let missed = missed.join("; ");
            r.summary = match r.verdict {
                Verdict::Passed => format!("{}: {missed}; all else passed", Verdict::Failed.word()),
                _ => format!("{}; {missed}", r.summary),
            };
            r.verdict = Verdict::Failed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::phase::PhaseReport;
    use super::super::report::DRILL;
    use super::*;

    fn judged(aim: &Expectations, verdict: Verdict) -> Report {
        let mut r = Report::begin(DRILL, "switch-over", 4);
        let phase = |rto_ms| PhaseReport { rto_ms, ..PhaseReport::default() };
        r.phases = vec![phase(20.0), phase(120.0), phase(80.0)];
        r.verdict = verdict;
        r.summary = format!("{}: all is well", verdict.word());
        aim.judge(&mut r);
        r
    }

    #[test]
    fn a_run_that_passed_and_is_not_as_expected_has_failed_and_says_why() {
        let aim = |ms| Expectations {
            outage: Some(Duration::from_millis(ms)),
            ..Expectations::default()
        };
        let r = judged(&aim(120), Verdict::Passed);
        assert!(r.passed() && r.validation.len() == 1, "{r:?}");
        let r = judged(&aim(119), Verdict::Passed);
        assert_eq!(r.verdict, Verdict::Failed);
        assert!(r.summary.starts_with("failed: expected outage was 120 ms"), "{}", r.summary);
        assert!(r.summary.ends_with("all else passed"), "{}", r.summary);
        let r = judged(&aim(119), Verdict::Failed);
        assert!(r.summary.starts_with("failed: all is well; expected outage"), "{}", r.summary);
    }

    #[test]
    fn what_did_not_come_to_its_end_is_not_compared() {
        let aim = Expectations {
            outage: Some(Duration::ZERO),
            name: "web".to_owned(),
            ..Expectations::default()
        };
        for verdict in [Verdict::Aborted, Verdict::Refused] {
            let r = judged(&aim, verdict);
            assert!(r.validation.is_empty() && r.verdict == verdict && r.name == "web");
        }
    }
}
