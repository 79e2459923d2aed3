//! Checks in advance that a failover will be able to write its name.
//!
//! Otherwise you find out at the worst moment: the service has moved, and its clients have not. So
//! the preflight tries every step, including the update itself. It sends a compare-and-set that
//! replaces each record with itself. That passes through the server's key check, policy and
//! prerequisites like a real update, but changes nothing. Route 53 gets a stale update instead,
//! which it must refuse for its condition and for no other reason.
//!
//! If a check fails, the checks that depend on it are skipped. The other name servers are always
//! queried.

use std::fmt;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{DNSClass, Record, RecordType};
use tierce_remedy::{Diagnose, Diagnosis};
use tokio::time::Instant;

use crate::error::{DnsError, Peer, TsigFault};
use crate::fence::Swap;
use crate::hosted_zone::{Credentials, HostedZone};
use crate::limits::{CLOCK_WARN_SECS, TSIG_FUDGE_SECS, TTL_WARN_SECS};
use crate::message::{ask, bare, read_fence, require, update_of};
use crate::probe::addresses_in;
use crate::propagation::{Served, client_bound, look};
use crate::refusal::{After, after_update, explain, soa_in};
use crate::route53;
use crate::settings::{NameServer, Names, Primary, Settings};
use crate::transport::{Failed, Stream};

/// How much a finding matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The name cannot be written.
    Error,
    /// It can, and it costs something.
    Warning,
    /// Good to know.
    Info,
    /// As it should be.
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

/// What one check found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckResult {
    /// Which: settings, reach, key, clock, zone, owner, write, ttl, authority.
    pub check: &'static str,
    /// How much it matters.
    pub severity: Severity,
    /// What is so.
    pub what: String,
    /// What follows; empty when nothing does.
    pub effect: String,
    /// What to do; empty when nothing is to be done.
    pub next: String,
}

impl CheckResult {
    fn new(
        check: &'static str,
        severity: Severity,
        what: impl Into<String>,
        effect: impl Into<String>,
        next: impl Into<String>,
    ) -> Self {
        Self { check, severity, what: what.into(), effect: effect.into(), next: next.into() }
    }

    fn ok(check: &'static str, what: impl Into<String>) -> Self {
        Self::new(check, Severity::Ok, what, "", "")
    }

    fn of(check: &'static str, severity: Severity, error: &DnsError) -> Self {
        let Diagnosis { cause, effect, remedy } = error.diagnose();
        Self::new(check, severity, cause, effect.unwrap_or_default(), remedy.unwrap_or_default())
    }
}

/// Runs all checks on a name before it has to be written. As far as possible, one failed check does
/// not hide the results of the others.
pub async fn preflight(settings: &Settings, until: Instant) -> Vec<CheckResult> {
    let names = match settings.names() {
        Ok(names) => names,
        Err(error) => return vec![CheckResult::of("settings", Severity::Error, &error)],
    };
    let mut found = Vec::new();
    let checked = match &settings.primary {
        Primary::Server(server) => primary(server, settings, &names, until, &mut found).await,
        Primary::Route53(zone) => hosted(zone, settings, &names, until, &mut found).await,
    };
    let served = match checked {
        Ok(served) => Some(served),
        Err(finding) => {
            found.push(finding);
            None
        }
    };
    authorities(settings, served.as_ref(), until, &mut found).await;
    found
}

/// Checks the primary, step by step. `Err` means that no further step can be tried.
async fn primary(
    primary: &NameServer,
    settings: &Settings,
    names: &Names,
    until: Instant,
    found: &mut Vec<CheckResult>,
) -> Result<Served, CheckResult> {
    let server = primary.address;
    let error = |check| move |error: DnsError| CheckResult::of(check, Severity::Error, &error);
    let opened = Stream::open(server, primary.tsig.clone(), until).await;
    let mut stream = opened.map_err(error("reach"))?;
    let answer = match ask(&mut stream, &names.zone, RecordType::SOA, until).await {
        Ok(answer) => answer,
        Err(Failed::Lost) => {
            return Err(error("reach")(DnsError::NoAnswer { server: server.into() }));
        }
        Err(Failed::Answer(refused)) => return Err(signature(primary, &refused, stream.ahead())),
    };
    found.push(CheckResult::ok("reach", format!("{server} answers over TCP")));
    found.push(key(primary));
    found.extend(stream.ahead().map(clock));
    let Some((soa_ttl, soa)) = soa_in(&names.zone, &answer) else {
        let (zone, code) = (names.zone.to_string(), answer.response_code);
        return Err(error("zone")(DnsError::ZoneMissing { server, zone, code }));
    };
    found.push(CheckResult::ok("zone", format!("{} is there, serial {}", names.zone, soa.serial)));

    let sets = Sets::read(&mut stream, names, until).await.map_err(|failed| match failed {
        Failed::Lost => error("reach")(DnsError::NoAnswer { server: server.into() }),
        Failed::Answer(refused) => error("owner")(refused),
    })?;
    found.push(owner(names, &sets.served));
    found.push(write(&mut stream, names, &sets, until).await);
    // RFC 2308 section 5.
    found.extend(ttl(settings, &sets.served, soa_ttl.min(soa.minimum)));
    Ok(sets.served)
}

