//! A member's PKI directory: `ca.pem`, `cert.pem`, `key.pem`, `key-list` once the ledger has one,
//! and `crl.pem` if anything was revoked.
//!
//! The key and the certificate are two files, and no rename replaces two files at once. So a change
//! first writes both the new key *and* the old one into `key.pem`. It then writes the certificate,
//! and finally the new key alone. A reader uses whichever key in `key.pem` matches the certificate.
//! So the directory always holds a working pair, even after a power cut during a change.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tierce_sys::fs::AtomicWrite;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::crl::{certificate_pem, crl_pem};
use super::{
    CA_FILE, CERT_FILE, CRL_FILE, CertInfo, Certificate, Crl, KEY_FILE, KEY_LIST_FILE, KeyList,
    KeyStanding, PkiError,
};
use crate::crypto::crypto_provider;
use crate::error::io_error_at_path;
use crate::files;
use crate::limits::MAX_CRL_ENTRIES;

/// The contents of a member's PKI directory. Loading has checked that the key matches the
/// certificate, and that the CA signed the CRL.
#[derive(Debug, Clone)]
pub struct MemberCredentials {
    pub cert_info: CertInfo,
    pub(crate) ca_cert: CertificateDer<'static>,
    pub(crate) certified_key: Arc<CertifiedKey>,
    pub(crate) crl: Option<Crl>,
    pub key_list: Option<KeyList>,
}

impl MemberCredentials {
    /// Does not check expiry: peers do that, and an operator must be able to inspect an expired
    /// certificate.
    ///
    /// # Errors
    ///
    /// Fails if a file is unreadable or invalid, no key matches the certificate, or the CA did not
    /// sign the CRL.
    pub fn load(dir: &Path) -> Result<Self, PkiError> {
        let ca = load_certificate(&dir.join(CA_FILE))?;
        let cert_path = dir.join(CERT_FILE);
        let cert = load_certificate(&cert_path)?;
        let info = CertInfo::from_der(&cert).ok_or_else(|| PkiError::InvalidFile {
            path: cert_path,
            reason: "not the certificate of a member".into(),
        })?;
        let key = load_matching_key(&dir.join(KEY_FILE), &cert, &crypto_provider())?;
        let crl = Crl::load(&dir.join(CRL_FILE), &ca)?;
        Ok(Self {
            cert_info: info,
            ca_cert: ca,
            certified_key: Arc::new(key),
            crl,
            key_list: KeyList::load(dir),
        })
    }

    /// True if the stored list of keys shows that the other members would refuse this certificate,
    /// because its key is not listed and another authority has signed it.
    pub fn is_from_foreign_authority(&self) -> bool {
        let der = self.certified_key.cert.first().map_or(&[][..], |der| der);
        self.key_list.as_ref().is_some_and(|list| {
            !list.is_listed(&self.cert_info) && !is_signed_by(der, &list.authority)
        })
    }

    /// Peers accept a listed key whatever the dates and the issuer of its certificate.
    pub fn is_key_listed(&self) -> bool {
        self.key_list.as_ref().is_some_and(|list| list.is_listed(&self.cert_info))
    }

    /// Consults only the local CRL, which may be out of date.
    pub fn is_revoked(&self) -> bool {
        self.crl.as_ref().is_some_and(|crl| crl.revokes(&self.cert_info))
    }

    /// Like `load`, but also checks that the CA in `dir` signed the certificate. Without this
    /// check, a member with mismatched files would start, but never connect to a peer.
    ///
    /// # Errors
    ///
    /// Fails like `load`, or if the CA did not sign the certificate of an unlisted key.
    pub fn load_and_verify_issuer(dir: &Path) -> Result<Self, PkiError> {
        let member = Self::load(dir)?;
        if member.is_key_listed()
            || member.certified_key.cert.iter().all(|cert| is_signed_by(cert, &member.ca_cert))
        {
            return Ok(member);
        }
        let reason = format!("not signed by the authority in {CA_FILE}");
        Err(PkiError::InvalidFile { path: dir.join(CERT_FILE), reason })
    }
}

pub(crate) fn is_signed_by(cert: &[u8], ca: &[u8]) -> bool {
    let (Ok((_, cert)), Ok((_, ca))) =
        (X509Certificate::from_der(cert), X509Certificate::from_der(ca))
    else {
        return false;
    };
    cert.issuer().as_raw() == ca.subject().as_raw()
        && cert.verify_signature(Some(ca.public_key())).is_ok()
}

