//! The result of a test that also reports success. Doctor, drills and routes share this form.

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

use crate::finding::Finding;

tierce_ticket::keywords! {
    /// The kind of an [`Outcome`]. The best sorts first.
    pub enum Grade {
        /// Nothing is wrong.
        Good = "good",
        /// It works, but less well than it could.
        Weak = "weak",
        /// It does not work.
        Bad = "bad",
    }
}

/// One subject that was checked. Its JSON is one object with `name`, `grade`, `text` and `next`.
/// A weak or bad check also has the other fields of its [`Finding`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The subject, such as "quorum". Several checks may share a name.
    pub name: String,
    /// The result of the check.
    #[serde(flatten)]
    pub outcome: Outcome,
}

/// The result of a [`Check`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "grade", rename_all = "lowercase")]
pub enum Outcome {
    /// The check has found no fault.
    Good {
        /// The observation that shows it.
        text: String,
        /// An optional next step. It is usually empty.
        next: Remedy,
    },
    /// The check passes despite this finding.
    Weak(Finding),
    /// The check fails.
    Bad(Finding),
}

impl Check {
    /// Returns a check with this outcome.
    pub fn new(name: &str, outcome: Outcome) -> Self {
        Self { name: name.to_owned(), outcome }
    }

    /// Returns a check that has found no fault.
    pub fn good(name: &str, text: impl Into<String>) -> Self {
        Self::new(name, Outcome::Good { text: text.into(), next: Remedy::default() })
    }

    /// Returns a check that passes despite a [`Finding::site`].
    pub fn weak(name: &str, text: impl Into<String>, next: impl Into<Remedy>) -> Self {
        Self::new(name, Outcome::Weak(Finding::site(text, next)))
    }

    /// Returns a check that fails with a [`Finding::site`].
    pub fn bad(name: &str, text: impl Into<String>, next: impl Into<Remedy>) -> Self {
        Self::new(name, Outcome::Bad(Finding::site(text, next)))
    }

    /// Returns a good check if `condition` holds, and otherwise a bad one with the remedy `next`.
    pub fn require(
        name: &str,
        condition: bool,
        text: impl Into<String>,
        next: impl Into<Remedy>,
    ) -> Self {
        if condition { Self::good(name, text) } else { Self::bad(name, text, next) }
    }

    /// Returns one bad check for each distinct finding, or one good check with `good_text`.
    pub fn from_findings(
        name: &str,
        findings: impl IntoIterator<Item = Finding>,
        good_text: impl Into<String>,
    ) -> Vec<Self> {
        let mut checks = Vec::new();
        for finding in findings {
            let check = Self::new(name, Outcome::Bad(finding));
            if !checks.contains(&check) {
                checks.push(check);
            }
        }
        if checks.is_empty() { vec![Self::good(name, good_text)] } else { checks }
    }

    /// Returns the kind of the outcome.
    pub fn grade(&self) -> Grade {
        match self.outcome {
            Outcome::Good { .. } => Grade::Good,
            Outcome::Weak(_) => Grade::Weak,
            Outcome::Bad(_) => Grade::Bad,
        }
    }

    /// Returns the finding of a bad check.
    pub fn failure(&self) -> Option<&Finding> {
        match &self.outcome {
            Outcome::Bad(finding) => Some(finding),
            Outcome::Good { .. } | Outcome::Weak(_) => None,
        }
    }

    /// Returns true for a good or a weak check.
    pub fn passed(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns the observation or the fault, without the remedy.
    pub fn text(&self) -> &str {
        match &self.outcome {
            Outcome::Good { text, .. } => text,
            Outcome::Weak(finding) | Outcome::Bad(finding) => &finding.text,
        }
    }

    /// Returns the next step, which is empty if there is nothing to do.
    pub fn remedy(&self) -> &Remedy {
        match &self.outcome {
            Outcome::Good { next, .. } => next,
            Outcome::Weak(finding) | Outcome::Bad(finding) => &finding.next,
        }
    }
}

/// Writes the observation, or the finding with its remedy.
impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Good { text, .. } => f.write_str(text),
            Self::Weak(finding) | Self::Bad(finding) => finding.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use tierce_remedy::Tierce;

    use super::*;

    #[test]
    fn all_grades_share_one_flat_json_form() {
        let faulty = [Check::weak, Check::bad].map(|new| new("disk", "slow", Tierce::Doctor));
        for check in faulty.into_iter().chain([Check::good("disk", "fast")]) {
            let json = serde_json::to_value(&check).unwrap();
            assert_eq!(json["grade"], check.grade().word());
            assert_eq!(json["text"], check.text());
            assert_eq!(json["next"], check.remedy().to_string());
            assert_eq!(serde_json::from_value::<Check>(json).unwrap(), check);
        }
    }

    #[test]
    fn each_distinct_finding_fails_once() {
        let findings = ["a", "b", "a"].map(|text| Finding::site(text, Tierce::Status));
        let expected = ["a", "b"].map(|text| Check::bad("x", text, Tierce::Status));
        assert_eq!(Check::from_findings("x", findings, "fine"), expected);
        assert_eq!(Check::from_findings("x", None, "fine"), [Check::good("x", "fine")]);
    }
}
