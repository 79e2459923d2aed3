//! Integration tests of the rig and the lab, and product tests that need their machines.
#![allow(clippy::unwrap_used)] // all of it is test code

mod dedicated;
mod drbd;
mod early;
mod guest;
mod headroom;
mod hostile;
mod lab;
mod lending;
mod links;
mod rig;
mod samba;
