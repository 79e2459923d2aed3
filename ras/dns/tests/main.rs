//! The fenced update: against the embedded authority, real name servers, and hostile input.
#![allow(clippy::unwrap_used)] // all of it is test code

mod common;
mod embedded;
mod fuzzing;
mod real;
mod route53;
