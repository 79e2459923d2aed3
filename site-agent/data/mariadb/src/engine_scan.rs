//! Warns of tables that do not use `InnoDB`. After a restart, the first read of a MEMORY table
//! logs a `TRUNCATE`, which makes a standby diverge.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use tierce_driver_api::Result;
use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep, timeout};

use crate::session::Session;
use crate::settings::Settings;

const SCAN_INTERVAL: Duration = Duration::from_mins(1);
/// Outlasts the query's own limit.
const SCAN_TIMEOUT: Duration = Duration::from_secs(70);
/// The pause after a scan of many tables is this many times as long as the scan.
const SCAN_PAUSE_FACTOR: u32 = 12;

/// These columns come from the definitions, so the server opens no table. It skips a locked one.
const QUERY: &str = "set statement max_statement_time = 60, lock_wait_timeout = 0 for
    select concat(left(concat(table_schema, '.', table_name), 40), ' uses ', engine,
        ', so a standby can diverge; convert it to InnoDB') warning
    from information_schema.tables where engine <> 'InnoDB'
    and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
    order by 1 limit 1";

#[derive(Default)]
struct ScanState {
    warning: Option<String>,
    has_failed: bool,
}

impl ScanState {
    /// A single failure is normal at a full server. No failure hides a table that was found.
    fn record(&mut self, result: Result<Option<String>>) {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        match result {
            Ok(warning) => self.warning = warning,
            Err(error) if had_failed && self.warning.is_none() => {
                self.warning = Some(format!("the scan for MEMORY tables keeps failing: {error:#}"));
            }
            Err(_) => {}
        }
    }
}

async fn scan_tables(socket: &Path, user: &str) -> Result<Option<String>> {
    let query = async { Session::connect(socket, user).await?.run(&[QUERY]).await };
    let answer = timeout(SCAN_TIMEOUT, Box::pin(query)).await??;
    Ok(answer.all("warning").first().cloned())
}

#[derive(Default)]
pub(crate) struct EngineScan {
    task: Option<JoinHandle<()>>,
    state: Rc<RefCell<ScanState>>,
}

impl EngineScan {
    /// Nothing waits for the scan, which has its own session.
    pub(crate) fn start_if_due(&mut self, settings: &Settings) {
        if self.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (socket, user) = (settings.socket.clone(), settings.user.clone());
        let state = Rc::clone(&self.state);
        self.task = Some(spawn_local(async move {
            let started_at = Instant::now();
            let result = scan_tables(&socket, &user).await;
            state.borrow_mut().record(result);
            sleep(SCAN_INTERVAL.max(started_at.elapsed() * SCAN_PAUSE_FACTOR)).await;
        }));
    }

    pub(crate) fn annotate(&self, observation: &mut StoreObservation) {
        if observation.role == CopyRole::Primary
            && let Some(text) = self.state.borrow().warning.clone()
        {
            observation.warnings.entry(WarningKind::Other).or_insert(text);
        }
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
            assert_eq!(state.warning.is_some(), warns);
        }
    }
}
