//! QUIC between members: identities, join strings, datagrams and streams.
//!
//! The protocol core decides what members say to each other. This crate carries those messages and
//! authenticates their senders. It knows nothing of tickets. It moves opaque bytes between the
//! members of a tenant, for many tenants on one socket.
//!
//! A promise is only as reliable as the identity behind it. If a stranger could renew, or a member
//! of one tenant could vote in another, two sites could become active without any clock or disk
//! failing. A late promise is useless too. So a dead connection must be replaced within one or two
//! renewal periods, regardless of the transport's own retransmission.
//!
//! Reading order: [`identity`] (member names), [`pki`] (certificates), [`join`] (enrolment), `tls`
//! (handshakes), [`link`] (connections), [`verdict`] (tie-breaking for a split site), [`report`]
//! (diagnostic reports), [`lease`] (lease queries from a site's other nodes), [`limits`] (all
//! limits).
//!
//! Invariants:
//! - *one tenant*: both ends of a connection have certificates from the same authority;
//! - *one connection* carries the traffic of a pair of members, and both ends choose the same one;
//! - *bounded*: [`limits`] bounds every queue, buffer, retry and wait, and every drop is counted;
//! - *datagrams never wait, frames keep order*: a delayed renewal is worthless, but a delayed
//!   ledger entry is not.

#![warn(clippy::disallowed_methods)]

mod alpn;
mod budget;
mod counters;
mod crypto;
mod error;
mod files;
pub mod frame;
pub mod identity;
pub mod join;
pub mod lease;
pub mod limits;
pub mod link;
pub mod memory;
pub mod pki;
mod race;
pub mod relay;
pub mod report;
mod request_client;
pub mod resolver;
mod sync;
mod tls;
mod token_bucket;
pub mod verdict;

pub use counters::{CountersSnapshot, TenantCountersSnapshot};
pub use error::{DisconnectReason, LinkError, Refusal, RefusedBy, SendError};
pub use files::{ensure_regular_file, read_bounded_file};
pub use identity::{Identity, IdentityError, Name, Role, Tenant};
pub use join::{JoinError, JoinRefusal, JoinString};
pub use limits::{ConnectionTimers, QuicLinkSettings, TenantQuota};
pub use link::{CloneSighting, ConnId, Link, LinkEvent, PeerStatus, PeerToDial, Placement};
pub use pki::{Ca, CertInfo, PkiError};
pub use request_client::{AddressedRequestError, RequestError};
