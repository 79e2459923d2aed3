//! The list of certificates that an authority has revoked.
//!
//! A list is trusted only after its signature has been checked against the tenant's authority. Only
//! a list with all its entries and more can replace it. So neither someone who copies files nor an
//! authority restored from a backup can undo a revocation. An old list stays in force. Its age is a
//! reason to fetch a new one, not to stop a cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::PkiError;
use super::cert::{CertInfo, Serial, sha256};
use crate::error::at;
use crate::files;
use crate::identity::Name;
use crate::limits::CERTIFICATE_BACKDATE;

/// A revocation list whose signature has been checked.
#[derive(Debug, Clone)]
pub(crate) struct Crl {
    pub(crate) der: CertificateRevocationListDer<'static>,
    pub(super) revoked: BTreeSet<Serial>,
}

impl Crl {
    /// Checks and reads a list. The error says what is wrong with it.
    pub(crate) fn verify(der: &[u8], ca_der: &[u8]) -> Result<Self, &'static str> {
        let (_, ca) = X509Certificate::from_der(ca_der).map_err(|_| "not a certificate")?;
        let (rest, list) =
            CertificateRevocationList::from_der(der).map_err(|_| "not a revocation list")?;
        if !rest.is_empty() {
            return Err("bytes after the revocation list");
        }
        if list.issuer().as_raw() != ca.subject().as_raw() {
            return Err("a revocation list of another authority");
        }
        list.verify_signature(ca.public_key())
            .map_err(|_| "a revocation list that this authority did not sign")?;
        let revoked = list
            .iter_revoked_certificates()
            .map(|entry| Serial::from_bytes(entry.raw_serial()).ok_or("a bad serial number"))
            .collect::<Result<_, _>>()?;
        Ok(Self { der: der.to_vec().into(), revoked })
    }

    /// Reads the list in a folder; no file means that nothing is revoked.
    pub(crate) fn load(path: &Path, ca_der: &[u8]) -> Result<Option<Self>, PkiError> {
        let pem = match files::read_small(path) {
            Ok(pem) => pem,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(at(path)(e)),
        };
        let damaged = |what: &str| PkiError::Damaged { path: path.into(), what: what.to_owned() };
        let der = CertificateRevocationListDer::from_pem_slice(&pem)
            .map_err(|_| damaged("not a revocation list"))?;
        Self::verify(&der, ca_der).map(Some).map_err(damaged)
    }

    /// Whether the list names this certificate, or has retired its member since it was issued.
    pub(crate) fn revokes(&self, cert: &CertInfo) -> bool {
        let issued = (cert.not_before + CERTIFICATE_BACKDATE).duration_since(UNIX_EPOCH);
        let after = issued.map_or(0, |time| time.as_secs() + 1);
        let name = &cert.identity.name;
        let later = retirement(name, after).zip(retirement(name, u64::MAX));
        self.revoked.contains(&cert.serial)
            || later.is_some_and(|(from, to)| self.revoked.range(from..=to).next().is_some())
    }
}

/// The entry that revokes all certificates issued to `name` before a time, in seconds since 1970.
/// No certificate has such a serial number: theirs begin with 0x40 or more.
pub(super) fn retirement(name: &Name, before: u64) -> Option<Serial> {
    let name = sha256(name.as_str().as_bytes());
    Serial::from_bytes(&[&[1], &name[..11], &before.to_be_bytes()].concat())
}

/// A list as PEM.
pub(crate) fn to_pem(der: &[u8]) -> String {
    pem("X509 CRL", der)
}

/// A certificate as PEM.
pub(crate) fn certificate_pem(der: &[u8]) -> String {
    pem("CERTIFICATE", der)
}

fn pem(label: &str, der: &[u8]) -> String {
    let body = data_encoding::BASE64.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    for line in body.as_bytes().chunks(64) {
        // Base64 is ASCII, so no chunk cuts a character.
        out.push_str(&String::from_utf8_lossy(line));
        out.push('\n');
    }
    out + "-----END " + label + "-----\n"
}
