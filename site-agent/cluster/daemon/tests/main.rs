//! Integration tests of whole sites with real resource agents, and of their metrics.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod cluster;
mod scrape;