/// The same for a zone at Route 53.
async fn hosted(
    zone: &HostedZone,
    settings: &Settings,
    names: &Names,
    until: Instant,
    found: &mut Vec<CheckResult>,
) -> Result<Served, CheckResult> {
    let failed = |step, failed: Failed| {
        let error = failed.at(Peer::Route53);
        let check = match &error {
            DnsError::Unreachable { .. } | DnsError::NoAnswer { .. } => "reach",
            DnsError::Route53 { code, .. } if code == "NoSuchHostedZone" => "zone",
            DnsError::Invalid { .. } => "settings",
            _ => step,
        };
        CheckResult::of(check, Severity::Error, &error)
    };
    let mut session = route53::Session::new(zone.clone());
    let negative = session.negative_ttl(names, until).await.map_err(|e| failed("key", e))?;
    found.push(CheckResult::ok("reach", format!("{} answers", zone.endpoint)));
    let signer = match &zone.credentials {
        Credentials::Key(key) => &key.id,
        Credentials::InstanceRole(_) => "the role of this instance",
    };
    found.push(CheckResult::ok("key", format!("{signer} is known there")));
    let Some(negative) = negative else {
        let what = format!("the hosted zone {} is not {}", zone.id, names.zone);
        let next = "compare zone and hosted-zone with: aws route53 list-hosted-zones";
        return Err(CheckResult::new("zone", Severity::Error, what, "nothing was written", next));
    };
    found.push(CheckResult::ok("zone", format!("{} is the hosted zone {}", names.zone, zone.id)));
    let served = session.read(names, until).await.map_err(|e| failed("owner", e))?;
    found.push(owner(names, &served));
    found.push(match session.try_stale(settings, names, until).await {
        Ok(Swap::RaceLost) => {
            CheckResult::ok("write", "the key may write, and a stale update fails")
        }
        Ok(Swap::Written) => CheckResult::new(
            "write",
            Severity::Error,
            format!("{} accepted a stale update", zone.endpoint),
            "a site that was cut off could write its old address back",
            "use Route 53 itself, or delegate the zone: docs/delegation.md",
        ),
        Ok(Swap::AnswerLost) => failed("write", Failed::Lost),
        Err(error) => failed("write", Failed::Answer(error)),
    });
    found.extend(ttl(settings, &served, negative));
    Ok(served)
}

fn signature(primary: &NameServer, error: &DnsError, ahead: Option<i64>) -> CheckResult {
    let check = match error {
        DnsError::Signature { fault: TsigFault::ClockOutOfFudge, .. } => "clock",
        DnsError::Signature { .. } | DnsError::AnswerUnsigned { .. } => "key",
        _ => "reach",
    };
    let mut finding = CheckResult::of(check, Severity::Error, error);
    if let (true, Some(ahead)) = (check == "clock", ahead) {
        finding.what = format!("the clock of {} is {}", primary.address, apart(ahead));
    }
    finding
}

