//! Warns of tables that do not use `InnoDB`. After a restart, the first read of a MEMORY table
//! logs a `TRUNCATE`, which makes a standby diverge.

use tierce_driver_api::Result;
use tierce_driver_api::background_scan::ScanState;
use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};

use crate::session::Session;

/// These columns come from the definitions, so the server opens no table. It skips a locked one.
const QUERY: &str = "set statement max_statement_time = 60, lock_wait_timeout = 0 for
    select concat(left(concat(table_schema, '.', table_name), 40), ' uses ', engine,
        ', so a standby can diverge; convert it to InnoDB') warning
    from information_schema.tables where engine <> 'InnoDB'
    and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
    order by 1 limit 1";

pub(crate) async fn read_warning(session: &mut Session) -> Result<Option<String>> {
    Ok(session.run(&[QUERY]).await?.all("warning").first().cloned())
}

pub(crate) fn annotate(state: &ScanState, observation: &mut StoreObservation) {
    let failure = (state.repeated_error.as_ref())
        .map(|error| format!("the scan for MEMORY tables keeps failing: {error:#}"));
    if observation.role == CopyRole::Primary
        && let Some(text) = state.warning.clone().or(failure)
    {
        observation.warnings.entry(WarningKind::Other).or_insert(text);
    }
}
