//! OSPFv2 packets (RFC 2328 appendix A.3): decoders that never panic, and encoders for our packets.
//!
//! Decoding has three steps: `PacketHeader::decode`, then `auth::verify_packet`, then
//! `PacketBody::decode`. Each can refuse a packet for a different reason, and an operator needs to
//! know which. A decoder allocates memory in proportion to the packet's real size, never according
//! to a count field in the packet.

pub mod auth;
pub mod lsa;

use std::net::Ipv4Addr;

use auth::OspfAuthKey;
use lsa::{Lsa, LsaHeader, LsaKey};

/// The multicast group of all OSPF routers on a link.
pub const ALL_SPF_ROUTERS: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 5);

/// The multicast group of the designated router and its backup.
pub const ALL_D_ROUTERS: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 6);

pub const HEADER_LEN: usize = 24;

/// Options bit: the area accepts AS-external-LSAs, so it is neither stub nor NSSA.
pub const OPTION_E: u8 = 0x02;

/// Options bit: the area is an NSSA (RFC 3101).
pub const OPTION_N: u8 = 0x08;

/// Marks the first database description of an exchange.
pub const DD_INIT: u8 = 4;

/// More database descriptions follow.
pub const DD_MORE: u8 = 2;

/// The sender is the master of the database exchange.
pub const DD_MASTER: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketError {
    Malformed(&'static str),
    Authentication(&'static str),
}

/// The common packet header (RFC 2328 appendix A.3.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PacketHeader {
    pub packet_type: u8,
    /// In octets, including the header but not the digest.
    pub length: usize,
    pub router_id: Ipv4Addr,
    pub area: Ipv4Addr,
}

/// Defined in RFC 2328 appendix A.3.2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hello {
    /// Mask of the link; means nothing on point-to-point links.
    pub mask: Ipv4Addr,
    /// The seconds between hellos. It is 0 for routers that send several a second.
    pub hello_interval: u16,
    /// A bit set of `OPTION_E`, `OPTION_N` and others.
    pub options: u8,
    /// Rank in the election of the designated router. 0 means ineligible.
    pub priority: u8,
    /// In seconds.
    pub dead_interval: u32,
    /// Address of the designated router as the sender sees it, or 0.0.0.0.
    pub dr: Ipv4Addr,
    /// Address of the backup designated router as the sender sees it, or 0.0.0.0.
    pub bdr: Ipv4Addr,
    /// Ids of the routers from which the sender has recently received a hello.
    pub neighbours: Vec<Ipv4Addr>,
}

/// Defined in RFC 2328 appendix A.3.3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseDescription {
    pub mtu: u16,
    pub options: u8,
    /// A bit set of `DD_INIT`, `DD_MORE` and `DD_MASTER`.
    pub flags: u8,
    pub sequence: u32,
    pub lsa_headers: Vec<LsaHeader>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PacketBody<'a> {
    Hello(Hello),
    Description(DatabaseDescription),
    Request(Vec<LsaKey>),
    Update(Vec<Lsa<'a>>),
    Ack(Vec<LsaHeader>),
}

pub(crate) struct PacketReader<'a>(pub(crate) &'a [u8]);

impl<'a> PacketReader<'a> {
    pub(crate) fn take<const N: usize>(&mut self) -> Result<&'a [u8; N], PacketError> {
        let (first, rest) =
            self.0.split_first_chunk::<N>().ok_or(PacketError::Malformed("it is truncated"))?;
        self.0 = rest;
        Ok(first)
    }

    pub(crate) fn read_u8(&mut self) -> Result<u8, PacketError> {
        self.take::<1>().map(|[octet]| *octet)
    }

    pub(crate) fn read_u16(&mut self) -> Result<u16, PacketError> {
        self.take().copied().map(u16::from_be_bytes)
    }

    pub(crate) fn read_u32(&mut self) -> Result<u32, PacketError> {
        self.take().copied().map(u32::from_be_bytes)
    }

    pub(crate) fn read_address(&mut self) -> Result<Ipv4Addr, PacketError> {
        self.take::<4>().copied().map(Ipv4Addr::from)
    }

    fn read_remaining_items<T>(
        &mut self,
        item: impl Fn(&mut Self) -> Result<T, PacketError>,
    ) -> Result<Vec<T>, PacketError> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            items.push(item(self)?);
        }
        Ok(items)
    }
}

