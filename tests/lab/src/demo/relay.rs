//! A userspace relay between the members, whose links can be cut without root or firewall rules.
//!
//! The configured address of each member is a *front* socket of the relay. A datagram from member
//! `a` to the front of `b` is forwarded from a *back* socket dedicated to that pair, so `b` sees
//! one stable address per peer. Responses take the reverse path. A cut link silently drops
//! datagrams in both directions.
//!
//! The stores replicate over TCP on the link between the sites. A cut stalls that stream.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use super::limits::{CLIENT_REQUEST_INTERVAL, RELAY_BUFFER_BYTES};

/// Two sites and an arbitrator.
pub(super) const MEMBER_COUNT: usize = 3;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct DatagramCounts {
    pub(super) forwarded: u64,
    pub(super) dropped: u64,
}

#[derive(Default)]
struct Link {
    is_cut: AtomicBool,
    forwarded: AtomicU64,
    dropped: AtomicU64,
}

pub(super) struct Relay {
    /// The relay addresses to which peers send, indexed by destination member.
    pub(super) member_addrs: [SocketAddr; MEMBER_COUNT],
    /// The relay addresses through which each store is reached from the other site.
    pub(super) store_addrs: [SocketAddr; 2],
    links: Arc<[Link; MEMBER_COUNT]>,
}

/// Maps a pair of different members, in either order, to its index in `Relay::links`. The formula
/// is correct only for three members.
fn link_index(a: usize, b: usize) -> usize {
    a + b - 1
}

impl Relay {
    /// Spawns tasks on the current runtime. `members` and `stores` are the real listen addresses.
    pub(super) async fn start(
        members: [SocketAddr; MEMBER_COUNT],
        mut stores: [SocketAddr; 2],
    ) -> std::io::Result<Self> {
        let links = Arc::new([Link::default(), Link::default(), Link::default()]);
        let mut fronts = members;
        for to in 0..MEMBER_COUNT {
            let front = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
            fronts[to] = front.local_addr()?;
            let mut backs: [Option<Arc<UdpSocket>>; MEMBER_COUNT] = [const { None }; MEMBER_COUNT];
            for from in (0..MEMBER_COUNT).filter(|from| *from != to) {
                let back = Arc::new(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await?);
                back.connect(members[to]).await?;
                backs[from] = Some(back.clone());
                let (front, links) = (front.clone(), links.clone());
                tokio::spawn(async move {
                    forward_responses(&back, &front, members[from], &links[link_index(from, to)])
                        .await;
                });
            }
            let links = links.clone();
            tokio::spawn(
                async move { forward_requests(&front, &backs, &members, to, &links).await },
            );
        }
        for store in &mut stores {
            let front = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
            let (to, links) = (std::mem::replace(store, front.local_addr()?), links.clone());
            tokio::spawn(async move {
                while let Ok((from, _)) = front.accept().await {
                    let links = links.clone();
                    tokio::spawn(async move {
                        proxy_connection(from, to, &links[link_index(0, 1)]).await
                    });
                }
            });
        }
        Ok(Self { member_addrs: fronts, store_addrs: stores, links })
    }

    pub(super) fn set_isolated(&self, member: usize, cut: bool) {
        for other in (0..MEMBER_COUNT).filter(|other| *other != member) {
            self.links[link_index(member, other)].is_cut.store(cut, Ordering::SeqCst);
        }
    }

    pub(super) fn datagram_counts(&self) -> DatagramCounts {
        let sum = |counter: fn(&Link) -> &AtomicU64| {
            self.links.iter().map(|l| counter(l).load(Ordering::Relaxed)).sum()
        };
        DatagramCounts { forwarded: sum(|l| &l.forwarded), dropped: sum(|l| &l.dropped) }
    }
}

impl Link {
    /// Counts the datagram as forwarded or dropped. Returns `false` if the link is cut.
    fn admit_datagram(&self) -> bool {
        let cut = self.is_cut.load(Ordering::SeqCst);
        let count = if cut { &self.dropped } else { &self.forwarded };
        count.fetch_add(1, Ordering::Relaxed);
        !cut
    }
}

