//! Parses a member's certificate. The bytes are untrusted, so nothing here panics on any input.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::digest;
use serde::{Deserialize, Serialize};
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::identity::Identity;

/// SHA-256 of a certificate or a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fingerprint(pub [u8; 32]);

impl Fingerprint {
    pub fn compute(der: &[u8]) -> Self {
        Self(sha256(der))
    }

    /// Identifies a certificate's public key, which a renewal keeps. Bytes that are no certificate
    /// yield a fingerprint that matches no key.
    pub fn of_public_key(certificate_der: &[u8]) -> Self {
        let parsed = X509Certificate::from_der(certificate_der);
        parsed.map_or(Self([0; 32]), |(_, cert)| Self::compute(cert.public_key().raw))
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut out = [0; 32];
    out.copy_from_slice(digest::digest(&digest::SHA256, bytes).as_ref());
    out
}

/// The raw bytes of a certificate's serial number. The text form is hexadecimal.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Serial(Vec<u8>);

impl Serial {
    /// Longest serial number that RFC 5280 allows, in bytes.
    const MAX_BYTES: usize = 20;

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        (1..=Self::MAX_BYTES).contains(&bytes.len()).then(|| Self(bytes.to_vec()))
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

impl fmt::Debug for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.diagnose())]
pub struct ParseSerialError;

impl Diagnose for ParseSerialError {
    fn diagnose(&self) -> Diagnosis {
        Diagnosis::new("not a serial number")
            .with_remedy(remedy!("use the hexadecimal digits from {}", Tierce::Pki))
    }
}

impl FromStr for Serial {
    type Err = ParseSerialError;
    fn from_str(text: &str) -> Result<Self, ParseSerialError> {
        let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.as_bytes());
        bytes.ok().and_then(|b| Self::from_bytes(&b)).ok_or(ParseSerialError)
    }
}

impl TryFrom<String> for Serial {
    type Error = ParseSerialError;
    fn try_from(text: String) -> Result<Self, ParseSerialError> {
        text.parse()
    }
}

impl From<Serial> for String {
    fn from(serial: Serial) -> Self {
        serial.to_string()
    }
}

/// The subject attribute that holds the [`Lineage`]: `dnQualifier`.
pub(super) const LINEAGE_OID: [u64; 4] = [2, 5, 4, 46];

/// Orders the keys of one machine without a clock. The authority writes it into the certificate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Lineage {
    /// The version of the key list that the authority knew when it invited the machine.
    pub list_version: u64,
    /// Grows with each invitation.
    pub invitation: u64,
    /// How often the machine has replaced its key since it was invited.
    pub rotation: u64,
}

impl Lineage {
    pub(super) fn has_same_invitation(self, other: Self) -> bool {
        (self.list_version, self.invitation) == (other.list_version, other.invitation)
    }

    pub(super) fn next_rotation(self) -> Self {
        Self { rotation: self.rotation.saturating_add(1), ..self }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(Self { list_version: next()?, invitation: next()?, rotation: next()? })
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.list_version, self.invitation, self.rotation)
    }
}

/// The parsed fields of a member certificate. Having one does not imply that the certificate is
/// trusted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertInfo {
    pub identity: Identity,
    /// `None` for a single machine, and for nodes that share one key.
    pub node: Option<String>,
    /// The SHA-256 of the public key.
    pub key: Fingerprint,
    pub lineage: Lineage,
    pub not_before: SystemTime,
    pub not_after: SystemTime,
    pub serial: Serial,
    pub fingerprint: Fingerprint,
}

impl CertInfo {
    /// Returns `None` unless `der` is a certificate that names exactly one member identity. The
    /// signature is not verified.
    pub fn from_der(der: &[u8]) -> Option<Self> {
        let (rest, cert) = X509Certificate::from_der(der).ok()?;
        if !rest.is_empty() {
            return None;
        }
        let validity = cert.validity();
        let subject = cert.subject();
        let node = subject.iter_organizational_unit().next().and_then(|unit| unit.as_str().ok());
        let lineage = subject.iter_attributes().find(|attribute| {
            attribute.attr_type().iter().is_some_and(|arcs| arcs.eq(LINEAGE_OID))
        });
        Some(Self {
            identity: identity_from_san(&cert)?,
            node: node.map(str::to_owned),
            key: Fingerprint::compute(cert.public_key().raw),
            lineage: lineage.and_then(|a| Lineage::parse(a.as_str().ok()?)).unwrap_or_default(),
            not_before: system_time_from_unix(validity.not_before.timestamp())?,
            not_after: system_time_from_unix(validity.not_after.timestamp())?,
            serial: Serial::from_bytes(cert.raw_serial())?,
            fingerprint: Fingerprint::compute(der),
        })
    }

