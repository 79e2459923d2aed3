//! Gives the archive a history file for each timeline below the primary's.
//!
//! A restore finds the latest timeline by counting up until a history file is missing. A promotion
//! that the ledger has but no server has made leaves such a gap, and so does a primary that is lost
//! before it has archived its file. The restore would then silently end on an old timeline.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use tierce_driver_api::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::archive::Archive;
use crate::lsn::history_file;
use crate::server::{PLACEHOLDER, placeholder_history};

/// Earlier primaries have checked the timelines before so many ancestors.
const CHECKED_ANCESTORS: usize = 4;
const MAX_RETRY_DELAY: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(crate) struct GapFiller {
    /// The timeline for which `task` was started. It has succeeded if `task` is empty.
    timeline: Option<u32>,
    task: JoinSet<()>,
}

impl GapFiller {
    /// Fills the gaps in the background, once for each timeline. Returns a warning if it cannot.
    pub(crate) fn poll(
        &mut self,
        archive: &Archive,
        primary_timeline: Option<u32>,
    ) -> Option<String> {
        if self.timeline != primary_timeline {
            *self = Self::default();
        }
        let timeline = primary_timeline.filter(|_| archive.is_enabled)?;
        if self.timeline.is_none() && archive.can_read_and_write() {
            let archive = archive.clone();
            self.timeline = Some(timeline);
            self.task.spawn_local(async move {
                let mut delay = Duration::from_secs(1);
                while fill_gaps(&archive, timeline).await.is_err() {
                    sleep(delay).await;
                    delay = MAX_RETRY_DELAY.min(delay * 2);
                }
            });
        }
        self.task.try_join_next();
        let is_filled = self.timeline.is_some() && self.task.is_empty();
        let skipped = timeline.checked_sub(1).filter(|_| !is_filled)?;
        read_history(archive, skipped).ok()?.contains(PLACEHOLDER).then(|| {
            format!(
                "the archive may lack timeline {skipped}, so a restore must name timeline \
                 {timeline}; check archive_command and restore_command"
            )
        })
    }
}

fn read_history(archive: &Archive, timeline: u32) -> Result<String> {
    Ok(fs::read_to_string(archive.wal_dir().join(history_file(timeline)))?)
}

pub(crate) fn timelines_to_check(timeline: u32, history: &str) -> Range<u32> {
    let ancestors = history.lines().rev().filter_map(|line| line.split('\t').next()?.parse().ok());
    ancestors.take(CHECKED_ANCESTORS).min().unwrap_or(timeline).saturating_add(1)..timeline
}

async fn fill_gaps(archive: &Archive, timeline: u32) -> Result<()> {
    let own_file = history_file(timeline);
    for earlier in timelines_to_check(timeline, &read_history(archive, timeline)?).rev() {
        let file = history_file(earlier);
        if archive.contains(&file).await {
            continue;
        }
        // An outage looks like a missing file, and a placeholder must never be the latest timeline.
        ensure!(archive.contains(&own_file).await, "the archive lacks {own_file}");
        if !archive.contains(&file).await {
            let content = read_history(archive, earlier).unwrap_or_else(|_| placeholder_history(1));
            archive.enqueue(&file, &content).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_behind_recent_ancestors_are_checked_too() {
        for (timeline, history, expected) in [
            (2, "1\t0/1\tx\n", 2..2),
            (5, "1\t0/1\tx\n\n4\t0/2\tx\n", 2..5),
            (30, "1\t\n2\t\n3\t\n4\t\n5\t\n", 3..30),
        ] {
            assert_eq!(timelines_to_check(timeline, history), expected);
        }
    }
}
