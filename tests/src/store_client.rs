//! A blocking client of PostgreSQL, MariaDB and Valkey, for witnesses.
//!
//! It shares no code with the drivers that it judges. The caller opens the socket, and so chooses
//! its network namespace and its timeouts.

use std::io::{self, BufRead as _, BufReader, Read, Write};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Logs in as `postgres` without a password.
    Postgresql,
    /// Logs in as `root` without a password.
    Mariadb,
    /// Logs in with the password `sesame`.
    Valkey,
}

/// The values of all rows in one list, without nulls, or else the server's error message.
pub type Response = Result<Vec<String>, String>;

trait Socket: Read + Write + Send {}

impl<S: Read + Write + Send> Socket for S {}

pub struct StoreConnection {
    protocol: Protocol,
    socket: BufReader<Box<dyn Socket>>,
}

impl StoreConnection {
    pub fn log_in(
        protocol: Protocol,
        socket: impl Read + Write + Send + 'static,
    ) -> io::Result<Self> {
        let mut connection = Self { protocol, socket: BufReader::new(Box::new(socket)) };
        let response = match protocol {
            // The refused writes at a standby would otherwise flood the server's log.
            Protocol::Postgresql => connection
                .call_postgresql(b"", "\0\x03\0\0user\0postgres\0log_min_messages\0fatal\0")?,
            Protocol::Mariadb => connection.log_in_to_mariadb()?,
            Protocol::Valkey => connection.query("auth sesame")?,
        };
        response.map(|_| connection).map_err(io::Error::other)
    }

    /// MariaDB takes one statement, and Valkey one command on each line. The connection stays
    /// usable unless the outer result is an error.
    pub fn query(&mut self, text: &str) -> io::Result<Response> {
        match self.protocol {
            Protocol::Postgresql => self.call_postgresql(b"Q", text),
            Protocol::Mariadb => self.call_mariadb(text),
            Protocol::Valkey => self.call_valkey(text),
        }
    }

    fn send(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        self.socket.get_mut().write_all(&parts.concat())
    }

    fn read_bytes(&mut self, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count];
        self.socket.read_exact(&mut bytes).map(|()| bytes)
    }

    fn call_postgresql(&mut self, tag: &[u8], text: &str) -> io::Result<Response> {
        self.send(&[tag, &(text.len() as u32 + 5).to_be_bytes(), text.as_bytes(), b"\0"])?;
        let (mut values, mut error) = (Vec::new(), None);
        loop {
            let mut header = [0; 5];
            self.socket.read_exact(&mut header)?;
            let [tag, length @ ..] = header;
            let body = self.read_bytes(u32::from_be_bytes(length) as usize - length.len())?;
            match tag {
                b'Z' => return Ok(error.map_or(Ok(values), Err)),
                // A commit with a warning may not be replicated, so it is not acknowledged.
                b'E' | b'N' => error = Some(decode(&body)),
                b'D' => {
                    let mut rest = &body[2..];
                    while let Some((length, tail)) = rest.split_first_chunk() {
                        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
                        values.extend(length.map(|length| decode(&tail[..length])));
                        rest = &tail[length.unwrap_or(0)..];
                    }
                }
                _ => {}
            }
        }
    }

    fn send_mariadb_packet(&mut self, sequence: u8, body: &[u8]) -> io::Result<()> {
        self.send(&[&body.len().to_le_bytes()[..3], &[sequence], body])
    }

    fn read_mariadb_packet(&mut self) -> io::Result<Vec<u8>> {
        let header = self.read_bytes(4)?;
        self.read_bytes(u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize)
    }

    fn log_in_to_mariadb(&mut self) -> io::Result<Response> {
        // CLIENT_MYSQL, PROTOCOL_41 and SECURE_CONNECTION; packets of 16 MiB; utf8mb4.
        const OPTIONS: &[u8] = &[0x01, 0x82, 0, 0, 0, 0, 0, 1, 45];
        self.read_mariadb_packet()?;
        self.send_mariadb_packet(1, &[OPTIONS, &[0; 23], b"root\0\0"].concat())?;
        let answer = self.read_mariadb_packet()?;
        Ok(if answer.starts_with(&[0]) { Ok(Vec::new()) } else { Err(decode(&answer)) })
    }

    /// Each value must be shorter than 251 bytes.
    fn call_mariadb(&mut self, statement: &str) -> io::Result<Response> {
        const NULL: u8 = 0xfb;
        self.send_mariadb_packet(0, format!("\x03{statement}").as_bytes())?;
        let (mut values, mut has_columns) = (Vec::new(), false);
        loop {
            match (self.read_mariadb_packet()?.as_slice(), has_columns) {
                ([0xff, _, _, message @ ..], _) => return Ok(Err(decode(message))),
                ([0, ..], false) | ([0xfe, ..], true) => return Ok(Ok(values)),
                ([0xfe, ..], false) => has_columns = true,
                (_, false) => {}
                (mut row, true) => {
                    while let Some((&length, tail)) = row.split_first() {
                        let length = (length != NULL).then_some(usize::from(length));
                        values.extend(length.map(|length| decode(&tail[..length])));
                        row = &tail[length.unwrap_or(0)..];
                    }
                }
            }
        }
    }

    fn call_valkey(&mut self, commands: &str) -> io::Result<Response> {
        self.send(&[commands.as_bytes(), b"\n"])?;
        let (mut values, mut error, mut pending) = (Vec::new(), None, commands.lines().count());
        while pending > 0 {
            pending -= 1;
            let mut line = String::new();
            self.socket.read_line(&mut line)?;
            let reply = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1));
            let (tag, text) = reply.ok_or(io::ErrorKind::UnexpectedEof)?;
            match (tag, text.parse::<usize>()) {
                ("-", _) => error = error.or_else(|| Some(text.to_owned())),
                ("*", Ok(count)) => pending += count,
                ("$", Ok(length)) => values.push(decode(&self.read_bytes(length + 2)?[..length])),
                ("*" | "$", Err(_)) => {}
                _ => values.push(text.to_owned()),
            }
        }
        Ok(error.map_or(Ok(values), Err))
    }
}

/// Finds a field in the answer to Valkey's `INFO`.
pub fn find_info_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

fn decode(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
