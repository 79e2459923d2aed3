//! One certificate authority per tenant: who belongs to it, until when, and who no longer does.
//!
//! A tenant's authority is a folder on one of its operator's machines. It signs members'
//! certificates, keeps a ledger of its certificates and invitations, and publishes a revocation
//! list. An arbitrator that serves a thousand tenants holds a thousand member certificates, but no
//! authority. So it cannot create members. One tenant's authority is not trusted in any other
//! tenant.
//!
//! Reading order: [`cert`](self) (what a certificate says), `crl` (what is revoked), `ledger` (what
//! the authority remembers), `ca` (issue, invite, redeem, revoke),
//! `invitation` (the join string), `member` (a member's own folder).
//!
//! Invariants:
//! - *one use*: an invitation is durably marked as used before its certificate exists;
//! - *whole or absent*: no crash leaves half a key, or a certificate without its key;
//! - *narrow*: only the key of a signing request is used. The identity comes from the invitation,
//!   or from the certificate that is being renewed.

mod ca;
mod cert;
mod crl;
pub(crate) mod invitation;
mod ledger;
mod member;

pub use ca::{Ca, Granted, InviteInfo, InviteState, Issued, IssuedInfo, Listing, Revoke};
pub(crate) use cert::identity_of;
pub use cert::{CertInfo, Fingerprint, Serial};
pub(crate) use crl::{Crl, certificate_pem};
pub use member::MemberDir;
pub(crate) use member::{is_signed_by, take_up_crl, write_member};

pub use crate::error::PkiError;

/// Name of the authority's certificate in both kinds of folder.
pub const CA_FILE: &str = "ca.pem";
/// Name of a member's certificate.
pub const CERT_FILE: &str = "cert.pem";
/// Name of a member's key.
pub const KEY_FILE: &str = "key.pem";
/// Name of the revocation list in both kinds of folder.
pub const CRL_FILE: &str = "crl.pem";
