//! Recognizes the stores of another release, for the agent's start and for `tierce doctor`.

use std::path::{Path, PathBuf};

use tierce_api::finding::Finding;
use tierce_cluster::settings::JOURNAL_DIR;
use tierce_config::Config;
use tierce_remedy::remedy;
use tierce_store::{StoreError, check_format};

pub(crate) fn store_dir(config: &Config) -> PathBuf {
    config.data.join("store")
}

pub(crate) fn history_dir(config: &Config) -> PathBuf {
    config.data.join("index")
}

/// Reports the agent's store, its node's journal or its history if this release does not know the
/// format. It changes nothing and takes no lock. `None` does not prove that they are usable: only
/// opening them reports other errors.
pub fn find_unknown_format(config: &Config) -> Option<Finding> {
    unknown_store(&store_dir(config))
        .or_else(|| unknown_store(&config.node_settings()?.folder.join(JOURNAL_DIR)))
        .or_else(|| unknown_history(&history_dir(config)))
}

fn unknown_store(dir: &Path) -> Option<Finding> {
    let Err(error @ StoreError::UnknownFormat { .. }) = check_format(dir) else { return None };
    Some(Finding::site(format!("{}: {error}", dir.display()), remedy!("{}", error.next_step())))
}

fn unknown_history(dir: &Path) -> Option<Finding> {
    let version = tierce_history::unknown_format(dir).ok()??;
    let text = format!("{}: the history has the unknown format {version}", dir.display());
    Some(Finding::site(text, remedy!("run the release that wrote it, or move that directory away")))
}
