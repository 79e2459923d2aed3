//! How a member comes to a tenant, and how it keeps its certificate fresh.
//!
//! An operator invites a member by name and hands over one string. The string says where to go
//! (addresses), whom to trust (the authority's fingerprint), until when, and carries a secret that
//! works once. The new member makes its own key; the key never travels. Who serves joins is any
//! member that has the authority's folder at hand: it must show a certificate of that very
//! authority before the secret is sent to it.
//!
//! Renewal goes the same way without a string: the member shows the certificate that it has. So a
//! certificate rolls while the daemon runs: [`renew`], then reload the tenant.
//!
//! An [`Invitation`] also brings the configuration, and lets a node join its own site.
//!
//! Reading order: `setup`, `message` (what travels), `client`, `server`.

mod client;
mod message;
pub(crate) mod server;
mod setup;

pub use client::{JoinError, PendingKey, fetch_crl, fetch_setup, join, renew};
pub use message::{JoinRequest, JoinResponse};
pub use setup::Invitation;

pub use crate::alpn::JOIN_ALPN;
pub(crate) use crate::pki::invitation::check_addresses;
pub use crate::pki::invitation::{JoinRefusal, JoinString, JoinStringError, Secret};
