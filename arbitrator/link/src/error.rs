//! The errors of a link. Each says what happened, what it means and what to do next.
//!
//! Refusals are data, not text. The same [`Refusal`] is counted, put into events, and sent to the
//! peer as a TLS alert or a close code. So the operators of both sides read the same word.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use quinn::{ConnectionError, VarInt};
use thiserror::Error;
use tierce_remedy::{Diagnose, Diagnosis, Remedy, Tierce, Verb, remedy};

use crate::identity::{Identity, IdentityError, Tenant};

#[derive(Debug, Error)]
#[error("{}", self.diagnose())]
pub enum LinkError {
    InvalidSettings(String),
    Bind {
        addr: std::net::SocketAddr,
        source: io::Error,
    },
    #[error(transparent)]
    Pki(#[from] PkiError),
    TenantExists(Tenant),
    UnknownTenant(Tenant),
    /// A reload found a certificate of another member. Changing the identity requires a restart.
    IdentityChanged {
        running_identity: Box<Identity>,
        reloaded_identity: Box<Identity>,
    },
    TooManyTenants {
        limit: usize,
    },
    InvalidPeer {
        peer: Identity,
        reason: &'static str,
    },
    Tls(String),
}

impl Diagnose for LinkError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::InvalidSettings(reason) => {
                Diagnosis::new(format!("invalid link settings: {reason}"))
                    .with_effect("nothing was started")
                    .with_remedy(remedy!("correct them and start again"))
            }
            Self::Bind { addr, source } => {
                Diagnosis::new(format!("cannot listen on {addr}: {source}"))
                    .with_effect("no member can reach this process")
                    .with_remedy(remedy!("check that the address is local and the port is free"))
            }
            Self::Pki(error) => error.diagnose(),
            Self::TenantExists(tenant) => {
                Diagnosis::new(format!("tenant {tenant} is already on this link"))
                    .with_effect("nothing changed")
                    .with_remedy(remedy!("reload it instead"))
            }
            Self::UnknownTenant(tenant) => {
                Diagnosis::new(format!("tenant {tenant} is not on this link"))
                    .with_effect("nothing changed")
                    .with_remedy(remedy!("add its credentials first"))
            }
            Self::IdentityChanged { running_identity: running, reloaded_identity: found } => {
                Diagnosis::new(format!(
                    "the directory now holds a certificate of {found}, but this link runs as \
                     {running}"
                ))
                .with_effect("the old certificate stays in use")
                .with_remedy(remedy!("restore the files of {running} before the next start"))
            }
            Self::TooManyTenants { limit } => {
                Diagnosis::new(format!("this link has reached its limit of {limit} tenants"))
                    .with_effect("the tenant was not added")
            }
            Self::InvalidPeer { peer, reason: cause } => {
                Diagnosis::new(format!("cannot add peer {peer}: {cause}"))
                    .with_effect("it is not dialled")
                    .with_remedy(remedy!("correct its entry"))
            }
            Self::Tls(reason) => Diagnosis::new(format!("TLS could not be set up: {reason}"))
                .with_effect("nothing was started")
                .with_remedy(remedy!("report this as a defect")),
        }
    }
}

/// After any of these errors, nothing has been queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SendError {
    /// There is no connection to the peer now; the link is dialling if the peer is registered.
    #[error("not connected to the peer; wait for its Up event")]
    NotConnected,
    /// For a datagram, the limit depends on the current path MTU.
    #[error("{len} bytes exceed the limit of {limit}; split the message")]
    TooLarge { len: usize, limit: usize },
    /// The peer reads more slowly than this process writes.
    #[error("the queue to the peer is full; drop the message or try after the next event")]
    QueueFull,
}

