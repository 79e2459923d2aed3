//! The arbitrator's errors and exit codes. Each error is reported in four parts: what failed
//! (`error`), its consequence (`effect`), a command that shows more (`inspect`), and what to do
//! next (`safer`).

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use thiserror::Error;
use tierce_api::control::ErrorView;
use tierce_link::join::JoinStringError;
use tierce_link::{Identity, IdentityError, JoinError, PkiError};
use tierce_member::HostError;
use tierce_remedy::{Remedy, Tierce, Verb, remedy};

/// Process exit codes. The values are the same in all Tierce programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FailureExitCode {
    Error = 1,
    Usage = 64,
    Unavailable = 69,
    TemporaryFailure = 75,
    Config = 78,
    NotConnected = 102,
    NotFound = 105,
    NeedsConfirmation = 107,
    CredentialExpired = 110,
    /// The request was sent but got no response, so it may have taken effect.
    OutcomeUnknown = 112,
    WrongState = 113,
}

#[derive(Debug, Error)]
pub enum ArbitratorError {
    #[error(transparent)]
    InvalidTenantName(#[from] IdentityError),
    #[error("{operation} {}: {source}", path.display())]
    Io {
        /// A gerund that precedes the path in the message, such as "opening".
        operation: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{}: {reason}", path.display())]
    InvalidFile { path: PathBuf, reason: String },
    #[error("{0}")]
    InvalidQuota(&'static str),
    #[error(
        "{} is in use{}",
        dir.display(),
        pid.map_or(String::new(), |p| format!(" by process {p}"))
    )]
    DataDirInUse { dir: PathBuf, pid: Option<u32> },
    #[error("{} belongs to user {owner}, and the daemon is to run as user {user}", dir.display())]
    WrongDirOwner { dir: PathBuf, owner: u32, user: u32 },
    #[error("cannot run as user {user}: {reason}")]
    SwitchUserFailed { user: String, reason: String },
    #[error("the certificate belongs to {found}; expected an arbitrator of tenant {tenant}")]
    WrongIdentity { tenant: String, found: Identity },
    #[error("the certificate of tenant {tenant} expired at {expired_at}")]
    CertificateExpired { tenant: String, expired_at: String },
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    JoinString(#[from] JoinStringError),
    #[error("the join string for {identity} has expired")]
    InvitationExpired { identity: Identity },
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("tenant {0} already exists")]
    TenantExists(String),
    #[error("there is no tenant {0} here")]
    TenantNotFound(String),
    #[error("removing tenant {0} was not confirmed")]
    RemovalNotConfirmed(String),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error("{0} is not a loopback address")]
    MetricsAddrNotLoopback(std::net::SocketAddr),
    #[error("the daemon does not answer at {}: {reason}", socket.display())]
    NoResponse {
        socket: PathBuf,
        reason: String,
        /// If set, the daemon may have executed the request.
        request_sent: bool,
    },
    #[error("{}", .0.error)]
    DaemonRefused(ErrorView),
    #[error(transparent)]
    Trace(#[from] tierce_trace::Error),
}

/// The parts of an error report that follow the message.
struct ErrorAdvice {
    effect: &'static str,
    inspect_command: Remedy,
    safer_alternative: Remedy,
}

impl ErrorAdvice {
    fn new(effect: &'static str, inspect: Remedy, safer: Remedy) -> Self {
        Self { effect, inspect_command: inspect, safer_alternative: safer }
    }
}

impl ArbitratorError {
    /// Returns a `map_err` adapter that adds the operation and the path to an I/O error.
    pub(crate) fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { operation, path, source }
    }

    /// Rewrites a path under `removed`, so that the operator is not pointed to a deleted directory.
    pub(crate) fn replace_removed_path(mut self, removed: &Path, replacement: &Path) -> Self {
        if let Self::Io { path, .. }
        | Self::InvalidFile { path, .. }
        | Self::Pki(PkiError::Io { path, .. } | PkiError::InvalidFile { path, .. })
        | Self::Join(JoinError::Pki(PkiError::Io { path, .. })) = &mut self
            && path.starts_with(removed)
        {
            replacement.clone_into(path);
        }
        self
    }

