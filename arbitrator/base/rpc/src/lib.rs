//! Typed requests between the processes of one machine, over Unix sockets.
//!
//! A message is one line of JSON, and every reader bounds its size. A [`Call`] knows the type of
//! its response. A daemon binds a [`Listener`] and runs a [`Server`] on it. A client uses [`call`]
//! or [`blocking::call`], or keeps a [`Client`] if the connection itself has a meaning.
//!
//! A socket admits only root and the daemon's own user, by its mode and by the peer's credentials.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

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
