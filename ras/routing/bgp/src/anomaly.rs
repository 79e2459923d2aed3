//! Anomalies: what an operator should know about a peer or a request. Each message gives the
//! condition, its effect and a remedy.
//!
//! A running speaker lists its anomalies in its status. [`crate::preflight()`] collects them for a
//! prefix before a ticket depends on that prefix.

use std::fmt;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use netgauze_bgp_pkt::capabilities::BgpCapability;
use netgauze_iana::address_family::AddressType;
use tierce_bfd::BfdError;

use crate::error::BgpError;
use crate::med::{Asn, BgpTerm};
use crate::session::{DownReason, NegotiatedParams};
use crate::wire::Notification;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Anomaly {
    /// The peer offers graceful restart (RFC 4724).
    GracefulRestart {
        /// True if the capability lists IPv4 or IPv6 unicast.
        affects_our_families: bool,
        restart_time: Duration,
    },
    /// The peer offers long-lived graceful restart (RFC 9494).
    LongLivedGracefulRestart {
        /// True if the capability lists IPv4 or IPv6 unicast with a nonzero stale time.
        affects_our_families: bool,
    },
    /// The peer's OPEN lacks the address family of a prefix, so the prefix is not announced.
    FamilyNotNegotiated {
        is_ipv6: bool,
    },
    PeerAsMismatch {
        actual: Asn,
    },
    /// An announcement had an older term than an earlier one, so it was not sent.
    StaleTerm {
        requested: BgpTerm,
        newest: BgpTerm,
    },
    /// A new prefix was not announced, because the speaker already tracks
    /// [`crate::limits::MAX_PREFIXES_PER_SPEAKER`] prefixes.
    TooManyPrefixes,
    /// A drain was requested for a prefix that this site does not announce as the holder.
    NothingToDrain {
        prefix: IpNet,
    },
    BfdStartFailed(BfdError),
    InvalidSettings(BgpError),
    /// The preflight found no established session. Carries the reason for the last failure, or
    /// `None` if the first connection attempt is still under way.
    NoSession(Option<DownReason>),
    /// BGP is up and BFD is not.
    BfdDown {
        anomalies: Vec<tierce_bfd::Anomaly>,
    },
    /// The peer requires a longer BFD interval than the configured one.
    BfdSlow {
        /// The detection time after which the peer drops a silent site's routes.
        negotiated: Duration,
        /// The detection time that follows from the local settings.
        configured: Duration,
    },
    NextHopNotLocal {
        next_hop: IpAddr,
    },
    /// The configured next hop is the local address of another uplink, so both fail together.
    NextHopOfOtherSession {
        next_hop: IpAddr,
    },
    /// This variant reports success, not a fault. It is the last entry of a preflight's result if
    /// the session is established.
    SessionReady {
        negotiated_params: NegotiatedParams,
        /// `None` unless BFD is up.
        bfd_detection_time: Option<Duration>,
    },
}

impl Anomaly {
    /// Returns false for the informational entries: a working session, and a graceful restart offer
    /// that cannot affect our routes.
    pub fn is_problem(&self) -> bool {
        !matches!(
            self,
            Self::SessionReady { .. }
                | Self::GracefulRestart { affects_our_families: false, .. }
                | Self::LongLivedGracefulRestart { affects_our_families: false }
        )
    }

    /// Returns true if graceful restart could make the peer keep this site's routes after a crash.
    pub(crate) fn may_keep_stale_routes(&self) -> bool {
        matches!(
            self,
            Self::GracefulRestart { affects_our_families: true, .. }
                | Self::LongLivedGracefulRestart { affects_our_families: true }
        )
    }

