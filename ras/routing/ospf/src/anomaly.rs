//! Problems that the speaker reports to the operator: why a router does not become a neighbour, or
//! why a prefix is not announced.
//!
//! OSPF routers silently ignore each other if they disagree about a setting, so each such mismatch
//! has its own anomaly. An anomaly is cleared when its sender passes the check, or when its prefix
//! is announced successfully.

use std::fmt;
use std::mem::discriminant;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::metric::OspfTerm;
use crate::wire::PacketError;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Anomaly {
    AreaMismatch {
        from: Ipv4Addr,
        ours: Ipv4Addr,
        theirs: Ipv4Addr,
    },
    /// The routers disagree on whether the area is normal, stub or NSSA.
    AreaKindMismatch {
        from: Ipv4Addr,
    },
    /// Both intervals are in seconds.
    HelloIntervalMismatch {
        from: Ipv4Addr,
        ours: u16,
        theirs: u16,
    },
    /// Both intervals are in seconds.
    DeadIntervalMismatch {
        from: Ipv4Addr,
        ours: u32,
        theirs: u32,
    },
    /// The sender has a different netmask, or an address outside the local subnet.
    SubnetMismatch {
        from: Ipv4Addr,
        ours: Ipv4Net,
    },
    /// The side with the smaller MTU refuses the database exchange, unless it is a router that is
    /// configured to ignore the MTU.
    MtuMismatch {
        from: Ipv4Addr,
        ours: u16,
        theirs: u16,
    },
    AuthenticationFailed {
        from: Ipv4Addr,
        reason: &'static str,
    },
    MalformedPacket {
        from: Ipv4Addr,
        reason: &'static str,
    },
    /// Another router uses our router id.
    DuplicateRouterId {
        /// `None` if the other router is not on this link.
        from: Option<Ipv4Addr>,
    },
    /// The link has more routers than [`crate::limits::MAX_NEIGHBOURS`]. The speaker ignores the
    /// hellos of the surplus routers.
    TooManyNeighbours,
    /// An announcement had an older term than an earlier one, so it was not sent.
    StaleTerm {
        prefix: Ipv4Net,
        requested_term: OspfTerm,
        newest_term: OspfTerm,
    },
    /// `prefix` was not announced, because the speaker already tracks
    /// [`crate::limits::MAX_PREFIXES`] prefixes. Withdrawn prefixes count as well.
    TooManyPrefixes {
        prefix: Ipv4Net,
    },
    /// `prefix` was not announced, because `conflicting_prefix` is already announced and has the
    /// same LSA id. The speaker announces `prefix` once the other one is withdrawn.
    LsaIdConflict {
        prefix: Ipv4Net,
        conflicting_prefix: Ipv4Net,
    },
}

/// Why no router uses our routes although a neighbour is full. Its LSAs and ours then fail the
/// two-way check of RFC 2328 section 16.1. `router` is an interface's address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TopologyFault {
    #[error("the designated router {router} is not fully adjacent; check the path to it")]
    DesignatedRouterLost { router: Ipv4Addr },
    #[error("{router} has another network type (broadcast, point-to-point); set the same")]
    NetworkTypeMismatch { router: Ipv4Addr },
}

/// What the hellos of the full neighbours say about the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TopologyState {
    /// They agree with this host, or no neighbour is full.
    Consistent,
    /// They have disagreed for less than two hello intervals, as they do after each election.
    Converging,
    Faulty(TopologyFault),
}

impl Anomaly {
    pub fn sender(&self) -> Option<Ipv4Addr> {
        match *self {
            Self::AreaMismatch { from, .. }
            | Self::AreaKindMismatch { from }
            | Self::HelloIntervalMismatch { from, .. }
            | Self::DeadIntervalMismatch { from, .. }
            | Self::SubnetMismatch { from, .. }
            | Self::MtuMismatch { from, .. }
            | Self::AuthenticationFailed { from, .. }
            | Self::MalformedPacket { from, .. } => Some(from),
            Self::DuplicateRouterId { from } => from,
            _ => None,
        }
    }

    pub fn prefix(&self) -> Option<Ipv4Net> {
        match *self {
            Self::StaleTerm { prefix, .. }
            | Self::TooManyPrefixes { prefix }
            | Self::LsaIdConflict { prefix, .. } => Some(prefix),
            _ => None,
        }
    }

    pub(crate) fn from_packet_error(from: Ipv4Addr, error: PacketError) -> Self {
        match error {
            PacketError::Malformed(reason) => Self::MalformedPacket { from, reason },
            PacketError::Authentication(reason) => Self::AuthenticationFailed { from, reason },
        }
    }

    /// Returns `true` if `self` replaces `other` in the speaker's list, which keeps only the latest
    /// anomaly of each kind per sender.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        let about_peer = self.sender().is_some() || matches!(self, Self::DuplicateRouterId { .. });
        let same_kind =
            discriminant(self) == discriminant(other) && self.sender() == other.sender();
        self == other || (about_peer && same_kind)
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AreaMismatch { from, ours, theirs } => {
                write!(f, "{from} is in area {theirs}, this host in {ours}: set the same area")
            }
            Self::AreaKindMismatch { from } => write!(
                f,
                "{from} has a different area type (normal, stub, NSSA): set the same type"
            ),
            Self::HelloIntervalMismatch { from, ours, theirs } => {
                write!(f, "{from} has hello interval {theirs} s, this host {ours} s: set the same")
            }
            Self::DeadIntervalMismatch { from, ours, theirs } => {
                write!(f, "{from} has dead interval {theirs} s, this host {ours} s: set the same")
            }
            Self::SubnetMismatch { from, ours } => {
                write!(f, "{from} is not in the subnet of {ours}, or has another mask: correct one")
            }
            Self::MtuMismatch { from, ours, theirs } => write!(
                f,
                "{from} has MTU {theirs}, this host {ours}: set the same, or the neighbour stays \
                 in exstart"
            ),
            Self::AuthenticationFailed { from, reason } => {
                write!(f, "authentication of {from} does not match: {reason}")
            }
            Self::MalformedPacket { from, reason } => {
                write!(f, "{from} sent a malformed OSPF packet: {reason}")
            }
            Self::DuplicateRouterId { from: Some(from) } => {
                write!(f, "{from} uses the router id of this host: give each its own")
            }
            Self::DuplicateRouterId { from: None } => f.write_str(
                "a router elsewhere in the area uses the router id of this host: give each its own",
            ),
            Self::TooManyNeighbours => {
                f.write_str("too many routers on the link; some are ignored")
            }
            Self::StaleTerm { prefix, requested_term: requested, newest_term: known } => write!(
                f,
                "{prefix} was not announced with term {requested}: it had the newer term {known}"
            ),
            Self::TooManyPrefixes { prefix } => {
                write!(
                    f,
                    "{prefix} was not announced: there are too many prefixes; clear withdrawn \
                     ones: systemctl restart tierce-agent"
                )
            }
            Self::LsaIdConflict { prefix, conflicting_prefix: other } => write!(
                f,
                "{prefix} was not announced: {other} has the same OSPF LSA id; use one of them"
            ),
        }
    }
}
