//! Builds the RFC 2136 messages of a fenced update, and parses the fence record from responses.

use std::net::IpAddr;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::FenceRecord;
use crate::settings::{Settings, ValidatedNames};
use crate::transport::{DnsConnection, ExchangeError};

/// Keeps the raw record, because the update's prerequisite must repeat it exactly.
#[derive(Debug, Clone)]
pub(crate) struct ObservedFence {
    pub(crate) raw: Record,
    pub(crate) parsed: FenceRecord,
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

/// Requires an authoritative response, because a resolver's cache may report the fence record as
/// absent after it has been written.
pub(crate) async fn read_fence(
    stream: &mut DnsConnection,
    names: &ValidatedNames,
    deadline: Instant,
) -> Result<Option<ObservedFence>, ExchangeError> {
    let server = stream.server_addr();
    let response = send_query(stream, &names.fence_record_name, RecordType::TXT, deadline).await?;
    let refused = match response.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain if response.authoritative => None,
        ResponseCode::NoError | ResponseCode::NXDomain => Some(DnsError::InvalidResponse {
            server,
            reason: format!("not authoritative for {}: is it a resolver?", names.zone),
        }),
        code @ (ResponseCode::Refused | ResponseCode::NotAuth) => {
            Some(DnsError::ZoneMissing { server, zone: names.zone.to_string(), code })
        }
        code => Some(DnsError::Refused { server, code }),
    };
    match refused {
        Some(error) => Err(ExchangeError::Failed(error)),
        None => extract_fence(&names.fence_record_name, &response.answers)
            .map_err(ExchangeError::Failed),
    }
}

/// Returns `None` if `name` has no TXT record. Fails if it has several, or one that is not a valid
/// fence record.
pub(crate) fn extract_fence(
    name: &Name,
    answers: &[Record],
) -> Result<Option<ObservedFence>, DnsError> {
    let is_fence =
        |record: &&Record| record.name == *name && record.record_type() == RecordType::TXT;
    let mut records = answers.iter().filter(is_fence);
    let Some(first) = records.next() else { return Ok(None) };
    let unreadable = |reason: String| DnsError::FenceUnreadable { name: name.to_string(), reason };
    if records.next().is_some() {
        return Err(unreadable("more than one record".into()));
    }
    let RData::TXT(txt) = &first.data else { return Err(unreadable("empty".into())) };
    let [text] = &*txt.txt_data else { return Err(unreadable("several strings".into())) };
    let text = std::str::from_utf8(text).map_err(|_| unreadable("not text".into()))?;
    let record = text.parse().map_err(|reason| unreadable(format!("{reason}: {text:?}")))?;
    Ok(Some(ObservedFence { raw: first.clone(), parsed: record }))
}

pub(crate) fn empty_update(zone: &Name) -> Message {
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

/// Builds the whole update message except for the new fence record, so that it can be prepared
/// before the term is known.
pub(crate) fn build_update_template(
    settings: &Settings,
    names: &ValidatedNames,
    observed: Option<&ObservedFence>,
) -> Message {
    let mut message = empty_update(&names.zone);
    let rrset = observed.map_or(&[][..], |observed| std::slice::from_ref(&observed.raw));
    add_prerequisite(&mut message, &names.fence_record_name, RecordType::TXT, rrset);
    // Delete the three old RRsets (RFC 2136 section 2.5.2), then add the new addresses (section
    // 2.5.1).
    message.add_authority(empty_record(&names.fence_record_name, RecordType::TXT, DNSClass::ANY));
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

/// Returns the one record that a message from `build_update_template` still lacks.
pub(crate) fn fence_txt_record(names: &ValidatedNames, ttl: u32, fence: &FenceRecord) -> Record {
    let text = RData::TXT(TXT::new(vec![fence.to_string()]));
    Record::from_rdata(names.fence_record_name.clone(), ttl, text)
}

/// Returns a record without data, which stands for a whole RRset in RFC 2136. Class `NONE` in a
/// prerequisite requires the set to be absent, and class `ANY` in an update deletes it.
pub(crate) fn empty_record(name: &Name, record_type: RecordType, class: DNSClass) -> Record {
    let mut record = Record::update0(name.clone(), 0, record_type);
    record.dns_class = class;
    record
}
