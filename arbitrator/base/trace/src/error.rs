//! The errors of logging and of the flight recorder, with their effects and remedies.

use std::path::PathBuf;
use std::time::Duration;

use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};

#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum Error {
    /// A file or directory of the recorder could not be used.
    Io {
        /// A verb such as "opening".
        operation: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// None of the default directories can hold a recording.
    NoUsableDir {
        /// Each directory with the reason why it failed.
        rejected_dirs: String,
    },
    /// Another process with the same name holds the recorder's lock.
    AlreadyLocked {
        /// The lock file.
        path: PathBuf,
    },
    InvalidSetting {
        name: &'static str,
        value: String,
        allowed: String,
    },
    InvalidFilter {
        filter: String,
        reason: String,
    },
    /// `init` was called before in this process.
    AlreadyStarted,
    NoRecorder,
    /// The rate limit on dumps was exceeded.
    TooManyDumps {
        /// The reason given for the dump.
        reason: String,
        retry_after: Duration,
    },
    InvalidArchive {
        detail: String,
    },
    NotARecording {
        path: PathBuf,
        detail: String,
    },
}

impl Diagnose for Error {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Io { operation, path, source } => {
                Diagnosis::new(format!("{operation} {}: {source}", path.display()))
                    .with_effect("no recording there")
                    .with_remedy(remedy!("check the directory, its owner and space"))
            }
            Self::NoUsableDir { rejected_dirs: tried } => Diagnosis::new(format!(
                "no usable directory for the flight recorder (tried {tried})"
            ))
            .with_remedy(remedy!("name one in the options")),
            Self::AlreadyLocked { path } => Diagnosis::new(format!(
                "{} belongs to a running process of the same name",
                path.display()
            ))
            .with_effect("nothing was touched")
            .with_remedy(remedy!("stop that process or give this one another recorder directory")),
            Self::InvalidSetting { name, value, allowed } => {
                Diagnosis::new(format!("{name} is {value}, but must be {allowed}"))
                    .with_remedy(remedy!("correct the options"))
            }
            Self::InvalidFilter { filter, reason } => {
                Diagnosis::new(format!("log filter {filter:?}: {reason}"))
                    .with_effect("logging not started")
                    .with_remedy(remedy!("write e.g. info,tierce_link=debug"))
            }
            Self::AlreadyStarted => Diagnosis::new("logging was already started in this process")
                .with_effect("the first settings stay")
                .with_remedy(remedy!("call init once")),
            Self::NoRecorder => Diagnosis::new("this process has no flight recorder")
                .with_effect("nothing dumped")
                .with_remedy(remedy!("start it with one")),
            Self::TooManyDumps { reason, retry_after } => {
                Diagnosis::new(format!("dump {reason:?} skipped: too many dumps in a short time"))
                    .with_remedy(remedy!("retry in {retry_after:?}, or read the ring"))
            }
            Self::InvalidArchive { detail } => {
                Diagnosis::new(format!("not a valid report: {detail}"))
                    .with_effect("not opened")
                    .with_remedy(remedy!("name a file that {} has written", Tierce::Report))
            }
            Self::NotARecording { path, detail } => {
                Diagnosis::new(format!("{}: {detail}", path.display()))
                    .with_effect("not read")
                    .with_remedy(remedy!("name a .tfr file of this version"))
            }
        }
    }
}

impl Error {
    pub(crate) fn io_error_mapper(
        operation: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { operation, path, source }
    }
}
