//! Detects stores that were written in another release's format, at startup and for `tierce
//! doctor`.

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

/// Returns a finding if the agent's store, the node's journal or the history has a format that this
/// release does not know. Changes nothing and takes no lock. `None` does not prove that they are
/// usable, because other errors show only when they are opened.
pub fn find_unknown_format(config: &Config) -> Option<Finding> {
    check_store_format(&store_dir(config))
        .or_else(|| check_store_format(&config.node_settings()?.state_dir.join(JOURNAL_DIR)))
        .or_else(|| check_history_format(&history_dir(config)))
}

fn check_store_format(dir: &Path) -> Option<Finding> {
    let Err(error @ StoreError::UnknownFormat { .. }) = check_format(dir) else { return None };
    Some(Finding::site_fault(
        format!("{}: {error}", dir.display()),
        remedy!("{}", error.next_step()),
    ))
}

fn check_history_format(dir: &Path) -> Option<Finding> {
    let version = tierce_history::find_unknown_format(dir).ok()??;
    let text = format!("{}: the history has the unknown format {version}", dir.display());
    Some(Finding::site_fault(
        text,
        remedy!("run the release that wrote it, or move that directory away"),
    ))
}
