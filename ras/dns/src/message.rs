//! Builds the RFC 2136 messages of a fenced update, and parses the fence record from responses.

use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::{FenceRecord, find_fence, is_foreign_value};
use crate::propagation::ServedRecords;
use crate::settings::{Settings, ValidatedNames};
use crate::transport::{DnsConnection, ExchangeError};

/// Keeps the whole TXT RRset, because the update's prerequisite must repeat it exactly.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObservedFence {
    rrset: Vec<Record>,
    pub(crate) parsed: Option<FenceRecord>,
}

impl ObservedFence {
    pub(crate) fn ttl(&self) -> u32 {
        self.rrset.first().map_or(0, |record| record.ttl)
    }
}

/// If the server refuses the query, returns `Ok` with that response code. A rejected signature is
/// still an error.
pub(crate) async fn send_query(
    stream: &mut DnsConnection,
    name: &Name,
    record_type: RecordType,
    deadline: Instant,
) -> Result<Message, ExchangeError> {
    let mut request = Message::query();
    request.add_query(Query::query(name.clone(), record_type));
    match stream.exchange(request, deadline).await {
        // Accepting a refusal without a signature is safe, because it carries no records that could
        // be forged.
        Err(ExchangeError::Failed(DnsError::Refused { code, .. })) => {
            Ok(Message::error_msg(0, OpCode::Query, code))
        }
        other => other,
    }
}

/// Returns the answer section. Requires an authoritative response, because a resolver's cache may
/// report a record as absent after it has been written.
async fn query_authoritative(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    name: &Name,
    record_type: RecordType,
    deadline: Instant,
) -> Result<Vec<Record>, ExchangeError> {
    let server = stream.server_addr();
    let response = send_query(stream, name, record_type, deadline).await?;
    reject_child_zone(&response.authorities, &names.zone, name).map_err(ExchangeError::Failed)?;
    Err(ExchangeError::Failed(match response.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain if response.authoritative => {
            return Ok(response.answers);
        }
        ResponseCode::NoError | ResponseCode::NXDomain => DnsError::InvalidResponse {
            server,
            reason: format!("not authoritative for {}: is it a resolver?", names.zone),
        },
        code @ (ResponseCode::Refused | ResponseCode::NotAuth) => {
            DnsError::ZoneMissing { server, zone: names.zone.to_string(), code }
        }
        code => DnsError::Refused { server, code },
    }))
}

/// Fails if there is a zone cut between `zone` and `name`. An update of `zone` would succeed, but
/// no client would see it.
pub(crate) fn reject_child_zone(
    authorities: &[Record],
    zone: &Name,
    name: &Name,
) -> Result<(), DnsError> {
    let marks_zone = |r: &&Record| matches!(r.record_type(), RecordType::SOA | RecordType::NS);
    let mut zones = authorities.iter().filter(marks_zone).map(|record| &record.name);
    let child = zones.find(|apex| apex.num_labels() > zone.num_labels() && apex.zone_of(name));
    let Some(child) = child else { return Ok(()) };
    Err(DnsError::ChildZone { name: name.to_string(), zone: child.to_lowercase().to_string() })
}

