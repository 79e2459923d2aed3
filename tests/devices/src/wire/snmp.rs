//! SNMP v1 and v2c (RFC 3416), for requests with one variable.
//!
//! Reads are answered from the `[oids]` table of the device file. A write is matched against that
//! file's rules as the line `set OID VALUE`.

use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::{apply_datagram_fault, encode_text};
use crate::device::{SimulatedDevice, SnmpObjects};
use crate::fault::DeviceFaultKind;
use crate::model::TARGET_PLUG_INDEX;

const TAG_INTEGER: u8 = 2;
const TAG_OCTET_STRING: u8 = 4;
const TAG_NULL: u8 = 5;
const TAG_OID: u8 = 6;
const TAG_SEQUENCE: u8 = 0x30;
const TAG_NO_SUCH_INSTANCE: u8 = 0x81;
const TAG_END_OF_MIB_VIEW: u8 = 0x82;
const PDU_GET_NEXT: u8 = 0xa1;
const PDU_RESPONSE: u8 = 0xa2;
const PDU_SET: u8 = 0xa3;
const ERROR_NO_SUCH_NAME: u8 = 2;
const ERROR_NO_CREATION: u8 = 11;

type Oid = Vec<u32>;

struct VarBindResponse {
    oid: Oid,
    encoded_value: Vec<u8>,
    error_status: u8,
    transport_fault: Option<DeviceFaultKind>,
}

pub(super) fn handle_datagram(device: &mut SimulatedDevice, datagram: &[u8]) -> Vec<Vec<u8>> {
    build_response_datagrams(device, datagram).unwrap_or_default()
}

fn build_response_datagrams(device: &mut SimulatedDevice, datagram: &[u8]) -> Option<Vec<Vec<u8>>> {
    let [(_, message)] = decode_tlvs(datagram)?;
    let [(_, version), (_, community), (operation, pdu)] = decode_tlvs(message)?;
    let [(_, id), _, _, (_, variables)] = decode_tlvs(pdu)?;
    let [(_, variable)] = decode_tlvs(variables)?;
    let [(_, oid), value] = decode_tlvs(variable)?;
    let mut reply = match operation {
        PDU_SET => handle_set(device, decode_oid(oid), value),
        _ => handle_get(device, decode_oid(oid), operation == PDU_GET_NEXT),
    };
    // SNMPv1, whose version field is 0, has no exception values and no error codes above 5. Report
    // both as `noSuchName` instead.
    if version == [0] && (reply.encoded_value[0] >= TAG_NO_SUCH_INSTANCE || reply.error_status > 5)
    {
        (reply.encoded_value, reply.error_status) = (encode_tlv(TAG_NULL, &[]), ERROR_NO_SUCH_NAME);
    }
    let variable =
        encode_tlv(TAG_SEQUENCE, &[encode_oid(&reply.oid), reply.encoded_value].concat());
    let [error, index] = [reply.error_status, reply.error_status.min(1)]
        .map(|number| encode_tlv(TAG_INTEGER, &[number]));
    let pdu =
        [encode_tlv(TAG_INTEGER, id), error, index, encode_tlv(TAG_SEQUENCE, &variable)].concat();
    let message = [
        encode_tlv(TAG_INTEGER, version),
        encode_tlv(TAG_OCTET_STRING, community),
        encode_tlv(PDU_RESPONSE, &pdu),
    ];
    Some(apply_datagram_fault(encode_tlv(TAG_SEQUENCE, &message.concat()), reply.transport_fault))
}

fn handle_set(
    device: &mut SimulatedDevice,
    oid: Oid,
    (tag, octets): (u8, &[u8]),
) -> VarBindResponse {
    let text = match tag {
        TAG_INTEGER => {
            octets.iter().fold(0_u32, |sum, octet| sum << 8 | u32::from(*octet)).to_string()
        }
        _ => String::from_utf8_lossy(octets).into_owned(),
    };
    let name: Vec<_> = oid.iter().map(u32::to_string).collect();
    let line = format!("set {} {text}", name.join("."));
    let response = device.respond_to_request(&line);
    let error = match &response {
        // SNMP device files set a `status` only in the rule for a missing plug, so a response
        // without one means that the plug exists.
        Some(response) if response.status_code.is_none() => {
            response.injected_error.map_or(0, |error| error.snmp_error_status)
        }
        _ => ERROR_NO_CREATION,
    };
    VarBindResponse {
        oid,
        encoded_value: encode_tlv(tag, octets),
        error_status: error,
        transport_fault: response.and_then(|response| response.transport_fault),
    }
}

