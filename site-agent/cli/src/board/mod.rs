//! What `tierce top` and `tierce top --web` show: one model for both.
//!
//! An operator who looks at the wall and one who looks at a terminal must see the same thing, so
//! neither asks or concludes anything by itself. The agent is asked here, what it said becomes a
//! [`Board`] here, and what is shown of a long list is chosen here.
//!
//! | module | what it does |
//! |---|---|
//! | `ask` | asks the agents of all sites, the site's node and name servers, with timeouts |
//! | `names` | who holds each name, asked now and then |
//! | `view` | from what was heard to what is shown: pure |
//! | `lanes` | who held what when, out of the ledger's decisions: pure |
//! | `overlap` | whether anything ran at two sites at once: pure |
//! | `pick` | filter and order of tickets: pure |
//! | `limits` | every bound |
//!
//! Invariants:
//! - an old answer is never shown as a new one: a board says since when it is stale, and why;
//! - an overlap is shown only when it was seen twice in a row: a view that is a moment old is no
//!   evidence.

mod ask;
mod lanes;
mod limits;
mod names;
mod overlap;
mod pick;
#[cfg(test)]
pub(crate) mod sample;
mod view;

pub(crate) use self::ask::{BoardArgs, Eye};
pub(crate) use self::lanes::{Bar, Window};
pub(crate) use self::limits::LOOK_EVERY;
pub(crate) use self::pick::{Order, Pick};
pub(crate) use self::view::{Board, SiteRow, TicketRow};
