//! Forges booth datagrams. Without an authentication key, booth trusts the sender ID in the header.

use super::client::{BODY_BYTES, HEADER_BYTES, MAGIC, TICKET_NAME_BYTES, VERSION};
use crate::net::VirtualNetwork;

const NO_LEADER: u32 = u32::MAX;
/// Higher than any election term that booth reaches in a short test, so the forgery is not stale.
const FORGED_TERM: u32 = 100;

/// Builds the datagram with which `member` would give up the leadership of `ticket`.
pub fn forge_step_down(member: usize, ticket: &str) -> Vec<u8> {
    let code = |letters: &[u8; 4]| u32::from_be_bytes(*letters);
    let (vote, request, reason) = (code(b"VtFr"), code(b"RVot"), code(b"LocF"));
    let length = (HEADER_BYTES + BODY_BYTES) as u32;
    let header =
        [0, 0, 0, MAGIC, VERSION, booth_site_id(member), length, vote, request, 0, reason, 0];
    let mut bytes: Vec<u8> = header.iter().flat_map(|n: &u32| n.to_be_bytes()).collect();
    let name = ticket.bytes().chain(std::iter::repeat(0)).take(TICKET_NAME_BYTES);
    bytes.extend(name);
    bytes.extend([NO_LEADER, FORGED_TERM, 0].iter().flat_map(|n| n.to_be_bytes()));
    bytes
}

/// booth derives the ID from the CRC-32 of the address, with the top bit cleared.
fn booth_site_id(member: usize) -> u32 {
    let crc = VirtualNetwork::address(member).octets().iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |c, _| (c >> 1) ^ (0xEDB8_8320 * (c & 1)))
    });
    !crc & (u32::MAX >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forged_datagram_matches_booth_layout() {
        let bytes = forge_step_down(0, "t0");
        assert_eq!(bytes.len(), 124);
        assert_eq!((&bytes[28..36], &bytes[40..44]), (&b"VtFrRVot"[..], &b"LocF"[..]));
        assert_eq!((&bytes[48..51], &bytes[112..116]), (&b"t0\0"[..], &[0xff; 4][..]));
    }

    #[test]
    fn site_id_is_crc32_of_address() {
        // zlib.crc32(bytes([10, 77, 0, 1])) & 0x7fffffff
        assert_eq!(booth_site_id(0), 1_102_844_285);
    }
}