fn build_object_table(device: &SimulatedDevice) -> SnmpObjects {
    let mut table = SnmpObjects::new();
    for (oid, value) in &device.script.oids {
        let all_plugs = (0..device.power_model.plugs.len()).map(Some);
        for plug in if oid.contains("${") { all_plugs.collect() } else { vec![None] } {
            let oid = device.render_template(oid, plug.unwrap_or(TARGET_PLUG_INDEX)).text();
            table.insert(parse_oid(&oid), (value.clone(), plug));
        }
    }
    table
}

fn handle_get(device: &mut SimulatedDevice, requested: Oid, is_get_next: bool) -> VarBindResponse {
    let table = device.snmp_objects.clone().unwrap_or_else(|| Arc::new(build_object_table(device)));
    device.snmp_objects = Some(Arc::clone(&table));
    let is_listed =
        |plug: Option<usize>| plug.is_none_or(|index| device.power_model.plugs[index].is_listed);
    let found = if is_get_next {
        table
            .range::<Oid, _>((Excluded(&requested), Unbounded))
            .find(|(_, (_, plug))| is_listed(*plug))
    } else {
        table.get_key_value(&requested).filter(|(_, (_, plug))| is_listed(*plug))
    };
    let Some((oid, (template, plug))) = found else {
        let value =
            encode_tlv(if is_get_next { TAG_END_OF_MIB_VIEW } else { TAG_NO_SUCH_INSTANCE }, &[]);
        return VarBindResponse {
            oid: requested,
            encoded_value: value,
            error_status: 0,
            transport_fault: None,
        };
    };
    let mut plug = plug.unwrap_or(TARGET_PLUG_INDEX);
    if !is_get_next && template.contains("${power}") {
        plug = device.consume_wrong_plug_fault().unwrap_or(plug);
    }
    let response = device.render_template(template, plug);
    let response = device.apply_fault_to_response(response, false);
    let text = response.text();
    device.transcript.push(format!("{oid:?} -> {text:?}"));
    let value = match text.split_once(' ') {
        Some(("i", number)) => encode_integer(number.parse().unwrap_or_default()),
        Some(("s", text)) => {
            encode_tlv(TAG_OCTET_STRING, &encode_text(text, response.transport_fault))
        }
        Some(("o", oid)) => encode_oid(&parse_oid(oid)),
        _ => encode_tlv(TAG_NULL, &[]),
    };
    let error = response.injected_error.map_or(0, |error| error.snmp_error_status);
    VarBindResponse {
        oid: if error == 0 { oid.clone() } else { requested },
        encoded_value: value,
        error_status: error,
        transport_fault: response.transport_fault,
    }
}

/// Returns the tag and content of the first `N` BER elements, or `None` if the input is truncated.
fn decode_tlvs<const N: usize>(mut octets: &[u8]) -> Option<[(u8, &[u8]); N]> {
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

fn encode_tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    match (content.len() as u16).to_be_bytes() {
        [0, short @ ..0x80] => [&[tag, short], content].concat(),
        [high, low] => [&[tag, 0x82, high, low], content].concat(),
    }
}

fn encode_integer(number: i32) -> Vec<u8> {
    let octets = number.to_be_bytes();
    encode_tlv(TAG_INTEGER, &octets[if (0..0x80).contains(&number) { 3 } else { 0 }..])
}

fn parse_oid(text: &str) -> Oid {
    text.split('.').filter_map(|arc| arc.parse().ok()).collect()
}

fn decode_oid(octets: &[u8]) -> Oid {
    let arc = |octets: &[u8]| octets.iter().fold(0, |sum, o| sum << 7 | u32::from(o & 0x7f));
    let mut arcs = octets.split_inclusive(|octet| *octet < 0x80).map(arc);
    let first = arcs.next().unwrap_or_default();
    [first / 40, first % 40].into_iter().chain(arcs).collect()
}

fn encode_oid(oid: &[u32]) -> Vec<u8> {
    let [first, second, rest @ ..] = oid else { return encode_tlv(TAG_OID, &[0]) };
    let mut octets = Vec::new();
    for arc in [first * 40 + second].iter().chain(rest) {
        let high = [28, 21, 14, 7].into_iter().filter(|shift| arc >> shift != 0);
        octets.extend(high.map(|shift| (arc >> shift) as u8 | 0x80));
        octets.push(*arc as u8 & 0x7f);
    }
    encode_tlv(TAG_OID, &octets)
}
