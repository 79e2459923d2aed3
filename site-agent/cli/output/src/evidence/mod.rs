//! The observations, the verdict and the report, which the demo and the drills share.
//!
//! Both must be judged by the same standard. So they share the clock, the detection of overlaps and
//! gaps, the phases with their predictions, the score and the report. They differ only in what they
//! do to the cluster.
//!
//! | module | what it does |
//! |---|---|
//! | `clock` | one clock for everything that is compared |
//! | `analysis` | overlap, stale answers, gaps: pure |
//! | `phase` | a prediction, and whether it was met: pure |
//! | `writes` | acknowledged writes that were lost: pure |
//! | `score` | points out of a hundred: pure |
//! | `expectations` | additional limits from a drill's file: pure |
//! | `timeline` | the event log, printed live and kept for the report |
//! | `report` | the complete result, written to report.json and read back |
//! | `html`, `junit` | the report in other forms |
//! | `publish` | saving and printing the report at the end of a drill |
//! | `query` | asynchronous requests to daemons |
//!
//! Invariants:
//! - A verdict is `passed` only if there is evidence. Silence proves nothing.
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

/// Later events are still printed, but are left out of the report.
pub const MAX_EVENTS: usize = 10_000;
/// Applies when a report is read. A ten-minute demo needs less than a tenth of this.
pub const MAX_REPORT_BYTES: u64 = 64 * 1024 * 1024;
