//! The second half of the last stage: turns orderings into edges and propagates action flags along
//! them.
//!
//! An edge can make an action required or unrunnable. A worklist revisits actions until nothing
//! changes. Flags change monotonically, except for actions that need a minimum of runnable inputs
//! and for reloads that a stop replaces.

mod apply;
mod blocked;
mod collective;
mod connection;
mod interleave;
mod probes;
mod promotions;
mod update;
