//! What can go wrong with a rig: what, effect, next step.

use std::path::PathBuf;
use std::time::Duration;

use crate::lab::No;

/// Result of the rig's operations.
pub type Result<T> = std::result::Result<T, RigError>;

/// Why the rig cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum RigError {
    /// A call to the system failed.
    #[error("{what}: {source}; the rig cannot go on; it needs root, /dev/net/tun and namespaces")]
    System {
        /// What was tried.
        what: String,
        /// What the system said.
        source: std::io::Error,
    },
    /// A program did not do what it was told.
    #[error("{what} ended with {code:?}: {said}; the rig cannot go on; run it by hand")]
    Program {
        /// Which.
        what: String,
        /// Exit code.
        code: Option<i32>,
        /// Its stderr.
        said: String,
    },
    /// A program is missing.
    #[error("{} is not there; the rig runs real programs; {next}", path.display())]
    Missing {
        /// Where it was looked for.
        path: PathBuf,
        /// How to get it.
        next: String,
    },
    /// Something did not happen in time.
    #[error("not within {within:?}: {what}; the rig cannot go on; look at the members' logs{logs}")]
    Late {
        /// What was waited for.
        what: String,
        /// How long.
        within: Duration,
        /// Ends of the logs.
        logs: String,
    },
    /// An answer that was not to be expected.
    #[error("{what}: {said}; the rig cannot go on; look at the members' logs")]
    Answer {
        /// What was asked.
        what: String,
        /// What came.
        said: String,
    },
    /// A lab's file is wrong.
    #[error("{}: {}; nothing was built; correct the file", file.display(), findings.join("\n  "))]
    Topology {
        /// Which.
        file: PathBuf,
        /// Everything that was found.
        findings: Vec<String>,
    },
    /// A lab has no such node, interface or program.
    #[error("there is no {what}; nothing was done; there are: {there}")]
    NoSuch {
        /// What was named.
        what: String,
        /// What could have been.
        there: String,
    },
    /// A plain cable was to be slow.
    #[error(
        "{0} is a plain cable; nothing was changed; write `switched = true` for it in the lab's \
         file"
    )]
    PlainCable(String),
    /// A lab of this name runs.
    #[error(
        "a lab {0} is up; nothing was built; end it (tierce lab down), or name this one another"
    )]
    Taken(String),
    /// No lab, or several.
    #[error("{}", which_lab(.0))]
    WhichLab(Vec<String>),
    /// A lab's owner says no.
    #[error("{why}")]
    Refused {
        /// What kind of no it is.
        no: No,
        /// Why.
        why: String,
    },
    /// A machine that is off was told to do something.
    #[error("machine {0} is off; nothing was started; power it on first")]
    Off(String),
}

fn which_lab(running: &[String]) -> String {
    if running.is_empty() {
        return "no lab is up; nothing was done; tierce lab up".to_owned();
    }
    format!(
        "which lab is not clear; nothing was done; name one: --lab {}",
        running.join(", --lab ")
    )
}

impl RigError {
    /// Names what was tried.
    pub fn system<E: Into<std::io::Error>>(what: impl Into<String>) -> impl FnOnce(E) -> Self {
        let what = what.into();
        move |source| Self::System { what, source: source.into() }
    }
}
