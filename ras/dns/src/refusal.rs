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
use crate::message::send_query;
use crate::probe::extract_addresses;
use crate::settings::ValidatedNames;
use crate::transport::{DnsConnection, ExchangeError};

pub(crate) enum UpdateFailure {
    /// The server may have applied the update.
    OutcomeUnknown,
    /// The code is ambiguous until `diagnose_refusal` has examined it.
    Refused(ResponseCode),
    /// The error already names the cause, so `diagnose_refusal` is not needed.
    Diagnosed(DnsError),
}

pub(crate) fn classify_update_failure(failure: ExchangeError) -> UpdateFailure {
    match failure {
        // An invalid answer says as little about the update as a lost one.
        ExchangeError::ResponseLost
        | ExchangeError::Failed(DnsError::InvalidResponse { .. } | DnsError::Truncated { .. }) => {
            UpdateFailure::OutcomeUnknown
        }
        // The server accepted this key for the query before the update. So the key is known, but is
        // not permitted to write.
        ExchangeError::Failed(DnsError::SignatureRejected {
            fault: TsigFault::UnknownKey | TsigFault::Unspecified,
            ..
        }) => UpdateFailure::Refused(ResponseCode::NotAuth),
        ExchangeError::Failed(DnsError::Refused { code, .. }) => UpdateFailure::Refused(code),
        ExchangeError::Failed(error) => UpdateFailure::Diagnosed(error),
    }
}

/// Falls back to `NotPermitted` if the SOA query reveals no other cause.
pub(crate) async fn diagnose_refusal(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    code: ResponseCode,
    deadline: Instant,
) -> DnsError {
    let server = stream.server_addr();
    if !matches!(code, ResponseCode::Refused | ResponseCode::NotAuth) {
        return DnsError::Refused { server, code };
    }
    let forbidden = DnsError::NotPermitted { server, name: names.service_name.to_string(), code };
    let soa = match send_query(stream, &names.zone, RecordType::SOA, deadline).await {
        Ok(response) => extract_soa(&names.zone, &response),
        // The server accepted the key when the fence record was read, but now rejects it even for a
        // query. So the key is at fault, not the permission.
        Err(ExchangeError::Failed(error @ DnsError::SignatureRejected { .. })) => return error,
        Err(_) => return forbidden,
    };
    let zone = names.zone.to_string();
    let Some((_, soa)) = soa else { return DnsError::ZoneMissing { server, zone, code } };
    if is_primary_elsewhere(stream, &soa.mname, deadline).await {
        return DnsError::NotPrimary { server, zone, primary: soa.mname.to_string() };
    }
    forbidden
}

/// Returns the TTL and the data, but only from an authoritative response for exactly `zone`.
pub(crate) fn extract_soa(zone: &Name, response: &Message) -> Option<(u32, SOA)> {
    let record = response.answers.iter().find(|record| record.name == *zone)?;
    match &record.data {
        RData::SOA(soa) if response.authoritative => Some((record.ttl, soa.clone())),
        _ => None,
    }
}

/// Returns `true` if the host name `primary` resolves only to addresses other than the connected
/// server's. Returns `false` if that server knows no address for it.
async fn is_primary_elsewhere(
    stream: &mut DnsConnection,
    primary: &Name,
    deadline: Instant,
) -> bool {
    let mut addresses = Vec::new();
    for record_type in [RecordType::A, RecordType::AAAA] {
        if let Ok(response) = send_query(stream, primary, record_type, deadline).await {
            addresses.extend(extract_addresses(&response.answers));
        }
    }
    !addresses.is_empty() && !addresses.contains(&stream.server_addr().ip())
}
