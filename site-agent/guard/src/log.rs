//! Logs one line per event to standard error, and optionally to the event file. Lines are built on
//! the stack.
//!
//! A hung disk or a journal that does not read would block a write, and the guard could then miss a
//! lease deadline. So lines go through a non-blocking pipe to a dedicated thread. The guard drops
//! and counts the lines that do not fit into the pipe, and reports that number when there is room
//! again.

use crate::sys::boottime_now;
use nix::fcntl::OFlag;
use nix::sys::signal::{SigSet, SigmaskHow};
use nix::unistd::pipe2;
use std::fmt::{Arguments, Write};
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

const MAX_LINE_BYTES: usize = 320;
/// Each line in the pipe is preceded by its target (`u8`) and length (`u16`).
const FRAME_HEADER_BYTES: usize = 3;
const TARGET_STDERR: u8 = 0;
const TARGET_EVENT_FILE: u8 = 1;
/// Kept small, because the whole stack is locked in memory.
const WRITER_STACK_BYTES: usize = 64 * 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

/// The numbers are those of syslog(3).
#[derive(Clone, Copy)]
enum Priority {
    Error = 3,
    Warning = 4,
    Info = 6,
}

struct LineBuffer {
    bytes: [u8; MAX_LINE_BYTES],
    len: usize,
}

impl Write for LineBuffer {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        let available = MAX_LINE_BYTES - 1 - self.len; // one byte is reserved for the newline
        let take = text.len().min(available);
        self.bytes[self.len..self.len + take].copy_from_slice(&text.as_bytes()[..take]);
        self.len += take;
        Ok(())
    }
}

#[derive(Debug)]
pub(crate) struct Log {
    pipe_to_writer: Option<File>,
    writer_done: Receiver<()>,
    dropped_line_count: u64,
    is_stderr_journald: bool,
}

impl Log {
    /// Starts the writer thread. Call this before locking memory, so that the thread's stack is
    /// locked too, and before enabling real-time scheduling.
    pub(crate) fn new(events: Option<File>) -> std::io::Result<Self> {
        let (read_end, write_end) = pipe2(OFlag::O_CLOEXEC)?;
        let flags = nix::fcntl::FcntlArg::F_SETFL(OFlag::O_NONBLOCK);
        nix::fcntl::fcntl(&write_end, flags)?;
        // The writer inherits a fully blocked mask, so that all signals go to the event loop.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        let (done, writer_done) = channel();
        let writer =
            std::thread::Builder::new().name("log".to_owned()).stack_size(WRITER_STACK_BYTES);
        let spawned = writer.spawn(move || {
            run_writer(File::from(read_end), events);
            let _ = done.send(());
        });
        mask.thread_set_mask()?;
        spawned?;
        let is_journal = tierce_sys::journald::stderr_goes_to_journal();
        Ok(Self {
            pipe_to_writer: Some(File::from(write_end)),
            writer_done,
            dropped_line_count: 0,
            is_stderr_journald: is_journal,
        })
    }

    /// Logs a warning that the event file does not get.
    pub(crate) fn warn_on_stderr(&mut self, text: Arguments<'_>) {
        self.write_line(Priority::Warning, text, None);
    }

    /// Writes to both standard error and the event file.
    pub(crate) fn write_event(&mut self, text: Arguments<'_>) {
        self.write_line(Priority::Info, text, Some(text));
    }

    /// Logs a warning. Standard error gets both texts. The event file gets only `event_text`,
    /// because programs parse it.
    pub(crate) fn warn(&mut self, message: &str, event_text: Arguments<'_>) {
        self.write_line(
            Priority::Warning,
            format_args!("{message} ({event_text})"),
            Some(event_text),
        );
    }

    /// Like [`Self::warn`], for a routine event.
    pub(crate) fn info(&mut self, message: &str, event_text: Arguments<'_>) {
        self.write_line(Priority::Info, format_args!("{message} ({event_text})"), Some(event_text));
    }

    /// Like [`Self::warn`], for a failure or a last resort.
    pub(crate) fn error(&mut self, message: &str, event_text: Arguments<'_>) {
        self.write_line(
            Priority::Error,
            format_args!("{message} ({event_text})"),
            Some(event_text),
        );
    }

    fn write_line(
        &mut self,
        priority: Priority,
        text: Arguments<'_>,
        event_text: Option<Arguments<'_>>,
    ) {
        let lost = self.dropped_line_count;
        let notice = format_args!("{lost} lines were lost");
        if lost > 0 && self.try_enqueue(Priority::Warning, notice, Some(notice)) {
            self.dropped_line_count = 0;
        }
        if !self.try_enqueue(priority, text, event_text) {
            self.dropped_line_count += 1;
        }
    }

