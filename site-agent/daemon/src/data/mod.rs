//! Acts on this machine's copy of a ticket's data.
//!
//! - `driver` runs the data driver, the program that controls one kind of data store.
//! - `transport` and `script` reach the shipped drivers, and those of third parties.
//! - `promotion` promotes and demotes the store, and has the kernel enforce the primary's lease.
//! - [`primary`] is the resource agent that promotes the copy on a node of a cluster.
//!
//! The tasks that decide what a copy does need the ledger, so they are in `agent/copies`.

pub(crate) mod check;
pub(crate) mod driver;
mod error;
pub mod primary;
mod promotion;
mod restart;
mod script;
mod transport;

pub(crate) use error::{COPY_UNFIT_PREFIX, CopyError, DriverError, PROMOTION_TIMEOUT_SUFFIX};
