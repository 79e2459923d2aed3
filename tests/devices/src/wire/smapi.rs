//! The Systems Management API of z/VM, with one request for each connection.
//!
//! The rules of a device file match `FUNCTION ARGUMENTS` and respond with `RETURN-CODE REASON-CODE
//! NAMES`. On the wire, integers are four big-endian bytes, and strings and arrays are
//! length-prefixed.

use std::io::{self, Read, Write};

use crate::device::SharedDevice;
use crate::fault::DeviceFaultKind;

const REQUEST_ID: u32 = 1;
/// The return code `RCERR_SERVER` with reason code 0. It is sent for every injected error, and for
/// a request that matches no rule.
const SERVER_ERROR_RESPONSE: &str = "900 0";

pub(super) fn serve_connection(
    device: &SharedDevice,
    mut stream: impl Read + Write,
) -> io::Result<()> {
    let request = read_length_prefixed(&mut stream)?;
    let (mut rest, mut fields) = (&request[..], Vec::new());
    while !rest.is_empty() {
        fields.push(String::from_utf8_lossy(&read_length_prefixed(&mut rest)?).into_owned());
    }
    // The two ignored fields are the user name and the password.
    let [function, _, _, arguments @ ..] = &fields[..] else { return Ok(()) };
    let response =
        device.lock().respond_to_request(format!("{function} {}", arguments.join(" ")).trim_end());
    stream.write_all(&REQUEST_ID.to_be_bytes())?;
    let Some(response) = response.filter(|response| response.injected_error.is_none()) else {
        return stream.write_all(&encode_response(SERVER_ERROR_RESPONSE));
    };
    let mut octets = encode_response(&response.text());
    match response.transport_fault {
        Some(DeviceFaultKind::Silence) => return io::copy(&mut stream, &mut io::sink()).map(drop),
        Some(DeviceFaultKind::EmptyResponse) => octets.clear(),
        Some(DeviceFaultKind::TruncatedResponse) => {
            octets.truncate(encode_response(response.split_at_power_state().0).len());
        }
        _ => {}
    }
    stream.write_all(&octets)
}

fn read_length_prefixed(reader: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut length, mut octets) = ([0; 4], Vec::new());
    reader.read_exact(&mut length)?;
    reader.take(u32::from_be_bytes(length).into()).read_to_end(&mut octets)?;
    Ok(octets)
}

fn prefix_with_length(octets: &[u8]) -> Vec<u8> {
    [&(octets.len() as u32).to_be_bytes(), octets].concat()
}

fn encode_response(text: &str) -> Vec<u8> {
    let mut fields = text.split_whitespace();
    let codes = fields.by_ref().take(2).map(|code| code.parse().unwrap_or(u32::MAX));
    let mut body: Vec<_> =
        std::iter::once(REQUEST_ID).chain(codes).flat_map(u32::to_be_bytes).collect();
    let names: Vec<_> = fields.flat_map(|name| prefix_with_length(name.as_bytes())).collect();
    if !names.is_empty() {
        body.extend(prefix_with_length(&names));
    }
    prefix_with_length(&body)
}