    /// Returns whether the line fit into the pipe. A line is never written in part, because it is
    /// shorter than `PIPE_BUF` (pipe(7)).
    fn try_enqueue(
        &mut self,
        priority: Priority,
        text: Arguments<'_>,
        event_text: Option<Arguments<'_>>,
    ) -> bool {
        let now = boottime_now().0;
        let (seconds, nanos) = (now / 1_000_000_000, now % 1_000_000_000);
        let mut line = LineBuffer { bytes: [0; MAX_LINE_BYTES], len: 0 };
        // The results are ignored, because `LineBuffer` truncates instead of failing.
        let _ = if self.is_stderr_journald {
            write!(line, "<{}>tierce-guard: ", priority as u8)
        } else {
            write!(line, "{seconds}.{nanos:09} tierce-guard: ")
        };
        let _ = line.write_fmt(text);
        line.bytes[line.len] = b'\n';
        let mut frames = [0; 2 * (FRAME_HEADER_BYTES + MAX_LINE_BYTES)];
        let mut len = encode_frame(&mut frames, TARGET_STDERR, &line.bytes[..=line.len]);
        if let Some(event_text) = event_text {
            let mut event_line = LineBuffer { bytes: [0; MAX_LINE_BYTES], len: 0 };
            let _ = write!(event_line, "{now} ");
            let _ = event_line.write_fmt(event_text);
            event_line.bytes[event_line.len] = b'\n';
            len += encode_frame(
                &mut frames[len..],
                TARGET_EVENT_FILE,
                &event_line.bytes[..=event_line.len],
            );
        }
        self.pipe_to_writer
            .as_mut()
            .is_some_and(|p| matches!(p.write(&frames[..len]), Ok(n) if n == len))
    }
}

/// Waits briefly for the last lines on a clean exit.
impl Drop for Log {
    fn drop(&mut self) {
        self.pipe_to_writer = None;
        let _ = self.writer_done.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn encode_frame(buffer: &mut [u8], target: u8, line: &[u8]) -> usize {
    let [low, high] = u16::try_from(line.len()).unwrap_or(0).to_le_bytes();
    buffer[..FRAME_HEADER_BYTES].copy_from_slice(&[target, low, high]);
    buffer[FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + line.len()].copy_from_slice(line);
    FRAME_HEADER_BYTES + line.len()
}

/// Copies lines from the pipe to their outputs, however slow those are, until the pipe is closed.
fn run_writer(mut read_end: File, mut events: Option<File>) {
    let (mut header, mut line) = ([0; FRAME_HEADER_BYTES], [0; MAX_LINE_BYTES]);
    while read_end.read_exact(&mut header).is_ok() {
        let len = usize::from(u16::from_le_bytes([header[1], header[2]])).min(MAX_LINE_BYTES);
        if read_end.read_exact(&mut line[..len]).is_err() {
            return;
        }
        let _ = match (header[0], &mut events) {
            (TARGET_EVENT_FILE, Some(file)) => file.write_all(&line[..len]),
            (TARGET_EVENT_FILE, None) => Ok(()),
            _ => std::io::stderr().write_all(&line[..len]),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;
    use std::time::Instant;

    #[test]
    fn blocked_output_drops_lines_without_blocking() {
        // A full pipe that nobody reads simulates a hung disk.
        let (unread, full): (OwnedFd, OwnedFd) = pipe2(OFlag::O_CLOEXEC).expect("a pipe");
        let mut full = File::from(full);
        let size = nix::fcntl::fcntl(&full, nix::fcntl::FcntlArg::F_GETPIPE_SZ).expect("a size");
        full.write_all(&vec![0; usize::try_from(size).expect("a size")]).expect("room");
        let mut log = Log::new(Some(full)).expect("a thread");
        let started_at = Instant::now();
        for n in 0..5_000 {
            log.write_event(format_args!(
                "stop ticket={n} with some padding that helps to fill the pipe"
            ));
        }
        assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
        assert!(log.dropped_line_count > 0, "the log's own pipe has no room for 5,000 lines");
        drop(unread);
        let started_at = Instant::now();
        drop(log);
        assert!(started_at.elapsed() < Duration::from_secs(5), "{:?}", started_at.elapsed());
    }

    #[test]
    fn drop_flushes_lines_in_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("events");
        let mut log = Log::new(Some(File::create(&path).expect("a file"))).expect("a thread");
        log.warn("stopping", format_args!("stop ticket=1"));
        log.warn_on_stderr(format_args!("stderr only"));
        log.write_event(format_args!("{}", "x".repeat(1_000)));
        drop(log);
        let text = std::fs::read_to_string(path).expect("it was written");
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert!(lines[0].ends_with(" stop ticket=1") && lines[1].len() < MAX_LINE_BYTES, "{text}");
    }
}
