//! Evaluates and reports the runs of the demo and of drills.
//!
//! The demo and the drills differ only in what they do to the cluster. They share this code so that
//! both are judged by the same standard.
//!
//! | module | what it does |
//! |---|---|
//! | `clock` | one clock for everything that is compared |
//! | `analysis` | overlaps, stale responses and outages |
//! | `phase` | a prediction, and whether it was met |
//! | `writes` | acknowledged writes that were lost |
//! | `score` | points out of a hundred |
//! | `expectations` | additional limits from a drill's file |
//! | `timeline` | the event log, printed live and kept for the report |
//! | `report` | the complete result, written to report.json and read back |
//! | `html`, `junit`, `text` | the report in other forms |
//! | `publish` | saving and printing the report at the end of a drill |
//! | `query` | asynchronous requests to daemons |
//!
//! Invariants:
//! - A verdict is `passed` only if there is evidence. A run that observed nothing fails.
//! - Any overlap makes the score zero.
//! - Input from a file has a size limit, and reaches a page or a terminal only as plain text.

pub mod analysis;
pub mod clock;
pub mod expectations;
pub mod html;
pub mod junit;
pub mod phase;
pub mod publish;
pub mod query;
pub mod report;
pub mod score;
pub mod text;
pub mod timeline;
pub mod writes;

/// A report keeps at most this many events. Later ones are still printed.
pub const MAX_REPORT_EVENTS: usize = 10_000;
/// A larger report file is rejected when it is read. A ten-minute demo needs less than a tenth of
/// this.
pub const MAX_REPORT_BYTES: u64 = 64 * 1024 * 1024;
