//! Clusters of ledgers on virtual time: scripted scenarios, and random schedules.
#![allow(clippy::unwrap_used)] // all of it is test code

mod ledger_rig;
mod ledger_schedule;
mod ledger_transcripts;
