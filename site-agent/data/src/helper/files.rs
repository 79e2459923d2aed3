//! Root's access to files, which is limited to places that no other user can redirect.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use nix::unistd::geteuid;
use tierce_driver_api::helper::FileChange;

use super::Helper;

const MAX_LINK_DEPTH: u8 = 8;

impl Helper {
    /// True for the data directory, and for `DIRECTORY.*` beside it.
    pub(super) fn is_store_path(&self, path: &Path) -> bool {
        let directory = self.profile.directory.to_string_lossy();
        let suffix = path.to_str().and_then(|path| path.strip_prefix(&*directory));
        suffix.is_some_and(|s| s.is_empty() || s.starts_with('.') && !s.contains('/'))
    }

    pub(super) fn read_secret(&self, path: &Path) -> Option<String> {
        let listed = self.profile.secret_files.iter().find(|file| *file == path)?;
        only_root_controls(listed, MAX_LINK_DEPTH).then(|| fs::read_to_string(listed).ok())?
    }

    /// Returns false if the change is left to the store's user.
    pub(super) fn change_file(&self, change: &FileChange) -> Result<bool> {
        let paths = change.paths();
        if !geteuid().is_root() || !paths.iter().all(|path| self.may_change(path)) {
            return Ok(false);
        }
        if change.apply()? {
            self.give_to_user(paths[0])?;
        }
        Ok(true)
    }

    fn may_change(&self, path: &Path) -> bool {
        let mut creatable = self.profile.creatable_paths.iter();
        (self.is_store_path(path) || creatable.any(|listed| listed.as_os_str() == path))
            && path.parent().is_some_and(|parent| only_root_controls(parent, MAX_LINK_DEPTH))
            // A backup that root keeps beside the directory is not the store's.
            && !path.symlink_metadata().is_ok_and(|entry| entry.uid() != self.account.uid.as_raw())
    }

    fn give_to_user(&self, path: &Path) -> std::io::Result<()> {
        lchown(path, Some(self.account.uid.as_raw()), Some(self.account.gid.as_raw()))
    }

    pub(super) fn create_runtime_dir(&self) -> Result<PathBuf> {
        let parent = PathBuf::from(match geteuid().as_raw() {
            0 => "/run/tierce-data".to_owned(),
            uid => format!("/dev/shm/tierce-data-{uid}"),
        });
        fs::create_dir_all(&parent)?;
        let is_ours = parent.symlink_metadata()?.uid() == geteuid().as_raw();
        ensure!(is_ours, "{} belongs to another user; remove it", parent.display());
        let name = self.profile.directory.to_string_lossy().replace('-', "--").replace('/', "-");
        let directory = parent.join(name.trim_start_matches('-'));
        fs::create_dir_all(&directory)?;
        if geteuid().is_root() {
            self.give_to_user(&directory)?;
        }
        Ok(directory)
    }
}

/// Whether only root can change `path`, and each folder and link on the way to it.
fn only_root_controls(path: &Path, link_depth: u8) -> bool {
    path.ancestors().all(|step| match step.symlink_metadata() {
        Ok(entry) if entry.is_symlink() => fs::read_link(step).is_ok_and(|target| {
            link_depth > 0 && only_root_controls(&step.with_file_name(target), link_depth - 1)
        }),
        Ok(entry) => entry.uid() == 0 && entry.mode() & 0o022 == 0,
        Err(_) => false,
    })
}

#[cfg(test)]
mod tests {
    use tierce_driver_api::Profile;

    use super::*;

    fn helper(directory: &str) -> Helper {
        let (user, directory) = ("nobody".to_owned(), directory.into());
        let secret_files = vec!["/etc/passwd".into()];
        Helper::new(Profile { user, directory, secret_files, ..Profile::default() }).unwrap()
    }

    #[test]
    fn root_changes_only_entries_of_the_store_in_folders_of_root() {
        for (directory, path, is_allowed) in [
            ("/var/lib/no-store", "/var/lib/no-store", true),
            ("/var/lib/no-store", "/var/lib/no-store.seeding", true),
            ("/var/lib/no-store", "/var/lib/no-store2", false),
            ("/var/lib/no-store", "/var/lib/no-store/file", false),
            ("/var/lib/no-store", "/var/lib/no-store.x/../../../etc/cron.d/job", false),
            ("/tmp/no-store", "/tmp/no-store.seeding", false),
            ("/etc/ld.so", "/etc/ld.so.conf", false),
        ] {
            assert_eq!(helper(directory).may_change(path.as_ref()), is_allowed, "{path}");
        }
    }

    #[test]
    fn root_reads_only_listed_secrets() {
        assert!(helper("/db").read_secret("/etc/passwd".as_ref()).is_some());
        assert_eq!(helper("/db").read_secret("/etc/group".as_ref()), None);
    }
}
