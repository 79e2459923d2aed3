//! The site's keys, and encryption and decryption with them.
//!
//! All nodes of a site share one secret. Each *incarnation* of a node, from one start to the next,
//! derives its own key from that secret, using HKDF over the node id and 64 random bits chosen at
//! startup. So a counter that starts at 1 gives nonces that never repeat, even across restarts, and
//! needs no disk. Two incarnations share a key only if they drew the same bits. With a million
//! restarts under one secret, that chance is one in 40 million.
//!
//! Every node can derive every other node's key, so a datagram for all nodes is encrypted only
//! once. It also means that the nodes of a site must trust each other about who sent a datagram.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};

use super::wire::{DatagramHeader, HEADER_BYTES, Stream};
use crate::error::MembershipError;
use crate::limits::SECRET_LEN_RANGE;
use tierce_ring::NodeId;

/// Part of the wire format: nodes with different salts cannot read each other's datagrams.
const HKDF_SALT: &[u8] = concat!("tierce", " membership 1").as_bytes();

/// A key's id. It is derived from the secret, so nodes notice at once if their secrets differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct KeyId(pub u32);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The shared secret from which all senders' keys are derived. `Debug` prints only its id.
#[derive(Clone)]
pub struct SiteKey {
    id: KeyId,
    hkdf_pseudorandom_key: Prk,
}

impl fmt::Debug for SiteKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SiteKey({})", self.id)
    }
}

struct KeyIdLen;

impl KeyType for KeyIdLen {
    fn len(&self) -> usize {
        4
    }
}

impl SiteKey {
    /// `secret` must be random, and the same on all nodes of the site.
    ///
    /// # Errors
    ///
    /// Fails if `secret` is not 32 to 4,096 bytes long.
    pub fn new(secret: &[u8]) -> Result<Self, MembershipError> {
        let error = MembershipError::InvalidKeyLength { len: secret.len() };
        if !SECRET_LEN_RANGE.contains(&secret.len()) {
            return Err(error);
        }
        let prk = Salt::new(HKDF_SHA256, HKDF_SALT).extract(secret);
        let mut id = [0; 4];
        let derived = prk.expand(&[b"name"], KeyIdLen).and_then(|okm| okm.fill(&mut id));
        derived.map_err(|_| error)?;
        Ok(Self { id: KeyId(u32::from_be_bytes(id)), hkdf_pseudorandom_key: prk })
    }

    /// The id is public: it appears in every datagram's header.
    pub fn id(&self) -> KeyId {
        self.id
    }

    fn derive_sender_key(&self, node: NodeId, incarnation: u64) -> Option<SenderKey> {
        let (node, incarnation) = (node.0.to_be_bytes(), incarnation.to_be_bytes());
        let info = [b"sender".as_slice(), &node, &incarnation];
        let okm = self.hkdf_pseudorandom_key.expand(&info, &AES_256_GCM).ok()?;
        Some(SenderKey(LessSafeKey::new(UnboundKey::from(okm))))
    }
}

/// The AES-256-GCM key of one incarnation of one node.
#[derive(Debug)]
struct SenderKey(LessSafeKey);

