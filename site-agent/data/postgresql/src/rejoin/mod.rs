//! Rewinds, replaces and copies a data directory. Nothing is overwritten before it is saved (D7).
//!
//! These actions run in a process of their own, so they may block on the disk.

mod layout;
mod relay;
mod rewind;
mod seed;
mod server_logs;
mod site_files;
mod source;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{run, sibling};
use tierce_driver_api::{Context as _, Result, async_trait};
use tierce_sys::fs::sync_dir;

pub use self::layout::{can_rename, is_empty, layout_problems, staging_paths};
pub use self::rewind::{RewindTarget, rewind};
pub use self::seed::{seed, snapshot};
use crate::server::LocalServer;

/// Whoever starts and stops the server.
#[async_trait(?Send)]
pub trait Supervisor {
    /// Stops the server so that it stays down, and returns where its data is now. The shutdown is
    /// clean unless it needs much of `timeout`.
    async fn halt(&self, timeout: Duration) -> Result<LocalServer>;

    /// The standby must still run.
    async fn read_rewind_target(&self, server: &LocalServer) -> Result<RewindTarget> {
        RewindTarget::query(server).await
    }

    /// Adapts a new base backup, before it replaces the old copy.
    async fn prepare_copy(&self, _directory: &Path) -> Result<()> {
        Ok(())
    }
}

/// True if the data directory is half rewound or half replaced, so that only a seed cures it.
pub fn is_unfinished(home: &Path) -> bool {
    unfinished_marker(home).exists()
}

/// A rewind writes into this file where the copy's own configuration files are.
fn unfinished_marker(home: &Path) -> PathBuf {
    sibling(home, "unfinished")
}

async fn mark_unfinished(server: &LocalServer, content: &[u8]) -> Result<()> {
    let marker = unfinished_marker(&server.home);
    server.helper.change_file(FileChange::CreateFile(marker.clone(), 0o600)).await?;
    let mut file = File::options().write(true).open(&marker)?;
    file.write_all(content)?;
    file.sync_all()?;
    Ok(sync_dir(&marker.with_file_name("."))?)
}

async fn mark_finished(server: &LocalServer) -> Result<()> {
    let marker = unfinished_marker(&server.home);
    server.helper.change_file(FileChange::Remove(marker.clone())).await?;
    Ok(sync_dir(&marker.with_file_name("."))?)
}

async fn finish_as_standby(server: &LocalServer) -> Result<()> {
    server.mark_standby().await?;
    server.forbid_commits().await?;
    for volume in layout::list_volumes(&server.directory)? {
        sync_file_system(&volume.path)?;
    }
    mark_finished(server).await
}

/// One call for each file system is much faster than one for each file.
fn sync_file_system(path: &Path) -> Result<()> {
    nix::unistd::syncfs(File::open(path)?).with_context(|| path.display().to_string())
}

/// A missing folder has no entries.
fn list_entries(folder: &Path) -> Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => {
            let entries = entries.with_context(|| folder.display().to_string())?;
            entries.map(|entry| Ok(entry?.path())).collect()
        }
    }
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

fn is_config_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "conf")
}

/// Each site has its own configuration files, which those of the primary must not replace.
async fn copy_config_files(from: &Path, to: &Path) -> Result<()> {
    let mut files = list_entries(from)?;
    files.retain(|file| is_config_file(file));
    copy_entries(&files, to, "--remove-destination").await
}

/// Copies files and whole trees into a folder, with this further option of `cp`.
async fn copy_entries(entries: &[PathBuf], folder: &Path, option: &str) -> Result<()> {
    for batch in entries.chunks(500) {
        run(Command::new("cp").args(["-a", option, "-t"]).arg(folder).args(batch)).await?;
    }
    Ok(())
}
