//! Tracks the propagation of an update to the name servers, and estimates the delay for clients.
//!
//! A successful update only shows that the primary has the new records. Clients also ask
//! secondaries, which get them by NOTIFY and a zone transfer. That takes milliseconds to seconds,
//! depending on their settings. Clients also use caches, which keep the old address for its TTL or
//! for their own minimum time. So the delay shown to the operator includes those minimums.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::error::DnsError;
use crate::fence::{DnsTerm, FenceRecord};
use crate::limits::{INITIAL_PROPAGATION_POLL_DELAY, MAX_PROPAGATION_POLL_DELAY, QUERY_TIMEOUT};
use crate::message::{extract_fence, has_same_data, reject_child_zone};
use crate::probe::{QueryResponse, extract_addresses, query};
use crate::settings::{Settings, ValidatedNames};

/// The time for which one kind of client caches an address, even if the TTL is shorter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MinCacheTime {
    pub client_kind: &'static str,
    pub secs: u32,
}

/// Sorted in ascending order.
pub const MIN_CACHE_TIMES: [MinCacheTime; 3] = [
    MinCacheTime { client_kind: "Java programs", secs: 30 },
    MinCacheTime { client_kind: "browsers", secs: 60 },
    // 90 s is the highest `min-cache-ttl` that BIND allows. unbound and dnsmasq can be set higher.
    MinCacheTime { client_kind: "resolvers with a minimum TTL", secs: 90 },
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServedRecords {
    pub fence: Option<FenceRecord>,
    /// Sorted, so that the results of two servers can be compared.
    pub addresses: Vec<IpAddr>,
    /// The highest TTL of the address records, in seconds. `None` without addresses.
    pub ttl: Option<u32>,
    /// The target, if a CNAME answers for the name. The CNAME may come from a wildcard.
    pub cname: Option<Name>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PropagationResult {
    pub server: SocketAddr,
    /// The time until the server served the update, or until polling gave up.
    pub elapsed: Duration,
    /// On failure, the error of the last poll.
    pub outcome: Result<(), DnsError>,
}

/// Queries an authoritative server for the fence record and the addresses.
///
/// # Errors
///
/// Fails if the names or the fence record are invalid, or if the server gives no authoritative
/// response in time. Also fails if the response comes from a subzone.
pub async fn query_served_records(
    server: SocketAddr,
    settings: &Settings,
    deadline: Instant,
) -> Result<ServedRecords, DnsError> {
    query_fence_and_addresses(server, &settings.validated_names()?, deadline).await
}

async fn query_fence_and_addresses(
    server: SocketAddr,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<ServedRecords, DnsError> {
    let deadline = deadline.min(Instant::now() + QUERY_TIMEOUT);
    let require_authoritative = |response: QueryResponse| match response.code {
        ResponseCode::NoError | ResponseCode::NXDomain if response.authoritative => Ok(response),
        ResponseCode::NoError => Err(DnsError::InvalidResponse {
            server,
            reason: format!(
                "not authoritative for {}: if it is delegated, configure its own zone and primary",
                names.service_name
            ),
        }),
        code => Err(DnsError::ZoneMissing { server, zone: names.zone.to_string(), code }),
    };
    let (fence, v4, v6) = tokio::try_join!(
        query(server, &names.fence_record_name, RecordType::TXT, deadline),
        query(server, &names.service_name, RecordType::A, deadline),
        query(server, &names.service_name, RecordType::AAAA, deadline),
    )?;
    let (fence, v4, v6) =
        (require_authoritative(fence)?, require_authoritative(v4)?, require_authoritative(v6)?);
    // A server that also has the subzone answers from it, and with authority.
    for name in [&names.service_name, &names.fence_record_name] {
        reject_child_zone(&fence.authorities, &names.zone, name)?;
    }
    let mut observed =
        extract_fence(&names.fence_record_name, &fence.records).map(|found| found.parsed);
    if observed.is_err() {
        let deadline = Instant::now() + QUERY_TIMEOUT;
        let wildcard = query(server, &names.wildcard_probe_name, RecordType::TXT, deadline).await?;
        if has_same_data(&fence.records, &wildcard.records) {
            observed = Ok(None);
        }
    }
    let (fence, answers) = (observed?, [v4.records, v6.records].concat());
    Ok(ServedRecords::from_answers(&names.service_name, fence, answers))
}

/// Polls all servers in `settings.verify_servers` concurrently until they serve the update with
/// `term`, or until `deadline`. The results are in the order of the servers.
pub async fn verify_propagation(
    settings: &Settings,
    term: DnsTerm,
    deadline: Instant,
) -> Vec<PropagationResult> {
    let names = match settings.validated_names() {
        Ok(names) => names,
        Err(error) => {
            let result = |server: &SocketAddr| PropagationResult {
                server: *server,
                elapsed: Duration::ZERO,
                outcome: Err(error.clone()),
            };
            return settings.verify_servers.iter().map(result).collect();
        }
    };
    let addresses = settings.sorted_addresses();
    let mut tasks = JoinSet::new();
    for (index, &server) in settings.verify_servers.iter().enumerate() {
        let (names, addresses, site) = (names.clone(), addresses.clone(), settings.site.clone());
        tasks.spawn(async move {
            let started_at = Instant::now();
            let is_expected = |served: &ServedRecords| {
                let fence = served.fence.as_ref();
                fence.is_some_and(|fence| fence.term == term && fence.site == site)
                    && served.addresses == addresses
            };
            let outcome = poll_until_served(server, &names, term, is_expected, deadline).await;
            (index, PropagationResult { server, elapsed: started_at.elapsed(), outcome })
        });
    }
    let mut results = tasks.join_all().await;
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Backs off exponentially. Returns the last error at the deadline, or `Superseded` on seeing a
/// newer term.
async fn poll_until_served(
    server: SocketAddr,
    names: &ValidatedNames,
    term: DnsTerm,
    is_expected: impl Fn(&ServedRecords) -> bool,
    deadline: Instant,
) -> Result<(), DnsError> {
    let mut delay = INITIAL_PROPAGATION_POLL_DELAY;
    loop {
        let last_error = match query_fence_and_addresses(server, names, deadline).await {
            Ok(served) if is_expected(&served) => return Ok(()),
            Ok(ServedRecords { fence: Some(fence), .. }) if fence.term > term => {
                let record = names.fence_record_name.to_string();
                return Err(DnsError::Superseded { record, term: fence.term, site: fence.site });
            }
            Ok(served) => DnsError::ServerLagging { server, served_records: served.to_string() },
            Err(error) => error,
        };
        let next = Instant::now() + delay;
        if next >= deadline {
            return Err(last_error);
        }
        sleep_until(next).await;
        delay = (delay * 2).min(MAX_PROPAGATION_POLL_DELAY);
    }
}

impl std::fmt::Display for PropagationResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.outcome {
            Ok(()) => write!(f, "{} after {} ms", self.server, self.elapsed.as_millis()),
            Err(error) => write!(f, "not seen at {} ({error})", self.server),
        }
    }
}

impl ServedRecords {
    /// Ignores the addresses of other names, which follow a CNAME in an answer.
    pub(crate) fn from_answers(
        name: &Name,
        fence: Option<FenceRecord>,
        mut answers: Vec<Record>,
    ) -> Self {
        answers.retain(|record| record.name == *name);
        let cname = answers.iter().find_map(|record| match &record.data {
            RData::CNAME(target) => Some(target.0.to_lowercase()),
            _ => None,
        });
        let mut addresses: Vec<_> = extract_addresses(&answers).collect();
        addresses.sort_unstable();
        let ttl = answers.iter().map(|record| record.ttl).max().filter(|_| cname.is_none());
        Self { fence, addresses, ttl, cname }
    }

    /// Returns true if these are the records that `settings` would write under `term`. A shorter
    /// TTL is accepted, because a server may limit it.
    pub fn is_current(&self, settings: &Settings, term: DnsTerm) -> bool {
        self.fence.as_ref().is_some_and(|fence| fence.term == term && fence.site == settings.site)
            && self.addresses == settings.sorted_addresses()
            && self.ttl <= Some(settings.ttl)
    }

    /// Also ignores the nonce, because each primary gets its own update.
    pub fn eq_ignoring_ttl(&self, other: &Self) -> bool {
        let writer = |served: &Self| served.fence.clone().map(|fence| (fence.term, fence.site));
        writer(self) == writer(other) && self.addresses == other.addresses
    }
}

impl std::fmt::Display for ServedRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.fence {
            Some(fence) => write!(f, "term {} of {}", fence.term, fence.site)?,
            None => f.write_str("no fence")?,
        }
        if let Some(target) = &self.cname {
            return write!(f, ", a CNAME to {target}");
        }
        let addresses: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
        match addresses.as_slice() {
            [] => f.write_str(", no address"),
            some => write!(f, ", {}", some.join(" ")),
        }
    }
}

