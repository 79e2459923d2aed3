//! Joining and renewing, from the member's side. No daemon is needed:
//! a socket is made for the call.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use tierce_remedy::{Diagnose, Diagnosis, remedy};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::setup::Invitation;
use super::{JOIN_ALPN, JoinRefusal, JoinRequest, JoinResponse, JoinString, check_addresses};
use crate::error::{LinkError, Refusal};
use crate::exchange::{AskError, exchange};
use crate::identity::Tenant;
use crate::limits::{JOIN_TIMEOUT, MAX_JOIN_MESSAGE_BYTES, TenantQuota};
use crate::pki::{CERT_FILE, CertInfo, Fingerprint, MemberDir, PkiError, write_member};
use crate::tls::{self, TenantTls, Trust};

/// Addresses that one name may stand for here.
const MAX_RESOLVED: usize = 4;

/// Why a join or a renewal failed. The member's folder is as it was.
#[derive(Debug, Error)]
#[error("{}", self.diagnose())]
pub enum JoinError {
    /// The folder has a certificate already.
    Occupied(PathBuf),
    /// Nobody answered.
    Unreachable {
        /// Each address and what happened there.
        tried: String,
    },
    /// Whoever answered does not belong to the authority that the string pins.
    WrongCa {
        /// Where.
        address: String,
    },
    /// The other side refused the connection.
    Link {
        /// Where.
        address: String,
        /// Why.
        refusal: Refusal,
    },
    /// The authority said no.
    Refused(JoinRefusal),
    /// The answer makes no sense.
    Answer {
        /// Where.
        address: String,
        /// What does not fit.
        what: &'static str,
    },
    /// The addresses cannot be used.
    Addresses(Diagnosis),
    /// A file or a certificate.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// TLS or the socket.
    #[error(transparent)]
    Local(#[from] LinkError),
}

impl Diagnose for JoinError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Occupied(path) => {
                Diagnosis::new(format!("{} holds a member's certificate already", path.display()))
                    .effect("it was not touched")
                    .remedy(remedy!("renew it, or choose another folder"))
            }
            Self::Unreachable { tried } => {
                Diagnosis::unchanged(format!("no address answered ({tried})")).remedy(remedy!(
                    "check that a member that serves joins is running and that UDP passes, then \
                     try again: the string is still good"
                ))
            }
            Self::WrongCa { address } => Diagnosis::new(format!(
                "{address} showed a certificate that the tenant's authority did not sign"
            ))
            .effect("the secret was not sent")
            .remedy(remedy!("check the address, or ask for a new join string")),
            Self::Link { address, refusal } => {
                Diagnosis::new(format!("{address} refused: {}", refusal.as_str()))
                    .remedy(refusal.hint())
            }
            Self::Refused(refusal) => refusal.diagnose(),
            Self::Answer { address, what } => {
                Diagnosis::unchanged(format!("{address} gave an answer that does not fit: {what}"))
                    .remedy(remedy!("check the versions on both sides"))
            }
            Self::Addresses(reason) => {
                reason.clone().context("addresses refused").effect("nothing was tried")
            }
            Self::Pki(error) => error.diagnose(),
            Self::Local(error) => error.diagnose(),
        }
    }
}

/// Joins a tenant: makes a key, redeems the string, writes the member's folder.
pub async fn join(invitation: &JoinString, dir: &Path) -> Result<CertInfo, JoinError> {
    if dir.join(CERT_FILE).exists() {
        return Err(JoinError::Occupied(dir.into()));
    }
    let tenant = &invitation.identity.tenant;
    let (key, csr) = new_key()?;
    let request = JoinRequest::Join {
        identity: invitation.identity.clone(),
        secret: invitation.secret.clone(),
        csr,
    };
    let trust = || Trust::Pinned { tenant: tenant.clone(), ca: invitation.ca };
    let (response, address) =
        ask_any(&invitation.addresses, tenant, &trust, None, &request).await?;
    let grant = Grant::read(response, &address)?;
    if Fingerprint::of(&grant.ca) != invitation.ca {
        return Err(JoinError::Answer { address, what: "it names another authority" });
    }
    if grant.info.identity != invitation.identity {
        return Err(JoinError::Answer { address, what: "the certificate is somebody else's" });
    }
    grant.store(dir, &key, &address)
}

