//! The requests to the agents of one site.
//!
//! Each request has a thread, so the supervisor never waits for the network or a resolver. Requests
//! go to the agent that has answered last, and to all of them while its answer is overdue.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use tierce_api::credential::Credential;
use tierce_lending::api::{
    ApiError, BorrowerId, ErrorCode, LeaseGrant, LeaseRequest, TLS_SERVER_NAME,
};
use tierce_ticket::time::HolderTime;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};

use crate::now;
use crate::supervisor::Event;

const MAX_RESPONSE_BYTES: u64 = 4_096;
/// The agent closes a connection that has been idle for twice as long.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);
/// One for each attempt. Without a return, a planned move waits for the rest of the lease.
const RETURN_TIMEOUTS_SECS: [u64; 4] = [1, 2, 4, 8];
const RETURN_RETRY_DELAY: Duration = Duration::from_millis(200);
/// The most addresses that ureq takes for one name.
const MAX_ADDRESSES_PER_NAME: usize = 16;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Refused(ApiError),
    /// Includes an agent that does not act for its site, and a malformed answer.
    #[error("{0}")]
    NoAnswer(String),
}

pub(crate) struct Response {
    endpoint: usize,
    borrower: BorrowerId,
    is_renewal: bool,
    pub(crate) sent_at: HolderTime,
    pub(crate) result: Result<LeaseGrant, CallError>,
}

/// The times of one kind of request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// How long the agent may hold a request back.
    pub(crate) wait: Duration,
    /// An answer is overdue this long after the wait, and abandoned after three times as long.
    pub(crate) response_timeout: Duration,
    /// The least time between two requests to one address.
    pub(crate) retry: Duration,
}

/// One of the credential's addresses. It keeps the last result of a lookup, so that a dead resolver
/// ends no lease.
#[derive(Clone, Debug)]
struct CachedName {
    host_and_port: String,
    addresses: Arc<Mutex<Vec<SocketAddr>>>,
    lookup_lock: Arc<Mutex<()>>,
}

impl CachedName {
    fn addresses(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does nothing while another thread looks the name up.
    fn look_up(&self) {
        if let Ok(_lookup) = self.lookup_lock.try_lock()
            && let Ok(found) = self.host_and_port.to_socket_addrs()
        {
            *self.addresses() = found.take(MAX_ADDRESSES_PER_NAME).collect();
        }
    }
}

impl Resolver for CachedName {
    fn resolve(
        &self,
        _: &Uri,
        _: &Config,
        _: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let mut resolved = self.empty();
        self.addresses().iter().for_each(|address| resolved.push(*address));
        if resolved.is_empty() { Err(ureq::Error::HostNotFound) } else { Ok(resolved) }
    }
}

#[derive(Clone)]
struct Connector {
    name: CachedName,
    agent: ureq::Agent,
    lease_url: String,
    authorization: String,
}

impl Connector {
    fn post(&self, request: &LeaseRequest, timeout: Duration) -> Result<LeaseGrant, CallError> {
        let no_answer = |reason: &dyn std::fmt::Display| {
            CallError::NoAnswer(format!("{}: {reason}", self.name.host_and_port))
        };
        let post = self.agent.post(&self.lease_url).content_type("application/json");
        let post = post.header("Authorization", &self.authorization);
        let post = post.config().timeout_global(Some(timeout)).build();
        let body = serde_json::to_vec(request).map_err(|e| no_answer(&e))?;
        let mut response = post.send(body).map_err(|e| no_answer(&e))?;
        let body = response.body_mut().with_config().limit(MAX_RESPONSE_BYTES).read_to_vec();
        let body = body.map_err(|e| no_answer(&e))?;
        if response.status().is_success() {
            return serde_json::from_slice(&body).map_err(|e| no_answer(&e));
        }
        match serde_json::from_slice::<ApiError>(&body) {
            Ok(error) if error.code == ErrorCode::Unavailable => Err(no_answer(&error)),
            Ok(error) => Err(CallError::Refused(error)),
            Err(_) => Err(no_answer(&response.status())),
        }
    }

