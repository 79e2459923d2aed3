//! What can go wrong before anything is decided.

use tierce_remedy::{Diagnose, Diagnosis, remedy};

/// Why there is no plan.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum Error {
    /// The text is no XML.
    Xml(String),
    /// The root is something else.
    NotACib(String),
    /// Something that this scheduler does not do yet.
    Unsupported {
        /// What it is.
        what: &'static str,
        /// Which element has it.
        place: String,
    },
    /// Orderings contradict each other without end: a mistake of the scheduler.
    Unsettled {
        /// One of the actions.
        action: String,
    },
    /// A configuration of an old schema that does not mean the same by a newer one.
    TooOld {
        /// The schema that it declares.
        schema: String,
        /// What schema 3.0 says of it.
        problem: String,
    },
    /// Something that can not be understood.
    Invalid {
        /// What is wrong.
        what: String,
        /// Which element has it.
        place: String,
    },
}

impl Diagnose for Error {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Xml(reason) => Diagnosis::new(format!("the CIB can not be read: {reason}"))
                .remedy(remedy!("look at the line that it names")),
            Self::NotACib(root) => {
                Diagnosis::new(format!("the root element is <{root}>, not <cib>"))
                    .remedy(remedy!("give a whole CIB, as `cibadmin --query` prints it"))
            }
            Self::Unsupported { what, place } => {
                Diagnosis::new(format!("unsupported: {what} ({place})")).remedy(remedy!(
                    "take it out of the configuration or keep Pacemaker's own scheduler for this \
                     cluster"
                ))
            }
            Self::Unsettled { action } => Diagnosis::new(format!(
                "the orderings around {action} do not come to rest, so there is no plan and \
                     nothing is changed"
            ))
            .remedy(remedy!("this is a mistake in tierce: report it with this CIB")),
            Self::TooOld { schema, problem } => Diagnosis::new(format!(
                "schema {schema} is older than 3.0, and this configuration means something \
                     else by 3.0: {problem}"
            ))
            .remedy(remedy!("raise it with cibadmin --upgrade on a cluster of Pacemaker 2.1")),
            Self::Invalid { what, place } => Diagnosis::new(format!("{what} ({place})"))
                .remedy(remedy!("correct it and try again")),
        }
    }
}
