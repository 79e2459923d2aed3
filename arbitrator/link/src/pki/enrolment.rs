//! How an authority certifies a new key: for an invitation, or in place of a machine's old key.

use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::rand;
use rcgen::CertificateSigningRequestParams;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use tierce_remedy::Diagnose;

use super::crl::certificate_pem;
use super::invitation::{
    JoinRefusal, JoinString, Secret, SecretProof, SecretVerifier, validate_addresses,
};
use super::ledger::{CaLedger, CaLedgerEntry, Redemption};
use super::x509::{Subject, random_serial, sha256_hex, unix_now};
use super::{Ca, CertInfo, KeyList, KeyStanding, PkiError};
use crate::identity::{Identity, Name, Role};
use crate::limits::{MAX_ADDRESS_BYTES, MAX_RECORDS_PER_MEMBER_AND_DAY};

/// The result of a signing request. The private key stays with the member.
#[derive(Debug, Clone)]
pub struct CertificateGrant {
    pub cert_der: Vec<u8>,
    pub ca_cert_der: Vec<u8>,
    /// `None` if nothing was ever revoked.
    pub crl_der: Option<Vec<u8>>,
    pub key_list: Option<KeyList>,
    /// Set in the response to an invitation.
    pub proof: Option<SecretProof>,
}

impl Ca {
    /// Voids the member's earlier invitation. The returned join string holds the only copy of the
    /// secret; the ledger stores its hash.
    ///
    /// # Errors
    ///
    /// Fails if the addresses are invalid, a member with the other role has this name, or the
    /// secret cannot be generated or recorded.
    pub fn invite(
        &self,
        role: Role,
        name: &Name,
        addresses: &[String],
        ttl: Duration,
    ) -> Result<JoinString, PkiError> {
        self.invite_machine(role, name, None, addresses, ttl)
    }

    /// Like [`Self::invite`]. With `node`, the certificate is for that node of the site.
    ///
    /// # Errors
    ///
    /// Fails like `invite`.
    pub fn invite_machine(
        &self,
        role: Role,
        name: &Name,
        node: Option<&str>,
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
        let mut secret = Secret([0; 32]);
        rand::fill(&mut secret.0).map_err(PkiError::crypto_error_mapper("generating a secret"))?;
        let expires = now.saturating_add(ttl.as_secs());
        ledger.cancel_invitations(|invited, machine, _| (invited, machine) == (&identity, node))?;
        ledger.append(&[CaLedgerEntry::Invited {
            at: now,
            identity: identity.clone(),
            node: node.map(str::to_owned),
            lineage: self.new_lineage(&ledger),
            hash: secret.verifier().0,
            expires,
            addresses: addresses.to_vec(),
        }])?;
        Ok(JoinString {
            identity,
            addresses: addresses.to_vec(),
            ca_fingerprint: self.fingerprint(),
            secret,
            expires_at: UNIX_EPOCH + Duration::from_secs(expires),
        })
    }

    /// Issues a certificate for the key in `csr`. An invitation yields one certificate. The same
    /// request gets it again until the invitation expires, because a response can get lost.
    ///
    /// # Errors
    ///
    /// Refuses an unknown, used, void or expired secret, an identity other than the invited one,
    /// and a malformed CSR. Ledger and signing failures yield `Internal`.
    pub fn redeem_invitation(
        &self,
        proof: &SecretProof,
        claimed: &Identity,
        csr: &[u8],
    ) -> Result<CertificateGrant, JoinRefusal> {
        if claimed.tenant != self.tenant {
            return Err(JoinRefusal::WrongTenant);
        }
        let request = parse_csr(csr)?;
        let mut ledger = self.open_reconciled_ledger().map_err(log_as_internal_refusal)?;
        let (invited, verifier, expires) =
            find_invitation(&ledger, proof, csr).ok_or(JoinRefusal::UnknownSecret)?;
        let hash = verifier.0.clone();
        let (now, csr_hash) = (unix_now(), sha256_hex(csr));
        let redemption = ledger.find_redemption(&hash).filter(|first| first.csr_hash == csr_hash);
        if redemption.is_none() && ledger.is_invitation_used(&hash) {
            return Err(JoinRefusal::AlreadyUsed);
        }
        if now >= expires {
            return Err(JoinRefusal::Expired);
        }
        if invited.identity != *claimed {
            return Err(JoinRefusal::WrongName { invited: Box::new(invited.identity) });
        }
        let cert = if let Some(Redemption { cert_pem, .. }) = redemption {
            let cert = CertificateDer::from_pem_slice(cert_pem.as_bytes());
            cert.map_err(|_| JoinRefusal::Internal)?.to_vec()
        } else if KeyList::load(&self.dir)
            .is_some_and(|l| l.is_void(&claimed.name, invited.lineage))
        {
            return Err(JoinRefusal::Voided);
        } else {
            let cert = self.certify_request(&mut ledger, invited, &request)?;
            // A crash before this entry leaves the invitation open, but nobody has the certificate.
            let redemption = Some(Redemption { csr_hash, cert_pem: certificate_pem(&cert) });
            let used = CaLedgerEntry::Used { at: now, hash, redemption };
            ledger.append(&[used]).map_err(log_as_internal_refusal)?;
            cert
        };
        drop(ledger);
        let grant = self.bundle_with_ca_and_crl(cert)?;
        let proof = Some(verifier.prove_grant(&grant.cert_der, grant.key_list.as_ref()));
        Ok(CertificateGrant { proof, ..grant })
    }

