//! The model that `tierce top` and `tierce web` both show.
//!
//! The terminal and the web page must agree, so neither queries or concludes anything itself. This
//! module queries the agent, turns its answers into a [`Dashboard`], and filters long lists.
//!
//! | module | what it does |
//! |---|---|
//! | `poller` | queries the agents of all sites, the site's node and name servers, with timeouts |
//! | `dns_cache` | caches the site that each DNS name points to |
//! | `view` | builds the displayed rows from the responses, without I/O |
//! | `lanes` | derives each ticket's past holders from the ledger's decisions, without I/O |
//! | `overlap` | detects a service that runs at two sites at once, without I/O |
//! | `selection` | filters and sorts tickets, without I/O |
//! | `limits` | intervals, timeouts and size limits |
//!
//! Invariants:
//! - Old data never looks current. A stale dashboard shows since when it is stale, and why.
//! - An overlap is shown only if two queries in a row saw it, because one may be out of date.

mod dns_cache;
mod lanes;
mod limits;
mod overlap;
mod poller;
#[cfg(test)]
pub(crate) mod sample;
mod selection;
mod view;

pub(crate) use self::lanes::TimeWindow;
pub(crate) use self::limits::POLL_INTERVAL;
pub(crate) use self::poller::{DashboardArgs, DashboardPoller, fetch_overview};
pub(crate) use self::selection::{SortKey, TicketSelection};
pub(crate) use self::view::{Dashboard, MemberRow, Staleness, TicketRow};
