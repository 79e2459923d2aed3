//! Repeats a slow check in a session of its own, so that no poll and no action waits for it.

use std::cell::{Ref, RefCell};
use std::rc::Rc;
use std::time::Duration;

use tierce_driver_api::{Error, Result};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use crate::session::Session;
use crate::settings::Settings;

/// Outlasts the limit of each scan's queries.
const SCAN_TIMEOUT: Duration = Duration::from_secs(70);
/// The pause after a slow scan is this many times as long as the scan. That bounds the load of many
/// tables, and the number of sessions that a lock blocks beyond the timeout.
const SCAN_PAUSE_FACTOR: u32 = 12;

#[derive(Default)]
pub(crate) struct ScanState {
    /// The result of the last scan that has succeeded.
    pub warning: Option<String>,
    /// When a scan has last ended a warning.
    pub cleared_at: Option<Instant>,
    /// The error of the last scan, if the one before has failed too. A single failure is normal at
    /// a full server.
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

/// Runs `scan` once, in a new session.
pub(crate) async fn run_scan(
    settings: &Settings,
    scan: impl AsyncFnOnce(&mut Session) -> Result<Option<String>>,
) -> Result<Option<String>> {
    let mut session = Session::connect(&settings.socket, &settings.user).await?;
    let warning = scan(&mut session).await?;
    session.close().await;
    Ok(warning)
}

#[derive(Default)]
pub(crate) struct BackgroundScan {
    task: Option<JoinHandle<()>>,
    state: Rc<RefCell<ScanState>>,
}

impl BackgroundScan {
    pub(crate) fn start_if_due(
        &mut self,
        settings: &Settings,
        interval: Duration,
        scan: impl AsyncFnOnce(&mut Session) -> Result<Option<String>> + 'static,
    ) {
        if self.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (settings, state) = (settings.clone(), Rc::clone(&self.state));
        self.task = Some(spawn_local(async move {
            let started_at = Instant::now();
            let result = timeout(SCAN_TIMEOUT, Box::pin(run_scan(&settings, scan))).await;
            state.borrow_mut().record(result.unwrap_or_else(|elapsed| Err(elapsed.into())));
            sleep(interval.max(started_at.elapsed() * SCAN_PAUSE_FACTOR)).await;
        }));
    }

    pub(crate) fn state(&self) -> Ref<'_, ScanState> {
        self.state.borrow()
    }
}

#[cfg(test)]
mod tests {
    use tierce_driver_api::anyhow;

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
