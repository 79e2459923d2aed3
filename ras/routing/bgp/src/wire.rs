//! Framing, and the few messages that this crate reads and writes.
//!
//! The netgauze codec encodes and decodes OPEN and UPDATE. This module handles the header,
//! KEEPALIVE and NOTIFICATION, because a header error must produce the NOTIFICATION that RFC 4271
//! section 6.1 names. A speaker does not need a peer's UPDATEs, so it does not decode them.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::{Buf, Bytes, BytesMut};
use ipnet::IpNet;
use netgauze_bgp_pkt::BgpMessage;
use netgauze_bgp_pkt::capabilities::{
    BgpCapability, FourOctetAsCapability, MultiProtocolExtensionsCapability,
};
use netgauze_bgp_pkt::community::{Community, LargeCommunity};
use netgauze_bgp_pkt::nlri::{Ipv4Unicast, Ipv4UnicastAddress, Ipv6Unicast, Ipv6UnicastAddress};
use netgauze_bgp_pkt::open::{BgpOpenMessage, BgpOpenMessageParameter};
use netgauze_bgp_pkt::path_attribute::{
    As4PathSegment, AsPath, AsPathSegmentType, Communities, LargeCommunities, LocalPreference,
    MpReach, MpUnreach, MultiExitDiscriminator, NextHop, Origin, PathAttribute, PathAttributeValue,
};
use netgauze_bgp_pkt::update::BgpUpdateMessage;
use netgauze_bgp_pkt::wire::deserializer::BgpParsingContext;
use netgauze_iana::address_family::AddressType;
use netgauze_parse_utils::WritablePdu;
use netgauze_parse_utils::reader::SliceReader;
use netgauze_parse_utils::traits::ParseFromWithOneInput;

use crate::limits::{MAX_MESSAGE_BYTES, MAX_PREFIXES_PER_UPDATE};
use crate::med::Asn;
use crate::offer::RouteOffer;

/// The placeholder for a four-octet AS number in a two-octet field (RFC 6793 section 9).
const AS_TRANS: u16 = 23_456;

/// Octets of marker, length and type.
const HEADER_LEN: usize = 19;

/// A NOTIFICATION: the reason for which a session ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notification {
    /// Error code (RFC 4271 section 4.5).
    pub code: u8,
    pub subcode: u8,
    /// The format depends on the code and subcode.
    pub data: Vec<u8>,
}

impl Notification {
    pub const BAD_PEER_AS: (u8, u8) = (2, 2);
    pub const BAD_BGP_IDENTIFIER: (u8, u8) = (2, 3);
    pub const UNACCEPTABLE_HOLD_TIME: (u8, u8) = (2, 6);
    pub const UNSUPPORTED_CAPABILITY: (u8, u8) = (2, 7);
    pub const HOLD_TIMER_EXPIRED: (u8, u8) = (4, 0);
    /// A message that the state machine does not expect in this state (RFC 6608).
    pub const UNEXPECTED_MESSAGE: (u8, u8) = (5, 0);
    /// The Cease subcode for a peer that has announced more prefixes than the receiver allows (RFC
    /// 4486).
    pub const MAX_PREFIXES_REACHED: (u8, u8) = (6, 1);
    /// The Cease subcode for a deliberate shutdown. It may carry a text for the peer's operator
    /// (RFC 9003).
    pub const ADMIN_SHUTDOWN: (u8, u8) = (6, 2);
    pub const CONNECTION_REJECTED: (u8, u8) = (6, 5);
    /// The connection is closed in favour of another one between the same peers (RFC 4486).
    pub const CONNECTION_COLLISION: (u8, u8) = (6, 7);
    /// The Cease subcode of RFC 9384.
    pub const BFD_DOWN: (u8, u8) = (6, 10);
    /// The peer has stopped reading (RFC 9687).
    pub const SEND_HOLD_TIMER_EXPIRED: (u8, u8) = (8, 0);

    pub fn new((code, subcode): (u8, u8), data: impl Into<Vec<u8>>) -> Self {
        Self { code, subcode, data: data.into() }
    }

    /// Builds an administrative shutdown that carries `text` for the peer's operator (RFC 9003).
    /// The text is truncated to 128 octets.
    pub fn shutdown(text: &str) -> Self {
        let mut end = text.len().min(128);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        let mut data = vec![end as u8];
        data.extend_from_slice(&text.as_bytes()[..end]);
        Self::new(Self::ADMIN_SHUTDOWN, data)
    }

    /// Truncates `data` to fit the maximum message size.
    pub fn encode(&self) -> Bytes {
        let data = &self.data[..self.data.len().min(MAX_MESSAGE_BYTES - HEADER_LEN - 2)];
        frame_message(3, &[&[self.code, self.subcode], data].concat())
    }

