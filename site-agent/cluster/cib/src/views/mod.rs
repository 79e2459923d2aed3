//! Typed views of a configuration that hide its XML layout.
//!
//! Views borrow from the document, and copy only short lists. They do not validate it: malformed
//! parts are skipped without an error.

pub mod constraints;
pub mod options;
pub mod orphans;
pub mod resources;
pub mod teardown;
pub mod ticket_deps;
