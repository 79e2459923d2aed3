//! The Systems Management API of z/VM, with one request for each connection.
//!
//! A rule hears `FUNCTION ARGUMENTS`, and says `RETURN-CODE REASON-CODE NAMES`. On the wire, a
//! number has four octets in network order, and each string or array follows its length.

use std::io::{self, Read, Write};

use crate::device::Shared;
use crate::fault::Kind;

const REQUEST_ID: u32 = 1;
/// The return code `RCERR_SERVER`. It stands for every error, and for an unknown function.
const SERVER_ERROR: &str = "900 0";

pub(super) fn serve(device: &Shared, mut stream: impl Read + Write) -> io::Result<()> {
    let request = counted(&mut stream)?;
    let (mut rest, mut words) = (&request[..], Vec::new());
    while !rest.is_empty() {
        words.push(String::from_utf8_lossy(&counted(&mut rest)?).into_owned());
    }
    // The user and the password follow the function.
    let [function, _, _, arguments @ ..] = &words[..] else { return Ok(()) };
    let answer = device.lock().request(format!("{function} {}", arguments.join(" ")).trim_end());
    stream.write_all(&REQUEST_ID.to_be_bytes())?;
    let Some(answer) = answer.filter(|answer| answer.error.is_none()) else {
        return stream.write_all(&packet(SERVER_ERROR));
    };
    let mut octets = packet(&answer.text());
    match answer.fault {
        Some(Kind::Silence) => return io::copy(&mut stream, &mut io::sink()).map(drop),
        Some(Kind::Empty) => octets.clear(),
        Some(Kind::Cut) => octets.truncate(packet(answer.halves().0).len()),
        _ => {}
    }
    stream.write_all(&octets)
}

/// Reads a length, and that many octets.
fn counted(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut length, mut octets) = ([0; 4], Vec::new());
    from.read_exact(&mut length)?;
    from.take(u32::from_be_bytes(length).into()).read_to_end(&mut octets)?;
    Ok(octets)
}

fn with_length(octets: &[u8]) -> Vec<u8> {
    [&(octets.len() as u32).to_be_bytes(), octets].concat()
}

fn packet(text: &str) -> Vec<u8> {
    let mut words = text.split_whitespace();
    let codes = words.by_ref().take(2).map(|code| code.parse().unwrap_or(u32::MAX));
    let mut body: Vec<_> =
        std::iter::once(REQUEST_ID).chain(codes).flat_map(u32::to_be_bytes).collect();
    let names: Vec<_> = words.flat_map(|name| with_length(name.as_bytes())).collect();
    if !names.is_empty() {
        body.extend(with_length(&names));
    }
    with_length(&body)
}