    fn decode(body: &[u8]) -> Self {
        // `Deframer::next_message` ensures that the body has two octets. The fallback to 0 only
        // rules out a panic.
        let octet = |offset| body.get(offset).copied().unwrap_or(0);
        Self { code: octet(0), subcode: octet(1), data: body.get(2..).unwrap_or(&[]).to_vec() }
    }
}

impl fmt::Display for Notification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match (self.code, self.subcode) {
            (1, _) => "message header error",
            (2, 2) => "bad peer AS",
            (2, 3) => "bad BGP identifier",
            (2, 6) => "unacceptable hold time",
            (2, 7) if self.data.first() == Some(&65) => "no support for four-octet AS numbers",
            (2, 7) => "unsupported capability",
            (2, _) => "OPEN error",
            (3, _) => "UPDATE error",
            (4, _) => "hold timer expired",
            (5, _) => "unexpected message",
            (6, 1) => "too many prefixes",
            (6, 2) => "administrative shutdown",
            (6, 5) => "connection rejected",
            (6, 7) => "connection collision",
            (6, 10) => "BFD down",
            (6, _) => "cease",
            (8, _) => "send hold timer expired",
            _ => "unknown reason",
        };
        write!(f, "{name} ({}/{})", self.code, self.subcode)?;
        // An administrative shutdown may carry a text for the operator, after one length octet (RFC
        // 9003).
        if (self.code, self.subcode) == Notification::ADMIN_SHUTDOWN
            && let Some(text) = self.data.get(1..).filter(|text| !text.is_empty())
        {
            write!(f, ": {:?}", String::from_utf8_lossy(text))?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum ReceivedMessage {
    Open(Box<BgpOpenMessage>),
    /// The raw message, including its header. [`decode_update`] parses it.
    Update(Bytes),
    Notification(Notification),
    Keepalive,
    /// The requested family is ignored, because all routes are sent again.
    RouteRefresh,
}

/// Splits a TCP byte stream into BGP messages.
#[derive(Debug, Default)]
pub struct Deframer {
    buffer: BytesMut,
}

impl Deframer {
    /// The caller must drain `next_message` before pushing again. That bounds the buffer to one
    /// message plus one read.
    pub fn push(&mut self, octets: &[u8]) {
        self.buffer.extend_from_slice(octets);
    }

    /// Returns `None` until a complete message is buffered.
    ///
    /// # Errors
    ///
    /// Returns the NOTIFICATION to send if the marker, length or type is invalid, or if an OPEN is
    /// malformed or not version 4.
    pub fn next_message(&mut self) -> Result<Option<ReceivedMessage>, Notification> {
        let Some(header) = self.buffer.get(..HEADER_LEN) else { return Ok(None) };
        if header[..16] != [0xff; 16] {
            return Err(Notification::new((1, 1), []));
        }
        let length = usize::from(u16::from_be_bytes([header[16], header[17]]));
        let kind = header[18];
        let valid_lengths = match kind {
            1 => 29..=MAX_MESSAGE_BYTES,
            2 | 5 => 23..=MAX_MESSAGE_BYTES,
            3 => 21..=MAX_MESSAGE_BYTES,
            4 => HEADER_LEN..=HEADER_LEN,
            _ => return Err(Notification::new((1, 3), [kind])),
        };
        if !valid_lengths.contains(&length) {
            return Err(Notification::new((1, 2), &header[16..18]));
        }
        if self.buffer.len() < length {
            return Ok(None);
        }
        let frame = self.buffer.split_to(length).freeze();
        Ok(Some(match kind {
            1 => ReceivedMessage::Open(Box::new(decode_open(&frame)?)),
            2 => ReceivedMessage::Update(frame),
            3 => ReceivedMessage::Notification(Notification::decode(&frame[HEADER_LEN..])),
            4 => ReceivedMessage::Keepalive,
            _ => ReceivedMessage::RouteRefresh,
        }))
    }
}

fn decode_open(frame: &[u8]) -> Result<BgpOpenMessage, Notification> {
    // An unsupported version must be reported before anything else (RFC 4271 section 6.2).
    if frame.get(HEADER_LEN) != Some(&4) {
        return Err(Notification::new((2, 1), 4_u16.to_be_bytes()));
    }
    // Parse leniently, because RFC 5492 lets peers offer capabilities that we do not understand.
    let mut context = parsing_context(true, false);
    match BgpMessage::parse(&mut SliceReader::new(frame), &mut context) {
        Ok(BgpMessage::Open(open)) => Ok(open),
        _ => Err(Notification::new((2, 0), [])),
    }
}

/// Decodes an UPDATE from a peer with four-octet AS numbers, strictly.
///
/// # Errors
///
/// Returns the NOTIFICATION "malformed attribute list" (3/1) unless `frame` is a valid UPDATE.
pub fn decode_update(frame: &[u8]) -> Result<BgpUpdateMessage, Notification> {
    let mut context = parsing_context(true, true);
    match BgpMessage::parse(&mut SliceReader::new(frame), &mut context) {
        Ok(BgpMessage::Update(update)) => Ok(update),
        _ => Err(Notification::new((3, 1), [])),
    }
}

fn parsing_context(asn4: bool, strict: bool) -> BgpParsingContext {
    use std::collections::HashMap;
    BgpParsingContext::new(asn4, HashMap::new(), HashMap::new(), strict, strict, strict, strict)
}

/// Offers four-octet AS numbers, IPv4 and IPv6 unicast and route refresh, but never graceful
/// restart.
pub fn encode_open(asn: Asn, hold_secs: u16, router_id: Ipv4Addr) -> Bytes {
    let families = [AddressType::Ipv4Unicast, AddressType::Ipv6Unicast];
    let multiprotocol = |family| {
        BgpCapability::MultiProtocolExtensions(MultiProtocolExtensionsCapability::new(family))
    };
    let mut capabilities: Vec<_> = families.into_iter().map(multiprotocol).collect();
    capabilities.push(BgpCapability::RouteRefresh);
    capabilities.push(BgpCapability::FourOctetAs(FourOctetAsCapability::new(asn.0)));
    let two_octet_asn = u16::try_from(asn.0).unwrap_or(AS_TRANS);
    let parameters = vec![BgpOpenMessageParameter::new_capabilities(capabilities)];
    encode_message(&BgpMessage::Open(BgpOpenMessage::new(
        two_octet_asn,
        hold_secs,
        router_id,
        parameters,
    )))
}

pub fn encode_keepalive() -> Bytes {
    frame_message(4, &[])
}

/// The attributes of a route that do not depend on its term or role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PathAttributeTemplate {
    pub local_as: Asn,
    /// An iBGP route has an empty AS path, and carries LOCAL_PREF.
    pub is_ibgp: bool,
    pub as_prepend_count: u8,
    pub next_hop_v4: Option<Ipv4Addr>,
    pub next_hop_v6: Option<Ipv6Addr>,
    /// Communities (RFC 1997), as 32-bit values.
    pub communities: Vec<u32>,
    /// Each is (global administrator, local data 1, local data 2), as in RFC 8092.
    pub large_communities: Vec<(u32, u32, u32)>,
}

