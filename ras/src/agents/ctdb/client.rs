//! Socket clients for ctdbd and for the lock service of the site's node.
//!
//! The keeper sends many requests each second, and running the `ctdb` tool would cost a process for
//! each. So this module speaks ctdbd's socket protocol directly, as smbd does. Its packets consist
//! of 32-bit words in native byte order.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use tierce_lock::wire::{GetLockStatus, LockName, LockStatus};
use tierce_rpc::Client;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::limits::MAX_MESSAGE_BYTES;

const CTDB_MAGIC: u32 = 0x4354_4442;
const CTDB_PROTOCOL_VERSION: u32 = 1;
/// Eight words: length, magic, version, generation, operation, destination, source, request id.
const HEADER_LEN: usize = 32;
const CTDB_REQ_MESSAGE: u32 = 5;
const CTDB_REQ_CONTROL: u32 = 7;
const CTDB_REPLY_CONTROL: u32 = 8;
/// The channel on which the leader announces itself every second.
const SRVID_LEADER: u64 = 0xf101 << 48;
const UNKNOWN_PNN: u32 = u32::MAX;
/// A destination that means the local ctdbd, whatever its PNN (physical node number) is.
pub(super) const CURRENT_NODE: u32 = 0xf000_0001;
/// Set if the queried node has no connection to the flagged node.
pub(super) const FLAG_DISCONNECTED: u32 = 1;
/// From this run state on, clients may use the databases.
pub(super) const RUNSTATE_STARTUP: u32 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) enum ControlOpcode {
    GetRecoveryMode = 15,
    SubscribeToLeader = 23,
    GetPid = 30,
    GetPnn = 35,
    Shutdown = 36,
    GetPublicIps = 90,
    GetNodeMap = 91,
    GetRunState = 138,
}

#[derive(Default)]
struct ControlReply {
    status: u32,
    data: Vec<u32>,
}

/// A connection to the local ctdbd. A request may be cancelled while it waits for its reply.
pub(super) struct CtdbClient {
    stream: UnixStream,
    read_buffer: Vec<u8>,
    last_request_id: u32,
    /// The number of the node that last announced itself as the leader. Announcements arrive only
    /// after a [`ControlOpcode::SubscribeToLeader`] request.
    pub(super) announced_leader: Option<u32>,
}

impl CtdbClient {
    pub(super) async fn connect(path: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(path).await?;
        Ok(Self { stream, read_buffer: Vec::new(), last_request_id: 0, announced_leader: None })
    }

    /// Returns the first data word of the reply, or its status if it has no data.
    pub(super) async fn call_local_control(&mut self, control: ControlOpcode) -> io::Result<u32> {
        let reply = self.call_control(CURRENT_NODE, control).await?;
        let refused = || io::Error::other(format!("ctdbd refuses the request {control:?}"));
        reply
            .map(|ControlReply { status, data }| data.first().copied().unwrap_or(status))
            .ok_or_else(refused)
    }

    /// Asks node `queried_pnn` for the flags of node `subject_pnn`. Returns `FLAG_DISCONNECTED` if
    /// the queried node cannot be reached or does not know the other node.
    pub(super) async fn query_node_flags(
        &mut self,
        queried_pnn: u32,
        subject_pnn: u32,
    ) -> io::Result<u32> {
        Ok(self
            .query_node_map(queried_pnn)
            .await?
            .remove(&subject_pnn)
            .unwrap_or(FLAG_DISCONNECTED))
    }

    /// Maps each PNN to its flags, as seen by `queried_pnn`. Empty if the request is refused.
    pub(super) async fn query_node_map(
        &mut self,
        queried_pnn: u32,
    ) -> io::Result<BTreeMap<u32, u32>> {
        let ControlReply { data, .. } =
            self.call_control(queried_pnn, ControlOpcode::GetNodeMap).await?.unwrap_or_default();
        // After the count, each node has its number, its flags, and seven words of address.
        let (nodes, _) = data.get(1..).unwrap_or_default().as_chunks::<9>();
        Ok(nodes.iter().map(|node| (node[0], node[1])).collect())
    }

    /// Includes addresses that are currently assigned to other nodes.
    pub(super) async fn query_public_addresses(&mut self) -> io::Result<Vec<IpAddr>> {
        let ControlReply { data, .. } =
            self.call_control(CURRENT_NODE, ControlOpcode::GetPublicIps).await?.unwrap_or_default();
        // After the count, each address has its node, and a `sockaddr_in` or `sockaddr_in6`.
        let (entries, _) = data.get(1..).unwrap_or_default().as_chunks::<8>();
        let address = |entry: &[u32; 8]| {
            let raw = encode_words(&entry[1..]);
            match i32::from(u16::from_ne_bytes(*raw.first_chunk()?)) {
                nix::libc::AF_INET => Some(IpAddr::from(*raw[4..].first_chunk::<4>()?)),
                nix::libc::AF_INET6 => Some(IpAddr::from(*raw[8..].first_chunk::<16>()?)),
                _ => None,
            }
        };
        Ok(entries.iter().filter_map(address).collect())
    }