/// Fetches and decrypts the set-up of an invitation. This uses the invitation up.
pub async fn fetch_setup(invitation: &Invitation) -> Result<Vec<u8>, JoinError> {
    let JoinString { identity, addresses, ca, .. } = &invitation.0;
    let trust = || Trust::Pinned { tenant: identity.tenant.clone(), ca: *ca };
    let request = JoinRequest::Setup(invitation.id());
    match ask_any(addresses, &identity.tenant, &trust, None, &request).await {
        Ok((JoinResponse::Setup(sealed), address)) => {
            let what = "the inviter did not make this set-up";
            invitation.open(sealed).ok_or(JoinError::Answer { address, what })
        }
        Ok((JoinResponse::Refused(refusal), _)) => Err(JoinError::Refused(refusal)),
        Ok((_, address)) => Err(JoinError::Answer { address, what: "it is no set-up" }),
        Err(e) => Err(e),
    }
}

/// Renews a member's certificate with a new key, in place. A running daemon takes it up with
/// `Link::reload_tenant`.
pub async fn renew(dir: &Path, addresses: &[String]) -> Result<CertInfo, JoinError> {
    let tls = Arc::new(TenantTls::load(dir, TenantQuota::default())?);
    let (key, csr) = new_key()?;
    let (response, address) = ask_as_member(&tls, addresses, &JoinRequest::Renew { csr }).await?;
    let grant = Grant::read(response, &address)?;
    let member = MemberDir::load(dir)?;
    if grant.ca != *member.ca {
        return Err(JoinError::Answer { address, what: "it names another authority" });
    }
    if grant.info.identity != member.info.identity {
        return Err(JoinError::Answer { address, what: "the certificate is somebody else's" });
    }
    grant.store(dir, &key, &address)
}

/// Fetches the revocation list; gives whether a newer one was written.
pub async fn fetch_crl(dir: &Path, addresses: &[String]) -> Result<bool, JoinError> {
    let tls = Arc::new(TenantTls::load(dir, TenantQuota::default())?);
    let answer = match ask_as_member(&tls, addresses, &JoinRequest::Crl).await {
        // The list revokes this member, which must still be able to learn that.
        Err(JoinError::Link { refusal: Refusal::Revoked, .. }) => {
            let trust = || Trust::Tenant { tls: tls.clone(), peer: None };
            ask_any(addresses, &tls.info.identity.tenant, &trust, None, &JoinRequest::Crl).await
        }
        answer => answer,
    };
    let (response, address) = answer?;
    match response {
        JoinResponse::Crl(der) => {
            Ok(crate::pki::take_up_crl(dir, &MemberDir::load(dir)?.ca, der.as_deref())?)
        }
        JoinResponse::Refused(refusal) => Err(JoinError::Refused(refusal)),
        JoinResponse::Granted { .. } | JoinResponse::Setup(_) => {
            Err(JoinError::Answer { address, what: "it is no revocation list" })
        }
    }
}

/// A new key that waits for its certificate from another authority.
#[derive(Debug)]
pub struct PendingKey {
    key: KeyPair,
    /// The signing request, DER.
    pub csr: Vec<u8>,
}

impl PendingKey {
    /// Makes the key and its signing request.
    pub fn new() -> Result<Self, PkiError> {
        new_key().map(|(key, csr)| Self { key, csr })
    }

    /// Replaces authority, certificate and key in a member's folder. The name must stay the same.
    pub(crate) fn install(self, dir: &Path, ca: Vec<u8>, cert: Vec<u8>) -> Result<(), JoinError> {
        let address = "the new authority".to_owned();
        let grant = Grant::read(JoinResponse::Granted { cert, ca, crl: None }, &address)?;
        if grant.info.identity != MemberDir::load(dir)?.info.identity {
            return Err(JoinError::Answer { address, what: "the certificate is somebody else's" });
        }
        grant.store(dir, &self.key, &address).map(drop)
    }
}

// --- what was granted -----------------------------------------------------------------------

struct Grant {
    cert: Vec<u8>,
    ca: Vec<u8>,
    crl: Option<Vec<u8>>,
    info: CertInfo,
}

impl Grant {
    fn read(response: JoinResponse, address: &str) -> Result<Self, JoinError> {
        let bad = |what| JoinError::Answer { address: address.to_owned(), what };
        let (cert, ca, crl) = match response {
            JoinResponse::Granted { cert, ca, crl } => (cert, ca, crl),
            JoinResponse::Refused(refusal) => return Err(JoinError::Refused(refusal)),
            JoinResponse::Crl(_) | JoinResponse::Setup(_) => {
                return Err(bad("it is no certificate"));
            }
        };
        let info = CertInfo::from_der(&cert).ok_or_else(|| bad("not a member's certificate"))?;
        let signed = x509_parser::parse_x509_certificate(&ca).is_ok_and(|(_, ca)| {
            x509_parser::parse_x509_certificate(&cert)
                .is_ok_and(|(_, cert)| cert.verify_signature(Some(ca.public_key())).is_ok())
        });
        if !signed {
            return Err(bad("the authority did not sign the certificate"));
        }
        Ok(Self { cert, ca, crl, info })
    }