impl PathAttributeTemplate {
    /// Fills in the next hop for the family of `local_ip`, unless that family has one.
    pub(crate) fn with_default_next_hop(mut self, local_ip: Option<IpAddr>) -> Self {
        match local_ip {
            Some(IpAddr::V4(ip)) => self.next_hop_v4 = self.next_hop_v4.or(Some(ip)),
            Some(IpAddr::V6(ip)) => self.next_hop_v6 = self.next_hop_v6.or(Some(ip)),
            None => {}
        }
        self
    }

    /// Returns UPDATE messages. Prefixes whose family has no next hop are omitted.
    pub fn encode_announcements(&self, offer: RouteOffer, prefixes: &[IpNet]) -> Vec<Bytes> {
        let (v4, v6) = split_by_family(prefixes);
        let mut updates = Vec::new();
        if let Some(next_hop) = self.next_hop_v4 {
            for nlri in v4.chunks(MAX_PREFIXES_PER_UPDATE) {
                let hop = PathAttributeValue::NextHop(NextHop::new(next_hop));
                let attributes = self.build_attributes(offer, [well_known_attribute(hop)]);
                updates.push(encode_update(vec![], attributes, nlri.to_vec()));
            }
        }
        if let Some(next_hop_global) = self.next_hop_v6 {
            for nlri in v6.chunks(MAX_PREFIXES_PER_UPDATE) {
                let nlri = nlri.into();
                // Without a global address, both fields carry the link-local one, as FRR does it.
                let next_hop_local = Some(next_hop_global).filter(Ipv6Addr::is_unicast_link_local);
                let reach = MpReach::Ipv6Unicast { next_hop_global, next_hop_local, nlri };
                let reach = extended_optional_attribute(PathAttributeValue::MpReach(reach));
                updates.push(encode_update(vec![], self.build_attributes(offer, [reach]), vec![]));
            }
        }
        updates
    }

