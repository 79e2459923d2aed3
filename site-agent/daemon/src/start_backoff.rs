//! Delays the start of an agent that keeps failing.
//!
//! Each new agent takes over the site's tickets. So an agent that crashes every second could keep
//! them from a healthy site. systemd's start limit would end such a loop, but it would also keep
//! the agent down after the cause is gone, and it counts planned restarts.

use std::path::PathBuf;
use std::time::Duration;

use sd_notify::NotifyState;
use tierce_config::Config;

const MAX_FAILED_STARTS: usize = 20;
const FAILED_START_WINDOW: Duration = Duration::from_mins(10);
const MIN_DELAY: Duration = Duration::from_mins(1);

/// A file with the `CLOCK_BOOTTIME` of each recent start since the last orderly exit. Its errors
/// are ignored, because they must not prevent a start.
pub(crate) struct StartLog(PathBuf);

impl StartLog {
    /// Sleeps after too many failures. Returns `None` unless systemd has started this process.
    pub(crate) fn record_and_back_off(config: &Config) -> Option<Self> {
        std::env::var("SYSTEMD_EXEC_PID")
            .ok()
            .filter(|pid| pid.parse() == Ok(std::process::id()))?;
        let _ = std::fs::create_dir_all(config.runtime_dir());
        let log = Self(config.runtime_dir().join("starts.json"));
        if log.record_start(tierce_sys::clock::boottime()) {
            let delay = MIN_DELAY.max(config.timing().promise * 2);
            let status = format!(
                "the agent has failed {MAX_FAILED_STARTS} times and waits {} s; to start it now: \
                 systemctl restart tierce-agent",
                delay.as_secs()
            );
            eprintln!("{status}");
            let timeout = NotifyState::ExtendTimeoutUsec((delay + MIN_DELAY).as_micros() as u32);
            let _ = sd_notify::notify(&[timeout, NotifyState::Status(&status)]);
            std::thread::sleep(delay);
        }
        Some(log)
    }

    /// Returns true if this start must wait. The count then begins again.
    fn record_start(&self, now: Duration) -> bool {
        let bytes = std::fs::read(&self.0).unwrap_or_default();
        let mut starts: Vec<Duration> = serde_json::from_slice(&bytes).unwrap_or_default();
        starts.retain(|started_at| now.saturating_sub(*started_at) < FAILED_START_WINDOW);
        let must_wait = starts.len() >= MAX_FAILED_STARTS;
        if must_wait {
            starts.clear();
        }
        starts.push(now);
        let _ = std::fs::write(&self.0, serde_json::to_vec(&starts).unwrap_or_default());
        must_wait
    }

    pub(crate) fn clear(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_failures_delay_a_start_and_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let log = StartLog(dir.path().join("starts.json"));
        let delayed_starts = |interval: Duration| -> Vec<u32> {
            log.clear();
            (0..50).filter(|n| log.record_start(interval * *n)).collect()
        };
        assert_eq!(delayed_starts(Duration::from_secs(1)), [20, 40]);
        assert!(delayed_starts(Duration::from_mins(1)).is_empty());
    }
}
