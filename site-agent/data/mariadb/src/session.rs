//! A connection to the local server, and the queries that read its state.

use std::cell::RefCell;
use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, IoError, OptsBuilder, Row, ServerError, Value};
use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{Error, Result};
use tokio::time::Instant;

use crate::foreign::Connections;
use crate::read_only_admins::privileged_clients;
use crate::status::{Columns, CopyRowCache, ServerStatus, drops_copy_table};

/// Overrides the server's defaults, which are meant for applications. The replication account
/// runs it too, so it must need no privilege.
pub(crate) const SESSION_SETTINGS: &str = "set max_statement_time = 0, tx_read_only = 0, \
    autocommit = 1, sql_mode = '', wait_timeout = 31536000, sql_safe_updates = 0, \
    sql_select_limit = 18446744073709551615, sql_big_selects = 1, group_concat_max_len = 1048576, \
    default_regex_flags = '', explicit_defaults_for_timestamp = 1, sql_quote_show_create = 1";

pub(crate) const OTHER_SESSIONS: &str =
    "information_schema.processlist where id <> connection_id()";
pub(crate) const DRIVER_USER: &str = "substring_index(current_user(), '@', 1)";
/// On a full disk, a commit has its GTID for a minute before the log has the commit.
pub(crate) const WRITES_COMMIT: &str = "state in ('Commit', 'Waiting for someone to free space')";
pub(crate) const AWAITS_STANDBY: &str = "state like 'Waiting for semi-sync ACK%'";
/// The applier of a foreign connection may be committing unless it is idle.
const FEEDS_PRIMARY: &str = "not @@read_only and command = 'Slave_SQL'
    and (state like 'Slave has read all relay log%') is not true";

/// Selects why a dump would not be a true copy.
pub(crate) const DUMP_PROBLEMS: &str = "select
        concat('only InnoDB is supported, and ', table_schema, '.', table_name, ' uses ', engine)
        problem from information_schema.tables where engine <> 'InnoDB'
        and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
    union select concat('a dump omits sys.', table_name, '; move it to another database')
        from information_schema.tables where table_schema = 'sys'
        and table_type not in ('VIEW', 'TEMPORARY') and table_name <> 'sys_config'
    union select concat('a dump omits sys.', table_name, '; move it to another database')
        from information_schema.views where table_schema = 'sys'
        and definer <> 'mariadb.sys@localhost'
    union select concat('a dump rounds FLOAT to six digits; make ', table_schema, '.',
        table_name, '.', column_name, ' a DOUBLE') from information_schema.columns
        join information_schema.tables using (table_schema, table_name)
        where data_type = 'float' and numeric_scale is null and engine = 'InnoDB'
    union select concat('a dump fails at history by transaction ID; version ', table_schema, '.',
        table_name, ' by TIMESTAMP') from information_schema.columns
        where generation_expression = 'ROW START' and data_type = 'bigint'
    union select concat('a dump fails at the invalid view ', table_schema, '.', table_name)
        from information_schema.views where table_schema not in ('mysql', 'sys')
        and (table_schema, table_name) not in
            (select table_schema, table_name from information_schema.columns)
    union select 'a dump would omit rows; set the global sql_select_limit to DEFAULT'
        from dual where @@global.sql_select_limit <> ~0
    union select 'a seed needs prepared statements; raise max_prepared_stmt_count'
        from dual where @@max_prepared_stmt_count = 0
    limit 1";

const ER_CON_COUNT_ERROR: u16 = 1040;
const ER_ACCESS_DENIED_ERROR: u16 = 1045;
const ER_NO_SUCH_THREAD: u16 = 1094;
const ER_CANT_CREATE_THREAD: u16 = 1135;
const ER_NO_SUCH_TABLE: u16 = 1146;
const ER_TOO_MANY_USER_CONNECTIONS: u16 = 1203;
const ER_LOCK_WAIT_TIMEOUT: u16 = 1205;
const ER_ERROR_WHEN_EXECUTING_COMMAND: u16 = 1220;
const ER_ACCESS_DENIED_NO_PASSWORD_ERROR: u16 = 1698;
const ER_STATEMENT_TIMEOUT: u16 = 1969;
const ER_ACCOUNT_HAS_BEEN_LOCKED: u16 = 4151;

