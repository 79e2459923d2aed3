//! Model checking of the ticket protocol. The state contains the real `Promises`, `Holder` and
//! `Registry` of `tierce-ticket`, and the real `FailoverController` makes the decisions. Only the
//! network, clocks, log, disks and guard are modelled.
//!
//! The checker explores every order of the actions in `action`, for each choice of clock rates,
//! within the bounds of a `scope`. The invariants are in `check`: at most one site runs the ticket
//! (EXCL), terms only grow (EPOCH), no voter promises a session that it has fenced, and no majority
//! fences a session by timeout before its lease deadline. To rule out vacuous runs, each scope
//! lists events that it must reach, and each `mutant` must be detected. Rule numbers such as R11
//! refer to docs/explanation/protocol.md.
//!
//! These reductions keep the state space finite without hiding violations:
//! - Instants are compared relative to each member's clock (`world`).
//! - A message that can no longer extend a lease is dropped, which is an allowed loss.
//! - Fence requests need no message, because a voter may be asked at any time.
//! - In all small scopes but one, a renewal and its response are one step. The earliest response
//!   gives the longest lease.
//! - Each decision uses a new failover controller that knows every vote ever cast, which is at
//!   least as much as a long-running controller could know. Its view of the log may be stale, and
//!   the registry has to cope with the resulting decisions.
//! - A node's new lease request invalidates the previous one, whose messages are dropped.
//!
//! The `ledger` module checks the ledger alone, with a step for every message and write. Scopes
//! such as `lapse-on-ledger` give each member a real ledger (`decisions`). There, an election or a
//! leader's exchange with one follower is one atomic step, and a leader has at most one uncommitted
//! decision.
#![forbid(unsafe_code)]

pub mod action;
pub mod catalog;
pub mod check;
pub mod clock;
pub mod copies;
pub mod decisions;
pub mod digest;
pub mod ledger;
pub mod lending;
pub mod liveness;
pub mod log;
pub mod member;
pub mod mutant;
pub mod scope;
pub mod trace;
pub mod world;
