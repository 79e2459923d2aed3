//! Repeats a slow check in a task of its own, so that no poll and no action waits for it.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Error, Result};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

#[derive(Clone, Copy, Debug)]
pub struct ScanSchedule {
    pub timeout: Duration,
    /// The pause after a scan is this many times as long as the scan, which bounds its load.
    pub pause_factor: u32,
    pub min_pause: Duration,
    pub max_pause: Duration,
}

#[derive(Debug, Default)]
pub struct ScanState {
    /// The result of the last scan that has succeeded.
    pub warning: Option<String>,
    /// When a scan has last ended a warning.
    pub cleared_at: Option<Instant>,
    /// The error of the last scan, if the one before has failed too. A single failure is normal at
    /// a server that is full or restarts.
    pub repeated_error: Option<Error>,
    has_failed: bool,
}

impl ScanState {
    fn record(&mut self, result: Result<Option<String>>) {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        match result {
            Ok(warning) => {
                if self.warning.is_some() && warning.is_none() {
                    self.cleared_at = Some(Instant::now());
                }
                (self.warning, self.repeated_error) = (warning, None);
            }
            Err(error) => self.repeated_error = had_failed.then_some(error),
        }
    }
}

#[derive(Debug, Default)]
pub struct BackgroundScan {
    /// Also runs during the pause after a scan.
    task: RefCell<Option<JoinHandle<()>>>,
    state: Rc<RefCell<ScanState>>,
}

impl BackgroundScan {
    /// Drops `scan` unless the last one and its pause are over. `scan` returns a warning, if any.
    pub fn start_if_due(
        &self,
        schedule: ScanSchedule,
        scan: impl Future<Output = Result<Option<String>>> + 'static,
    ) {
        if self.task.borrow().as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (scan, state) = (Box::pin(scan), Rc::clone(&self.state));
        self.task.replace(Some(spawn_local(async move {
            let started_at = Instant::now();
            let result = timeout(schedule.timeout, scan).await;
            state.borrow_mut().record(result.unwrap_or_else(|elapsed| Err(elapsed.into())));
            let pause = started_at.elapsed() * schedule.pause_factor;
            sleep(pause.clamp(schedule.min_pause, schedule.max_pause)).await;
        })));
    }

    /// The caller must not hold the result across an `await`.
    pub fn state(&self) -> Ref<'_, ScanState> {
        self.state.borrow()
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::ScanState;

    #[test]
    fn repeated_failure_warns_until_a_scan_succeeds() {
        let mut state = ScanState::default();
        for (fails, warns) in [(true, false), (true, true), (false, false), (true, false)] {
            state.record(if fails { Err(anyhow!("timeout")) } else { Ok(None) });
            assert_eq!(state.repeated_error.is_some(), warns);
        }
    }
}
