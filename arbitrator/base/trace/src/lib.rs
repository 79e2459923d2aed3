//! Structured logs and the flight recorder.
//!
//! When a service has moved, or has failed to move, you need to know what each member knew, and in
//! which order. Logs are poor at that. They have only what somebody chose in advance, they end when
//! the process is killed, and their clocks disagree.
//!
//! So every Tierce process also keeps a *flight recorder*: a ring buffer in a file on tmpfs. It
//! records every event at debug level and above, and is cheap enough to be always on. With it, you
//! do not have to guess the cause of an incident from two logs whose clocks are an hour apart.
//!
//! Invariants:
//! * *Survival.* A record is in the page cache once `record` has returned. SIGKILL loses at most
//!   the record that is being written. A reader detects that by its CRC, and reads all others.
//! * *Self-description.* A recording can be read without the program that wrote it.
//! * *Causality.* Messages carry a hybrid logical clock ([`hlc_now`], [`hlc_observe_from`]).
//!   [`merge`] never puts an effect before its cause, whatever the wall clocks say.
//! * *Bounds.* Everything has a size limit ([`limits`]). Recording does not allocate.
//!
//! Data flow:
//! 1. [`init`] sets up the log and the recorder.
//! 2. `tracing` events and [`record`] calls are encoded (`encode`), stamped and stored (`ring`).
//! 3. [`dump`] saves a copy, and [`Recording::read`] reads the records back (`recording`).
//! 4. A `ReportArchive` holds the recordings of many machines. [`Redactor`] removes their secrets.
//! 5. [`merge`] orders the records of many processes, and [`Entry`] prints one.

#![warn(clippy::disallowed_methods)]

pub mod limits;

mod archive;
mod clock;
mod dump;
mod encode;
mod entry;
mod error;
mod hlc;
mod journald;
mod layer;
mod layout;
mod log_queue;
mod merging;
mod panic_handling;
mod paths;
mod recorder;
mod recording;
mod redact;
mod ring;
mod setup;
mod sync;

pub use archive::ReportArchive;
pub use clock::RecorderClock;
pub use encode::Field;
pub use entry::{Entry, Value, format_entries};
pub use error::Error;
pub use hlc::{Hlc, ReceivedStampOutcome};
pub use layer::RecorderLayer;
pub use log_queue::flush_log;
pub use merging::merge;
pub use panic_handling::{ContainedPanic, abort_on_panic, contain_panic, contain_task_panic};
pub use paths::{default_recorder_dir, default_tmpfs_dir, is_on_tmpfs};
pub use recorder::{Recorder, RecorderOptions, dump, hlc_now, hlc_observe_from};
pub use recorder::{global_recorder, record};
pub use recording::Recording;
pub use redact::{MASK, Redactions, Redactor, is_secret_key, mask_secrets};
pub use setup::{RecorderLocation, TraceGuard, TraceOptions, init};

pub type Result<T> = std::result::Result<T, Error>;
