//! SNMP v1 and v2c (RFC 3416), for requests with one variable.
//!
//! Reads come from the file's `[oids]`. A write goes to the rules, as `set OID VALUE`.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::{datagrams, encode};
use crate::device::{Device, Objects};
use crate::fault::Kind;
use crate::model::TARGET;

const INTEGER: u8 = 2;
const STRING: u8 = 4;
const NULL: u8 = 5;
const OID: u8 = 6;
const SEQUENCE: u8 = 0x30;
const NO_SUCH_INSTANCE: u8 = 0x81;
const END_OF_MIB_VIEW: u8 = 0x82;
const GET_NEXT: u8 = 0xa1;
const RESPONSE: u8 = 0xa2;
const SET: u8 = 0xa3;
const NO_SUCH_NAME: u8 = 2;
const NO_CREATION: u8 = 11;

type Oid = Vec<u32>;

/// What answers one variable.
struct Reply {
    oid: Oid,
    value: Vec<u8>,
    error: u8,
    fault: Option<Kind>,
}

pub(super) fn hear(device: &mut Device, datagram: &[u8]) -> Vec<Vec<u8>> {
    respond(device, datagram).unwrap_or_default()
}

fn respond(device: &mut Device, datagram: &[u8]) -> Option<Vec<Vec<u8>>> {
    let [(_, message)] = fields(datagram)?;
    let [(_, version), (_, community), (operation, pdu)] = fields(message)?;
    let [(_, id), _, _, (_, variables)] = fields(pdu)?;
    let [(_, variable)] = fields(variables)?;
    let [(_, oid), value] = fields(variable)?;
    let mut reply = match operation {
        SET => set(device, read_oid(oid), value),
        _ => get(device, read_oid(oid), operation == GET_NEXT),
    };
    // Version 1 has neither exceptions in place of values, nor the later errors.
    if version == [0] && (reply.value[0] >= NO_SUCH_INSTANCE || reply.error > 5) {
        (reply.value, reply.error) = (field(NULL, &[]), NO_SUCH_NAME);
    }
    let variable = field(SEQUENCE, &[write_oid(&reply.oid), reply.value].concat());
    let [error, index] = [reply.error, reply.error.min(1)].map(|number| field(INTEGER, &[number]));
    let pdu = [field(INTEGER, id), error, index, field(SEQUENCE, &variable)].concat();
    let message = [field(INTEGER, version), field(STRING, community), field(RESPONSE, &pdu)];
    Some(datagrams(field(SEQUENCE, &message.concat()), reply.fault))
}

fn set(device: &mut Device, oid: Oid, (tag, octets): (u8, &[u8])) -> Reply {
    let text = match tag {
        INTEGER => octets.iter().fold(0_u32, |sum, octet| sum << 8 | u32::from(*octet)).to_string(),
        _ => String::from_utf8_lossy(octets).into_owned(),
    };
    let name: Vec<_> = oid.iter().map(u32::to_string).collect();
    let line = format!("set {} {text}", name.join("."));
    let answer = device.request(&line);
    let error = match &answer {
        // Only the answer for a missing plug has a status.
        Some(answer) if answer.status.is_none() => answer.error.map_or(0, |error| error.snmp),
        _ => NO_CREATION,
    };
    Reply { oid, value: field(tag, octets), error, fault: answer.and_then(|answer| answer.fault) }
}

fn objects(device: &Device) -> Objects {
    let mut table = Objects::new();
    for (oid, value) in &device.script.oids {
        let all = (0..device.model.plugs.len()).map(Some);
        for plug in if oid.contains("${") { all.collect() } else { vec![None] } {
            let oid = device.render(oid, plug.unwrap_or(TARGET)).text();
            table.insert(parse_oid(&oid), (value.clone(), plug));
        }
    }
    table
}

fn get(device: &mut Device, asked: Oid, next: bool) -> Reply {
    let table = device.objects.clone().unwrap_or_else(|| Arc::new(objects(device)));
    device.objects = Some(Arc::clone(&table));
    let listed = |plug: Option<usize>| plug.is_none_or(|at| device.model.plugs[at].listed);
    let found = if next {
        table.range::<Oid, _>((Excluded(&asked), Unbounded)).find(|(_, (_, plug))| listed(*plug))
    } else {
        table.get_key_value(&asked).filter(|(_, (_, plug))| listed(*plug))
    };
    let Some((oid, (template, plug))) = found else {
        let value = field(if next { END_OF_MIB_VIEW } else { NO_SUCH_INSTANCE }, &[]);
        return Reply { oid: asked, value, error: 0, fault: None };
    };
    let mut plug = plug.unwrap_or(TARGET);
    if !next && template.contains("${power}") {
        plug = device.mixes_up().unwrap_or(plug);
    }
    let answer = device.render(template, plug);
    let answer = device.spoil(answer, false);
    let text = answer.text();
    device.transcript.push(format!("{oid:?} -> {text:?}"));
    let value = match text.split_once(' ') {
        Some(("i", number)) => integer(number.parse().unwrap_or_default()),
        Some(("s", text)) => field(STRING, &encode(text, answer.fault)),
        Some(("o", oid)) => write_oid(&parse_oid(oid)),
        _ => field(NULL, &[]),
    };
    let error = answer.error.map_or(0, |error| error.snmp);
    Reply { oid: if error == 0 { oid.clone() } else { asked }, value, error, fault: answer.fault }
}

/// The tags and contents of the first `N` fields (BER).
fn fields<const N: usize>(mut octets: &[u8]) -> Option<[(u8, &[u8]); N]> {
    let mut fields = [(0, &[][..]); N];
    for field in &mut fields {
        let (&[tag, first], rest) = octets.split_first_chunk()?;
        let (length, rest) = if first < 0x80 {
            (usize::from(first), rest)
        } else {
            let (length, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (length.iter().fold(0, |sum, octet| sum << 8 | usize::from(*octet)), rest)
        };
        let (content, rest) = rest.split_at_checked(length)?;
        (*field, octets) = ((tag, content), rest);
    }
    Some(fields)
}

fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    match (content.len() as u16).to_be_bytes() {
        [0, short @ ..0x80] => [&[tag, short], content].concat(),
        [high, low] => [&[tag, 0x82, high, low], content].concat(),
    }
}

fn integer(number: i32) -> Vec<u8> {
    let octets = number.to_be_bytes();
    field(INTEGER, &octets[if (0..0x80).contains(&number) { 3 } else { 0 }..])
}

fn parse_oid(text: &str) -> Oid {
    text.split('.').filter_map(|arc| arc.parse().ok()).collect()
}

fn read_oid(octets: &[u8]) -> Oid {
    let arc = |octets: &[u8]| octets.iter().fold(0, |sum, o| sum << 7 | u32::from(o & 0x7f));
    let mut arcs = octets.split_inclusive(|octet| *octet < 0x80).map(arc);
    let first = arcs.next().unwrap_or_default();
    [first / 40, first % 40].into_iter().chain(arcs).collect()
}

fn write_oid(oid: &[u32]) -> Vec<u8> {
    let [first, second, rest @ ..] = oid else { return field(OID, &[0]) };
    let mut octets = Vec::new();
    for arc in [first * 40 + second].iter().chain(rest) {
        let high = [28, 21, 14, 7].into_iter().filter(|shift| arc >> shift != 0);
        octets.extend(high.map(|shift| (arc >> shift) as u8 | 0x80));
        octets.push(*arc as u8 & 0x7f);
    }
    field(OID, &octets)
}