impl PacketHeader {
    /// `octets` is the whole IP payload.
    ///
    /// # Errors
    ///
    /// Fails if the packet is truncated, is not OSPFv2, or has an invalid length field.
    pub fn decode(octets: &[u8]) -> Result<Self, PacketError> {
        let mut reader = PacketReader(octets);
        if reader.read_u8()? != 2 {
            return Err(PacketError::Malformed("it is not OSPF version 2"));
        }
        let (kind, length) = (reader.read_u8()?, usize::from(reader.read_u16()?));
        let (router_id, area) = (reader.read_address()?, reader.read_address()?);
        if !(HEADER_LEN..=octets.len()).contains(&length) {
            return Err(PacketError::Malformed("its length is wrong"));
        }
        Ok(Self { packet_type: kind, length, router_id, area })
    }
}

impl<'a> PacketBody<'a> {
    /// `octets` is the whole packet, which the caller must have authenticated.
    ///
    /// # Errors
    ///
    /// Fails if the packet type is unknown, or if the body is truncated or has an invalid length,
    /// count or LSA type.
    pub fn decode(header: &PacketHeader, octets: &'a [u8]) -> Result<Self, PacketError> {
        let body = octets.get(HEADER_LEN..header.length);
        let mut reader = PacketReader(body.ok_or(PacketError::Malformed("its length is wrong"))?);
        match header.packet_type {
            1 => Hello::decode(&mut reader).map(Self::Hello),
            2 => DatabaseDescription::decode(&mut reader).map(Self::Description),
            3 => reader.read_remaining_items(LsaKey::decode).map(Self::Request),
            4 => {
                let count = reader.read_u32()?;
                let lsas = reader.read_remaining_items(Lsa::decode)?;
                if usize::try_from(count) != Ok(lsas.len()) {
                    return Err(PacketError::Malformed("its count of LSAs is wrong"));
                }
                Ok(Self::Update(lsas))
            }
            5 => reader.read_remaining_items(LsaHeader::decode).map(Self::Ack),
            _ => Err(PacketError::Malformed("its type is unknown")),
        }
    }

    /// Encodes the whole packet, signed with the first key if there is one. `crypto_sequence`
    /// protects against replays, and must never decrease.
    pub fn encode(
        &self,
        router_id: Ipv4Addr,
        area: Ipv4Addr,
        keys: &[OspfAuthKey],
        crypto_sequence: u32,
    ) -> Vec<u8> {
        let mut out = vec![2, self.packet_type(), 0, 0];
        out.extend_from_slice(&router_id.octets());
        out.extend_from_slice(&area.octets());
        out.resize(HEADER_LEN, 0);
        match self {
            Self::Hello(hello) => hello.encode(&mut out),
            Self::Description(description) => description.encode(&mut out),
            Self::Request(keys) => keys.iter().for_each(|key| key.encode(&mut out)),
            Self::Update(lsas) => {
                out.extend_from_slice(&(lsas.len() as u32).to_be_bytes());
                for lsa in lsas {
                    out.extend_from_slice(lsa.as_bytes());
                }
            }
            Self::Ack(headers) => headers.iter().for_each(|header| header.encode(&mut out)),
        }
        let length = (out.len() as u16).to_be_bytes();
        out[2..4].copy_from_slice(&length);
        auth::sign_or_checksum(out, keys.first(), crypto_sequence)
    }

    fn packet_type(&self) -> u8 {
        match self {
            Self::Hello(_) => 1,
            Self::Description(_) => 2,
            Self::Request(_) => 3,
            Self::Update(_) => 4,
            Self::Ack(_) => 5,
        }
    }
}

