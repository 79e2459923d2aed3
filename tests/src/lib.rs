//! The test kit. All tests and test tools use it to [`wait`], to [`skip`], and for [`random`]
//! numbers.
//!
//! [`fuzz`] and [`memory`] serve fuzz targets, [`scrape`] checks metrics, and [`route53`] simulates
//! Amazon's DNS service. The tests of this crate check repository-wide conventions.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]

pub mod fuzz;
pub mod golden;
pub mod memory;
pub mod random;
pub mod route53;
pub mod scheduler_cases;
pub mod scrape;
pub mod skip;
pub mod store_client;
pub mod stores;
pub mod wait;
