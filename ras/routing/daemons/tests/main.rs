//! Integration tests against real routing daemons, and fuzz tests of the response parsers.
#![allow(clippy::unwrap_used)] // all of it is test code

mod daemons;
mod hostile;
