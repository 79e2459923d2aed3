//! How a member joins a tenant, and how it renews its certificate.
//!
//! An operator invites a member by name and hands over one string. The string contains the
//! addresses to contact, the authority's fingerprint, an expiry time and a one-time secret. The new
//! member generates its own key, which never leaves its machine. Any member that has the
//! authority's directory can serve joins. Both sides prove that they know the secret, and
//! neither sends it.
//!
//! A member replaces its key in the same way, but presents its current key instead of a string:
//! [`replace_key`], then reload the tenant. New dates for the same key need no request,
//! because they arrive in the [`KeyList`](crate::pki::KeyList).
//!
//! An [`Invitation`] also brings the configuration, and lets a node join its own site.
//!
//! Reading order: `setup`, `message` (wire format), `client`, `server`.

mod client;
mod message;
pub(crate) mod server;
mod setup;

pub(crate) use client::run_blocking;
pub use client::{
    JoinError, fetch_crl, fetch_setup, join, join_replacing_key, replace_key, replace_machine_key,
    request_node_invitation,
};
pub use message::{CredentialRequest, CredentialResponse};
pub use setup::Invitation;

pub use crate::alpn::JOIN_ALPN;
pub(crate) use crate::pki::invitation::validate_addresses;
pub use crate::pki::invitation::{JoinRefusal, JoinString, JoinStringError, Secret, SecretProof};
