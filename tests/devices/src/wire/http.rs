//! HTTP/1.1 with one request for each connection. A rule hears `METHOD PATH BODY`, decoded.
//!
//! It is written by hand because it must also send answers that a library would refuse to send.

use std::io::{self, BufRead as _, BufReader, Read, Write};

use super::{encode, send};
use crate::device::Shared;
use crate::fault::Kind;

pub(super) fn serve(device: &Shared, stream: impl Read + Write) -> io::Result<()> {
    if device.lock().fault == Kind::SessionLimit {
        return Ok(());
    }
    let mut reader = BufReader::new(stream);
    let request = request(&mut reader)?;
    let stream = reader.get_mut();
    let answer = device.lock().request(&request);
    let Some(answer) = answer else {
        return stream
            .write_all(b"HTTP/1.1 404 -\r\nConnection: close\r\nContent-Length: 0\r\n\r\n");
    };
    if answer.fault == Some(Kind::Silence) {
        return io::copy(stream, &mut io::sink()).map(drop);
    }
    let body = encode(&answer.text(), answer.fault);
    let status = answer.error.map(|error| error.http).or(answer.status).unwrap_or(200);
    let kind = match body.first() {
        Some(b'{' | b'[') => "application/json",
        Some(b'<') => "text/xml",
        _ => "text/plain",
    };
    let header = answer.header.as_ref().map(|header| format!("{header}\r\n")).unwrap_or_default();
    let head = format!(
        "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Type: {kind}\r\n\
         Content-Length: {}\r\n{header}\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes())?;
    send(stream, &answer, "\n").map(drop)
}

fn request(reader: &mut BufReader<impl Read>) -> io::Result<String> {
    let mut lines = reader.by_ref().lines();
    let first = lines.next().ok_or(io::ErrorKind::UnexpectedEof)??;
    let mut length = 0;
    for line in lines {
        let line = line?.to_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(number) = line.strip_prefix("content-length:") {
            length = number.trim().parse().map_err(io::Error::other)?;
        }
    }
    let mut body = String::new();
    reader.take(length).read_to_string(&mut body)?;
    let target = first.rsplit_once(' ').map_or("", |(target, _version)| target);
    Ok(decoded(format!("{target} {}", body.replace(['\r', '\n'], "")).trim_end()))
}

fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut decoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok()) {
            Some(octet) => decoded.extend([char::from(octet)].into_iter().chain(part[2..].chars())),
            None => decoded.extend(["%", part]),
        }
    }
    decoded
}
