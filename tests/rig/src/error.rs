//! The rig's errors, each diagnosed with a cause, an effect and a remedy.

use std::path::PathBuf;
use std::time::Duration;

use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};

use crate::lab::RefusalKind;

pub type Result<T> = std::result::Result<T, RigError>;

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum RigError {
    Io {
        operation: String,
        source: std::io::Error,
    },
    ProgramFailed {
        command: String,
        /// `None` if a signal killed the program.
        exit_code: Option<i32>,
        stderr: String,
    },
    ProgramMissing {
        path: PathBuf,
        remedy: String,
    },
    TimedOut {
        condition: String,
        timeout: Duration,
        log_tails: String,
    },
    UnexpectedResponse {
        request: String,
        response: String,
    },
    InvalidTopology {
        file: PathBuf,
        problems: Vec<String>,
    },
    /// A lab has no such node, interface or program.
    NotFound {
        name: String,
        /// The valid names, as a comma-separated list.
        available: String,
    },
    /// Delay or loss was requested for a link that does not pass through the switch.
    UnswitchedLink(String),
    LabAlreadyRunning(String),
    /// No running lab has the given name, or no name was given and the number of running labs is
    /// not one. Holds the names of the running labs.
    NoUniqueLab(Vec<String>),
    /// The process that owns the lab has rejected the request.
    Refused {
        kind: RefusalKind,
        diagnosis: Diagnosis,
    },
    MachineOff(String),
}

impl Diagnose for RigError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Io { operation: subject, source } => {
                Diagnosis::new(format!("{subject}: {source}"))
                    .with_effect("the rig cannot continue")
                    .with_remedy(remedy!("the rig needs root, /dev/net/tun and namespaces"))
            }
            Self::ProgramFailed { command: subject, exit_code, stderr: output } => {
                Diagnosis::new(format!("{subject} failed with exit code {exit_code:?}: {output}"))
                    .with_effect("the rig cannot continue")
                    .with_remedy(remedy!("run it by hand"))
            }
            Self::ProgramMissing { path, remedy: hint } => {
                Diagnosis::new(format!("{} does not exist", path.display()))
                    .with_effect("the rig cannot run without this program")
                    .with_remedy(remedy!("{hint}"))
            }
            Self::TimedOut { condition: subject, timeout, log_tails } => {
                Diagnosis::new(format!("timed out after {timeout:?} waiting until: {subject}"))
                    .with_effect("the rig cannot continue")
                    .with_remedy(remedy!("look at the members' logs{log_tails}"))
            }
            Self::UnexpectedResponse { request: subject, response: output } => {
                Diagnosis::new(format!("{subject}: {output}"))
                    .with_effect("the rig cannot continue")
                    .with_remedy(remedy!("look at the members' logs"))
            }
            Self::InvalidTopology { file, problems } => {
                Diagnosis::new(format!("{}: {}", file.display(), problems.join("\n  ")))
                    .with_effect("nothing was built")
                    .with_remedy(remedy!("correct the file"))
            }
            Self::NotFound { name: subject, available } => {
                Diagnosis::new(format!("there is no {subject}"))
                    .with_effect("nothing was done")
                    .with_remedy(remedy!("there are: {available}"))
            }
            Self::UnswitchedLink(link) => {
                Diagnosis::nothing_changed(format!("{link} is a plain cable"))
                    .with_remedy(remedy!("write `switched = true` for it in the lab's file"))
            }
            Self::LabAlreadyRunning(name) => {
                Diagnosis::new(format!("a lab named {name} is already up"))
                    .with_effect("nothing was built")
                    .with_remedy(remedy!("stop it ({}), or choose another name", Tierce::LabDown))
            }
            Self::NoUniqueLab(running) if running.is_empty() => Diagnosis::new("no lab is up")
                .with_effect("nothing was done")
                .with_remedy(Tierce::LabUp),
            Self::NoUniqueLab(running) => Diagnosis::new("the lab name is missing or unknown")
                .with_effect("nothing was done")
                .with_remedy(remedy!("name one: --lab {}", running.join(", --lab "))),
            Self::Refused { diagnosis, .. } => diagnosis.clone(),
            Self::MachineOff(machine) => Diagnosis::new(format!("machine {machine} is off"))
                .with_effect("nothing was started")
                .with_remedy(remedy!("power it on first")),
        }
    }
}

impl RigError {
    /// Returns a closure for `map_err` that attaches `operation` to an I/O error.
    pub fn io<E: Into<std::io::Error>>(operation: impl Into<String>) -> impl FnOnce(E) -> Self {
        let operation = operation.into();
        move |source| Self::Io { operation, source: source.into() }
    }
}
