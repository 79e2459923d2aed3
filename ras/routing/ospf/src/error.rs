//! Errors from configuring, starting or commanding an OSPF speaker.

use ipnet::Ipv4Net;

use crate::metric::OspfTerm;

/// Each message says what happened, what the effect is, and what the operator should do next.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OspfError {
    #[error(
        "term {term} is below the base {base} of the metric; nothing was announced; \
         configure a lower base at every site"
    )]
    TermBelowBase { term: OspfTerm, base: OspfTerm },
    #[error(
        "term {term} is more than {max_offset} above the base {base} of the metric; nothing was \
         announced; configure a higher base at every site while the ticket is free"
    )]
    TermBeyondRange { term: OspfTerm, base: OspfTerm, max_offset: u32 },
    #[error("{prefix} cannot be announced ({reason}); nothing was sent; correct the prefix")]
    BadPrefix { prefix: Ipv4Net, reason: &'static str },
    #[error("{reason}; the speaker was not started; correct the configuration")]
    InvalidConfig { reason: String },
    #[error(
        "OSPF needs a raw socket and this process may not open one; the speaker was not started; \
         give it CAP_NET_RAW (systemd: AmbientCapabilities=CAP_NET_RAW)"
    )]
    NotPermitted,
    #[error("interface {name}: {reason}; the speaker is not on the link; check `ip address show`")]
    Interface { name: String, reason: String },
    #[error("the speaker has ended; nothing was changed; start it again")]
    Stopped,
    #[error("the speaker is busy; nothing was changed; retry")]
    QueueFull,
}
