//! Lists the sockets of this thread's network namespace, from the tables of `proc_net(5)`.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, SocketAddr};

#[derive(Debug, Clone, Copy)]
pub enum Transport {
    Tcp,
    Udp,
}

/// IPv4-mapped addresses appear as IPv4.
#[derive(Debug)]
pub struct SocketEntry {
    pub local: SocketAddr,
    pub remote: SocketAddr,
    pub is_established: bool,
    /// Zero if no process has the socket open.
    pub inode: u64,
}

/// Skips a table that cannot be read, such as that of IPv6 on a host without it.
pub fn list_sockets(transport: Transport) -> impl Iterator<Item = SocketEntry> {
    let tables = match transport {
        Transport::Tcp => ["tcp", "tcp6"],
        Transport::Udp => ["udp", "udp6"],
    };
    tables
        .into_iter()
        .filter_map(|name| File::open(format!("/proc/thread-self/net/{name}")).ok())
        .flat_map(|file| BufReader::new(file).lines().map_while(Result::ok))
        .filter_map(|line| parse_entry(&line))
}

fn parse_entry(line: &str) -> Option<SocketEntry> {
    let mut fields = line.split_ascii_whitespace();
    let local = parse_address(fields.nth(1)?)?;
    let remote = parse_address(fields.next()?)?;
    let is_established = fields.next()? == "01";
    Some(SocketEntry { local, remote, is_established, inode: fields.nth(5)?.parse().ok()? })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets = Vec::<u8>::new();
    for start in (0..words.len()).step_by(8) {
        octets.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(octets) {
        Ok(octets) => IpAddr::from(octets),
        Err(octets) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}
