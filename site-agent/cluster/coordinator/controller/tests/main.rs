//! Tests of whole transitions: the scheduler's regression cases, and scenarios in which something
//! goes wrong.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod scenarios;
mod scheduler_corpus;
mod site;
