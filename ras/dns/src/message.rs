//! The messages of a fenced update, and the meaning of the answers.

use std::net::IpAddr;

use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, TXT};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use tokio::time::Instant;

use crate::error::DnsError;
use crate::fence::FenceRecord;
use crate::settings::{Names, Settings};
use crate::transport::{Failed, Stream};

/// The fence as found: its exact data (for the prerequisite) and its meaning.
#[derive(Debug, Clone)]
pub(crate) struct FoundFence {
    pub(crate) set: Record,
    pub(crate) record: FenceRecord,
}

/// One question over the connection.
pub(crate) async fn ask(
    stream: &mut Stream,
    name: &Name,
    kind: RecordType,
    until: Instant,
) -> Result<Message, Failed> {
    let mut request = Message::query();
    request.add_query(Query::query(name.clone(), kind));
    match stream.exchange(request, until).await {
        // An unsigned refusal has no data that could be forged.
        Err(Failed::Answer(DnsError::Refused { code, .. })) => {
            Ok(Message::error_msg(0, OpCode::Query, code))
        }
        other => other,
    }
}

/// Reads the fence record from an authoritative server. A cache may say "absent" for too long.
pub(crate) async fn read_fence(
    stream: &mut Stream,
    names: &Names,
    until: Instant,
) -> Result<Option<FoundFence>, Failed> {
    let server = stream.server();
    let answer = ask(stream, &names.fence, RecordType::TXT, until).await?;
    let refused = match answer.response_code {
        ResponseCode::NoError | ResponseCode::NXDomain if answer.authoritative => None,
        ResponseCode::NoError | ResponseCode::NXDomain => Some(DnsError::BadAnswer {
            server,
            why: format!("not from an authority of {}: a resolver?", names.zone),
        }),
        code @ (ResponseCode::Refused | ResponseCode::NotAuth) => {
            Some(DnsError::ZoneMissing { server, zone: names.zone.to_string(), code })
        }
        code => Some(DnsError::Refused { server, code }),
    };
    match refused {
        Some(error) => Err(Failed::Answer(error)),
        None => fence_in(&names.fence, &answer.answers).map_err(Failed::Answer),
    }
}

/// The fence among the records of an answer.
pub(crate) fn fence_in(name: &Name, answer: &[Record]) -> Result<Option<FoundFence>, DnsError> {
    let ours = |record: &&Record| record.name == *name && record.record_type() == RecordType::TXT;
    let mut records = answer.iter().filter(ours);
    let Some(first) = records.next() else { return Ok(None) };
    let unreadable = |why: String| DnsError::FenceUnreadable { name: name.to_string(), why };
    if records.next().is_some() {
        return Err(unreadable("more than one record".into()));
    }
    let RData::TXT(txt) = &first.data else { return Err(unreadable("empty".into())) };
    let [text] = &*txt.txt_data else { return Err(unreadable("several strings".into())) };
    let text = std::str::from_utf8(text).map_err(|_| unreadable("not text".into()))?;
    let record = text.parse().map_err(|why| unreadable(format!("{why}: {text:?}")))?;
    Ok(Some(FoundFence { set: first.clone(), record }))
}

/// An update of the zone without content.
pub(crate) fn update_of(zone: &Name) -> Message {
    let mut message = Message::new(Message::query().id, MessageType::Query, OpCode::Update);
    message.add_query(Query::query(zone.clone(), RecordType::SOA));
    message
}

/// RFC 2136 section 2.4: a set is exactly this, or does not exist.
pub(crate) fn require(message: &mut Message, name: &Name, kind: RecordType, set: &[Record]) {
    if set.is_empty() {
        message.add_answer(bare(name, kind, DNSClass::NONE));
    }
    for record in set {
        message.add_answer(Record::from_rdata(name.clone(), 0, record.data.clone()));
    }
}

/// The update without the new fence record: the prerequisite and the new addresses.
pub(crate) fn without_fence(
    settings: &Settings,
    names: &Names,
    found: Option<&FoundFence>,
) -> Message {
    let mut message = update_of(&names.zone);
    let set = found.map_or(&[][..], |found| std::slice::from_ref(&found.set));
    require(&mut message, &names.fence, RecordType::TXT, set);
    // Section 2.5.2, delete an RRset; section 2.5.1, add to an RRset.
    message.add_authority(bare(&names.fence, RecordType::TXT, DNSClass::ANY));
    message.add_authority(bare(&names.name, RecordType::A, DNSClass::ANY));
    message.add_authority(bare(&names.name, RecordType::AAAA, DNSClass::ANY));
    for addr in &settings.addrs {
        let data = match addr {
            IpAddr::V4(v4) => RData::A(A(*v4)),
            IpAddr::V6(v6) => RData::AAAA(AAAA(*v6)),
        };
        message.add_authority(Record::from_rdata(names.name.clone(), settings.ttl, data));
    }
    message
}

/// The new fence, which completes the message.
pub(crate) fn fence_set(names: &Names, ttl: u32, fence: &FenceRecord) -> Record {
    let text = RData::TXT(TXT::new(vec![fence.to_string()]));
    Record::from_rdata(names.fence.clone(), ttl, text)
}

/// A record without data, as RFC 2136 uses it for "this set" in prerequisites and deletions.
pub(crate) fn bare(name: &Name, kind: RecordType, class: DNSClass) -> Record {
    let mut record = Record::update0(name.clone(), 0, kind);
    record.dns_class = class;
    record
}
