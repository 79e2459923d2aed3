//! The Ed25519 key with which a member signs its protocol statements. Each store has its own (R21).
//!
//! The private key is the journal's first record. So it moves with the journal between the nodes of
//! a site, and it does not depend on any certificate. The protocol core can request signatures, but
//! never sees the private key.
//!
//! A site replaces the key after it has removed a node. The store keeps all its keys, because a
//! restart replays the ledger from a state in which an earlier one was in use.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use tierce_ticket::signature::{PublicKey, Signature, SignatureScheme};

const SEED_BYTES: usize = 32;

pub struct SigningKey {
    seed: [u8; SEED_BYTES],
    key_pair: Ed25519KeyPair,
    public_key: PublicKey,
    was_verify_called: AtomicBool,
    replacements: Mutex<Vec<Replacement>>,
}

struct Replacement {
    key: Arc<SigningKey>,
    /// The version of the key list that made it necessary. `None` for a key from the journal,
    /// which a node may have read before its removal.
    removal_version: Option<u64>,
}

impl SigningKey {
    /// Derives the key pair from `stored_seed`, or from a random seed if there is none.
    ///
    /// # Errors
    ///
    /// Fails if no entropy is available, or if the cryptographic library rejects the seed.
    pub fn new(stored_seed: Option<[u8; 32]>) -> io::Result<Self> {
        let mut seed = stored_seed.unwrap_or_default();
        if stored_seed.is_none() {
            aws_lc_rs::rand::fill(&mut seed).map_err(io::Error::other)?;
        }
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(io::Error::other)?;
        let public = PublicKey(pair.public_key().as_ref().try_into().map_err(io::Error::other)?);
        Ok(Self {
            seed,
            key_pair: pair,
            public_key: public,
            was_verify_called: AtomicBool::new(false),
            replacements: Mutex::default(),
        })
    }

    /// The inverse of `private_seeds`. Creates a new key if there is no seed.
    pub(crate) fn from_seeds(seeds: &[[u8; SEED_BYTES]]) -> io::Result<Self> {
        let first = Self::new(seeds.first().copied())?;
        for seed in seeds.iter().skip(1) {
            let key = Arc::new(Self::new(Some(*seed))?);
            first.lock_replacements().push(Replacement { key, removal_version: None });
        }
        Ok(first)
    }

    /// Returns the same key for each attempt that follows one removal.
    pub(crate) fn create_replacement(&self, removal_version: u64) -> io::Result<PublicKey> {
        let removal_version = Some(removal_version);
        let key = Arc::new(Self::new(None)?);
        let mut replacements = self.lock_replacements();
        if let Some(last) = replacements.last().filter(|r| r.removal_version == removal_version) {
            return Ok(last.key.public_key);
        }
        replacements.push(Replacement { key: key.clone(), removal_version });
        Ok(key.public_key)
    }

    fn lock_replacements(&self) -> MutexGuard<'_, Vec<Replacement>> {
        self.replacements.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if `verify` ran since the last call. An arbitrator's member task then yields to
    /// other tenants, because verification is expensive.
    pub(crate) fn take_verify_called_flag(&self) -> bool {
        self.was_verify_called.swap(false, Ordering::Relaxed)
    }

    /// Depends only on the store's first key, which is never discarded.
    pub(crate) fn derive_secret(&self, purpose: &str) -> [u8; 32] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.seed), purpose.as_bytes());
        let mut secret = [0; 32];
        secret.copy_from_slice(tag.as_ref());
        secret
    }

    /// The seeds are the private keys, so they must be written nowhere but to the journal.
    pub(crate) fn private_seeds(&self) -> Vec<[u8; SEED_BYTES]> {
        let replacements = self.lock_replacements();
        [self.seed].into_iter().chain(replacements.iter().map(|r| r.key.seed)).collect()
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.public_key.fmt(f)
    }
}

impl SignatureScheme for SigningKey {
    fn public_key(&self) -> PublicKey {
        self.public_key
    }

    fn sign(&self, bytes: &[u8]) -> Signature {
        let mut signature = Signature::default();
        signature.0.as_flattened_mut().copy_from_slice(self.key_pair.sign(bytes).as_ref());
        signature
    }

    fn verify(&self, key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool {
        self.was_verify_called.store(true, Ordering::Relaxed);
        UnparsedPublicKey::new(&ED25519, &key.0).verify(bytes, signature.0.as_flattened()).is_ok()
    }

    fn replacement(&self, key: &PublicKey) -> Option<Arc<dyn SignatureScheme>> {
        Some(self.lock_replacements().iter().find(|r| r.key.public_key == *key)?.key.clone())
    }
}

#[cfg(test)]
mod tests {
    use tierce_store::OwnedRecord;
    use tierce_ticket::ids::{ClusterId, MemberId, SessionId};
    use tierce_ticket::signature::{SignedStatement, Statement};

    use super::*;

    #[test]
    fn signature_binds_key_cluster_signer_and_statement() {
        let (key, other) = (SigningKey::new(None).unwrap(), SigningKey::new(None).unwrap());
        let (cluster, close) = (ClusterId([1; 16]), |n| Statement::Close(SessionId(n)));
        let restarted = SigningKey::new(Some(key.seed)).unwrap();
        let signed = SignedStatement::new(&restarted, cluster, MemberId(1), close(3));
        let is_valid = |s: &SignedStatement| s.is_valid(&other, cluster, &key.public_key);
        assert!(is_valid(&signed));
        assert!(!is_valid(&SignedStatement::new(&other, cluster, MemberId(1), close(3))));
        assert!(!is_valid(&SignedStatement::new(&key, ClusterId([2; 16]), MemberId(1), close(3))));
        assert!(!is_valid(&SignedStatement { signer: MemberId(2), ..signed.clone() }));
        assert!(!is_valid(&SignedStatement { statement: close(4), ..signed }));
    }

    #[test]
    fn debug_output_omits_private_key() {
        let key = SigningKey::new(Some([201; 32])).unwrap();
        assert_eq!(format!("{key:?}"), format!("{:?}", key.public_key));
        let record = OwnedRecord { kind: 1, payload: key.seed.to_vec() };
        assert!(!format!("{record:?}").contains("201"));
    }
}
