//! One user's share of a TCP connection to a name server. Each exchange has a deadline, and is
//! signed if there is a key.
//!
//! Errors distinguish *not sent* from *sent, but the response was lost*. Only in the first case can
//! a caller be sure that nothing was written.

use std::net::SocketAddr;
use std::sync::Arc;

use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::Name;
use hickory_proto::rr::rdata::TSIG;
use hickory_proto::rr::rdata::tsig::TsigError;
use tierce_sys::clock::unix_time;
use tokio::time::Instant;

use crate::error::{DnsEndpoint, DnsError, TsigFault};
use crate::key::TsigKey;
use crate::pool::{Pipeline, TrafficClass};

/// Returns the wall-clock time that TSIG signatures need. It can jump, so it must not be used for
/// deadlines.
pub(crate) fn unix_now_secs() -> u64 {
    unix_time().as_secs()
}

#[derive(Debug)]
pub(crate) enum ExchangeError {
    /// The connection broke or the time ran out after sending began.
    ResponseLost,
    /// The request could not be sent or was refused, or the response was unusable.
    Failed(DnsError),
}

#[derive(Debug)]
pub(crate) struct DnsConnection {
    server: SocketAddr,
    class: TrafficClass,
    zone: Name,
    pipeline: Arc<Pipeline>,
    tsig_key: Option<TsigKey>,
    /// Positive if the server's clock is ahead of ours. Taken from its last TSIG record.
    clock_skew_secs: Option<i64>,
}

impl ExchangeError {
    /// Maps a lost response to `NoResponse`. Use this only for requests that change nothing,
    /// because the outcome of a real update would be unknown.
    pub(crate) fn into_query_error(self, server: DnsEndpoint) -> DnsError {
        match self {
            Self::ResponseLost => DnsError::NoResponse { server },
            Self::Failed(error) => error,
        }
    }
}

impl DnsConnection {
    pub(crate) async fn connect(
        server: SocketAddr,
        key: Option<TsigKey>,
        class: TrafficClass,
        zone: Name,
        deadline: Instant,
    ) -> Result<Self, DnsError> {
        let unreachable = |reason: String| DnsError::Unreachable { server: server.into(), reason };
        let pipeline =
            Pipeline::acquire(server, class, &zone, deadline).await.map_err(unreachable)?;
        Ok(Self { server, class, zone, pipeline, tsig_key: key, clock_skew_secs: None })
    }

    pub(crate) fn server_addr(&self) -> SocketAddr {
        self.server
    }

    pub(crate) fn clock_skew_secs(&self) -> Option<i64> {
        self.clock_skew_secs
    }

    pub(crate) fn is_reusable_for(&self, class: TrafficClass) -> bool {
        self.class == class && self.pipeline.is_reusable()
    }

    pub(crate) fn is_for_retries(&self) -> bool {
        self.pipeline.is_for_retries()
    }

    /// Signs and sends `request`, then reads and authenticates the response. If a shared
    /// connection loses a request that changes nothing, repeats it over the zone's own.
    pub(crate) async fn exchange(
        &mut self,
        request: Message,
        deadline: Instant,
    ) -> Result<Message, ExchangeError> {
        let is_repeatable = self.class == TrafficClass::Check || request.op_code == OpCode::Query;
        loop {
            match self.exchange_once(request.clone(), deadline).await {
                Err(ExchangeError::ResponseLost)
                    if is_repeatable
                        && self.pipeline.may_have_failed_from_sharing()
                        && Instant::now() < deadline => {}
                result => return result,
            }
            let retry = Pipeline::acquire(self.server, TrafficClass::Retry, &self.zone, deadline);
            self.pipeline = retry.await.map_err(|_| ExchangeError::ResponseLost)?;
        }
    }

    async fn exchange_once(
        &mut self,
        mut request: Message,
        deadline: Instant,
    ) -> Result<Message, ExchangeError> {
        let invalid = |reason: String| ExchangeError::Failed(DnsError::InvalidInput { reason });
        let (id, receiver) =
            self.pipeline.reserve_id(request.id).ok_or(ExchangeError::ResponseLost)?;
        request.metadata.id = id;
        if let Some(key) = &self.tsig_key {
            request
                .finalize(key.signer(), unix_now_secs())
                .map_err(|error| invalid(format!("the request cannot be signed ({error})")))?;
        }
        let bytes = request
            .to_vec()
            .map_err(|error| invalid(format!("the request cannot be encoded ({error})")))?;
        let length = u16::try_from(bytes.len())
            .map_err(|_| invalid("the request exceeds the maximum DNS message size".into()))?;
        let mut framed = length.to_be_bytes().to_vec();
        framed.extend_from_slice(&bytes);

        let response = self.pipeline.exchange(&framed, receiver, deadline).await;
        let response = response.ok_or(ExchangeError::ResponseLost)?;
        let (response, skew_secs) =
            parse_response(self.server, self.tsig_key.as_ref(), &request, &response);
        self.clock_skew_secs = skew_secs.or(self.clock_skew_secs);
        response.map_err(ExchangeError::Failed)
    }
}

