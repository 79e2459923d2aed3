//! Finds out why a name server refused an update: no such zone, not the primary, or no permission.
//!
//! The response code alone does not tell. If the key may not write the name, BIND and PowerDNS
//! answer REFUSED, and Knot answers NOTAUTH with BADKEY. A BIND secondary also answers REFUSED. For
//! an unknown zone, all of them answer NOTAUTH. So we query the zone's SOA over the same
//! connection. It shows whether the zone exists, and which server is its primary.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::rdata::SOA;
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::time::Instant;

use crate::error::{DnsError, TsigFault};
use crate::message::ask;
use crate::probe::addresses_in;
use crate::settings::Names;
use crate::transport::{Failed, Stream};

/// What a failed exchange says about the update that was in it.
pub(crate) enum After {
    /// Nothing: it may have been carried out.
    Doubt,
    /// It was refused.
    Refused(ResponseCode),
    /// The answer is known, and an error of its own.
    Error(DnsError),
}

/// Sorts the failure of an exchange that carried an update.
pub(crate) fn after_update(failed: Failed) -> After {
    match failed {
        // An invalid answer says as little about the update as a lost one.
        Failed::Lost | Failed::Answer(DnsError::BadAnswer { .. } | DnsError::Truncated { .. }) => {
            After::Doubt
        }
        // The key worked for the previous query, so this is about permission.
        Failed::Answer(DnsError::Signature {
            fault: TsigFault::UnknownKey | TsigFault::Unsaid,
            ..
        }) => After::Refused(ResponseCode::NotAuth),
        Failed::Answer(DnsError::Refused { code, .. }) => After::Refused(code),
        Failed::Answer(error) => After::Error(error),
    }
}

/// Finds the reason for a refusal, and returns it as an error.
pub(crate) async fn explain(
    stream: &mut Stream,
    names: &Names,
    code: ResponseCode,
    until: Instant,
) -> DnsError {
    let server = stream.server();
    if !matches!(code, ResponseCode::Refused | ResponseCode::NotAuth) {
        return DnsError::Refused { server, code };
    }
    let forbidden = DnsError::NotPermitted { server, name: names.name.to_string(), code };
    let soa = match ask(stream, &names.zone, RecordType::SOA, until).await {
        Ok(answer) => soa_in(&names.zone, &answer),
        // The key has changed since the fence was read.
        Err(Failed::Answer(error @ DnsError::Signature { .. })) => return error,
        Err(_) => return forbidden,
    };
    let zone = names.zone.to_string();
    let Some((_, soa)) = soa else { return DnsError::ZoneMissing { server, zone, code } };
    if is_elsewhere(stream, &soa.mname, until).await {
        return DnsError::NotPrimary { server, zone, primary: soa.mname.to_string() };
    }
    forbidden
}

/// The zone's SOA and its TTL, if the answer is from an authority of this very zone.
pub(crate) fn soa_in(zone: &Name, answer: &Message) -> Option<(u32, SOA)> {
    let record = answer.answers.iter().find(|record| record.name == *zone)?;
    match &record.data {
        RData::SOA(soa) if answer.authoritative => Some((record.ttl, soa.clone())),
        _ => None,
    }
}

/// Whether the server knows addresses of the zone's primary, and none is its own.
async fn is_elsewhere(stream: &mut Stream, primary: &Name, until: Instant) -> bool {
    let mut known = Vec::new();
    for kind in [RecordType::A, RecordType::AAAA] {
        if let Ok(answer) = ask(stream, primary, kind, until).await {
            known.extend(addresses_in(&answer.answers));
        }
    }
    !known.is_empty() && !known.contains(&stream.server().ip())
}
