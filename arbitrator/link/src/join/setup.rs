//! An invitation that brings a machine its whole set-up: configuration, keys and certificate.
//!
//! The inviter encrypts the set-up and stores it in a folder. Its agent hands the ciphertext out
//! once. Both the key and the name of the file derive from the invitation's secret, and only the
//! name travels. So a member that intercepts the request can use the invitation up, but it can
//! neither read the set-up nor forge one.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use data_encoding::HEXLOWER;
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_sys::clock::unix_time;
use tierce_sys::fs::{AtomicWrite, sync_dir};

use crate::error::at;
use crate::files;
use crate::identity::Identity;
use crate::limits::MAX_JOIN_MESSAGE_BYTES;
use crate::pki::invitation::{
    JoinRefusal, JoinString, JoinStringError, PREFIX, Secret, check_addresses,
};
use crate::pki::{Fingerprint, MemberDir, PkiError};

const INVITATION_PREFIX: &str = "tierce2-";
/// Leaves room for the authentication tag and the message's own fields.
const MAX_SETUP_BYTES: usize = MAX_JOIN_MESSAGE_BYTES - 64;

/// What an operator copies to the new machine. It has the fields of a join string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invitation(pub JoinString);

impl Invitation {
    /// Encrypts `setup` into `folder`, for the agent that runs as `inviter` at `addresses`.
    ///
    /// It replaces the open invitations of the same `machine`. The invitation is the only copy of
    /// the secret.
    ///
    /// Errors: the addresses are unusable, the
    /// set-up is too large, or the folder cannot be written.
    pub fn make(
        folder: &Path,
        machine: &str,
        inviter: &MemberDir,
        invited: Identity,
        addresses: Vec<String>,
        ttl: Duration,
        mut setup: Vec<u8>,
    ) -> Result<Self, PkiError> {
        check_addresses(&addresses).map_err(|e| PkiError::BadInvite(e.diagnose()))?;
        if setup.len() > MAX_SETUP_BYTES {
            let why = format!("the set-up is larger than {MAX_SETUP_BYTES} bytes");
            return Err(PkiError::BadInvite(Diagnosis::new(why)));
        }
        let mut secret = Secret([0; 32]);
        aws_lc_rs::rand::fill(&mut secret.0).map_err(PkiError::crypto("making a secret"))?;
        let ends = unix_time().as_secs().saturating_add(ttl.as_secs());
        let invitation = Self(JoinString {
            identity: invited,
            addresses,
            ca: Fingerprint::of(&inviter.ca),
            secret,
            expires: UNIX_EPOCH + Duration::from_secs(ends),
        });
        let (key, nonce) = invitation.cipher();
        let sealed = key.seal_in_place_append_tag(nonce, Aad::empty(), &mut setup);
        sealed.map_err(PkiError::crypto("encrypting the set-up"))?;
        files::private_dir(folder).map_err(at(folder))?;
        let folder = folder_of(folder, machine);
        if folder.exists() {
            fs::remove_dir_all(&folder).map_err(at(&folder))?;
        }
        files::private_dir(&folder).map_err(at(&folder))?;
        let path = folder.join(HEXLOWER.encode(&invitation.id()));
        let stored = [&ends.to_be_bytes()[..], &setup].concat();
        AtomicWrite::durable().write(&path, &stored).map_err(at(&path))?;
        Ok(invitation)
    }

    /// Deletes the invitations in `folder` that are for none of these machines.
    pub fn keep_only(folder: &Path, machines: &[&str]) -> Result<(), PkiError> {
        let kept: Vec<PathBuf> = machines.iter().map(|name| folder_of(folder, name)).collect();
        for gone in folders_in(folder).filter(|found| !kept.contains(found)) {
            fs::remove_dir_all(&gone).map_err(at(&gone))?;
        }
        Ok(())
    }

    /// The name under which the set-up is stored and asked for.
    pub(super) fn id(&self) -> [u8; 32] {
        self.derive(b"tierce invitation id")
    }

    /// Decrypts a set-up. `None`: it was changed, or it belongs to another invitation.
    pub(super) fn open(&self, mut sealed: Vec<u8>) -> Option<Vec<u8>> {
        let (key, nonce) = self.cipher();
        key.open_in_place(nonce, Aad::empty(), &mut sealed).ok().map(|plain| plain.to_vec())
    }

    fn derive(&self, purpose: &[u8]) -> [u8; 32] {
        Fingerprint::of(&[purpose, &self.0.secret.0].concat()).0
    }

