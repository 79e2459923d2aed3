//! Limits what rewinds and seeds save of old copies.
//!
//! Saved data may hold the only copy of acknowledged writes, so only an operator deletes it. At a
//! limit, the rejoin waits instead.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use nix::sys::statvfs::statvfs;

const MAX_WHOLE_COPIES: usize = 5;
const MAX_SAVED_ENTRIES: usize = 1_000;
/// Two or more saved entries may fill one part in this many of their file system.
const FILE_SYSTEM_SHARE: u64 = 4;

/// Fails, and names the oldest saved entry, if the store in `directory` may not save another one.
pub(crate) fn ensure_may_save(directory: &Path, is_seed: bool) -> Result<()> {
    let saved = list_saved(directory);
    let capacity = saved.first().and_then(|path| statvfs(path).ok());
    let capacity = capacity.map(|disk| disk.blocks() * disk.fragment_size());
    check_limits(&saved, capacity.filter(|bytes| *bytes > 0).unwrap_or(u64::MAX), is_seed)
}

fn check_limits(saved: &[PathBuf], capacity_bytes: u64, is_seed: bool) -> Result<()> {
    // Whole copies are named by their time, which ends with the zone.
    let whole: Vec<_> = saved.iter().filter(|path| path.to_string_lossy().ends_with('Z')).collect();
    let (count, oldest) = if is_seed && whole.len() >= MAX_WHOLE_COPIES {
        (whole.len(), whole[0])
    } else if saved.len() >= MAX_SAVED_ENTRIES
        || saved.len() > 1 && used_bytes(saved) > capacity_bytes / FILE_SYSTEM_SHARE
    {
        (saved.len(), &saved[0])
    } else {
        return Ok(());
    };
    bail!(
        "{count} saved copies are the limit; move away or delete some, such as {}",
        oldest.display()
    )
}

/// Returns `DIRECTORY.saved-*` and `DIRECTORY/tierce/saved-*`, oldest first.
fn list_saved(directory: &Path) -> Vec<PathBuf> {
    let real = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let prefixes = [
        directory.with_added_extension("saved-"),
        real.with_added_extension("saved-"),
        real.join("tierce/saved-"),
    ];
    let mut found = BTreeSet::new();
    for prefix in &prefixes {
        let entries = prefix.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
        for path in entries.map(|entry| entry.path()) {
            if path.to_string_lossy().starts_with(&*prefix.to_string_lossy())
                && let (Ok(entry), Ok(path)) = (path.symlink_metadata(), path.canonicalize())
            {
                found.insert((entry.mtime(), path));
            }
        }
    }
    found.into_iter().map(|(_, path)| path).collect()
}

/// Follows no link.
fn used_bytes(paths: &[PathBuf]) -> u64 {
    let size = |path: &PathBuf| match path.symlink_metadata() {
        Ok(entry) if entry.is_dir() => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            used_bytes(&entries.map(|entry| entry.path()).collect::<Vec<_>>())
        }
        entry => entry.map_or(0, |entry| entry.blocks() * 512),
    };
    paths.iter().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_waits_at_the_limit_until_a_saved_copy_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let (store, saved) = (dir.path().join("db"), |n| format!("db.saved-2026010{n}T000000Z"));
        fs::create_dir(dir.path().join("db2.saved-20260101T000000Z")).unwrap();
        for n in 0..MAX_WHOLE_COPIES {
            ensure_may_save(&store, true).unwrap();
            fs::create_dir(dir.path().join(saved(n))).unwrap();
        }
        let refusal = ensure_may_save(&store, true).unwrap_err().to_string();
        assert!(refusal.contains(&saved(0)), "{refusal}");
        ensure_may_save(&store, false).unwrap();
        fs::remove_dir(dir.path().join(saved(0))).unwrap();
        ensure_may_save(&store, true).unwrap();
    }

    #[test]
    fn rewind_and_seed_wait_at_the_limit_of_entries_in_all_places() {
        let dir = tempfile::tempdir().unwrap();
        let (store, link) = (dir.path().join("disk/db"), dir.path().join("db"));
        let save_log = |n| fs::create_dir_all(store.join(format!("tierce/saved-1-{n}"))).unwrap();
        (3..MAX_SAVED_ENTRIES).for_each(save_log);
        std::os::unix::fs::symlink(&store, &link).unwrap();
        let whole = [&store, &link].map(|path| path.with_extension("saved-20260101T000000Z"));
        for path in &whole {
            fs::create_dir(path).unwrap();
        }
        fs::File::open(&whole[1]).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let check = |is_seed| check_limits(&list_saved(&link), u64::MAX, is_seed);
        check(false).unwrap();
        save_log(0);
        for is_seed in [false, true] {
            let refusal = check(is_seed).unwrap_err().to_string();
            assert!(refusal.starts_with("1000 saved") && !refusal.contains("disk/"), "{refusal}");
        }
        fs::remove_dir(&whole[1]).unwrap();
        check(false).unwrap();
    }

    #[test]
    fn saved_logs_take_at_most_a_quarter_of_the_file_system() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["tierce/saved-1-5", "tierce/saved-2-9"] {
            fs::create_dir_all(dir.path().join(name)).unwrap();
            fs::write(dir.path().join(name).join("log"), vec![1; 100_000]).unwrap();
        }
        let saved = list_saved(dir.path());
        assert!(check_limits(&saved, 700_000, false).is_err());
        check_limits(&saved, 2_000_000, false).unwrap();
        check_limits(&saved[..1], 1, false).unwrap();
    }
}
