//! Acts on this machine's copy of a ticket's data.
//!
//! - `driver` runs the program that knows the store.
//! - `promotion` promotes and demotes the store under the kernel's lease.
//! - [`primary`] is the resource agent that promotes the copy on a node of a cluster.
//!
//! The tasks that decide what a copy does need the ledger, so they are in `agent/copies`.

pub(crate) mod driver;
mod error;
pub mod primary;
mod promotion;

pub(crate) use error::{CopyError, DriverError};
