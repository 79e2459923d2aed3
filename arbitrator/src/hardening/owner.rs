//! Temporarily switches root's effective user to the owner of a directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, getegid, geteuid, getgroups, setegid, seteuid, setgroups};

use crate::fault_isolation::ArbitratorError;

/// Fallback for a uid without a passwd entry: `nogroup` owns no files.
const NOGROUP_GID: Gid = Gid::from_raw(65_534);

/// While the guard lives, root acts as the directory's owner. Symlinks that this user has planted
/// there then give no more access than the user already has.
#[must_use]
pub(crate) struct DirOwnerGuard(Option<SavedGroups>);

struct SavedGroups {
    gid: Gid,
    groups: Vec<Gid>,
}

impl DirOwnerGuard {
    /// Changes nothing if the process is not root, or if root owns the directory.
    pub(crate) fn impersonate(dir: &Path) -> Result<Self, ArbitratorError> {
        let meta = fs::metadata(dir).map_err(ArbitratorError::io("inspecting", dir))?;
        let uid = Uid::from_raw(meta.uid());
        if !geteuid().is_root() || uid.is_root() {
            return Ok(Self(None));
        }
        let user_error = |e: nix::Error| ArbitratorError::SwitchUserFailed {
            user: uid.to_string(),
            reason: e.to_string(),
        };
        // Use the user's group. The directory's group may be root's, with rights that the owner
        // lacks.
        let gid = User::from_uid(uid).map_err(user_error)?.map_or(NOGROUP_GID, |user| user.gid);
        // Create the guard first, so that its `Drop` undoes a partial switch.
        let guard =
            Self(Some(SavedGroups { gid: getegid(), groups: getgroups().map_err(user_error)? }));
        setgroups(&[]).map_err(user_error)?;
        setegid(gid).map_err(user_error)?;
        seteuid(uid).map_err(user_error)?;
        Ok(guard)
    }
}

impl Drop for DirOwnerGuard {
    fn drop(&mut self) {
        if let Some(SavedGroups { gid, groups }) = &self.0 {
            // If one of these fails, we only have fewer rights than before, which is harmless.
            let _ = seteuid(Uid::from_raw(0)).and_then(|()| setegid(*gid));
            let _ = setgroups(groups);
        }
    }
}
