//! Integration tests of links over loopback: authentication, delivery, and isolation from hostile
//! peers.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod hostile;
mod joining;
mod key_list;
mod leases;
mod outages;
mod reports;
mod scale;
mod traffic;
mod trust;
mod verdicts;
