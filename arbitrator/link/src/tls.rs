//! TLS 1.3 for many tenants on one socket: which certificate each client is shown, and which
//! certificates are trusted.
//!
//! This file keeps a member of tenant A from speaking as a member of tenant B on a shared
//! arbitrator. There are three checks, and each alone catches an honest mistake:
//! - the server's certificate is chosen by the tenant in the server name, and by nothing else;
//! - a client's certificate is checked against the authority of the tenant that *it* names;
//! - after the handshake (`link::accept`) the two tenants must be the same.
//!
//! There is no resumption and no 0-RTT. A resumed session would skip the check of certificates, and
//! with it expiry, revocation and the third check.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, RwLock};

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{
    ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error as TlsError, RootCertStore,
    SignatureScheme,
};

use crate::alpn::{JOIN_ALPN, LEASE_ALPN, RELAY_ALPN, REPORT_ALPN, REVOKED_ALPN, VERDICT_ALPN};
use crate::budget::Budget;
use crate::crypto::provider;
use crate::error::{LinkError, Refusal};
use crate::identity::{Identity, Tenant};
use crate::limits::TenantQuota;
use crate::pki::{CertInfo, Crl, Fingerprint, MemberDir, PkiError, identity_of};
use crate::sync::{lock, read, write};

// --- one tenant -----------------------------------------------------------------------------

/// What one tenant's handshakes need, made anew whenever its folder is read.
#[derive(Debug)]
pub(crate) struct TenantTls {
    pub(crate) info: CertInfo,
    pub(crate) dir: PathBuf,
    pub(crate) quota: TenantQuota,
    /// Kept across reloads.
    pub(crate) budget: Arc<Budget>,
    member_key: Arc<CertifiedKey>,
    /// With the authority's certificate behind ours: a joiner knows only its fingerprint.
    join_key: Arc<CertifiedKey>,
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
    pub(crate) ca: CertificateDer<'static>,
    pub(crate) crl: Option<Crl>,
}

impl TenantTls {
    pub(crate) fn load(dir: &Path, quota: TenantQuota) -> Result<Self, PkiError> {
        Self::load_with(dir, quota, Arc::new(Budget::new(&quota)))
    }

    /// The same tenant as its folder has it now.
    pub(crate) fn reload(&self) -> Result<Self, PkiError> {
        Self::load_with(&self.dir, self.quota, self.budget.clone())
    }

    fn load_with(dir: &Path, quota: TenantQuota, budget: Arc<Budget>) -> Result<Self, PkiError> {
        let member = MemberDir::load(dir)?;
        let damaged = |what: &'static str| PkiError::Damaged {
            path: dir.join(crate::pki::CA_FILE),
            what: what.into(),
        };
        let mut roots = RootCertStore::empty();
        roots.add(member.ca.clone()).map_err(|_| damaged("not an authority's certificate"))?;
        let roots = Arc::new(roots);
        let crls: Vec<_> = member.crl.iter().map(|crl| crl.der.clone()).collect();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .with_crls(crls.clone())
            .only_check_end_entity_revocation()
            .build()
            .map_err(|_| damaged("unusable for checking clients"))?;
        let servers = WebPkiServerVerifier::builder_with_provider(roots, provider())
            .with_crls(crls)
            .only_check_end_entity_revocation()
            .build()
            .map_err(|_| damaged("unusable for checking servers"))?;
        let mut chain = member.key.cert.clone();
        chain.push(member.ca.clone());
        let join_key = Arc::new(CertifiedKey::new(chain, member.key.key.clone()));
        Ok(Self {
            info: member.info,
            dir: dir.into(),
            quota,
            budget,
            member_key: member.key,
            join_key,
            clients,
            servers,
            ca: member.ca,
            crl: member.crl,
        })
    }

    pub(crate) fn revokes(&self, info: &CertInfo) -> bool {
        self.crl.as_ref().is_some_and(|crl| crl.revokes(info))
    }

    /// Refuses what `webpki` lets pass: a certificate that is revoked by its member's name.
    fn check_not_retired(&self, der: &[u8]) -> Result<(), TlsError> {
        let retired =
            self.crl.is_some() && CertInfo::from_der(der).is_some_and(|c| self.revokes(&c));
        if retired { Err(CertificateError::Revoked.into()) } else { Ok(()) }
    }
}

/// The tenants of a socket. Handshakes read it; adding and reloading write it.
#[derive(Debug, Default)]
pub(crate) struct TenantTable {
    tenants: RwLock<HashMap<Tenant, Arc<TenantTls>>>,
}

impl TenantTable {
    pub(crate) fn get(&self, tenant: &Tenant) -> Option<Arc<TenantTls>> {
        read(&self.tenants).get(tenant).cloned()
    }

    pub(crate) fn insert(&self, tls: Arc<TenantTls>) {
        write(&self.tenants).insert(tls.info.identity.tenant.clone(), tls);
    }

    pub(crate) fn remove(&self, tenant: &Tenant) -> Option<Arc<TenantTls>> {
        write(&self.tenants).remove(tenant)
    }

    pub(crate) fn all(&self) -> Vec<Arc<TenantTls>> {
        read(&self.tenants).values().cloned().collect()
    }
}

// --- server side ----------------------------------------------------------------------------

/// The TLS side of accepting, for all tenants.
pub(crate) fn server_config(
    table: &Arc<TenantTable>,
    alpns: &[Vec<u8>],
) -> Result<rustls::ServerConfig, LinkError> {
    let verifier = TenantClients { table: table.clone() };
    let mut config = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| LinkError::Tls(e.to_string()))?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(BySni { table: table.clone() }));
    config.alpn_protocols = alpns
        .iter()
        .cloned()
        .chain([JOIN_ALPN, REVOKED_ALPN].map(Vec::from))
        .chain([VERDICT_ALPN, REPORT_ALPN, LEASE_ALPN, RELAY_ALPN].map(Vec::from))
        .collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.max_early_data_size = 0;
    Ok(config)
}

