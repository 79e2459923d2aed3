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

#[derive(Default)]
struct ServerRecord {
    is_mysql: bool,
    connection_count: u8,
}

fn known_servers() -> MutexGuard<'static, BTreeMap<SocketAddr, ServerRecord>> {
    static SERVERS: Mutex<BTreeMap<SocketAddr, ServerRecord>> = Mutex::new(BTreeMap::new());
    SERVERS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) fn is_mysql(address: SocketAddr) -> bool {
    known_servers().get(&address).is_some_and(|server| server.is_mysql)
}

/// Closes `stream`. A few of the first connections to `address` await a greeting before that, in
/// the background, so that the probe's time stays true.
pub(crate) fn inspect_and_close(address: SocketAddr, mut stream: TcpStream) {
    let mut servers = known_servers();
    if servers.len() >= MAX_KNOWN_SERVERS {
        servers.clear();
    }
    let count = &mut servers.entry(address).or_default().connection_count;
    *count = count.saturating_add(1);
    // One silence proves little, because the server looks the client's name up before it greets.
    if !count.is_power_of_two() {
        return;
    }
    tokio::spawn(async move {
        let mut greeting = [0; 6];
        let _ = timeout(GREETING_TIMEOUT, stream.read_exact(&mut greeting)).await;
        // A length of three bytes, sequence number 0, protocol 10, and the server's version.
        if matches!(greeting, [_, 0, 0, 0, 10, b'0'..=b'9']) {
            known_servers().entry(address).or_default().is_mysql = true;
        }
    });
}
