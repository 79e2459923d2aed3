//! The authority of one tenant: a directory with a key, a certificate, a ledger and a CRL.
//!
//! Each operation that uses the ledger opens and locks it, so that the CLI and a daemon that serves
//! joins can share the directory. Operations block on disk I/O, so a daemon runs them off its main
//! thread.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::{constant_time, rand};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams,
    CertificateSigningRequestParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams, SanType,
    SerialNumber,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use tierce_remedy::Diagnose;
use tierce_sys::fs::AtomicWrite;
use time::OffsetDateTime;

use super::cert::{Fingerprint, Serial, sha256};
use super::crl::{certificate_pem, crl_pem};
use super::invitation::{JoinRefusal, JoinString, Secret, validate_addresses};
use super::ledger::{CaLedger, CaLedgerEntry, Redemption};
use super::member::load_certificate;
use super::{
    CA_FILE, CRL_FILE, CertInfo, Crl, MemberCredentials, PkiError, store_crl_if_newer,
    write_member_credentials,
};
use crate::error::io_error_at_path;
use crate::files;
use crate::identity::{Identity, Role, Tenant};
use crate::limits::{CA_CERTIFICATE_LIFETIME, CERTIFICATE_BACKDATE, MEMBER_CERTIFICATE_LIFETIME};

const CA_KEY_FILE: &str = "ca-key.pem";
/// Sets the CRL's `nextUpdate`. Members do not enforce that field, so it is far in the future.
const CRL_LIFETIME: Duration = Duration::from_hours(3_650 * 24);

pub struct Ca {
    dir: PathBuf,
    tenant: Tenant,
    cert_der: CertificateDer<'static>,
    key: KeyPair,
    member_certificate_lifetime: Duration,
}

impl std::fmt::Debug for Ca {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ca")
            .field("dir", &self.dir)
            .field("tenant", &self.tenant)
            .finish_non_exhaustive()
    }
}

pub struct IssuedCredentials {
    pub cert_pem: String,
    pub key_pem: String,
    pub cert_info: CertInfo,
}

/// The result of a signing request. The private key stays with the member.
#[derive(Debug, Clone)]
pub struct CertificateGrant {
    pub cert_der: Vec<u8>,
    pub ca_cert_der: Vec<u8>,
    /// `None` if nothing was ever revoked.
    pub crl_der: Option<Vec<u8>>,
}

#[derive(Debug, Clone)]
pub enum RevocationTarget {
    Serial(Serial),
    /// All unexpired certificates and open invitations of this member.
    Member(crate::identity::Name),
}

#[derive(Debug, Clone)]
pub struct IssuedCertInfo {
    pub identity: Identity,
    pub serial: Serial,
    pub not_after: SystemTime,
    pub is_revoked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvitationState {
    Open,
    /// Redeemed, or cancelled because the member was revoked.
    Used,
    Expired,
}

#[derive(Debug, Clone)]
pub struct InvitationInfo {
    pub identity: Identity,
    pub expires_at: SystemTime,
    pub state: InvitationState,
}

#[derive(Debug, Clone, Default)]
pub struct CaInventory {
    /// Oldest first, including expired and revoked certificates.
    pub certificates: Vec<IssuedCertInfo>,
    /// Oldest first, including used and expired invitations.
    pub invitations: Vec<InvitationInfo>,
}

impl Ca {
    /// Generates a key and a self-signed certificate in `dir`, which is created if necessary.
    ///
    /// # Errors
    ///
    /// Fails if `dir` already holds an authority or cannot be written, or if key generation or
    /// signing fails.
    pub fn init(dir: &Path, tenant: &Tenant) -> Result<Self, PkiError> {
        files::create_private_dir(dir).map_err(io_error_at_path(dir))?;
        if dir.join(CA_FILE).exists() {
            return Err(PkiError::CaExists(dir.into()));
        }
        let key = KeyPair::generate().map_err(PkiError::crypto_error_mapper("generating a key"))?;
        let der = ca_certificate_params(tenant)?
            .self_signed(&key)
            .map_err(PkiError::crypto_error_mapper("signing the authority's certificate"))?;
        // Write the certificate last, because its presence marks the authority as complete.
        let key_path = dir.join(CA_KEY_FILE);
        AtomicWrite::durable()
            .write(&key_path, key.serialize_pem().as_bytes())
            .map_err(io_error_at_path(&key_path))?;
        let path = dir.join(CA_FILE);
        AtomicWrite::durable()
            .write(&path, der.pem().as_bytes())
            .map_err(io_error_at_path(&path))?;
        Self::open(dir)
    }

