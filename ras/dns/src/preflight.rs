//! Checks in advance that a failover will be able to write its name.
//!
//! Otherwise a fault would show only when the service has moved and its clients cannot follow. So
//! the preflight tries every step, including the update itself. It sends an update that deletes
//! records that do not exist. That passes through the server's key check and policy like a real
//! update, but changes nothing. Route 53 instead gets an update that expects a wrong fence record,
//! and must refuse it for that reason alone.
//!
//! If a check fails, the checks that depend on it are skipped. The other name servers are queried
//! even if the primary has failed its checks.

use std::fmt;

use hickory_proto::rr::RecordType;
use tierce_remedy::{Diagnose, Diagnosis};
use tokio::time::Instant;

use crate::error::{DnsEndpoint, DnsError, TsigFault};
use crate::fence::{CompareAndSwapOutcome, DnsTerm};
use crate::hosted_zone::{Credentials, HostedZone};
use crate::limits::{CLOCK_SKEW_WARN_SECS, TSIG_FUDGE_SECS, TTL_WARN_SECS};
use crate::message::{read_records, send_query};
use crate::pool::TrafficClass;
use crate::propagation::{ServedRecords, format_client_delay, query_served_records};
use crate::refusal::extract_soa;
use crate::rfc2136::{require_no_cname, test_fenced_update};
use crate::route53;
use crate::settings::{NameServer, Primary, Settings, ValidatedNames};
use crate::transport::{DnsConnection, ExchangeError};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// A failover would fail to update the name safely.
    Error,
    /// Updates can succeed, but with a risk or a delay.
    Warning,
    Info,
    Ok,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Info => "info",
            Self::Ok => "ok",
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    /// One of `settings`, `reach`, `key`, `clock`, `zone`, `owner`, `write`, `ttl` and `authority`.
    pub check_name: &'static str,
    pub severity: Severity,
    pub message: String,
    /// Empty if the finding has no consequence.
    pub effect: String,
    /// Empty if no action is needed.
    pub remedy: String,
}

impl CheckResult {
    fn new(
        check_name: &'static str,
        severity: Severity,
        message: impl Into<String>,
        effect: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            check_name,
            severity,
            message: message.into(),
            effect: effect.into(),
            remedy: remedy.into(),
        }
    }

    fn ok(check_name: &'static str, message: impl Into<String>) -> Self {
        Self::new(check_name, Severity::Ok, message, "", "")
    }

    fn from_error(check_name: &'static str, severity: Severity, error: &DnsError) -> Self {
        let Diagnosis { cause, effect, remedy } = error.diagnose();
        Self::new(
            check_name,
            severity,
            cause,
            effect.unwrap_or_default(),
            remedy.unwrap_or_default(),
        )
    }
}

/// Checks that a failover could update the DNS name in `settings`, without changing any record. As
/// far as possible, one failed check does not hide the results of the others.
pub async fn preflight(settings: &Settings, deadline: Instant) -> Vec<CheckResult> {
    preflight_with_term_check(settings, &|_| false, deadline).await
}

/// Returns true for a term that this cluster cannot have granted so far.
pub type IsForeignTerm<'a> = &'a (dyn Fn(DnsTerm) -> bool + Sync);

/// Like [`preflight`], but also fails if the fence record has a term of another cluster.
pub async fn preflight_with_term_check(
    settings: &Settings,
    is_foreign: IsForeignTerm<'_>,
    deadline: Instant,
) -> Vec<CheckResult> {
    let names = match settings.validated_names() {
        Ok(names) => names,
        Err(error) => return vec![CheckResult::from_error("settings", Severity::Error, &error)],
    };
    let mut results = Vec::new();
    let checked = match &settings.primary {
        Primary::Server(server) => {
            check_name_server(server, settings, &names, is_foreign, deadline, &mut results).await
        }
        Primary::Route53(zone) => {
            check_hosted_zone(zone, settings, &names, is_foreign, deadline, &mut results).await
        }
    };
    let served = match checked {
        Ok(served) => Some(served),
        Err(finding) => {
            results.push(finding);
            None
        }
    };
    check_secondaries(settings, served.as_ref(), deadline, &mut results).await;
    results
}

