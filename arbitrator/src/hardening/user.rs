//! Permanently drops root privileges.

use nix::unistd::{Gid, Uid, User, geteuid, setgroups, setresgid, setresuid};

use super::HardeningStep;
use crate::fault_isolation::ArbitratorError;

/// Used if root starts the daemon without `--user`.
const DEFAULT_USER: &str = "tierce";

#[derive(Debug, Clone)]
pub(crate) struct TargetUser {
    pub(crate) name: String,
    pub(crate) uid: Uid,
    pub(crate) gid: Gid,
}

/// Returns `None` if the process keeps its current user.
pub(crate) fn resolve_target_user(
    requested: Option<&str>,
) -> Result<Option<TargetUser>, ArbitratorError> {
    let name = requested.unwrap_or(DEFAULT_USER);
    let user_error = |reason: String| ArbitratorError::SwitchUser { user: name.to_owned(), reason };
    let user = User::from_name(name).map_err(|e| user_error(e.to_string()))?;
    match (user, requested) {
        (None, Some(_)) => Err(user_error("there is no such user".to_owned())),
        (None, None) => Ok(None),
        (Some(user), _) if user.uid == geteuid() => Ok(None),
        (Some(_), Some(_)) if !geteuid().is_root() => {
            Err(user_error("only root may change users".to_owned()))
        }
        (Some(_), None) if !geteuid().is_root() => Ok(None),
        (Some(user), _) => Ok(Some(TargetUser { name: user.name, uid: user.uid, gid: user.gid })),
    }
}

/// Switches all threads to `target`, and verifies that root cannot be regained.
pub(crate) fn drop_privileges(
    target: Option<&TargetUser>,
) -> Result<HardeningStep, ArbitratorError> {
    let Some(target) = target else {
        return Ok(if geteuid().is_root() {
            HardeningStep::unavailable(
                "user",
                "runs as root: no user to change to (useradd --system tierce)",
            )
        } else {
            HardeningStep::applied("user", format!("runs unprivileged as uid {}", geteuid()))
        });
    };
    let user_error = |e: nix::Error| ArbitratorError::SwitchUser {
        user: target.name.clone(),
        reason: e.to_string(),
    };
    setgroups(&[]).map_err(user_error)?;
    setresgid(target.gid, target.gid, target.gid).map_err(user_error)?;
    setresuid(target.uid, target.uid, target.uid).map_err(user_error)?;
    if !target.uid.is_root() && nix::unistd::setuid(Uid::from_raw(0)).is_ok() {
        let reason = "root privileges could be regained after the switch".to_owned();
        return Err(ArbitratorError::SwitchUser { user: target.name.clone(), reason });
    }
    Ok(HardeningStep::applied("user", format!("dropped to {} (uid {})", target.name, target.uid)))
}

/// Prevents gaining privileges through `execve`, for example of a setuid program.
pub(crate) fn set_no_new_privs() -> HardeningStep {
    match nix::sys::prctl::set_no_new_privs() {
        Ok(()) => HardeningStep::applied("no-new-privileges", "set"),
        Err(e) => HardeningStep::unavailable("no-new-privileges", e.to_string()),
    }
}