    pub fn exit_code(&self) -> FailureExitCode {
        match self {
            Self::InvalidTenantName(_)
            | Self::InvalidQuota(_)
            | Self::JoinString(_)
            | Self::MetricsAddrNotLoopback(_) => FailureExitCode::Usage,
            Self::InvalidFile { .. }
            | Self::WrongDirOwner { .. }
            | Self::SwitchUserFailed { .. }
            | Self::WrongIdentity { .. }
            | Self::Pki(_) => FailureExitCode::Config,
            Self::CertificateExpired { .. } | Self::InvitationExpired { .. } => {
                FailureExitCode::CredentialExpired
            }
            Self::DataDirInUse { .. } => FailureExitCode::TemporaryFailure,
            Self::TenantExists(_) => FailureExitCode::WrongState,
            Self::TenantNotFound(_) => FailureExitCode::NotFound,
            Self::RemovalNotConfirmed(_) => FailureExitCode::NeedsConfirmation,
            Self::Host(HostError::Link(_)) => FailureExitCode::Unavailable,
            Self::NoResponse { request_sent: true, .. } => FailureExitCode::OutcomeUnknown,
            Self::Join(JoinError::Unreachable { .. })
            | Self::NoResponse { request_sent: false, .. } => FailureExitCode::NotConnected,
            Self::Io { .. }
            | Self::Join(_)
            | Self::Host(_)
            | Self::DaemonRefused(_)
            | Self::Trace(_) => FailureExitCode::Error,
        }
    }

    pub fn to_view(&self) -> ErrorView {
        if let Self::DaemonRefused(view) = self {
            return view.clone();
        }
        let ErrorAdvice { effect, inspect_command: inspect, safer_alternative: safer } =
            self.advice();
        ErrorView {
            exit_code: self.exit_code() as u8,
            error: self.to_string(),
            effect: effect.to_owned(),
            inspect,
            safer_alternative: safer,
        }
    }

