//! The kernel gate: nftables rules that let a service address's traffic pass only during the lease.
//! Messages call this layer of protection "L1".
//!
//! Routes, caches and neighbour tables can point to a former holder for a long time. So the
//! holder's own kernel enforces the lease. Traffic to and from a service address passes only while
//! the address is in an nftables set, and the kernel removes it when the lease ends. The gate
//! therefore closes by itself if the agent is killed, frozen or starved.
//!
//! - [`Gate`]: guards, renews, shuts and queries addresses. It uses netlink directly, so a
//!   renewal starts no process.
//! - [`flush_conntrack`]: deletes the tracked connections of an address whose gate has closed.
//! - [`vip`]: puts the service address on an interface, with a lifetime in the kernel. It also
//!   announces a move (gratuitous ARP, unsolicited neighbour advertisement).
//! - [`dead_man_switch`]: has the kernel kill a frozen server before it executes requests received
//!   earlier.
//! - [`netlink`]: the few netlink messages that we need, encoded by hand.
//!
//! Invariants:
//! - `fail-shut`: a guarded address is shut unless it is renewed. The table outlives the process.
//! - `never-longer`: an element's timeout is the rest of the lease, rounded down. A timeout of zero
//!   is never sent, because the kernel would read it as "for ever".
//! - `jump-shuts`: if `CLOCK_BOOTTIME` has jumped against `CLOCK_MONOTONIC`, the machine was
//!   suspended, and so were the kernel's timeouts. Everything is then shut before any renewal.
//!
//! The gate cannot keep another tool from deleting the table (`nft flush ruleset`). A
//! [`GateRepairer`] restores it from the [`IntentStore`] that [`Gate::install_with_intents`] keeps.

#![warn(clippy::disallowed_methods)]

#[forbid(unsafe_code)]
mod clock;
#[forbid(unsafe_code)]
mod conntrack;
pub mod dead_man_switch;
#[forbid(unsafe_code)]
mod gate;
#[forbid(unsafe_code)]
mod intent;
pub mod limits;
#[forbid(unsafe_code)]
pub mod netlink;
#[forbid(unsafe_code)]
mod ruleset;
pub mod vip;

pub use clock::Deadline;
pub use conntrack::{flush_conntrack, flush_conntrack_late, list_tracked_connections};
pub use gate::expiry_self_test::{ExpiryTestReport, run_expiry_self_test};
pub use gate::repair::GateRepairer;
pub use gate::{
    Gate, GateError, GateStatus, GuardedAddress, RenewalMethod, SelfTestReport, ShutPolicy,
};
pub use intent::IntentStore;
