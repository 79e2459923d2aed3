//! Why `tierce run` gives up. The exit codes are those of `tierce`, and those of a shell.

use std::io;
use std::path::PathBuf;

use tierce_lending::api::{ApiError, ErrorCode};
use tierce_remedy::Tierce;

pub(crate) const USAGE: u8 = 64;
pub(crate) const TEMPORARY_FAILURE: u8 = 75;
pub(crate) const CANNOT_EXECUTE: u8 = 126;
pub(crate) const NO_SUCH_PROGRAM: u8 = 127;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0} is not found; check the name and PATH")]
    NoSuchProgram(String),
    #[error("{0} is not an executable file; check its mode")]
    NotExecutable(String),
    #[error(
        "cannot read {}: {source}; check its owner and mode, name another with --credential, or \
         make one at this site: {}",
        path.display(), Tierce::InviteBorrower(ticket)
    )]
    UnreadableCredential { path: PathBuf, ticket: String, source: io::Error },
    #[error("{} is no credential: {reason}; make one: {}", path.display(), Tierce::InviteHelp)]
    InvalidCredential { path: PathBuf, reason: String },
    #[error(
        "cannot give the command a PID namespace ({0}), so a daemon could outlive the lease; allow \
         user namespaces, make this the first process of a container, or add --group-only"
    )]
    Uncontained(String),
    #[error(
        "this container allows neither a PID namespace nor ptrace ({0}), so a daemon could outlive \
         the lease; allow one of them, or add --group-only"
    )]
    Untethered(io::Error),
    #[error("no agent answers ({0}); the command was not run; check the agent and its `api`")]
    Unreachable(String),
    #[error("{0}")]
    Refused(ApiError),
    #[error("{operation}: {source}")]
    System { operation: &'static str, source: io::Error },
}

impl Error {
    pub(crate) fn system<E: Into<io::Error>>(operation: &'static str) -> impl Fn(E) -> Self {
        move |source| Self::System { operation, source: source.into() }
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::NoSuchProgram(_) => NO_SUCH_PROGRAM,
            Self::NotExecutable(_) => CANNOT_EXECUTE,
            Self::UnreadableCredential { source, .. }
                if source.kind() == io::ErrorKind::NotFound =>
            {
                105
            }
            Self::UnreadableCredential { .. } | Self::InvalidCredential { .. } => 78,
            Self::Uncontained(_) | Self::Untethered(_) => 107,
            Self::Unreachable(_) => 102,
            Self::Refused(error) if error.code == ErrorCode::NotFound => 105,
            Self::Refused(error) if error.code.is_transient() => TEMPORARY_FAILURE,
            Self::Refused(_) => 113,
            Self::System { .. } => 1,
        }
    }
}