    /// Loads the certificate and the key. The ledger is opened separately by each operation.
    ///
    /// # Errors
    ///
    /// Fails if either file is unreadable or invalid, or if the key does not match the certificate.
    pub fn open(dir: &Path) -> Result<Self, PkiError> {
        let path = dir.join(CA_FILE);
        let invalid_file = |path: &Path, reason: &str| PkiError::InvalidFile {
            path: path.into(),
            reason: reason.to_owned(),
        };
        let pem = files::read_bounded_file(&path).map_err(io_error_at_path(&path))?;
        let der = CertificateDer::from_pem_slice(&pem)
            .map_err(|_| invalid_file(&path, "not a certificate"))?;
        let tenant = parse_ca_tenant(&der).ok_or_else(|| invalid_file(&path, "names no tenant"))?;
        let key_path = dir.join(CA_KEY_FILE);
        let key_pem = files::read_bounded_file(&key_path).map_err(io_error_at_path(&key_path))?;
        let key = std::str::from_utf8(&key_pem)
            .ok()
            .and_then(|pem| KeyPair::from_pem(pem).ok())
            .ok_or_else(|| invalid_file(&key_path, "not a private key"))?;
        if !certificate_matches_key(&der, &key) {
            return Err(invalid_file(&key_path, "not the key of ca.pem"));
        }
        Ok(Self {
            dir: dir.into(),
            tenant,
            cert_der: der,
            key,
            member_certificate_lifetime: MEMBER_CERTIFICATE_LIFETIME,
        })
    }

    /// Sets the lifetime of the member certificates that this `Ca` issues. The setting is not
    /// stored on disk. The default is 90 days.
    #[must_use]
    pub fn with_certificate_lifetime(mut self, lifetime: Duration) -> Self {
        self.member_certificate_lifetime = lifetime;
        self
    }

    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }

    /// The SHA-256 of the CA certificate, which join strings pin.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::compute(&self.cert_der)
    }

    pub fn certificate_pem(&self) -> String {
        certificate_pem(&self.cert_der)
    }
}

impl Ca {
    /// Generates the member's key on this machine, and records the certificate in the ledger.
    ///
    /// # Errors
    ///
    /// Fails if a member with the other role has this name, the ledger is unusable, or signing
    /// fails.
    pub fn issue_credentials(
        &self,
        role: Role,
        name: &crate::Name,
    ) -> Result<IssuedCredentials, PkiError> {
        let identity = Identity { tenant: self.tenant.clone(), role, name: name.clone() };
        let mut ledger = self.open_reconciled_ledger()?;
        if let Some(owner) = ledger.find_name_conflict(&identity, unix_now()) {
            return Err(PkiError::NameTaken { owner: owner.clone() });
        }
        let key = KeyPair::generate().map_err(PkiError::crypto_error_mapper("generating a key"))?;
        let (der, info) = self.sign_and_record(&mut ledger, identity, &key)?;
        Ok(IssuedCredentials {
            cert_pem: certificate_pem(&der),
            key_pem: key.serialize_pem(),
            cert_info: info,
        })
    }

    /// Writes a new key and certificate, the CA certificate and the CRL to `member_dir`.
    ///
    /// # Errors
    ///
    /// Fails like `issue_credentials`, or if `member_dir` cannot be written.
    pub fn issue_to_dir(
        &self,
        role: Role,
        name: &crate::Name,
        member_dir: &Path,
    ) -> Result<CertInfo, PkiError> {
        let issued = self.issue_credentials(role, name)?;
        let crl = self.current_crl()?;
        write_member_credentials(
            member_dir,
            &self.cert_der,
            &issued.cert_pem,
            &issued.key_pem,
            crl.as_deref(),
        )?;
        Ok(issued.cert_info)
    }

