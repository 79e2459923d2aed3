//! The rules by which a site lends a ticket's lease to programs (L1 to L8 in
//! docs/explanation/protocol.md).
//!
//! A *borrower* is a program that Tierce does not start, such as a worker under `tierce run`. It
//! asks the site's agent for the time that is left, and ends by itself when that time is over. A
//! ticket has a fixed number of *seats*, and each running borrower has one.
//!
//! - [`api`]: the requests and responses of the HTTP API.
//! - [`SeatTable`]: the agent's side.
//! - [`BorrowedLease`]: the borrower's side.

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

pub mod api;
mod borrower;
pub mod mutants;
mod seats;
#[cfg(test)]
mod tests;

pub use borrower::BorrowedLease;
pub use seats::{LendingContext, Loan, SeatRefusal, SeatTable};
