//! booth's client protocol, without authentication. Each request uses its own TCP connection.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use crate::clock::MonoTime;
use crate::error::{Result, RigError};
use crate::net::Namespace;

pub(super) const MAGIC: u32 = 0x5F1B_A08C;
pub(super) const VERSION: u32 = 0x0001_0003;
pub(super) const HEADER_BYTES: usize = 48;
pub(super) const TICKET_NAME_BYTES: usize = 64;
pub(super) const BODY_BYTES: usize = TICKET_NAME_BYTES + 12;
/// Ample: a list of a thousand tickets is below 200 kB.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoothCommand {
    /// Grants the ticket to the site that receives the request.
    Grant,
    Revoke,
    List,
}

impl BoothCommand {
    fn wire_code(self) -> [u8; 4] {
        match self {
            BoothCommand::Grant => *b"CGnt",
            BoothCommand::Revoke => *b"CRvk",
            BoothCommand::List => *b"CLst",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BoothResponse {
    pub received_at: MonoTime,
    /// "ok", or booth's four-letter result code.
    pub result_code: String,
    /// Empty unless the command was `List`.
    pub ticket_list: String,
}

/// Dropping the request closes its connection.
#[derive(Debug)]
pub struct PendingRequest {
    stream: TcpStream,
    command: BoothCommand,
    server: Ipv4Addr,
}

impl PendingRequest {
    pub(super) fn send(
        namespace: &Namespace,
        server: (Ipv4Addr, u16),
        op: BoothCommand,
        ticket: &str,
    ) -> Result<Self> {
        let context = || RigError::io(format!("sending a request to boothd at {}", server.0));
        let mut stream = namespace.run_inside(|| TcpStream::connect(server))?.map_err(context())?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT)).map_err(context())?;
        stream.write_all(&encode_request(op, ticket)).map_err(context())?;
        Ok(Self { stream, command: op, server: server.0 })
    }

    /// May return an intermediate response, with the code "More" or "Pend".
    pub fn read_response(&mut self) -> Result<BoothResponse> {
        let context = RigError::io(format!("reading a response from boothd at {}", self.server));
        let response = read_frame(&mut self.stream).map_err(context)?;
        let received_at = MonoTime::now();
        let code: [u8; 4] = response[HEADER_BYTES - 4..HEADER_BYTES].try_into().unwrap_or_default();
        let result = match code {
            [0, 0, 0, 0] => "ok".to_owned(),
            letters => String::from_utf8_lossy(&letters).into_owned(),
        };
        let text = match self.command {
            BoothCommand::List => String::from_utf8_lossy(&response[HEADER_BYTES..]).into_owned(),
            BoothCommand::Grant | BoothCommand::Revoke => String::new(),
        };
        Ok(BoothResponse { received_at, result_code: result, ticket_list: text })
    }
}

pub(super) fn request(
    namespace: &Namespace,
    server: (Ipv4Addr, u16),
    op: BoothCommand,
    ticket: &str,
) -> Result<BoothResponse> {
    let mut pending = PendingRequest::send(namespace, server, op, ticket)?;
    loop {
        let response = pending.read_response()?;
        // The result codes "More" and "Pend" mean that another response will follow.
        if op == BoothCommand::List || !matches!(&*response.result_code, "More" | "Pend") {
            return Ok(response);
        }
    }
}

fn encode_request(op: BoothCommand, ticket: &str) -> Vec<u8> {
    let length = (HEADER_BYTES + BODY_BYTES) as u32;
    let command = u32::from_be_bytes(op.wire_code());
    let header = [0, 0, 0, MAGIC, VERSION, 1, length, command, 0, 0, 0, 0];
    let mut bytes: Vec<u8> = header.iter().flat_map(|n: &u32| n.to_be_bytes()).collect();
    let mut body = [0; BODY_BYTES];
    for (slot, byte) in body.iter_mut().zip(ticket.bytes().take(TICKET_NAME_BYTES - 1)) {
        *slot = byte;
    }
    bytes.extend_from_slice(&body);
    bytes
}

fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut bytes = vec![0; HEADER_BYTES];
    stream.read_exact(&mut bytes)?;
    let length = u32::from_be_bytes(bytes[24..28].try_into().unwrap_or_default()) as usize;
    if !(HEADER_BYTES..=MAX_RESPONSE_BYTES).contains(&length) {
        return Err(std::io::Error::other(format!("invalid response length {length}")));
    }
    bytes.resize(length, 0);
    stream.read_exact(&mut bytes[HEADER_BYTES..])?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_encoding_matches_booth_layout() {
        let bytes = encode_request(BoothCommand::Grant, "t1");
        assert_eq!(bytes.len(), 124);
        assert_eq!(&bytes[12..16], &[0x5f, 0x1b, 0xa0, 0x8c]);
        assert_eq!((&bytes[28..32], bytes[27]), (&b"CGnt"[..], 124));
        assert_eq!(&bytes[48..51], b"t1\0");
    }
}