    /// Replaces the key and the certificate in `member_dir`. The old certificate is not revoked.
    ///
    /// # Errors
    ///
    /// Fails if the credentials cannot be read, issued or written, or belong to another tenant or
    /// authority.
    pub fn rotate_member_credentials(&self, member_dir: &Path) -> Result<CertInfo, PkiError> {
        let old = MemberCredentials::load(member_dir)?.cert_info;
        if old.identity.tenant != self.tenant {
            let (tenant, found) = (self.tenant.clone(), old.identity);
            return Err(PkiError::TenantMismatch { tenant, found });
        }
        self.ensure_trusted_by(member_dir)?;
        self.issue_to_dir(old.identity.role, &old.identity.name, member_dir)
    }

    /// Checks that `member_dir` holds this authority's certificate. Comparing tenant names would
    /// not be enough, because two authorities can have the same one.
    ///
    /// # Errors
    ///
    /// Fails if the CA certificate in `member_dir` is unreadable or is not this authority's.
    pub fn ensure_trusted_by(&self, member_dir: &Path) -> Result<(), PkiError> {
        if load_certificate(&member_dir.join(CA_FILE))? == self.cert_der {
            return Ok(());
        }
        Err(PkiError::AuthorityMismatch { ca_dir: self.dir.clone(), member_dir: member_dir.into() })
    }

    fn sign_and_record(
        &self,
        ledger: &mut CaLedger,
        identity: Identity,
        public_key: &impl PublicKeyData,
    ) -> Result<(Vec<u8>, CertInfo), PkiError> {
        let now = SystemTime::now();
        let serial = random_serial()?;
        let not_before = now.checked_sub(CERTIFICATE_BACKDATE).unwrap_or(UNIX_EPOCH);
        let params = member_certificate_params(
            &identity,
            &serial,
            not_before,
            now + self.member_certificate_lifetime,
        )?;
        let der = params
            .signed_by(public_key, &self.issuer()?)
            .map_err(PkiError::crypto_error_mapper("signing a certificate"))?
            .der()
            .to_vec();
        let info = CertInfo::from_der(&der).ok_or_else(|| PkiError::Crypto {
            operation: "reading back a certificate",
            reason: "not a valid member certificate".into(),
        })?;
        // Record the certificate before returning it, because `revoke` finds only certificates in
        // the ledger.
        ledger.append(&[CaLedgerEntry::Issued {
            at: unix_now(),
            identity,
            serial,
            not_before: unix_seconds(info.not_before),
            not_after: unix_seconds(info.not_after),
        }])?;
        Ok((der, info))
    }

    fn issuer(&self) -> Result<Issuer<'_, &KeyPair>, PkiError> {
        Issuer::from_ca_cert_der(&self.cert_der, &self.key)
            .map_err(PkiError::crypto_error_mapper("reading the authority's certificate"))
    }
}

impl Ca {
    /// The returned join string holds the only copy of the secret; the ledger stores its hash.
    ///
    /// # Errors
    ///
    /// Fails if the addresses are invalid, a member with the other role has this name, or the
    /// secret cannot be generated or recorded.
    pub fn invite(
        &self,
        role: Role,
        name: &crate::Name,
        addresses: &[String],
        ttl: Duration,
    ) -> Result<JoinString, PkiError> {
        validate_addresses(addresses).map_err(|e| PkiError::InvalidInvitation(e.diagnose()))?;
        let identity = Identity { tenant: self.tenant.clone(), role, name: name.clone() };
        let now = unix_now();
        let mut ledger = self.open_reconciled_ledger()?;
        if let Some(owner) = ledger.find_name_conflict(&identity, now) {
            return Err(PkiError::NameTaken { owner: owner.clone() });
        }
        let mut secret = [0; 32];
        rand::fill(&mut secret).map_err(PkiError::crypto_error_mapper("generating a secret"))?;
        let expires = now.saturating_add(ttl.as_secs());
        ledger.append(&[CaLedgerEntry::Invited {
            at: now,
            identity: identity.clone(),
            hash: sha256_hex(&secret),
            expires,
            addresses: addresses.to_vec(),
        }])?;
        Ok(JoinString {
            identity,
            addresses: addresses.to_vec(),
            ca_fingerprint: self.fingerprint(),
            secret: Secret(secret),
            expires_at: UNIX_EPOCH + Duration::from_secs(expires),
        })
    }

