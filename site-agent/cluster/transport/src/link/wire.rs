//! The format of a datagram.
//!
//! | bytes | field |
//! |---|---|
//! | 2 | `tm` |
//! | 1 | version |
//! | 1 | stream: 0 for messages, 1 to 8 for pings of path 0 to 7 |
//! | 4 | key: which of the site's keys |
//! | 4 | from: node |
//! | 4 | to: node, or 0 if several nodes get the same datagram |
//! | 8 | incarnation: random, chosen when the sender starts |
//! | 8 | counter: how many datagrams this incarnation has sealed |
//! | | encrypted: a ping or messages, then 16 bytes that authenticate the whole datagram |
//!
//! Numbers are big-endian. Every length is checked before it is used, and no decoder panics.

use super::keys::KeyId;
use crate::limits::{MAX_MESSAGE_BYTES, MAX_NETWORK_PATHS, MAX_SITE_KEYS};
use tierce_ring::NodeId;

pub const HEADER_BYTES: usize = 32;
/// The AES-GCM authentication tag at the end of every datagram.
pub const AUTH_TAG_BYTES: usize = 16;
pub const PROTOCOL_VERSION: u8 = 1;

const MAGIC: [u8; 2] = *b"tm";
/// This bit of a chunk's length prefix marks a fragment. The other 15 bits are the length.
const FRAGMENT_FLAG: u16 = 0x8000;
/// A fragment's header has a length prefix of 2 bytes, and 4 bytes each for the message id, the
/// offset and the total length.
pub(crate) const FRAGMENT_HEADER_BYTES: usize = 2 + 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Too short, or without the magic bytes.
    #[error("not a membership datagram")]
    UnknownProtocol,
    #[error("unsupported protocol version {0}; expected 1")]
    UnsupportedVersion(u8),
    #[error("invalid {0}")]
    InvalidField(&'static str),
}

/// The kind of a datagram. The receiver detects replays separately for messages and for each path's
/// pings. With one shared replay window, a ping on a slow path would be rejected as too old after
/// thousands of messages had overtaken it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    Messages,
    /// The value is the sender's path index.
    Pings(u8),
}

/// The header, which is authenticated but not encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramHeader {
    pub stream: Stream,
    pub key_id: KeyId,
    pub from: NodeId,
    /// The recipient. `None` if several nodes get the same datagram.
    pub to: Option<NodeId>,
    /// Chosen at random each time the sender starts.
    pub incarnation: u64,
    /// Counts this incarnation's datagrams from 1, and serves as the nonce.
    pub datagram_counter: u64,
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<u32> {
    bytes.get(offset..)?.first_chunk().map(|four| u32::from_be_bytes(*four))
}

fn read_u64(bytes: &[u8], offset: usize) -> Option<u64> {
    bytes.get(offset..)?.first_chunk().map(|eight| u64::from_be_bytes(*eight))
}

impl DatagramHeader {
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        out[..2].copy_from_slice(&MAGIC);
        out[2] = PROTOCOL_VERSION;
        out[3] = match self.stream {
            Stream::Messages => 0,
            Stream::Pings(path) => path + 1,
        };
        let to = self.to.map_or(0, |NodeId(id)| id);
        out[4..8].copy_from_slice(&self.key_id.0.to_be_bytes());
        out[8..12].copy_from_slice(&self.from.0.to_be_bytes());
        out[12..16].copy_from_slice(&to.to_be_bytes());
        out[16..24].copy_from_slice(&self.incarnation.to_be_bytes());
        out[24..].copy_from_slice(&self.datagram_counter.to_be_bytes());
        out
    }

    /// Parses the header of a whole datagram, without authenticating it.
    ///
    /// # Errors
    ///
    /// Fails if the datagram is too short, has the wrong magic or version, or names an invalid
    /// stream or sender.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        if bytes.len() < HEADER_BYTES + AUTH_TAG_BYTES || bytes[..2] != MAGIC {
            return Err(DecodeError::UnknownProtocol);
        }
        if bytes[2] != PROTOCOL_VERSION {
            return Err(DecodeError::UnsupportedVersion(bytes[2]));
        }
        let stream = match bytes[3] {
            0 => Stream::Messages,
            n if usize::from(n) <= MAX_NETWORK_PATHS => Stream::Pings(n - 1),
            _ => return Err(DecodeError::InvalidField("stream")),
        };
        let u32_at = |offset| read_u32(bytes, offset).ok_or(DecodeError::UnknownProtocol);
        let u64_at = |offset| read_u64(bytes, offset).ok_or(DecodeError::UnknownProtocol);
        let from = NodeId(u32_at(8)?);
        if from == NodeId(0) {
            return Err(DecodeError::InvalidField("sender"));
        }
        let to = Some(NodeId(u32_at(12)?)).filter(|to| *to != NodeId(0));
        Ok(Self {
            stream,
            key_id: KeyId(u32_at(4)?),
            from,
            to,
            incarnation: u64_at(16)?,
            datagram_counter: u64_at(24)?,
        })
    }
}

