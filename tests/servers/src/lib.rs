//! Embedded servers, so that the demo and the tests need no real name server or router.

#![allow(clippy::missing_errors_doc, reason = "callers are tests, which fail on any error")]
#![forbid(unsafe_code)]

pub mod bgp;
pub mod dns;

use std::net::{IpAddr, SocketAddr};

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// A server without authentication may only listen on a loopback address.
    #[error("{0} is not a loopback address; the server was not started; use 127.0.0.1")]
    NotLoopback(IpAddr),
    #[error("cannot listen on {0} ({1}); the server was not started; choose another port")]
    Listen(SocketAddr, std::io::Error),
    /// The initial records do not form a zone.
    #[error(transparent)]
    Zone(#[from] tierce_dns::DnsError),
}