    /// Issues a certificate for the key in `csr`. An invitation yields one certificate. The same
    /// request gets it again until the invitation expires, because a response can get lost.
    ///
    /// # Errors
    ///
    /// Refuses an unknown, used or expired secret, an identity other than the invited one, and a
    /// malformed CSR. Ledger and signing failures yield `Internal`.
    pub fn redeem_invitation(
        &self,
        secret: &Secret,
        claimed: &Identity,
        csr: &[u8],
    ) -> Result<CertificateGrant, JoinRefusal> {
        if claimed.tenant != self.tenant {
            return Err(JoinRefusal::WrongTenant);
        }
        let request = parse_csr(csr)?;
        let mut ledger = self.open_reconciled_ledger().map_err(log_as_internal_refusal)?;
        let hash = sha256_hex(&secret.0);
        let (invited, expires) =
            find_invitation(&ledger, &hash).ok_or(JoinRefusal::UnknownSecret)?;
        let (now, csr_hash) = (unix_now(), sha256_hex(csr));
        let redemption = ledger.find_redemption(&hash).filter(|first| first.csr_hash == csr_hash);
        if redemption.is_none() && ledger.is_invitation_used(&hash) {
            return Err(JoinRefusal::AlreadyUsed);
        }
        if now >= expires {
            return Err(JoinRefusal::Expired);
        }
        if invited != *claimed {
            return Err(JoinRefusal::WrongName { invited: Box::new(invited) });
        }
        let cert = if let Some(Redemption { cert_pem, .. }) = redemption {
            let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes());
            cert.map_err(|_| JoinRefusal::Internal)?.to_vec()
        } else {
            let (cert, _) = self
                .sign_and_record(&mut ledger, invited, &request.public_key)
                .map_err(log_as_internal_refusal)?;
            // A crash before this entry leaves the invitation open, but nobody has the certificate.
            let redemption = Some(Redemption { csr_hash, cert_pem: certificate_pem(&cert) });
            let used = CaLedgerEntry::Used { at: now, hash, redemption };
            ledger.append(&[used]).map_err(log_as_internal_refusal)?;
            cert
        };
        drop(ledger);
        self.bundle_with_ca_and_crl(cert)
    }

    /// Signs a new key for the identity in `client_cert`, which the TLS handshake must have
    /// verified.
    ///
    /// # Errors
    ///
    /// Refuses a revoked certificate, one of another tenant, and a malformed CSR. Ledger and
    /// signing failures yield `Internal`.
    pub fn renew_certificate(
        &self,
        client_cert: &CertInfo,
        csr: &[u8],
    ) -> Result<CertificateGrant, JoinRefusal> {
        if client_cert.identity.tenant != self.tenant {
            return Err(JoinRefusal::WrongTenant);
        }
        let request = parse_csr(csr)?;
        let mut ledger = self.open_reconciled_ledger().map_err(log_as_internal_refusal)?;
        if ledger.is_revoked(&client_cert.serial) {
            return Err(JoinRefusal::Revoked);
        }
        let (cert, _) = self
            .sign_and_record(&mut ledger, client_cert.identity.clone(), &request.public_key)
            .map_err(log_as_internal_refusal)?;
        drop(ledger);
        self.bundle_with_ca_and_crl(cert)
    }

    /// The caller must have authenticated `csr` as coming from `identity`.
    ///
    /// # Errors
    ///
    /// Refuses a malformed CSR. Ledger and signing failures yield `Internal`.
    pub fn sign_csr(
        &self,
        identity: Identity,
        csr: &[u8],
    ) -> Result<CertificateGrant, JoinRefusal> {
        let key = parse_csr(csr)?.public_key;
        let signed = self.sign_and_record(
            &mut self.open_reconciled_ledger().map_err(log_as_internal_refusal)?,
            identity,
            &key,
        );
        self.bundle_with_ca_and_crl(signed.map_err(log_as_internal_refusal)?.0)
    }

    fn bundle_with_ca_and_crl(&self, cert: Vec<u8>) -> Result<CertificateGrant, JoinRefusal> {
        let crl = self.current_crl().map_err(log_as_internal_refusal)?;
        Ok(CertificateGrant { cert_der: cert, ca_cert_der: self.cert_der.to_vec(), crl_der: crl })
    }
}

