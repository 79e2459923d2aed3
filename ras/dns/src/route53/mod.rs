//! The read and the compare-and-set of a fenced update, for Amazon Route 53.
//!
//! Route 53 applies a batch of changes as a whole or not at all. A deletion must name the present
//! values, and a creation needs an absent set. So "delete what I read, create what I want" is a
//! compare-and-set. UPSERT has no condition, and is never sent.

pub(crate) mod https;
mod sign;
mod xml;

use std::collections::BTreeSet;
use std::net::IpAddr;

use tokio::time::Instant;

use self::https::ApiClient;
use self::sign::ApiRequest;
use self::xml::{ApiResponse, RecordSet};
use crate::error::DnsError;
use crate::fence::{
    CompareAndSwapOutcome, DnsTerm, FenceRecord, Nonce, find_fence, is_foreign_value,
};
use crate::hosted_zone::HostedZone;
use crate::limits::ROUTE53_RECORD_SETS_PER_PAGE;
use crate::propagation::ServedRecords;
use crate::settings::{Settings, ValidatedNames};
use crate::transport::ExchangeError;

#[derive(Debug)]
pub(crate) struct Route53Updater {
    api: ApiClient,
    /// The fence and address sets that the next batch deletes, and thereby requires to be
    /// unchanged.
    last_read_sets: Vec<RecordSet>,
    /// The last `InvalidChangeBatch` error, which can mean a lost race or an invalid batch. If the
    /// next read returns different sets, it was a race, and this is cleared. Otherwise the next
    /// `compare_and_swap` returns the error.
    last_rejection: Option<DnsError>,
    /// The number of batches that Route 53 has answered with a fault of its own.
    pub(crate) server_error_count: u64,
}

impl Route53Updater {
    pub(crate) fn new(zone: HostedZone) -> Self {
        Self {
            api: ApiClient::new(zone),
            last_read_sets: Vec::new(),
            last_rejection: None,
            server_error_count: 0,
        }
    }

