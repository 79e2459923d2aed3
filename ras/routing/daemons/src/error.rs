//! Errors in talking to a routing daemon, grouped by what the caller has to do next.

use ipnet::IpNet;

/// A failed request to a routing daemon. Each message gives the problem, its effect and a remedy.
///
/// All requests are idempotent, so the caller may repeat one after any error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouterError {
    #[error(
        "{daemon} cannot be reached at {endpoint} ({reason}); nothing was changed; start it, or \
         correct the path in the settings"
    )]
    Unreachable { daemon: &'static str, endpoint: String, reason: String },
    /// The daemon answers, but has no BGP instance, and therefore announces nothing. GoBGP and FRR
    /// pass through this state at each start, because they listen before they load their files.
    #[error(
        "{daemon} is still starting, or its configuration lacks {requirement}; nothing was \
         changed; retry, or correct its configuration"
    )]
    NotStarted { daemon: &'static str, requirement: String },
    #[error(
        "permission denied for {daemon} at {endpoint}; nothing was changed; add the user to the \
         group that owns it (ls -l {endpoint})"
    )]
    PermissionDenied { daemon: &'static str, endpoint: String },
    /// This process lacks descriptors or memory. That says nothing about the daemon.
    #[error("cannot connect to {daemon} ({reason}); nothing was changed; check the agent's limits")]
    OutOfResources { daemon: &'static str, reason: String },
    /// The connection ended, and reconnecting did not succeed before the deadline.
    #[error(
        "{daemon} closed the connection during `{command}`; the command may have taken effect; \
         check the daemon's log, then retry (this is safe)"
    )]
    ConnectionClosed { daemon: &'static str, command: String },
    #[error(
        "{daemon} does not read its commands (the pipe is full); nothing was changed; check \
         whether it hangs, then retry"
    )]
    WriteTimeout { daemon: &'static str },
    #[error(
        "{daemon} did not answer `{command}` in time; the command may have taken effect; check \
         whether the daemon hangs, then retry (this is safe)"
    )]
    ResponseTimeout { daemon: &'static str, command: String },
    #[error(
        "{daemon} sent an invalid response to `{command}` ({reason}); it was ignored; check the \
         daemon's version"
    )]
    InvalidResponse { daemon: &'static str, command: String, reason: String },
    #[error(
        "{daemon} refused `{command}`: {message}; the route is unchanged; run the preflight check \
         to see what is missing"
    )]
    Refused { daemon: &'static str, command: String, message: String },
    #[error(
        "the configuration of {daemon} lacks {requirement}; nothing was announced; add the \
         lines that `route setup` prints, and reload it"
    )]
    MissingConfig { daemon: &'static str, requirement: String },
    #[error(
        "announcing {feature} through {daemon} is not supported; nothing was announced; {remedy}"
    )]
    Unsupported { daemon: &'static str, feature: String, remedy: &'static str },
    /// The kernel refused a route in the table from which BIRD learns.
    #[error(
        "the kernel refused to change {prefix} in table {table} ({reason}); the route is \
         unchanged; this needs CAP_NET_ADMIN in the network namespace of the daemon"
    )]
    Kernel { prefix: IpNet, table: u32, reason: String },
    /// ExaBGP's pipes can serve only one client at a time.
    #[error(
        "another program uses the pipes of {daemon}; nothing was changed; stop it (exabgpcli?) \
         and retry"
    )]
    PipesLocked { daemon: &'static str },
    #[error("{reason}; nothing was sent; correct the settings")]
    InvalidInput { reason: String },
}

impl RouterError {
    /// Reconnecting may fix these errors, so `RouterClient` retries them.
    pub(crate) fn is_connection_error(&self) -> bool {
        matches!(self, Self::ConnectionClosed { .. } | Self::Unreachable { .. })
    }
}
