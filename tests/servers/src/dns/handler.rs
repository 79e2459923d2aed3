//! Request handling of the embedded name server, without I/O.
//!
//! A response depends only on the request's bytes, the given time and the zone, so tests can try
//! millions of hostile packets without a socket. Each request locks the zone at most once. An
//! update holds the lock from checking its prerequisites until its last change.

use std::sync::{Mutex, PoisonError};

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::rdata::tsig::TsigError;
use hickory_proto::rr::{DNSClass, Record, RecordType, TSigResponseContext};
use tierce_dns::limits::{MAX_MESSAGE_BYTES, MAX_UDP_RESPONSE_BYTES};
use tierce_dns::{TsigKey, canonical_name};

use super::zone::{LookupResult, Zone};

/// The limit for queries without EDNS (RFC 1035 section 4.2.1).
const MAX_PLAIN_UDP_BYTES: u16 = 512;

/// Determines the maximum size of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// Oversized responses are truncated and get the TC flag.
    Udp,
    /// Allows responses of up to 65,535 octets.
    Tcp,
}

/// How a request was handled. The server has one counter for each variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// Includes refused queries.
    Query,
    Updated,
    UpdateRefused,
    /// Also covers unsupported and badly signed requests.
    Malformed,
    /// Gets no response, because the packet is shorter than a header or is itself a response.
    Dropped,
}

#[derive(Debug)]
pub struct RequestHandler {
    zone: Mutex<Zone>,
    tsig_key: Option<TsigKey>,
}

struct UnsignedResponse {
    message: Message,
    outcome: RequestOutcome,
    signer: Option<TSigResponseContext>,
}

impl RequestHandler {
    /// A server for one zone. With a key, updates must be signed with it.
    pub fn new(zone: Zone, key: Option<TsigKey>) -> Self {
        Self { zone: Mutex::new(zone), tsig_key: key }
    }