    /// Operators are warned when a third of the lifetime remains.
    pub fn expiry_warning_time(&self) -> SystemTime {
        let lifetime = self.not_after.duration_since(self.not_before).unwrap_or(Duration::ZERO);
        self.not_after.checked_sub(lifetime / 3).unwrap_or(self.not_before)
    }

    /// True in the last third of the lifetime, and after expiry.
    pub fn needs_expiry_warning(&self, now: SystemTime) -> bool {
        now >= self.expiry_warning_time()
    }

    pub fn is_valid_at(&self, now: SystemTime) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    /// Zero once the certificate has expired.
    pub fn remaining_lifetime(&self, now: SystemTime) -> Duration {
        self.not_after.duration_since(now).unwrap_or(Duration::ZERO)
    }
}

/// Returns the member identity in the certificate's subject alternative name. A certificate with
/// several URIs yields `None`, because different readers could pick different ones.
pub(crate) fn parse_identity(der: &[u8]) -> Option<Identity> {
    let (_, cert) = X509Certificate::from_der(der).ok()?;
    identity_from_san(&cert)
}

fn identity_from_san(cert: &X509Certificate<'_>) -> Option<Identity> {
    let names = cert.subject_alternative_name().ok()??;
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    match (uris.next(), uris.next()) {
        (Some(uri), None) => uri.parse().ok(),
        _ => None,
    }
}

/// True in the last third of a certificate's lifetime, after its end, and before its beginning.
pub(super) fn is_renewal_due(der: &[u8], now: SystemTime) -> bool {
    let Ok((_, cert)) = X509Certificate::from_der(der) else { return false };
    let validity = cert.validity();
    let (begin, end) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs().cast_signed());
    !(begin..end - (end - begin) / 3).contains(&now)
}

fn system_time_from_unix(unix_seconds: i64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_secs(u64::try_from(unix_seconds).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use tierce_tests::fuzz;

    #[test]
    fn expiry_warning_starts_at_last_third_of_lifetime() {
        let at = |s| UNIX_EPOCH + Duration::from_secs(s);
        let info = CertInfo {
            identity: Identity::new("t", crate::Role::Site, "a").unwrap(),
            node: None,
            key: Fingerprint([0; 32]),
            lineage: Lineage::default(),
            not_before: at(1_000),
            not_after: at(1_900),
            serial: Serial(vec![1]),
            fingerprint: Fingerprint([0; 32]),
        };
        assert_eq!(info.expiry_warning_time(), at(1_600));
        assert!(!info.needs_expiry_warning(at(1_599)));
        assert!(info.needs_expiry_warning(at(1_600)));
        assert_eq!(info.remaining_lifetime(at(1_890)), Duration::from_secs(10));
        assert_eq!(info.remaining_lifetime(at(2_000)), Duration::ZERO);
    }

    /// This parser handles input from unauthenticated clients, so it must never panic.
    #[test]
    fn any_bytes_are_a_certificate_or_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let tenant = crate::Tenant::new("acme").unwrap();
        let ca = crate::Ca::init(&dir.path().join("ca"), &tenant).unwrap();
        let name = crate::Name::new("berlin").unwrap();
        ca.issue_to_dir(crate::Role::Site, &name, &dir.path().join("site")).unwrap();
        ca.revoke(&crate::pki::RevocationTarget::Member(name)).unwrap();
        let load_der = |path: &str| CertificateDer::from_pem_file(dir.path().join(path)).unwrap();
        let samples = vec![load_der("site/cert.pem").to_vec(), load_der("ca/ca.pem").to_vec()];
        assert!(parse_identity(&samples[0]).is_some());
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::raw_and_mutated(&samples, bytes) {
                let info = CertInfo::from_der(&input);
                assert!(info.is_none() || parse_identity(&input).is_some());
            }
        });
    }

    proptest! {
        #[test]
        fn serial_round_trips_through_text(bytes in prop::collection::vec(any::<u8>(), 1..=20)) {
            let serial = Serial::from_bytes(&bytes).unwrap();
            prop_assert_eq!(serial.to_string().parse::<Serial>().unwrap(), serial);
        }

        #[test]
        fn parsing_any_text_as_serial_does_not_panic(text in ".{0,60}") {
            let _ = text.parse::<Serial>();
        }
    }
}