pub(super) fn load_certificate(path: &Path) -> Result<CertificateDer<'static>, PkiError> {
    let pem = files::read_bounded_file(path).map_err(io_error_at_path(path))?;
    CertificateDer::from_pem_slice(&pem).map_err(|_| PkiError::InvalidFile {
        path: path.into(),
        reason: "not a certificate".into(),
    })
}

fn load_matching_key(
    path: &Path,
    cert: &CertificateDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, PkiError> {
    let pem = files::read_bounded_file(path).map_err(io_error_at_path(path))?;
    PrivateKeyDer::pem_slice_iter(&pem)
        .filter_map(Result::ok)
        .filter_map(|der| provider.key_provider.load_private_key(der).ok())
        .map(|key| CertifiedKey::new(vec![cert.clone()], key))
        .find(|pair| pair.keys_match().is_ok())
        .ok_or_else(|| PkiError::InvalidFile {
            path: path.into(),
            reason: "contains no key that matches cert.pem".into(),
        })
}

/// Keeps a renewal from putting the old key's certificate beside a new key.
fn lock_dir(dir: &Path) -> Result<fs::File, PkiError> {
    let file = fs::File::open(dir).map_err(io_error_at_path(dir))?;
    file.lock().map_err(io_error_at_path(dir))?;
    Ok(file)
}

fn write_pem(dir: &Path, name: &str, text: &str) -> Result<(), PkiError> {
    let path = dir.join(name);
    AtomicWrite::durable().write(&path, text.as_bytes()).map_err(io_error_at_path(&path))
}

fn write_authority(dir: &Path, ca_der: &[u8]) -> Result<(), PkiError> {
    // A CRL left over from another authority would make loading fail.
    let crl = dir.join(CRL_FILE);
    if matches!(Crl::load(&crl, ca_der), Err(PkiError::InvalidFile { .. })) {
        fs::remove_file(&crl).map_err(io_error_at_path(&crl))?;
    }
    write_pem(dir, CA_FILE, &certificate_pem(ca_der))
}

/// Where a machine has got a key list from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyListSource {
    /// The local copy of the ledger, which may lag behind the stored list.
    Ledger,
    /// A change that this machine has just committed. It replaces even a later version.
    LocalCommit,
    /// Another node of the site. The stored list must trust its endorser.
    Node,
}

/// Stores `list` with its authority, and with this machine's renewed certificate. Ignores an older
/// list, and one that neither has this machine's key nor its authority.
pub(crate) fn adopt_key_list(
    dir: &Path,
    mut list: KeyList,
    source: KeyListSource,
) -> Result<(), PkiError> {
    let _lock = lock_dir(dir)?;
    let member = MemberCredentials::load(dir)?;
    let is_related = list.is_listed(&member.cert_info)
        || member.is_key_listed()
        || list.has_authority(&member.ca_cert);
    let stored = member.key_list.clone().unwrap_or_else(|| KeyList::new(member.ca_cert.to_vec()));
    let is_acceptable = match source {
        KeyListSource::Ledger => list.version() >= stored.version(),
        KeyListSource::LocalCommit => true,
        KeyListSource::Node => {
            let is_revoked = |c: &Certificate| member.crl.iter().any(|crl| crl.revokes(&c.info));
            let is_trusted =
                stored.trusts_endorser_of(&list) && !list.verify_endorser().is_some_and(is_revoked);
            if !is_trusted {
                tracing::warn!(
                    "ignoring a list of keys from an unknown or removed machine; if this node has \
                     been off for long, invite it again and join with --replace"
                );
            }
            is_trusted && list.version() > stored.version()
        }
    };
    if !is_related || !is_acceptable {
        return Ok(());
    }
    if source != KeyListSource::Node {
        list.endorse(&member);
    }
    if list.authority != *member.ca_cert {
        write_authority(dir, &list.authority)?;
    }
    let now = SystemTime::now();
    // An authority with a wrong clock must not cost this machine its valid certificate.
    if let KeyStanding::Listed(listed) = list.standing(&member.cert_info)
        && listed.info != member.cert_info
        && (listed.info.is_valid_at(now) || !member.cert_info.is_valid_at(now))
    {
        write_pem(dir, CERT_FILE, &certificate_pem(&listed.der))?;
    }
    // The list comes last, so that an interrupted adoption is repeated.
    list.store(dir)
}