/// The reason why either side refused a connection. The discriminant determines the QUIC close
/// code, so variants must not be reordered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Refusal {
    /// The TLS server name (SNI) matches no tenant on this socket.
    UnknownTenant,
    /// The certificate does not come from the tenant's authority.
    WrongCa,
    /// The key is not listed, and its certificate has expired or is not valid yet.
    OutsideValidityPeriod,
    /// The certificate is on the tenant's revocation list, or its key is retired.
    Revoked,
    /// The certificate is malformed or not a member's, or the handshake signature is invalid.
    BadCertificate,
    /// The certificate is valid, but names a different member or role than expected.
    NameMismatch,
    /// The client certificate and the TLS server name refer to different tenants.
    TenantMismatch,
    /// The client presented no certificate for a protocol that requires one.
    NoCertificate,
    /// ALPN found no common protocol, or the requested service is not enabled.
    NoCommonVersion,
    /// The socket's or the tenant's connections are all in use.
    TooManyConnections,
    /// A limit on the handshake rate, or on concurrent handshakes or requests, was reached.
    TooManyHandshakes,
    /// The handshake did not finish in time.
    Timeout,
    /// The peer sent invalid data after the TLS handshake.
    ProtocolViolation,
    /// The two members already have another connection, which both ends prefer.
    DuplicateConnection,
    /// This member has neither the tenant's authority nor the requested invitation.
    JoinNotServed,
    Shutdown,
    Other,
    /// The dialled node is not the active node of its site; the dialler should try another address.
    StandbyNode,
    /// The dialled host name has no known address.
    Unresolved,
    /// The dialler is a copy of a member's machine.
    ClonedMachine,
}

impl Refusal {
    /// All refusals, in the order of their counters.
    pub const ALL: [Self; 20] = [
        Self::UnknownTenant,
        Self::WrongCa,
        Self::OutsideValidityPeriod,
        Self::Revoked,
        Self::BadCertificate,
        Self::NameMismatch,
        Self::TenantMismatch,
        Self::NoCertificate,
        Self::NoCommonVersion,
        Self::TooManyConnections,
        Self::TooManyHandshakes,
        Self::Timeout,
        Self::ProtocolViolation,
        Self::DuplicateConnection,
        Self::JoinNotServed,
        Self::Shutdown,
        Self::Other,
        Self::StandbyNode,
        Self::Unresolved,
        Self::ClonedMachine,
    ];

