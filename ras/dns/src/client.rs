//! Performs a complete update in one call, for one-shot agents and tests, which keep no connection
//! open.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Name;
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{DnsTerm, Nonce, SiteName};
use crate::key::TsigKey;
use crate::settings::{Primary, Settings};
use crate::update::{AppliedUpdate, PreparedUpdate};

/// One site's update of a name. The fence record and the addresses are written atomically.
#[derive(Debug, Clone)]
pub struct FencedUpdate {
    /// Must be the zone's primary name server.
    pub server: SocketAddr,
    /// The zone, for example `example.org.`
    pub zone: Name,
    /// Must be inside `zone`.
    pub name: Name,
    /// The service's addresses at this site. There must be at least one.
    pub addrs: Vec<IpAddr>,
    /// Time to live of the written records, seconds.
    pub ttl: u32,
    /// The term of the ticket's grant, used as the fencing token.
    pub term: DnsTerm,
    pub site: SiteName,
    /// Must be unique to this update. See `Nonce::random`.
    pub nonce: Nonce,
    /// Signs requests and authenticates responses. `None` sends unsigned updates.
    pub tsig_key: Option<TsigKey>,
}

impl Nonce {
    /// Reads a fresh nonce directly from the kernel. A library's random generator can take a few
    /// hundred milliseconds to initialize, which would delay a failover.
    ///
    /// # Errors
    ///
    /// Fails if the kernel's random number generator is unavailable.
    pub fn random() -> Result<Self, DnsError> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|_| DnsError::InvalidInput {
            reason: "cannot get random bytes for a nonce".into(),
        })?;
        Ok(Self(bytes))
    }
}

impl FencedUpdate {
    /// Connects, reads the fence record and writes the update, all before `deadline`.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid, the fence record forbids the write, or the server refuses
    /// it or does not respond. After `OutcomeUnknown` it is safe to repeat the call, with the same
    /// or another nonce.
    pub async fn apply(&self, deadline: Instant) -> Result<AppliedUpdate, DnsError> {
        let mut prepared = PreparedUpdate::new(Settings {
            primary: Primary::server(self.server, self.tsig_key.clone()),
            verify_servers: Vec::new(),
            zone: self.zone.clone(),
            name: self.name.clone(),
            addrs: self.addrs.clone(),
            ttl: self.ttl,
            site: self.site.clone(),
        })?;
        prepared.write_with_nonce(self.term, self.nonce, deadline).await
    }
}
