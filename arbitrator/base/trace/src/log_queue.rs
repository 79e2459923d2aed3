//! Writes the log on a separate thread, so that a frozen disk or a stalled journald does not block
//! the code that logs.

use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{OnceLock, mpsc};

use crate::journald::JournalEntry;
use crate::limits::{LOG_FLUSH_TIMEOUT, LOG_QUEUE_BYTES};

/// Empty until the writer thread has started.
static LOG_QUEUE_SENDER: OnceLock<mpsc::Sender<LogQueueItem>> = OnceLock::new();
static QUEUED_BYTES: AtomicUsize = AtomicUsize::new(0);
static DROPPED_LINES: AtomicUsize = AtomicUsize::new(0);

enum LogQueueItem {
    Line(Vec<u8>),
    Journal(JournalEntry),
    Flush(mpsc::Sender<()>),
}

/// Writes to standard error through the queue. Each write must be one whole line, which is dropped
/// if the queue is full.
pub(crate) struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Some(queue) = get_or_try_init(&LOG_QUEUE_SENDER, spawn_writer) else {
            return io::stderr().write(line);
        };
        enqueue(queue, line.len(), LogQueueItem::Line(line.to_vec()));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn enqueue_journal_entry(entry: JournalEntry) {
    match get_or_try_init(&LOG_QUEUE_SENDER, spawn_writer) {
        Some(queue) => enqueue(queue, entry.size_in_bytes(), LogQueueItem::Journal(entry)),
        None => entry.send(),
    }
}

/// Does not store a failure, so the next line tries again. If two threads race, one sender is
/// dropped, which ends its writer.
fn get_or_try_init<T>(cell: &OnceLock<T>, init: impl FnOnce() -> Option<T>) -> Option<&T> {
    cell.get().or_else(|| init().map(|value| cell.get_or_init(|| value)))
}

fn enqueue(queue: &mpsc::Sender<LogQueueItem>, bytes: usize, message: LogQueueItem) {
    if QUEUED_BYTES.load(Relaxed) < LOG_QUEUE_BYTES {
        QUEUED_BYTES.fetch_add(bytes, Relaxed);
        let _ = queue.send(message);
    } else {
        DROPPED_LINES.fetch_add(1, Relaxed);
    }
}

fn spawn_writer() -> Option<mpsc::Sender<LogQueueItem>> {
    let (sender, messages) = mpsc::channel();
    let write = move || {
        for message in messages {
            match message {
                LogQueueItem::Line(line) => write_queued_line_to_stderr(&line),
                LogQueueItem::Journal(entry) => {
                    let bytes = entry.size_in_bytes();
                    entry.send();
                    release_queued_bytes(bytes);
                }
                LogQueueItem::Flush(done) => drop(done),
            }
        }
    };
    let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || {
        // The lease's threads share the queue's and the allocator's locks with this one.
        tierce_sys::priority::prefer_current_thread();
        write();
    });
    thread.ok().map(|_| sender)
}

fn write_queued_line_to_stderr(line: &[u8]) {
    let _ = io::stderr().write_all(line);
    release_queued_bytes(line.len());
}

fn release_queued_bytes(bytes: usize) {
    let is_drained = QUEUED_BYTES.fetch_sub(bytes, Relaxed) == bytes;
    if is_drained && let lines @ 1.. = DROPPED_LINES.swap(0, Relaxed) {
        tracing::warn!(lines, "the log was blocked, and has dropped lines");
    }
}

/// Waits until the log is written, for one second at most. Call it before an `exec`.
pub fn flush_log() {
    if let Some(queue) = LOG_QUEUE_SENDER.get() {
        let (done, flushed) = mpsc::channel();
        let _ = queue.send(LogQueueItem::Flush(done));
        let _ = flushed.recv_timeout(LOG_FLUSH_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_start_of_log_thread_is_retried() {
        let cell = OnceLock::<u8>::new();
        assert_eq!(get_or_try_init(&cell, || None), None);
        assert_eq!(get_or_try_init(&cell, || Some(1)), Some(&1));
        assert_eq!(get_or_try_init(&cell, || panic!("a second start")), Some(&1));
    }
}
