//! One query to one name server, as a client of the service would send it.
//!
//! Probes decide whether a drill passes, so the answer must really come from that server:
//! - The socket is connected, so the kernel drops packets from other senders.
//! - The id is random.
//! - The name has random letter case, and must come back unchanged (draft-vixie-dnsext-dns0x20).
//! - The answer must repeat the question.
//!
//! Answers that do not match are skipped, up to a limit.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use tokio::net::UdpSocket;
use tokio::time::{Instant, timeout_at};

use crate::error::DnsError;
use crate::limits::{MAX_MISMATCHED_RESPONSES, MAX_UDP_RESPONSE_BYTES, UDP_BUFFER_BYTES};
use crate::pool::TrafficClass;
use crate::transport::{DnsConnection, ExchangeError};

/// A response that has passed the anti-spoofing checks.
#[derive(Debug, Clone)]
pub struct QueryResponse {
    /// The response code; [`ResponseCode::NXDomain`] is an answer, not an error.
    pub code: ResponseCode,
    /// The AA bit of the header.
    pub authoritative: bool,
    /// Records of the answer section.
    pub records: Vec<Record>,
    pub authorities: Vec<Record>,
    /// Set if the UDP response was truncated and the query was repeated over TCP.
    pub over_tcp: bool,
    pub elapsed: Duration,
}

impl QueryResponse {
    /// Returns the A and AAAA data in the server's order.
    pub fn addresses(&self) -> Vec<IpAddr> {
        extract_addresses(&self.records).collect()
    }

    /// The character-strings of each record are concatenated.
    pub fn txt_values(&self) -> Vec<String> {
        let text = |record: &Record| match &record.data {
            RData::TXT(txt) => Some(String::from_utf8_lossy(&txt.txt_data.concat()).into_owned()),
            _ => None,
        };
        self.records.iter().filter_map(text).collect()
    }
}

pub(crate) fn extract_addresses(records: &[Record]) -> impl Iterator<Item = IpAddr> {
    records.iter().filter_map(|record| match &record.data {
        RData::A(a) => Some(IpAddr::V4(a.0)),
        RData::AAAA(aaaa) => Some(IpAddr::V6(aaaa.0)),
        _ => None,
    })
}

/// Sends one non-recursive query over UDP, and falls back to TCP if the response is truncated.
///
/// # Errors
///
/// Fails if the server is unreachable or sends no matching response before `deadline`.
pub async fn query(
    server: SocketAddr,
    name: &Name,
    record_type: RecordType,
    deadline: Instant,
) -> Result<QueryResponse, DnsError> {
    query_with_tcp_fallback(server, name, record_type, false, deadline).await
}

/// Like `query`, but sets the "recursion desired" (RD) bit, as the client of a resolver does.
///
/// # Errors
///
/// Fails if the server is unreachable or sends no matching response before `deadline`.
pub async fn query_recursive(
    server: SocketAddr,
    name: &Name,
    record_type: RecordType,
    deadline: Instant,
) -> Result<QueryResponse, DnsError> {
    query_with_tcp_fallback(server, name, record_type, true, deadline).await
}

async fn query_with_tcp_fallback(
    server: SocketAddr,
    name: &Name,
    record_type: RecordType,
    recursive: bool,
    deadline: Instant,
) -> Result<QueryResponse, DnsError> {
    let started = Instant::now();
    let mut query_name = name.clone();
    query_name.set_fqdn(true);
    query_name.randomize_label_case();
    let mut request = Message::query();
    request.metadata.recursion_desired = recursive;
    request.add_query(Query::query(query_name, record_type));
    let mut edns = Edns::new();
    edns.set_max_payload(MAX_UDP_RESPONSE_BYTES);
    request.set_edns(edns);

    let mut response = exchange_udp(server, &request, deadline).await?;
    let over_tcp = response.truncation;
    if over_tcp {
        response = exchange_tcp(server, &request, deadline).await?;
    }
    Ok(QueryResponse {
        code: response.response_code,
        authoritative: response.authoritative,
        records: response.answers,
        authorities: response.authorities,
        over_tcp,
        elapsed: started.elapsed(),
    })
}

async fn exchange_udp(
    server: SocketAddr,
    request: &Message,
    deadline: Instant,
) -> Result<Message, DnsError> {
    let unreachable = |error: std::io::Error| DnsError::Unreachable {
        server: server.into(),
        reason: error.to_string(),
    };
    let bind_ip: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((bind_ip, 0)).await.map_err(unreachable)?;
    socket.connect(server).await.map_err(unreachable)?;
    let bytes = request.to_vec().map_err(|error| DnsError::InvalidInput {
        reason: format!("the query cannot be encoded ({error})"),
    })?;
    socket.send(&bytes).await.map_err(unreachable)?;
    let mut buffer = vec![0; UDP_BUFFER_BYTES];
    for _ in 0..MAX_MISMATCHED_RESPONSES {
        let received = timeout_at(deadline, socket.recv(&mut buffer))
            .await
            .map_err(|_| DnsError::NoResponse { server: server.into() })?
            .map_err(unreachable)?;
        if let Ok(response) = Message::from_vec(&buffer[..received])
            && is_response_to(&response, request)
        {
            return Ok(response);
        }
    }
    Err(DnsError::InvalidResponse {
        server,
        reason: "a flood of answers to other questions".into(),
    })
}

async fn exchange_tcp(
    server: SocketAddr,
    request: &Message,
    deadline: Instant,
) -> Result<Message, DnsError> {
    let unknown_zone = Name::root();
    let mut stream =
        DnsConnection::connect(server, None, TrafficClass::Check, unknown_zone, deadline).await?;
    let response = match stream.exchange(request.clone(), deadline).await {
        Ok(mut response) => {
            // The connection has checked the id, but may have used another one.
            response.metadata.id = request.id;
            response
        }
        Err(ExchangeError::ResponseLost) => {
            return Err(DnsError::NoResponse { server: server.into() });
        }
        Err(ExchangeError::Failed(error)) => return Err(error),
    };
    if is_response_to(&response, request) {
        Ok(response)
    } else {
        Err(DnsError::InvalidResponse { server, reason: "an answer to another question".into() })
    }
}

fn is_response_to(response: &Message, request: &Message) -> bool {
    let same_question = match (response.queries.as_slice(), request.queries.as_slice()) {
        ([received], [sent]) => {
            received.name().eq_case(sent.name())
                && received.query_type() == sent.query_type()
                && received.query_class() == sent.query_class()
        }
        _ => false,
    };
    same_question
        && response.id == request.id
        && response.op_code == request.op_code
        && response.message_type == MessageType::Response
}