fn nonce_from_counter(counter: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[4..].copy_from_slice(&counter.to_be_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts and authenticates outgoing datagrams, and owns the nonce counter.
#[derive(Debug)]
pub(crate) struct DatagramEncryptor {
    node: NodeId,
    pub(crate) incarnation: u64,
    nonce_counter: u64,
    sender_keys: Vec<(KeyId, SenderKey)>,
}

impl DatagramEncryptor {
    pub(crate) fn new(node: NodeId, incarnation: u64) -> Self {
        Self { node, incarnation, nonce_counter: 0, sender_keys: Vec::new() }
    }

    pub(crate) fn set_keys(&mut self, keys: &[SiteKey]) {
        let derived = keys
            .iter()
            .filter_map(|key| Some((key.id, key.derive_sender_key(self.node, self.incarnation)?)));
        self.sender_keys = derived.collect();
    }

    /// Encrypts `buffer[start..]` in place and appends the authentication tag. The first
    /// `HEADER_BYTES` of that range are overwritten with the header. Returns false if `key` is
    /// unknown or encryption fails.
    pub(crate) fn seal(
        &mut self,
        key: KeyId,
        stream: Stream,
        to: Option<NodeId>,
        buffer: &mut Vec<u8>,
        start: usize,
    ) -> bool {
        let Some((_, sender_key)) = self.sender_keys.iter().find(|(id, _)| *id == key) else {
            return false;
        };
        // Increment first, so that the nonce is never reused even if sealing fails.
        self.nonce_counter += 1;
        let (from, incarnation, counter) = (self.node, self.incarnation, self.nonce_counter);
        let header = DatagramHeader {
            stream,
            key_id: key,
            from,
            to,
            incarnation,
            datagram_counter: counter,
        }
        .encode();
        buffer[start..start + HEADER_BYTES].copy_from_slice(&header);
        let sealed = &mut buffer[start + HEADER_BYTES..];
        let tag = sender_key.0.seal_in_place_separate_tag(
            nonce_from_counter(counter),
            Aad::from(header),
            sealed,
        );
        let Ok(tag) = tag else { return false };
        buffer.extend_from_slice(tag.as_ref());
        true
    }
}

/// Authenticates and decrypts the datagrams of one incarnation of a peer.
#[derive(Debug)]
pub(crate) struct DatagramDecryptor {
    pub(crate) incarnation: u64,
    sender_keys: Vec<(KeyId, SenderKey)>,
}

impl DatagramDecryptor {
    pub(crate) fn new(keys: &[SiteKey], node: NodeId, incarnation: u64) -> Self {
        let derived =
            keys.iter().filter_map(|key| Some((key.id, key.derive_sender_key(node, incarnation)?)));
        Self { incarnation, sender_keys: derived.collect() }
    }

    /// Derives only the key that this one datagram needs. It is used for senders that have not yet
    /// proved to be live, whose keys are not worth keeping.
    pub(crate) fn for_datagram(key: &SiteKey, header: &DatagramHeader) -> Self {
        Self::new(std::slice::from_ref(key), header.from, header.incarnation)
    }

    /// Decrypts in place. Returns `None` if the key is unknown or authentication fails.
    pub(crate) fn open<'a>(
        &self,
        header: &DatagramHeader,
        datagram: &'a mut [u8],
    ) -> Option<&'a mut [u8]> {
        let (_, sender_key) = self.sender_keys.iter().find(|(id, _)| *id == header.key_id)?;
        let (aad, sealed) = datagram.split_at_mut_checked(HEADER_BYTES)?;
        sender_key
            .0
            .open_in_place(nonce_from_counter(header.datagram_counter), Aad::from(aad), sealed)
            .ok()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const RECIPIENT: Option<NodeId> = Some(NodeId(2));

    fn seal_sample(encryptor: &mut DatagramEncryptor, key: &SiteKey) -> Vec<u8> {
        let mut out = vec![0; HEADER_BYTES];
        out.extend(b"hello");
        assert!(encryptor.seal(key.id(), Stream::Messages, RECIPIENT, &mut out, 0));
        out
    }

    #[test]
    fn flipped_bit_in_any_byte_fails_authentication() {
        let key = SiteKey::new(&[7; 32]).unwrap();
        let mut encryptor = DatagramEncryptor::new(NodeId(1), 99);
        encryptor.set_keys(std::slice::from_ref(&key));
        let datagram = seal_sample(&mut encryptor, &key);
        let decryptor = DatagramDecryptor::new(std::slice::from_ref(&key), NodeId(1), 99);
        let open = |mut bytes: Vec<u8>| {
            let header = DatagramHeader::decode(&bytes).ok()?;
            decryptor.open(&header, &mut bytes).map(|plain| plain.to_vec())
        };
        assert_eq!(open(datagram.clone()), Some(b"hello".to_vec()));
        for index in 0..datagram.len() {
            let mut forged = datagram.clone();
            forged[index] ^= 1;
            assert_eq!(open(forged), None, "octet {index}");
        }
    }

    #[test]
    fn keys_differ_per_sender_and_nonces_per_datagram() {
        let [ours, other] = [7, 8].map(|n| SiteKey::new(&[n; 32]).unwrap());
        assert_ne!(ours.id(), other.id());
        let mut encryptor = DatagramEncryptor::new(NodeId(1), 99);
        encryptor.set_keys(&[ours.clone(), other.clone()]);
        let (first, second) =
            (seal_sample(&mut encryptor, &ours), seal_sample(&mut encryptor, &ours));
        assert_ne!(first[HEADER_BYTES..], second[HEADER_BYTES..]);
        let header = DatagramHeader::decode(&first).unwrap();
        for (key, node, incarnation) in [(&other, 1, 99), (&ours, 2, 99), (&ours, 1, 98)] {
            let decryptor =
                DatagramDecryptor::new(std::slice::from_ref(key), NodeId(node), incarnation);
            assert!(decryptor.open(&header, &mut first.clone()).is_none());
        }
        encryptor.set_keys(&[other]);
        assert!(!encryptor.seal(
            ours.id(),
            Stream::Messages,
            RECIPIENT,
            &mut vec![0; HEADER_BYTES],
            0
        ));
    }

    #[test]
    fn sealed_datagram_matches_golden_bytes() {
        let key = SiteKey::new(&[7; 32]).unwrap();
        let mut encryptor = DatagramEncryptor::new(NodeId(1), 99);
        encryptor.set_keys(std::slice::from_ref(&key));
        let datagram = seal_sample(&mut encryptor, &key);
        tierce_tests::golden::assert_same_bytes("bytes/ring-datagram.hex", &[datagram]);
    }

    #[test]
    fn key_id_matches_golden_value() {
        assert_eq!(SiteKey::new(&[7; 32]).unwrap().id().to_string(), "5960f1ae");
    }

    #[test]
    fn short_secret_is_rejected_and_debug_hides_secret() {
        assert!(SiteKey::new(b"password").is_err());
        let key = SiteKey::new(&[1; 32]).unwrap();
        assert_eq!(format!("{key:?}"), format!("SiteKey({})", key.id()));
    }
}
