//! The fenced update: read the fence record, decide, compare-and-set, and read back if in doubt.
//!
//! ```text
//! read fence ──► newer term?  ──► Superseded / TermTaken
//!      ▲          ours? ────────► Applied (the answer of an earlier attempt was lost)
//!      │          older, absent
//!      │               │ one message: "fence is still exactly this" + new fence + new addresses
//!      │               ▼
//!      ├── race lost (NXRRSET, YXRRSET)       NOERROR ──► Applied
//!      └── answer lost
//! ```
//! Connecting, reading and building the message need no term, so they happen before the grant
//! ([`Prepared::connect`]). After the grant, the term is filled in, the message is signed, and one
//! round trip remains. If the fence record has changed in between, the prerequisite fails and the
//! update continues with the current record. So preparing makes it faster and no less safe.
//!
//! The loop is the same for Route 53. Only the read and the compare-and-set differ.
//!
//! All attempts of one update carry the same nonce. So if a delayed attempt arrives late, it simply
//! counts as our success. If it arrives after a later update, the server refuses it, because the
//! value of a fence record never repeats.
//!
//! There is one exception. The first update has the prerequisite "does not exist", which would hold
//! again if somebody deleted the fence record by hand. This crate never deletes one.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::error::DnsError;
use crate::fence::{Decision, DnsTerm, FenceRecord, Nonce, Swap, decide};
use crate::limits::{READ_BACK_PAUSE, READ_BACK_PAUSE_MAX, UPDATE_ATTEMPTS};
use crate::propagation::{Served, look};
use crate::settings::{Names, Primary, Settings};
use crate::transport::Failed;
use crate::{rfc2136, route53};

/// The update is in place at the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The fence record that was replaced. `None` for the first update, or if the answer was lost
    /// and we found our record by reading back.
    pub prior: Option<FenceRecord>,
    /// Attempts needed.
    pub attempts: u8,
    /// The success was seen by reading the fence back, not from the server's answer.
    pub read_back: bool,
    /// Time from start to success.
    pub took: Duration,
}

/// A name that can be written at once: connection, fence and message are ready.
#[derive(Debug)]
pub struct Prepared {
    settings: Settings,
    names: Names,
    session: Session,
    ready: Option<Ready>,
}

#[derive(Debug)]
enum Session {
    Server(Box<rfc2136::Session>),
    Route53(Box<route53::Session>),
}

/// The session has read this, and has sent no update since.
#[derive(Debug)]
struct Ready {
    found: Option<FenceRecord>,
}

/// What one attempt came to.
enum UpdateStep {
    Written(Option<FenceRecord>),
    FoundInPlace,
    RaceLost,
    AnswerLost,
    ReadLost,
}

