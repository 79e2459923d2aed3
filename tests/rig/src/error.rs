//! What can go wrong with a rig: what, effect, next step.

use std::path::PathBuf;
use std::time::Duration;

use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};

use crate::lab::No;

/// Result of the rig's operations.
pub type Result<T> = std::result::Result<T, RigError>;

/// Why the rig cannot go on.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum RigError {
    /// A call to the system failed.
    System {
        /// What was tried.
        what: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// A program did not do what it was told.
    Program {
        /// Which.
        what: String,
        /// Exit code.
        code: Option<i32>,
        /// Its stderr.
        said: String,
    },
    /// A program is missing.
    Missing {
        /// Where it was looked for.
        path: PathBuf,
        /// How to get it.
        next: String,
    },
    /// Something did not happen in time.
    Late {
        /// What was waited for.
        what: String,
        /// How long.
        within: Duration,
        /// Ends of the logs.
        logs: String,
    },
    /// An answer that was not to be expected.
    Answer {
        /// What was asked.
        what: String,
        /// What came.
        said: String,
    },
    /// A lab's file is wrong.
    Topology {
        /// Which.
        file: PathBuf,
        /// Everything that was found.
        findings: Vec<String>,
    },
    /// A lab has no such node, interface or program.
    NoSuch {
        /// What was named.
        what: String,
        /// What could have been.
        there: String,
    },
    /// A plain cable was to be slow.
    PlainCable(String),
    /// A lab of this name runs.
    Taken(String),
    /// No lab, or several.
    WhichLab(Vec<String>),
    /// A lab's owner says no.
    Refused {
        /// What kind of no it is.
        no: No,
        /// Why.
        why: Diagnosis,
    },
    /// A machine that is off was told to do something.
    Off(String),
}

impl Diagnose for RigError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::System { what, source } => Diagnosis::new(format!("{what}: {source}"))
                .effect("the rig cannot go on")
                .remedy(remedy!("it needs root, /dev/net/tun and namespaces")),
            Self::Program { what, code, said } => {
                Diagnosis::new(format!("{what} ended with {code:?}: {said}"))
                    .effect("the rig cannot go on")
                    .remedy(remedy!("run it by hand"))
            }
            Self::Missing { path, next } => {
                Diagnosis::new(format!("{} is not there", path.display()))
                    .effect("the rig runs real programs")
                    .remedy(remedy!("{next}"))
            }
            Self::Late { what, within, logs } => {
                Diagnosis::new(format!("not within {within:?}: {what}"))
                    .effect("the rig cannot go on")
                    .remedy(remedy!("look at the members' logs{logs}"))
            }
            Self::Answer { what, said } => Diagnosis::new(format!("{what}: {said}"))
                .effect("the rig cannot go on")
                .remedy(remedy!("look at the members' logs")),
            Self::Topology { file, findings } => {
                Diagnosis::new(format!("{}: {}", file.display(), findings.join("\n  ")))
                    .effect("nothing was built")
                    .remedy(remedy!("correct the file"))
            }
            Self::NoSuch { what, there } => Diagnosis::new(format!("there is no {what}"))
                .effect("nothing was done")
                .remedy(remedy!("there are: {there}")),
            Self::PlainCable(link) => Diagnosis::unchanged(format!("{link} is a plain cable"))
                .remedy(remedy!("write `switched = true` for it in the lab's file")),
            Self::Taken(name) => Diagnosis::new(format!("a lab {name} is up"))
                .effect("nothing was built")
                .remedy(remedy!("end it ({}), or name this one another", Tierce::LabDown)),
            Self::WhichLab(running) if running.is_empty() => {
                Diagnosis::new("no lab is up").effect("nothing was done").remedy(Tierce::LabUp)
            }
            Self::WhichLab(running) => Diagnosis::new("which lab is not clear")
                .effect("nothing was done")
                .remedy(remedy!("name one: --lab {}", running.join(", --lab "))),
            Self::Refused { why, .. } => why.clone(),
            Self::Off(machine) => Diagnosis::new(format!("machine {machine} is off"))
                .effect("nothing was started")
                .remedy(remedy!("power it on first")),
        }
    }
}

impl RigError {
    /// Names what was tried.
    pub fn system<E: Into<std::io::Error>>(what: impl Into<String>) -> impl FnOnce(E) -> Self {
        let what = what.into();
        move |source| Self::System { what, source: source.into() }
    }
}