/// Compares all hashes in constant time, so that timing reveals nothing about the secret. Returns
/// the invited identity and the expiry in Unix seconds.
fn find_invitation(ledger: &CaLedger, hash: &str) -> Option<(Identity, u64)> {
    let mut found = None;
    for entry in &ledger.entries {
        let CaLedgerEntry::Invited { identity, hash: stored_hash, expires, .. } = entry else {
            continue;
        };
        let same = constant_time::verify_slices_are_equal(stored_hash.as_bytes(), hash.as_bytes());
        if same.is_ok() {
            found = Some((identity.clone(), *expires));
        }
    }
    found
}

fn parse_csr(csr: &[u8]) -> Result<CertificateSigningRequestParams, JoinRefusal> {
    // Parsing verifies the request's signature, which proves that the sender has the private key.
    // Callers use only the public key.
    CertificateSigningRequestParams::from_der(&CertificateSigningRequestDer::from(csr))
        .map_err(|_| JoinRefusal::BadRequest)
}

#[allow(clippy::needless_pass_by_value)] // for map_err
fn log_as_internal_refusal(error: PkiError) -> JoinRefusal {
    tracing::error!(%error, "the certificate authority cannot serve a join");
    JoinRefusal::Internal
}

impl Ca {
    /// Revokes certificates and writes the new list. Returns how many this call revoked. Members
    /// enforce the list once they have the new `crl.pem` and reload. Revoking a member also ends
    /// its open invitations.
    ///
    /// # Errors
    ///
    /// Fails if the target matches nothing that is still valid, or if the ledger or the CRL cannot
    /// be updated.
    pub fn revoke(&self, target: &RevocationTarget) -> Result<usize, PkiError> {
        let now = unix_now();
        let mut ledger = self.open_reconciled_ledger()?;
        let cancelled = match target {
            RevocationTarget::Member(name) => cancel_open_invitations(&mut ledger, name, u64::MAX)?,
            RevocationTarget::Serial(_) => 0,
        };
        let revocations: Vec<CaLedgerEntry> = ledger
            .entries
            .iter()
            .filter_map(|entry| match (entry, target) {
                (CaLedgerEntry::Issued { serial, .. }, RevocationTarget::Serial(wanted))
                    if serial == wanted =>
                {
                    Some(serial)
                }
                (
                    CaLedgerEntry::Issued { serial, identity, not_after, .. },
                    RevocationTarget::Member(name),
                ) if identity.name == *name && *not_after > now => Some(serial),
                _ => None,
            })
            .filter(|serial| !ledger.is_revoked(serial))
            .map(|serial| CaLedgerEntry::Revoked { at: now, serial: serial.clone() })
            .collect();
        if revocations.is_empty() && cancelled == 0 {
            let text = match target {
                RevocationTarget::Serial(serial) => serial.to_string(),
                RevocationTarget::Member(name) => name.to_string(),
            };
            return Err(PkiError::NothingToRevoke(text));
        }
        ledger.append(&revocations)?;
        self.write_crl(&ledger)?;
        Ok(revocations.len())
    }