/// Forwards the datagrams that arrive at `front`, the relay's socket for member `to`. Each leaves
/// through the socket in `backs` that is dedicated to its sender.
async fn forward_requests(
    front: &UdpSocket,
    backs: &[Option<Arc<UdpSocket>>; MEMBER_COUNT],
    members: &[SocketAddr; MEMBER_COUNT],
    to: usize,
    links: &[Link; MEMBER_COUNT],
) {
    let mut buffer = vec![0; RELAY_BUFFER_BYTES];
    loop {
        // Receive errors are ignored: they only report that an earlier datagram went to a member
        // that is down.
        let Ok((length, source)) = front.recv_from(&mut buffer).await else { continue };
        let Some(from) = members.iter().position(|m| *m == source) else { continue };
        if let Some(back) = &backs[from]
            && links[link_index(from, to)].admit_datagram()
        {
            let _ = back.send(&buffer[..length]).await; // fails if member `to` is down
        }
    }
}

async fn forward_responses(back: &UdpSocket, front: &UdpSocket, to: SocketAddr, link: &Link) {
    let mut buffer = vec![0; RELAY_BUFFER_BYTES];
    loop {
        let Ok(length) = back.recv(&mut buffer).await else { continue };
        if link.admit_datagram() {
            let _ = front.send_to(&buffer[..length], to).await;
        }
    }
}

/// Returns when either end closes the connection.
async fn proxy_connection(mut from: TcpStream, to: SocketAddr, link: &Link) -> std::io::Result<()> {
    let mut to = TcpStream::connect(to).await?;
    from.set_nodelay(true)?;
    to.set_nodelay(true)?;
    let (from, to) = (from.split(), to.split());
    tokio::select! {
        result = forward_stream(from.0, to.1, link) => result,
        result = forward_stream(to.0, from.1, link) => result,
    }
}

async fn forward_stream(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: &Link,
) -> std::io::Result<()> {
    let mut buffer = vec![0; RELAY_BUFFER_BYTES];
    loop {
        let length = from.read(&mut buffer).await?;
        while link.is_cut.load(Ordering::SeqCst) {
            tokio::time::sleep(CLIENT_REQUEST_INTERVAL).await;
        }
        if length == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..length]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn link_forwards_both_directions_except_while_cut() {
        let mut sockets = Vec::new();
        for _ in 0..MEMBER_COUNT {
            sockets.push(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        }
        let members = std::array::from_fn(|i| sockets[i].local_addr().unwrap());
        let relay = Relay::start(members, [members[0]; 2]).await.unwrap();
        let mut buffer = [0; 16];
        let receive = async |socket: &UdpSocket, buffer: &mut [u8]| {
            let received = socket.recv_from(buffer);
            tokio::time::timeout(Duration::from_millis(300), received)
                .await
                .ok()
                .map(Result::unwrap)
        };
        sockets[0].send_to(b"to b", relay.member_addrs[1]).await.unwrap();
        let (_, peer_addr) = receive(&sockets[1], &mut buffer).await.unwrap();
        sockets[1].send_to(b"to a", peer_addr).await.unwrap();
        let (_, from) = receive(&sockets[0], &mut buffer).await.unwrap();
        assert_eq!(from, relay.member_addrs[1], "the response must come from the dialled address");

        relay.set_isolated(0, true);
        sockets[0].send_to(b"lost", relay.member_addrs[1]).await.unwrap();
        sockets[1].send_to(b"lost", peer_addr).await.unwrap();
        assert!(receive(&sockets[1], &mut buffer).await.is_none());
        assert!(receive(&sockets[0], &mut buffer).await.is_none());
        // The other two members stay connected.
        sockets[1].send_to(b"b to c", relay.member_addrs[2]).await.unwrap();
        assert!(receive(&sockets[2], &mut buffer).await.is_some());

        relay.set_isolated(0, false);
        sockets[0].send_to(b"again", relay.member_addrs[1]).await.unwrap();
        let (_, addr_after_heal) = receive(&sockets[1], &mut buffer).await.unwrap();
        assert_eq!(addr_after_heal, peer_addr, "a peer keeps its address");
        assert_eq!(relay.datagram_counts(), DatagramCounts { forwarded: 4, dropped: 2 });
    }
}
