//! How an authority revokes certificates, and keeps its revocation list.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams, SerialNumber};
use tierce_sys::fs::AtomicWrite;

use super::crl::{crl_pem, name_revocation_serial};
use super::ledger::{CaLedger, CaLedgerEntry};
use super::x509::{to_x509_time, unix_now, unix_seconds};
use super::{CRL_FILE, Ca, Crl, PkiError, Serial, store_crl_if_newer};
use crate::error::io_error_at_path;
use crate::identity::Name;
use crate::limits::{CERTIFICATE_BACKDATE, MAX_CRL_ENTRIES, MAX_REVOKED_SERIALS_PER_MEMBER};

/// Sets the CRL's `nextUpdate`. Members do not enforce that field, so it is far in the future.
const CRL_LIFETIME: Duration = Duration::from_hours(3_650 * 24);

#[derive(Debug, Clone)]
pub enum RevocationTarget {
    Serial(Serial),
    /// All certificates and open invitations of this member.
    Member(Name),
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
        let revocations = match target {
            RevocationTarget::Member(name) => {
                revocation_entries(&ledger, name, ledger.serials_of(name))
            }
            RevocationTarget::Serial(serial) => {
                let is_valid = ledger.has_issued(serial) && !ledger.is_revoked(serial);
                let entry = CaLedgerEntry::Revoked { at: now, serial: serial.clone() };
                Vec::from_iter(is_valid.then_some(entry))
            }
        };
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
        name: &Name,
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
        let revocations = revocation_entries(&ledger, name, serials);
        if revocations.is_empty() {
            return Ok(());
        }
        ledger.append(&revocations)?;
        self.write_crl(&ledger).map(drop)
    }

    /// Revokes all certificates issued to these members so far, in one CRL. This includes
    /// certificates that the ledger lacks because it was restored from a backup.
    ///
    /// # Errors
    ///
    /// Fails if the ledger or the CRL cannot be updated.
    pub fn revoke_members_by_name(&self, members: &[Name]) -> Result<(), PkiError> {
        let (at, mut ledger) = (unix_now(), self.open_reconciled_ledger()?);
        for name in members {
            cancel_open_invitations(&mut ledger, name, u64::MAX)?;
            let mut serials = ledger.serials_of(name);
            serials.extend(name_revocation_serial(name, at));
            ledger.append(&revocation_entries(&ledger, name, serials))?;
        }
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

    pub(super) fn open_reconciled_ledger(&self) -> Result<CaLedger, PkiError> {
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
        let due: BTreeSet<Serial> =
            published_revocations(&ledger).map(|(_, serial)| serial.clone()).collect();
        if ca_crl.as_ref().map_or(due.is_empty(), |crl| crl.revoked_serials == due) {
            return Ok((ledger, ca_crl));
        }
        let crl = self.write_crl(&ledger)?;
        Ok((ledger, Some(crl)))
    }

    fn write_crl(&self, ledger: &CaLedger) -> Result<Crl, PkiError> {
        let now = SystemTime::now();
        let revoked_certs: Vec<RevokedCertParams> = published_revocations(ledger)
            .map(|(at, serial)| RevokedCertParams {
                serial_number: SerialNumber::from_slice(serial.as_bytes()),
                revocation_time: to_x509_time(UNIX_EPOCH + Duration::from_secs(at)),
                reason_code: None,
                invalidity_date: None,
            })
            .collect();
        // The CRL number must never decrease. It is the count of revocations, which only grows. The
        // leading byte 1 keeps the DER integer positive and of a fixed width.
        let mut number = vec![1];
        number.extend_from_slice(&(ledger.revoked_serials().len() as u64).to_be_bytes());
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
}

/// The entries that revoke `serials` of one member, which are ordered from oldest to newest. If
/// there are too many, one entry for the name stands in for the oldest.
fn revocation_entries(ledger: &CaLedger, name: &Name, serials: Vec<Serial>) -> Vec<CaLedgerEntry> {
    let (at, mut revoked) = (unix_now(), ledger.revoked_serials());
    let mut serials: Vec<Serial> =
        serials.into_iter().rev().filter(|serial| revoked.insert(serial.clone())).collect();
    if serials.len() > MAX_REVOKED_SERIALS_PER_MEMBER {
        serials.truncate(MAX_REVOKED_SERIALS_PER_MEMBER);
        serials.extend(name_revocation_serial(name, at));
    }
    serials.into_iter().map(|serial| CaLedgerEntry::Revoked { at, serial }).collect()
}

/// The newest revocations, with their Unix times. Older ones are safe to drop: their keys have
/// left the key list, and their certificates have expired or are retired.
fn published_revocations(ledger: &CaLedger) -> impl Iterator<Item = (u64, &Serial)> {
    let revocations = ledger.entries.iter().rev().filter_map(|entry| match entry {
        CaLedgerEntry::Revoked { at, serial } => Some((*at, serial)),
        _ => None,
    });
    revocations.take(MAX_CRL_ENTRIES)
}

/// Marks the open invitations of a member as used, if they were made before the Unix time `before`.
/// Returns their number.
fn cancel_open_invitations(
    ledger: &mut CaLedger,
    name: &Name,
    before: u64,
) -> Result<usize, PkiError> {
    ledger.cancel_invitations(|identity, _, at| identity.name == *name && at < before)
}

/// An invalid CRL can be treated as absent, because it is rebuilt from the ledger.
fn ignore_invalid_crl(crl: Result<Option<Crl>, PkiError>) -> Result<Option<Crl>, PkiError> {
    match crl {
        Err(PkiError::InvalidFile { .. }) => Ok(None),
        crl => crl,
    }
}