    /// Revokes the certificates of a member that was removed at `removed_at`, including renewals
    /// after that time. If the name was invited again or revoked after the removal, certificates
    /// issued from then on stay valid, because they belong to a new member with the same name.
    ///
    /// # Errors
    ///
    /// Fails if the ledger or the CRL cannot be updated.
    pub fn revoke_removed_member(
        &self,
        name: &crate::Name,
        removed_at: SystemTime,
    ) -> Result<(), PkiError> {
        let (removed_at, mut ledger) = (unix_seconds(removed_at), self.open_reconciled_ledger()?);
        cancel_open_invitations(&mut ledger, name, removed_at)?;
        let mut serials = Vec::new();
        for entry in &ledger.entries {
            match entry {
                CaLedgerEntry::Issued { identity, serial, .. } if identity.name == *name => {
                    serials.push(serial.clone());
                }
                CaLedgerEntry::Invited { identity, at, .. }
                    if identity.name == *name && *at >= removed_at =>
                {
                    break;
                }
                CaLedgerEntry::Revoked { serial, at }
                    if serials.contains(serial) && *at >= removed_at =>
                {
                    break;
                }
                _ => {}
            }
        }
        serials.retain(|serial| !ledger.is_revoked(serial));
        if serials.is_empty() {
            return Ok(());
        }
        let revoked = |serial| CaLedgerEntry::Revoked { at: unix_now(), serial };
        ledger.append(&serials.into_iter().map(revoked).collect::<Vec<_>>())?;
        self.write_crl(&ledger).map(drop)
    }

    /// Revokes all certificates issued to these members so far, in one CRL. This includes
    /// certificates that the ledger lacks because it was restored from a backup.
    ///
    /// # Errors
    ///
    /// Fails if the ledger or the CRL cannot be updated.
    pub fn revoke_members_by_name(
        &self,
        members: &[crate::identity::Name],
    ) -> Result<(), PkiError> {
        let (at, mut ledger) = (unix_now(), self.open_reconciled_ledger()?);
        for name in members {
            cancel_open_invitations(&mut ledger, name, u64::MAX)?;
        }
        let known = ledger.entries.iter().filter_map(|entry| match entry {
            CaLedgerEntry::Issued { serial, identity, not_after, .. } if *not_after > at => {
                members.contains(&identity.name).then(|| serial.clone())
            }
            _ => None,
        });
        let by_name =
            members.iter().filter_map(|name| super::crl::name_revocation_serial(name, at));
        let new = known.chain(by_name).filter(|serial| !ledger.is_revoked(serial));
        let new: Vec<CaLedgerEntry> =
            new.map(|serial| CaLedgerEntry::Revoked { at, serial }).collect();
        ledger.append(&new)?;
        self.write_crl(&ledger).map(drop)
    }

    /// Returns the DER encoding, or `None` if nothing was ever revoked.
    ///
    /// # Errors
    ///
    /// Fails if the ledger and the CRL cannot be read or reconciled.
    pub fn current_crl(&self) -> Result<Option<Vec<u8>>, PkiError> {
        Ok(self.reconcile_revocations(None)?.1.map(|crl| crl.der.to_vec()))
    }

    /// Merges the revocations in `member_dir` into the authority's CRL, and copies the result back.
    /// Returns true if the member's CRL changed.
    ///
    /// # Errors
    ///
    /// Fails if the member trusts another authority, or if either directory cannot be read or
    /// written.
    pub fn sync_crl_with_member(&self, member_dir: &Path) -> Result<bool, PkiError> {
        self.ensure_trusted_by(member_dir)?;
        let member_crl = ignore_invalid_crl(Crl::load(&member_dir.join(CRL_FILE), &self.cert_der))?;
        let (_, crl) = self.reconcile_revocations(member_crl.as_ref())?;
        store_crl_if_newer(member_dir, &self.cert_der, crl.as_ref().map(|crl| &*crl.der))
    }

    fn open_reconciled_ledger(&self) -> Result<CaLedger, PkiError> {
        Ok(self.reconcile_revocations(None)?.0)
    }

