//! Working in a folder as the user to whom it belongs.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Gid, Uid, User, getegid, geteuid, getgroups, setegid, seteuid, setgroups};

use crate::trouble::Trouble;

/// The group of a user whom the system does not know: `nogroup`, which owns nothing.
const NO_GROUP: Gid = Gid::from_raw(65_534);

/// While this exists, root acts as the owner of a folder. That user may have planted anything
/// there, such as links to root's files. Those links then give no more access than the user has.
#[must_use]
pub(crate) struct AsOwner(Option<(Gid, Vec<Gid>)>);

impl AsOwner {
    /// Changes nothing if the process is not root, or if root owns the folder.
    pub(crate) fn of(dir: &Path) -> Result<Self, Trouble> {
        let meta = fs::metadata(dir).map_err(Trouble::io("looking at", dir))?;
        let uid = Uid::from_raw(meta.uid());
        if !geteuid().is_root() || uid.is_root() {
            return Ok(Self(None));
        }
        let refused = |e: nix::Error| Trouble::User { user: uid.to_string(), why: e.to_string() };
        // Use the user's group. The folder's group may be root's, with rights that the owner lacks.
        let gid = User::from_uid(uid).map_err(refused)?.map_or(NO_GROUP, |user| user.gid);
        // From here on, a step that fails undoes those before it.
        let changed = Self(Some((getegid(), getgroups().map_err(refused)?)));
        setgroups(&[]).map_err(refused)?;
        setegid(gid).map_err(refused)?;
        seteuid(uid).map_err(refused)?;
        Ok(changed)
    }
}

impl Drop for AsOwner {
    fn drop(&mut self) {
        if let Some((gid, groups)) = &self.0 {
            // If one of these fails, we only have fewer rights than before, which is harmless.
            let _ = seteuid(Uid::from_raw(0)).and_then(|()| setegid(*gid));
            let _ = setgroups(groups);
        }
    }
}
