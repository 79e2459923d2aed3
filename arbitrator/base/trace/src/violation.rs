//! Ends a process after a panic.
//!
//! A dead voter is safe, but a confused one is not. So the process saves the evidence and then ends
//! at once.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind};
use std::pin::pin;
use std::task::Poll;

use crate::recorder::{Recorder, recorder};

thread_local! {
    /// Whether what runs here may end alone.
    static CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// A panic in any thread or task ends the process, once it has been said. For the first line of
/// `main`: a daemon that goes on without one of its tasks is a confused one. The resources of a
/// node stop by its guard then, and its tickets run out. The exception is [`contain`].
pub fn abort_on_panic() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        usual(info);
        if !CONTAINED.get() {
            std::process::abort();
        }
    }));
}

/// A contained panic, with its message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Panic(pub String);

/// Does work whose panic ends this work alone, and gives the message. For what shares nothing with
/// the rest of the process: one tenant's member at an arbitrator of many.
pub fn contain<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    let before = CONTAINED.replace(true);
    let done = catch_unwind(AssertUnwindSafe(work));
    CONTAINED.set(before);
    done.map_err(|payload| {
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
        Panic(text.unwrap_or("a panic without a message").to_owned())
    })
}

/// The same for a task.
pub async fn contain_task<T>(task: impl Future<Output = T>) -> Result<T, Panic> {
    let mut task = pin!(task);
    poll_fn(|cx| match contain(|| task.as_mut().poll(cx)) {
        Ok(Poll::Pending) => Poll::Pending,
        Ok(Poll::Ready(done)) => Poll::Ready(Ok(done)),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

/// From now on a panic is recorded and dumped before the usual message is printed.
pub(crate) fn install_panic_hook() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        // Other tenants share the thread of a contained panic.
        if !CONTAINED.get() {
            crate::flush_log();
        }
        if let Some(recorder) = recorder() {
            record_panic(recorder, info);
        }
        usual(info);
    }));
}

fn record_panic(recorder: &Recorder, info: &PanicHookInfo<'_>) {
    let message = info.payload_as_str().unwrap_or("(no text)");
    let place = info.location().map(ToString::to_string).unwrap_or_default();
    recorder
        .record_urgent("panic", &[("message", message.into()), ("place", place.as_str().into())]);
    let note = dump_note(recorder, "panic");
    let _ = writeln!(std::io::stderr(), "panic: {note}");
}

fn dump_note(recorder: &Recorder, reason: &str) -> String {
    match recorder.dump_urgent(reason) {
        Ok(path) => format!("flight recorder kept in {}", path.display()),
        Err(e) => format!("flight recorder stays in {} ({e})", recorder.path().display()),
    }
}
