//! Compares a new copy with the primary, because a dump's text can change values without an error.
//!
//! Two sessions share a snapshot only under a lock that stops the primary's commits. So the primary
//! computes its checksums in a later snapshot, and the copy replicates exactly up to that one.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use tierce_driver_api::tools::wait_until;
use tierce_driver_api::{Result, ensure};

use crate::session::{SESSION_SETTINGS, Session};
use crate::settings::Settings;
use crate::status::{Columns, GtidPosition};
use crate::tools::{RemoteServer, run_piped};

const CHECKSUM_SCRIPT: &str =
    concat!("set time_zone = '+00:00';\ndelimiter //\n", include_str!("checksums.sql"));
const MAX_REPORTED_NAMES: usize = 8;

struct Checksums<'a> {
    position: GtidPosition,
    /// The rows of `checksums.sql`, with tabs between their fields.
    tables: BTreeSet<&'a str>,
}

impl<'a> Checksums<'a> {
    fn parse(output: &'a str) -> Result<Self> {
        let mut lines = output.lines();
        let position = GtidPosition::parse(lines.next().unwrap_or_default())?;
        Ok(Self { position, tables: lines.collect() })
    }

    /// Names each table that differs, with its first column that differs if both have the table.
    fn find_differences(&self, other: &Self) -> BTreeSet<String> {
        let describe = |row: &&str| {
            let fields: Vec<_> = row.split('\t').collect();
            let prefix = format!("{}\t", fields[0]);
            let counterpart = self.tables.symmetric_difference(&other.tables);
            let column = counterpart
                .filter(|candidate| candidate.starts_with(&prefix) && *candidate != row)
                .find_map(|candidate| {
                    let other_fields: Vec<_> = candidate.split('\t').collect();
                    let mut columns = fields.chunks(2).zip(other_fields.chunks(2)).skip(1);
                    columns.find(|(left, right)| left != right).map(|(left, _)| left[0])
                });
            column.map_or(fields[0].to_owned(), |column| format!("{}.{column}", fields[0]))
        };
        let rows = self.tables.symmetric_difference(&other.tables);
        rows.take(2 * MAX_REPORTED_NAMES).map(describe).collect()
    }
}

/// `source_options` are those of `CHANGE MASTER`.
async fn replicate_until(
    session: &mut Session,
    source_options: &str,
    target: &GtidPosition,
) -> Result<()> {
    let has_arrived = async |session: &mut Session| -> Result<bool> {
        let answer = session.run(&["select @@gtid_slave_pos applied"]).await?;
        Ok(GtidPosition::parse(answer.text("applied"))?.offset() >= target.offset())
    };
    if has_arrived(session).await? {
        return Ok(());
    }
    let start = format!("start slave until master_gtid_pos = '{}'", target.encode());
    session.run(&[&format!("change master to {source_options}"), &start]).await?;
    let mut status = Columns::default();
    let has_ended = async || {
        status = session.run(&["show slave status"]).await?;
        Ok(status.text("Slave_SQL_Running") != "Yes"
            || status.replication_error().is_some()
            || has_arrived(session).await?)
    };
    wait_until(Duration::MAX, has_ended).await?;
    let error = status.replication_error();
    ensure!(
        has_arrived(session).await?,
        "the new copy cannot replicate: {}",
        error.unwrap_or("its applier has stopped")
    );
    session.run(&["stop slave", "reset slave all"]).await.map(drop)
}

/// Fails unless the copy at `staging`, to which `session` leads, has the rows of `source`.
pub(crate) async fn verify_copy(
    source: &RemoteServer<'_>,
    source_options: &str,
    staging: &Settings,
    session: &mut Session,
) -> Result<()> {
    let expected = Box::pin(source.query_while_alive(CHECKSUM_SCRIPT)).await?;
    let expected = Checksums::parse(&expected)?;
    Box::pin(replicate_until(session, source_options, &expected.position)).await?;
    let mut client = staging.client(&format!("{SESSION_SETTINGS}, names utf8mb4"));
    client.args(["-Ne", CHECKSUM_SCRIPT]).stdin(Stdio::null()).stdout(Stdio::piped());
    let actual = run_piped(client).await?;
    let names = Vec::from_iter(expected.find_differences(&Checksums::parse(&actual)?));
    ensure!(
        names.is_empty(),
        "the new copy differs in {}; use types that a dump keeps, as docs/how-to/mariadb.md lists",
        names.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Checksums;

    #[test]
    fn differences_name_the_table_and_its_column() {
        let source = "0-1-5\na.t\t1 7\ti\t3\tj\t4\na.u\t0 0\ti\tNULL\n";
        for (copy, expected) in [
            ("\na.u\t0 0\ti\tNULL\na.t\t1 7\ti\t3\tj\t4\n".to_owned(), ""),
            (source.replace("7\ti\t3\tj\t4", "8\ti\t3\tj\t5"), "a.t.j"),
            (source.replace("1 7", "1 8"), "a.t"),
            (source.replace("a.u", "a.v"), "a.u a.v"),
            (String::new(), "a.t a.u"),
        ] {
            let [source, copy] =
                [source, copy.as_str()].map(|text| Checksums::parse(text).unwrap());
            assert_eq!(Vec::from_iter(source.find_differences(&copy)).join(" "), expected);
        }
    }
}
