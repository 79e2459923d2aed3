//! How far an update has spread: what each name server serves, and how late clients may follow.
//!
//! The primary's answer only says that the primary has the name. Clients also ask secondaries,
//! which learn it by NOTIFY and a zone transfer. That takes milliseconds to seconds, depending on
//! their settings. Clients also go through caches, which keep the old address for its TTL or for
//! their own minimum. So the operator is shown the real bound, not just the TTL.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::error::DnsError;
use crate::fence::{DnsTerm, FenceRecord};
use crate::limits::{ASK_TIMEOUT, VERIFY_PAUSE, VERIFY_PAUSE_MAX};
use crate::message::fence_in;
use crate::probe::{Answer, query};
use crate::settings::{Names, Settings};

/// A cache between the name servers and a client that keeps an address longer than its TTL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Floor {
    /// Who.
    pub who: &'static str,
    /// For how long at least, seconds.
    pub secs: u32,
}

/// The known floors, lowest first.
pub const FLOORS: [Floor; 3] = [
    Floor { who: "Java programs", secs: 30 },
    Floor { who: "browsers", secs: 60 },
    // The most that BIND allows; unbound's cache-min-ttl and dnsmasq's may be higher still.
    Floor { who: "resolvers with a least cache time", secs: 90 },
];

/// What one authority serves for a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    /// The fence, if there is one.
    pub fence: Option<FenceRecord>,
    /// The name's addresses, sorted.
    pub addresses: Vec<IpAddr>,
    /// Their TTL, seconds.
    pub ttl: Option<u32>,
}

/// One authority after a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sight {
    /// The authority.
    pub server: SocketAddr,
    /// Time until it served fence and addresses, or until it was given up.
    pub took: Duration,
    /// Why it was given up, if so.
    pub outcome: Result<(), DnsError>,
}

/// Asks one authority for fence and addresses.
pub async fn look(
    server: SocketAddr,
    settings: &Settings,
    until: Instant,
) -> Result<Served, DnsError> {
    look_for(server, &settings.names()?, until).await
}

async fn look_for(server: SocketAddr, names: &Names, until: Instant) -> Result<Served, DnsError> {
    let until = until.min(Instant::now() + ASK_TIMEOUT);
    let checked = |answer: Answer| match answer.code {
        ResponseCode::NoError | ResponseCode::NXDomain if answer.authoritative => Ok(answer),
        code => Err(DnsError::ZoneMissing { server, zone: names.zone.to_string(), code }),
    };
    let (fence, v4, v6) = tokio::try_join!(
        query(server, &names.fence, RecordType::TXT, until),
        query(server, &names.name, RecordType::A, until),
        query(server, &names.name, RecordType::AAAA, until),
    )?;
    let (fence, v4, v6) = (checked(fence)?, checked(v4)?, checked(v6)?);
    let mut addresses = [v4.addresses(), v6.addresses()].concat();
    addresses.sort_unstable();
    Ok(Served {
        fence: fence_in(&names.fence, &fence.records)?.map(|found| found.record),
        addresses,
        ttl: v4.records.iter().chain(&v6.records).map(|record| record.ttl).max(),
    })
}

/// Polls each further name server in the settings until it serves the update with this term. They
/// are polled in parallel. The results are in the order of the settings.
pub async fn verify(settings: &Settings, term: DnsTerm, until: Instant) -> Vec<Sight> {
    let names = match settings.names() {
        Ok(names) => names,
        Err(error) => {
            let sight = |server: &SocketAddr| Sight {
                server: *server,
                took: Duration::ZERO,
                outcome: Err(error.clone()),
            };
            return settings.verify.iter().map(sight).collect();
        }
    };
    let mut addresses = settings.addrs.clone();
    addresses.sort_unstable();
    addresses.dedup();
    let mut tasks = JoinSet::new();
    for (index, &server) in settings.verify.iter().enumerate() {
        let (names, addresses, site) = (names.clone(), addresses.clone(), settings.site.clone());
        tasks.spawn(async move {
            let begun = Instant::now();
            let wanted = |served: &Served| {
                let fence = served.fence.as_ref();
                fence.is_some_and(|fence| fence.term == term && fence.site == site)
                    && served.addresses == addresses
            };
            let outcome = follow(server, &names, term, wanted, until).await;
            (index, Sight { server, took: begun.elapsed(), outcome })
        });
    }
    let mut sights = tasks.join_all().await;
    sights.sort_by_key(|(index, _)| *index);
    sights.into_iter().map(|(_, sight)| sight).collect()
}

/// Polls one name server. The error is the last reason why it did not match.
async fn follow(
    server: SocketAddr,
    names: &Names,
    term: DnsTerm,
    wanted: impl Fn(&Served) -> bool,
    until: Instant,
) -> Result<(), DnsError> {
    let mut pause = VERIFY_PAUSE;
    loop {
        let fault = match look_for(server, names, until).await {
            Ok(served) if wanted(&served) => return Ok(()),
            Ok(Served { fence: Some(fence), .. }) if fence.term > term => {
                return Err(DnsError::Superseded { term: fence.term, site: fence.site });
            }
            Ok(served) => DnsError::Behind { server, serves: served.to_string() },
            Err(error) => error,
        };
        let next = Instant::now() + pause;
        if next >= until {
            return Err(fault);
        }
        sleep_until(next).await;
        pause = (pause * 2).min(VERIFY_PAUSE_MAX);
    }
}

impl std::fmt::Display for Sight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.outcome {
            Ok(()) => write!(f, "{} after {} ms", self.server, self.took.as_millis()),
            Err(why) => write!(f, "not seen at {} ({why})", self.server),
        }
    }
}

impl Served {
    /// Whether two authorities send clients to the same place; their TTLs may differ.
    pub fn same(&self, other: &Self) -> bool {
        self.fence == other.fence && self.addresses == other.addresses
    }
}

impl std::fmt::Display for Served {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.fence {
            Some(fence) => write!(f, "term {} of {}", fence.term, fence.site)?,
            None => f.write_str("no fence")?,
        }
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        match addresses.as_slice() {
            [] => f.write_str(", no address"),
            some => write!(f, ", {}", some.join(" ")),
        }
    }
}

/// When clients follow a switch of records with this TTL: "5 s; Java programs 30 s; …".
/// The times include the primary's [`propagation`](crate::Primary::propagation).
pub fn client_bound(ttl: u32, propagation: Duration) -> String {
    let late = propagation.as_secs();
    let total = |secs: u32| late + u64::from(secs);
    let first = match late {
        0 => format!("{ttl} s"),
        _ => format!("{} s, if the provider spreads it in the usual {late} s", total(ttl)),
    };
    let above = FLOORS.iter().filter(|floor| floor.secs > ttl);
    above.fold(first, |text, floor| format!("{text}; {} {} s", floor.who, total(floor.secs)))
}

#[cfg(test)]
mod tests {
    use super::{Duration, client_bound};

    #[test]
    fn the_bound_names_only_floors_above_the_ttl() {
        assert!(
            client_bound(5, Duration::ZERO).starts_with("5 s; Java programs 30 s; browsers 60 s; ")
        );
        assert!(client_bound(60, Duration::ZERO).starts_with("60 s; resolvers"));
        assert_eq!(client_bound(300, Duration::ZERO), "300 s");
    }
}
