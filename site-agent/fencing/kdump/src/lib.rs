//! The datagram with which a crash kernel announces that one boot of a node has ended.
//!
//! A boot that has ended never resumes, so a replayed announcement is still true, and the format
//! needs neither a timestamp nor a nonce. A receiver only has to know which boot ran the node's
//! resources. That boot has published a public key, and only its crash kernel has the private key.
//!
//! | bytes | content |
//! |---|---|
//! | 0-4 | `TDMP`, and the version 1 |
//! | 5 | [`DumpStage`] |
//! | 6-13 | the crash kernel's uptime in milliseconds, big-endian |
//! | 14-21 | bytes written so far, big-endian |
//! | 22- | the boot id, a space, and the node's name |
//! | last 64 | Ed25519 signature of all bytes before it |
//!
//! For operators: docs/how-to/crash-dumps.md.

#![warn(clippy::disallowed_methods)]
#![forbid(unsafe_code)]

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use data_encoding::HEXLOWER;

const MAGIC_AND_VERSION: &[u8; 5] = b"TDMP\x01";
const SIGNATURE_BYTES: usize = 64;

pub const MAX_DATAGRAM_BYTES: usize = 512;

/// A node listens for announcements one port above its ring's port.
pub fn announcement_listen_address(ring_address: SocketAddr) -> SocketAddr {
    let mut address = ring_address;
    address.set_port(ring_address.port().wrapping_add(1));
    address
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpStage {
    /// The crash kernel runs, and the dump is not complete.
    Dumping = 1,
    /// The dump is complete or has failed, so the other nodes may now power the machine off.
    Ended = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CrashAnnouncement<'a> {
    pub node: &'a str,
    /// The `boot_id` of the kernel that has crashed. It contains no space.
    pub boot_id: &'a str,
    pub stage: DumpStage,
    /// How long the crash kernel has run, in whole milliseconds. The crash is at least this old.
    pub uptime: Duration,
    /// Bytes that the readers of `/proc/vmcore` have written so far.
    pub bytes_written: u64,
}

impl<'a> CrashAnnouncement<'a> {
    /// Returns the complete datagram, including the signature.
    pub fn to_signed_datagram(&self, key: &SecretKey) -> Vec<u8> {
        let mut bytes = MAGIC_AND_VERSION.to_vec();
        bytes.push(self.stage as u8);
        bytes.extend((self.uptime.as_millis() as u64).to_be_bytes());
        bytes.extend(self.bytes_written.to_be_bytes());
        bytes.extend(format!("{} {}", self.boot_id, self.node).bytes());
        let signature = key.key_pair().sign(&bytes);
        bytes.extend(signature.as_ref());
        bytes
    }

    /// Parses a datagram, and checks its signature with the key that `lookup_key` returns for its
    /// node name and boot id. Returns `None` if it is malformed, the key is unknown, or the
    /// signature is wrong.
    pub fn parse_and_verify(
        datagram: &'a [u8],
        lookup_key: impl FnOnce(&str, &str) -> Option<PublicKey>,
    ) -> Option<Self> {
        let (signed, signature) = datagram.split_last_chunk::<SIGNATURE_BYTES>()?;
        let (stage, rest) = signed.strip_prefix(MAGIC_AND_VERSION)?.split_first()?;
        let stage =
            [DumpStage::Dumping, DumpStage::Ended].into_iter().find(|s| *s as u8 == *stage)?;
        let (uptime, rest) = rest.split_first_chunk()?;
        let (bytes_written, names) = rest.split_first_chunk()?;
        let (boot_id, node) = std::str::from_utf8(names).ok()?.split_once(' ')?;
        UnparsedPublicKey::new(&ED25519, lookup_key(node, boot_id)?.0)
            .verify(signed, signature)
            .ok()?;
        let uptime = Duration::from_millis(u64::from_be_bytes(*uptime));
        Some(Self {
            node,
            boot_id,
            stage,
            uptime,
            bytes_written: u64::from_be_bytes(*bytes_written),
        })
    }
}

/// Verifies the crash announcements for one boot of a node. Its text form is 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey([u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&HEXLOWER.encode(&self.0))
    }
}

impl FromStr for PublicKey {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        HEXLOWER.decode(text.as_bytes()).ok().and_then(|b| b.try_into().ok()).map(Self).ok_or(())
    }
}

/// The random Ed25519 seed with which a crash kernel signs its announcements.
pub struct SecretKey(pub [u8; 32]);

impl SecretKey {
    pub fn public_key(&self) -> PublicKey {
        PublicKey(
            self.key_pair().public_key().as_ref().try_into().expect("Ed25519 keys have 32 bytes"),
        )
    }

    fn key_pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed")
    }
}

#[cfg(test)]
mod tests {
    use tierce_tests::fuzz;

    use super::*;

    const KEY: SecretKey = SecretKey([7; 32]);
    const ANNOUNCEMENT: CrashAnnouncement<'_> = CrashAnnouncement {
        node: "n1",
        boot_id: "4f",
        stage: DumpStage::Dumping,
        uptime: Duration::from_millis(0x1234),
        bytes_written: 9,
    };

    #[test]
    fn announcement_matches_wire_format_and_round_trips() {
        let datagram = ANNOUNCEMENT.to_signed_datagram(&KEY);
        let signed = b"TDMP\x01\x01\0\0\0\0\0\0\x12\x34\0\0\0\0\0\0\0\x094f n1";
        assert_eq!(datagram[..datagram.len() - SIGNATURE_BYTES], *signed);
        let key = KEY.public_key().to_string().parse().ok();
        assert_eq!(CrashAnnouncement::parse_and_verify(&datagram, |_, _| key), Some(ANNOUNCEMENT));
        assert_eq!(CrashAnnouncement::parse_and_verify(&datagram, |_, _| None), None);
    }

    #[test]
    fn verify_rejects_any_modified_datagram() {
        let (samples, key) = ([ANNOUNCEMENT.to_signed_datagram(&KEY)], KEY.public_key());
        bolero::check!().for_each(|bytes: &[u8]| {
            for datagram in fuzz::raw_and_mutated(&samples, bytes) {
                let is_accepted =
                    CrashAnnouncement::parse_and_verify(&datagram, |_, _| Some(key)).is_some();
                assert_eq!(is_accepted, datagram == samples[0]);
            }
        });
    }
}