impl Prepared {
    /// Checks the settings; nothing is sent yet.
    pub fn new(settings: Settings) -> Result<Self, DnsError> {
        settings.check()?;
        let names = settings.names()?;
        let session = match settings.primary.clone() {
            Primary::Server(server) => Session::Server(Box::new(rfc2136::Session::new(server))),
            Primary::Route53(zone) => Session::Route53(Box::new(route53::Session::new(zone))),
        };
        Ok(Self { settings, names, session, ready: None })
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Opens the connection if necessary, and reads the fence record. Name servers close idle
    /// connections after 5 s or more. The update notices that, and then needs another round trip.
    pub async fn connect(&mut self, until: Instant) -> Result<Option<FenceRecord>, DnsError> {
        self.ready = None;
        // An idle connection may have died silently. If so, retry with a fresh one.
        for _ in 0..2 {
            match self.read(until).await {
                Ok(found) => {
                    self.ready = Some(Ready { found: found.clone() });
                    return Ok(found);
                }
                Err(Failed::Lost) if Instant::now() >= until => break,
                Err(Failed::Lost) => {}
                Err(Failed::Answer(error)) => return Err(error),
            }
        }
        Err(DnsError::NoAnswer { server: self.settings.primary.peer() })
    }

    /// Writes the name with this term before `until`, or returns the reason why it could not.
    ///
    /// After [`DnsError::Ambiguous`], it is safe to repeat the call.
    pub async fn write(&mut self, term: DnsTerm, until: Instant) -> Result<Applied, DnsError> {
        self.write_marked(term, Nonce::random()?, until).await
    }

    pub(crate) async fn write_marked(
        &mut self,
        term: DnsTerm,
        nonce: Nonce,
        until: Instant,
    ) -> Result<Applied, DnsError> {
        let fence = FenceRecord { term, site: self.settings.site.clone(), nonce };
        let server = self.settings.primary.peer();
        let started = Instant::now();
        let mut in_doubt = false;
        let mut pause = READ_BACK_PAUSE;
        for attempts in 1..=UPDATE_ATTEMPTS {
            let applied = |prior, read_back| {
                Ok(Applied { prior, attempts, read_back, took: started.elapsed() })
            };
            let step = self.attempt(&fence, until).await;
            tracing::debug!(name = %self.names.name, %term, attempts, in_doubt, "dns update");
            match step {
                Ok(UpdateStep::Written(prior)) => return applied(prior, false),
                Ok(UpdateStep::FoundInPlace) => return applied(None, true),
                Ok(UpdateStep::RaceLost) => {}
                Ok(UpdateStep::AnswerLost) => in_doubt = true,
                // Another writer's fence record settles it, whatever happened to our message.
                Err(error) if !in_doubt || is_verdict(&error) => return Err(error),
                // The server vanished before it answered our message. Only its zone can show what
                // happened, so we wait for it to return. While it starts, it may refuse everything.
                Ok(UpdateStep::ReadLost) | Err(_) if in_doubt => {
                    sleep_until(until.min(Instant::now() + pause)).await;
                    pause = (pause * 2).min(READ_BACK_PAUSE_MAX);
                }
                Ok(UpdateStep::ReadLost)
                    if Instant::now() < until && attempts < UPDATE_ATTEMPTS => {}
                Ok(UpdateStep::ReadLost) | Err(_) => return Err(DnsError::NoAnswer { server }),
            }
            if Instant::now() >= until {
                break;
            }
        }
        match in_doubt {
            true => Err(DnsError::Ambiguous { server }),
            false if Instant::now() >= until => Err(DnsError::NoAnswer { server }),
            false => Err(DnsError::Contended { attempts: UPDATE_ATTEMPTS }),
        }
    }

    async fn attempt(
        &mut self,
        fence: &FenceRecord,
        until: Instant,
    ) -> Result<UpdateStep, DnsError> {
        let writable = |ready: &Ready| decide(ready.found.as_ref(), fence) == Decision::Write;
        let found = match self.ready.take().filter(writable) {
            Some(ready) => ready.found,
            // Refuse only on the basis of a fence record that we have just read.
            None => match self.read(until).await {
                Ok(found) => found,
                Err(Failed::Lost) => return Ok(UpdateStep::ReadLost),
                Err(Failed::Answer(error)) => return Err(error),
            },
        };
        if let Some(FenceRecord { term, site, .. }) = found.clone() {
            match decide(found.as_ref(), fence) {
                Decision::Write => {}
                Decision::AlreadyMine => return Ok(UpdateStep::FoundInPlace),
                Decision::Superseded => return Err(DnsError::Superseded { term, site }),
                Decision::TermTaken => return Err(DnsError::TermTaken { term, site }),
            }
        }
        let Self { settings, names, session, .. } = self;
        let swap = match session {
            Session::Server(session) => session.swap(settings, names, fence, until).await?,
            Session::Route53(session) => session.swap(settings, names, fence, until).await?,
        };
        Ok(match swap {
            Swap::Written => UpdateStep::Written(found),
            Swap::RaceLost => UpdateStep::RaceLost,
            Swap::AnswerLost => UpdateStep::AnswerLost,
        })
    }

    async fn read(&mut self, until: Instant) -> Result<Option<FenceRecord>, Failed> {
        match &mut self.session {
            Session::Server(session) => session.read(&self.settings, &self.names, until).await,
            Session::Route53(session) => Ok(session.read(&self.names, until).await?.fence),
        }
    }
}

/// Asks the primary for the fence record and the addresses.
pub async fn look_at_primary(settings: &Settings, until: Instant) -> Result<Served, DnsError> {
    match &settings.primary {
        Primary::Server(server) => look(server.address, settings, until).await,
        Primary::Route53(zone) => {
            let read = route53::Session::new(zone.clone()).read(&settings.names()?, until).await;
            read.map_err(|failed| failed.at(settings.primary.peer()))
        }
    }
}

/// Whether the error shows the current content of the fence record.
fn is_verdict(error: &DnsError) -> bool {
    matches!(
        error,
        DnsError::Superseded { .. } | DnsError::TermTaken { .. } | DnsError::FenceUnreadable { .. }
    )
}
