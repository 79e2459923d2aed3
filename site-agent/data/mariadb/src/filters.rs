//! Finds the settings that make a standby skip or rewrite events. Positions still count such
//! events, so only a marker in the data directory remembers the loss. A reseed leaves it behind.

use std::fs;

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::tools::{blocking, write_file};
use tierce_driver_api::{Context as _, Result, bail};

use crate::Mariadb;
use crate::status::{Columns, ServerStatus};

pub(crate) const FILTERED_FILE: &str = "tierce.filtered";

/// Each column of the status with its harmless value. In lower case, most are options too.
const REPLICATION_FILTERS: [(&str, &str); 14] = [
    ("Replicate_Do_DB", ""),
    ("Replicate_Ignore_DB", ""),
    ("Replicate_Do_Table", ""),
    ("Replicate_Ignore_Table", ""),
    ("Replicate_Wild_Do_Table", ""),
    ("Replicate_Wild_Ignore_Table", ""),
    ("Replicate_Rewrite_DB", ""),
    ("Replicate_Ignore_Server_Ids", ""),
    ("Replicate_Do_Domain_Ids", ""),
    ("Replicate_Ignore_Domain_Ids", ""),
    ("Skip_Counter", "0"),
    ("slave_skip_errors", "OFF"),
    ("slave_exec_mode", "STRICT"),
    ("replicate_events_marked_for_skip", "REPLICATE"),
];

pub(crate) fn is_filter(name: &str, value: &str) -> bool {
    !value.is_empty()
        && REPLICATION_FILTERS.iter().any(|(filter, harmless)| {
            name.eq_ignore_ascii_case(filter) && !value.eq_ignore_ascii_case(harmless)
        })
}

pub(crate) fn find_filter(columns: &Columns) -> Option<&'static str> {
    let mut names = REPLICATION_FILTERS.into_iter().map(|(name, _)| name);
    names.find(|name| columns.all(name).iter().any(|value| is_filter(name, value)))
}

impl ServerStatus {
    pub(crate) fn ensure_unfiltered(&self) -> Result<()> {
        match self.replication_filter {
            Some(name) => bail!("remove its setting {name}: filters lose writes"),
            None => Ok(()),
        }
    }

    /// A demoted primary may have a filtered source outside of Tierce, and still has all commits.
    pub(crate) fn may_have_skipped_events(&self, is_copy: impl Fn(&str) -> bool) -> bool {
        self.is_read_only
            && self.replication_filter.is_some()
            && self.source.as_ref().is_some_and(|source| {
                source.has_run && (!self.owns_timeline || is_copy(&source.name))
            })
    }
}

impl Mariadb {
    /// Returns whether this copy has ever replicated with a filter, or from a foreign source.
    pub(crate) async fn update_filter_marker(&self, status: &ServerStatus) -> Result<bool> {
        let is_copy = |name: &str| self.spec.other_copies().any(|copy| copy.as_str() == name);
        if status.may_have_skipped_events(is_copy)
            || status.has_errant_applier()
            || status.has_foreign_transactions()
            || self.is_rejected_as_diverged(status).await
        {
            self.is_filter_marker_pending.set(true);
        }
        let is_pending = self.is_filter_marker_pending.get();
        let marker = self.settings.directory.join(FILTERED_FILE);
        let path = marker.clone();
        let exists = blocking(move || fs::exists(path).context(FILTERED_FILE)).await?;
        // A full disk must not hide the divergence. The next poll writes again.
        if exists || (is_pending && write_file(&marker, "").await.is_ok()) {
            self.is_filter_marker_pending.set(false);
        }
        Ok(exists || is_pending)
    }

    pub(crate) async fn remove_filter_marker(&self) -> Result<()> {
        self.is_filter_marker_pending.set(false);
        let directory = self.settings.directory.clone();
        blocking(move || {
            FileChange::Remove(directory.join(FILTERED_FILE)).apply()?;
            Ok(tierce_sys::fs::sync_dir(&directory)?)
        })
        .await
    }
}
