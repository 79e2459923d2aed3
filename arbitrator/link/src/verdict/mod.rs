//! Decides which half of a site continues when its nodes cannot reach each other.
//!
//! A site with an even number of votes may split into two rings, neither with a majority. Both ask
//! the tenant's arbitrator. It decides for one ring at a time, for [`LEASE`], and any other ring of
//! that site must wait until then. So a ring whose verdict is not renewed stops before another
//! starts.
//!
//! The arbitrator counts from its answer. The asking node counts from before it asked, less an
//! allowance for clock error ([`Verdict::until`]). Verdicts are not stored on disk. So a restarted
//! arbitrator gives no new verdict until any earlier one must have expired. It does renew the
//! verdict of a ring that still has one.
//!
//! Reading order: `tie_breaker` (the rule), `server`, [`Arbiter`] (who asks).

mod server;
mod tie_breaker;

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::alpn::VERDICT_ALPN;
use crate::exchange::{AskError, Asker, Protocol};
use crate::identity::{Identity, Name, Role};
use crate::limits::{MAX_VERDICT_MESSAGE_BYTES, VERDICT_TIMEOUT};
use crate::pki::PkiError;

pub(crate) use server::serve;
pub(crate) use tie_breaker::TieBreaker;

/// The protocol of these questions.
pub(crate) const VERDICT: Protocol = Protocol {
    alpn: VERDICT_ALPN,
    largest: MAX_VERDICT_MESSAGE_BYTES,
    connect: VERDICT_TIMEOUT,
    wait: VERDICT_TIMEOUT,
};
/// How long a decision holds.
pub const LEASE: Duration = Duration::from_secs(3);

/// What a ring asks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Question {
    /// A name that no other ring of the site ever has.
    ring: String,
    /// It has a verdict that holds while this is sent.
    renews: bool,
}

/// What the arbitrator says.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    /// This ring goes on for so long.
    Yes(Duration),
    /// Another one may go on for so long.
    No(Duration),
}

impl Verdict {
    /// Until when the ring may continue, if it asked at `asked`. This clock and the arbitrator's
    /// may each be wrong by at most 1 %.
    pub fn until(self, asked: Duration) -> Option<Duration> {
        match self {
            Self::Yes(time) => Some(asked + time * 98 / 100),
            Self::No(_) => None,
        }
    }
}

/// Why there is no verdict.
#[derive(Debug, Error)]
#[error(
    "the arbitrator gave no verdict ({tried}); without one, half of a site stops; check that it \
     runs and that UDP passes"
)]
pub struct VerdictError {
    /// Each address and what happened there.
    tried: String,
}

/// The tenant's arbitrator, for the nodes of a site.
#[derive(Debug)]
pub struct Arbiter {
    asker: Asker,
    /// Only this member's verdict counts, because two arbitrators could choose different halves.
    arbitrator: Identity,
    addresses: Vec<String>,
}

impl Arbiter {
    /// `dir`: the folder of the site's certificate. `addresses`:
    /// of this one arbitrator, `host:port`.
    pub fn open(dir: &Path, arbitrator: Name, addresses: Vec<String>) -> Result<Self, PkiError> {
        let asker = Asker::open(dir)?;
        let tenant = asker.identity().tenant.clone();
        let arbitrator = Identity { tenant, role: Role::Arbitrator, name: arbitrator };
        Ok(Self { asker, arbitrator, addresses })
    }

    /// Asks for a ring. `renews` says whether it has a verdict that still holds,
    /// at the moment when it is called.
    pub async fn ask(
        &mut self,
        ring: &str,
        renews: impl Fn() -> bool,
    ) -> Result<Verdict, VerdictError> {
        let mut tried = Vec::new();
        for n in 0..self.addresses.len() {
            match self.ask_at(&self.addresses[n], ring, &renews).await {
                Ok(verdict) => {
                    // The one that answers is asked first the next time.
                    self.addresses.rotate_left(n);
                    return Ok(verdict);
                }
                Err(why) => tried.push(format!("{}: {why}", self.addresses[n])),
            }
        }
        Err(VerdictError { tried: tried.join("; ") })
    }

    async fn ask_at(
        &self,
        address: &str,
        ring: &str,
        renews: &impl Fn() -> bool,
    ) -> Result<Verdict, AskError> {
        let question = || {
            let question = Question { ring: ring.to_owned(), renews: renews() };
            postcard::to_stdvec(&question).unwrap_or_default()
        };
        let answer = self.asker.ask(&VERDICT, &self.arbitrator, address, question).await?;
        postcard::from_bytes(&answer).map_err(|_| AskError::Answer("its answer cannot be read"))
    }
}