/// Describes how long clients may keep using the old address, as in "5 s; Java programs 30 s; …".
/// The first time is the TTL, and the others are for clients that cache longer. `propagation` is
/// added to each.
pub fn format_client_delay(ttl: u32, propagation: Duration) -> String {
    let propagation_secs = propagation.as_secs();
    let total = |secs: u32| propagation_secs + u64::from(secs);
    let first = match propagation_secs {
        0 => format!("{ttl} s"),
        _ => format!(
            "{} s, if the provider spreads it in the usual {propagation_secs} s",
            total(ttl)
        ),
    };
    let longer_caches = MIN_CACHE_TIMES.iter().filter(|cache| cache.secs > ttl);
    longer_caches
        .fold(first, |text, cache| format!("{text}; {} {} s", cache.client_kind, total(cache.secs)))
}

#[cfg(test)]
mod tests {
    use super::{Duration, format_client_delay};

    #[test]
    fn client_delay_lists_only_cache_times_above_ttl() {
        assert!(
            format_client_delay(5, Duration::ZERO)
                .starts_with("5 s; Java programs 30 s; browsers 60 s; ")
        );
        assert!(format_client_delay(60, Duration::ZERO).starts_with("60 s; resolvers"));
        assert_eq!(format_client_delay(300, Duration::ZERO), "300 s");
    }
}
