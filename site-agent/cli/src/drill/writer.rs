//! Numbered writes to the real service, by the operator's own two commands. They measure the RPO.
//!
//! The numbers begin with the time in milliseconds, and at most one is used per millisecond. So the
//! rows of an earlier drill cannot hide a loss.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::process::{Command, ExitStatus};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tierce_sys::clock::unix_time;
use tierce_sys::process::Runner;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::limits::{GUARD_EVERY, READ_WAIT, SEEN, WRITE_WAIT};
use crate::evidence::clock::At;
use crate::evidence::writes::{Audit, Writes};
use crate::format::span;

/// Why the operator's command to write or to read has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CommandError {
    #[error(transparent)]
    Io(std::io::Error),
    #[error("it was still running after {}", span(*.0))]
    Timeout(Duration),
    #[error("{last_line:.200} ({status})")]
    Failed { last_line: String, status: ExitStatus },
    #[error("`{0:.40}` is not a number")]
    NotANumber(String),
}

/// Why the writes of a phase could not be counted.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriterError {
    #[error("write: {0}")]
    Write(CommandError),
    #[error("write: it is still running")]
    Stalled,
    #[error("read: {0}")]
    Read(CommandError),
}

#[derive(Default)]
struct Written {
    acknowledged: Vec<(u64, At)>,
    last_error: Option<CommandError>,
}

fn lock(written: &Mutex<Written>) -> MutexGuard<'_, Written> {
    written.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Writes until it is dropped.
pub(super) struct Writer {
    read: String,
    first: u64,
    written: Arc<Mutex<Written>>,
    audit: Audit,
    task: JoinHandle<()>,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Writer {
    /// Runs one `write` at a time, with a pause of `every` between them.
    pub(super) fn start(write: &str, read: &str, every: Duration) -> Self {
        let first = unix_time().as_millis();
        let (first, written) = (first as u64, Arc::<Mutex<Written>>::default());
        let (write, notes) = (write.to_owned(), written.clone());
        let task = tokio::spawn(async move {
            for n in first.. {
                match shell(&write, ("TIERCE_NUMBER", n), WRITE_WAIT).await {
                    Ok(_) => lock(&notes).acknowledged.push((n, At::now())),
                    Err(why) => lock(&notes).last_error = Some(why),
                }
                sleep(every).await;
            }
        });
        Self { read: read.to_owned(), first, written, audit: Audit::default(), task }
    }

    /// Ends a phase: waits until the service takes a write, and reads all of them back. Also
    /// returns why a command has failed. A drill only moves on purpose, so no write may be lost.
    pub(super) async fn count(&mut self) -> (Writes, Vec<WriterError>) {
        let (before, until) = (lock(&self.written).acknowledged.len(), Instant::now() + SEEN);
        let mut wrong = Vec::new();
        while lock(&self.written).acknowledged.len() == before {
            if Instant::now() >= until {
                let why = lock(&self.written).last_error.take();
                wrong.push(why.map_or(WriterError::Stalled, WriterError::Write));
                break;
            }
            sleep(GUARD_EVERY).await;
        }
        let acknowledged = lock(&self.written).acknowledged.clone();
        let printed = shell(&self.read, ("TIERCE_FIRST", self.first), READ_WAIT).await;
        let stored = printed.and_then(|printed| numbers(&printed));
        let writes = self.audit.count(&acknowledged, stored.as_ref().ok(), 0);
        wrong.extend(stored.err().map(WriterError::Read));
        (writes, wrong)
    }
}

/// Other words are an error, because a count such as "(3 rows)" could pass for a write.
fn numbers(printed: &str) -> Result<BTreeSet<u64>, CommandError> {
    let number = |word: &str| word.parse().map_err(|_| CommandError::NotANumber(word.to_owned()));
    printed.split_whitespace().map(number).collect()
}

/// The output of a line of the shell, or the last line of its error.
async fn shell(line: &str, variable: (&str, u64), most: Duration) -> Result<String, CommandError> {
    let mut command = Command::new("sh");
    command.args(["-c", line]).env(variable.0, variable.1.to_string());
    let out = Runner::new(most).output(&mut command).await.map_err(|e| match e.kind() {
        ErrorKind::TimedOut => CommandError::Timeout(most),
        _ => CommandError::Io(e),
    })?;
    if out.status.success() {
        return Ok(String::from_utf8_lossy(&out.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&out.stderr);
    let last_line = stderr.trim().lines().last().unwrap_or("it failed").to_owned();
    Err(CommandError::Failed { last_line, status: out.status })
}
