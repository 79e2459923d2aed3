//! Finds out which machines answer on a public address, by a ping to each machine's interface.

use std::net::UdpSocket;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::{Heads, NODES, public};
use crate::{Result, RigError};

/// The time that answers have. The kernel usually answers before the call that asks returns.
const ROUND: Duration = Duration::from_millis(10);

/// See the module.
#[derive(Debug)]
pub struct Echo {
    sockets: Vec<UdpSocket>,
    before: [Vec<usize>; NODES],
}

impl Echo {
    /// Watches the first `machines` machines.
    pub fn new(heads: &Heads, machines: usize) -> Result<Self> {
        let open = || -> std::io::Result<UdpSocket> {
            std::fs::write("/proc/sys/net/ipv4/ping_group_range", "0 0")?;
            let kind = Type::DGRAM.nonblocking();
            Ok(Socket::new(Domain::IPV4, kind, Some(Protocol::ICMPV4))?.into())
        };
        let socket = |n| heads.window(n).with(open)?.map_err(RigError::system("a ping socket"));
        let sockets = (0..machines).map(socket).collect::<Result<_>>()?;
        Ok(Self { sockets, before: Default::default() })
    }

    /// For each public address, the machines that answer on it.
    pub fn round(&self) -> [Vec<usize>; NODES] {
        let stamp = crate::Mono::now().0.to_le_bytes();
        let request = [[8, 0, 0, 0, 0, 0, 0, 0], stamp].concat();
        for socket in &self.sockets {
            for address in 0..NODES {
                let _ = socket.send_to(&request, (public(address), 0));
            }
        }
        std::thread::sleep(ROUND);
        let (mut found, mut answer) = (<[Vec<usize>; NODES]>::default(), [0; 16]);
        for (n, socket) in self.sockets.iter().enumerate() {
            while let Ok((_, from)) = socket.recv_from(&mut answer) {
                let address = (0..NODES).find(|a| from.ip() == public(*a));
                if let Some(address) = address.filter(|_| answer[8..] == stamp) {
                    found[address].push(n);
                }
            }
        }
        found
    }

    /// What the last call of [`Self::twice`] has found.
    pub fn last(&self) -> &[Vec<usize>; NODES] {
        &self.before
    }

    /// Makes a round. True if two machines have answered on one address in this round and in the
    /// one before. One round proves nothing, because an address can move between two pings.
    pub fn twice(&mut self) -> bool {
        let now = self.round();
        let both = |a: usize| now[a].iter().filter(|n| self.before[a].contains(n)).count() > 1;
        let twice = (0..NODES).any(both);
        self.before = now;
        twice
    }
}