/// Orders the writes so that a crash at any point leaves a matching key and certificate.
pub(crate) fn write_member_credentials(
    dir: &Path,
    ca_der: &[u8],
    cert_pem: &str,
    key_pem: &str,
    crl_der: Option<&[u8]>,
    key_list: Option<&KeyList>,
) -> Result<(), PkiError> {
    files::create_private_dir(dir).map_err(io_error_at_path(dir))?;
    let _lock = lock_dir(dir)?;
    let write_file = |name: &str, text: &str| write_pem(dir, name, text);
    write_authority(dir, ca_der)?;
    let stored = KeyList::load(dir);
    if stored.as_ref().is_some_and(|list| !list.has_authority(ca_der)) {
        let path = dir.join(KEY_LIST_FILE);
        fs::remove_file(&path).map_err(io_error_at_path(&path))?;
    }
    match key_list {
        // A removed node may have given this machine a false list with a high version.
        Some(list) if stored.is_some_and(|stored| !list.trusts_endorser_of(&stored)) => {
            list.store(dir)?;
        }
        Some(list) => list.store_if_newer(dir)?,
        None => {}
    }
    let old_key = files::read_bounded_file(&dir.join(KEY_FILE)).unwrap_or_default();
    let both_keys = format!("{}\n{}", key_pem.trim_end(), String::from_utf8_lossy(&old_key));
    write_file(KEY_FILE, &both_keys)?;
    write_file(CERT_FILE, cert_pem)?;
    write_file(KEY_FILE, key_pem)?;
    match store_crl_if_newer(dir, ca_der, crl_der) {
        // A CRL that lacks known revocations is not stored, but the new certificate is still
        // usable. The next CRL fetch reports the problem.
        Ok(_) | Err(PkiError::MissingRevocations { .. }) => Ok(()),
        Err(e) => Err(e),
    }
}

/// Stores the CRL `der` if the authority signed it and it adds revocations, and returns whether it
/// was stored. A `der` of `None` means that the authority claims to have revoked nothing.
pub(crate) fn store_crl_if_newer(
    dir: &Path,
    ca_der: &[u8],
    der: Option<&[u8]>,
) -> Result<bool, PkiError> {
    // Lists come from several peers at once, and an older one must not overwrite a newer one.
    static CRL_WRITE_LOCK: Mutex<()> = Mutex::new(());
    let _guard = crate::sync::lock(&CRL_WRITE_LOCK);
    let path = dir.join(CRL_FILE);
    let invalid_file =
        |reason: &str| PkiError::InvalidFile { path: path.clone(), reason: reason.to_owned() };
    let new =
        der.map(|der| Crl::parse_and_verify(der, ca_der)).transpose().map_err(invalid_file)?;
    // An unreadable old CRL counts as absent, so that the verified new one replaces it.
    let old = Crl::load(&path, ca_der).unwrap_or_default();
    // A member accepts its own revocation even from a CRL that lacks earlier entries.
    let local_cert =
        load_certificate(&dir.join(CERT_FILE)).ok().and_then(|der| CertInfo::from_der(&der));
    let revokes_local = |crl: Option<&Crl>| {
        crl.zip(local_cert.as_ref()).is_some_and(|(l, local_cert)| l.revokes(local_cert))
    };
    let newly_revoked = revokes_local(new.as_ref()) && !revokes_local(old.as_ref());
    let is_newer_full_list = new.as_ref().zip(old.as_ref()).is_some_and(|(new, old)| {
        new.revoked_serials.len() >= MAX_CRL_ENTRIES && new.number > old.number
    });
    let may_drop_entries = newly_revoked || is_newer_full_list;
    let revoked = |crl: Option<Crl>| crl.map_or_default(|crl| crl.revoked_serials);
    let (new, old) = (revoked(new), revoked(old));
    let missing_count = old.difference(&new).count();
    if missing_count > 0 && !may_drop_entries {
        return Err(PkiError::MissingRevocations { path, missing_count });
    }
    match der {
        Some(der) if may_drop_entries || new.len() > old.len() => {
            AtomicWrite::durable()
                .write(&path, crl_pem(der).as_bytes())
                .map_err(io_error_at_path(&path))?;
            Ok(true)
        }
        _ => Ok(false),
    }
}
