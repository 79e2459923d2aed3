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
//! All attempts of one update carry the same nonce. So if a delayed attempt arrives late, it simply
//! counts as our success. If it arrives after a later update, the server refuses it, because the
//! value of a fence record never repeats.
//!
//! There is one exception. The first update has the prerequisite "does not exist", which would hold
//! again if somebody deleted the fence record by hand. This crate never deletes one.

use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use tokio::time::{Instant, sleep_until};

use crate::error::DnsError;
use crate::fence::{Decision, DnsTerm, FenceRecord, Nonce, decide};
use crate::limits::{READ_BACK_PAUSE, READ_BACK_PAUSE_MAX, UPDATE_ATTEMPTS};
use crate::message::{FoundFence, fence_set, read_fence, without_fence};
use crate::refusal;
use crate::settings::{Names, Settings};
use crate::transport::{Failed, Stream};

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
    /// Taken out for each exchange, and put back after the answer. So a cancelled call leaves no
    /// connection with half an answer in it.
    stream: Option<Stream>,
    ready: Option<Ready>,
}

#[derive(Debug)]
struct Ready {
    found: Option<FoundFence>,
    message: Message,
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
        Ok(Self { settings, names, stream: None, ready: None })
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
            let mut stream = self.take_stream(until).await?;
            match read_fence(&mut stream, &self.names, until).await {
                Ok(found) => {
                    self.stream = Some(stream);
                    let record = found.as_ref().map(|found| found.record.clone());
                    self.ready = Some(self.make_ready(found));
                    return Ok(record);
                }
                Err(Failed::Lost) if Instant::now() >= until => break,
                Err(Failed::Lost) => {}
                Err(Failed::Answer(error)) => return Err(error),
            }
        }
        Err(DnsError::NoAnswer { server: self.settings.server })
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
        let server = self.settings.server;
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
                Ok(UpdateStep::ReadLost) if Instant::now() < until => {}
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
        let mut stream = self.take_stream(until).await?;
        let writable = |ready: &Ready| {
            let found = ready.found.as_ref().map(|found| &found.record);
            decide(found, fence) == Decision::Write
        };
        let ready = match self.ready.take().filter(writable) {
            Some(ready) => ready,
            // Refuse only on the basis of a fence record that we have just read.
            None => match read_fence(&mut stream, &self.names, until).await {
                Ok(found) => {
                    if let Some(FoundFence { record, .. }) = &found {
                        let (term, site) = (record.term, record.site.clone());
                        match decide(Some(record), fence) {
                            Decision::Write => {}
                            Decision::AlreadyMine => return Ok(UpdateStep::FoundInPlace),
                            Decision::Superseded => {
                                return Err(DnsError::Superseded { term, site });
                            }
                            Decision::TermTaken => return Err(DnsError::TermTaken { term, site }),
                        }
                    }
                    self.make_ready(found)
                }
                Err(Failed::Lost) => return Ok(UpdateStep::ReadLost),
                Err(Failed::Answer(error)) => return Err(error),
            },
        };
        let Ready { found, mut message } = ready;
        message.add_authority(fence_set(&self.names, self.settings.ttl, fence));
        match stream.exchange(message, until).await {
            Ok(answer) => match answer.response_code {
                ResponseCode::NoError => {
                    self.stream = Some(stream);
                    Ok(UpdateStep::Written(found.map(|found| found.record)))
                }
                ResponseCode::NXRRSet | ResponseCode::YXRRSet => {
                    self.stream = Some(stream);
                    Ok(UpdateStep::RaceLost)
                }
                code => Err(refusal::explain(&mut stream, &self.names, code, until).await),
            },
            Err(failed) => match refusal::after_update(failed) {
                refusal::After::Doubt => Ok(UpdateStep::AnswerLost),
                refusal::After::Refused(code) => {
                    Err(refusal::explain(&mut stream, &self.names, code, until).await)
                }
                refusal::After::Error(error) => Err(error),
            },
        }
    }

    async fn take_stream(&mut self, until: Instant) -> Result<Stream, DnsError> {
        match self.stream.take().filter(Stream::is_open) {
            Some(stream) => Ok(stream),
            None => Stream::open(self.settings.server, self.settings.tsig.clone(), until).await,
        }
    }

    fn make_ready(&self, found: Option<FoundFence>) -> Ready {
        let message = without_fence(&self.settings, &self.names, found.as_ref());
        Ready { found, message }
    }
}

/// Whether the error shows the current content of the fence record.
fn is_verdict(error: &DnsError) -> bool {
    matches!(
        error,
        DnsError::Superseded { .. } | DnsError::TermTaken { .. } | DnsError::FenceUnreadable { .. }
    )
}
