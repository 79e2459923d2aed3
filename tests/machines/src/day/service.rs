//! The services of the set-ups, and minimal clients whose every step has a timeout.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tierce_tests::store_client::{Protocol, StoreConnection, find_info_field};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between a client's requests, and thus the resolution of the witness's measurements.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(super) enum ServiceKind {
    Nginx,
    Postgresql,
    Patroni,
    Mariadb,
    Valkey,
}

impl ServiceKind {
    /// The script that prepares each server before the page runs.
    pub(super) fn setup_script_name(self) -> Option<&'static str> {
        match self {
            Self::Nginx => Some("nginx.sh"),
            Self::Postgresql => Some("postgresql.sh"),
            Self::Patroni | Self::Mariadb | Self::Valkey => None,
        }
    }

    /// Returns `None` unless the image keeps the package's file.
    pub(super) fn package_name(self) -> Option<&'static str> {
        match self {
            Self::Nginx => Some("nginx"),
            Self::Postgresql | Self::Patroni => Some("postgresql-17"),
            Self::Mariadb | Self::Valkey => None,
        }
    }

    pub(super) fn process_name(self) -> &'static str {
        match self {
            Self::Nginx => "nginx",
            Self::Postgresql | Self::Patroni => "postgres",
            Self::Mariadb => "mariadbd",
            Self::Valkey => "valkey-server",
        }
    }

    /// Returns a `pgrep -f` pattern for a process without which the service still serves, but
    /// cannot shut down cleanly.
    pub(super) fn shutdown_process_pattern(self) -> Option<&'static str> {
        match self {
            Self::Nginx => Some("nginx: master"),
            Self::Postgresql | Self::Patroni => Some("postgres: .*checkpointer"),
            Self::Mariadb | Self::Valkey => None,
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
            Self::Postgresql | Self::Patroni | Self::Mariadb | Self::Valkey => {
                let mut client = ServiceClient::new(self, address);
                client.query(if matches!(self, Self::Valkey) { "multi" } else { "begin" })?;
                client.write(0)?;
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

/// A client of one server address. After an I/O error, its next request opens a new connection.
pub(super) struct ServiceClient {
    service: ServiceKind,
    address: Ipv4Addr,
    connection: Option<StoreConnection>,
}

impl ServiceClient {
    pub(super) fn new(service: ServiceKind, address: Ipv4Addr) -> Self {
        Self { service, address, connection: None }
    }

    /// An open connection stays with its server.
    pub(super) fn set_address(&mut self, address: Ipv4Addr) {
        self.address = address;
    }

    /// Succeeds only if the service has acknowledged the write.
    pub(super) fn write(&mut self, id: u64) -> Result<()> {
        match self.service {
            ServiceKind::Nginx => self.http_request(&format!("PUT /{id}")).map(drop),
            ServiceKind::Valkey => self.query(&format!("sadd writes {id}")).map(drop),
            _ => self.query(&format!("insert into writes values ({id})")).map(drop),
        }
    }

    pub(super) fn read_stored_write_ids(&mut self) -> Result<BTreeSet<u64>> {
        let ids = match self.service {
            ServiceKind::Nginx => {
                let files: Vec<serde_json::Value> =
                    serde_json::from_str(&self.http_request("GET /")?)?;
                files.iter().filter_map(|file| Some(file["name"].as_str()?.to_owned())).collect()
            }
            ServiceKind::Valkey => self.query("smembers writes")?,
            _ => self.query("select id from writes")?,
        };
        Ok(ids.iter().filter_map(|id| id.parse().ok()).collect())
    }

    /// An active nginx or PostgreSQL reacts by sending a heartbeat to the witness. For the others,
    /// an acknowledged write is the heartbeat, and the result identifies the server's instance.
    pub(super) fn request_heartbeat(&mut self) -> Result<Option<String>> {
        let insert = |instance| format!("insert into writes values (0) returning {instance}");
        Ok(match self.service {
            ServiceKind::Nginx => self.http_request("GET /heartbeat").map(|_| None)?,
            ServiceKind::Postgresql => self.query("select heartbeat()").map(|_| None)?,
            ServiceKind::Patroni => self.query(&insert("pg_postmaster_start_time()"))?.pop(),
            ServiceKind::Mariadb => {
                self.query(&insert("(select timeline from tierce.copy)"))?.pop()
            }
            ServiceKind::Valkey => {
                let info = self.query("incr heartbeats\ninfo server")?.concat();
                find_info_field(&info, "run_id").map(str::to_owned)
            }
        })
    }

    fn http_request(&self, request: &str) -> Result<String> {
        let (mut stream, mut response) = (connect(self.address, 80)?, String::new());
        stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        stream.read_to_string(&mut response)?;
        let (head, body) = response.split_once("\r\n\r\n").context("no response")?;
        ensure!(head.starts_with("HTTP/1.1 2"), "{head}");
        Ok(body.to_owned())
    }

    fn log_in(&self) -> Result<StoreConnection> {
        let (protocol, port) = match self.service {
            ServiceKind::Mariadb => (Protocol::Mariadb, 3306),
            ServiceKind::Valkey => (Protocol::Valkey, 6379),
            _ => (Protocol::Postgresql, 5432),
        };
        let mut connection = StoreConnection::log_in(protocol, connect(self.address, port)?)?;
        if protocol == Protocol::Mariadb {
            connection.query("use app")?.map_err(anyhow::Error::msg)?;
        }
        Ok(connection)
    }

    fn query(&mut self, text: &str) -> Result<Vec<String>> {
        let mut connection = self.connection.take().map_or_else(|| self.log_in(), Ok)?;
        let response = connection.query(text)?;
        // A standby refuses each heartbeat, and a new login for each would burden it.
        self.connection = Some(connection);
        response.map_err(anyhow::Error::msg)
    }
}

fn connect(address: Ipv4Addr, port: u16) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(stream)
}
