//! Warns of tables that do not use `InnoDB`. After a restart, the first read of a MEMORY table
//! logs a `TRUNCATE`, which makes a standby diverge. So does a routine that writes as `root`.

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

/// Such a routine overrides `read_only`, once its caller has asked for a writable transaction.
const ROUTINE_QUERY: &str = "set statement max_statement_time = 60, lock_wait_timeout = 60 for
    select concat(left(concat(db, '.', name), 40), ' can write on a standby as root; ',
        'give it another definer, or SQL SECURITY INVOKER') warning
    from mysql.proc where definer = 'root@localhost' and security_type = 'DEFINER'
    and db not in ('mysql', 'sys') and convert(body using latin1)
    rlike '(?i)(insert|update|delete|replace|truncate|create|alter|drop|call|execute)[[:space:]]'
    order by 1 limit 1";

pub(crate) async fn read_warning(session: &mut Session) -> Result<Option<String>> {
    Ok(session.run(&[QUERY, ROUTINE_QUERY]).await?.all("warning").first().cloned())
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