/// The part of a ping that acknowledges the last ping received in the opposite direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PingEcho {
    /// The incarnation that sent the echoed ping. Zero if no ping was received.
    pub incarnation: u64,
    pub seq: u32,
    /// The time between receiving the echoed ping and sending this echo.
    pub echo_delay_us: u32,
    /// The sequence number of the last received MTU probe, which is a ping larger than
    /// `SAFE_DATAGRAM_BYTES`.
    pub last_mtu_probe_seq: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ping {
    /// Counted separately for each path, starting at 1.
    pub seq: u32,
    /// True if the sender has verified the receiver's incarnation (the one in `echo`), and so
    /// accepts its messages. If false, the receiver replies at once to complete the handshake.
    pub accepts_messages: bool,
    /// The sender is shutting down, so the receiver can treat it as unreachable without waiting for
    /// a timeout.
    pub is_leaving: bool,
    pub echo: PingEcho,
    pub known_key_ids: Vec<KeyId>,
}

const ACCEPTS_MESSAGES_FLAG: u8 = 1;
const LEAVING_FLAG: u8 = 2;
/// The length of an encoded ping without its list of key ids.
const PING_FIXED_BYTES: usize = 2 + 4 + 8 + 4 + 4 + 4;

impl Ping {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let keys = &self.known_key_ids[..self.known_key_ids.len().min(MAX_SITE_KEYS)];
        let flag = |on, bit| if on { bit } else { 0 };
        out.push(
            flag(self.accepts_messages, ACCEPTS_MESSAGES_FLAG)
                | flag(self.is_leaving, LEAVING_FLAG),
        );
        out.push(keys.len() as u8);
        out.extend(self.seq.to_be_bytes());
        out.extend(self.echo.incarnation.to_be_bytes());
        out.extend(self.echo.seq.to_be_bytes());
        out.extend(self.echo.echo_delay_us.to_be_bytes());
        out.extend(self.echo.last_mtu_probe_seq.to_be_bytes());
        out.extend(keys.iter().flat_map(|key| key.0.to_be_bytes()));
    }

    /// Ignores trailing bytes, which are the padding of MTU probes.
    ///
    /// # Errors
    ///
    /// Fails if the ping is truncated, or lists more than `MAX_SITE_KEYS` keys.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let truncated = DecodeError::InvalidField("length");
        let [flags, count, ..] = *bytes else { return Err(truncated) };
        if usize::from(count) > MAX_SITE_KEYS {
            return Err(DecodeError::InvalidField("number of keys"));
        }
        let u32_at = |offset| read_u32(bytes, offset).ok_or(truncated);
        let keys = (0..usize::from(count)).map(|n| u32_at(PING_FIXED_BYTES + 4 * n).map(KeyId));
        Ok(Self {
            seq: u32_at(2)?,
            accepts_messages: flags & ACCEPTS_MESSAGES_FLAG != 0,
            is_leaving: flags & LEAVING_FLAG != 0,
            echo: PingEcho {
                incarnation: read_u64(bytes, 6).ok_or(truncated)?,
                seq: u32_at(14)?,
                echo_delay_us: u32_at(18)?,
                last_mtu_probe_seq: u32_at(22)?,
            },
            known_key_ids: keys.collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageChunk<'a> {
    Whole(&'a [u8]),
    /// A part of a message that is too large for one datagram.
    Fragment {
        message_id: u32,
        /// In bytes from the start of the message.
        offset: usize,
        total_len: usize,
        bytes: &'a [u8],
    },
}

impl MessageChunk<'_> {
    /// Appends the chunk to `out`. Panics if its payload is 32 KiB or more.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let bytes = match *self {
            MessageChunk::Whole(bytes) => {
                out.extend((bytes.len() as u16).to_be_bytes());
                bytes
            }
            MessageChunk::Fragment { message_id, offset, total_len, bytes } => {
                out.extend((bytes.len() as u16 | FRAGMENT_FLAG).to_be_bytes());
                for number in [message_id, offset as u32, total_len as u32] {
                    out.extend(number.to_be_bytes());
                }
                bytes
            }
        };
        assert!(bytes.len() < usize::from(FRAGMENT_FLAG), "chunk length must fit 15 bits");
        out.extend_from_slice(bytes);
    }
}

/// Iterates over the chunks of a decrypted payload, and stops after the first error.
#[derive(Clone, Debug)]
pub struct ChunkIter<'a>(pub &'a [u8]);

