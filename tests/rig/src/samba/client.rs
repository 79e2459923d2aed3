//! A small SMB 2.1 client (MS-SMB2): it logs in anonymously, opens a file, and writes to it.
//!
//! smbclient is not used, because measurements must time each request and choose their own
//! timeouts.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use tierce_tests::random::Random;

const SMB2_NEGOTIATE: u16 = 0;
const SMB2_SESSION_SETUP: u16 = 1;
const SMB2_TREE_CONNECT: u16 = 3;
const SMB2_CREATE: u16 = 5;
const SMB2_WRITE: u16 = 9;
const SMB2_HEADER_BYTES: usize = 64;
const STATUS_PENDING: u32 = 0x103;
const STATUS_MORE_PROCESSING_REQUIRED: u32 = 0xC000_0016;
const STATUS_SHARING_VIOLATION: u32 = 0xC000_0043;
/// The NTLM negotiate flags for Unicode (0x1), NTLM (0x200) and anonymous login (0x800).
const NTLM_ANONYMOUS_FLAGS: u64 = 0xA01;

/// The connection belongs to the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct SmbClient {
    stream: TcpStream,
    next_message_id: u64,
    /// In wire format: four bytes of tree ID, then eight of session ID.
    tree_and_session_ids: [u8; 12],
}

#[derive(Clone, Debug)]
pub struct SmbFileId(Vec<u8>);

/// Returns `len` bytes that hold each `(offset, value)` in little-endian order and are zero
/// elsewhere. The offsets must ascend, because each value overwrites eight bytes.
fn pack_fields(len: usize, fields: &[(usize, u64)]) -> Vec<u8> {
    let mut buffer = vec![0; len + 8];
    for (offset, value) in fields {
        buffer[*offset..offset + 8].copy_from_slice(&value.to_le_bytes());
    }
    buffer.truncate(len);
    buffer
}

fn encode_utf16le(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

impl SmbClient {
    /// Connects and negotiates. `timeout` also applies to every later response.
    pub fn connect(address: Ipv4Addr, timeout: Duration) -> io::Result<Self> {
        Self::negotiate(Self::connect_tcp(address, timeout)?, timeout)
    }

    /// The first step of `connect`. It succeeds even if smbd is frozen, because the server's kernel
    /// accepts the connection.
    pub fn connect_tcp(address: Ipv4Addr, timeout: Duration) -> io::Result<TcpStream> {
        TcpStream::connect_timeout(&(address, 445).into(), timeout)
    }

    /// The second step of `connect`, which needs a responsive smbd.
    pub fn negotiate(stream: TcpStream, timeout: Duration) -> io::Result<Self> {
        stream.set_read_timeout(Some(timeout))?;
        let mut client = Self { stream, next_message_id: 0, tree_and_session_ids: [0; 12] };
        let (one_dialect, guid) = ((2, 1), (12, Random::fresh_seed()));
        client.send_and_receive(
            SMB2_NEGOTIATE,
            &[&pack_fields(38, &[(0, 36), one_dialect, (4, 1), guid, (36, 0x210)])],
        )?;
        Ok(client)
    }

    /// Logs in, and connects to the share `data`.
    pub fn log_in(mut self) -> io::Result<Self> {
        let first = pack_fields(24, &[(0, 1), (4, NTLM_ANONYMOUS_FLAGS)]);
        for token in [first, pack_fields(56, &[(0, 3), (52, NTLM_ANONYMOUS_FLAGS)])] {
            let setup = pack_fields(24, &[(0, 25), (3, 1), (12, 88), (14, 8 + token.len() as u64)]);
            let response =
                self.send_and_receive(SMB2_SESSION_SETUP, &[&setup, b"NTLMSSP\0", &token])?;
            self.tree_and_session_ids[4..].copy_from_slice(&response[40..48]);
        }
        let path = encode_utf16le(r"\\files\data");
        let connect = pack_fields(8, &[(0, 9), (4, 72), (6, path.len() as u64)]);
        let response = self.send_and_receive(SMB2_TREE_CONNECT, &[&connect, &path])?;
        self.tree_and_session_ids[..4].copy_from_slice(&response[36..40]);
        Ok(self)
    }

    /// Creates the file if needed. Fails with `ResourceBusy` if another client has it open.
    pub fn open_exclusive(&mut self, name: &str) -> io::Result<SmbFileId> {
        let name = encode_utf16le(name);
        let (read_write, open_if, length) = ((24, 3), (36, 3), (46, name.len() as u64));
        let create = pack_fields(56, &[(0, 57), (4, 2), read_write, open_if, (44, 120), length]);
        let response = self.send_and_receive(SMB2_CREATE, &[&create, &name])?;
        let id = response
            .get(SMB2_HEADER_BYTES + 64..SMB2_HEADER_BYTES + 80)
            .ok_or(io::ErrorKind::InvalidData)?;
        Ok(SmbFileId(id.to_vec()))
    }

    /// Writes to the beginning of a file.
    pub fn write(&mut self, file: &SmbFileId, data: &[u8]) -> io::Result<()> {
        let write = pack_fields(16, &[(0, 49), (2, 112), (4, data.len() as u64)]);
        self.send_and_receive(SMB2_WRITE, &[&write, &file.0, &[0; 16], data]).map(drop)
    }

    fn send_and_receive(&mut self, command: u16, body: &[&[u8]]) -> io::Result<Vec<u8>> {
        let credits = (10, 8);
        let header =
            pack_fields(32, &[(0, 64), (8, command.into()), credits, (20, self.next_message_id)]);
        let request =
            [b"\xfeSMB", &header[..], &self.tree_and_session_ids, &[0; 16], &body.concat()]
                .concat();
        self.next_message_id += 1;
        self.stream.write_all(&[&(request.len() as u32).to_be_bytes()[..], &request].concat())?;
        loop {
            let mut length = [0; 4];
            self.stream.read_exact(&mut length)?;
            let mut response = vec![0; u32::from_be_bytes(length) as usize & 0xFF_FFFF];
            self.stream.read_exact(&mut response)?;
            if response.len() < SMB2_HEADER_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            match u32::from_le_bytes([response[8], response[9], response[10], response[11]]) {
                STATUS_PENDING => {}
                0 | STATUS_MORE_PROCESSING_REQUIRED => return Ok(response),
                STATUS_SHARING_VIOLATION => return Err(io::ErrorKind::ResourceBusy.into()),
                status => return Err(io::Error::other(format!("command {command}: {status:#x}"))),
            }
        }
    }
}
