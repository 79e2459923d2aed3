//! Builds the frames that tell neighbours where an address is.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Builds an Ethernet frame in which both the sender and the target IP are `address` (RFC 5227
/// section 3). `operation` is 1 for a request and 2 for a reply.
pub(super) fn build_gratuitous_arp(mac: [u8; 6], address: Ipv4Addr, operation: u8) -> [u8; 42] {
    let mut frame = [0u8; 42];
    frame[..6].fill(0xff);
    frame[6..12].copy_from_slice(&mac);
    frame[12..22].copy_from_slice(&[8, 6, 0, 1, 8, 0, 6, 4, 0, operation]);
    frame[22..28].copy_from_slice(&mac);
    frame[28..32].copy_from_slice(&address.octets());
    frame[32..38].copy_from_slice(if operation == 2 { &[0xff; 6] } else { &[0; 6] });
    frame[38..42].copy_from_slice(&address.octets());
    frame
}

/// Builds an Ethernet frame with an unsolicited advertisement to all nodes (RFC 4861 section
/// 7.2.6). Its Override flag makes neighbours replace their cached link-layer address with `mac`.
/// Without the Router flag, they delete their routes through `address` (section 7.2.5).
pub(super) fn build_neighbour_advertisement(
    mac: [u8; 6],
    address: Ipv6Addr,
    is_router: bool,
) -> [u8; 86] {
    let all_nodes = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let mut frame = [0u8; 86];
    frame[..6].copy_from_slice(&[0x33, 0x33, 0, 0, 0, 1]);
    frame[6..12].copy_from_slice(&mac);
    frame[12..14].copy_from_slice(&[0x86, 0xdd]);
    frame[14] = 0x60;
    frame[18..22].copy_from_slice(&[0, 32, 58, 255]); // length, ICMPv6, hop limit
    frame[22..38].copy_from_slice(&address.octets());
    frame[38..54].copy_from_slice(&all_nodes.octets());
    frame[54] = 136;
    frame[58] = u8::from(is_router) << 7 | 0x20; // the Router and Override flags
    frame[62..78].copy_from_slice(&address.octets());
    frame[78..80].copy_from_slice(&[2, 1]); // target link-layer address, 8 bytes
    frame[80..86].copy_from_slice(&mac);
    let sum = ipv6_upper_layer_checksum(&frame[22..54], &frame[54..86], 58);
    frame[56..58].copy_from_slice(&sum.to_be_bytes());
    frame
}

/// The Internet checksum over pseudo header and message (RFC 8200 section 8.1).
fn ipv6_upper_layer_checksum(addresses: &[u8], message: &[u8], next_header: u32) -> u16 {
    let words = addresses.chunks(2).chain(message.chunks(2));
    let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(*pair.get(1).unwrap_or(&0));
    let mut sum: u32 = words.map(word).sum::<u32>() + message.len() as u32 + next_header;
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gratuitous_arp_has_ip_and_mac_at_correct_offsets() {
        let mac = [2, 0, 0, 0, 0, 9];
        let arp = build_gratuitous_arp(mac, Ipv4Addr::new(192, 0, 2, 7), 1);
        assert_eq!(&arp[28..32], &[192, 0, 2, 7]);
        assert_eq!(&arp[38..42], &[192, 0, 2, 7]);
        assert_eq!(&arp[22..28], &mac);
    }

    #[test]
    fn neighbour_advertisement_has_valid_checksum() {
        let frame =
            build_neighbour_advertisement([2, 0, 0, 0, 0, 9], "2001:db8::7".parse().unwrap(), true);
        assert_eq!(frame[58], 0xa0);
        assert_eq!(ipv6_upper_layer_checksum(&frame[22..54], &frame[54..86], 58), 0);
        assert_ne!(&frame[56..58], &[0, 0]);
    }
}