    fn delete(&self, borrower: &BorrowerId, timeout: Duration) -> bool {
        let delete = self.agent.delete(format!("{}?borrower={borrower}", self.lease_url));
        let delete = delete.header("Authorization", &self.authorization);
        let response = delete.config().timeout_global(Some(timeout)).build().call();
        response.is_ok_and(|response| response.status().is_success())
    }
}

struct Endpoint {
    connector: Connector,
    /// When the newest request was started, while its answer is outstanding.
    pending_since: Option<HolderTime>,
    next_request_at: HolderTime,
}

pub(crate) struct Client {
    endpoints: Vec<Endpoint>,
    events: mpsc::Sender<Event>,
    /// The current request. Answers to any other are ignored.
    borrower: BorrowerId,
    term: Option<u64>,
    preferred_endpoint: usize,
    /// From this time on, all endpoints are asked.
    overdue_at: HolderTime,
    /// True if the next renewal must not wait, because the last answer may be lost.
    needs_prompt_answer: bool,
}

impl Client {
    /// The error says what is wrong with the credential.
    pub(crate) fn new(
        credential: &Credential,
        ticket: &str,
        events: mpsc::Sender<Event>,
    ) -> Result<Self, String> {
        let certificate = Certificate::from_pem(credential.certificate.as_bytes());
        let roots = RootCerts::new_with_certs(&[certificate.map_err(|e| e.to_string())?]);
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
        let config = ureq::Agent::config_builder()
            .tls_config(tls.root_certs(roots).build())
            .user_agent("tierce-run")
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_age(MAX_IDLE_TIME)
            .input_buffer_size(8 * 1024)
            .output_buffer_size(8 * 1024)
            .proxy(None)
            .build();
        let ticket = ticket.replace('/', "%2F");
        let endpoint = |host_and_port: &String| {
            let name = CachedName {
                host_and_port: host_and_port.clone(),
                addresses: Arc::default(),
                lookup_lock: Arc::default(),
            };
            let connector = Connector {
                agent: ureq::Agent::with_parts(
                    config.clone(),
                    DefaultConnector::new(),
                    name.clone(),
                ),
                name,
                lease_url: format!("https://{TLS_SERVER_NAME}/v1/tickets/{ticket}/lease"),
                authorization: format!("Bearer {}", credential.token),
            };
            Endpoint { connector, pending_since: None, next_request_at: HolderTime::default() }
        };
        if credential.addresses.is_empty() {
            return Err("it has no address".to_owned());
        }
        Ok(Self {
            endpoints: credential.addresses.iter().map(endpoint).collect(),
            events,
            borrower: random_borrower_id(),
            term: None,
            preferred_endpoint: 0,
            overdue_at: HolderTime::default(),
            needs_prompt_answer: false,
        })
    }

    /// Renews the seat from now on. The first renewal tells the agent that the command runs.
    pub(crate) fn begin_renewals(&mut self, term: u64) {
        (self.term, self.needs_prompt_answer) = (Some(term), true);
        self.abandon_requests();
    }

    fn abandon_requests(&mut self) {
        for endpoint in &mut self.endpoints {
            (endpoint.pending_since, endpoint.next_request_at) = (None, HolderTime::default());
        }
    }

