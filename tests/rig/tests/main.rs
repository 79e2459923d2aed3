//! The rig and its lab keep their word.
#![allow(clippy::unwrap_used)] // all of it is test code

mod early;
mod guest;
mod hostile;
mod lab;
mod rig;
mod samba;
