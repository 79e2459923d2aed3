//! Answers the requests of `site-agent/lending/openapi.json`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use percent_encoding::percent_decode_str;
use serde::Serialize;
use tierce_lending::api::{
    ApiError, BorrowerId, ErrorCode, LeaseRequest, MAX_WAIT, OPENAPI_DOCUMENT, ServiceState,
};
use tierce_metrics::http::{ApiRequest, HttpResponse, Method};
use tierce_ticket::report::TokenDigest;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout_at};

use crate::state::State;
use crate::{ApiIdentity, LenderOptions, Message, Update, now};

const JSON: &str = "application/json";
/// Further borrowers are served too, but need a connection for each request.
const MAX_BORROWER_CONNECTIONS: u64 = 4_096;
/// Beyond this number, a request with `after` is answered at once.
const MAX_WATCHER_CONNECTIONS: usize = 64;

pub(crate) struct Server {
    state: Mutex<State>,
    identity: ApiIdentity,
    /// Wakes the renewals that wait for more time.
    lease_changes: watch::Sender<()>,
    /// Wakes the requests that wait for a seat or for another state.
    state_changes: watch::Sender<()>,
    seat_changes: Notify,
    borrower_slots: Arc<Semaphore>,
    watcher_slots: Arc<Semaphore>,
}