    fn build_attributes(
        &self,
        offer: RouteOffer,
        extra: impl IntoIterator<Item = Option<PathAttribute>>,
    ) -> Vec<PathAttribute> {
        let path = if self.is_ibgp {
            AsPath::as4_path_segments(vec![])
        } else {
            let copies = vec![
                self.local_as.0;
                usize::from(self.as_prepend_count) + 1 + offer.extra_prepend_count()
            ];
            let sequence = As4PathSegment::new(AsPathSegmentType::AsSequence, copies);
            AsPath::as4_path_segments(vec![sequence])
        };
        let metric = MultiExitDiscriminator::new(offer.med.0);
        let mut attributes = vec![
            well_known_attribute(PathAttributeValue::Origin(Origin::IGP)),
            well_known_attribute(PathAttributeValue::AsPath(path)),
            attribute_with_flags(
                true,
                false,
                false,
                PathAttributeValue::MultiExitDiscriminator(metric),
            ),
        ];
        if self.is_ibgp {
            let preference = LocalPreference::new(offer.local_preference());
            attributes.push(well_known_attribute(PathAttributeValue::LocalPreference(preference)));
        }
        let communities =
            self.communities.iter().copied().chain(offer.graceful_shutdown_community());
        let list: Vec<_> = communities.map(Community::new).collect();
        if !list.is_empty() {
            let value = PathAttributeValue::Communities(Communities::new(list));
            attributes.push(attribute_with_flags(true, true, false, value));
        }
        if !self.large_communities.is_empty() {
            let large = |&(global, data1, data2): &(u32, u32, u32)| {
                LargeCommunity::new(global, data1, data2)
            };
            let list: Vec<_> = self.large_communities.iter().map(large).collect();
            let value = PathAttributeValue::LargeCommunities(LargeCommunities::new(list));
            attributes.push(attribute_with_flags(true, true, true, value));
        }
        attributes.extend(extra);
        attributes.into_iter().flatten().collect()
    }
}

/// Returns UPDATE messages with up to `MAX_PREFIXES_PER_UPDATE` prefixes each.
pub fn encode_withdrawals(prefixes: &[IpNet]) -> Vec<Bytes> {
    let (v4, v6) = split_by_family(prefixes);
    let mut updates: Vec<_> = v4
        .chunks(MAX_PREFIXES_PER_UPDATE)
        .map(|nlri| encode_update(nlri.to_vec(), vec![], vec![]))
        .collect();
    for nlri in v6.chunks(MAX_PREFIXES_PER_UPDATE) {
        let unreach = MpUnreach::Ipv6Unicast { nlri: nlri.into() };
        let attribute = extended_optional_attribute(PathAttributeValue::MpUnreach(unreach));
        updates.push(encode_update(vec![], attribute.into_iter().collect(), vec![]));
    }
    updates
}

fn split_by_family(prefixes: &[IpNet]) -> (Vec<Ipv4UnicastAddress>, Vec<Ipv6UnicastAddress>) {
    let (mut v4, mut v6) = (Vec::new(), Vec::new());
    for prefix in prefixes {
        // No prefix is lost in these conversions, because `SpeakerConfig::checked_med_for_prefix`
        // has already rejected multicast and broadcast prefixes.
        match prefix {
            IpNet::V4(net) => {
                let unicast = Ipv4Unicast::from_net(*net).ok();
                v4.extend(unicast.map(Ipv4UnicastAddress::new_no_path_id));
            }
            IpNet::V6(net) => {
                let unicast = Ipv6Unicast::from_net(*net).ok();
                v6.extend(unicast.map(|unicast| Ipv6UnicastAddress::new(None, unicast)));
            }
        }
    }
    (v4, v6)
}

fn encode_update(
    withdrawn: Vec<Ipv4UnicastAddress>,
    attributes: Vec<PathAttribute>,
    nlri: Vec<Ipv4UnicastAddress>,
) -> Bytes {
    encode_message(&BgpMessage::Update(BgpUpdateMessage::new(withdrawn, attributes, nlri)))
}

fn well_known_attribute(value: PathAttributeValue) -> Option<PathAttribute> {
    attribute_with_flags(false, true, false, value)
}

fn extended_optional_attribute(value: PathAttributeValue) -> Option<PathAttribute> {
    attribute_with_flags(true, false, true, value)
}

/// Returns `None` if the flags are invalid for this attribute type. That would be a bug in the
/// caller, so debug builds panic instead.
fn attribute_with_flags(
    optional: bool,
    transitive: bool,
    extended_length: bool,
    value: PathAttributeValue,
) -> Option<PathAttribute> {
    let attribute = PathAttribute::from(optional, transitive, false, extended_length, value);
    debug_assert!(attribute.is_ok());
    attribute.ok()
}

