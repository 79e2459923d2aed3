//! The synchronization primitives of the writer and its callers. Programs and the tests under
//! `tests/` use std's. This crate's unit tests use shuttle's, which try many thread interleavings
//! (`writer/interleaving_tests.rs`).

#[cfg(not(test))]
pub(crate) use std::sync::{
    Mutex, MutexGuard,
    atomic::AtomicU64,
    mpsc::{Receiver, SyncSender, sync_channel},
};
#[cfg(not(test))]
pub(crate) use std::thread::{Builder, JoinHandle};

#[cfg(test)]
pub(crate) use shuttle::sync::{
    Mutex, MutexGuard,
    atomic::AtomicU64,
    mpsc::{Receiver, SyncSender, sync_channel},
};
#[cfg(test)]
pub(crate) use shuttle::thread::{Builder, JoinHandle};
