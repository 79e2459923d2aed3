//! A small replicated store, and its data driver: the complete example for
//! docs/how-to/data-drivers.md.
//!
//! The store keeps numbers. The demo and `tierce lab drill` write to it, and count what a failover
//! loses. The store never commits beyond the offset that the driver action `limit` sets, so
//! `max-loss` is a guaranteed bound and not an estimate.
//!
//! This program is the driver when it runs under the name [`DRIVER_NAME`]. The driver starts the
//! server (`server.rs`), and passes each other action on to it.
//!
//! ```toml
//! [ticket.data]
//! driver = "/tmp/demo/demo-store"
//! max-loss = "16KiB"
//! params = { user = "root", file = "/tmp/demo/paris.records", listen = "10.0.0.1:7000" }
//! sites = { rome = "10.0.0.2:7000" }
//! ```
//!
//! The server trusts everybody who can connect to it. Never give it real data.

mod server;

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Error, ErrorKind, Result, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

/// This binary acts as the data driver when it is run through a link of this name.
pub(crate) const DRIVER_NAME: &str = "demo-store";
pub(crate) const RECORD_BYTES: u64 = 16;
/// A peer that is silent for this long counts as disconnected.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn run_driver(args: &[String]) -> ExitCode {
    match execute_driver_action(args) {
        Ok(Value::Null) => {}
        Ok(response) => println!("{response}"),
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn execute_driver_action(args: &[String]) -> Result<Value> {
    let listen: SocketAddr = require_env("TIERCE_PARAM_listen")?.parse().map_err(Error::other)?;
    let action = args.first().map_or("", String::as_str);
    if let ("serve", Some(file)) = (action, args.get(1)) {
        let (site, system) = (require_env("TIERCE_SITE")?, require_env("TIERCE_TENANT")?);
        return server::serve(&std::net::TcpListener::bind(listen)?, file, site, system);
    }
    if let ("snapshot", Some(dir)) = (action, args.get(1)) {
        return write_snapshot(dir);
    }
    // Only a refused connection proves that no server runs. A timeout is an error, because a server
    // that does not respond here may still accept writes.
    let mut server = match StoreClient::connect(listen, PEER_TIMEOUT) {
        Err(e) if e.kind() == ErrorKind::ConnectionRefused => {
            return match action {
                "position" => Ok(json!({"role": "stopped"})),
                "start" => start_server(listen),
                "demote" => Ok(Value::Null),
                _ => Err(Error::other("the store is not running")),
            };
        }
        opened => opened?,
    };
    let address = require_env("TIERCE_ADDRESS").unwrap_or_default();
    server.send_request(&format!("{} {address}", args.join(" ")))
}

fn require_env(name: &str) -> Result<String> {
    std::env::var(name).map_err(|_| Error::other(format!("{name} is not set")))
}

/// Copies the log below `dir` without pausing the server. That is safe because writes only append,
/// so any prefix of complete records is a consistent copy.
fn write_snapshot(dir: &str) -> Result<Value> {
    let path = require_env("TIERCE_PARAM_file")?;
    let (log, copy) = (std::fs::read(&path)?, PathBuf::from(format!("{dir}{path}")));
    copy.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(copy, &log[..log.len() - log.len() % RECORD_BYTES as usize])?;
    println!("{path}");
    Ok(Value::Null)
}

/// The server gets its own process group, because the agent may kill the driver's.
fn start_server(listen: SocketAddr) -> Result<Value> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(DRIVER_NAME).args(["serve", &require_env("TIERCE_PARAM_file")?]).process_group(0);
    let mut server = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    while TcpStream::connect(listen).is_err() {
        if let Some(status) = server.try_wait()? {
            return Err(Error::other(format!("the store has ended: {status}")));
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(Value::Null)
}

/// A request is a line of space-separated words, and its response is a line of JSON.
pub(crate) struct StoreClient(BufReader<TcpStream>);

impl StoreClient {
    /// `timeout` applies to connecting and to each response.
    pub(crate) fn connect(server: SocketAddr, timeout: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&server, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Returns when the store has acknowledged the write.
    pub(crate) fn put(&mut self, number: u64) -> Result<()> {
        self.send_request(&format!("put {number}")).map(drop)
    }

    pub(crate) fn read_records(&mut self) -> Result<BTreeSet<u64>> {
        Ok(serde_json::from_value(self.send_request("numbers")?)?)
    }

    fn send_request(&mut self, request: &str) -> Result<Value> {
        self.0.get_mut().write_all(format!("{request}\n").as_bytes())?;
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        let response: std::result::Result<Value, String> = serde_json::from_str(&line)?;
        response.map_err(Error::other)
    }
}

#[cfg(test)]
mod tests;
