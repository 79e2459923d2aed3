//! Model checking of three or four real `Ledger`s. Only network, journals and clocks are modelled.
//!
//! The checker explores every order of the actions in `action`, within the budgets of a `scope`.
//! The invariants are:
//! - Committed entries are the same everywhere, and survive crashes.
//! - A Raft term has at most one leader, which has all entries committed in earlier Raft terms.
//! - No read is stale, every journal replays, and no alarm is raised.
//! - The ledger's own assertions hold.
//!
//! These reductions keep the state space finite without hiding violations:
//! - The state includes only the visible effects of time: recent contact with a leader, the wait
//!   between voter changes (R11), and an overdue snapshot part. An election timeout may fire at any
//!   moment, within a budget, so any leader can step down (CheckQuorum) and any campaign can start.
//! - The minimum election timeout matters only when a vote request arrives, so each such delivery
//!   is tried with and without it.
//! - Messages in flight form a set. Duplicate delivery is an action with a budget.
//! - A message that Raft terms and roles have made obsolete is dropped. A message that has no
//!   effect now stays in flight, which rules out no behaviour.
//! - A crash and the restart are one step, because downtime is equivalent to message loss.
//! - In some scopes, writes are durable at once. Without crashes, slow writes are equivalent to
//!   slow messages. In some, a pre-vote round completes in the step that starts it.
//! - In scopes with voter changes, a newer heartbeat or response replaces an older one on the same
//!   link. The other scopes cover late arrivals.
//! - Only some of the initially symmetric members campaign.
pub mod action;
pub mod atomic_steps;
pub mod check;
pub mod effects;
pub mod envelope;
pub mod history;
pub mod liveness;
pub mod node;
pub mod scope;
pub mod state;
pub mod trace;
