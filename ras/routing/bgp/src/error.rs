//! Errors that prevent a speaker from starting or from accepting a command.

use ipnet::IpNet;

use crate::med::BgpTerm;

/// Each message gives the problem, its effect and a remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BgpError {
    #[error(
        "term {term} is below the base {base} of the metric; nothing was announced; \
         configure a lower base at every site"
    )]
    TermBelowBase { term: BgpTerm, base: BgpTerm },
    #[error(
        "term {term} is more than 4294967295 above the base {base} of the metric; nothing was \
         announced; configure a higher base at every site while the ticket is free"
    )]
    TermBeyondRange { term: BgpTerm, base: BgpTerm },
    #[error("{prefix} cannot be announced ({reason}); nothing was sent; correct the prefix")]
    BadPrefix { prefix: IpNet, reason: &'static str },
    #[error("no next hop is configured for the family of {prefix}; nothing was announced; set one")]
    NoNextHop { prefix: IpNet },
    #[error("{reason}; the speaker was not started; correct the configuration")]
    InvalidConfig { reason: String },
    /// The kernel has rejected the socket option for TCP authentication.
    #[error(
        "{mechanism}: {reason}; the speaker was not started; choose another authentication method \
         on both sides, or a kernel that supports this one"
    )]
    TcpAuthUnavailable {
        /// "TCP MD5" or "TCP-AO".
        mechanism: &'static str,
        reason: String,
    },
    #[error("the speaker has ended; nothing was announced; start it again")]
    SpeakerStopped,
    #[error("the speaker is busy; nothing was announced; try again")]
    CommandQueueFull,
}
