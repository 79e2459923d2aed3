//! Link-state advertisements (RFC 2328 appendix A.4): their header, their checksum, and the two
//! kinds that a host originates.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::{PacketError, PacketReader};
use crate::limits::MAX_AGE;
use crate::metric::Metric;

pub const LSA_HEADER_LEN: usize = 20;

pub const LS_TYPE_ROUTER: u8 = 1;

pub const LS_TYPE_AS_EXTERNAL: u8 = 5;

/// `InitialSequenceNumber` of RFC 2328 section 12.1.6.
pub const INITIAL_SEQUENCE: i32 = i32::MIN + 1;

/// An LSA that reaches this sequence number must be flushed before its numbering can start again.
pub const MAX_SEQUENCE: i32 = i32::MAX;

/// The E-bit of a router-LSA: the router originates external routes.
pub const ROUTER_FLAG_EXTERNAL: u8 = 0x02;

/// The H-bit of a router-LSA: the router is a host and must not carry transit traffic (RFC 8770).
pub const ROUTER_FLAG_HOST: u8 = 0x80;

/// Identifies an LSA across all of its instances (RFC 2328 section 12.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LsaKey {
    pub ls_type: u8,
    pub link_state_id: Ipv4Addr,
    pub advertising_router: Ipv4Addr,
}

/// An LSA's header, which names one instance of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LsaHeader {
    /// Seconds since the instance was originated. At [`MAX_AGE`], routers remove the LSA.
    pub age: u16,
    pub options: u8,
    pub key: LsaKey,
    /// Of two instances of an LSA, the one with the higher number is newer.
    pub sequence: i32,
    /// Fletcher checksum over everything but the age.
    pub checksum: u16,
    /// In octets, including the header.
    pub length: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lsa<'a> {
    header: LsaHeader,
    octets: Cow<'a, [u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouterLink {
    PointToPoint {
        neighbour_id: Ipv4Addr,
        local_address: Ipv4Addr,
    },
    /// A link to a broadcast network.
    Transit {
        /// The interface address of the designated router.
        dr: Ipv4Addr,
        local_address: Ipv4Addr,
    },
    Stub {
        prefix: Ipv4Net,
        metric: u16,
    },
}

impl LsaKey {
    pub(super) fn decode(reader: &mut PacketReader<'_>) -> Result<Self, PacketError> {
        let kind = reader.read_u32()?;
        let kind =
            u8::try_from(kind).map_err(|_| PacketError::Malformed("an LSA type is too high"))?;
        Ok(Self {
            ls_type: kind,
            link_state_id: reader.read_address()?,
            advertising_router: reader.read_address()?,
        })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&u32::from(self.ls_type).to_be_bytes());
        out.extend_from_slice(&self.link_state_id.octets());
        out.extend_from_slice(&self.advertising_router.octets());
    }
}

impl LsaHeader {
    pub(super) fn decode(reader: &mut PacketReader<'_>) -> Result<Self, PacketError> {
        let (age, options, kind) = (reader.read_u16()?, reader.read_u8()?, reader.read_u8()?);
        let key = LsaKey {
            ls_type: kind,
            link_state_id: reader.read_address()?,
            advertising_router: reader.read_address()?,
        };
        let sequence = reader.read_u32()?.cast_signed();
        let (checksum, length) = (reader.read_u16()?, reader.read_u16()?);
        // The top bit of the age means "do not age" (RFC 4136). We ignore it.
        Ok(Self { age: (age & 0x7fff).min(MAX_AGE), options, key, sequence, checksum, length })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.age.to_be_bytes());
        out.extend_from_slice(&[self.options, self.key.ls_type]);
        out.extend_from_slice(&self.key.link_state_id.octets());
        out.extend_from_slice(&self.key.advertising_router.octets());
        out.extend_from_slice(&self.sequence.to_be_bytes());
        out.extend_from_slice(&self.checksum.to_be_bytes());
        out.extend_from_slice(&self.length.to_be_bytes());
    }

    /// An LSA at MaxAge is being flushed from the area.
    pub fn is_max_age(&self) -> bool {
        self.age == MAX_AGE
    }

    /// Returns `Greater` if `self` is the newer instance (RFC 2328 section 13.1). Unlike the RFC,
    /// this ignores ages below MaxAge. That is enough, because the speaker compares only its own
    /// LSAs, and each of their instances has a new sequence number.
    pub fn cmp_instance(&self, other: &Self) -> Ordering {
        let rank = |header: &Self| (header.sequence, header.checksum, header.is_max_age());
        rank(self).cmp(&rank(other))
    }
}

impl<'a> Lsa<'a> {
    pub(super) fn decode(reader: &mut PacketReader<'a>) -> Result<Self, PacketError> {
        let input = reader.0;
        let header = LsaHeader::decode(reader)?;
        let length = usize::from(header.length);
        if !(LSA_HEADER_LEN..=input.len()).contains(&length) {
            return Err(PacketError::Malformed("the length of an LSA is wrong"));
        }
        let (octets, rest) = input.split_at(length);
        reader.0 = rest;
        Ok(Self { header, octets: Cow::Borrowed(octets) })
    }