impl Hello {
    fn decode(reader: &mut PacketReader<'_>) -> Result<Self, PacketError> {
        Ok(Self {
            mask: reader.read_address()?,
            hello_interval: reader.read_u16()?,
            options: reader.read_u8()?,
            priority: reader.read_u8()?,
            dead_interval: reader.read_u32()?,
            dr: reader.read_address()?,
            bdr: reader.read_address()?,
            neighbours: reader.read_remaining_items(PacketReader::read_address)?,
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.mask.octets());
        out.extend_from_slice(&self.hello_interval.to_be_bytes());
        out.extend_from_slice(&[self.options, self.priority]);
        out.extend_from_slice(&self.dead_interval.to_be_bytes());
        for address in [&self.dr, &self.bdr].into_iter().chain(&self.neighbours) {
            out.extend_from_slice(&address.octets());
        }
    }
}

impl DatabaseDescription {
    fn decode(reader: &mut PacketReader<'_>) -> Result<Self, PacketError> {
        Ok(Self {
            mtu: reader.read_u16()?,
            options: reader.read_u8()?,
            flags: reader.read_u8()?,
            sequence: reader.read_u32()?,
            lsa_headers: reader.read_remaining_items(LsaHeader::decode)?,
        })
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.mtu.to_be_bytes());
        out.extend_from_slice(&[self.options, self.flags]);
        out.extend_from_slice(&self.sequence.to_be_bytes());
        self.lsa_headers.iter().for_each(|header| header.encode(out));
    }
}

/// Reserves space for the IP header, the OSPF header and the longest digest.
pub(crate) fn max_body_len(mtu: u16) -> usize {
    usize::from(mtu).saturating_sub(20 + HEADER_LEN + auth::MAX_DIGEST_LEN)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::auth::{AuthAlgorithm, OspfAuthKey};

    const LOCAL_ID: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

    fn sample_bodies() -> Vec<PacketBody<'static>> {
        let key = LsaKey {
            ls_type: lsa::LS_TYPE_ROUTER,
            link_state_id: LOCAL_ID,
            advertising_router: LOCAL_ID,
        };
        let lsa = Lsa::new(key, OPTION_E, lsa::INITIAL_SEQUENCE, &lsa::encode_router_body(0, &[]));
        let header = lsa.header();
        let hello = Hello {
            mask: Ipv4Addr::new(255, 255, 255, 0),
            hello_interval: 10,
            options: OPTION_E,
            priority: 0,
            dead_interval: 40,
            dr: LOCAL_ID,
            bdr: Ipv4Addr::UNSPECIFIED,
            neighbours: vec![Ipv4Addr::new(10, 0, 0, 9)],
        };
        let description = DatabaseDescription {
            mtu: 1_500,
            options: OPTION_E,
            flags: DD_INIT | DD_MORE,
            sequence: 7,
            lsa_headers: vec![header; 2],
        };
        vec![
            PacketBody::Hello(hello),
            PacketBody::Description(description),
            PacketBody::Request(vec![header.key]),
            PacketBody::Update(vec![lsa; 2]),
            PacketBody::Ack(vec![header]),
        ]
    }

    #[test]
    fn packets_round_trip_with_every_authentication_type() {
        let keys = [AuthAlgorithm::Md5, AuthAlgorithm::HmacSha256]
            .map(|algorithm| vec![OspfAuthKey::new(3, algorithm, b"secret").unwrap()]);
        for keys in keys.iter().map(Vec::as_slice).chain([&[][..]]) {
            for body in sample_bodies() {
                let octets = body.encode(LOCAL_ID, Ipv4Addr::UNSPECIFIED, keys, 99);
                let header = PacketHeader::decode(&octets).unwrap();
                assert_eq!((header.router_id, header.area), (LOCAL_ID, Ipv4Addr::UNSPECIFIED));
                let crypto_sequence = auth::verify_packet(&header, &octets, keys).unwrap();
                assert_eq!(crypto_sequence, (!keys.is_empty()).then_some(99));
                assert_eq!(PacketBody::decode(&header, &octets), Ok(body));
            }
        }
    }

    #[test]
    fn truncated_packet_is_rejected() {
        for body in sample_bodies() {
            let octets = body.encode(LOCAL_ID, LOCAL_ID, &[], 0);
            for length in 0..octets.len() {
                assert!(PacketHeader::decode(&octets[..length]).is_err());
            }
        }
    }
}
