//! A complete update in one call, for callers without a connection: one-shot agents, and tests.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Name;
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{DnsTerm, Nonce, SiteName};
use crate::key::Key;
use crate::prepared::{Applied, Prepared};
use crate::settings::{Primary, Settings};

/// One site's update of a name. The fence record and the addresses are written atomically.
#[derive(Debug, Clone)]
pub struct FencedUpdate {
    /// The zone's primary.
    pub server: SocketAddr,
    /// The zone, for example `example.org.`
    pub zone: Name,
    /// The service's name within the zone.
    pub name: Name,
    /// The service's addresses at this site. There must be at least one.
    pub addrs: Vec<IpAddr>,
    /// Time to live of the written records, seconds.
    pub ttl: u32,
    /// DnsTerm of the grant.
    pub term: DnsTerm,
    /// This site.
    pub site: SiteName,
    /// Mark of this update; see [`Nonce::random`].
    pub nonce: Nonce,
    /// Key that signs requests and proves answers.
    pub tsig: Option<Key>,
}

impl Nonce {
    /// A fresh random nonce from the kernel. A library's generator takes a few hundred milliseconds
    /// to start, and a failover would have to wait for that.
    pub fn random() -> Result<Self, DnsError> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|_| DnsError::Invalid {
            what: "the system gives no random numbers for a nonce".into(),
        })?;
        Ok(Self(bytes))
    }
}

impl FencedUpdate {
    /// Applies the update before `deadline`, or returns the reason why it could not.
    ///
    /// After [`DnsError::Ambiguous`], it is safe to repeat the call, with the same or another
    /// nonce.
    pub async fn apply(&self, deadline: Instant) -> Result<Applied, DnsError> {
        let mut prepared = Prepared::new(Settings {
            primary: Primary::server(self.server, self.tsig.clone()),
            verify: Vec::new(),
            zone: self.zone.clone(),
            name: self.name.clone(),
            addrs: self.addrs.clone(),
            ttl: self.ttl,
            site: self.site.clone(),
        })?;
        prepared.write_marked(self.term, self.nonce, deadline).await
    }
}
