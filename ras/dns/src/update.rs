//! The fenced update: read the fence record, decide, compare-and-set, and read back if in doubt.
//!
//! ```text
//! read fence ──► newer term?  ──► Superseded / TermConflict
//!      ▲          ours? ────────► Applied (the answer of an earlier attempt was lost)
//!      │          older, absent
//!      │               │ one message: "fence is still exactly this" + new fence + new addresses
//!      │               ▼
//!      ├── race lost (NXRRSET, YXRRSET)       NOERROR ──► Applied
//!      └── answer lost
//! ```
//! Connecting, reading and building the message need no term, so they happen before the grant
//! ([`PreparedUpdate::connect_and_read_fence`]). After the grant, the term is filled in, the
//! message is signed, and one round trip remains. If the fence record has changed in between, the
//! prerequisite fails and the update continues with the current record. So preparing makes it
//! faster and no less safe.
//!
//! The loop is the same for Route 53. Only the read and the compare-and-set differ.
//!
//! All attempts of one update carry the same nonce. So if a delayed attempt arrives late, it simply
//! counts as our success. If it arrives after a later update, the server refuses it, because the
//! value of a fence record never repeats.
//!
//! There is one exception. The first update has the prerequisite "does not exist", which would hold
//! again if somebody deleted the fence record by hand. This crate never deletes one.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::error::{DnsEndpoint, DnsError};
use crate::fence::{
    CompareAndSwapOutcome, DnsTerm, FenceRecord, Nonce, WriteDecision, decide_write,
};
use crate::limits::{INITIAL_READ_BACK_DELAY, MAX_READ_BACK_DELAY, MAX_UPDATE_ATTEMPTS};
use crate::propagation::{ServedRecords, query_served_records};
use crate::settings::{Primary, Settings, ValidatedNames};
use crate::transport::ExchangeError;
use crate::{rfc2136, route53};

/// The result of an update that the primary has accepted. Secondaries may still lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedUpdate {
    /// The fence record that was replaced. `None` for the first update, or if the answer was lost
    /// and we found our record by reading back.
    pub previous_fence: Option<FenceRecord>,
    pub attempts: u8,
    /// Set if the response was lost and a later read found this update's nonce.
    pub confirmed_by_read_back: bool,
    pub elapsed: Duration,
}

/// Keeps the connection, the fence record and the message ready, so that a write takes one round
/// trip.
#[derive(Debug)]
pub struct PreparedUpdate {
    settings: Settings,
    names: ValidatedNames,
    updater: ZoneUpdater,
    cached_fence_read: Option<CachedFenceRead>,
}

#[derive(Debug)]
pub(crate) enum ZoneUpdater {
    Server(Box<rfc2136::Rfc2136Updater>),
    Route53(Box<route53::Route53Updater>),
}

impl ZoneUpdater {
    pub(crate) fn new(primary: Primary) -> Self {
        match primary {
            Primary::Server(server) => Self::Server(Box::new(rfc2136::Rfc2136Updater::new(server))),
            Primary::Route53(zone) => Self::Route53(Box::new(route53::Route53Updater::new(zone))),
        }
    }