impl<'a> ChunkIter<'a> {
    fn decode_chunk(&mut self) -> Option<MessageChunk<'a>> {
        let (prefix, rest) = self.0.split_first_chunk()?;
        let prefix = u16::from_be_bytes(*prefix);
        let length = usize::from(prefix & !FRAGMENT_FLAG);
        if prefix & FRAGMENT_FLAG == 0 {
            let (bytes, rest) = rest.split_at_checked(length)?;
            self.0 = rest;
            return Some(MessageChunk::Whole(bytes));
        }
        let message_id = read_u32(rest, 0)?;
        let (offset, total_len) = (read_u32(rest, 4)? as usize, read_u32(rest, 8)? as usize);
        let (bytes, rest) = rest.get(12..)?.split_at_checked(length)?;
        let fits = total_len <= MAX_MESSAGE_BYTES
            && length > 0
            && offset.checked_add(length)? <= total_len;
        self.0 = rest;
        fits.then_some(MessageChunk::Fragment { message_id, offset, total_len, bytes })
    }
}

impl<'a> Iterator for ChunkIter<'a> {
    type Item = Result<MessageChunk<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let chunk = self.decode_chunk();
        if chunk.is_none() {
            self.0 = &[];
        }
        Some(chunk.ok_or(DecodeError::InvalidField("content")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_header() -> DatagramHeader {
        DatagramHeader {
            stream: Stream::Pings(7),
            key_id: KeyId(0xaabb_ccdd),
            from: NodeId(1),
            to: Some(NodeId(2)),
            incarnation: 3,
            datagram_counter: 4,
        }
    }

    /// Other releases must be able to read this encoding. Any change needs a new protocol version.
    #[test]
    fn version_1_encoding_matches_golden_bytes() {
        let golden = [
            b't', b'm', 1, 8, 0xaa, 0xbb, 0xcc, 0xdd, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0,
            3, 0, 0, 0, 0, 0, 0, 0, 4,
        ];
        assert_eq!(sample_header().encode(), golden);
        let echo = PingEcho { incarnation: 1, seq: 2, echo_delay_us: 3, last_mtu_probe_seq: 4 };
        let ping = Ping {
            seq: 5,
            accepts_messages: true,
            is_leaving: true,
            echo,
            known_key_ids: vec![KeyId(0x0102_0304)],
        };
        let mut bytes = Vec::new();
        ping.encode(&mut bytes);
        let golden = [
            3, 1, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 4, 1, 2, 3,
            4,
        ];
        assert_eq!(bytes, golden);
        bytes.clear();
        MessageChunk::Whole(b"ab").encode(&mut bytes);
        MessageChunk::Fragment { message_id: 1, offset: 2, total_len: 9, bytes: b"c" }
            .encode(&mut bytes);
        assert_eq!(bytes, b"\0\x02ab\x80\x01\0\0\0\x01\0\0\0\x02\0\0\0\x09c");
    }

    #[test]
    fn decode_distinguishes_wrong_version_from_wrong_magic() {
        let mut bytes = sample_header().encode().to_vec();
        bytes.extend([0; AUTH_TAG_BYTES]);
        assert_eq!(DatagramHeader::decode(&bytes), Ok(sample_header()));
        bytes[2] = 2;
        assert_eq!(DatagramHeader::decode(&bytes), Err(DecodeError::UnsupportedVersion(2)));
        bytes[0] = 0;
        assert_eq!(DatagramHeader::decode(&bytes), Err(DecodeError::UnknownProtocol));
    }

    #[test]
    fn fuzzed_input_is_rejected_or_round_trips() {
        let mut samples = vec![sample_header().encode().to_vec(), Vec::new(), Vec::new()];
        samples[0].extend([0; AUTH_TAG_BYTES]);
        Ping { seq: 7, known_key_ids: vec![KeyId(1), KeyId(2)], ..Ping::default() }
            .encode(&mut samples[1]);
        MessageChunk::Whole(b"whole").encode(&mut samples[2]);
        MessageChunk::Fragment { message_id: 1, offset: 0, total_len: 5, bytes: b"part" }
            .encode(&mut samples[2]);
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in tierce_tests::fuzz::raw_and_mutated(&samples, bytes) {
                if let Ok(header) = DatagramHeader::decode(&input) {
                    assert_eq!(header.encode(), input[..HEADER_BYTES]);
                }
                if let Ok(ping) = Ping::decode(&input) {
                    let mut reencoded = Vec::new();
                    ping.encode(&mut reencoded);
                    assert_eq!(Ping::decode(&reencoded), Ok(ping));
                }
                let mut reencoded = Vec::new();
                let is_valid =
                    ChunkIter(&input).all(|chunk| chunk.map(|p| p.encode(&mut reencoded)).is_ok());
                assert!(input.starts_with(&reencoded));
                assert!(!is_valid || reencoded == input);
            }
        });
    }
}