fn encode_message(message: &BgpMessage) -> Bytes {
    let mut octets = Vec::with_capacity(message.len());
    // Writing to memory fails only for an oversized message, and every list here is bounded.
    message.write(&mut octets).expect("bounded messages fit into 4,096 octets");
    assert!(octets.len() <= MAX_MESSAGE_BYTES, "a message of {} octets", octets.len());
    octets.into()
}

fn frame_message(kind: u8, body: &[u8]) -> Bytes {
    let length = (HEADER_LEN + body.len()) as u16;
    let mut octets = BytesMut::with_capacity(usize::from(length));
    octets.extend_from_slice(&[0xff; 16]);
    octets.extend_from_slice(&length.to_be_bytes());
    octets.extend_from_slice(&[kind]);
    octets.extend_from_slice(body);
    debug_assert!(octets.has_remaining());
    octets.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn largest_template() -> PathAttributeTemplate {
        PathAttributeTemplate {
            local_as: Asn(4_200_000_001),
            is_ibgp: false,
            as_prepend_count: 16,
            next_hop_v4: Some(Ipv4Addr::LOCALHOST),
            next_hop_v6: Some(Ipv6Addr::LOCALHOST),
            communities: vec![0xffff_0000; 32],
            large_communities: vec![(1, 2, 3); 32],
        }
    }

    #[test]
    fn largest_updates_fit_message_limit_and_round_trip() {
        let prefix_pair = |i: u32| {
            let v4: IpNet =
                format!("10.{}.{}.{}/32", i >> 16, i >> 8 & 255, i & 255).parse().unwrap();
            let v6: IpNet = format!("2001:db8::{i:x}/128").parse().unwrap();
            [v4, v6]
        };
        let prefixes: Vec<IpNet> = (1..=400).flat_map(prefix_pair).collect();
        let mut count = 0;
        for octets in largest_template().encode_announcements(RouteOffer::standby(), &prefixes) {
            let update = decode_update(&octets).unwrap();
            count += update.nlri().len();
            for attribute in update.path_attributes() {
                if let PathAttributeValue::MpReach(MpReach::Ipv6Unicast { nlri, .. }) =
                    attribute.value()
                {
                    count += nlri.len();
                }
            }
        }
        assert_eq!(count, 800);
        for octets in encode_withdrawals(&prefixes) {
            decode_update(&octets).unwrap();
        }
    }

    #[test]
    fn open_never_offers_graceful_restart() {
        let mut deframer = Deframer::default();
        deframer.push(&encode_open(Asn(4_200_000_001), 9, Ipv4Addr::LOCALHOST));
        let Ok(Some(ReceivedMessage::Open(open))) = deframer.next_message() else {
            panic!("not an OPEN")
        };
        assert_eq!(open.my_asn4(), 4_200_000_001);
        assert_eq!(open.my_as(), AS_TRANS);
        assert!(!open.capabilities().iter().any(|capability| matches!(
            capability,
            BgpCapability::GracefulRestartCapability(_)
                | BgpCapability::LongLivedGracefulRestart(_)
        )));
    }

    #[test]
    fn invalid_header_yields_rfc_4271_notification() {
        let cases = [
            ((3, 0), (1, 1)),
            ((17, 18), (1, 2)),
            ((17, 20), (1, 2)),
            ((16, 0xff), (1, 2)),
            ((18, 9), (1, 3)),
        ];
        for ((offset, value), expected) in cases {
            let mut octets = encode_keepalive().to_vec();
            octets[offset] = value;
            let mut deframer = Deframer::default();
            deframer.push(&octets);
            let error = deframer.next_message().unwrap_err();
            assert_eq!((error.code, error.subcode), expected);
        }
    }

    #[test]
    fn deframer_reassembles_messages_for_any_chunk_size() {
        let stream = [
            encode_keepalive(),
            Notification::shutdown("maintenance").encode(),
            encode_keepalive(),
        ];
        let stream = stream.concat();
        for chunk in 1..stream.len() {
            let (mut deframer, mut messages) = (Deframer::default(), Vec::new());
            for part in stream.chunks(chunk) {
                deframer.push(part);
                while let Some(message) = deframer.next_message().unwrap() {
                    messages.push(message);
                }
            }
            assert_eq!(messages.len(), 3, "chunks of {chunk}");
            let ReceivedMessage::Notification(notification) = &messages[1] else {
                panic!("{messages:?}")
            };
            assert!(notification.to_string().contains("maintenance"));
        }
    }
}