    /// Runs `f` on the zone under its lock.
    pub fn with_zone<T>(&self, f: impl FnOnce(&mut Zone) -> T) -> T {
        // A poisoned lock is still usable. An update completes all its checks before it changes a
        // record, so a panic in a check leaves the zone consistent.
        f(&mut self.zone.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// `unix_secs` is the wall-clock time for checking TSIG signatures.
    pub fn respond(
        &self,
        request: &[u8],
        transport: Transport,
        unix_secs: u64,
    ) -> (RequestOutcome, Option<Vec<u8>>) {
        let Some(header) = request.get(..12) else { return (RequestOutcome::Dropped, None) };
        if header[2] & 0x80 != 0 {
            return (RequestOutcome::Dropped, None); // Replying to a response could start a loop.
        }
        let id = u16::from_be_bytes([header[0], header[1]]);
        let opcode = OpCode::from_u8((header[2] >> 3) & 0x0f);
        let Ok(message) = Message::from_vec(request) else {
            let error = Message::error_msg(id, opcode, ResponseCode::FormErr);
            return (RequestOutcome::Malformed, error.to_vec().ok());
        };
        let mut reply = self.build_response(request, &message, unix_secs);
        let limit = match transport {
            Transport::Tcp => MAX_MESSAGE_BYTES,
            Transport::Udp => {
                usize::from(message.edns.as_ref().map_or(MAX_PLAIN_UDP_BYTES, |edns| {
                    edns.max_payload().clamp(MAX_PLAIN_UDP_BYTES, MAX_UDP_RESPONSE_BYTES)
                }))
            }
        };
        let outcome = reply.outcome;
        let mut bytes = reply.message.to_vec().ok();
        if bytes.as_ref().is_none_or(|bytes| bytes.len() > limit) {
            reply.message = reply.message.truncate();
            bytes = reply.message.to_vec().ok();
        }
        if let (Some(signer), Some(unsigned)) = (reply.signer, &bytes) {
            bytes = signer.sign(unsigned).ok().and_then(|signature| {
                reply.message.set_signature(signature);
                reply.message.to_vec().ok()
            });
        }
        (outcome, bytes)
    }

    fn build_response(&self, bytes: &[u8], request: &Message, unix_secs: u64) -> UnsignedResponse {
        let mut message = Message::response(request.id, request.op_code);
        message.metadata.recursion_desired = request.recursion_desired;
        message.add_queries(request.queries.iter().cloned());
        if let Some(edns) = &request.edns {
            let mut response_edns = Edns::new();
            response_edns.set_max_payload(MAX_UDP_RESPONSE_BYTES);
            message.set_edns(response_edns);
            if edns.version() > 0 {
                message.metadata.response_code = ResponseCode::BADVERS;
                return UnsignedResponse {
                    message,
                    outcome: RequestOutcome::Malformed,
                    signer: None,
                };
            }
        }
        let (signed, signer) = match self.verify_tsig(bytes, request, unix_secs) {
            Ok(Some(signer)) => (true, Some(signer)),
            Ok(None) => (false, None),
            Err(signer) => {
                message.metadata.response_code = ResponseCode::NotAuth;
                return UnsignedResponse { message, outcome: RequestOutcome::Malformed, signer };
            }
        };
        let outcome = match request.op_code {
            OpCode::Query => self.handle_query(request, &mut message),
            OpCode::Update => {
                let code = self.handle_update(request, signed).err();
                message.metadata.response_code = code.unwrap_or(ResponseCode::NoError);
                if code.is_none() { RequestOutcome::Updated } else { RequestOutcome::UpdateRefused }
            }
            _ => {
                message.metadata.response_code = ResponseCode::NotImp;
                RequestOutcome::Malformed
            }
        };
        debug_assert_eq!(message.message_type, MessageType::Response);
        UnsignedResponse { message, outcome, signer }
    }

    fn handle_query(&self, request: &Message, message: &mut Message) -> RequestOutcome {
        let [question] = request.queries.as_slice() else {
            message.metadata.response_code = ResponseCode::FormErr;
            return RequestOutcome::Malformed;
        };
        let (class, record_type) = (question.query_class(), question.query_type());
        let found = self.with_zone(|zone| zone.lookup(question.name(), class, record_type));
        message.metadata.authoritative = !matches!(found, LookupResult::Rejected(_));
        match found {
            LookupResult::Records(records) => {
                // Echo the query name with its case, as resolvers that use 0x20 randomization
                // expect.
                let echo = |mut record: Record| {
                    record.name = question.name().clone();
                    record
                };
                message.add_answers(records.into_iter().map(echo));
            }
            LookupResult::NoData(soa) => {
                message.add_authority(*soa);
            }
            LookupResult::NxDomain(soa) => {
                message.metadata.response_code = ResponseCode::NXDomain;
                message.add_authority(*soa);
            }
            LookupResult::Rejected(code) => message.metadata.response_code = code,
        }
        RequestOutcome::Query
    }

    /// Checks the zone section and the permission (RFC 2136 sections 3.1 and 3.3), then updates the
    /// zone atomically.
    fn handle_update(&self, request: &Message, signed: bool) -> Result<(), ResponseCode> {
        let [zone_section] = request.queries.as_slice() else { return Err(ResponseCode::FormErr) };
        if zone_section.query_type() != RecordType::SOA {
            return Err(ResponseCode::FormErr);
        }
        let zone_name = canonical_name(zone_section.name());
        self.with_zone(|zone| {
            if zone_section.query_class() != DNSClass::IN || zone_name != *zone.origin() {
                return Err(ResponseCode::NotAuth);
            }
            if self.tsig_key.is_some() && !signed {
                return Err(ResponseCode::Refused);
            }
            zone.update(&request.answers, &request.authorities)
        })
    }

    /// Checks key, MAC and time in that order (RFC 8945 section 5.2). Returns `Ok(None)` for an
    /// unsigned request. The error carries the TSIG context for the refusal.
    fn verify_tsig(
        &self,
        bytes: &[u8],
        request: &Message,
        now: u64,
    ) -> Result<Option<TSigResponseContext>, Option<TSigResponseContext>> {
        let Some(record) = request.signature() else { return Ok(None) };
        let tsig = &record.data;
        let id = request.id;
        let known = self.tsig_key.as_ref().map(TsigKey::signer).filter(|signer| {
            canonical_name(&record.name) == *signer.signer_name()
                && tsig.algorithm == *signer.algorithm()
        });
        let Some(signer) = known.cloned() else {
            return Err(Some(TSigResponseContext::unknown_key(id, now, record.name.clone())));
        };
        // Reject a signing time that is smaller than the fudge (the allowed clock skew). hickory
        // subtracts the fudge from the time, which would underflow.
        if tsig.time < u64::from(tsig.fudge) {
            return Err(Some(TSigResponseContext::bad_signature(id, now, signer)));
        }
        let Ok((mac, _, window)) = signer.verify_message_byte(bytes, None, true) else {
            return Err(Some(TSigResponseContext::bad_signature(id, now, signer)));
        };
        if !window.contains(&now) && window.end != now {
            let error = Some(TsigError::BadTime);
            return Err(Some(TSigResponseContext::new(id, now, signer, mac, error)));
        }
        Ok(Some(TSigResponseContext::new(id, now, signer, mac, None)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::Query;
    use hickory_proto::rr::Name;

    const NOW_UNIX_SECS: u64 = 1_800_000_000;

    fn test_handler(key: Option<TsigKey>) -> RequestHandler {
        RequestHandler::new(Zone::new(&Name::from_ascii("demo.test.").unwrap(), &[]).unwrap(), key)
    }

    fn tsig_key(secret: u8) -> TsigKey {
        TsigKey::new("site-a.", &[secret; 32]).unwrap()
    }

    fn build_request(opcode: OpCode, owner: &str, record_type: RecordType) -> Message {
        let mut message = Message::new(77, MessageType::Query, opcode);
        message.add_query(Query::query(Name::from_ascii(owner).unwrap(), record_type));
        message
    }

    fn response_code_for(handler: &RequestHandler, message: &Message) -> ResponseCode {
        let (_, response) =
            handler.respond(&message.to_vec().unwrap(), Transport::Udp, NOW_UNIX_SECS);
        Message::from_vec(&response.unwrap()).unwrap().response_code
    }

    #[test]
    fn unsupported_requests_get_matching_response_codes() {
        let handler = test_handler(None);
        let code_for = |opcode, owner, record_type| {
            response_code_for(&handler, &build_request(opcode, owner, record_type))
        };
        assert_eq!(code_for(OpCode::Notify, "demo.test.", RecordType::SOA), ResponseCode::NotImp);
        assert_eq!(code_for(OpCode::Update, "demo.test.", RecordType::A), ResponseCode::FormErr);
        assert_eq!(
            code_for(OpCode::Update, "example.org.", RecordType::SOA),
            ResponseCode::NotAuth
        );
        assert_eq!(code_for(OpCode::Update, "demo.test.", RecordType::SOA), ResponseCode::NoError);
        assert_eq!(code_for(OpCode::Query, "example.org.", RecordType::A), ResponseCode::Refused);
    }

    #[test]
    fn update_requires_valid_and_timely_tsig_signature() {
        let handler = test_handler(Some(tsig_key(1)));
        let signed = |signing_key: &TsigKey, at: u64| {
            let mut message = build_request(OpCode::Update, "demo.test.", RecordType::SOA);
            message.finalize(signing_key.signer(), at).unwrap();
            let (_, response) =
                handler.respond(&message.to_vec().unwrap(), Transport::Tcp, NOW_UNIX_SECS);
            let response = Message::from_vec(&response.unwrap()).unwrap();
            (response.response_code, response.signature().and_then(|record| record.data.error))
        };
        let unsigned = build_request(OpCode::Update, "demo.test.", RecordType::SOA);
        assert_eq!(response_code_for(&handler, &unsigned), ResponseCode::Refused);
        assert_eq!(signed(&tsig_key(1), NOW_UNIX_SECS), (ResponseCode::NoError, None));
        let not_auth = |error| (ResponseCode::NotAuth, Some(error));
        assert_eq!(signed(&tsig_key(2), NOW_UNIX_SECS), not_auth(TsigError::BadSig));
        assert_eq!(signed(&tsig_key(1), NOW_UNIX_SECS - 301), not_auth(TsigError::BadTime));
        assert_eq!(signed(&tsig_key(1), 3), not_auth(TsigError::BadSig));
        let unknown_key = TsigKey::new("site-x.", &[1; 32]).unwrap();
        assert_eq!(signed(&unknown_key, NOW_UNIX_SECS), not_auth(TsigError::BadKey));
    }
}
