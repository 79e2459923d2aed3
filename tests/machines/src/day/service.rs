//! The services of the set-ups, and minimal clients whose every step has a timeout.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between a client's requests, and thus the resolution of the witness's measurements.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) enum ServiceKind {
    Nginx,
    Postgresql,
}

impl ServiceKind {
    pub(super) fn setup_script_name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx.sh",
            Self::Postgresql => "postgresql.sh",
        }
    }

    pub(super) fn package_name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Postgresql => "postgresql-17",
        }
    }

    pub(super) fn process_name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Postgresql => "postgres",
        }
    }

    /// Returns a `pgrep -f` pattern for a process without which the service cannot shut down
    /// cleanly.
    pub(super) fn shutdown_process_pattern(self) -> &'static str {
        match self {
            Self::Nginx => "nginx: master",
            Self::Postgresql => "postgres: .*checkpointer",
        }
    }

    /// Opens requests that `PendingRequests::finish` completes over `duration`. They make the
    /// server send heartbeats even while it is shutting down gracefully.
    pub(super) fn start_slow_requests(
        self,
        address: Ipv4Addr,
        duration: Duration,
    ) -> Result<PendingRequests> {
        let count = duration.div_duration_f64(REQUEST_INTERVAL) as usize;
        match self {
            Self::Nginx => {
                let begin = |_| {
                    let mut stream = connect(address, 80)?;
                    stream.write_all(b"GET /heartbeat HTTP/1.0\r\n")?;
                    Ok(stream)
                };
                Ok(PendingRequests::PartialHttp((0..count).map(begin).collect::<Result<_>>()?))
            }
            Self::Postgresql => {
                let mut client = ServiceClient::new(self, address);
                client.sql_query("begin; insert into writes values (0)")?;
                Ok(PendingRequests::Transaction { client, remaining_statements: count })
            }
        }
    }
}

/// The unfinished work of a busy client.
pub(super) enum PendingRequests {
    /// HTTP requests that lack their last line.
    PartialHttp(Vec<TcpStream>),
    Transaction {
        client: ServiceClient,
        remaining_statements: usize,
    },
}

impl PendingRequests {
    /// Completes one request per `REQUEST_INTERVAL`. Errors are ignored, because stopping the
    /// service may abort the requests.
    pub(super) fn finish(self) {
        match self {
            Self::PartialHttp(streams) => {
                for mut stream in streams {
                    std::thread::sleep(REQUEST_INTERVAL);
                    let _ = stream.write_all(b"\r\n");
                }
            }
            Self::Transaction { mut client, remaining_statements: statements } => {
                for _ in 0..statements {
                    std::thread::sleep(REQUEST_INTERVAL);
                    let _ = client.request_heartbeat();
                }
            }
        }
    }
}

/// A client of one server address. After an error, its next request opens a new connection.
pub(super) struct ServiceClient {
    service: ServiceKind,
    address: Ipv4Addr,
    postgres_connection: Option<TcpStream>,
}

impl ServiceClient {
    pub(super) fn new(service: ServiceKind, address: Ipv4Addr) -> Self {
        Self { service, address, postgres_connection: None }
    }

    /// Succeeds only if the service has acknowledged the write.
    pub(super) fn write(&mut self, id: u64) -> Result<()> {
        match self.service {
            ServiceKind::Nginx => self.http_request(&format!("PUT /{id}")).map(drop),
            ServiceKind::Postgresql => {
                self.sql_query(&format!("insert into writes values ({id})")).map(drop)
            }
        }
    }

    pub(super) fn read_stored_write_ids(&mut self) -> Result<BTreeSet<u64>> {
        Ok(match self.service {
            ServiceKind::Nginx => {
                let files: Vec<serde_json::Value> =
                    serde_json::from_str(&self.http_request("GET /")?)?;
                files.iter().filter_map(|file| file["name"].as_str()?.parse().ok()).collect()
            }
            ServiceKind::Postgresql => {
                self.sql_query("table writes")?.iter().filter_map(|id| id.parse().ok()).collect()
            }
        })
    }

    /// An active server reacts by sending a heartbeat to the witness.
    pub(super) fn request_heartbeat(&mut self) -> Result<()> {
        match self.service {
            ServiceKind::Nginx => self.http_request("GET /heartbeat").map(drop),
            ServiceKind::Postgresql => self.sql_query("select heartbeat()").map(drop),
        }
    }

    fn http_request(&self, request: &str) -> Result<String> {
        let (mut stream, mut response) = (connect(self.address, 80)?, String::new());
        stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        ensure!(head.starts_with("HTTP/1.1 2"), "{head}");
        Ok(body.to_owned())
    }

    fn sql_query(&mut self, query: &str) -> Result<Vec<String>> {
        let mut stream = if let Some(stream) = self.postgres_connection.take() {
            stream
        } else {
            let mut stream = connect(self.address, 5432)?;
            postgres_round_trip(&mut stream, b"", b"\0\x03\0\0user\0postgres\0")?;
            stream
        };
        let rows = postgres_round_trip(&mut stream, b"Q", query.as_bytes())?;
        self.postgres_connection = Some(stream);
        Ok(rows)
    }
}

fn connect(address: Ipv4Addr, port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}

/// Sends one message of PostgreSQL's protocol 3.0, and returns the rows of a one-column result.
fn postgres_round_trip(stream: &mut TcpStream, tag: &[u8], payload: &[u8]) -> Result<Vec<String>> {
    let length = (payload.len() as u32 + 5).to_be_bytes();
    stream.write_all(&[tag, &length, payload, b"\0"].concat())?;
    let mut rows = Vec::new();
    loop {
        let mut header = [0; 5];
        stream.read_exact(&mut header)?;
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - length.len()];
        stream.read_exact(&mut body)?;
        match tag {
            b'Z' => return Ok(rows),
            b'D' => rows.push(String::from_utf8_lossy(&body[6..]).into_owned()),
            // A notice (`N`) fails the request just like an error (`E`), because a commit with a
            // warning does not count as acknowledged: see docs/postgresql.md.
            b'E' | b'N' => bail!("{}", String::from_utf8_lossy(&body)),
            _ => {}
        }
    }
}
