//! The certificate authority of each tenant, and the credentials of its members.
//!
//! A tenant's authority is a directory on one of its operator's machines. It signs members'
//! certificates, keeps a ledger of certificates and invitations, and publishes a revocation list.
//! An arbitrator that serves a thousand tenants holds a thousand member certificates, but no
//! authority. So it cannot create members. One tenant's authority is not trusted in any other
//! tenant.
//!
//! Reading order: `cert` (parsing), `crl` (revocation lists), `ledger` (the authority's records),
//! `ca` (issue, invite, redeem, revoke), `invitation` (the join string), `member` (a member's
//! credentials).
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

pub use ca::{
    Ca, CaInventory, CertificateGrant, InvitationInfo, InvitationState, IssuedCertInfo,
    IssuedCredentials, RevocationTarget,
};
pub(crate) use cert::parse_identity;
pub use cert::{CertInfo, Fingerprint, Serial};
pub(crate) use crl::{Crl, certificate_pem};
pub use member::MemberCredentials;
pub(crate) use member::{is_signed_by, store_crl_if_newer, write_member_credentials};

pub use crate::error::PkiError;

/// Present in both the authority's and each member's directory.
pub const CA_FILE: &str = "ca.pem";
pub const CERT_FILE: &str = "cert.pem";
pub const KEY_FILE: &str = "key.pem";
/// Absent until the first revocation. The authority and each member keep a copy.
pub const CRL_FILE: &str = "crl.pem";
