//! Errors that prevent the scheduler from producing a plan.

use tierce_remedy::{Diagnose, Diagnosis, remedy};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum Error {
    MalformedXml(String),
    /// Carries the name of the actual root element.
    NotACib(String),
    /// A Pacemaker feature that this scheduler does not implement.
    Unsupported {
        feature: &'static str,
        /// Identifies the offending element.
        location: String,
    },
    /// Propagating the ordering flags did not reach a fixed point. This is a scheduler bug.
    NoConvergence {
        /// One of the actions that kept changing.
        action: String,
    },
    /// The configuration cannot be upgraded to schema 3.0 without changing its meaning.
    SchemaTooOld {
        schema: String,
        /// The violation of schema 3.0.
        problem: String,
    },
    InvalidConfig {
        reason: String,
        /// Identifies the offending element.
        location: String,
    },
}

impl Diagnose for Error {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::MalformedXml(reason) => Diagnosis::new(format!(
                "the CIB can not be read: \
                 {reason}"
            ))
            .with_remedy(remedy!("correct the XML at that line")),
            Self::NotACib(root) => {
                Diagnosis::new(format!("the root element is <{root}>, not <cib>"))
                    .with_remedy(remedy!("give a whole CIB, as `cibadmin --query` prints it"))
            }
            Self::Unsupported { feature: description, location } => Diagnosis::new(format!(
                "unsupported: {description} \
                     ({location})"
            ))
            .with_remedy(remedy!(
                "remove it from the configuration or keep Pacemaker's own scheduler for this \
                     cluster"
            )),
            Self::NoConvergence { action } => Diagnosis::new(format!(
                "the orderings around {action} do not converge, so there is no plan and \
                     nothing is changed"
            ))
            .with_remedy(remedy!("this is a bug in tierce: report it with this CIB")),
            Self::SchemaTooOld { schema, problem } => Diagnosis::new(format!(
                "schema {schema} is older than 3.0, and this configuration cannot be upgraded \
                 automatically: {problem}"
            ))
            .with_remedy(remedy!("run cibadmin --upgrade on a Pacemaker 2.1 cluster")),
            Self::InvalidConfig { reason: description, location } => {
                Diagnosis::new(format!("{description} ({location})"))
                    .with_remedy(remedy!("correct it and try again"))
            }
        }
    }
}
