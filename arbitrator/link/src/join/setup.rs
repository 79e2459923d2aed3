//! An invitation that brings a machine its whole set-up: configuration, keys and certificate.
//!
//! The inviter encrypts the set-up and stores it in a directory. Its agent serves the ciphertext
//! to one client. Both the key and the file name derive from the invitation's secret, and only the
//! name is transmitted. So a member that intercepts the request can use the invitation up, but can
//! neither read the set-up nor forge one.

use std::fmt;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use data_encoding::HEXLOWER;
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_sys::clock::unix_time;
use tierce_sys::fs::{AtomicWrite, sync_dir};

use crate::error::io_error_at_path;
use crate::files;
use crate::identity::Identity;
use crate::limits::MAX_JOIN_MESSAGE_BYTES;
use crate::pki::invitation::{
    JOIN_STRING_PREFIX, JoinRefusal, JoinString, JoinStringError, Secret, validate_addresses,
};
use crate::pki::{Fingerprint, MemberCredentials, PkiError};

const INVITATION_PREFIX: &str = "tierce2-";
/// Leaves room for the authentication tag and the message's own fields.
const MAX_SETUP_BYTES: usize = MAX_JOIN_MESSAGE_BYTES - 64;

/// A join string with which a machine fetches its configuration, keys and certificate. Its text
/// form has the prefix `tierce2-` instead of `tierce1-`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation(pub JoinString);

impl Invitation {
    /// Encrypts `setup` into `dir`, to be served by the agent that runs as `inviter` at
    /// `addresses`.
    ///
    /// Earlier invitations for `machine` are deleted. The returned value holds the only copy of the
    /// secret.
    ///
    /// # Errors
    ///
    /// Fails if the addresses are invalid, the set-up is too large or cannot be encrypted, or `dir`
    /// cannot be written.
    pub fn create(
        dir: &Path,
        machine: &str,
        inviter: &MemberCredentials,
        invited: Identity,
        addresses: Vec<String>,
        ttl: Duration,
        mut setup: Vec<u8>,
    ) -> Result<Self, PkiError> {
        validate_addresses(&addresses).map_err(|e| PkiError::InvalidInvitation(e.diagnose()))?;
        if setup.len() > MAX_SETUP_BYTES {
            let reason = format!("the set-up is larger than {MAX_SETUP_BYTES} bytes");
            return Err(PkiError::InvalidInvitation(Diagnosis::new(reason)));
        }
        let mut secret = Secret([0; 32]);
        aws_lc_rs::rand::fill(&mut secret.0)
            .map_err(PkiError::crypto_error_mapper("generating a secret"))?;
        let expires_at = unix_time().as_secs().saturating_add(ttl.as_secs());
        let invitation = Self(JoinString {
            identity: invited,
            addresses,
            ca_fingerprint: Fingerprint::of_public_key(&inviter.ca_cert),
            secret,
            expires_at: UNIX_EPOCH + Duration::from_secs(expires_at),
        });
        let (key, nonce) = invitation.key_and_nonce();
        let sealed = key.seal_in_place_append_tag(nonce, Aad::empty(), &mut setup);
        sealed.map_err(PkiError::crypto_error_mapper("encrypting the set-up"))?;
        files::create_private_dir(dir).map_err(io_error_at_path(dir))?;
        let dir = machine_dir(dir, machine);
        if dir.exists() {
            fs::remove_dir_all(&dir).map_err(io_error_at_path(&dir))?;
        }
        files::create_private_dir(&dir).map_err(io_error_at_path(&dir))?;
        let path = dir.join(HEXLOWER.encode(&invitation.id()));
        let stored = [&expires_at.to_be_bytes()[..], &setup].concat();
        AtomicWrite::durable().write(&path, &stored).map_err(io_error_at_path(&path))?;
        Ok(invitation)
    }

    /// Deletes the invitations of all machines that are not listed.
    ///
    /// # Errors
    ///
    /// Fails if a machine's invitation directory cannot be removed.
    pub fn delete_all_except_for(dir: &Path, machines: &[&str]) -> Result<(), PkiError> {
        let kept: Vec<PathBuf> = machines.iter().map(|name| machine_dir(dir, name)).collect();
        for stale_dir in subdirectories(dir).filter(|subdir| !kept.contains(subdir)) {
            fs::remove_dir_all(&stale_dir).map_err(io_error_at_path(&stale_dir))?;
        }
        Ok(())
    }

    /// Names the stored set-up on disk and in requests, without revealing the secret.
    pub(super) fn id(&self) -> [u8; 32] {
        self.derive_from_secret(b"tierce invitation id")
    }

    /// Returns `None` if the ciphertext was modified or belongs to another invitation.
    pub(super) fn decrypt_setup(&self, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (key, nonce) = self.key_and_nonce();
        key.open_in_place(nonce, Aad::empty(), &mut sealed).ok().map(|plain| plain.to_vec())
    }

    fn derive_from_secret(&self, purpose: &[u8]) -> [u8; 32] {
        Fingerprint::compute(&[purpose, &self.0.secret.0].concat()).0
    }

    /// The key encrypts one message only, so a constant nonce is safe.
    fn key_and_nonce(&self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &self.derive_from_secret(b"tierce invitation key"));
        let key = LessSafeKey::new(key.expect("SHA-256 gives the 32 bytes of an AES-256 key"));
        (key, Nonce::assume_unique_for_key([0; 12]))
    }
}

