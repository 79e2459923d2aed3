//! A minimal Redis client for tests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

pub const RESOURCE_AGENT_PATH: &str = "/usr/lib/ocf/resource.d/heartbeat/redis";
pub const PORT: u16 = 6379;

#[derive(Debug)]
pub struct RedisClient {
    stream: BufReader<TcpStream>,
}

impl RedisClient {
    /// Connects from the calling thread's network namespace.
    pub fn connect(address: Ipv4Addr) -> Option<Self> {
        let stream =
            TcpStream::connect_timeout(&(address, PORT).into(), Duration::from_millis(300)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
        Some(Self { stream: BufReader::new(stream) })
    }

    /// Returns only the first line of the response.
    pub fn send_command(&mut self, command: &str) -> Option<String> {
        self.stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).ok()?;
        let mut line = String::new();
        let read = self.stream.read_line(&mut line).ok()?;
        (read > 0).then(|| line.trim_end().to_owned())
    }

    /// Returns `None` both for a missing key and for an I/O error.
    pub fn get(&mut self, key: &str) -> Option<Vec<u8>> {
        let length: usize =
            self.send_command(&format!("GET {key}"))?.strip_prefix('$')?.parse().ok()?;
        let mut value = vec![0; length + 2];
        self.stream.read_exact(&mut value).ok()?;
        value.truncate(length);
        Some(value)
    }

    /// Returns true if at least `replicas` replicas acknowledge this connection's writes within a
    /// second.
    pub fn wait_for_replicas(&mut self, replicas: usize) -> bool {
        let acknowledged = self.send_command(&format!("WAIT {replicas} 1000"));
        acknowledged
            .and_then(|acknowledged| acknowledged.strip_prefix(':')?.parse().ok())
            .is_some_and(|acknowledged: usize| acknowledged >= replicas)
    }
}