    fn advice(&self) -> ErrorAdvice {
        let inspect_path = |path: &Path| remedy!("ls -ld {}", path.display());
        match self {
            Self::InvalidTenantName(_) => ErrorAdvice::new(
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list"),
                remedy!("use the tenant name from the certificate"),
            ),
            Self::Io { path, .. } => ErrorAdvice::new(
                "nothing more was changed",
                inspect_path(path),
                remedy!("check the path's owner and free space, then repeat the command"),
            ),
            Self::InvalidFile { path, .. } => ErrorAdvice::new(
                "the file was not used, and nothing was changed",
                remedy!("cat {}", path.display()),
                remedy!("correct the file, or remove it to get the defaults"),
            ),
            Self::InvalidQuota(_) => ErrorAdvice::new(
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list -o json"),
                remedy!("give other quotas on the command line"),
            ),
            Self::DataDirInUse { pid, .. } => ErrorAdvice::new(
                "nothing was started or changed",
                pid.map_or(remedy!("tierce-arbitrator tenant list"), |p| remedy!("ps -p {p}")),
                remedy!("wait for the other process to exit, then repeat the command"),
            ),
            Self::WrongDirOwner { dir, .. } => ErrorAdvice::new(
                "nothing was started",
                inspect_path(dir),
                remedy!("chown -R the directory to that user, or choose with --user"),
            ),
            Self::SwitchUserFailed { .. } => ErrorAdvice::new(
                "nothing was started",
                remedy!("getent passwd"),
                remedy!("create the user (useradd --system tierce), or choose with --user"),
            ),
            Self::WrongIdentity { .. } => ErrorAdvice::new(
                "the tenant is not served",
                remedy!("{}, with the tenant's `pki` directory", Tierce::PkiDir(&"DIR")),
                remedy!("invite an arbitrator with that tenant's own authority ({})", Verb::Invite),
            ),
            Self::CertificateExpired { .. } => ErrorAdvice::new(
                "no peer would accept it: the tenant is not served; its store is kept",
                remedy!("date; {}, with the tenant's `pki` directory", Tierce::PkiDir(&"DIR")),
                remedy!(
                    "check the wall clock, then put a new certificate in place ({})",
                    Tierce::PkiRotate
                ),
            ),
            Self::Pki(_) => ErrorAdvice::new(
                "the tenant is not served; other tenants are not affected",
                remedy!("{}, with the tenant's `pki` directory", Tierce::PkiDir(&"DIR")),
                remedy!("restore the directory, or join again"),
            ),
            Self::JoinString(_) | Self::InvitationExpired { .. } | Self::Join(_) => {
                ErrorAdvice::new(
                    "the tenant was not added",
                    remedy!("{}, at the authority", Tierce::PkiCa(&"DIR")),
                    remedy!("ask for a new join string ({})", Verb::Invite),
                )
            }
            Self::TenantExists(_) => ErrorAdvice::new(
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list"),
                remedy!(
                    "change its quotas with tenant quota; renew its certificate with {}",
                    Tierce::PkiRotate
                ),
            ),
            Self::TenantNotFound(_) => ErrorAdvice::new(
                "nothing was changed",
                remedy!("tierce-arbitrator tenant list"),
                remedy!("check the name and the data directory"),
            ),
            Self::RemovalNotConfirmed(_) => ErrorAdvice::new(
                "nothing was changed; the tenant keeps this vote",
                remedy!("tierce-arbitrator tenant list"),
                remedy!("let the tenant's sites remove this member first; then --yes"),
            ),
            Self::Host(_) => ErrorAdvice::new(
                "the failed component was not started",
                remedy!("tierce-arbitrator tenant list; journalctl -u tierce-arbitrator"),
                remedy!("fix the reported error; other tenants are not affected"),
            ),
            Self::MetricsAddrNotLoopback(_) => ErrorAdvice::new(
                "nothing was started",
                remedy!("ip address show lo"),
                remedy!(
                    "metrics carry names of tenants: serve them on 127.0.0.1 and let a proxy guard \
                 them"
                ),
            ),
            Self::NoResponse { request_sent, socket, .. } => ErrorAdvice::new(
                if *request_sent {
                    "it is not known whether the request was carried out"
                } else {
                    "no request was sent and nothing was changed"
                },
                inspect_path(socket),
                remedy!("look at tenant list, then repeat the command"),
            ),
            Self::DaemonRefused(_) => ErrorAdvice::new("", Remedy::default(), Remedy::default()),
            Self::Trace(_) => ErrorAdvice::new(
                "nothing more was done",
                remedy!("echo $TIERCE_LOG; ls -ld /run/tierce /dev/shm/tierce-*"),
                remedy!("fix the reported error"),
            ),
        }
    }

    /// Prints the error with its advice, one line for each part that is not empty. Returns the code
    /// with which the process should exit.
    pub(crate) fn print_to_stderr(&self) -> ExitCode {
        let view = self.to_view();
        let mut text = format!("error: {}\n", view.error);
        for (label, part) in [
            ("effect", &*view.effect),
            ("inspect", &*view.inspect),
            ("safer", &*view.safer_alternative),
        ] {
            if !part.is_empty() {
                let _ = writeln!(text, "{label}: {part}");
            }
        }
        eprint!("{text}");
        ExitCode::from(view.exit_code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_omits_removed_staging_dir() {
        let (removed, replacement) = (Path::new("/data/tenants/.acme.new"), Path::new("/data"));
        let (path, full) = (removed.join("pki/key.pem"), || io::ErrorKind::StorageFull.into());
        for error in [
            ArbitratorError::io("writing", &path)(full()),
            ArbitratorError::Join(PkiError::Io { path: path.clone(), source: full() }.into()),
        ] {
            let text = error.replace_removed_path(removed, replacement).to_string();
            assert!(text.contains("/data: ") && !text.contains(".acme.new"), "{text}");
        }
    }
}