    /// Imitates the message of a resigning leader. The local node then tries to take the cluster
    /// lock.
    pub(super) async fn trigger_election(&mut self, local_pnn: u32) -> io::Result<()> {
        self.send_packet(
            CTDB_REQ_MESSAGE,
            local_pnn,
            &[&SRVID_LEADER.to_ne_bytes()[..], &encode_words(&[4, UNKNOWN_PNN])].concat(),
        )
        .await
    }

    /// Returns `None` if ctdbd replies with a negative status. Records leader announcements that
    /// arrive meanwhile.
    async fn call_control(
        &mut self,
        destination: u32,
        control: ControlOpcode,
    ) -> io::Result<Option<ControlReply>> {
        let channel =
            if matches!(control, ControlOpcode::SubscribeToLeader) { SRVID_LEADER } else { 0 };
        let body =
            [&encode_words(&[control as u32, 0])[..], &channel.to_ne_bytes(), &[0; 16]].concat();
        self.send_packet(CTDB_REQ_CONTROL, destination, &body).await?;
        loop {
            match self.receive_packet().await?[1..] {
                [
                    CTDB_MAGIC,
                    CTDB_PROTOCOL_VERSION,
                    _,
                    CTDB_REPLY_CONTROL,
                    _,
                    _,
                    request,
                    status,
                    length,
                    _,
                    ref data @ ..,
                ] if request == self.last_request_id => {
                    let data = data.iter().copied().take(length as usize / 4).collect();
                    return Ok((status.cast_signed() >= 0).then_some(ControlReply { status, data }));
                }
                [
                    CTDB_MAGIC,
                    CTDB_PROTOCOL_VERSION,
                    _,
                    CTDB_REQ_MESSAGE,
                    _,
                    _,
                    _,
                    _,
                    _,
                    4,
                    leader,
                    ..,
                ] if leader != UNKNOWN_PNN => {
                    self.announced_leader = Some(leader);
                }
                [CTDB_MAGIC, CTDB_PROTOCOL_VERSION, ..] => {}
                _ => return Err(io::Error::other("ctdbd speaks an unknown protocol")),
            }
        }
    }

    async fn send_packet(&mut self, kind: u32, destination: u32, body: &[u8]) -> io::Result<()> {
        self.last_request_id = self.last_request_id.wrapping_add(1);
        let length = (HEADER_LEN + body.len()) as u32;
        let header = encode_words(&[
            length,
            CTDB_MAGIC,
            CTDB_PROTOCOL_VERSION,
            0,
            kind,
            destination,
            CURRENT_NODE,
            self.last_request_id,
        ]);
        self.stream.write_all(&[&header, body].concat()).await
    }

    async fn receive_packet(&mut self) -> io::Result<Vec<u32>> {
        loop {
            if let Some(length) = self.read_buffer.first_chunk() {
                let length = u32::from_ne_bytes(*length) as usize;
                if !(HEADER_LEN..=MAX_MESSAGE_BYTES).contains(&length) {
                    return Err(io::Error::other(format!("invalid ctdbd packet length {length}")));
                }
                if length <= self.read_buffer.len() {
                    let packet: Vec<u8> = self.read_buffer.drain(..length).collect();
                    let words = packet.as_chunks().0.iter();
                    return Ok(words.map(|word| u32::from_ne_bytes(*word)).collect());
                }
            }
            if self.stream.read_buf(&mut self.read_buffer).await? == 0 {
                return Err(io::Error::other("it has closed its socket"));
            }
        }
    }
}

fn encode_words(words: &[u32]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_ne_bytes()).collect()
}

/// A connection to the lock socket of the site's node.
pub(super) struct LockClient(Client);

impl LockClient {
    pub(super) async fn connect(path: &Path) -> io::Result<Self> {
        Client::connect(path).await.map(Self)
    }

    pub(super) async fn query_lock_status(
        &mut self,
        name: &LockName,
        local_pnn: Option<u32>,
    ) -> io::Result<LockStatus> {
        self.0
            .call(GetLockStatus { name: name.clone(), publish: local_pnn })
            .await
            .map_err(io::Error::other)
    }
}