    pub(crate) async fn read_records(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<ServedRecords, ExchangeError> {
        // Read the fence record before the addresses. If another site adds an address set that this
        // read misses, it also changes the fence record, which makes our batch fail.
        let fence =
            self.fetch_record_set(&names.fence_record_name.to_ascii(), "TXT", deadline).await?;
        let record =
            fence.as_ref().map_or(Ok(None), parse_fence_record).map_err(ExchangeError::Failed)?;

        let name = names.service_name.to_ascii();
        let foreign_record_error = |description| {
            ExchangeError::Failed(DnsError::ConflictingRecord { name: name.clone(), description })
        };
        let query = format!("maxitems={ROUTE53_RECORD_SETS_PER_PAGE}&name={name}");
        let (mut sets, next_name) = self.list_record_sets(query, deadline).await?;
        sets.retain(|set| set.name == name && matches!(&*set.record_type, "A" | "AAAA" | "CNAME"));
        if sets.iter().any(|set| set.record_type == "CNAME") {
            return Err(foreign_record_error("a CNAME record"));
        }
        if next_name.as_ref() == Some(&name) || sets.iter().any(|set| !set.has_plain_values_only) {
            return Err(foreign_record_error("an alias, a routing policy or a health check"));
        }
        let addresses = sets.iter().flat_map(|set| &set.values).map(|value| value.parse());
        let addresses: Result<BTreeSet<IpAddr>, _> = addresses.collect();
        let addresses =
            addresses.map_err(|_| foreign_record_error("a value that is not an IP address"))?;
        let ttl = sets.iter().map(|set| set.ttl).max();

        sets.extend(fence);
        if sets != self.last_read_sets {
            (self.last_read_sets, self.last_rejection) = (sets, None);
        }
        Ok(ServedRecords {
            fence: record,
            addresses: addresses.into_iter().collect(),
            ttl,
            cname: None,
        })
    }

    /// Writes the fence and address records, provided that they are unchanged since the last read.
    pub(crate) async fn compare_and_swap(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        fence: &FenceRecord,
        deadline: Instant,
    ) -> Result<CompareAndSwapOutcome, DnsError> {
        match self.last_rejection.take() {
            Some(error) => Err(error),
            None => {
                self.submit_batch(
                    xml::encode_change_batch(
                        &self.last_read_sets,
                        &desired_record_sets(
                            settings,
                            names,
                            txt_values(&self.last_read_sets, fence),
                        ),
                    ),
                    deadline,
                )
                .await
            }
        }
    }

    /// Replaces only the fence record of the last read, provided that it is unchanged.
    pub(crate) async fn replace_fence(
        &mut self,
        fence: &FenceRecord,
        deadline: Instant,
    ) -> Result<CompareAndSwapOutcome, DnsError> {
        let Some(old) = self.last_read_sets.iter().find(|set| set.record_type == "TXT") else {
            return Ok(CompareAndSwapOutcome::RaceLost);
        };
        let new = RecordSet { values: txt_values(&self.last_read_sets, fence), ..old.clone() };
        let batch = xml::encode_change_batch(std::slice::from_ref(old), &[new]);
        self.submit_batch(batch, deadline).await
    }

    /// Returns the last batch's rejection, unless a later read has shown that it lost a race.
    pub(crate) fn take_rejection(&mut self) -> Option<DnsError> {
        self.last_rejection.take()
    }

    /// Tests write permission with a batch that expects a fence record that never existed.
    ///
    /// If the key may write, Route 53 rejects only the condition, and the outcome is `RaceLost`.
    /// The batch creates only the sets of the last read, so even an endpoint that ignores the
    /// condition changes nothing.
    pub(crate) async fn send_stale_test_update(
        &mut self,
        settings: &Settings,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<CompareAndSwapOutcome, DnsError> {
        let (site, nonce) = (settings.site.clone(), Nonce::random()?);
        let stale = FenceRecord { term: DnsTerm(0), site, nonce };
        let mut delete = desired_record_sets(settings, names, txt_values(&[], &stale));
        for set in self.last_read_sets.iter().filter(|set| set.record_type != "TXT") {
            delete.retain(|other| other.record_type != set.record_type);
            delete.push(set.clone());
        }
        let batch = xml::encode_change_batch(&delete, &self.last_read_sets);
        let outcome = self.submit_batch(batch, deadline).await;
        // This rejection is intended, and must not fail the next real update.
        self.last_rejection = None;
        outcome
    }

    /// Returns the seconds for which resolvers cache a negative response (RFC 2308 section 5), or
    /// `None` if the hosted zone has no SOA record for the configured zone.
    pub(crate) async fn query_negative_ttl(
        &mut self,
        names: &ValidatedNames,
        deadline: Instant,
    ) -> Result<Option<u32>, ExchangeError> {
        let soa = self.fetch_record_set(&names.zone.to_ascii(), "SOA", deadline).await?;
        let minimum = |soa: &RecordSet| soa.values.first()?.rsplit(' ').next()?.parse().ok();
        Ok(soa.map(|soa| soa.ttl.min(minimum(&soa).unwrap_or(u32::MAX))))
    }

    async fn submit_batch(
        &mut self,
        body: String,
        deadline: Instant,
    ) -> Result<CompareAndSwapOutcome, DnsError> {
        let request = ApiRequest {
            method: "POST",
            path: self.rrset_path() + "/",
            query: String::new(),
            body,
        };
        match self.api.send_with_retry(request, deadline).await {
            Ok(ApiResponse::ChangeAccepted) => Ok(CompareAndSwapOutcome::Written),
            Ok(ApiResponse::ServerError) => {
                self.server_error_count += 1;
                Ok(CompareAndSwapOutcome::ResponseLost)
            }
            Ok(_) | Err(ExchangeError::ResponseLost) => Ok(CompareAndSwapOutcome::ResponseLost),
            Err(ExchangeError::Failed(error)) => match &error {
                DnsError::Route53 { code, .. } if code == "InvalidChangeBatch" => {
                    self.last_rejection = Some(error);
                    Ok(CompareAndSwapOutcome::RaceLost)
                }
                _ => Err(error),
            },
        }
    }

    /// Route 53 can only list sets from a starting point, and returns the next set if the requested
    /// one is absent. The result is therefore filtered by name and type.
    async fn fetch_record_set(
        &mut self,
        name: &str,
        record_type: &str,
        deadline: Instant,
    ) -> Result<Option<RecordSet>, ExchangeError> {
        let (sets, _) = self
            .list_record_sets(format!("maxitems=1&name={name}&type={record_type}"), deadline)
            .await?;
        Ok(sets.into_iter().find(|set| set.name == name && set.record_type == record_type))
    }

    /// Returns one page of record sets, and the first name of the next page.
    async fn list_record_sets(
        &mut self,
        query: String,
        deadline: Instant,
    ) -> Result<(Vec<RecordSet>, Option<String>), ExchangeError> {
        let request =
            ApiRequest { method: "GET", path: self.rrset_path(), query, body: String::new() };
        match self.api.send_with_retry(request, deadline).await? {
            ApiResponse::RecordPage { sets, next_page_first_name: next_name } => {
                Ok((sets, next_name))
            }
            _ => Err(ExchangeError::ResponseLost),
        }
    }

    fn rrset_path(&self) -> String {
        format!("/2013-04-01/hostedzone/{}/rrset", self.api.zone.id)
    }
}

fn parse_fence_record(set: &RecordSet) -> Result<Option<FenceRecord>, DnsError> {
    if !set.has_plain_values_only {
        let reason = "expected TXT values without alias or routing policy".into();
        return Err(DnsError::FenceUnreadable { name: set.name.clone(), reason });
    }
    find_fence(&set.name, set.values.iter().map(|value| value.trim_matches('"')))
}

/// Returns the foreign TXT values of `old_sets`, followed by `fence`.
fn txt_values(old_sets: &[RecordSet], fence: &FenceRecord) -> Vec<String> {
    let old = old_sets.iter().filter(|set| set.record_type == "TXT").flat_map(|set| &set.values);
    let foreign = old.filter(|value| is_foreign_value(value.trim_matches('"')));
    foreign.cloned().chain([format!("\"{fence}\"")]).collect()
}

fn desired_record_sets(
    settings: &Settings,
    names: &ValidatedNames,
    fence_values: Vec<String>,
) -> Vec<RecordSet> {
    let addresses: BTreeSet<_> = settings.addrs.iter().collect();
    let addresses_of_family = |is_ipv4| {
        addresses.iter().filter(|ip| ip.is_ipv4() == is_ipv4).map(ToString::to_string).collect()
    };
    let sets = [
        (&names.fence_record_name, "TXT", fence_values),
        (&names.service_name, "A", addresses_of_family(true)),
        (&names.service_name, "AAAA", addresses_of_family(false)),
    ];
    let sets = sets.into_iter().map(|(name, record_type, values)| RecordSet {
        name: name.to_ascii(),
        record_type: record_type.into(),
        ttl: settings.ttl,
        values,
        has_plain_values_only: true,
    });
    sets.filter(|set| !set.values.is_empty()).collect()
}
