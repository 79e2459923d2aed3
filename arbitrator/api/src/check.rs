//! The result of a health check, whether it passed or failed. Shared by doctor, drills and routes.

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

use crate::finding::Finding;

tierce_ticket::keywords! {
    /// A [`CheckOutcome`] without its details. Grades sort from best to worst.
    pub enum Grade {
        /// Nothing is wrong.
        Good = "good",
        /// The subject works, but is degraded.
        Weak = "weak",
        /// The subject does not work.
        Bad = "bad",
    }
}

/// The result of checking one subject, such as the quorum. Its JSON is one object with `name`,
/// `grade`, `text` and `next`. A weak or bad check also has the other fields of its [`Finding`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The subject, such as "quorum". Several checks may share a name.
    pub name: String,
    #[serde(flatten)]
    pub outcome: CheckOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "grade", rename_all = "lowercase")]
pub enum CheckOutcome {
    /// The check has found no fault.
    Good {
        /// The observation that supports the result.
        text: String,
        /// An optional next step. It is usually empty.
        #[serde(rename = "next")]
        remedy: Remedy,
    },
    /// The check passes despite this finding.
    Weak(Finding),
    /// The check fails.
    Bad(Finding),
}

impl Check {
    pub fn new(name: &str, outcome: CheckOutcome) -> Self {
        Self { name: name.to_owned(), outcome }
    }

    pub fn good(name: &str, text: impl Into<String>) -> Self {
        Self::new(name, CheckOutcome::Good { text: text.into(), remedy: Remedy::default() })
    }

    /// Returns a check that passes despite a [`Finding::site_fault`].
    pub fn weak(name: &str, text: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self::new(name, CheckOutcome::Weak(Finding::site_fault(text, remedy)))
    }

    /// Returns a check that fails with a [`Finding::site_fault`].
    pub fn bad(name: &str, text: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self::new(name, CheckOutcome::Bad(Finding::site_fault(text, remedy)))
    }

    /// Returns a good check if `condition` holds, and otherwise a bad one. `text` is used in both
    /// cases.
    pub fn from_condition(
        name: &str,
        condition: bool,
        text: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        if condition { Self::good(name, text) } else { Self::bad(name, text, remedy) }
    }

    /// Returns one bad check for each distinct finding, or one good check with `good_text`.
    pub fn list_from_findings(
        name: &str,
        findings: impl IntoIterator<Item = Finding>,
        good_text: impl Into<String>,
    ) -> Vec<Self> {
        let mut checks = Vec::new();
        for finding in findings {
            let check = Self::new(name, CheckOutcome::Bad(finding));
            if !checks.contains(&check) {
                checks.push(check);
            }
        }
        if checks.is_empty() { vec![Self::good(name, good_text)] } else { checks }
    }

    pub fn grade(&self) -> Grade {
        match self.outcome {
            CheckOutcome::Good { .. } => Grade::Good,
            CheckOutcome::Weak(_) => Grade::Weak,
            CheckOutcome::Bad(_) => Grade::Bad,
        }
    }

    /// Returns the finding of a bad check.
    pub fn failure(&self) -> Option<&Finding> {
        match &self.outcome {
            CheckOutcome::Bad(finding) => Some(finding),
            CheckOutcome::Good { .. } | CheckOutcome::Weak(_) => None,
        }
    }

    /// Returns true for a good or a weak check.
    pub fn passed(&self) -> bool {
        self.failure().is_none()
    }

    /// Returns the observation or the fault, without the remedy.
    pub fn text(&self) -> &str {
        match &self.outcome {
            CheckOutcome::Good { text, .. } => text,
            CheckOutcome::Weak(finding) | CheckOutcome::Bad(finding) => &finding.text,
        }
    }

    /// Returns the next step, which is empty if there is nothing to do.
    pub fn remedy(&self) -> &Remedy {
        match &self.outcome {
            CheckOutcome::Good { remedy, .. } => remedy,
            CheckOutcome::Weak(finding) | CheckOutcome::Bad(finding) => &finding.remedy,
        }
    }
}

/// Writes the observation, or the finding with its remedy.
impl std::fmt::Display for CheckOutcome {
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
    fn list_has_one_bad_check_per_distinct_finding() {
        let findings = ["a", "b", "a"].map(|text| Finding::site_fault(text, Tierce::Status));
        let expected = ["a", "b"].map(|text| Check::bad("x", text, Tierce::Status));
        assert_eq!(Check::list_from_findings("x", findings, "fine"), expected);
        assert_eq!(Check::list_from_findings("x", None, "fine"), [Check::good("x", "fine")]);
    }
}
