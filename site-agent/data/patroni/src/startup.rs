//! Waits for a server that Patroni starts, and tells a slow start from a failing one.
//!
//! A server that fails has a process for milliseconds, and Patroni says "starting" through all its
//! attempts. But it rewrites `postgresql.conf` before each of them.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use serde_json::Value;
use tierce_driver_api::tools::{blocking, wait_until};
use tierce_driver_api::{Result, ensure};
use tierce_postgresql::control::PostmasterStatus;

use crate::Patroni;
use crate::rest::REQUEST_TIMEOUT;

/// One rewrite can change the file's time more than once.
const MIN_ATTEMPT_INTERVAL: Duration = Duration::from_secs(1);
/// An older count of attempts belongs to another start.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
const START_ERROR: &str = "Patroni does not start PostgreSQL; see the log of Patroni";

/// Counts Patroni's attempts by the modification times of `postgresql.conf`.
#[derive(Debug, Default)]
struct AttemptCounter {
    last_modified_at: Option<SystemTime>,
    count: u32,
}

impl AttemptCounter {
    /// Continues the count of the previous wait, because a busy machine may fit only one attempt
    /// into each.
    fn resume(marker: &Path) -> Self {
        let read_recent = || {
            let age = marker.metadata().ok()?.modified().ok()?.elapsed().ok()?;
            fs::read_to_string(marker).ok()?.parse().ok().filter(|_| age < MAX_RETRY_DELAY)
        };
        Self { last_modified_at: None, count: read_recent().unwrap_or(0) }
    }

    /// The first sample only sets the baseline.
    fn sample(&mut self, modified_at: SystemTime) {
        let last = *self.last_modified_at.get_or_insert(modified_at);
        if modified_at.duration_since(last).is_ok_and(|gap| gap >= MIN_ATTEMPT_INTERVAL) {
            (self.last_modified_at, self.count) = (Some(modified_at), self.count + 1);
        }
    }
}

impl Patroni {
    pub(crate) async fn await_start(&self, timeout: Duration) -> Result<()> {
        let server = self.server();
        let config_file = self.server_config_file(&server.directory).ok();
        let marker = self.start_marker();
        let (mut has_run, mut attempts) = (false, AttemptCounter::resume(&marker));
        let earlier_count = attempts.count;
        let is_ready = async || {
            if let Some(file) = &config_file
                && let Ok(time) = file.metadata().and_then(|file| file.modified())
            {
                attempts.sample(time);
            }
            let pids = server.helper.server_pids(&server.directory).await?;
            has_run |= !pids.is_empty();
            Ok(server.lock_file().is_some_and(|lock| {
                lock.status == PostmasterStatus::Ready && pids.contains(&lock.pid)
            }))
        };
        let is_ready = wait_until(timeout, is_ready).await?;
        let is_running = is_ready || server.is_running().await?;
        if has_run || attempts.count > earlier_count {
            let count = if is_running { 0 } else { attempts.count.min(1) };
            // Without the marker, a failure is only found later.
            let _ = blocking(move || Ok(fs::write(marker, count.to_string())?)).await;
        }
        if is_running {
            return Ok(());
        }
        ensure!(attempts.count < 2, START_ERROR);
        // A slow start is no failure, which would keep the primary off this node for a minute.
        // Patroni also pauses between its crash recovery and the start.
        let status: Value = self.rest_client(REQUEST_TIMEOUT)?.get_with_retries("/patroni").await?;
        let is_starting = matches!(status["state"].as_str(), Some("starting" | "restarting"));
        ensure!(is_starting || has_run || server.is_running().await?, START_ERROR);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_count_is_resumed() {
        let marker = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(AttemptCounter::resume(marker.path()).count, 0);
        fs::write(&marker, "1").unwrap();
        assert_eq!(AttemptCounter::resume(marker.path()).count, 1);
        marker.as_file().set_modified(SystemTime::now() - MAX_RETRY_DELAY).unwrap();
        assert_eq!(AttemptCounter::resume(marker.path()).count, 0);
    }

    #[test]
    fn one_rewrite_is_one_attempt() {
        let mut attempts = AttemptCounter::default();
        for (millis, expected) in [(0, 0), (0, 0), (5000, 1), (5040, 1), (7000, 2)] {
            attempts.sample(SystemTime::UNIX_EPOCH + Duration::from_millis(millis));
            assert_eq!(attempts.count, expected);
        }
    }
}
