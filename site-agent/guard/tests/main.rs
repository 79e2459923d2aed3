//! Integration tests of the guard: real processes, virtual machines, and the no-allocation
//! guarantee.
#![allow(clippy::unwrap_used)] // all of it is test code

mod guest;
mod no_alloc;
mod process;