    /// The key encrypts one message only, so a constant nonce is safe.
    fn cipher(&self) -> (LessSafeKey, Nonce) {
        let key = UnboundKey::new(&AES_256_GCM, &self.derive(b"tierce invitation key"));
        let key = LessSafeKey::new(key.expect("SHA-256 gives the 32 bytes of an AES-256 key"));
        (key, Nonce::assume_unique_for_key([0; 12]))
    }
}

/// Each machine has a folder. A node's name may contain any character, so it is encoded.
fn folder_of(folder: &Path, machine: &str) -> PathBuf {
    folder.join(format!("for-{}", HEXLOWER.encode(machine.as_bytes())))
}

fn folders_in(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.is_dir())
}

/// Hands a stored set-up out, once. `None`: this folder has no such invitation.
pub(super) fn take(folder: &Path, id: &[u8; 32]) -> Option<Result<Vec<u8>, JoinRefusal>> {
    folders_in(folder).find_map(|of_machine| take_from(&of_machine, id))
}

#[expect(clippy::disallowed_methods, reason = "the rename claims the invitation")]
fn take_from(folder: &Path, id: &[u8; 32]) -> Option<Result<Vec<u8>, JoinRefusal>> {
    let open = folder.join(HEXLOWER.encode(id));
    let used = open.with_extension("used");
    let Ok(stored) = files::read_small(&open) else {
        return used.exists().then_some(Err(JoinRefusal::Used));
    };
    let (ends, sealed) = stored.split_first_chunk()?;
    if unix_time().as_secs() >= u64::from_be_bytes(*ends) {
        return Some(Err(JoinRefusal::Expired));
    }
    // Of two requests at once, only one can rename the file.
    if fs::rename(&open, &used).is_err() {
        return Some(Err(if used.exists() { JoinRefusal::Used } else { JoinRefusal::Internal }));
    }
    let spent = fs::write(&used, []).and_then(|()| sync_dir(folder));
    Some(spent.map(|()| sealed.to_vec()).map_err(|_| JoinRefusal::Internal))
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.to_string().replacen(PREFIX, INVITATION_PREFIX, 1))
    }
}

impl FromStr for Invitation {
    type Err = JoinStringError;

    fn from_str(text: &str) -> Result<Self, JoinStringError> {
        let body = text.trim().strip_prefix(INVITATION_PREFIX).ok_or(JoinStringError::Prefix)?;
        format!("{PREFIX}{body}").parse().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ca, Name, Role, Tenant};

    const SETUP: &[u8] = b"the key of the ring";

    fn invite(dir: &Path, machine: &str, ttl: Duration) -> Invitation {
        let (ca, pki) = (dir.join("ca"), dir.join("pki"));
        if let Ok(ca) = Ca::init(&ca, &Tenant::new("acme").unwrap()) {
            ca.issue_to(Role::Site, &Name::new("paris").unwrap(), &pki).unwrap();
        }
        let paris = MemberDir::load(&pki).unwrap();
        let (who, at) = (paris.info.identity.clone(), vec!["10.0.0.1:9930".to_owned()]);
        Invitation::make(dir, machine, &paris, who, at, ttl, SETUP.to_vec()).unwrap()
    }

    #[test]
    fn a_setup_is_handed_out_once_and_only_its_invitation_opens_it() {
        let dir = tempfile::tempdir().unwrap();
        let [ours, other] = ["a", "b"].map(|n| invite(dir.path(), n, Duration::from_hours(1)));
        assert_eq!(ours.to_string().parse(), Ok(ours.clone()));
        assert!(ours.to_string().parse::<JoinString>().is_err());
        let mut sealed = take(dir.path(), &ours.id()).unwrap().unwrap();
        assert!(!sealed.windows(SETUP.len()).any(|part| part == SETUP));
        assert_eq!(ours.open(sealed.clone()).as_deref(), Some(SETUP));
        assert_eq!(other.open(sealed.clone()), None);
        sealed[0] ^= 1;
        assert_eq!(ours.open(sealed), None);
        assert_eq!(take(dir.path(), &ours.id()), Some(Err(JoinRefusal::Used)));
        assert_eq!(take(dir.path(), &other.0.secret.0), None);
    }

    #[test]
    fn an_invitation_ends_when_it_is_replaced_or_its_machine_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let all = ["a", "a", "../b"].map(|n| invite(dir.path(), n, Duration::from_hours(1)));
        Invitation::keep_only(dir.path(), &["a"]).unwrap();
        assert_eq!(all.map(|one| take(dir.path(), &one.id()).is_some()), [false, true, false]);
    }

    #[test]
    fn an_expired_invitation_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let late = invite(dir.path(), "a", Duration::ZERO);
        assert_eq!(take(dir.path(), &late.id()), Some(Err(JoinRefusal::Expired)));
    }
}
