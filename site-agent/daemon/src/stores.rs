//! Detects stores that were written in another release's format, at startup and for `tierce
//! doctor`.

use std::path::{Path, PathBuf};

use tierce_api::finding::Finding;
use tierce_cluster::settings::AGENT_JOURNAL_DIR;
use tierce_config::Config;
use tierce_remedy::remedy;
use tierce_store::{StoreError, check_format_version};

pub(crate) fn store_dir(config: &Config) -> PathBuf {
    config.data.join("store")
}

/// Returns true if an agent has run with this data directory, alone or as a node.
pub fn has_ledger(config: &Config) -> bool {
    let journal = config.node_settings().map(|node| node.state_dir.join(AGENT_JOURNAL_DIR));
    store_dir(config).exists() || journal.is_some_and(|journal| journal.exists())
}

pub(crate) fn history_dir(config: &Config) -> PathBuf {
    config.data.join("index")
}

/// Returns a finding if the agent's store, the node's journal or the history has a format that this
/// release does not know. Changes nothing and takes no lock. `None` does not prove that they are
/// usable, because other errors show only when they are opened.
pub fn unknown_data_format_finding(config: &Config) -> Option<Finding> {
    unknown_store_format_finding(&store_dir(config))
        .or_else(|| {
            unknown_store_format_finding(&config.node_settings()?.state_dir.join(AGENT_JOURNAL_DIR))
        })
        .or_else(|| unknown_history_format_finding(&history_dir(config)))
}

fn unknown_store_format_finding(dir: &Path) -> Option<Finding> {
    let Err(error @ StoreError::UnknownFormat { .. }) = check_format_version(dir) else {
        return None;
    };
    Some(Finding::site_fault(
        format!("{}: {error}", dir.display()),
        remedy!("{}", error.next_step()),
    ))
}

fn unknown_history_format_finding(dir: &Path) -> Option<Finding> {
    let version = tierce_history::find_unknown_format(dir).ok()??;
    let text = format!("{}: the history has the unknown format {version}", dir.display());
    Some(Finding::site_fault(
        text,
        remedy!("run the release that wrote it, or move that directory away"),
    ))
}
