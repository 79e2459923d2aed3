//! What can go wrong, what follows from it, and what to do next.

use std::path::PathBuf;
use std::time::Duration;

use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};

/// Errors of logging and of the flight recorder.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum Error {
    /// A file or directory of the recorder could not be used.
    Io {
        /// What was attempted, as a verb in progress.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's answer.
        source: std::io::Error,
    },
    /// None of the usual places can hold a recording.
    NoPlace {
        /// The places tried, with the reason for each.
        tried: String,
    },
    /// Another process of this name records there.
    Busy {
        /// The lock file.
        path: PathBuf,
    },
    /// A setting is outside its bounds.
    Setting {
        /// Which setting.
        what: &'static str,
        /// Its value.
        found: String,
        /// Its bounds.
        allowed: String,
    },
    /// The log filter does not parse.
    Filter {
        /// The filter as given.
        filter: String,
        /// What the parser said.
        reason: String,
    },
    /// `init` was called before in this process.
    AlreadyStarted,
    /// There is no recorder in this process.
    NoRecorder,
    /// Dumps follow too closely.
    TooManyDumps {
        /// The reason given for the dump.
        reason: String,
        /// When one is allowed again.
        retry: Duration,
    },
    /// The file is no report.
    NotAParcel {
        /// What gives it away.
        why: String,
    },
    /// The file is no recording.
    NotARecording {
        /// The file.
        path: PathBuf,
        /// What gives it away.
        why: String,
    },
}

impl Diagnose for Error {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Io { doing, path, source } => {
                Diagnosis::new(format!("{doing} {}: {source}", path.display()))
                    .effect("no recording there")
                    .remedy(remedy!("check the directory, its owner and space"))
            }
            Self::NoPlace { tried } => Diagnosis::new(format!(
                "no usable directory for the flight recorder (tried {tried})"
            ))
            .remedy(remedy!("name one in the options")),
            Self::Busy { path } => Diagnosis::new(format!(
                "{} belongs to a running process of the same name",
                path.display()
            ))
            .effect("nothing was touched")
            .remedy(remedy!("stop that process or give this one another recorder directory")),
            Self::Setting { what, found, allowed } => {
                Diagnosis::new(format!("{what} is {found}, allowed is {allowed}"))
                    .remedy(remedy!("correct the options"))
            }
            Self::Filter { filter, reason } => {
                Diagnosis::new(format!("log filter {filter:?}: {reason}"))
                    .effect("logging not started")
                    .remedy(remedy!("write e.g. info,tierce_link=debug"))
            }
            Self::AlreadyStarted => Diagnosis::new("logging was already started in this process")
                .effect("the first settings stay")
                .remedy(remedy!("call init once")),
            Self::NoRecorder => Diagnosis::new("this process has no flight recorder")
                .effect("nothing dumped")
                .remedy(remedy!("start it with one")),
            Self::TooManyDumps { reason, retry } => {
                Diagnosis::new(format!("dump {reason:?} skipped: too many in short time"))
                    .remedy(remedy!("retry in {retry:?}, or read the ring"))
            }
            Self::NotAParcel { why } => Diagnosis::new(format!("this is no report: {why}"))
                .effect("not opened")
                .remedy(remedy!("name a file that {} has written", Tierce::Report)),
            Self::NotARecording { path, why } => {
                Diagnosis::new(format!("{}: {why}", path.display()))
                    .effect("not read")
                    .remedy(remedy!("name a .tfr file of this version"))
            }
        }
    }
}

impl Error {
    pub(crate) fn io(
        doing: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { doing, path, source }
    }
}
