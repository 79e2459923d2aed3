//! One write from nothing, for callers that hold no connection: agents that run once, and tests.

use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::Name;
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{DnsTerm, Nonce, SiteName};
use crate::key::Key;
use crate::prepared::{Applied, Prepared};
use crate::settings::Settings;

/// One site's claim on a name: fence and addresses, written together or not at all.
#[derive(Debug, Clone)]
pub struct FencedUpdate {
    /// The zone's primary.
    pub server: SocketAddr,
    /// The zone, for example `example.org.`
    pub zone: Name,
    /// The service's name within the zone.
    pub name: Name,
    /// Addresses of the service at this site; at least one, a name is never emptied.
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
    /// A fresh random nonce, from the kernel: a library's own generator takes some hundred
    /// milliseconds to begin with, and a failover would wait for it.
    pub fn random() -> Result<Self, DnsError> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|_| DnsError::Invalid {
            what: "the system gives no random numbers for a nonce".into(),
        })?;
        Ok(Self(bytes))
    }
}

impl FencedUpdate {
    /// Brings the update in place before `deadline`, or says why not.
    ///
    /// Repeating a call after [`DnsError::Ambiguous`] is safe with the same or another nonce.
    pub async fn apply(&self, deadline: Instant) -> Result<Applied, DnsError> {
        let mut prepared = Prepared::new(Settings {
            server: self.server,
            verify: Vec::new(),
            zone: self.zone.clone(),
            name: self.name.clone(),
            addrs: self.addrs.clone(),
            ttl: self.ttl,
            site: self.site.clone(),
            tsig: self.tsig.clone(),
        })?;
        prepared.write_marked(self.term, self.nonce, deadline).await
    }
}
