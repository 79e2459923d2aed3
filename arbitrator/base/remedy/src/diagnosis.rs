//! Errors that keep their cause, their effect and their remedy apart.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Remedy;

/// An error, split into its cause, effect and remedy. `Display` joins them into one line for a log:
/// `cause; effect; remedy`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Diagnosis {
    /// The fault. It may quote text from other programs.
    pub cause: String,
    /// The state that the fault leaves behind, if the error knows it.
    pub effect: Option<String>,
    /// The operator's next step, if the error knows one.
    pub remedy: Option<Remedy>,
}

/// An error whose cause, effect and remedy the command line can show separately.
///
/// Derive its `Display` with `#[error("{}", self.diagnose())]`, so that each text exists once.
pub trait Diagnose {
    fn diagnose(&self) -> Diagnosis;
}

impl Diagnosis {
    /// Describes a fault, without an effect or a remedy.
    pub fn new(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), effect: None, remedy: None }
    }

    /// Describes a fault whose effect is that nothing was changed.
    pub fn nothing_changed(cause: impl Into<String>) -> Self {
        Self::new(cause).with_effect("nothing was changed")
    }

    pub fn with_effect(self, effect: impl Into<String>) -> Self {
        Self { effect: Some(effect.into()), ..self }
    }

    pub fn with_remedy(self, remedy: impl Into<Remedy>) -> Self {
        Self { remedy: Some(remedy.into()), ..self }
    }

    /// Puts `subject`, such as a file's name, and a colon before the cause.
    pub fn with_subject(self, subject: impl fmt::Display) -> Self {
        Self { cause: format!("{subject}: {}", self.cause), ..self }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        let parts = [self.effect.as_deref(), self.remedy.as_deref()];
        parts.into_iter().flatten().try_for_each(|part| write!(f, "; {part}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tierce;

    #[test]
    fn display_omits_missing_parts() {
        let diagnosis = Diagnosis::new("busy").with_subject("web").with_remedy(Tierce::Status);
        assert_eq!(diagnosis.to_string(), "web: busy; tierce status");
        assert_eq!(
            diagnosis.with_effect("it stays").to_string(),
            "web: busy; it stays; tierce status"
        );
    }
}
