//! A name server with one zone and atomic updates. Only [`EmbeddedNameServer`] does I/O.

pub mod handler;
mod name_server;
pub mod zone;

pub use name_server::{EmbeddedNameServer, NameServerHandle, NameServerStats};