    fn store(self, dir: &Path, key: &KeyPair, address: &str) -> Result<CertInfo, JoinError> {
        let key_pem = key.serialize_pem();
        if !fits(&self.cert, &key_pem) {
            let address = address.to_owned();
            return Err(JoinError::Answer { address, what: "the certificate has another key" });
        }
        let cert_pem = crate::pki::certificate_pem(&self.cert);
        write_member(dir, &self.ca, &cert_pem, &key_pem, self.crl.as_deref())?;
        Ok(self.info)
    }
}

fn fits(cert: &[u8], key_pem: &str) -> bool {
    PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .ok()
        .and_then(|der| crate::crypto::provider().key_provider.load_private_key(der).ok())
        .map(|key| CertifiedKey::new(vec![CertificateDer::from(cert.to_vec())], key))
        .is_some_and(|pair| pair.keys_match().is_ok())
}

fn new_key() -> Result<(KeyPair, Vec<u8>), PkiError> {
    let key = KeyPair::generate().map_err(PkiError::crypto("making a key"))?;
    let csr = CertificateParams::default()
        .serialize_request(&key)
        .map_err(PkiError::crypto("making a signing request"))?;
    Ok((key, csr.der().to_vec()))
}

// --- asking ---------------------------------------------------------------------------------

async fn ask_as_member(
    tls: &Arc<TenantTls>,
    addresses: &[String],
    request: &JoinRequest,
) -> Result<(JoinResponse, String), JoinError> {
    let trust = || Trust::Tenant { tls: tls.clone(), peer: None };
    ask_any(addresses, &tls.info.identity.tenant, &trust, Some(tls), request).await
}

/// Tries the addresses in turn until one answers. Any answer is final: a secret that one address
/// refused is not offered to the next.
async fn ask_any(
    addresses: &[String],
    tenant: &Tenant,
    trust: &(dyn Fn() -> Trust + Sync),
    show: Option<&Arc<TenantTls>>,
    request: &JoinRequest,
) -> Result<(JoinResponse, String), JoinError> {
    check_addresses(addresses).map_err(|e| JoinError::Addresses(e.diagnose()))?;
    let bytes =
        request.encode().ok_or_else(|| LinkError::Tls("a request cannot be encoded".into()))?;
    let mut refused = None;
    let mut tried = Vec::new();
    for address in addresses {
        let targets: Vec<SocketAddr> = match timeout(JOIN_TIMEOUT, lookup_host(address)).await {
            Ok(Ok(found)) => found.take(MAX_RESOLVED).collect(),
            Ok(Err(e)) => {
                tried.push(format!("{address}: {e}"));
                continue;
            }
            Err(_) => {
                tried.push(format!("{address}: its name was not resolved in time"));
                continue;
            }
        };
        for target in targets {
            let (config, verdict) =
                tls::client_config(trust(), show.map(AsRef::as_ref), vec![JOIN_ALPN.to_vec()])?;
            let result = timeout(JOIN_TIMEOUT, send_with_retry(target, tenant, config, &bytes));
            let failure = match result.await.map(|answer| answer.map(|b| JoinResponse::decode(&b)))
            {
                Ok(Ok(Some(response))) => return Ok((response, address.clone())),
                Ok(Ok(None)) => AskError::Answer("it cannot be read"),
                Ok(Err(failure)) => failure,
                Err(_) => AskError::Unreachable("no answer in time".into()),
            };
            let address = address.clone();
            match (verdict.get(), failure) {
                (Some(Refusal::WrongCa), _) => refused = Some(JoinError::WrongCa { address }),
                (Some(refusal), _) | (None, AskError::Refused(refusal)) => {
                    refused = Some(JoinError::Link { address, refusal });
                }
                (None, AskError::Answer(what)) => {
                    return Err(JoinError::Answer { address, what });
                }
                (None, AskError::Unreachable(why)) => tried.push(format!("{address}: {why}")),
            }
        }
    }
    Err(refused.unwrap_or(JoinError::Unreachable { tried: tried.join("; ") }))
}

/// Sends the request a second time if its connection dies. A node's agent replaces its listener
/// when it begins to act for the site, which often happens just as the other machines join.
async fn send_with_retry(
    target: SocketAddr,
    tenant: &Tenant,
    config: rustls::ClientConfig,
    request: &[u8],
) -> Result<Vec<u8>, AskError> {
    let send = || {
        let request = || request.to_vec();
        exchange(target, tenant, config.clone(), JOIN_TIMEOUT, request, MAX_JOIN_MESSAGE_BYTES)
    };
    match send().await {
        Err(AskError::Unreachable(_) | AskError::Refused(Refusal::Shutdown)) => send().await,
        result => result,
    }
}
