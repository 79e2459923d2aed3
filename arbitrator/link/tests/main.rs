//! Links between real members over loopback: who is let in, what arrives,
//! and who cannot disturb it.
#![allow(clippy::unwrap_used, unreachable_pub)] // all of it is test code

mod common;
mod hostile;
mod joining;
mod leases;
mod reports;
mod scale;
mod traffic;
mod trust;
mod verdicts;