impl Server {
    pub(crate) fn new(options: LenderOptions) -> Self {
        // The agent needs the other descriptors for its lease, its store and its resources.
        let descriptors = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
        let borrower_slots = (descriptors / 4).min(MAX_BORROWER_CONNECTIONS) as usize;
        Self {
            state: Mutex::new(State::new(&options)),
            identity: options.identity,
            lease_changes: watch::Sender::new(()),
            state_changes: watch::Sender::new(()),
            seat_changes: Notify::new(),
            borrower_slots: Arc::new(Semaphore::new(borrower_slots)),
            watcher_slots: Arc::new(Semaphore::new(MAX_WATCHER_CONNECTIONS)),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn seats_changed(&self) {
        self.seat_changes.notified().await;
    }

    /// Applies `message`, and wakes the requests that it or the passing time affects.
    pub(crate) fn step(&self, message: Option<Message>) {
        let (wakes_renewals, wakes_others) = match &message {
            None | Some(Message::Update(Update::ActiveUntil(_))) => (false, false),
            Some(Message::Update(Update::SiteLease(..))) => (true, false),
            Some(_) => (true, true),
        };
        let mut state = self.state();
        let now = now();
        if let Some(message) = message {
            state.apply(now, message);
        }
        if state.poll(now) || wakes_others {
            self.state_changes.send_replace(());
        }
        if wakes_renewals {
            self.lease_changes.send_replace(());
        }
    }

    pub(crate) async fn respond(self: Arc<Self>, request: ApiRequest) -> HttpResponse {
        let decode = |segment| percent_decode_str(segment).decode_utf8_lossy();
        let segments: Vec<_> = request.path.split('/').skip(1).map(decode).collect();
        let segments: Vec<&str> = segments.iter().map(AsRef::as_ref).collect();
        let is_read = [Method::GET, Method::HEAD].contains(&request.method);
        let result = match (&segments[..], &request.method) {
            (["v1", "openapi.json"], _) if is_read => Ok(HttpResponse::ok(JSON, OPENAPI_DOCUMENT)),
            (["v1", "tickets", ticket], _) if is_read => self.get_ticket(ticket, &request).await,
            (["v1", "tickets", ticket, "lease"], &Method::POST) => {
                self.request_lease(ticket, &request).await
            }
            (["v1", "tickets", ticket, "lease"], &Method::DELETE) => {
                self.return_lease(ticket, &request)
            }
            (["v1", "openapi.json"] | ["v1", "tickets", _], _) => Ok(wrong_method("GET, HEAD")),
            (["v1", "tickets", _, "lease"], _) => Ok(wrong_method("POST, DELETE")),
            _ => Err(ApiError::new(ErrorCode::NotFound, "nothing is here; see /v1/openapi.json")),
        };
        result.unwrap_or_else(|error| error_response(&error))
    }

    async fn get_ticket(
        &self,
        ticket: &str,
        request: &ApiRequest,
    ) -> Result<HttpResponse, ApiError> {
        let after = query_parameter(request, "after");
        let (mut changes, deadline) = (self.state_changes.subscribe(), Instant::now() + MAX_WAIT);
        loop {
            let status = self.state().status(now(), ticket)?;
            if after.as_ref() != Some(&status.version)
                || Instant::now() >= deadline
                || !request.connection.keep_open(&self.watcher_slots)
            {
                let is_serving = status.state == ServiceState::Serving;
                return Ok(json_response(if is_serving { 200 } else { 503 }, &status));
            }
            let _ = timeout_at(deadline, changes.changed()).await;
        }
    }

    async fn request_lease(
        &self,
        ticket: &str,
        request: &ApiRequest,
    ) -> Result<HttpResponse, ApiError> {
        let received_at = now();
        let token = self.authorize(ticket, request)?;
        let body: LeaseRequest = serde_json::from_slice(&request.body).map_err(bad_request)?;
        let wait = Duration::from_millis(body.wait_ms);
        if wait > MAX_WAIT {
            return Err(bad_request(format!("wait_ms is above {}", MAX_WAIT.as_millis())));
        }
        let may_wait = request.connection.keep_open(&self.borrower_slots);
        let deadline = Instant::now() + if may_wait { wait } else { Duration::ZERO };
        let changes = if body.term.is_some() { &self.lease_changes } else { &self.state_changes };
        let mut changes = changes.subscribe();
        loop {
            let result = {
                let (mut state, now) = (self.state(), now());
                state
                    .authorize(now, ticket, token)
                    .and_then(|()| state.request_lease(now, ticket, &body, received_at))
            };
            let is_final = match &result {
                Ok((_, has_news)) => *has_news,
                Err(error) => !error.code.is_transient(),
            };
            if is_final {
                self.seat_changes.notify_one();
            }
            if is_final || timeout_at(deadline, changes.changed()).await.is_err() {
                return result.map(|(grant, _)| json_response(200, &grant));
            }
        }
    }

    fn return_lease(&self, ticket: &str, request: &ApiRequest) -> Result<HttpResponse, ApiError> {
        self.authorize(ticket, request)?;
        let borrower = query_parameter(request, "borrower").unwrap_or_default();
        let borrower: BorrowerId = borrower.parse().map_err(bad_request)?;
        self.state().return_seat(now(), ticket, &borrower);
        self.seat_changes.notify_one();
        Ok(HttpResponse::no_content())
    }

    fn authorize(
        &self,
        ticket: &str,
        request: &ApiRequest,
    ) -> Result<Option<TokenDigest>, ApiError> {
        if !request.is_encrypted {
            return Err(ApiError::new(ErrorCode::NeedsTls, "a lease needs https"));
        }
        let token = request.bearer_token.as_deref().map(|t| self.identity.token_digest(ticket, t));
        self.state().authorize(now(), ticket, token).map(|()| token)
    }
}

fn query_parameter(request: &ApiRequest, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(request.query.as_bytes());
    pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

fn bad_request(reason: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("the request is malformed: {reason}"))
}

fn wrong_method(allowed: &str) -> HttpResponse {
    let error = ApiError::new(ErrorCode::MethodNotAllowed, format!("use {allowed}"));
    error_response(&error).with_header("Allow", allowed)
}

fn error_response(error: &ApiError) -> HttpResponse {
    let response = json_response(error.code.http_status(), error);
    match error.code {
        ErrorCode::Unauthorized => response.with_header("WWW-Authenticate", "Bearer"),
        _ => response,
    }
}

fn json_response(status: u16, body: &impl Serialize) -> HttpResponse {
    HttpResponse::ok(JSON, serde_json::to_string(body).unwrap_or_default() + "\n")
        .with_status(status)
}