fn key(primary: &NameServer) -> CheckResult {
    match &primary.tsig {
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

fn clock(ahead: i64) -> CheckResult {
    if ahead.unsigned_abs() <= CLOCK_WARN_SECS {
        return CheckResult::ok("clock", format!("the server's clock is {}", apart(ahead)));
    }
    CheckResult::new(
        "clock",
        Severity::Warning,
        format!("the server's clock is {}", apart(ahead)),
        format!("from {TSIG_FUDGE_SECS} s on every update is refused"),
        "set both clocks: chronyc tracking",
    )
}

fn apart(ahead: i64) -> String {
    match ahead {
        -1..=1 => "right within a second".to_owned(),
        ahead if ahead > 0 => format!("{ahead} s ahead of this one"),
        behind => format!("{} s behind this one", behind.unsigned_abs()),
    }
}

/// The three sets that a write replaces, as they are.
struct Sets {
    fence: Vec<Record>,
    v4: Vec<Record>,
    v6: Vec<Record>,
    served: Served,
}

impl Sets {
    async fn read(stream: &mut Stream, names: &Names, until: Instant) -> Result<Self, Failed> {
        let fence = read_fence(stream, names, until).await?;
        let mut sets = Vec::new();
        for kind in [RecordType::A, RecordType::AAAA] {
            let answer = ask(stream, &names.name, kind, until).await?;
            let own = |r: &Record| r.name == names.name && r.record_type() == kind;
            sets.push(answer.answers.into_iter().filter(own).collect::<Vec<_>>());
        }
        let (v6, v4) = (sets.pop().unwrap_or_default(), sets.pop().unwrap_or_default());
        let mut addresses: Vec<_> = addresses_in(&v4).chain(addresses_in(&v6)).collect();
        addresses.sort_unstable();
        let served = Served {
            fence: fence.as_ref().map(|fence| fence.record.clone()),
            addresses,
            ttl: v4.iter().chain(&v6).map(|record| record.ttl).max(),
        };
        Ok(Self { fence: fence.into_iter().map(|fence| fence.set).collect(), v4, v6, served })
    }

    /// An update that changes nothing: it requires the sets as they were read, and rewrites them.
    fn unchanged(&self, names: &Names) -> Message {
        let mut message = update_of(&names.zone);
        let sets = [
            (&names.fence, RecordType::TXT, &self.fence),
            (&names.name, RecordType::A, &self.v4),
            (&names.name, RecordType::AAAA, &self.v6),
        ];
        for (name, kind, set) in sets {
            require(&mut message, name, kind, set);
            if set.is_empty() {
                message.add_authority(bare(name, kind, DNSClass::ANY));
            }
            for record in set {
                message.add_authority(record.clone());
            }
        }
        message
    }
}

fn owner(names: &Names, served: &Served) -> CheckResult {
    match &served.fence {
        Some(_) => CheckResult::ok("owner", format!("{}: {served}", names.name)),
        None if served.addresses.is_empty() => CheckResult::new(
            "owner",
            Severity::Info,
            format!("{} does not exist yet", names.name),
            "the first start creates it",
            "",
        ),
        None => CheckResult::new(
            "owner",
            Severity::Warning,
            format!("{} exists without a fence: {served}", names.name),
            "the first start replaces these addresses",
            "see that nothing else writes the name",
        ),
    }
}

async fn write(stream: &mut Stream, names: &Names, sets: &Sets, until: Instant) -> CheckResult {
    let code = match stream.exchange(sets.unchanged(names), until).await {
        Ok(answer) => answer.response_code,
        Err(failed) => match after_update(failed) {
            After::Refused(code) => code,
            After::Error(error) => return CheckResult::of("write", Severity::Error, &error),
            After::Doubt => {
                let error = DnsError::NoAnswer { server: stream.server().into() };
                return CheckResult::of("write", Severity::Error, &error);
            }
        },
    };
    match code {
        ResponseCode::NoError => {
            CheckResult::ok("write", "an update that changes nothing was accepted")
        }
        ResponseCode::NXRRSet | ResponseCode::YXRRSet => CheckResult::new(
            "write",
            Severity::Warning,
            "somebody else wrote the name at this moment",
            "whether this site may write it was not seen",
            "repeat the test",
        ),
        code => {
            let error = explain(stream, names, code, until).await;
            CheckResult::of("write", Severity::Error, &error)
        }
    }
}

/// Checks how late clients follow, and how long they cache the absence of a name.
fn ttl(settings: &Settings, served: &Served, negative: u32) -> Vec<CheckResult> {
    let bound = client_bound(settings.ttl, settings.primary.propagation());
    let bound = format!("clients follow a switch within {bound}");
    let mut found = vec![if settings.ttl > TTL_WARN_SECS {
        let effect = "until then they go to the old address";
        CheckResult::new("ttl", Severity::Warning, bound, effect, "lower ttl: 5 is usual")
    } else {
        CheckResult::ok("ttl", bound)
    }];
    if served.addresses.is_empty() && negative > settings.ttl {
        found.push(CheckResult::new(
            "ttl",
            Severity::Warning,
            format!("that a name does not exist is remembered for {negative} s (SOA minimum)"),
            "who asks before the first start finds the service that much later",
            format!("lower the SOA's minimum to {}, or start the service once", settings.ttl),
        ));
    }
    found
}

/// Each further authority beside the primary.
async fn authorities(
    settings: &Settings,
    primary: Option<&Served>,
    until: Instant,
    found: &mut Vec<CheckResult>,
) {
    for &server in &settings.verify {
        let finding = match look(server, settings, until).await {
            Err(error) => CheckResult::of("authority", Severity::Warning, &error),
            Ok(served) if primary.is_none_or(|primary| served.same(primary)) => {
                CheckResult::ok("authority", format!("{server} serves {served}"))
            }
            Ok(served) => {
                let error = DnsError::Behind { server, serves: served.to_string() };
                CheckResult::of("authority", Severity::Warning, &error)
            }
        };
        found.push(finding);
    }
}