    pub(crate) async fn read_records(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<ServedRecords, ExchangeError> {
        match self {
            Self::Server(updater) => updater.read_records(names, deadline).await,
            Self::Route53(updater) => updater.read_records(names, deadline).await,
        }
    }
}

/// The fence record as it was read ahead of a write. Only the next write attempt uses it.
#[derive(Debug)]
struct CachedFenceRead {
    fence: Option<FenceRecord>,
}

enum AttemptOutcome {
    Written(Option<FenceRecord>),
    AlreadyApplied,
    /// Has the fence record that the update expected.
    RaceLost(Option<FenceRecord>),
    UpdateResponseLost,
    ReadResponseLost,
}

impl PreparedUpdate {
    /// Does no network I/O.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid.
    pub fn new(settings: Settings) -> Result<Self, DnsError> {
        settings.validate()?;
        let names = settings.validated_names()?;
        let updater = ZoneUpdater::new(settings.primary.clone());
        Ok(Self { settings, names, updater, cached_fence_read: None })
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Opens the connection if necessary, and reads the fence record. A name server may close an
    /// idle connection after as little as 5 s. A later `write` then reconnects, which costs another
    /// round trip.
    ///
    /// # Errors
    ///
    /// Fails if the primary is unreachable, refuses the query or misses the deadline, or if the
    /// fence record is invalid.
    pub async fn connect_and_read_fence(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<FenceRecord>, DnsError> {
        self.cached_fence_read = None;
        // An idle connection may have died silently. If so, retry with a fresh one.
        for _ in 0..2 {
            match self.read_fence(deadline).await {
                Ok(current) => {
                    self.cached_fence_read = Some(CachedFenceRead { fence: current.clone() });
                    return Ok(current);
                }
                Err(ExchangeError::ResponseLost) if Instant::now() >= deadline => break,
                Err(ExchangeError::ResponseLost) => {}
                Err(ExchangeError::Failed(error)) => return Err(error),
            }
        }
        Err(DnsError::NoResponse { server: self.settings.primary.endpoint() })
    }

    /// Reads the fence record and the addresses from the primary. The queries are signed, so they
    /// also test the key and the clock.
    ///
    /// # Errors
    ///
    /// Fails if the primary is unreachable, refuses a query or misses the deadline, or if the fence
    /// record is invalid.
    pub async fn read_records(&mut self, deadline: Instant) -> Result<ServedRecords, DnsError> {
        self.cached_fence_read = None;
        let served = self.updater.read_records(&self.names, deadline).await;
        served.map_err(|failure| failure.into_query_error(self.settings.primary.endpoint()))
    }

    /// Tests that the primary would accept an update from this site. Changes neither a record nor
    /// the zone's serial. Call `read_records` first.
    ///
    /// # Errors
    ///
    /// Fails if the primary refuses the update or misses the deadline, if its zone is outdated, or
    /// if the name is a CNAME.
    pub async fn test_write(&mut self, deadline: Instant) -> Result<(), DnsError> {
        let Self { settings, names, updater, .. } = self;
        match updater {
            ZoneUpdater::Server(updater) => updater.test_write(names, deadline).await,
            ZoneUpdater::Route53(updater) => {
                match updater.send_stale_test_update(settings, names, deadline).await? {
                    CompareAndSwapOutcome::ResponseLost => {
                        Err(DnsError::NoResponse { server: settings.primary.endpoint() })
                    }
                    CompareAndSwapOutcome::RaceLost | CompareAndSwapOutcome::Written => Ok(()),
                }
            }
        }
    }

    /// Atomically replaces the addresses and the fence record, and retries until `deadline`.
    ///
    /// # Errors
    ///
    /// Returns `Superseded` or `TermConflict` if the fence record forbids the write. Also fails if
    /// the primary refuses it or does not respond, or if every attempt loses a race. After
    /// `OutcomeUnknown` or `Route53Failure` it is safe to repeat the call.
    pub async fn write(
        &mut self,
        term: DnsTerm,
        deadline: Instant,
    ) -> Result<AppliedUpdate, DnsError> {
        self.write_with_nonce(term, Nonce::random()?, deadline).await
    }

    pub(crate) async fn write_with_nonce(
        &mut self,
        term: DnsTerm,
        nonce: Nonce,
        deadline: Instant,
    ) -> Result<AppliedUpdate, DnsError> {
        let fence = FenceRecord { term, site: self.settings.site.clone(), nonce };
        let server = self.settings.primary.endpoint();
        let started = Instant::now();
        let earlier_server_errors = self.route53_server_error_count();
        let mut in_doubt = false;
        let (mut rejected_fence, mut is_stale) = (None, false);
        let mut delay = INITIAL_READ_BACK_DELAY;
        for attempts in 1..=MAX_UPDATE_ATTEMPTS {
            let applied = |previous_fence, read_back| {
                Ok(AppliedUpdate {
                    previous_fence,
                    attempts,
                    confirmed_by_read_back: read_back,
                    elapsed: started.elapsed(),
                })
            };
            let outcome = self.attempt_write(&fence, deadline).await;
            tracing::debug!(name = %self.names.service_name, %term, attempts, in_doubt, "dns \
                 update");
            match outcome {
                Ok(AttemptOutcome::Written(previous_fence)) => {
                    return applied(previous_fence, false);
                }
                Ok(AttemptOutcome::AlreadyApplied) => return applied(None, true),
                // A winner would have changed the record, so the server's zone lags behind.
                Ok(AttemptOutcome::RaceLost(expected)) => {
                    is_stale = rejected_fence.replace(expected.clone()) == Some(expected);
                    if is_stale {
                        sleep_until(deadline.min(Instant::now() + delay)).await;
                        delay = (delay * 2).min(MAX_READ_BACK_DELAY);
                    }
                }
                Ok(AttemptOutcome::UpdateResponseLost) => in_doubt = true,
                // Fail at once, unless an earlier attempt may have been applied (`in_doubt`). Even
                // then, fail if the current fence record forbids our write, because no retry can
                // succeed.
                Err(error) if !in_doubt || is_blocked_by_zone_content(&error) => return Err(error),
                // The response to our update was lost, and reading back has failed too. Only the
                // server can tell whether the update was applied, so wait and retry. Refusals are
                // retried as well, because a restarting server may refuse everything.
                Ok(AttemptOutcome::ReadResponseLost) | Err(_) if in_doubt => {
                    sleep_until(deadline.min(Instant::now() + delay)).await;
                    delay = (delay * 2).min(MAX_READ_BACK_DELAY);
                }
                Ok(AttemptOutcome::ReadResponseLost)
                    if Instant::now() < deadline && attempts < MAX_UPDATE_ATTEMPTS => {}
                Ok(AttemptOutcome::ReadResponseLost) | Err(_) => {
                    return Err(DnsError::NoResponse { server });
                }
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        match in_doubt {
            true if self.route53_server_error_count() > earlier_server_errors => {
                Err(DnsError::Route53Failure)
            }
            true => Err(DnsError::OutcomeUnknown { server }),
            false if is_stale && let DnsEndpoint::Server(server) = server => {
                Err(DnsError::StaleSecondary { server })
            }
            false if Instant::now() >= deadline => Err(DnsError::NoResponse { server }),
            false => Err(DnsError::Contended { attempts: MAX_UPDATE_ATTEMPTS }),
        }
    }

    fn route53_server_error_count(&self) -> u64 {
        match &self.updater {
            ZoneUpdater::Server(_) => 0,
            ZoneUpdater::Route53(updater) => updater.server_error_count,
        }
    }

    async fn attempt_write(
        &mut self,
        fence: &FenceRecord,
        deadline: Instant,
    ) -> Result<AttemptOutcome, DnsError> {
        let writable = |cached: &CachedFenceRead| {
            decide_write(cached.fence.as_ref(), fence) == WriteDecision::Write
        };
        let current = match self.cached_fence_read.take().filter(writable) {
            Some(cached) => cached.fence,
            // Read the fence record if none is cached. Also read it again if the cached one forbids
            // the write, because it may be outdated.
            None => match self.read_fence(deadline).await {
                Ok(current) => current,
                Err(ExchangeError::ResponseLost) => return Ok(AttemptOutcome::ReadResponseLost),
                Err(ExchangeError::Failed(error)) => return Err(error),
            },
        };
        if let Some(FenceRecord { term, site, .. }) = current.clone() {
            let record = self.names.fence_record_name.to_string();
            match decide_write(current.as_ref(), fence) {
                WriteDecision::Write => {}
                WriteDecision::AlreadyApplied => return Ok(AttemptOutcome::AlreadyApplied),
                WriteDecision::Superseded => {
                    return Err(DnsError::Superseded { record, term, site });
                }
                WriteDecision::TermConflict => {
                    return Err(DnsError::TermConflict { record, term, site });
                }
            }
        }
        let Self { settings, names, updater, .. } = self;
        let swap = match updater {
            ZoneUpdater::Server(updater) => {
                updater.compare_and_swap(settings, names, fence, deadline).await?
            }
            ZoneUpdater::Route53(updater) => {
                updater.compare_and_swap(settings, names, fence, deadline).await?
            }
        };
        Ok(match swap {
            CompareAndSwapOutcome::Written => AttemptOutcome::Written(current),
            CompareAndSwapOutcome::RaceLost => AttemptOutcome::RaceLost(current),
            CompareAndSwapOutcome::ResponseLost => AttemptOutcome::UpdateResponseLost,
        })
    }

    async fn read_fence(
        &mut self,
        deadline: Instant,
    ) -> Result<Option<FenceRecord>, ExchangeError> {
        match &mut self.updater {
            ZoneUpdater::Server(updater) => {
                updater.read_fence_and_build_update(&self.settings, &self.names, deadline).await
            }
            ZoneUpdater::Route53(updater) => {
                Ok(updater.read_records(&self.names, deadline).await?.fence)
            }
        }
    }
}

/// Asks the primary for the fence record and the addresses.
///
/// # Errors
///
/// Fails if the names or the fence record are invalid, or if the primary gives no authoritative
/// response in time.
pub async fn query_primary(
    settings: &Settings,
    deadline: Instant,
) -> Result<ServedRecords, DnsError> {
    match &settings.primary {
        Primary::Server(server) => query_served_records(server.address, settings, deadline).await,
        Primary::Route53(zone) => {
            let read = route53::Route53Updater::new(zone.clone())
                .read_records(&settings.validated_names()?, deadline)
                .await;
            read.map_err(|failure| failure.into_query_error(settings.primary.endpoint()))
        }
    }
}

/// These errors come from a successful read of the zone, so retrying cannot help.
fn is_blocked_by_zone_content(error: &DnsError) -> bool {
    matches!(
        error,
        DnsError::Superseded { .. }
            | DnsError::TermConflict { .. }
            | DnsError::FenceUnreadable { .. }
            | DnsError::ConflictingRecord { .. }
    )
}
