//! Detects which machines hold a public address, by pinging it on each machine's interface.

use std::net::UdpSocket;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::{FileServers, NODES_PER_SITE, public_address};
use crate::{Result, RigError};

/// Short, because the kernel usually replies before the send call returns.
const PING_REPLY_WAIT: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub struct AddressPinger {
    sockets: Vec<UdpSocket>,
    last_responders: [Vec<usize>; NODES_PER_SITE],
}

impl AddressPinger {
    /// Watches the first `machines` machines.
    pub fn new(file_servers: &FileServers, machines: usize) -> Result<Self> {
        let open = || -> std::io::Result<UdpSocket> {
            std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 0")?;
            let kind = Type::DGRAM.nonblocking();
            Ok(Socket::new(Domain::IPV4, kind, Some(Protocol::ICMPV4))?.into())
        };
        let socket = |n| {
            file_servers
                .static_arp_namespace(n)
                .run_inside(open)?
                .map_err(RigError::io("a ping socket"))
        };
        let sockets = (0..machines).map(socket).collect::<Result<_>>()?;
        Ok(Self { sockets, last_responders: Default::default() })
    }

    /// Returns, for each public address, the machines that reply to a ping.
    pub fn find_responders(&self) -> [Vec<usize>; NODES_PER_SITE] {
        let stamp = crate::MonoTime::now().0.to_le_bytes();
        let request = [[8, 0, 0, 0, 0, 0, 0, 0], stamp].concat();
        for socket in &self.sockets {
            for address in 0..NODES_PER_SITE {
                let _ = socket.send_to(&request, (public_address(address), 0));
            }
        }
        std::thread::sleep(PING_REPLY_WAIT);
        let (mut holders, mut reply) = (<[Vec<usize>; NODES_PER_SITE]>::default(), [0; 16]);
        for (n, socket) in self.sockets.iter().enumerate() {
            while let Ok((_, from)) = socket.recv_from(&mut reply) {
                let address = (0..NODES_PER_SITE).find(|a| from.ip() == public_address(*a));
                if let Some(address) = address.filter(|_| reply[8..] == stamp) {
                    holders[address].push(n);
                }
            }
        }
        holders
    }

    /// For each public address, the machines that replied in the latest `detect_duplicate_address`
    /// call. `find_responders` does not update the result.
    pub fn last_responders(&self) -> &[Vec<usize>; NODES_PER_SITE] {
        &self.last_responders
    }

    /// Pings once, and returns true if the same two machines replied on one address in this call
    /// and the previous one. A single round proves nothing, because an address can move between two
    /// pings.
    pub fn detect_duplicate_address(&mut self) -> bool {
        let holders = self.find_responders();
        let is_duplicated = |a: usize| {
            holders[a].iter().filter(|n| self.last_responders[a].contains(n)).count() > 1
        };
        let has_duplicate = (0..NODES_PER_SITE).any(is_duplicated);
        self.last_responders = holders;
        has_duplicate
    }
}