    /// Merges the revocations of the ledger, the authority's CRL and `member_crl`, and stores the
    /// union in the ledger and the authority's CRL. The three can differ after a crash between two
    /// writes, or after a restore from backup.
    fn reconcile_revocations(
        &self,
        member_crl: Option<&Crl>,
    ) -> Result<(CaLedger, Option<Crl>), PkiError> {
        let mut ledger = CaLedger::open(&self.dir)?;
        let ca_crl = ignore_invalid_crl(Crl::load(&self.dir.join(CRL_FILE), &self.cert_der))?;
        let mut revoked = ledger.revoked_serials();
        let listed = ca_crl.iter().chain(member_crl).flat_map(|crl| &crl.revoked_serials);
        let missing: Vec<CaLedgerEntry> = listed
            .filter(|serial| revoked.insert((*serial).clone()))
            .map(|serial| CaLedgerEntry::Revoked { at: unix_now(), serial: serial.clone() })
            .collect();
        if !missing.is_empty() {
            ledger.append(&missing)?;
        }
        if ca_crl.as_ref().map_or(revoked.is_empty(), |crl| crl.revoked_serials == revoked) {
            return Ok((ledger, ca_crl));
        }
        let crl = self.write_crl(&ledger)?;
        Ok((ledger, Some(crl)))
    }

    fn write_crl(&self, ledger: &CaLedger) -> Result<Crl, PkiError> {
        let now = SystemTime::now();
        let revoked_certs: Vec<RevokedCertParams> = ledger
            .entries
            .iter()
            .filter_map(|entry| match entry {
                CaLedgerEntry::Revoked { at, serial } => Some(RevokedCertParams {
                    serial_number: SerialNumber::from_slice(serial.as_bytes()),
                    revocation_time: to_x509_time(UNIX_EPOCH + Duration::from_secs(*at)),
                    reason_code: None,
                    invalidity_date: None,
                }),
                _ => None,
            })
            .collect();
        // The CRL number must never decrease. It is the count of revocations, which only grows. The
        // leading byte 1 keeps the DER integer positive and of a fixed width.
        let mut number = vec![1];
        number.extend_from_slice(&(revoked_certs.len() as u64).to_be_bytes());
        let crl = CertificateRevocationListParams {
            this_update: to_x509_time(now.checked_sub(CERTIFICATE_BACKDATE).unwrap_or(now)),
            next_update: to_x509_time(now + CRL_LIFETIME),
            crl_number: SerialNumber::from_slice(&number),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: KeyIdMethod::Sha256,
        }
        .signed_by(&self.issuer()?)
        .map_err(PkiError::crypto_error_mapper("signing the revocation list"))?;
        let path = self.dir.join(CRL_FILE);
        AtomicWrite::durable()
            .write(&path, crl_pem(crl.der()).as_bytes())
            .map_err(io_error_at_path(&path))?;
        Crl::parse_and_verify(crl.der(), &self.cert_der)
            .map_err(PkiError::crypto_error_mapper("reading back the list"))
    }

    /// Lists every certificate and invitation in the ledger, with its current state.
    ///
    /// # Errors
    ///
    /// Fails if the ledger and the CRL cannot be read or reconciled.
    pub fn inventory(&self) -> Result<CaInventory, PkiError> {
        let ledger = self.open_reconciled_ledger()?;
        let now = unix_now();
        let mut listing = CaInventory::default();
        for entry in &ledger.entries {
            match entry {
                CaLedgerEntry::Issued { identity, serial, not_after, .. } => {
                    listing.certificates.push(IssuedCertInfo {
                        identity: identity.clone(),
                        serial: serial.clone(),
                        not_after: UNIX_EPOCH + Duration::from_secs(*not_after),
                        is_revoked: ledger.is_revoked(serial),
                    });
                }
                CaLedgerEntry::Invited { identity, hash, expires, .. } => {
                    let state = if ledger.is_invitation_used(hash) {
                        InvitationState::Used
                    } else if now >= *expires {
                        InvitationState::Expired
                    } else {
                        InvitationState::Open
                    };
                    let expires = UNIX_EPOCH + Duration::from_secs(*expires);
                    listing.invitations.push(InvitationInfo {
                        identity: identity.clone(),
                        expires_at: expires,
                        state,
                    });
                }
                CaLedgerEntry::Used { .. } | CaLedgerEntry::Revoked { .. } => {}
            }
        }
        Ok(listing)
    }
}