/// Returns a string literal of SQL.
pub(crate) fn quote(text: &str) -> String {
    Value::from(text).as_sql(false)
}

/// The library's wrappers repeat the text of their cause.
fn unwrap_error(error: mysql_async::Error) -> Error {
    match error {
        mysql_async::Error::Server(error) => error.into(),
        mysql_async::Error::Io(IoError::Io(error)) => error.into(),
        error => error.into(),
    }
}

pub(crate) fn has_code(error: &Error, codes: &[u16]) -> bool {
    error.downcast_ref::<ServerError>().is_some_and(|error| codes.contains(&error.code))
}

pub(crate) fn io_error_kind(error: &Error) -> Option<ErrorKind> {
    error.downcast_ref().map(std::io::Error::kind)
}

pub(crate) fn is_not_listening(error: &Error) -> bool {
    matches!(io_error_kind(error), Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}

pub(crate) fn is_access_denied(error: &Error) -> bool {
    has_code(
        error,
        &[ER_ACCESS_DENIED_ERROR, ER_ACCESS_DENIED_NO_PASSWORD_ERROR, ER_ACCOUNT_HAS_BEEN_LOCKED],
    )
}

pub(crate) fn is_busy(error: &Error) -> bool {
    has_code(error, &[ER_CON_COUNT_ERROR, ER_CANT_CREATE_THREAD, ER_TOO_MANY_USER_CONNECTIONS])
        || io_error_kind(error) == Some(ErrorKind::WouldBlock)
}

fn append_row(columns: &mut Columns, row: &Row) {
    for (index, column) in row.columns_ref().iter().enumerate() {
        let value = match row.as_ref(index) {
            Some(Value::Bytes(bytes)) => String::from_utf8_lossy(bytes).into_owned(),
            _ => String::new(),
        };
        columns.0.entry(column.name_str().into_owned()).or_default().push(value);
    }
}

/// Dropping a session releases its locks.
pub(crate) struct Session {
    connection: Conn,
    pub opened_at: Instant,
    pub row_cache: Rc<RefCell<CopyRowCache>>,
    /// The name and address of each other copy.
    pub peers: Vec<(String, String)>,
}

impl Session {
    pub(crate) async fn connect(socket: &Path, user: &str) -> Result<Self> {
        let options = OptsBuilder::default()
            .socket(Some(socket.to_string_lossy()))
            .user(Some(user))
            .max_allowed_packet(Some(1 << 30))
            .init(vec![SESSION_SETTINGS, "set names utf8mb4"]);
        let opened_at = Instant::now();
        let connection = Conn::new(options).await.map_err(unwrap_error)?;
        Ok(Self { connection, opened_at, row_cache: Rc::default(), peers: Vec::new() })
    }

    /// Logs out, so that the server logs no aborted connection.
    pub(crate) async fn close(self) {
        let _ = self.connection.disconnect().await;
    }

    pub(crate) async fn is_alive(&mut self) -> bool {
        self.connection.ping().await.is_ok()
    }

    /// Sends each statement only after the previous one has succeeded. So a cancelled action leaves
    /// at most one statement running.
    pub(crate) async fn run(&mut self, statements: &[&str]) -> Result<Columns> {
        let mut columns = Columns::default();
        for &statement in statements {
            let rows: Vec<Row> = self.connection.query(statement).await.map_err(unwrap_error)?;
            for row in &rows {
                append_row(&mut columns, row);
            }
        }
        Ok(columns)
    }

    /// Returns false if the statement has not finished within `limit`.
    pub(crate) async fn try_for(&mut self, limit: Duration, statement: &str) -> Result<bool> {
        Ok(self.query_for(limit, statement).await?.is_some())
    }

    /// Returns `None` if the statement has not finished within `limit`.
    pub(crate) async fn query_for(
        &mut self,
        limit: Duration,
        statement: &str,
    ) -> Result<Option<Columns>> {
        let seconds = limit.as_secs_f64();
        let bounded = format!(
            "set statement max_statement_time = {seconds}, lock_wait_timeout = {} for {statement}",
            seconds.ceil()
        );
        match self.run(&[&bounded]).await {
            Err(e) if has_code(&e, &[ER_LOCK_WAIT_TIMEOUT, ER_STATEMENT_TIMEOUT]) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Visits the rows as they arrive, also those before an error.
    pub(crate) async fn for_each_row(
        &mut self,
        query: &str,
        mut visit: impl FnMut(&Columns) -> Result<()>,
    ) -> Result<()> {
        let mut rows = self.connection.query_iter(query).await.map_err(unwrap_error)?;
        while let Some(row) = rows.next().await.map_err(unwrap_error)? {
            let mut columns = Columns::default();
            append_row(&mut columns, &row);
            visit(&columns)?;
        }
        Ok(())
    }

    /// Returns the ids of the other sessions for which `condition` holds.
    pub(crate) async fn find_sessions(&mut self, condition: &str) -> Result<Vec<u64>> {
        let found =
            self.run(&[&format!("select id from {OTHER_SESSIONS} and {condition}")]).await?;
        found.all("id").iter().map(|id| Ok(id.parse()?)).collect()
    }

    /// Does not wait for their end. Returns false if there were none.
    pub(crate) async fn kill_sessions(&mut self, condition: &str) -> Result<bool> {
        let ids = self.find_sessions(condition).await?;
        for id in &ids {
            match self.run(&[&format!("kill connection {id}")]).await {
                Err(error) if !has_code(&error, &[ER_NO_SUCH_THREAD]) => return Err(error),
                _ => {}
            }
        }
        Ok(!ids.is_empty())
    }

    /// Ends sessions, and waits until they are gone. It spares those that begin meanwhile, because
    /// a pool would reconnect for ever.
    pub(crate) async fn end_sessions(&mut self, condition: &str) -> Result<()> {
        let newest = self.find_sessions("true").await?.into_iter().max().unwrap_or(0);
        let condition = format!("id <= {newest} and {condition}");
        wait_until(Duration::MAX, async || Ok(!self.kill_sessions(&condition).await?)).await?;
        Ok(())
    }

    /// A dump that bypasses the log rolls back only this copy, which must not be hidden.
    async fn has_logged_drop(&mut self, cache: &CopyRowCache) -> Result<bool> {
        if cache.log_file.is_empty() {
            return Ok(false);
        }
        let logs = self.run(&["show binary logs"]).await?;
        let mut is_found = false;
        for log in logs.all("Log_name").iter().skip_while(|log| **log != cache.log_file) {
            let byte = if *log == cache.log_file { cache.log_byte } else { 0 };
            let query = format!("show binlog events in {} from {byte}", quote(log));
            let scan = self.for_each_row(&query, |event| {
                is_found |= drops_copy_table(event.text("Info"));
                Ok(())
            });
            // A crash can leave half an event, and `RESET MASTER` voids the position.
            if let Err(error) = scan.await
                && !has_code(&error, &[ER_ERROR_WHEN_EXECUTING_COMMAND])
            {
                return Err(error);
            }
            if is_found {
                break;
            }
        }
        Ok(is_found)
    }

    /// The order matters. Each value is read before those that must not be older than it.
    pub(crate) async fn status(&mut self) -> Result<ServerStatus> {
        let sessions = format!(
            "select count(if({WRITES_COMMIT} or {AWAITS_STANDBY} or {FEEDS_PRIMARY}, 1, null))
                    committing,
                count(if(state like 'Master has sent all binlog%', 1, null)) caught_up,
                max(if({AWAITS_STANDBY} and time >= 5, query_id, null)) overdue,
                count(if(user = {DRIVER_USER} and id = is_used_lock('tierce'), 1, null)) locked
            from {OTHER_SESSIONS}"
        );
        let queries = [
            "select @@read_only + 0 read_only, @@gtid_binlog_pos logged, @@gtid_slave_pos applied,
                @@log_bin_basename log,
                @@global.gtid_domain_id domain, @@max_connections max_connections,
                @@slave_skip_errors slave_skip_errors, @@slave_exec_mode slave_exec_mode,
                @@replicate_events_marked_for_skip replicate_events_marked_for_skip,
                concat(@@replicate_do_db, @@replicate_ignore_db, @@replicate_do_table,
                    @@replicate_ignore_table, @@replicate_wild_do_table,
                    @@replicate_wild_ignore_table, @@replicate_rewrite_db) filter",
            &sessions,
            "show global status like 'Binlog_snapshot_%'",
        ];
        let mut cache = self.row_cache.borrow().clone();
        let earlier = self.run(&["select @@gtid_binlog_pos earlier_logged"]).await?;
        let Connections { all, own: mut columns, mut foreign } = self.read_connections().await?;
        columns.0.extend(earlier.0);
        columns.0.extend(self.run(&queries).await?.0);
        columns.pivot_variables();
        match self.run(&["select identity, timeline, began, server, proof from tierce.copy"]).await
        {
            Err(error) if has_code(&error, &[ER_NO_SUCH_TABLE]) => {}
            row => columns.0.extend(row?.0),
        }
        let queries = [
            "select @@global.server_id own_id, @@version version,
                @@rpl_semi_sync_master_enabled semi_sync,
                @@rpl_semi_sync_master_wait_no_slave and @@rpl_semi_sync_master_timeout >= 1e12
                    has_no_fallback,
                @@rpl_semi_sync_master_wait_point = 'AFTER_SYNC' waits_after_sync",
            "show global status like 'Rpl_semi_sync_%'",
            "show global status like 'Threads_connected'",
            "show slave hosts",
        ];
        columns.0.extend(self.run(&queries).await?.0);
        // At a primary, this would wait behind commits that wait for a lost standby. It shows the
        // filters, which cannot change after the promotion, and a closed log, which a probe finds.
        if columns.flag("read_only")? {
            columns.0.extend(self.run(&["show master status"]).await?.0);
        }
        columns.pivot_variables();
        if !cache.is_drop_logged && cache.is_newer_than(&columns)? {
            cache.is_drop_logged = self.has_logged_drop(&cache).await?;
            let mut shared = self.row_cache.borrow_mut();
            // Another session may have read a newer row meanwhile.
            if shared.log_file == cache.log_file && shared.log_byte == cache.log_byte {
                *shared =
                    if cache.is_drop_logged { cache.clone() } else { CopyRowCache::default() };
            }
        }
        let is_row_outdated = cache.correct(&mut columns)?;
        if columns.flag("read_only")? && columns.text("began") == "0" {
            // A database that is adopted as a replica must apply its relay log before a promotion.
            columns.0.extend(all.0);
            foreign.clear();
        }
        let mut status = ServerStatus::parse(&columns)?;
        status.is_row_outdated = is_row_outdated;
        status.foreign_connections = foreign;
        if !is_row_outdated {
            self.row_cache.borrow_mut().update(&columns, &status);
        }
        Ok(status)
    }

    /// Returns the first setting or account that endangers the copy.
    pub(crate) async fn find_problem(&mut self, copy: &str, user: &str) -> Result<Option<String>> {
        let (copy, admins) = (quote(copy), privileged_clients(user));
        let query = format!(
            "select coalesce(case
            when not (@@log_bin and @@log_slave_updates and @@gtid_strict_mode)
            then 'log_bin, log_slave_updates and gtid_strict_mode must be on; see 90-tierce.cnf'
            when @@sync_binlog <> 1 or @@sync_relay_log <> 1
                or @@innodb_flush_log_at_trx_commit in (0, 2)
            then 'sync_binlog, sync_relay_log and innodb_flush_log_at_trx_commit must be 1'
            when @@relay_log_recovery
            then 'relay_log_recovery must be off: it drops acknowledged writes'
            when not @@report_host <=> {copy} then concat('report_host must be ', {copy})
            when @@slave_parallel_threads
            then 'slave_parallel_threads must be 0: workers are read-only'
            when @@event_scheduler = 'ON'
            then 'event_scheduler must be off: events write on a standby'
            end, (select
                concat(concat_ws('@', user, nullif(host, '')),
                    ' can write on a standby: revoke its READ_ONLY ADMIN')
                from {admins} limit 1)) problem"
        );
        // A GRANT that waits for a lost standby locks the accounts, and the poll must go on then.
        let answer = self.query_for(Duration::from_millis(500), &query).await?;
        let problem = answer.unwrap_or_default().text("problem").to_owned();
        Ok((!problem.is_empty()).then_some(problem))
    }
}
