//! One certificate authority per tenant: who belongs to it, until when, and who no longer does.
//!
//! A tenant's authority is a folder on a machine of its operator. It signs members' certificates,
//! keeps a ledger of what it signed and whom it invited, and publishes a list of what it revoked.
//! An arbitrator that serves a thousand tenants holds a thousand member certificates and not one
//! authority: it cannot make members, and one tenant's authority counts for nothing in another.
//!
//! Reading order: [`cert`](self) (what a certificate says), `crl` (what is revoked), `ledger` (what
//! the authority remembers), `ca` (issue, invite, redeem, revoke),
//! `invitation` (the join string), `member` (a member's own folder).
//!
//! Invariants:
//! - *one use*: an invitation is marked used, durably, before the certificate that it buys exists;
//! - *whole or absent*: no crash leaves half a key, or a certificate without its key;
//! - *narrow*: what a signing request asks for is ignored but for its key; the identity comes from
//!   the invitation, or from the certificate that is renewed.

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
