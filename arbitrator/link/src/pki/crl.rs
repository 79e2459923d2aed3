//! The list of certificates that an authority has revoked.
//!
//! A list is trusted only after its signature has been checked against the tenant's authority. A
//! member replaces its list only with one that keeps all entries and adds more, or that newly
//! revokes the member itself. So neither a replayed old list nor an authority restored from a
//! backup can undo a revocation. Only a full list may drop entries, if its number is higher. A list
//! never expires, because its age alone must not stop a cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use super::PkiError;
use super::cert::{CertInfo, Serial, sha256};
use crate::error::io_error_at_path;
use crate::files;
use crate::identity::Name;
use crate::limits::CERTIFICATE_BACKDATE;

/// A revocation list whose signature has been checked.
#[derive(Debug, Clone)]
pub(crate) struct Crl {
    pub(crate) der: CertificateRevocationListDer<'static>,
    pub(super) revoked_serials: BTreeSet<Serial>,
    /// The CRL number, big-endian and of a fixed width.
    pub(super) number: Vec<u8>,
}

impl Crl {
    /// Checks the issuer and the signature, but not the CRL's age.
    pub(crate) fn parse_and_verify(der: &[u8], ca_der: &[u8]) -> Result<Self, &'static str> {
        let (_, ca) = X509Certificate::from_der(ca_der).map_err(|_| "not a certificate")?;
        let (rest, crl) =
            CertificateRevocationList::from_der(der).map_err(|_| "not a revocation list")?;
        if !rest.is_empty() {
            return Err("bytes after the revocation list");
        }
        if crl.issuer().as_raw() != ca.subject().as_raw() {
            return Err("a revocation list of another authority");
        }
        crl.verify_signature(ca.public_key())
            .map_err(|_| "a revocation list that this authority did not sign")?;
        let revoked = crl
            .iter_revoked_certificates()
            .map(|entry| Serial::from_bytes(entry.raw_serial()).ok_or("a bad serial number"))
            .collect::<Result<_, _>>()?;
        let number =
            crl.crl_number().map_or_else(Vec::new, x509_parser::num_bigint::BigUint::to_bytes_be);
        Ok(Self { der: der.to_vec().into(), revoked_serials: revoked, number })
    }

    /// A missing file yields `None`, which means that nothing is revoked.
    pub(crate) fn load(path: &Path, ca_der: &[u8]) -> Result<Option<Self>, PkiError> {
        let pem = match files::read_bounded_file(path) {
            Ok(pem) => pem,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(io_error_at_path(path)(e)),
        };
        let invalid_file =
            |reason: &str| PkiError::InvalidFile { path: path.into(), reason: reason.to_owned() };
        let der = CertificateRevocationListDer::from_pem_slice(&pem)
            .map_err(|_| invalid_file("not a revocation list"))?;
        Self::parse_and_verify(&der, ca_der).map(Some).map_err(invalid_file)
    }

    /// True if the CRL lists the serial number, or revoked the member by name after the certificate
    /// was issued.
    pub(crate) fn revokes(&self, cert: &CertInfo) -> bool {
        let issued = (cert.not_before + CERTIFICATE_BACKDATE).duration_since(UNIX_EPOCH);
        let after = issued.map_or(0, |time| time.as_secs() + 1);
        let name = &cert.identity.name;
        let later_revocations =
            name_revocation_serial(name, after).zip(name_revocation_serial(name, u64::MAX));
        self.revoked_serials.contains(&cert.serial)
            || later_revocations
                .is_some_and(|(from, to)| self.revoked_serials.range(from..=to).next().is_some())
    }
}

/// A pseudo serial number that revokes all certificates issued to `name` before a Unix time in
/// seconds. It cannot collide with real serial numbers, which begin with 0x40 or more.
pub(super) fn name_revocation_serial(name: &Name, issued_before: u64) -> Option<Serial> {
    let name = sha256(name.as_str().as_bytes());
    Serial::from_bytes(&[&[1], &name[..11], &issued_before.to_be_bytes()].concat())
}

pub(crate) fn crl_pem(der: &[u8]) -> String {
    encode_pem("X509 CRL", der)
}

pub(crate) fn certificate_pem(der: &[u8]) -> String {
    encode_pem("CERTIFICATE", der)
}

fn encode_pem(label: &str, der: &[u8]) -> String {
    let body = data_encoding::BASE64.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");
    for line in body.as_bytes().chunks(64) {
        // Base64 is ASCII, so no chunk cuts a character.
        out.push_str(&String::from_utf8_lossy(line));
        out.push('\n');
    }
    out + "-----END " + label + "-----\n"
}
