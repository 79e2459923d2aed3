//! Finds values that a dump's text would change. Rows pass through `utf8mb4`, and a column's labels
//! and literal default through `utf8mb3`.
//!
//! A dump in the character set `binary` is no cure. It destroys UUID and INET6 values, and labels
//! and defaults that are not in UTF-8.

use std::time::Duration;

use tierce_driver_api::{Result, ensure};
use tokio::time::Instant;

use crate::session::Session;
use crate::tools::RemoteServer;

const COLUMN_CATALOG: &str = "with all_columns as (select
    concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`') tab,
    concat('`', replace(column_name, '`', '``'), '`') col,
    concat(table_schema, '.', table_name) title, character_set_name encoding,
    if(table_type = 'SYSTEM VERSIONED', ' for system_time all', '') all_versions,
    if(extra like 'STORED%', generation_expression, null) stored_expression,
    column_name, column_type, column_default, data_type, is_generated, data_length
from information_schema.columns c join information_schema.tables t using (table_schema, table_name)
where engine = 'InnoDB'
    and hex(concat(c.table_schema, c.table_name)) = hex(concat(t.table_schema, t.table_name))),
text_columns as (select * from all_columns where encoding not in ('latin1', 'utf8mb3'))";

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

const ROW_SCANS: &str = "select hex(concat(
    'select ', quote(concat('text in ', title, '; use VARBINARY, or VARCHAR in utf8mb4')),
    ' problem from ', tab, all_versions,
    ' where ', group_concat(
        'hex(', col, ') <> hex(convert(convert(', col, ' using utf8mb4) using ', encoding, '))'
        separator ' or '),
    ' limit 1')) scan
from text_columns where encoding <> 'utf8mb4' and is_generated = 'NEVER'
group by hex(tab) order by max(data_length)";

/// Two values share one text in `YEAR(2)`, and if a label is empty or repeated. The load gives no
/// warning then, so this parses the text of each stored value and compares the numbers.
const AMBIGUITY_SCANS: &str = "select hex(concat(
    'begin not atomic declare tierce_parsed type of ', tab, '.', col,
    '; scan: for r in (select distinct ', if(data_type = 'year', 'year(', '0 + ('), col,
    ') n, concat(', col, ') t from ', tab, all_versions,
    ') do set tierce_parsed = r.t; if r.n <> ', if(data_type = 'year', 'year', '0 + '),
    '(tierce_parsed) then select ',
    quote(concat('a value of ', title, '.', column_name, '; use ',
        if(data_type = 'year', 'YEAR(4)', 'VARCHAR'))),
    ' problem; leave scan; end if; end for; end')) scan
from all_columns where is_generated = 'NEVER' and (column_type like 'year(2)%'
    or data_type in ('enum', 'set')
        and column_type regexp '(?i)[(,](''{2}|(?<label>''[^,]*''),(.*,)?(?P=label))[,)]')";

/// The load computes stored columns again, in UTC. This reads only those that involve a timestamp.
/// The column's type may round a result, so variables of that type confirm the first difference.
/// The catalog can garble a literal, so an expression runs only if it is plain ASCII without `?`.
const GENERATED_SCANS: &str = "select hex(concat(
    'begin not atomic declare tierce_stored, tierce_computed type of ', tab, '.', col,
    '; set statement time_zone = ''+00:00'' for select ', col, ', ', stored_expression,
    ' into tierce_stored, tierce_computed from ', tab, all_versions,
    ' where not (binary ', col, ' <=> binary ', if(data_type = 'date', 'date(', '('),
    stored_expression, ')) limit 1; if not (tierce_stored <=> tierce_computed) then select ',
    quote(concat('the generated column ', title, '.', column_name,
        '; it differs in UTC, so make it an ordinary column')),
    ' problem; end if; end')) scan
from all_columns g where stored_expression not regexp '[^ -~]|[?]'
    and stored_expression not in ('ROW START', 'ROW END')
    and (data_type = 'timestamp' or stored_expression like '%unix_timestamp(%'
        or exists (select 1 from (select distinct tab, col from all_columns
            where data_type = 'timestamp') s
            where s.tab = g.tab and instr(g.stored_expression, s.col)))
order by data_length";

/// Each selects statements in hexadecimal, which select a problem if they find one. The quickest
/// come first, for a check with a time limit.
const SCAN_LISTS: [&str; 5] =
    [DEFAULT_SCANS, LABEL_SCANS, ROW_SCANS, AMBIGUITY_SCANS, GENERATED_SCANS];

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
    pub(crate) async fn check_text(&self) -> Result<()> {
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
    /// Accepts the text that it has not read within `limit`.
    pub(crate) async fn check_text(&mut self, limit: Duration) -> Result<()> {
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
