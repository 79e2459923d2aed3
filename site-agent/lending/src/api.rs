//! The JSON of the HTTP API. `site-agent/lending/openapi.json` describes it to other languages.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub const OPENAPI_DOCUMENT: &str = include_str!("../openapi.json");
/// The name in the certificate of each site's API. The key, not the name, identifies the site.
pub const TLS_SERVER_NAME: &str = "tierce";
/// The longest time for which the agent holds a request back.
pub const MAX_WAIT: Duration = Duration::from_secs(5);
/// The most borrowers that may run under one ticket at a site.
pub const MAX_SEATS: u32 = 1_000;

const BORROWER_ID_LENGTHS: RangeInclusive<usize> = 16..=64;

/// Names one run of a borrower. The borrower draws it at random and keeps it secret, because
/// whoever knows it can renew or return the seat (L3).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct BorrowerId(String);

#[derive(Debug, thiserror::Error)]
#[error("a borrower's id has 16 to 64 of A-Z, a-z, 0-9, - and _")]
pub struct InvalidBorrowerId;

impl TryFrom<String> for BorrowerId {
    type Error = InvalidBorrowerId;

    fn try_from(text: String) -> Result<Self, InvalidBorrowerId> {
        let is_valid = BORROWER_ID_LENGTHS.contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if is_valid { Ok(Self(text)) } else { Err(InvalidBorrowerId) }
    }
}

impl FromStr for BorrowerId {
    type Err = InvalidBorrowerId;

    fn from_str(text: &str) -> Result<Self, InvalidBorrowerId> {
        text.to_owned().try_into()
    }
}

impl From<u128> for BorrowerId {
    fn from(random: u128) -> Self {
        Self(format!("{random:032x}"))
    }
}

impl fmt::Display for BorrowerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The body of `POST /v1/tickets/TICKET/lease`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaseRequest {
    pub borrower: BorrowerId,
    /// The term under which the borrower runs. `None` asks for a seat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// How long the agent may wait for a seat or for more time, at most [`MAX_WAIT`].
    #[serde(default)]
    pub wait_ms: u64,
}

/// Permits a borrower to run. All times count from the moment at which it *sent* the request, and
/// already allow for clock drift (L1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaseGrant {
    pub term: u64,
    /// The borrower must begin to stop after this time, unless it has been renewed.
    pub stop_in_ms: u64,
    /// The borrower must have ended after this time, unless it has been renewed.
    pub kill_in_ms: u64,
    /// Set if the site gives the ticket up. The borrower must begin to stop now, and end within
    /// this time. It keeps renewing meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finish_in_ms: Option<u64>,
    /// How often the site renews its own lease.
    pub renew_every_ms: u64,
}

tierce_ticket::keywords! {
    /// What a site does with a ticket's service.
    pub enum ServiceState {
        Serving = "serving",
        Starting = "starting",
        Stopping = "stopping",
        Failed = "failed",
        Standby = "standby",
    }

    pub enum ErrorCode {
        BadRequest = "bad-request",
        /// The credential is missing, revoked, or for another ticket or site.
        Unauthorized = "unauthorized",
        NeedsTls = "needs-tls",
        NotFound = "not-found",
        MethodNotAllowed = "method-not-allowed",
        /// The ticket has no `lend` at this site.
        NotLent = "not-lent",
        /// This site does not hold the ticket, or is giving it up.
        NotHeld = "not-held",
        /// This site may hold the ticket, but cannot lend it yet.
        NotReady = "not-ready",
        NoSeat = "no-seat",
        /// The seat has expired or was returned.
        SeatLost = "seat-lost",
        /// This agent does not act for its site now. Another node's may.
        Unavailable = "unavailable",
    }
}

impl ErrorCode {
    pub fn http_status(self) -> u16 {
        match self {
            Self::BadRequest => 400,
            Self::Unauthorized => 401,
            Self::NeedsTls => 403,
            Self::NotFound => 404,
            Self::MethodNotAllowed => 405,
            Self::NotLent | Self::NotHeld | Self::NotReady | Self::NoSeat | Self::SeatLost => 409,
            Self::Unavailable => 503,
        }
    }

    /// Returns true if the same request may succeed later, without an operator.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::NotHeld | Self::NotReady | Self::NoSeat | Self::Unavailable)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    pub code: ErrorCode,
    pub message: String,
}

impl ApiError {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

/// The body of `GET /v1/tickets/TICKET`. It is advice, and gives no right to run (L1).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketStatus {
    pub ticket: String,
    /// The site that answers.
    pub site: String,
    pub state: ServiceState,
    /// The newest term that this site has had since its agent started, or 0.
    pub term: u64,
    /// Changes with `state` and `term`. `?after=VERSION` waits for such a change.
    pub version: String,
}