#[derive(Debug)]
struct BySni {
    table: Arc<TenantTable>,
}

impl ResolvesServerCert for BySni {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let tls = self.table.get(&Tenant::from_sni(hello.server_name()?)?)?;
        let joins = hello
            .alpn()
            .is_some_and(|mut offered| offered.any(|p| p == JOIN_ALPN || p == REVOKED_ALPN));
        Some(if joins { tls.join_key.clone() } else { tls.member_key.clone() })
    }
}

#[derive(Debug)]
struct TenantClients {
    table: Arc<TenantTable>,
}

impl ClientCertVerifier for TenantClients {
    /// A joining member has no certificate yet; member protocols demand one after the handshake.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Empty: the list of authorities would tell a stranger who is here.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, TlsError> {
        let identity = identity_of(end_entity).ok_or(CertificateError::BadEncoding)?;
        let tls = self.table.get(&identity.tenant).ok_or(CertificateError::UnknownIssuer)?;
        let verified =
            tls.clients.verify_client_cert(end_entity, &[], now).map_err(other_authority)?;
        tls.check_not_retired(end_entity)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// All authorities of a tenant have the same name, so a certificate from another of them looks like
/// a bad signature. This reports the real cause to both sides.
fn other_authority(error: TlsError) -> TlsError {
    match error {
        TlsError::InvalidCertificate(CertificateError::BadSignature) => {
            CertificateError::UnknownIssuer.into()
        }
        other => other,
    }
}

fn no_tls12() -> TlsError {
    TlsError::General("TLS 1.2 is not spoken here".into())
}

fn verify_signature(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, TlsError> {
    verify_tls13_signature(message, cert, dss, &provider().signature_verification_algorithms)
}

// --- client side ----------------------------------------------------------------------------

/// Why our own check of the server failed. The dialler needs this, because quinn's error has only
/// an alert number.
#[derive(Debug, Clone, Default)]
pub(crate) struct Verdict(Arc<Mutex<Option<Refusal>>>);

impl Verdict {
    pub(crate) fn get(&self) -> Option<Refusal> {
        *lock(&self.0)
    }

    fn note(&self, error: TlsError) -> TlsError {
        let refusal = match &error {
            TlsError::InvalidCertificate(e) => match e {
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Refusal::Expired,
                CertificateError::Revoked => Refusal::Revoked,
                CertificateError::NotValidForName
                | CertificateError::NotValidForNameContext { .. } => Refusal::NameMismatch,
                CertificateError::UnknownIssuer => Refusal::WrongCa,
                _ => Refusal::BadCertificate,
            },
            _ => Refusal::BadCertificate,
        };
        *lock(&self.0) = Some(refusal);
        error
    }
}

/// How the server's chain is checked.
#[derive(Debug)]
pub(crate) enum Trust {
    /// By the tenant's authority; and if a peer is named, it must be that one.
    Tenant { tls: Arc<TenantTls>, peer: Option<Identity> },
    /// By an authority of which only the fingerprint is known: it must be in the chain.
    Pinned { tenant: Tenant, ca: Fingerprint },
}

/// The TLS side of dialling.
pub(crate) fn client_config(
    trust: Trust,
    show: Option<&TenantTls>,
    alpns: Vec<Vec<u8>>,
) -> Result<(rustls::ClientConfig, Verdict), LinkError> {
    let verdict = Verdict::default();
    let verifier = PeerCheck { trust, verdict: verdict.clone() };
    let builder = rustls::ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|e| LinkError::Tls(e.to_string()))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match show {
        Some(tls) => builder.with_client_cert_resolver(Arc::new(Show(tls.member_key.clone()))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpns;
    config.resumption = rustls::client::Resumption::disabled();
    config.enable_early_data = false;
    Ok((config, verdict))
}

#[derive(Debug)]
struct Show(Arc<CertifiedKey>);

impl rustls::client::ResolvesClientCert for Show {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[derive(Debug)]
struct PeerCheck {
    trust: Trust,
    verdict: Verdict,
}

impl PeerCheck {
    fn check(
        &self,
        end_entity: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), TlsError> {
        let (tenant, peer) = match &self.trust {
            Trust::Tenant { tls, peer } => {
                tls.servers.verify_server_cert(end_entity, &[], server_name, &[], now)?;
                tls.check_not_retired(end_entity)?;
                (&tls.info.identity.tenant, peer.as_ref())
            }
            Trust::Pinned { tenant, ca } => {
                pinned(*ca, chain)?.verify_server_cert(end_entity, &[], server_name, &[], now)?;
                (tenant, None)
            }
        };
        let shown = identity_of(end_entity).ok_or(CertificateError::BadEncoding)?;
        if shown.tenant != *tenant || peer.is_some_and(|expected| *expected != shown) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(())
    }
}

/// A verifier that trusts the one certificate of the chain that has the fingerprint.
fn pinned(
    ca: Fingerprint,
    chain: &[CertificateDer<'_>],
) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    let found = chain.iter().find(|der| Fingerprint::of(der) == ca);
    let root = found.ok_or(CertificateError::UnknownIssuer)?.clone().into_owned();
    let mut roots = RootCertStore::empty();
    roots.add(root)?;
    WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider())
        .build()
        .map_err(|e| TlsError::General(e.to_string()))
}

impl ServerCertVerifier for PeerCheck {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, TlsError> {
        self.check(end_entity, intermediates, server_name, now)
            .map(|()| ServerCertVerified::assertion())
            .map_err(|e| self.verdict.note(other_authority(e)))
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, TlsError> {
        verify_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