/// Decodes `bytes` and checks that they are the authentic response to `request`.
///
/// Also returns the server's clock skew in seconds, even if the skew has caused a refusal.
fn parse_response(
    server: SocketAddr,
    key: Option<&TsigKey>,
    request: &Message,
    bytes: &[u8],
) -> (Result<Message, DnsError>, Option<i64>) {
    let bad_response =
        |reason: &str| (Err(DnsError::InvalidResponse { server, reason: reason.into() }), None);
    let Ok(response) = Message::from_vec(bytes) else { return bad_response("not a DNS message") };
    if response.id != request.id
        || response.message_type != MessageType::Response
        || response.op_code != request.op_code
    {
        return bad_response("the response does not match the request");
    }
    if response.truncation {
        return (Err(DnsError::Truncated { server }), None);
    }
    let skew_secs = response.signature().and_then(|tsig| clock_skew_from_tsig(&tsig.data));
    if let (Some(key), Some(request_tsig)) = (key, request.signature())
        && let Err(error) = verify_signature(server, key, &request_tsig.data.mac, &response, bytes)
    {
        return (Err(error), skew_secs);
    }
    (Ok(response), skew_secs)
}

/// Returns the server's time minus ours, in seconds. A BADTIME response echoes our time, and has
/// the server's in the six octets of Other Data (RFC 8945 section 5.2.3).
fn clock_skew_from_tsig(tsig: &TSIG) -> Option<i64> {
    let server_time = match &tsig.error {
        None => tsig.time,
        Some(TsigError::BadTime) if tsig.other.len() == 6 => {
            tsig.other.iter().fold(0, |time, octet| time << 8 | u64::from(*octet))
        }
        Some(_) => return None,
    };
    i64::try_from(server_time).ok()?.checked_sub_unsigned(unix_now_secs())
}

/// RFC 8945 section 5.3: the request's MAC binds the response to the request.
fn verify_signature(
    server: SocketAddr,
    key: &TsigKey,
    request_mac: &[u8],
    response: &Message,
    bytes: &[u8],
) -> Result<(), DnsError> {
    let unsigned =
        |reason: &str| DnsError::UnauthenticatedResponse { server, reason: reason.into() };
    let Some(tsig) = response.signature() else {
        return Err(match response.response_code {
            // PowerDNS refuses a signature with a bare NOTAUTH, whatever is wrong with it.
            ResponseCode::NotAuth => {
                DnsError::SignatureRejected { server, fault: TsigFault::Unspecified }
            }
            // An unsigned REFUSED indicates a problem with the zone, not with the key.
            code @ ResponseCode::Refused => DnsError::Refused { server, code },
            _ => unsigned("no signature"),
        });
    };
    let tsig = &tsig.data;
    // TSIG errors are handled before the MAC is verified, because BADKEY and BADSIG responses have
    // no MAC. An attacker gains nothing by forging such a response, because any other forgery also
    // makes the exchange fail.
    let fault = match tsig.error {
        None => None,
        Some(TsigError::BadKey) => Some(TsigFault::UnknownKey),
        Some(TsigError::BadSig) => Some(TsigFault::WrongSecret),
        Some(TsigError::BadTime) => Some(TsigFault::ClockSkew),
        Some(_) => Some(TsigFault::Other),
    };
    if let Some(fault) = fault {
        return Err(DnsError::SignatureRejected { server, fault });
    }
    // hickory subtracts the allowed clock difference (`fudge`) from `time`. Reject values for which
    // that would underflow.
    if tsig.time < u64::from(tsig.fudge) {
        return Err(unsigned("invalid signature time"));
    }
    let (_, _, window) = key
        .signer()
        .verify_message_byte(bytes, Some(request_mac), true)
        .map_err(|_| unsigned("wrong signature"))?;
    let now = unix_now_secs();
    if window.contains(&now) || window.end == now {
        Ok(())
    } else {
        Err(unsigned("signature time outside the allowed window"))
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::SOA;
    use hickory_proto::rr::{Name, RData, Record, RecordType, TSigResponseContext};
    use tierce_tests::fuzz;

    use super::*;

    #[test]
    fn tampered_response_fails_signature_verification() {
        let name = |text| Name::from_ascii(text).unwrap();
        let key = TsigKey::new("site.", &[7; 32]).unwrap();
        let addr = SocketAddr::from(([127, 0, 0, 1], 53));
        let mut request = Message::query();
        request.add_query(Query::query(name("ns.demo.test."), RecordType::SOA));
        request.finalize(key.signer(), unix_now_secs()).unwrap();
        let mut response = Message::response(request.id, request.op_code);
        response.add_queries(request.queries.clone());
        let soa = SOA::new(name("ns.demo.test."), name("admin.demo.test."), 1, 60, 60, 3_600, 1);
        response.add_authority(Record::from_rdata(name("demo.test."), 1, RData::SOA(soa)));
        let mac = request.signature().unwrap().data.mac.clone();
        let context =
            TSigResponseContext::new(request.id, unix_now_secs(), key.signer().clone(), mac, None);
        let signature = context.sign(&response.to_vec().unwrap()).unwrap();
        response.set_signature(signature);
        let signed_bytes = response.to_vec().unwrap();
        let (expected, skew_secs) = parse_response(addr, Some(&key), &request, &signed_bytes);
        let expected = expected.unwrap();
        assert!(skew_secs.is_some_and(|skew_secs| skew_secs.abs() < 5));
        bolero::check!().for_each(|bytes: &[u8]| {
            for input in fuzz::raw_and_mutated(std::slice::from_ref(&signed_bytes), bytes) {
                if let (Ok(parsed), _) = parse_response(addr, Some(&key), &request, &input) {
                    assert_eq!(parsed.response_code, expected.response_code);
                    assert_eq!(parsed.authorities, expected.authorities);
                }
            }
        });
    }
}