/// Marks the open invitations of a member as used, if they were made before the Unix time `before`.
/// Returns their number.
fn cancel_open_invitations(
    ledger: &mut CaLedger,
    name: &crate::Name,
    before: u64,
) -> Result<usize, PkiError> {
    let now = unix_now();
    let open = ledger.entries.iter().filter_map(|entry| match entry {
        CaLedgerEntry::Invited { identity, at, hash, expires, .. }
            if identity.name == *name && *at < before && now < *expires =>
        {
            (!ledger.is_invitation_used(hash)).then(|| CaLedgerEntry::Used {
                at: now,
                hash: hash.clone(),
                redemption: None,
            })
        }
        _ => None,
    });
    let cancelled: Vec<CaLedgerEntry> = open.collect();
    if !cancelled.is_empty() {
        ledger.append(&cancelled)?;
    }
    Ok(cancelled.len())
}

/// An invalid CRL can be treated as absent, because it is rebuilt from the ledger.
fn ignore_invalid_crl(crl: Result<Option<Crl>, PkiError>) -> Result<Option<Crl>, PkiError> {
    match crl {
        Err(PkiError::InvalidFile { .. }) => Ok(None),
        crl => crl,
    }
}

const CA_NAME_PREFIX: &str = "Tierce CA of ";

fn ca_certificate_params(tenant: &Tenant) -> Result<CertificateParams, PkiError> {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = subject_with_common_name(&format!("{CA_NAME_PREFIX}{tenant}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(SerialNumber::from_slice(random_serial()?.as_bytes()));
    params.not_before = to_x509_time(now.checked_sub(CERTIFICATE_BACKDATE).unwrap_or(now));
    params.not_after = to_x509_time(now + CA_CERTIFICATE_LIFETIME);
    Ok(params)
}

fn member_certificate_params(
    identity: &Identity,
    serial: &Serial,
    not_before: SystemTime,
    not_after: SystemTime,
) -> Result<CertificateParams, PkiError> {
    let to_ia5_string = |to_ia5_string: String| {
        rcgen::string::Ia5String::try_from(to_ia5_string)
            .map_err(PkiError::crypto_error_mapper("writing a name"))
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = subject_with_common_name(&identity.to_string());
    params.subject_alt_names = vec![
        SanType::URI(to_ia5_string(identity.to_uri())?),
        SanType::DnsName(to_ia5_string(identity.tenant.to_sni())?),
    ];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    params.serial_number = Some(SerialNumber::from_slice(serial.as_bytes()));
    params.not_before = to_x509_time(not_before);
    params.not_after = to_x509_time(not_after);
    Ok(params)
}

fn subject_with_common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn parse_ca_tenant(der: &[u8]) -> Option<Tenant> {
    let (_, cert) = x509_parser::parse_x509_certificate(der).ok()?;
    let name = cert.subject().iter_common_name().next()?.as_str().ok()?;
    Tenant::new(name.strip_prefix(CA_NAME_PREFIX)?).ok()
}

fn certificate_matches_key(der: &[u8], key: &KeyPair) -> bool {
    x509_parser::parse_x509_certificate(der)
        .is_ok_and(|(_, cert)| cert.public_key().raw == key.subject_public_key_info())
}

/// Returns 16 random bytes, with the first in 0x40..=0x7f, so that the DER integer encoding neither
/// strips nor adds a leading byte.
fn random_serial() -> Result<Serial, PkiError> {
    let mut bytes = [0u8; 16];
    rand::fill(&mut bytes).map_err(PkiError::crypto_error_mapper("generating a serial number"))?;
    bytes[0] = bytes[0] & 0x3f | 0x40;
    Serial::from_bytes(&bytes).ok_or(PkiError::Crypto {
        operation: "generating a serial number",
        reason: "invalid length".into(),
    })
}

fn sha256_hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&sha256(bytes))
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}

fn unix_now() -> u64 {
    unix_seconds(SystemTime::now())
}

/// Truncates to whole seconds, the resolution of X.509.
fn to_x509_time(time: SystemTime) -> OffsetDateTime {
    let seconds = i64::try_from(unix_seconds(time)).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