    /// The label used in metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnknownTenant => "unknown-tenant",
            Self::WrongCa => "wrong-ca",
            Self::OutsideValidityPeriod => "expired",
            Self::Revoked => "revoked",
            Self::BadCertificate => "bad-certificate",
            Self::NameMismatch => "name-mismatch",
            Self::TenantMismatch => "tenant-mismatch",
            Self::NoCertificate => "no-certificate",
            Self::NoCommonVersion => "no-common-version",
            Self::TooManyConnections => "too-many-connections",
            Self::TooManyHandshakes => "too-many-handshakes",
            Self::Timeout => "timeout",
            Self::ProtocolViolation => "garbage",
            Self::DuplicateConnection => "duplicate",
            Self::JoinNotServed => "join-not-served",
            Self::Shutdown => "shutdown",
            Self::Other => "other",
            Self::StandbyNode => "stands-by",
            Self::Unresolved => "unresolved",
            Self::ClonedMachine => "cloned-machine",
        }
    }

    pub fn remedy(self) -> Remedy {
        match self {
            Self::UnknownTenant => remedy!("add the tenant on that member, or correct the address"),
            Self::WrongCa => {
                remedy!("join this member to the tenant's own authority ({})", Verb::Join)
            }
            Self::OutsideValidityPeriod => {
                remedy!("check the wall clocks, then invite the machine again")
            }
            Self::Revoked => remedy!("invite the member again if it should rejoin"),
            Self::BadCertificate => remedy!("issue the certificate again ({})", Tierce::PkiRotate),
            Self::NameMismatch => remedy!("correct the name or the address of the peer"),
            Self::TenantMismatch => remedy!("check which tenant's directory this member uses"),
            Self::NoCertificate => remedy!("join the member first ({})", Verb::Join),
            Self::NoCommonVersion => remedy!("upgrade the older member"),
            Self::TooManyConnections => {
                remedy!("raise the quota, or find the client that opens so many connections")
            }
            Self::TooManyHandshakes => {
                remedy!("find the client that connects so often; members retry automatically")
            }
            Self::Timeout => remedy!("check that the member runs, and that UDP packets pass"),
            Self::Unresolved => remedy!("check the host name, and the resolver of this machine"),
            Self::ProtocolViolation => remedy!("check what sends to this port"),
            Self::DuplicateConnection => remedy!("no action needed: the members are connected"),
            Self::JoinNotServed => remedy!("use an address of a member that serves the authority"),
            Self::Shutdown => remedy!("no action needed: members reconnect automatically"),
            Self::Other => remedy!("see the transport error in the trace"),
            Self::ClonedMachine => remedy!("stop the agent on the copy of the machine"),
            Self::StandbyNode => {
                remedy!("no action needed: another node of that site is active or taking over")
            }
        }
    }

    /// The QUIC application close code. It is stable across versions.
    pub(crate) fn close_code(self) -> VarInt {
        VarInt::from_u32(0x5400 + self as u32)
    }

    fn from_close_code(code: VarInt) -> Option<Self> {
        let index = code.into_inner().checked_sub(0x5400)?;
        Self::ALL.get(usize::try_from(index).ok()?).copied()
    }

    /// The refusal that a TLS alert stands for. The numbers are from RFC 8446, section 6. rustls
    /// chooses the alert for each error, and our tests pin that choice.
    fn from_tls_alert(alert: u64) -> Self {
        match alert {
            48 => Self::WrongCa,
            45 => Self::OutsideValidityPeriod,
            44 => Self::Revoked,
            42 | 43 | 46 | 51 => Self::BadCertificate,
            49 => Self::UnknownTenant,
            112 => Self::NameMismatch,
            116 => Self::NoCertificate,
            120 => Self::NoCommonVersion,
            _ => Self::Other,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.as_str(), self.remedy())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RefusedBy {
    Local,
    Peer,
}

/// QUIC reports TLS alerts as error codes 0x100 to 0x1ff (RFC 9001, section 4.8).
pub(crate) fn classify_handshake_error(error: &ConnectionError) -> (Refusal, RefusedBy) {
    let from_crypto_code =
        |code: u64| (0x100..0x200).contains(&code).then(|| Refusal::from_tls_alert(code - 0x100));
    match error {
        ConnectionError::TransportError(e) => {
            (from_crypto_code(u64::from(e.code)).unwrap_or(Refusal::Other), RefusedBy::Local)
        }
        ConnectionError::ConnectionClosed(c) => {
            let code = u64::from(c.error_code);
            let refusal = match code {
                // CONNECTION_REFUSED: a Tierce endpoint sends this at its connection limit.
                0x2 => Some(Refusal::TooManyConnections),
                // APPLICATION_ERROR: replaces an application close code during the handshake.
                0xc => Some(Refusal::Shutdown),
                _ => from_crypto_code(code),
            };
            (refusal.unwrap_or(Refusal::Other), RefusedBy::Peer)
        }
        // quinn sends code 0 when a connection is dropped. A dialler does that when it has
        // connected through another address.
        ConnectionError::ApplicationClosed(c) if c.error_code.into_inner() == 0 => {
            (Refusal::DuplicateConnection, RefusedBy::Peer)
        }
        ConnectionError::ApplicationClosed(c) => {
            (Refusal::from_close_code(c.error_code).unwrap_or(Refusal::Other), RefusedBy::Peer)
        }
        ConnectionError::TimedOut => (Refusal::Timeout, RefusedBy::Local),
        _ => (Refusal::Other, RefusedBy::Local),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The peer answers a new handshake, but not on this connection.
    PeerUnresponsive,
    IdleTimeout,
    /// Holds `None` if the close code is not one of Tierce's.
    ClosedByPeer(Option<Refusal>),
    /// The peer has restarted and does not know the connection.
    Reset,
    ProtocolViolation,
    Revoked,
    /// The tenant or the peer was removed here.
    Removed,
    Shutdown,
    /// Any other QUIC error, or an incoming frame exceeded the tenant's memory budget.
    TransportError,
}

impl DisconnectReason {
    pub(crate) fn from_connection_error(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::TimedOut => Self::IdleTimeout,
            ConnectionError::Reset => Self::Reset,
            ConnectionError::ApplicationClosed(c) => {
                Self::ClosedByPeer(Refusal::from_close_code(c.error_code))
            }
            ConnectionError::ConnectionClosed(_) => Self::ClosedByPeer(None),
            _ => Self::TransportError,
        }
    }

    /// The label used in traces and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::PeerUnresponsive => "silent",
            Self::IdleTimeout => "idle",
            Self::ClosedByPeer(_) => "closed-by-peer",
            Self::Reset => "reset",
            Self::ProtocolViolation => "garbage",
            Self::Revoked => "revoked",
            Self::Removed => "removed",
            Self::Shutdown => "shutdown",
            Self::TransportError => "transport",
        }
    }
}