/// Leaves out the answers of a wildcard, because a prerequisite does not see them.
pub(crate) async fn read_fence(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<ObservedFence, ExchangeError> {
    let (name, probe) = (&names.fence_record_name, &names.wildcard_probe_name);
    let answers = query_authoritative(stream, names, name, RecordType::TXT, deadline).await?;
    let fence = extract_fence(name, &answers);
    let is_own_or_absent =
        fence.as_ref().is_ok_and(|found| found.parsed.is_some() || found.rrset.is_empty());
    if !is_own_or_absent {
        let wildcard = query_authoritative(stream, names, probe, RecordType::TXT, deadline).await?;
        if has_same_data(&answers, &wildcard) {
            return Ok(ObservedFence::default());
        }
    }
    fence.map_err(ExchangeError::Failed)
}

/// Ignores the records' names and order.
pub(crate) fn has_same_data(left: &[Record], right: &[Record]) -> bool {
    left.len() == right.len() && left.iter().all(|l| right.iter().any(|r| l.data == r.data))
}

pub(crate) async fn read_records(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<ServedRecords, ExchangeError> {
    let (fence, name) = (read_fence(stream, names, deadline).await?, &names.service_name);
    let mut answers = query_authoritative(stream, names, name, RecordType::A, deadline).await?;
    answers.extend(query_authoritative(stream, names, name, RecordType::AAAA, deadline).await?);
    Ok(ServedRecords::from_answers(name, fence.parsed, answers))
}

/// Fails if `name` has several fence records, or an invalid one.
pub(crate) fn extract_fence(name: &Name, answers: &[Record]) -> Result<ObservedFence, DnsError> {
    let is_txt = |record: &&Record| record.name == *name && record.record_type() == RecordType::TXT;
    let rrset: Vec<Record> = answers.iter().filter(is_txt).cloned().collect();
    let parsed = find_fence(&name.to_string(), rrset.iter().map(txt_value))?;
    Ok(ObservedFence { rrset, parsed })
}

/// Separates several strings as a zone file does, so that they never parse as a fence record.
fn txt_value(record: &Record) -> String {
    let RData::TXT(txt) = &record.data else { return String::new() };
    txt.txt_data.iter().map(|part| String::from_utf8_lossy(part)).collect::<Vec<_>>().join("\" \"")
}

fn empty_update(zone: &Name) -> Message {
    let mut message = Message::new(Message::query().id, MessageType::Query, OpCode::Update);
    message.add_query(Query::query(zone.clone(), RecordType::SOA));
    message
}

/// Requires the RRset to equal `rrset`, or not to exist if `rrset` is empty (RFC 2136 section 2.4).
pub(crate) fn add_prerequisite(
    message: &mut Message,
    name: &Name,
    record_type: RecordType,
    rrset: &[Record],
) {
    if rrset.is_empty() {
        message.add_answer(empty_record(name, record_type, DNSClass::NONE));
    }
    for record in rrset {
        message.add_answer(Record::from_rdata(name.clone(), 0, record.data.clone()));
    }
}

pub(crate) fn add_fence_prerequisite(
    message: &mut Message,
    names: &ValidatedNames,
    observed: &ObservedFence,
) {
    add_prerequisite(message, &names.fence_record_name, RecordType::TXT, &observed.rrset);
}

/// Builds the whole update message except for the new fence record, so that it can be prepared
/// before the term is known.
pub(crate) fn build_update_template(
    settings: &Settings,
    names: &ValidatedNames,
    observed: &ObservedFence,
) -> Message {
    let mut message = build_fence_template(names, observed, settings.ttl);
    // A server ignores records that are added beside a CNAME, and still reports success (RFC 2136
    // section 3.4.2.2).
    for name in [&names.service_name, &names.fence_record_name] {
        add_prerequisite(&mut message, name, RecordType::CNAME, &[]);
    }
    // Delete the old addresses (RFC 2136 section 2.5.2), then add the new ones (section 2.5.1).
    message.add_authority(empty_record(&names.service_name, RecordType::A, DNSClass::ANY));
    message.add_authority(empty_record(&names.service_name, RecordType::AAAA, DNSClass::ANY));
    for addr in &settings.addrs {
        let data = match addr {
            IpAddr::V4(v4) => RData::A(A(*v4)),
            IpAddr::V6(v6) => RData::AAAA(AAAA(*v6)),
        };
        message.add_authority(Record::from_rdata(names.service_name.clone(), settings.ttl, data));
    }
    message
}

/// Like `build_update_template`, but leaves the addresses alone. Foreign values get `ttl`, because
/// an RRset has only one (RFC 2181 section 5.2).
pub(crate) fn build_fence_template(
    names: &ValidatedNames,
    observed: &ObservedFence,
    ttl: u32,
) -> Message {
    let (mut message, name) = (empty_update(&names.zone), &names.fence_record_name);
    add_fence_prerequisite(&mut message, names, observed);
    message.add_authority(empty_record(name, RecordType::TXT, DNSClass::ANY));
    for record in observed.rrset.iter().filter(|record| is_foreign_value(&txt_value(record))) {
        message.add_authority(Record::from_rdata(name.clone(), ttl, record.data.clone()));
    }
    message
}

/// Builds an update that needs the same permissions as a real one, but changes nothing. It deletes
/// one record of each type, with data that no zone has. So it neither raises the zone's serial nor
/// conflicts with the holder's update.
pub(crate) fn build_test_update(names: &ValidatedNames) -> Message {
    let mut message = empty_update(&names.zone);
    for (name, data) in [
        (&names.fence_record_name, short_txt_data("permission test".to_owned())),
        (&names.service_name, RData::A(A(Ipv4Addr::BROADCAST))),
        // The prefix 100::/64 only discards packets (RFC 6666).
        (&names.service_name, RData::AAAA(AAAA::new(0x100, 0, 0, 0, 0, 0, 0, 0x53))),
    ] {
        let mut record = Record::from_rdata(name.clone(), 0, data);
        record.dns_class = DNSClass::NONE;
        message.add_authority(record);
    }
    message
}

/// Returns the one record that a message from `build_update_template` still lacks.
pub(crate) fn fence_txt_record(names: &ValidatedNames, ttl: u32, fence: &FenceRecord) -> Record {
    Record::from_rdata(names.fence_record_name.clone(), ttl, short_txt_data(fence.to_string()))
}

/// `text` must have at most 255 octets. A fence record does, because `SiteName` limits its length.
fn short_txt_data(text: String) -> RData {
    RData::TXT(TXT::try_from(text).expect("the text fits into one character-string"))
}

/// Returns a record without data, which stands for a whole RRset in RFC 2136. Class `NONE` in a
/// prerequisite requires the set to be absent, and class `ANY` in an update deletes it.
fn empty_record(name: &Name, record_type: RecordType, class: DNSClass) -> Record {
    let mut record = Record::update0(name.clone(), 0, record_type);
    record.dns_class = class;
    record
}