/// Appends the result of each check of the primary to `results`. Returns `Err` for a failure that
/// prevents the remaining checks.
async fn check_name_server(
    primary: &NameServer,
    settings: &Settings,
    names: &ValidatedNames,
    is_foreign: IsForeignTerm<'_>,
    deadline: Instant,
    results: &mut Vec<CheckResult>,
) -> Result<ServedRecords, CheckResult> {
    let server = primary.address;
    let error = |check_name| {
        move |error: DnsError| CheckResult::from_error(check_name, Severity::Error, &error)
    };
    let (key, zone) = (primary.tsig_key.clone(), names.zone.clone());
    let opened = DnsConnection::connect(server, key, TrafficClass::Check, zone, deadline).await;
    let mut stream = opened.map_err(error("reach"))?;
    let response = match send_query(&mut stream, &names.zone, RecordType::SOA, deadline).await {
        Ok(response) => response,
        Err(ExchangeError::ResponseLost) => {
            return Err(error("reach")(DnsError::NoResponse { server: server.into() }));
        }
        Err(ExchangeError::Failed(refused)) => {
            return Err(diagnose_rejected_query(primary, &refused, stream.clock_skew_secs()));
        }
    };
    results.push(CheckResult::ok("reach", format!("{server} answers over TCP")));
    results.push(check_tsig_key_configured(primary));
    results.extend(stream.clock_skew_secs().map(check_clock_skew));
    let Some((soa_ttl, soa)) = extract_soa(&names.zone, &response) else {
        let (zone, code) = (names.zone.to_string(), response.response_code);
        return Err(error("zone")(DnsError::ZoneMissing { server, zone, code }));
    };
    results
        .push(CheckResult::ok("zone", format!("{} is there, serial {}", names.zone, soa.serial)));

    let served = read_records(&mut stream, names, deadline).await;
    let served = served.map_err(|failed| match failed {
        ExchangeError::ResponseLost => {
            error("reach")(DnsError::NoResponse { server: server.into() })
        }
        ExchangeError::Failed(refused) => error("owner")(refused),
    })?;
    let write = test_fenced_update(&mut stream, names, deadline).await;
    if write.is_ok() {
        require_no_cname(&mut stream, names, deadline).await.map_err(error("owner"))?;
    }
    results.push(check_name_ownership(names, &served, is_foreign));
    results.push(write.map_or_else(error("write"), |()| {
        CheckResult::ok("write", "an update that changes nothing was accepted")
    }));
    // The negative caching TTL is the lower of the SOA's TTL and MINIMUM (RFC 2308 section 5).
    results.extend(check_ttl(settings, &served, soa_ttl.min(soa.minimum)));
    Ok(served)
}

/// Returns `Err` for a failure that prevents the remaining Route 53 checks.
async fn check_hosted_zone(
    zone: &HostedZone,
    settings: &Settings,
    names: &ValidatedNames,
    is_foreign: IsForeignTerm<'_>,
    deadline: Instant,
    results: &mut Vec<CheckResult>,
) -> Result<ServedRecords, CheckResult> {
    let failed = |step, failed: ExchangeError| {
        let error = failed.into_query_error(DnsEndpoint::Route53);
        let check_name = match &error {
            DnsError::Unreachable { .. } | DnsError::NoResponse { .. } => "reach",
            DnsError::Route53 { code, .. } if code == "NoSuchHostedZone" => "zone",
            DnsError::InvalidInput { .. } => "settings",
            _ => step,
        };
        CheckResult::from_error(check_name, Severity::Error, &error)
    };
    let mut updater = route53::Route53Updater::new(zone.clone());
    let negative_ttl =
        updater.query_negative_ttl(names, deadline).await.map_err(|e| failed("key", e))?;
    results.push(CheckResult::ok("reach", format!("{} answers", zone.endpoint)));
    let signer = match &zone.credentials {
        Credentials::Key(key) => &key.id,
        Credentials::InstanceRole(_) => "the role of this instance",
    };
    results.push(CheckResult::ok("key", format!("{signer} is known there")));
    let Some(negative_ttl) = negative_ttl else {
        let message = format!("the hosted zone {} is not {}", zone.id, names.zone);
        let remedy = "compare zone and hosted-zone with: aws route53 list-hosted-zones";
        return Err(CheckResult::new(
            "zone",
            Severity::Error,
            message,
            "nothing was written",
            remedy,
        ));
    };
    results.push(CheckResult::ok("zone", format!("{} is the hosted zone {}", names.zone, zone.id)));
    let served = updater.read_records(names, deadline).await.map_err(|e| failed("owner", e))?;
    results.push(check_name_ownership(names, &served, is_foreign));
    results.push(match updater.send_stale_test_update(settings, names, deadline).await {
        Ok(CompareAndSwapOutcome::RaceLost) => {
            CheckResult::ok("write", "the key may write, and a stale update fails")
        }
        Ok(CompareAndSwapOutcome::Written) => CheckResult::new(
            "write",
            Severity::Error,
            format!("{} accepted a stale update", zone.endpoint),
            "a site that was cut off could write its old address back",
            "use Route 53 itself, or delegate the zone: docs/how-to/delegation.md",
        ),
        Ok(CompareAndSwapOutcome::ResponseLost) => failed("write", ExchangeError::ResponseLost),
        Err(error) => failed("write", ExchangeError::Failed(error)),
    });
    results.extend(check_ttl(settings, &served, negative_ttl));
    Ok(served)
}

