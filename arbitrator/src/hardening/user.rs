//! Permanently drops root privileges.

use nix::unistd::{Gid, Uid, User, geteuid, setgroups, setresgid, setresuid};

use super::HardeningOutcome;
use crate::fault_isolation::ArbitratorError;

/// Used if root starts the daemon without `--user`.
const DEFAULT_USER: &str = "tierce";

#[derive(Debug, Clone)]
pub(crate) struct RunAsUser {
    pub(crate) name: String,
    pub(crate) uid: Uid,
    pub(crate) gid: Gid,
}

/// Returns `None` if the process keeps its current user.
pub(crate) fn resolve_run_as_user(
    requested: Option<&str>,
) -> Result<Option<RunAsUser>, ArbitratorError> {
    let name = requested.unwrap_or(DEFAULT_USER);
    let user_error =
        |reason: String| ArbitratorError::SwitchUserFailed { user: name.to_owned(), reason };
    let user = User::from_name(name).map_err(|e| user_error(e.to_string()))?;
    match (user, requested) {
        (None, Some(_)) => Err(user_error("there is no such user".to_owned())),
        (None, None) => Ok(None),
        (Some(user), _) if user.uid == geteuid() => Ok(None),
        (Some(_), Some(_)) if !geteuid().is_root() => {
            Err(user_error("only root may change users".to_owned()))
        }
        (Some(_), None) if !geteuid().is_root() => Ok(None),
        (Some(user), _) => Ok(Some(RunAsUser { name: user.name, uid: user.uid, gid: user.gid })),
    }
}

/// Switches all threads to `target`, and verifies that root cannot be regained.
pub(crate) fn drop_privileges(
    target: Option<&RunAsUser>,
) -> Result<HardeningOutcome, ArbitratorError> {
    let Some(target) = target else {
        return Ok(if geteuid().is_root() {
            HardeningOutcome::unavailable(
                "user",
                "runs as root: no user to change to (useradd --system tierce)",
            )
        } else {
            HardeningOutcome::applied("user", format!("runs unprivileged as uid {}", geteuid()))
        });
    };
    let user_error = |e: nix::Error| ArbitratorError::SwitchUserFailed {
        user: target.name.clone(),
        reason: e.to_string(),
    };
    setgroups(&[]).map_err(user_error)?;
    setresgid(target.gid, target.gid, target.gid).map_err(user_error)?;
    setresuid(target.uid, target.uid, target.uid).map_err(user_error)?;
    if !target.uid.is_root() && nix::unistd::setuid(Uid::from_raw(0)).is_ok() {
        let reason = "root privileges could be regained after the switch".to_owned();
        return Err(ArbitratorError::SwitchUserFailed { user: target.name.clone(), reason });
    }
    Ok(HardeningOutcome::applied(
        "user",
        format!("dropped to {} (uid {})", target.name, target.uid),
    ))
}

/// Prevents gaining privileges through `execve`, for example of a setuid program.
pub(crate) fn set_no_new_privs() -> HardeningOutcome {
    match nix::sys::prctl::set_no_new_privs() {
        Ok(()) => HardeningOutcome::applied("no-new-privileges", "set"),
        Err(e) => HardeningOutcome::unavailable("no-new-privileges", e.to_string()),
    }
}
