//! Messages on stderr. A thread writes them, because a full pipe must not delay a renewal.

use std::io::{self, Write as _};
use std::sync::mpsc;
use std::time::Duration;

/// Further lines are dropped while stderr is blocked.
const MAX_QUEUED_LINES: usize = 64;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Log {
    lines: mpsc::SyncSender<String>,
    /// Disconnects when all lines are written.
    writer_exit: mpsc::Receiver<()>,
    last_line: String,
}

impl Log {
    pub(crate) fn spawn() -> io::Result<Self> {
        let (lines, queue) = mpsc::sync_channel::<String>(MAX_QUEUED_LINES);
        let (is_writing, writer_exit) = mpsc::channel();
        std::thread::Builder::new().spawn(move || {
            for line in queue {
                let _ = io::stderr().write_all(format!("tierce-run: {line}\n").as_bytes());
            }
            drop(is_writing);
        })?;
        Ok(Self { lines, writer_exit, last_line: String::new() })
    }

    /// Omits a line that repeats the last one.
    pub(crate) fn write(&mut self, line: String) {
        if line != self.last_line {
            self.last_line.clone_from(&line);
            let _ = self.lines.try_send(line);
        }
    }

    pub(crate) fn flush(self) {
        drop(self.lines);
        let _ = self.writer_exit.recv_timeout(FLUSH_TIMEOUT);
    }
}
