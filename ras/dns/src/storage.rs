//! Proves that a primary stores updates, by giving the fence record a new nonce.
//!
//! A server with a full or read-only disk still accepts an update that changes nothing, so only a
//! real change is a proof. This one needs no lease. It keeps the term, the site and the addresses,
//! and is a single compare-and-set, so it cannot undo another write however late it arrives. A
//! writer that loses the race against it reads again and retries.
//!
//! After this test, BIND notifies its secondaries of the next change only after [`NOTIFY_DELAY`].

use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use tierce_remedy::{Diagnose, Diagnosis, remedy};
use tokio::time::{Instant, sleep};

use crate::error::{DnsEndpoint, DnsError};
use crate::fence::{CompareAndSwapOutcome, FenceRecord, Nonce};
use crate::limits::QUERY_TIMEOUT;
use crate::message::send_query;
use crate::pool::TrafficClass;
use crate::propagation::{ServedRecords, query_served_records};
use crate::settings::{Primary, Settings};
use crate::transport::{DnsConnection, ExchangeError};
use crate::update::{PreparedUpdate, ZoneUpdater};

/// The default of BIND's `notify-delay`.
pub const NOTIFY_DELAY: Duration = Duration::from_secs(5);
/// An earlier update can delay the test's notification, and the zone transfer takes time too.
pub const ZONE_TRANSFER_TIMEOUT: Duration = NOTIFY_DELAY.saturating_add(Duration::from_secs(3));
const PRIMARY_READ_TIMEOUT: Duration = Duration::from_secs(2);
const SECONDARY_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageTestOutcome {
    Stored,
    /// Nothing was written, because a new fence record would hide a wildcard that serves the name.
    NoFence,
}

/// Replaces the nonce of the name's fence record, which raises the zone's serial.
///
/// # Errors
///
/// Fails if the names are invalid, if the fence record cannot be read, or if the primary refuses
/// the update or does not confirm it before `deadline`.
pub async fn test_storage(
    settings: &Settings,
    deadline: Instant,
) -> Result<StorageTestOutcome, DnsError> {
    let (names, nonce) = (settings.validated_names()?, Nonce::random()?);
    let server = settings.primary.endpoint();
    let read_error = |failure: ExchangeError| failure.into_query_error(server);
    let mut zone = ZoneUpdater::new(settings.primary.clone());
    let (swap, fence) = match &mut zone {
        ZoneUpdater::Server(updater) => {
            let read = updater.read_fence_and_build_replacement(&names, deadline).await;
            let observed = read.map_err(read_error)?;
            let Some(fence) = observed.parsed.clone() else {
                return Ok(StorageTestOutcome::NoFence);
            };
            let settings = Settings { ttl: observed.ttl(), ..settings.clone() };
            let renewed = FenceRecord { nonce, ..fence.clone() };
            (updater.compare_and_swap(&settings, &names, &renewed, deadline).await, fence)
        }
        ZoneUpdater::Route53(updater) => {
            let read = updater.read_records(&names, deadline).await;
            let Some(fence) = read.map_err(read_error)?.fence else {
                return Ok(StorageTestOutcome::NoFence);
            };
            let renewed = FenceRecord { nonce, ..fence.clone() };
            (updater.replace_fence(&renewed, deadline).await, fence)
        }
    };
    // After a lost race or response, any change of the record is a proof, whoever has made it.
    if is_unconfirmed(&swap)
        && zone.read_records(&names, deadline).await.is_ok_and(|served| served.fence != Some(fence))
    {
        return Ok(StorageTestOutcome::Stored);
    }
    if let ZoneUpdater::Route53(updater) = &mut zone
        && let Some(rejection) = updater.take_rejection()
    {
        return Err(rejection);
    }
    match swap? {
        CompareAndSwapOutcome::Written => Ok(StorageTestOutcome::Stored),
        CompareAndSwapOutcome::RaceLost if let DnsEndpoint::Server(server) = server => {
            Err(DnsError::StaleSecondary { server })
        }
        CompareAndSwapOutcome::RaceLost => Err(DnsError::Contended { attempts: 1 }),
        CompareAndSwapOutcome::ResponseLost => Err(DnsError::OutcomeUnknown { server }),
    }
}

/// A secondary that has the right addresses for now, but does not receive the primary's updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaggingSecondary(pub SocketAddr);

impl Diagnose for LaggingSecondary {
    fn diagnose(&self) -> Diagnosis {
        Diagnosis::new(format!("the name server {} has not received a test update", self.0))
            .with_effect("its clients would keep the old addresses")
            .with_remedy(remedy!("check its serial, its zone transfer and its views"))
    }
}

/// Waits until the servers in `verify_servers` have the primary's fence record. Call it after
/// [`test_storage`]. Returns one that still lacks it at `deadline`, and so would not follow a move.
///
/// A server does not count if it is silent or has other addresses, because a move cannot harm its
/// clients.
pub async fn find_lagging_secondary(
    settings: &Settings,
    deadline: Instant,
) -> Option<LaggingSecondary> {
    let mut lagging = settings.verify_servers.clone();
    let mut update = PreparedUpdate::new(settings.clone()).ok()?;
    let mut primary: Option<ServedRecords> = None;
    while !lagging.is_empty() {
        // Only a signed query is sure to reach the view that the updates change.
        if let Ok(current) = update.read_records(Instant::now() + PRIMARY_READ_TIMEOUT).await {
            primary = Some(current);
        }
        for server in std::mem::take(&mut lagging) {
            let served = query_served_records(server, settings, Instant::now() + QUERY_TIMEOUT);
            let lags = |served: ServedRecords| {
                let primary = primary.as_ref();
                primary.is_none_or(|p| served.addresses == p.addresses && served.fence != p.fence)
            };
            lagging.extend(served.await.is_ok_and(lags).then_some(server));
        }
        if lagging.is_empty() || Instant::now() >= deadline {
            break;
        }
        sleep(SECONDARY_POLL_INTERVAL).await;
    }
    primary.and(lagging.first().copied()).map(LaggingSecondary)
}

/// Returns false only at Route 53, or if the zone has one name server and `settings` name no other.
pub async fn may_have_secondaries(settings: &Settings, deadline: Instant) -> bool {
    let Primary::Server(server) = &settings.primary else { return false };
    let count_name_servers = async {
        let (key, zone) = (server.tsig_key.clone(), settings.zone.clone());
        let connect =
            DnsConnection::connect(server.address, key, TrafficClass::Check, zone, deadline);
        let mut connection = connect.await.ok()?;
        let response = send_query(&mut connection, &settings.zone, RecordType::NS, deadline).await;
        Some(response.ok()?.answers.len())
    };
    !settings.verify_servers.is_empty() || count_name_servers.await != Some(1)
}

fn is_unconfirmed(swap: &Result<CompareAndSwapOutcome, DnsError>) -> bool {
    matches!(swap, Ok(CompareAndSwapOutcome::RaceLost | CompareAndSwapOutcome::ResponseLost))
}
