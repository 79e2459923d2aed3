//! Typed views of a configuration that hide its XML layout.
//!
//! Views borrow from the document, and copy only short lists. They expect a valid configuration.
//! With an invalid one, they show as much as they can.

pub mod constraints;
pub mod options;
pub mod resources;
pub mod teardown;
pub mod ticket_deps;
