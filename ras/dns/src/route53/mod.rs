//! The two steps of a fenced update at Amazon Route 53.
//!
//! Route 53 applies a batch of changes as a whole or not at all. A deletion must name the present
//! values, and a creation needs an absent set. So "delete what I read, create what I want" is a
//! compare-and-set. UPSERT has no condition, and is never sent.

mod https;
mod sign;
mod xml;

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::time::Instant;

use self::https::Api;
use self::sign::Request;
use self::xml::{Reply, Set};
use crate::error::DnsError;
use crate::fence::{DnsTerm, FenceRecord, Nonce, Swap};
use crate::hosted_zone::HostedZone;
use crate::limits::MAX_API_SETS;
use crate::propagation::Served;
use crate::settings::{Names, Settings};
use crate::transport::Failed;

#[derive(Debug)]
pub(crate) struct Session {
    api: Api,
    /// The fence record and the addresses of the last read.
    found: Vec<Set>,
    /// Why the batch for `found` was rejected. Route 53 has one code for a lost race and for a bad
    /// batch. It was a race if the next read finds something else.
    rejected: Option<DnsError>,
}

impl Session {
    pub(crate) fn new(zone: HostedZone) -> Self {
        Self { api: Api::new(zone), found: Vec::new(), rejected: None }
    }

    pub(crate) async fn read(&mut self, names: &Names, until: Instant) -> Result<Served, Failed> {
        // The fence record comes first, so that it also guards the absence of an address set.
        let fence = self.get(&names.fence.to_ascii(), "TXT", until).await?;
        let record = fence.as_ref().map(fence_in).transpose().map_err(Failed::Answer)?;

        let name = names.name.to_ascii();
        let foreign = |what| Failed::Answer(DnsError::ForeignRecord { name: name.clone(), what });
        let query = format!("maxitems={MAX_API_SETS}&name={name}");
        let (mut sets, next) = self.list(query, until).await?;
        sets.retain(|set| set.name == name && matches!(&*set.kind, "A" | "AAAA" | "CNAME"));
        if sets.iter().any(|set| set.kind == "CNAME") {
            return Err(foreign("a CNAME record"));
        }
        if next.as_ref() == Some(&name) || sets.iter().any(|set| !set.simple) {
            return Err(foreign("an alias, a routing policy or a health check"));
        }
        let addresses = sets.iter().flat_map(|set| &set.values).map(|value| value.parse());
        let addresses: Result<BTreeSet<IpAddr>, _> = addresses.collect();
        let addresses = addresses.map_err(|_| foreign("a value that is no address"))?;
        let ttl = sets.iter().map(|set| set.ttl).max();

        sets.extend(fence);
        if sets != self.found {
            (self.found, self.rejected) = (sets, None);
        }
        Ok(Served { fence: record, addresses: addresses.into_iter().collect(), ttl })
    }

    /// Writes the name if its records are still those of the last read.
    pub(crate) async fn swap(
        &mut self,
        settings: &Settings,
        names: &Names,
        fence: &FenceRecord,
        until: Instant,
    ) -> Result<Swap, DnsError> {
        match self.rejected.take() {
            Some(error) => Err(error),
            None => {
                self.change(xml::batch(&self.found, &wanted(settings, names, fence)), until).await
            }
        }
    }

    /// Sends a batch for the same sets as an update, which expects a fence record that never
    /// existed. A writer with all permissions gets [`Swap::RaceLost`]. The batch creates only what
    /// the last read found, so even an endpoint that ignores the condition changes nothing.
    pub(crate) async fn try_stale(
        &mut self,
        settings: &Settings,
        names: &Names,
        until: Instant,
    ) -> Result<Swap, DnsError> {
        let (site, nonce) = (settings.site.clone(), Nonce::random()?);
        let mut delete = wanted(settings, names, &FenceRecord { term: DnsTerm(0), site, nonce });
        for set in self.found.iter().filter(|set| set.kind != "TXT") {
            delete.retain(|other| other.kind != set.kind);
            delete.push(set.clone());
        }
        self.change(xml::batch(&delete, &self.found), until).await
    }

    /// How long resolvers remember that a name is absent (RFC 2308 section 5). `None` means that
    /// the hosted zone is another zone.
    pub(crate) async fn negative_ttl(
        &mut self,
        names: &Names,
        until: Instant,
    ) -> Result<Option<u32>, Failed> {
        let soa = self.get(&names.zone.to_ascii(), "SOA", until).await?;
        let minimum = |soa: &Set| soa.values.first()?.rsplit(' ').next()?.parse().ok();
        Ok(soa.map(|soa| soa.ttl.min(minimum(&soa).unwrap_or(u32::MAX))))
    }

    async fn change(&mut self, body: String, until: Instant) -> Result<Swap, DnsError> {
        let request =
            Request { method: "POST", path: self.path() + "/", query: String::new(), body };
        match self.api.call(request, until).await {
            Ok(Reply::Changed) => Ok(Swap::Written),
            Ok(_) | Err(Failed::Lost) => Ok(Swap::AnswerLost),
            Err(Failed::Answer(error)) => match &error {
                DnsError::Route53 { code, .. } if code == "InvalidChangeBatch" => {
                    self.rejected = Some(error);
                    Ok(Swap::RaceLost)
                }
                _ => Err(error),
            },
        }
    }

    /// A list begins at the given name. If the set is absent, the list has the next one instead.
    async fn get(&mut self, name: &str, kind: &str, until: Instant) -> Result<Option<Set>, Failed> {
        let (sets, _) = self.list(format!("maxitems=1&name={name}&type={kind}"), until).await?;
        Ok(sets.into_iter().find(|set| set.name == name && set.kind == kind))
    }

    async fn list(
        &mut self,
        query: String,
        until: Instant,
    ) -> Result<(Vec<Set>, Option<String>), Failed> {
        let request = Request { method: "GET", path: self.path(), query, body: String::new() };
        match self.api.call(request, until).await? {
            Reply::Page { sets, next } => Ok((sets, next)),
            _ => Err(Failed::Lost),
        }
    }

    fn path(&self) -> String {
        format!("/2013-04-01/hostedzone/{}/rrset", self.api.zone.id)
    }
}

fn fence_in(set: &Set) -> Result<FenceRecord, DnsError> {
    let unreadable = |why: String| DnsError::FenceUnreadable { name: set.name.clone(), why };
    let ([value], true) = (set.values.as_slice(), set.simple) else {
        return Err(unreadable("not one simple record".into()));
    };
    value.trim_matches('"').parse().map_err(|why| unreadable(format!("{why}: {value:?}")))
}

/// The sets that this site wants to see.
fn wanted(settings: &Settings, names: &Names, fence: &FenceRecord) -> Vec<Set> {
    let addresses: BTreeSet<_> = settings.addrs.iter().collect();
    let family =
        |v4| addresses.iter().filter(|ip| ip.is_ipv4() == v4).map(ToString::to_string).collect();
    let sets = [
        (&names.fence, "TXT", vec![format!("\"{fence}\"")]),
        (&names.name, "A", family(true)),
        (&names.name, "AAAA", family(false)),
    ];
    let sets = sets.into_iter().map(|(name, kind, values)| Set {
        name: name.to_ascii(),
        kind: kind.into(),
        ttl: settings.ttl,
        values,
        simple: true,
    });
    sets.filter(|set| !set.values.is_empty()).collect()
}
