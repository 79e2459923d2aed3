//! The synchronization primitives of the writer and its callers. They normally come from `std`. In
//! this crate's unit tests they come from `shuttle`, which explores many thread interleavings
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
