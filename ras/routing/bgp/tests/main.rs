//! Speakers with the embedded collector, with real routers, and with hostile neighbours.
#![allow(clippy::unwrap_used)] // all of it is test code

mod collector;
mod common;
mod fuzzing;
mod routers;
mod session_protection;
mod speaker_group;
