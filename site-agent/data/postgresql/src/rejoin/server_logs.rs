//! Saves the server's log files, which `pg_rewind` replaces with those of the primary.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use tierce_driver_api::tools::blocking;
use tierce_driver_api::{Context as _, Result};

use super::{file_name, list_entries, sync_file_system};
use crate::server::available_bytes;

const SAVED_FOLDER: &str = "server-logs";
const MAX_SAVED_BYTES: u64 = 256 << 20;

/// Saves the newest messages within the data directory, and leaves most free space to the rewind.
pub(super) async fn save(directory: PathBuf, log_directory: PathBuf, saved: PathBuf) -> Result<()> {
    // The copy and its flush would otherwise hold up the worker's observations and demotions.
    blocking(move || {
        let budget = MAX_SAVED_BYTES.min(available_bytes(&saved)? / 10);
        let result = copy_newest(&directory, &log_directory, &saved.join(SAVED_FOLDER), budget);
        result.and(sync_file_system(&saved))
    })
    .await
}

/// `budget` counts bytes. The oldest copied file may lose its beginning.
fn copy_newest(directory: &Path, log_directory: &Path, to: &Path, mut budget: u64) -> Result<()> {
    let directory = directory.canonicalize()?;
    // No setting names the file of `pg_ctl --log`.
    let mut files = list_entries(&directory)?;
    files.retain(|file| file_name(file).contains("log"));
    if let Ok(folder) = directory.join(log_directory).canonicalize()
        && folder.starts_with(&directory)
    {
        files.extend(list_entries(&folder)?);
    }
    files.retain(|file| file.is_file() && !file.is_symlink());
    files
        .sort_by_cached_key(|file| (file.metadata().and_then(|m| m.modified()).ok(), file.clone()));
    files.dedup();
    let mut result = Ok(());
    while budget > 0
        && let Some(path) = files.pop()
    {
        let mut file = match File::open(&path) {
            Ok(file) => file,
            Err(error) => {
                // The other files are still worth saving.
                result = Err(error).context(path.display().to_string());
                continue;
            }
        };
        let start = file.metadata()?.len().saturating_sub(budget);
        file.seek(SeekFrom::Start(start))?;
        let copy = to.join(path.strip_prefix(&directory)?);
        fs::create_dir_all(copy.parent().unwrap_or(to))?;
        budget -= std::io::copy(&mut file.take(budget), &mut File::create(copy)?)?;
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_messages_are_saved_within_the_budget() {
        let root = tempfile::tempdir().unwrap();
        let (data, saved) = (root.path().join("data"), root.path().join("saved"));
        fs::create_dir_all(data.join("log")).unwrap();
        let names = ["log/1", "log/2", "logfile", "server.key"];
        for name in names {
            fs::write(data.join(name), "abcd").unwrap();
        }
        copy_newest(&data, Path::new("log"), &saved, 6).unwrap();
        let texts = names.map(|name| fs::read_to_string(saved.join(name)).unwrap_or_default());
        assert_eq!(texts, ["", "cd", "abcd", ""]);
    }
}
