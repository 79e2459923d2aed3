//! Warns of tables that do not use `InnoDB`. After a restart, the first read of a MEMORY table
//! logs a `TRUNCATE`, which makes a standby diverge.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::session::Session;
use crate::settings::Settings;

const SCAN_INTERVAL: Duration = Duration::from_mins(1);

/// These columns come from the definitions, so the server opens no table. It skips a locked one.
const QUERY: &str = "set statement max_statement_time = 5, lock_wait_timeout = 0 for
    select concat(left(concat(table_schema, '.', table_name), 40), ' uses ', engine,
        ', so a standby can diverge; convert it to InnoDB') warning
    from information_schema.tables where engine <> 'InnoDB'
    and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
    order by 1 limit 1";

#[derive(Default)]
pub(crate) struct EngineScan {
    task: Option<JoinHandle<()>>,
    warning: Rc<RefCell<Option<String>>>,
}

impl EngineScan {
    /// Nothing waits for the scan, which has its own session. A failure keeps the last result.
    pub(crate) fn start_if_due(&mut self, settings: &Settings) {
        if self.task.as_ref().is_some_and(|task| !task.is_finished()) {
            return;
        }
        let (socket, user) = (settings.socket.clone(), settings.user.clone());
        let warning = Rc::clone(&self.warning);
        self.task = Some(spawn_local(async move {
            if let Ok(mut session) = Session::connect(&socket, &user).await
                && let Ok(answer) = session.run(&[QUERY]).await
            {
                warning.replace(answer.all("warning").first().cloned());
            }
            sleep(SCAN_INTERVAL).await;
        }));
    }

    pub(crate) fn annotate(&self, observation: &mut StoreObservation) {
        if observation.role == CopyRole::Primary
            && let Some(text) = self.warning.borrow().clone()
        {
            observation.warnings.entry(WarningKind::Other).or_insert(text);
        }
    }
}