    /// Sends the requests that are due. Returns when to call again, unless a response comes first.
    pub(crate) fn poll(&mut self, pace: Pace) -> HolderTime {
        let now = now();
        let is_overdue = now >= self.overdue_at;
        let mut next_poll_at =
            if is_overdue { now + pace.response_timeout } else { self.overdue_at };
        let wait = if self.needs_prompt_answer { Duration::ZERO } else { pace.wait };
        for (index, endpoint) in self.endpoints.iter_mut().enumerate() {
            if index != self.preferred_endpoint && !is_overdue {
                continue;
            }
            // After a cut, a new connection is quicker than the retransmissions of the old one.
            let is_late = |since: HolderTime| now >= since + pace.wait + pace.response_timeout;
            let wait = match endpoint.pending_since {
                None => wait,
                Some(since) if is_late(since) => Duration::ZERO,
                Some(since) => {
                    next_poll_at = next_poll_at.min(since + pace.wait + pace.response_timeout);
                    continue;
                }
            };
            if now >= endpoint.next_request_at {
                let (borrower, wait_ms) = (self.borrower.clone(), wait.as_millis() as u64);
                let request = LeaseRequest { borrower, term: self.term, wait_ms };
                let (connector, events) = (endpoint.connector.clone(), self.events.clone());
                let timeout = wait + pace.response_timeout * 3;
                let call = move || call(&connector, index, request, timeout, &events);
                endpoint.pending_since = std::thread::Builder::new().spawn(call).ok().map(|_| now);
                endpoint.next_request_at = now + pace.retry;
            }
            if endpoint.pending_since.is_none() {
                next_poll_at = next_poll_at.min(endpoint.next_request_at);
            }
        }
        next_poll_at
    }

    /// Returns false if `response` belongs to an abandoned request.
    pub(crate) fn accept(&mut self, response: &Response, pace: Pace) -> bool {
        if response.borrower != self.borrower || response.is_renewal != self.term.is_some() {
            return false;
        }
        let endpoint = &mut self.endpoints[response.endpoint];
        endpoint.pending_since.take_if(|since| *since <= response.sent_at);
        if !matches!(response.result, Err(CallError::NoAnswer(_))) {
            if std::mem::take(&mut self.needs_prompt_answer) && response.result.is_ok() {
                endpoint.next_request_at = HolderTime::default();
            }
            self.preferred_endpoint = response.endpoint;
            self.overdue_at = now() + pace.wait + pace.response_timeout;
        } else if response.endpoint == self.preferred_endpoint {
            self.needs_prompt_answer = response.is_renewal;
            self.overdue_at = HolderTime::default();
        }
        true
    }

    /// Returns true if an agent has answered, and its next answer is not overdue.
    pub(crate) fn is_connected(&self) -> bool {
        now() < self.overdue_at
    }

    /// Tells the agents that this run has ended or will not begin, and takes a new id. The receiver
    /// gets a message when an agent has confirmed that, and disconnects if none will.
    pub(crate) fn return_seat(&mut self) -> mpsc::Receiver<()> {
        let borrower = std::mem::replace(&mut self.borrower, random_borrower_id());
        (self.term, self.needs_prompt_answer) = (None, false);
        self.abandon_requests();
        let (confirm, confirmation) = mpsc::channel();
        for endpoint in &self.endpoints {
            let (connector, borrower) = (endpoint.connector.clone(), borrower.clone());
            let confirm = confirm.clone();
            let _ = std::thread::Builder::new().spawn(move || {
                for timeout in RETURN_TIMEOUTS_SECS.map(Duration::from_secs) {
                    if connector.delete(&borrower, timeout) {
                        let _ = confirm.send(());
                        return;
                    }
                    std::thread::sleep(RETURN_RETRY_DELAY);
                }
            });
        }
        confirmation
    }
}

fn call(
    connector: &Connector,
    endpoint: usize,
    request: LeaseRequest,
    timeout: Duration,
    events: &mpsc::Sender<Event>,
) {
    if connector.name.addresses().is_empty() {
        connector.name.look_up();
    }
    let sent_at = now();
    let result = connector.post(&request, timeout);
    let has_failed = matches!(result, Err(CallError::NoAnswer(_)));
    let (borrower, is_renewal) = (request.borrower, request.term.is_some());
    let response = Response { endpoint, borrower, is_renewal, sent_at, result };
    let _ = events.send(Event::Response(response));
    if has_failed {
        connector.name.look_up();
    }
}

fn random_borrower_id() -> BorrowerId {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the kernel has random numbers");
    u128::from_ne_bytes(bytes).into()
}
