//! Recognizes MariaDB and MySQL on any port, because they block a host that often connects without
//! a login. Both speak first.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

const GREETING_TIMEOUT: Duration = Duration::from_millis(500);
/// Bounds the memory for a name whose addresses keep changing.
const MAX_KNOWN_SERVERS: usize = 4096;

/// True for each address whose server has greeted like MySQL.
fn known_servers() -> MutexGuard<'static, BTreeMap<SocketAddr, bool>> {
    static SERVERS: Mutex<BTreeMap<SocketAddr, bool>> = Mutex::new(BTreeMap::new());
    SERVERS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn is_mysql(address: SocketAddr) -> bool {
    known_servers().get(&address) == Some(&true)
}

/// Closes `stream`. The first one to `address` awaits a greeting before that, in the background, so
/// that the probe's time stays true.
pub(crate) fn inspect_and_close(address: SocketAddr, mut stream: TcpStream) {
    let mut servers = known_servers();
    if servers.contains_key(&address) {
        return;
    }
    if servers.len() >= MAX_KNOWN_SERVERS {
        servers.clear();
    }
    servers.insert(address, false);
    tokio::spawn(async move {
        let mut greeting = [0; 6];
        let result = timeout(GREETING_TIMEOUT, stream.read_exact(&mut greeting)).await;
        // A length of three bytes, sequence number 0, protocol 10, and the server's version.
        let is_mysql = matches!(greeting, [_, 0, 0, 0, 10, b'0'..=b'9']);
        match result {
            // A proxy without a backend closes the connection.
            Ok(Err(_)) => known_servers().remove(&address),
            _ => known_servers().insert(address, is_mysql),
        }
    });
}
