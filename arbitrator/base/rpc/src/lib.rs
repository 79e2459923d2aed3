//! Typed requests between the processes of one machine, over Unix sockets.
//!
//! A message is one line of JSON, and every reader limits the length of a line. A [`Call`]
//! determines the type of its response. A daemon binds a [`Listener`] and runs a [`Server`] on it.
//! A client makes a single request with [`call`] or [`blocking::call`]. It keeps a [`Client`] if
//! the connection must stay open after a call.
//!
//! Only root and the daemon's own user may connect. The socket's file mode enforces this, and the
//! server also checks each peer's user id. [`Listener::bind_for_group`] is the exception.

#![warn(clippy::disallowed_methods)]

pub mod blocking;
mod client;
mod frame;
mod server;
#[cfg(test)]
mod tests;

pub use client::{CallError, Client, call};
pub use frame::{Frame, FrameError, FrameReader};
pub use server::{Connection, Listener, Server, ServerLimits};
pub use tierce_rpc_protocol::{Call, Outcome, protocol};