    /// Returns `None` unless `capability` is a form of graceful restart.
    pub(crate) fn from_graceful_restart_capability(capability: &BgpCapability) -> Option<Self> {
        let is_our_family = |family: AddressType| {
            matches!(family, AddressType::Ipv4Unicast | AddressType::Ipv6Unicast)
        };
        match capability {
            BgpCapability::GracefulRestartCapability(offer) => Some(Self::GracefulRestart {
                affects_our_families: offer
                    .address_families()
                    .iter()
                    .any(|f| is_our_family(f.address_type())),
                restart_time: Duration::from_secs(offer.time().into()),
            }),
            // Ignore families with a stale time of zero, for which the peer keeps no routes. FRR
            // lists every family that way.
            BgpCapability::LongLivedGracefulRestart(offer) => {
                Some(Self::LongLivedGracefulRestart {
                    affects_our_families: offer
                        .address_families()
                        .iter()
                        .any(|f| is_our_family(f.address_type()) && f.stale_time() > 0),
                })
            }
            _ => None,
        }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GracefulRestart { affects_our_families: true, restart_time } => write!(
                f,
                "the peer offers graceful restart of {restart_time:?}; it may keep a dead site's \
                 route that long; turn it off for this neighbour on the router"
            ),
            Self::LongLivedGracefulRestart { affects_our_families: true } => f.write_str(
                "the peer offers long-lived graceful restart; it may keep a dead site's route for \
                 hours; turn it off for this neighbour on the router",
            ),
            Self::GracefulRestart { .. } | Self::LongLivedGracefulRestart { .. } => f.write_str(
                "the peer supports graceful restart, but not for our address families; it keeps no \
                 stale routes; nothing to do",
            ),
            Self::FamilyNotNegotiated { is_ipv6 } => {
                let family = if *is_ipv6 { "IPv6" } else { "IPv4" };
                write!(
                    f,
                    "the peer accepts no {family} routes on this session; the prefix is not \
                     announced to it; turn the family on for this neighbour on the router"
                )
            }
            Self::PeerAsMismatch { actual } => write!(
                f,
                "the peer is {actual}, but a different AS number is configured; no session comes \
                 up; correct the peer's AS number or address"
            ),
            Self::StaleTerm { requested, newest } => write!(
                f,
                "term {requested} is older than the previously announced term {newest}; nothing \
                 was sent; check the ticket for a newer grant"
            ),
            Self::TooManyPrefixes => f.write_str(
                "too many prefixes for one speaker; the last was not announced; use another \
                 speaker, or clear withdrawn prefixes: systemctl restart tierce-agent",
            ),
            Self::NothingToDrain { prefix } => write!(
                f,
                "{prefix} is not announced by this site as the holder; nothing was drained; check \
                 which site holds the ticket"
            ),
            Self::BfdStartFailed(error) => write!(f, "{error}"),
            Self::InvalidSettings(error) => write!(f, "{error}"),
            Self::NoSession(None) => f.write_str(
                "no session came up before the timeout; nothing can be announced; allow more time",
            ),
            Self::NoSession(Some(reason)) => {
                write!(
                    f,
                    "no session ({reason}); nothing can be announced; \
                     {}",
                    suggest_remedy(reason)
                )
            }
            Self::BfdDown { anomalies }
                if anomalies.contains(&tierce_bfd::Anomaly::SessionInUse) =>
            {
                write!(f, "{}", tierce_bfd::Anomaly::SessionInUse)
            }
            Self::BfdDown { anomalies } => {
                f.write_str(
                    "BFD does not come up; a silent site is noticed after the hold time only; turn \
                     BFD on for this neighbour on the router, with the same hop mode (FRR treats a \
                     neighbour with TTL security as multi-hop)",
                )?;
                anomalies.iter().try_for_each(|anomaly| write!(f, " ({anomaly})"))
            }
            Self::BfdSlow { negotiated, configured: requested } => write!(
                f,
                "the router negotiated a longer BFD interval than configured; it detects a silent \
                 site after {negotiated:?} instead of {requested:?}; lower its receive interval"
            ),
            Self::NextHopOfOtherSession { next_hop } => write!(
                f,
                "the next hop {next_hop} belongs to the session with another router; if that link \
                 fails, this route fails too; leave the next hop out, or set one for each router"
            ),
            Self::NextHopNotLocal { next_hop } => write!(
                f,
                "the next hop {next_hop} is not an address of this host; the router will send the \
                 service's traffic elsewhere; set an address of this host that the router reaches \
                 directly"
            ),
            Self::SessionReady { negotiated_params: peer, bfd_detection_time: bfd } => {
                write!(f, "the session with {} ({}) works; ", peer.peer_as, peer.peer_router_id)?;
                let detection_time = bfd.unwrap_or(peer.hold_time).min(peer.hold_time);
                write!(f, "a silent site loses its routes after {detection_time:?}; nothing to do")
            }
        }
    }
}

/// Returns the operator's next step, as a clause in lower case.
pub fn suggest_remedy(reason: &DownReason) -> &'static str {
    let peer_remedy = |notification: &Notification| match (notification.code, notification.subcode)
    {
        Notification::BAD_PEER_AS => {
            "the router expects a different AS number: correct it on either side"
        }
        Notification::BAD_BGP_IDENTIFIER => "give this site a unique router id",
        Notification::ADMIN_SHUTDOWN => {
            "the neighbour is shut down on the router: turn it on there"
        }
        Notification::MAX_PREFIXES_REACHED => {
            "raise the neighbour's prefix limit on the router, and reset the session there"
        }
        Notification::CONNECTION_REJECTED => "add this host as a neighbour on the router",
        Notification::CONNECTION_COLLISION => {
            "another program on this host peers with the router: stop one of the two"
        }
        _ => "check the router's log",
    };
    match reason {
        DownReason::ConnectFailed(ErrorKind::ConnectionRefused) => {
            "start BGP on the router, correct the port, or add this host as a neighbour there"
        }
        DownReason::ConnectFailed(ErrorKind::TimedOut) => {
            "compare port, key and TTL security on both sides (a mismatch silently drops packets); \
             then check packet filters"
        }
        DownReason::ConnectFailed(ErrorKind::AddrNotAvailable) => {
            "the source address does not belong to this host: correct it"
        }
        DownReason::ConnectFailed(_) => "check the route to the router",
        DownReason::NotificationReceived(notification) => peer_remedy(notification),
        DownReason::RefusedLocally(notification) => match (notification.code, notification.subcode)
        {
            Notification::BAD_PEER_AS => "correct the peer's AS number here",
            Notification::BAD_BGP_IDENTIFIER => "give this site a unique router id",
            Notification::UNACCEPTABLE_HOLD_TIME => "give the router a hold time of at least 3 s",
            Notification::CONNECTION_REJECTED => {
                "turn graceful restart off for this neighbour on the router"
            }
            _ => "check the router's log and version",
        },
        DownReason::SessionInUse => {
            "find it with `ss -tnp | grep :179`; then set another `source` address, or announce \
             through that routing daemon with [ticket.router]"
        }
        DownReason::ConnectionLost => {
            "add this host as a neighbour on the router, with this source address; if it is one, \
             check whether another program on this host has the session"
        }
        DownReason::HoldTimerExpired | DownReason::SendStalled => {
            "check the router's load and the path's MTU"
        }
        DownReason::BfdDown | DownReason::LocalShutdown => "try again",
    }
}
