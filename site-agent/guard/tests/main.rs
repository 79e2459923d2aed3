//! The guard as a process, and what it must not need when its hour comes.
#![allow(clippy::unwrap_used)] // all of it is test code

mod guest;
mod no_alloc;
mod process;