    /// Lets the node with `client_cert` invite another node of its site.
    pub(crate) fn invite_node_for(
        &self,
        client_cert: &CertInfo,
        node: &str,
        addresses: &[String],
        ttl: Duration,
    ) -> Result<JoinString, JoinRefusal> {
        let Identity { role, name, .. } = &client_cert.identity;
        ensure_valid_node(client_cert, node)?;
        drop(self.authorize_request(client_cert)?);
        self.invite_machine(*role, name, Some(node), addresses, ttl)
            .map_err(log_as_internal_refusal)
    }

    /// Certifies a key that replaces the one in `client_cert`, which the TLS handshake must have
    /// verified. `node` gives a node that shared its site's key a key of its own.
    ///
    /// # Errors
    ///
    /// Refuses a revoked, retired or unlisted key, another tenant, a malformed CSR, and a machine
    /// that has used up its quota. Ledger and signing failures yield `Internal`.
    pub fn replace_key(
        &self,
        client_cert: &CertInfo,
        node: Option<&str>,
        csr: &[u8],
    ) -> Result<CertificateGrant, JoinRefusal> {
        let request = parse_csr(csr)?;
        node.map_or(Ok(()), |node| ensure_valid_node(client_cert, node))?;
        let mut ledger = self.authorize_request(client_cert)?;
        // Otherwise a thief could stay one key ahead of the machine that it has robbed.
        let is_unlisted = |list: KeyList| {
            !list.is_listed(client_cert)
                && list.certificates_of(&client_cert.identity.name).next().is_some()
        };
        if KeyList::load(&self.dir).is_some_and(is_unlisted) {
            return Err(JoinRefusal::NotListed);
        }
        let subject = self.successor_subject(&ledger, client_cert, node);
        if ledger.is_over_certificate_quota(&subject, unix_now()) {
            return Err(JoinRefusal::OverQuota);
        }
        let cert = self.certify_request(&mut ledger, subject, &request)?;
        drop(ledger);
        self.bundle_with_ca_and_crl(cert)
    }

    fn authorize_request(&self, client_cert: &CertInfo) -> Result<CaLedger, JoinRefusal> {
        let identity = &client_cert.identity;
        if identity.tenant != self.tenant {
            return Err(JoinRefusal::WrongTenant);
        }
        let ledger = self.open_reconciled_ledger().map_err(log_as_internal_refusal)?;
        let is_retired = KeyList::load(&self.dir).is_some_and(|list| {
            list.standing(client_cert) == KeyStanding::Retired
                || list.is_member_removed(&identity.name)
        });
        if is_retired || ledger.is_revoked(&client_cert.serial) {
            return Err(JoinRefusal::Revoked);
        }
        if ledger.count_recent_records(identity, unix_now()) >= MAX_RECORDS_PER_MEMBER_AND_DAY {
            return Err(JoinRefusal::OverQuota);
        }
        Ok(ledger)
    }

    fn certify_request(
        &self,
        ledger: &mut CaLedger,
        subject: Subject,
        request: &CertificateSigningRequestParams,
    ) -> Result<Vec<u8>, JoinRefusal> {
        let signed = random_serial()
            .and_then(|serial| self.sign_and_record(ledger, subject, serial, &request.public_key));
        signed.map(|certificate| certificate.der).map_err(log_as_internal_refusal)
    }

    fn bundle_with_ca_and_crl(&self, cert: Vec<u8>) -> Result<CertificateGrant, JoinRefusal> {
        let crl = self.current_crl().map_err(log_as_internal_refusal)?;
        Ok(CertificateGrant {
            cert_der: cert,
            ca_cert_der: self.cert_der.to_vec(),
            crl_der: crl,
            key_list: KeyList::load(&self.dir),
            proof: None,
        })
    }
}

/// Returns the invited machine, the invitation's verifier, and its expiry in Unix seconds.
fn find_invitation(
    ledger: &CaLedger,
    proof: &SecretProof,
    csr: &[u8],
) -> Option<(Subject, SecretVerifier, u64)> {
    ledger.entries.iter().find_map(|entry| {
        let CaLedgerEntry::Invited { identity, node, lineage, hash, expires, .. } = entry else {
            return None;
        };
        let verifier = SecretVerifier(hash.clone());
        let subject = Subject { identity: identity.clone(), node: node.clone(), lineage: *lineage };
        (verifier.prove_request(csr) == *proof).then_some((subject, verifier, *expires))
    })
}

fn ensure_valid_node(client_cert: &CertInfo, node: &str) -> Result<(), JoinRefusal> {
    // A node's name is a host name.
    let is_name = (1..=MAX_ADDRESS_BYTES).contains(&node.len()) && !node.contains(char::is_control);
    let is_valid = is_name && client_cert.identity.role == Role::Site;
    if is_valid { Ok(()) } else { Err(JoinRefusal::BadRequest) }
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