/// The name is hex-encoded, because a node name may contain any character.
fn machine_dir(dir: &Path, machine: &str) -> PathBuf {
    dir.join(format!("for-{}", HEXLOWER.encode(machine.as_bytes())))
}

fn subdirectories(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir())
}

/// Returns the encrypted set-up, or `None` if the ID is unknown. Only the first `idempotency_key`
/// succeeds. It does so until the invitation expires, because a response can get lost.
pub(super) fn claim_setup(
    dir: &Path,
    id: &[u8; 32],
    idempotency_key: &[u8; 16],
) -> Option<Result<Vec<u8>, JoinRefusal>> {
    let name = HEXLOWER.encode(id);
    let path = subdirectories(dir).map(|dir| dir.join(&name)).find(|path| path.exists())?;
    Some(claim_stored_setup(&path, idempotency_key))
}

fn claim_stored_setup(path: &Path, idempotency_key: &[u8; 16]) -> Result<Vec<u8>, JoinRefusal> {
    let stored = files::read_bounded_file(path).map_err(|_| JoinRefusal::Internal)?;
    let (expires_at, sealed) = stored.split_first_chunk().ok_or(JoinRefusal::Internal)?;
    if unix_time().as_secs() >= u64::from_be_bytes(*expires_at) {
        return Err(JoinRefusal::Expired);
    }
    // A link is created atomically with its target, so only one of two concurrent requests wins.
    let (claim_path, claimant) = (path.with_extension("claim"), HEXLOWER.encode(idempotency_key));
    let _ = symlink(&claimant, &claim_path);
    if fs::read_link(&claim_path).map_err(|_| JoinRefusal::Internal)? != Path::new(&claimant) {
        return Err(JoinRefusal::AlreadyUsed);
    }
    path.parent().map_or(Ok(()), sync_dir).map_err(|_| JoinRefusal::Internal)?;
    Ok(sealed.to_vec())
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_string().replacen(JOIN_STRING_PREFIX, INVITATION_PREFIX, 1))
    }
}

impl FromStr for Invitation {
    type Err = JoinStringError;

    fn from_str(text: &str) -> Result<Self, JoinStringError> {
        let body =
            text.trim().strip_prefix(INVITATION_PREFIX).ok_or(JoinStringError::MissingPrefix)?;
        format!("{JOIN_STRING_PREFIX}{body}").parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ca, Name, Role, Tenant};

    const SAMPLE_SETUP: &[u8] = b"the key of the ring";

    fn create_invitation(dir: &Path, machine: &str, ttl: Duration) -> Invitation {
        let (ca, pki) = (dir.join("ca"), dir.join("pki"));
        if let Ok(ca) = Ca::init(&ca, &Tenant::new("acme").unwrap()) {
            ca.issue_to_dir(Role::Site, &Name::new("paris").unwrap(), &pki).unwrap();
        }
        let paris = MemberCredentials::load(&pki).unwrap();
        let (identity, addresses) =
            (paris.cert_info.identity.clone(), vec!["10.0.0.1:9930".to_owned()]);
        Invitation::create(dir, machine, &paris, identity, addresses, ttl, SAMPLE_SETUP.to_vec())
            .unwrap()
    }

    #[test]
    fn setup_is_claimed_once_and_decrypts_only_with_its_invitation() {
        let dir = tempfile::tempdir().unwrap();
        let [ours, other] =
            ["a", "b"].map(|n| create_invitation(dir.path(), n, Duration::from_hours(1)));
        assert_eq!(ours.to_string().parse(), Ok(ours.clone()));
        assert!(ours.to_string().parse::<JoinString>().is_err());
        let mut sealed = claim_setup(dir.path(), &ours.id(), &[1; 16]).unwrap().unwrap();
        assert!(!sealed.windows(SAMPLE_SETUP.len()).any(|part| part == SAMPLE_SETUP));
        assert_eq!(ours.decrypt_setup(sealed.clone()).as_deref(), Some(SAMPLE_SETUP));
        assert_eq!(other.decrypt_setup(sealed.clone()), None);
        sealed[0] ^= 1;
        assert_eq!(ours.decrypt_setup(sealed), None);
        assert_eq!(
            claim_setup(dir.path(), &ours.id(), &[2; 16]),
            Some(Err(JoinRefusal::AlreadyUsed))
        );
        assert_eq!(claim_setup(dir.path(), &other.0.secret.0, &[1; 16]), None);
    }

    #[test]
    fn repeated_claim_gets_the_same_setup() {
        let dir = tempfile::tempdir().unwrap();
        let id = create_invitation(dir.path(), "a", Duration::from_hours(1)).id();
        let first = claim_setup(dir.path(), &id, &[1; 16]).unwrap().unwrap();
        assert_eq!(claim_setup(dir.path(), &id, &[1; 16]), Some(Ok(first)));
    }

    #[test]
    fn replaced_or_removed_invitation_cannot_be_claimed() {
        let dir = tempfile::tempdir().unwrap();
        let invitations =
            ["a", "a", "../b"].map(|n| create_invitation(dir.path(), n, Duration::from_hours(1)));
        Invitation::delete_all_except_for(dir.path(), &["a"]).unwrap();
        assert_eq!(
            invitations
                .map(|invitation| claim_setup(dir.path(), &invitation.id(), &[1; 16]).is_some()),
            [false, true, false]
        );
    }

    #[test]
    fn expired_invitation_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let expired = create_invitation(dir.path(), "a", Duration::ZERO);
        assert_eq!(
            claim_setup(dir.path(), &expired.id(), &[1; 16]),
            Some(Err(JoinRefusal::Expired))
        );
    }
}