    /// Sets the age to 0, and computes the length and the checksum.
    pub fn new(key: LsaKey, options: u8, sequence: i32, body: &[u8]) -> Lsa<'static> {
        let length = (LSA_HEADER_LEN + body.len()) as u16;
        let mut header = LsaHeader { age: 0, options, key, sequence, checksum: 0, length };
        let mut octets = Vec::with_capacity(length.into());
        header.encode(&mut octets);
        octets.extend_from_slice(body);
        let sum = fletcher_checksum(&octets);
        octets[16..18].copy_from_slice(&sum);
        header.checksum = u16::from_be_bytes(sum);
        Lsa { header, octets: Cow::Owned(octets) }
    }

    pub fn header(&self) -> LsaHeader {
        self.header
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.octets
    }

    pub fn body(&self) -> &[u8] {
        &self.octets[LSA_HEADER_LEN..]
    }

    pub fn has_valid_checksum(&self) -> bool {
        let (a, b) = fletcher_sums(&self.octets);
        self.header.checksum != 0 && (a, b) == (0, 0)
    }

    /// The checksum stays valid, because it does not cover the age.
    pub fn with_age(&self, age: u16) -> Lsa<'static> {
        let mut octets = self.octets.to_vec();
        octets[..2].copy_from_slice(&age.to_be_bytes());
        Lsa { header: LsaHeader { age, ..self.header }, octets: Cow::Owned(octets) }
    }
}

/// Links to routers and transit networks get the maximum cost, so that even a router that ignores
/// the H-bit avoids paths through this host. The cost of the path *to* this host is set by the
/// other routers.
pub fn encode_router_body(flags: u8, links: &[RouterLink]) -> Vec<u8> {
    let mut body = vec![flags, 0];
    body.extend_from_slice(&(links.len() as u16).to_be_bytes());
    for link in links {
        let (id, data, kind, metric) = match *link {
            RouterLink::PointToPoint { neighbour_id: id, local_address: address } => {
                (id, address, 1, u16::MAX)
            }
            RouterLink::Transit { dr, local_address: address } => (dr, address, 2, u16::MAX),
            RouterLink::Stub { prefix, metric } => (prefix.network(), prefix.netmask(), 3, metric),
        };
        body.extend_from_slice(&id.octets());
        body.extend_from_slice(&data.octets());
        body.extend_from_slice(&[kind, 0]);
        body.extend_from_slice(&metric.to_be_bytes());
    }
    body
}

/// Returns the link state id of an external LSA, which may have host bits set (RFC 2328 section
/// 12.1.4). Setting all but the highest one encodes the length, so only a /32 can share an id with
/// another prefix. The default route must have the id 0.
pub(crate) fn external_id(prefix: Ipv4Net) -> Ipv4Addr {
    let host_bits = if prefix.prefix_len() == 0 { 0 } else { prefix.hostmask().to_bits() >> 1 };
    prefix.network() | Ipv4Addr::from_bits(host_bits)
}

/// The body of an AS-external-LSA with a metric of type 2, which outweighs any path cost.
pub fn encode_external_body(prefix: Ipv4Net, metric: Metric, tag: u32) -> Vec<u8> {
    let mut body = prefix.netmask().octets().to_vec();
    body.extend_from_slice(&(0x8000_0000 | metric.0).to_be_bytes());
    body.extend_from_slice(&[0; 4]); // Forwarding address: to the originator itself.
    body.extend_from_slice(&tag.to_be_bytes());
    body
}

/// Both sums of the Fletcher checksum (RFC 905 annex B) over all but the age.
fn fletcher_sums(lsa: &[u8]) -> (u32, u32) {
    lsa[2..].iter().fold((0, 0), |(a, b), octet| {
        let a = (a + u32::from(*octet)) % 255;
        (a, (b + a) % 255)
    })
}

/// The checksum field of `lsa` must be zero.
fn fletcher_checksum(lsa: &[u8]) -> [u8; 2] {
    let (a, b) = fletcher_sums(lsa);
    // The checksum is at offsets 16 and 17. Count the octets after offset 16.
    let trailing_len = (lsa.len() - 17) as u32 % 255;
    let first = (trailing_len * a + 255 - b) % 255;
    let second = (510 - a - first) % 255;
    // The sums are modulo 255, so 255 can replace 0. A checksum of 0 is not allowed (RFC 2328
    // section 12.1.7).
    [first, second].map(|octet| if octet == 0 { 255 } else { octet as u8 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL_ID: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    fn router_lsa(sequence: i32, body: &[u8]) -> Lsa<'static> {
        Lsa::new(
            LsaKey {
                ls_type: LS_TYPE_ROUTER,
                link_state_id: LOCAL_ID,
                advertising_router: LOCAL_ID,
            },
            2,
            sequence,
            body,
        )
    }

    #[test]
    fn checksum_is_valid_and_detects_flipped_bit() {
        for (length, sequence) in (0..600_usize).zip(INITIAL_SEQUENCE..) {
            let body: Vec<u8> = (0..length).map(|n| (n * 7 + length) as u8).collect();
            let lsa = router_lsa(sequence, &body);
            assert!(lsa.has_valid_checksum(), "{length} octets");
            assert!(lsa.with_age(77).has_valid_checksum(), "the age is not covered");
            let mut octets = lsa.as_bytes().to_vec();
            octets[2 + length % 18] ^= 1;
            let broken = Lsa { header: lsa.header(), octets: octets.into() };
            assert!(!broken.has_valid_checksum(), "{length} octets");
        }
    }

    #[test]
    fn instances_are_ordered_by_sequence_then_max_age() {
        let (old, new) = (router_lsa(-5, b"x"), router_lsa(3, b"x"));
        assert_eq!(new.header().cmp_instance(&old.header()), Ordering::Greater);
        let flushed = old.with_age(MAX_AGE).header();
        assert_eq!(flushed.cmp_instance(&old.header()), Ordering::Greater);
        assert_eq!(flushed.cmp_instance(&new.header()), Ordering::Less);
        assert_eq!(old.with_age(9).header().cmp_instance(&old.header()), Ordering::Equal);
    }
}
