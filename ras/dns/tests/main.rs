//! Tests the fenced update against the embedded name server, real name servers, a fake Route 53 and
//! hostile input.
#![allow(clippy::unwrap_used)] // all of it is test code

mod common;
mod embedded;
mod fuzzing;
mod real;
mod route53;
