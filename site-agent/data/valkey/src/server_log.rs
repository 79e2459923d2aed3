//! Reads in the server's log how its last run has ended.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;

use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;

use crate::Valkey;
use crate::config_files::ConfigFiles;
use crate::session::Session;
use crate::status::ServerStatus;

/// Covers the lines of the next start, and minutes of a standby's failed connections.
const LOG_TAIL_BYTES: u64 = 256 << 10;

/// Gets the output of a server that Tierce starts without a unit.
pub(crate) const OUTPUT_FILE: &str = "tierce.log";

pub(crate) const DAMAGED_AOF_PROBLEM: &str =
    "its AOF is damaged, as after a full disk or a power cut";

async fn read_tail(path: PathBuf) -> Result<String> {
    blocking(move || {
        let (mut file, mut tail) = (File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
        file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
        Ok(String::from_utf8_lossy(&tail).into_owned())
    })
    .await
}

impl Valkey {
    /// Such a server exits after each start, so it cannot be asked. False if the log is unreadable.
    pub(crate) async fn has_damaged_aof(&self) -> bool {
        let Ok(files) = ConfigFiles::read(&self.settings).await else { return false };
        let name = if files.log_file.is_empty() { OUTPUT_FILE } else { &files.log_file };
        let log = read_tail(self.settings.directory.join(name));
        // A successful start is only a notice.
        files.enables_aof
            && !files.omits_notices
            && log.await.is_ok_and(|log| has_last_load_failed(&log))
    }

    /// Gives a primary its position back after a clean restart, by recording the final offset that
    /// a demotion would have recorded.
    ///
    /// The snapshot of a shutdown has all writes, but looks like any older one. Only the log tells
    /// them apart. Without that proof the position stays unknown, as after a crash.
    pub(crate) async fn record_clean_shutdown(
        &self,
        session: &Session,
        status: &ServerStatus,
    ) -> Result<()> {
        let record = self.read_record().await?.filter(|record| record.has_own_snapshot(status));
        let Some(pid) = record.and_then(|record| record.pid) else { return Ok(()) };
        let path = self.settings.directory.join(session.parameter("logfile").await?);
        if has_saved_at_exit(&read_tail(path).await?, pid) {
            self.append_final_offset(status.offset).await?;
        }
        Ok(())
    }
}

fn has_last_load_failed(log: &str) -> bool {
    const SUCCESS: &str = " * Ready to accept connections";
    const FAILURES: [&str; 3] = [
        " # Bad file format reading the append only file",
        " # Unexpected end of file reading the append only file",
        " # Error reading the RDB base file",
    ];
    let failure = FAILURES.iter().filter_map(|text| log.rfind(text)).max();
    failure > log.rfind(SUCCESS)
}

/// The server handles no client between these three lines.
fn has_saved_at_exit(log: &str, pid: u64) -> bool {
    let prefix = format!("{pid}:M ");
    let mut lines = log.lines().rev().filter(|line| line.starts_with(&prefix));
    let has_exited = lines.next().is_some_and(|line| line.ends_with("ready to exit, bye bye..."));
    let mut lines = lines.skip_while(|line| line.contains(" Removing the "));
    let mut precedes = |text| lines.next().is_some_and(|line| line.ends_with(text));
    has_exited && precedes("DB saved on disk") && precedes("final RDB snapshot before exiting.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_counts_until_a_start_succeeds() {
        let loading = "8:S * Reading RDB base file on AOF loading...";
        let damage = "8:S # Bad file format reading the append only file appendonly.aof.6.incr.aof";
        let ready = "9:S * Ready to accept connections tcp";
        for (lines, expected) in [
            (&[loading][..], false),
            (&[loading, damage], true),
            (&[ready, loading, damage, loading], true),
            (&[loading, damage, ready, loading], false),
        ] {
            assert_eq!(has_last_load_failed(&lines.join("\n")), expected, "{lines:?}");
        }
    }

    #[test]
    fn only_a_saved_shutdown_of_that_process_is_clean() {
        let lines = [
            "7:M * Saving the final RDB snapshot before exiting.",
            "7:M * DB saved on disk",
            "7:M * Removing the pid file.",
            "7:M # Valkey is now ready to exit, bye bye...",
            "8:S * Ready to accept connections",
        ];
        for (omitted, expected) in [(0, false), (1, false), (2, true), (3, false), (4, true)] {
            let log = [&lines[..omitted], &lines[omitted + 1..]].concat().join("\n");
            assert_eq!(has_saved_at_exit(&log, 7), expected, "{omitted}");
        }
        let log = lines.join("\n");
        assert!(!has_saved_at_exit(&log, 8));
        assert!(!has_saved_at_exit(&format!("{log}\n7:M * MASTER MODE enabled"), 7));
    }
}
