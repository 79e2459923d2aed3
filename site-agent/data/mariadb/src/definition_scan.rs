//! Finds labels and literal defaults that a dump would change, because they pass through
//! `utf8mb3`. The checksums of `verify` cover only rows.
//!
//! A dump in the character set `binary` is no cure. It destroys UUID and INET6 values, and labels
//! and defaults that are not in UTF-8.

use std::time::Duration;

use tierce_driver_api::{Result, ensure};
use tokio::time::Instant;

use crate::session::Session;
use crate::tools::RemoteServer;

const COLUMN_CATALOG: &str = "with text_columns as (select
    concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`') tab,
    concat('`', replace(column_name, '`', '``'), '`') col,
    concat(table_schema, '.', table_name) title, character_set_name encoding,
    column_name, column_type, column_default, data_type
from information_schema.columns c join information_schema.tables t using (table_schema, table_name)
where engine = 'InnoDB' and character_set_name not in ('latin1', 'utf8mb3')
    and hex(concat(c.table_schema, c.table_name)) = hex(concat(t.table_schema, t.table_name)))";

/// The catalog has already converted the default. `DEFAULT` needs a row, and only a materialized
/// table keeps the default of a `NOT NULL` column in an outer join.
const DEFAULT_SCANS: &str = "select hex(concat(
    'select ', quote(concat('the default of ', title, '.', column_name,
        '; use another default, or TEXT in utf8mb4')),
    ' problem from (select 1) one left join (select ', col, ' v from ', tab, ' limit 0) t on true',
    ' having (max(hex(default(v))) = max(hex(convert(convert(default(v) using utf8mb3) using ',
    encoding, ')))) is not true')) scan
from text_columns where data_type in ('char', 'varchar') and column_default like '''%'''
    and column_default regexp '[^a-zA-Z0-9_ '']'";

/// A variable of the column's type yields each label by its number. Commas bound their count.
const LABEL_SCANS: &str = "select hex(concat(
    'begin not atomic declare v type of ', tab, '.', col, '; labels: for i in 0 .. ',
    length(column_type) - length(replace(column_type, ',', '')),
    ' do set v = ', if(data_type = 'set', '1 << i', 'i + 1'),
    '; if hex(v) <> hex(convert(convert(v using utf8mb3) using ', encoding, ')) then select ',
    quote(concat('a label of ', title, '.', column_name, '; use VARCHAR in utf8mb4')),
    ' problem; leave labels; end if; end for; end')) scan
from text_columns where data_type in ('enum', 'set')
    and (encoding <> 'utf8mb4' or column_type like '%?%')";

/// Each selects statements in hexadecimal, which select a problem if they find one.
const SCAN_LISTS: [&str; 2] = [DEFAULT_SCANS, LABEL_SCANS];

fn scan_statement(scan: &str) -> Result<String> {
    // The client would obey its own commands in any other text.
    ensure!(
        scan.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "the server has sent an invalid list of tables"
    );
    Ok(format!("execute immediate _utf8mb4 x'{scan}'"))
}

fn ensure_no_problem(problem: &str) -> Result<()> {
    ensure!(problem.is_empty(), "a dump would change {}", problem.trim());
    Ok(())
}

impl RemoteServer<'_> {
    pub(crate) async fn check_definitions(&self) -> Result<()> {
        for list in SCAN_LISTS {
            let query = format!("{COLUMN_CATALOG} {list}");
            let scans = self.query_while_alive(&query).await?;
            for scan in scans.lines() {
                let query = scan_statement(scan)?;
                ensure_no_problem(&self.query_while_alive(&query).await?)?;
            }
        }
        Ok(())
    }
}

impl Session {
    /// Accepts the definitions that it has not read within `limit`.
    pub(crate) async fn check_definitions(&mut self, limit: Duration) -> Result<()> {
        let deadline = Instant::now() + limit;
        // To the server, zero means no limit.
        let remaining = || deadline.duration_since(Instant::now()).max(Duration::from_millis(1));
        for list in SCAN_LISTS {
            let query = format!("{COLUMN_CATALOG} {list}");
            let scans = self.query_for(remaining(), &query).await?.unwrap_or_default();
            for scan in scans.all("scan").iter().take_while(|_| Instant::now() < deadline) {
                let answer = self.query_for(remaining(), &scan_statement(scan)?).await?;
                ensure_no_problem(answer.unwrap_or_default().text("problem"))?;
            }
        }
        Ok(())
    }
}
