//! Every bound of the link to the guard.

use std::time::Duration;

/// The first pause before the next attempt to connect. It doubles with each attempt.
pub const RETRY_MIN: Duration = Duration::from_millis(10);
/// The longest such pause.
pub const RETRY_MAX: Duration = Duration::from_secs(2);
/// A guard has at least this long to answer.
pub const ANSWER: Duration = Duration::from_secs(1);
/// The link repeats a refused arming after this long.
pub const REARM: Duration = Duration::from_millis(100);
/// The link reports a ticket as refused after this many refusals in a row.
pub const REFUSALS: u32 = 50;
/// Unanswered requests at a time. They fit well into the buffer of the guard's socket.
pub const WINDOW: usize = 64;
/// An unchanged lease is written again after this long, in case that somebody has deleted it.
pub const REPUBLISH: Duration = Duration::from_millis(250);