fn diagnose_rejected_query(
    primary: &NameServer,
    error: &DnsError,
    skew_secs: Option<i64>,
) -> CheckResult {
    let check_name = match error {
        DnsError::SignatureRejected { fault: TsigFault::ClockSkew, .. } => "clock",
        DnsError::SignatureRejected { .. } | DnsError::UnauthenticatedResponse { .. } => "key",
        _ => "reach",
    };
    let mut finding = CheckResult::from_error(check_name, Severity::Error, error);
    if let (true, Some(skew_secs)) = (check_name == "clock", skew_secs) {
        finding.message =
            format!("the clock of {} is {}", primary.address, format_clock_skew(skew_secs));
    }
    finding
}

fn check_tsig_key_configured(primary: &NameServer) -> CheckResult {
    match &primary.tsig_key {
        Some(key) => CheckResult::ok("key", format!("{} is known there", key.name())),
        None if primary.address.ip().is_loopback() => {
            CheckResult::new("key", Severity::Info, "no key; the server is on this machine", "", "")
        }
        None => CheckResult::new(
            "key",
            Severity::Warning,
            "no key: updates are not signed",
            "whoever can send from an allowed address can move the service",
            "tsig-keygen NAME makes a key; name its file in key-file",
        ),
    }
}

fn check_clock_skew(skew_secs: i64) -> CheckResult {
    if skew_secs.unsigned_abs() <= CLOCK_SKEW_WARN_SECS {
        return CheckResult::ok(
            "clock",
            format!("the server's clock is {}", format_clock_skew(skew_secs)),
        );
    }
    CheckResult::new(
        "clock",
        Severity::Warning,
        format!("the server's clock is {}", format_clock_skew(skew_secs)),
        format!("all updates are refused once the skew reaches {TSIG_FUDGE_SECS} s"),
        "set both clocks: chronyc tracking",
    )
}

fn format_clock_skew(skew_secs: i64) -> String {
    match skew_secs {
        -1..=1 => "right within a second".to_owned(),
        skew_secs if skew_secs > 0 => format!("{skew_secs} s ahead of this one"),
        behind => format!("{} s behind this one", behind.unsigned_abs()),
    }
}

fn check_name_ownership(
    names: &ValidatedNames,
    served: &ServedRecords,
    is_foreign: IsForeignTerm<'_>,
) -> CheckResult {
    match &served.fence {
        Some(fence) if is_foreign(fence.term) => {
            let record = names.fence_record_name.to_string();
            let error = DnsError::ForeignFence { record, term: fence.term };
            CheckResult::from_error("owner", Severity::Error, &error)
        }
        Some(_) => CheckResult::ok("owner", format!("{}: {served}", names.service_name)),
        None if served.addresses.is_empty() => CheckResult::new(
            "owner",
            Severity::Info,
            format!("{} does not exist yet", names.service_name),
            "the first start creates it",
            "",
        ),
        None => CheckResult::new(
            "owner",
            Severity::Warning,
            format!("{} exists without a fence: {served}", names.service_name),
            "the first start replaces these addresses",
            "make sure that nothing else writes the name",
        ),
    }
}

/// Warns if clients would cache an old address, or the absence of a name that has no address yet,
/// for too long.
fn check_ttl(settings: &Settings, served: &ServedRecords, negative_ttl: u32) -> Vec<CheckResult> {
    let bound = format_client_delay(settings.ttl, settings.primary.propagation_delay());
    let bound = format!("clients follow a switch within {bound}");
    let mut results = vec![if settings.ttl > TTL_WARN_SECS {
        let effect = "until then they go to the old address";
        CheckResult::new("ttl", Severity::Warning, bound, effect, "lower ttl: 5 is usual")
    } else {
        CheckResult::ok("ttl", bound)
    }];
    if served.addresses.is_empty() && negative_ttl > settings.ttl {
        results.push(CheckResult::new(
            "ttl",
            Severity::Warning,
            format!("resolvers cache the name's absence for {negative_ttl} s (SOA minimum)"),
            "clients that query before the first start find the service that much later",
            format!("lower the SOA's minimum to {}, or start the service once", settings.ttl),
        ));
    }
    results
}

/// Queries each server in `settings.verify_servers`, and compares its records with the primary's if
/// those could be read.
async fn check_secondaries(
    settings: &Settings,
    primary: Option<&ServedRecords>,
    deadline: Instant,
    results: &mut Vec<CheckResult>,
) {
    for &server in &settings.verify_servers {
        let finding = match query_served_records(server, settings, deadline).await {
            Err(error) => CheckResult::from_error("authority", Severity::Warning, &error),
            Ok(served) if primary.is_none_or(|primary| served.eq_ignoring_ttl(primary)) => {
                CheckResult::ok("authority", format!("{server} serves {served}"))
            }
            Ok(served) => {
                let error = DnsError::ServerLagging { server, served_records: served.to_string() };
                CheckResult::from_error("authority", Severity::Warning, &error)
            }
        };
        results.push(finding);
    }
}