#[derive(Debug, Error)]
#[error("{}", self.diagnose())]
pub enum PkiError {
    Io {
        path: PathBuf,
        source: io::Error,
    },
    InvalidFile {
        path: PathBuf,
        reason: String,
    },
    CaExists(PathBuf),
    #[error(transparent)]
    InvalidIdentity(IdentityError),
    TenantMismatch {
        tenant: Tenant,
        found: Identity,
    },
    /// The member trusts a different authority, possibly one of the same tenant.
    AuthorityMismatch {
        ca_dir: PathBuf,
        member_dir: PathBuf,
    },
    /// The authority's CRL lacks entries that the member's CRL has, as after a restore from backup.
    MissingRevocations {
        /// The member's CRL, which stays in force.
        path: PathBuf,
        missing_count: usize,
    },
    /// The name is taken by a member with the other role.
    NameTaken {
        owner: Identity,
    },
    NothingToRevoke(String),
    InvalidInvitation(Diagnosis),
    Crypto {
        /// A gerund phrase, such as "signing a certificate".
        operation: &'static str,
        reason: String,
    },
}

impl Diagnose for PkiError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Io { path, source } => {
                Diagnosis::nothing_changed(format!("{}: {source}", path.display()))
                    .with_remedy(remedy!("check the path, its owner and the disk"))
            }
            Self::InvalidFile { path, reason } => {
                Diagnosis::new(format!("{}: {reason}", path.display()))
                    .with_effect("the file is not used")
                    .with_remedy(remedy!("restore it from a copy or issue it again"))
            }
            Self::CaExists(path) => {
                Diagnosis::new(format!("{} holds a certificate authority already", path.display()))
                    .with_effect("it was not touched")
                    .with_remedy(remedy!("choose another directory for the new tenant"))
            }
            Self::InvalidIdentity(error) => error.diagnose(),
            Self::TenantMismatch { tenant, found } => {
                Diagnosis::new(format!("{found} does not belong to tenant {tenant}"))
                    .with_effect("nothing was signed")
                    .with_remedy(remedy!("use its own authority"))
            }
            Self::AuthorityMismatch { ca_dir: ca, member_dir: member } => {
                Diagnosis::nothing_changed(format!(
                    "the authority in {} did not issue the credentials in {}",
                    ca.display(),
                    member.display()
                ))
                .with_remedy(remedy!("specify the issuing authority: `ca` in agent.toml, or --ca"))
            }
            Self::MissingRevocations { path, missing_count } => Diagnosis::new(format!(
                "the authority's revocation list lacks {missing_count} of the revoked certificates \
                 in {}",
                path.display()
            ))
            .with_effect("that older list stays in force")
            .with_remedy(remedy!("copy the file into the authority's directory")),
            Self::NameTaken { owner } => {
                Diagnosis::new(format!("the name `{}` belongs to {owner} already", owner.name))
                    .with_effect("nothing was signed")
                    .with_remedy(remedy!("names are unique within a tenant: choose another"))
            }
            Self::NothingToRevoke(selector) => {
                Diagnosis::new(format!("no certificate of this authority matches `{selector}`"))
                    .with_effect("nothing was revoked")
                    .with_remedy(remedy!("see {}", Tierce::Pki))
            }
            Self::InvalidInvitation(reason) => {
                reason.clone().with_subject("invitation refused").with_effect(
                    "no invitation was \
                     created",
                )
            }
            Self::Crypto { operation, reason: cause } => {
                Diagnosis::nothing_changed(format!("{operation}: {cause}"))
                    .with_remedy(remedy!("report this as a defect"))
            }
        }
    }
}

impl PkiError {
    pub(crate) fn crypto_error_mapper<E: std::fmt::Display>(
        operation: &'static str,
    ) -> impl FnOnce(E) -> Self {
        move |e| Self::Crypto { operation, reason: e.to_string() }
    }
}

/// Returns a `map_err` adapter that attaches `path` to an I/O error.
pub(crate) fn io_error_at_path(path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    let path = PathBuf::from(path);
    move |source| PkiError::Io { path, source }
}

impl From<IdentityError> for PkiError {
    fn from(error: IdentityError) -> Self {
        Self::InvalidIdentity(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_close_codes_round_trip_and_match_counter_index() {
        for (index, refusal) in Refusal::ALL.into_iter().enumerate() {
            assert_eq!(refusal as usize, index);
            assert_eq!(Refusal::from_close_code(refusal.close_code()), Some(refusal));
        }
        assert_eq!(Refusal::from_close_code(VarInt::from_u32(0)), None);
        let first_unused = 0x5400 + u32::try_from(Refusal::ALL.len()).unwrap();
        assert_eq!(Refusal::from_close_code(VarInt::from_u32(first_unused)), None);
        assert_eq!(Refusal::from_close_code(VarInt::MAX), None);
    }
}
