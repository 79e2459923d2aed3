//! The client's way through the router and the name server of `pages/year-core.md`.

use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{RData, RecordType};

use crate::machine::capture_output;

const ROUTER_ADDRESS: &str = "10.0.0.4";
const SERVICE_NETWORK: &str = "192.0.2.0/24";
const SERVICE_NAME: &str = "www.example.net.";

pub(super) fn add_client_route() -> Result<()> {
    let args = ["route", "add", SERVICE_NETWORK, "via", ROUTER_ADDRESS];
    capture_output(Command::new("ip").args(args)).map(drop)
}

/// Resolves the service's name, and keeps each answer for its time to live.
#[derive(Default)]
pub(super) struct Resolver {
    cached: Option<(Ipv4Addr, Instant)>,
}

impl Resolver {
    pub(super) fn resolve(&mut self) -> Result<Ipv4Addr> {
        if let Some((address, _)) = self.cached.filter(|(_, expiry)| Instant::now() < *expiry) {
            return Ok(address);
        }
        let mut request = Message::query();
        request.add_query(Query::query(SERVICE_NAME.parse()?, RecordType::A));
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send_to(&request.to_vec()?, (ROUTER_ADDRESS, 53))?;
        let mut buffer = [0; 512];
        let length = socket.recv(&mut buffer)?;
        self.cached = Message::from_vec(&buffer[..length])?.answers.iter().find_map(|record| {
            let RData::A(address) = &record.data else { return None };
            Some((address.0, Instant::now() + Duration::from_secs(record.ttl.into())))
        });
        Ok(self.cached.context("the name has no address")?.0)
    }
}
