//! The requests that read the ruleset back from the kernel, and the parsers of their responses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::{NFTABLES_SUBSYSTEM, NftOperation, TABLE_NAME, TableFamily};
use crate::netlink::{
    MessageBuilder, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, find_attr, parse_attrs,
};

/// Replaces the contents of `out` with the request. If `set` is given, the dump is restricted to
/// that set.
pub(crate) fn build_dump_request(
    out: &mut MessageBuilder,
    seq: u32,
    op: NftOperation,
    table: TableFamily,
    set: Option<&str>,
) {
    out.clear();
    out.start_message(
        NFTABLES_SUBSYSTEM | op as u16,
        NLM_F_REQUEST | NLM_F_DUMP,
        seq,
        &[table as u8, 0, 0, 0],
    );
    out.put_str(1, TABLE_NAME);
    if let Some(set) = set {
        out.put_str(2, set);
    }
}

/// The generation is a counter that the kernel increments with each transaction.
pub(crate) fn build_generation_request(out: &mut MessageBuilder, seq: u32) {
    out.clear();
    out.start_message(
        NFTABLES_SUBSYSTEM | NftOperation::GetGeneration as u16,
        NLM_F_REQUEST | NLM_F_ACK,
        seq,
        &[0; 4],
    );
}

pub(crate) fn parse_ruleset_generation(body: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(find_attr(body.get(4..)?, 1)?.try_into().ok()?))
}

pub(crate) fn parse_set_name(body: &[u8]) -> Option<&str> {
    let name = find_attr(body.get(4..)?, 2)?;
    std::str::from_utf8(name.strip_suffix(&[0])?).ok()
}

/// Yields each address with the time until it expires.
pub(crate) fn parse_set_elements(
    body: &[u8],
) -> impl Iterator<Item = (IpAddr, Option<Duration>)> + '_ {
    let list = body.get(4..).and_then(|body| find_attr(body, 3)).unwrap_or(&[]);
    parse_attrs(list).filter_map(|(_, element)| {
        let key = find_attr(find_attr(element, 1)?, 1)?;
        let address = match key.len() {
            4 => IpAddr::V4(Ipv4Addr::from(<[u8; 4]>::try_from(key).ok()?)),
            16 => IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(key).ok()?)),
            _ => return None,
        };
        let remaining_ms = find_attr(element, 5)
            .and_then(|remaining_ms| Some(u64::from_be_bytes(remaining_ms.try_into().ok()?)));
        Some((address, remaining_ms.map(Duration::from_millis)))
    })
}
