//! Gives a primary its position back after a clean restart without a demotion.
//!
//! The snapshot of a shutdown has all writes, but looks like any older one. Only the server's log
//! tells them apart. Without that proof the position stays unknown, as after a crash.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};

use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;

use crate::Valkey;
use crate::session::Session;
use crate::status::ServerStatus;

/// Covers the lines of the next start, and minutes of a standby's failed connections.
const LOG_TAIL_BYTES: u64 = 256 << 10;

impl Valkey {
    /// Records the final offset that a demotion would have recorded.
    pub(crate) async fn record_clean_shutdown(
        &self,
        session: &Session,
        status: &ServerStatus,
    ) -> Result<()> {
        let record = self.read_record().await?.filter(|record| record.has_own_snapshot(status));
        let Some(pid) = record.and_then(|record| record.pid) else { return Ok(()) };
        let path = self.settings.directory.join(session.parameter("logfile").await?);
        let read_log = blocking(move || {
            let (mut file, mut tail) = (File::open(path)?, Vec::new());
            file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)))?;
            file.take(LOG_TAIL_BYTES).read_to_end(&mut tail)?;
            Ok(String::from_utf8_lossy(&tail).into_owned())
        });
        if has_saved_at_exit(&read_log.await?, pid) {
            self.append_final_offset(status.offset).await?;
        }
        Ok(())
    }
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
