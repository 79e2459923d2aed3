//! Errors that prevent a session from starting, and anomalies that a running session reports to the
//! operator.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::packet::DecodeError;

/// A reason why a session cannot start. Each message gives the problem, its effect and a remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BfdError {
    #[error("{reason}; BFD was not started; correct the configuration")]
    InvalidConfig { reason: &'static str },
    #[error(
        "{addr} (UDP) is in use by another program; BFD was not started; let that program run BFD \
         with the router, or stop it (see `ss -lunp`)"
    )]
    PortInUse { addr: SocketAddr },
    #[error(
        "this host has a BFD session with {peer} already; a second one would take its packets and \
         was not started; use the running one"
    )]
    DuplicateSession { peer: IpAddr },
    #[error(
        "cannot open a BFD socket between {local} and {peer} ({reason}); BFD was not started; \
         check that the source address belongs to this host and that a route to the peer exists"
    )]
    Socket {
        /// The IP address is `0.0.0.0` or `::` if no local address is configured.
        local: SocketAddr,
        peer: SocketAddr,
        reason: String,
    },
}

/// A condition that disturbs the session or keeps it down. Its text gives cause, effect and remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Anomaly {
    Malformed(DecodeError),
    AuthenticationUnsupported {
        /// The Auth Type field of RFC 5880 section 4.1.
        auth_type: u8,
    },
    /// A packet has crossed more routers than allowed.
    TtlTooLow {
        ttl: u8,
        min_ttl: u8,
    },
    /// The peer keeps addressing a session that is not ours.
    UnknownDiscriminator,
    /// The peer's host has returned ICMP "port unreachable".
    PeerNotListening,
    /// The peer has a session up with another program at our address, so ours waits.
    SessionInUse,
    SendFailed {
        reason: String,
    },
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(reason) => write!(
                f,
                "the peer sends malformed BFD packets ({reason}); they are dropped; inspect them \
                 with tcpdump on UDP 3784 and 4784"
            ),
            Self::AuthenticationUnsupported { auth_type } => write!(
                f,
                "the peer asks for BFD authentication (type {auth_type}), which is not \
                 supported; the session stays down; turn it off for this session on the peer"
            ),
            Self::TtlTooLow { ttl, min_ttl } => write!(
                f,
                "BFD packets arrive with TTL {ttl}, and at least {min_ttl} is needed; they are \
                 dropped as possibly forged; configure both sides as single-hop, or both as \
                 multi-hop"
            ),
            Self::UnknownDiscriminator => f.write_str(
                "the peer's BFD packets have an unknown discriminator; the session stays down; \
                 look for a second BFD program or a second speaker on this host with the same \
                 addresses",
            ),
            Self::PeerNotListening => f.write_str(
                "the peer is not listening for BFD; the session stays down, and only the hold \
                 timer detects a dead site; turn BFD on for this neighbour on the peer",
            ),
            Self::SessionInUse => f.write_str(
                "another program on this host has the BFD session with the router; Tierce sends no \
                 BFD, so the router may notice a silent agent only after the hold time; set \
                 another `source` address, or leave `bfd` out (see `ss -lunp`)",
            ),
            Self::SendFailed { reason } => write!(
                f,
                "cannot send BFD packets ({reason}); the peer will declare the session down; check \
                 the routes and packet filter of this host"
            ),
        }
    }
}
