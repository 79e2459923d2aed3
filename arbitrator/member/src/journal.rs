//! Where a member's records go: into a folder of this machine, or to the nodes of its site.

use std::sync::Arc;

use tierce_store::{Completion, OwnedRecord, StoreKey, SubmitError, What, Writer};
use tierce_ticket::durable::Age;
use tokio::sync::mpsc;

use crate::boot_marker::BootMarker;

/// A journal that the nodes of a site keep together, so that the member can run on any of them.
#[derive(Debug)]
pub struct SiteJournal {
    /// Its identity.
    pub store: [u8; 16],
    /// How far it has come, this opening included.
    pub age: Age,
    /// Whether it is certain that nothing is missing (R5c).
    pub whole: bool,
    /// The last checkpoint, and what has followed.
    pub records: Vec<OwnedRecord>,
    /// Where writes go.
    pub writes: mpsc::Sender<ToSite>,
    /// What has become of them, in their order.
    pub written: mpsc::Receiver<SiteWritten>,
}

/// What a member says to the nodes of its site.
#[derive(Debug)]
pub enum ToSite {
    /// Store these records, and report when all nodes have them. An empty write is only a test.
    Write {
        /// Its number.
        number: u64,
        /// The records say all that those before them have said.
        checkpoint: bool,
        /// The records.
        records: Vec<OwnedRecord>,
    },
    /// The other members have confirmed that nothing is missing.
    Whole,
}

/// A write that cannot be lost any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteWritten {
    /// Its number.
    pub number: u64,
    /// The journal's last record with it.
    pub last: u64,
}

/// The number of test writes. Real writes count from one.
const PULSE: u64 = 0;

/// The end of a journal that the member's task holds.
pub(crate) enum Journal {
    Disk { writer: Arc<Writer>, key: StoreKey, mark: Option<BootMarker> },
    Site { writes: mpsc::Sender<ToSite>, confirmed: bool },
}

/// What has become of writes.
pub(crate) enum Written {
    Disk(mpsc::Receiver<Completion>),
    Site(mpsc::Receiver<SiteWritten>),
}

/// One of them.
pub(crate) enum Done {
    Write {
        number: u64,
        last: u64,
    },
    Pulse,
    Closed,
    /// What happened, what follows, what to do.
    Failed(String),
}

impl Written {
    /// The next one; nothing: nobody keeps the journal any more.
    pub(crate) async fn next(&mut self) -> Option<Done> {
        Some(match self {
            Self::Site(written) => match written.recv().await? {
                SiteWritten { number: PULSE, .. } => Done::Pulse,
                SiteWritten { number, last } => Done::Write { number, last },
            },
            Self::Disk(completions) => {
                let done = completions.recv().await?;
                match (done.what, done.result) {
                    (What::Close, _) => Done::Closed,
                    (_, Err(e)) => {
                        Done::Failed(format!("{e}; {}; next: {}", e.effect(), e.next_step()))
                    }
                    (What::Pulse, Ok(_)) => Done::Pulse,
                    (_, Ok(last)) => Done::Write { number: done.batch_id, last: last.0 },
                }
            }
        })
    }
}

impl Journal {
    pub(crate) fn write(
        &self,
        number: u64,
        checkpoint: bool,
        records: Vec<OwnedRecord>,
    ) -> Result<(), SubmitError> {
        match self {
            Self::Disk { writer, key, .. } if checkpoint => {
                writer.submit_checkpoint(*key, number, records)
            }
            Self::Disk { writer, key, .. } => writer.submit(*key, number, records),
            Self::Site { writes, .. } => {
                let write = ToSite::Write { number, checkpoint, records };
                writes.try_send(write).map_err(|refused| {
                    let full = matches!(refused, mpsc::error::TrySendError::Full(_));
                    let records = match refused.into_inner() {
                        ToSite::Write { records, .. } => records,
                        ToSite::Whole => Vec::new(),
                    };
                    if full {
                        SubmitError::QueueFull(records)
                    } else {
                        SubmitError::Stopped(records)
                    }
                })
            }
        }
    }

    /// Asks for the proof that durable writes are taken.
    pub(crate) fn pulse(&self) -> Result<(), SubmitError> {
        match self {
            Self::Disk { writer, key, .. } => writer.submit_pulse(*key, PULSE),
            Self::Site { .. } => self.write(PULSE, false, Vec::new()),
        }
    }

    /// Gives the journal up after the last write; whether [`Done::Closed`] follows.
    pub(crate) fn close(&self, number: u64) -> bool {
        match self {
            Self::Disk { writer, key, .. } => writer.submit_close(*key, number).is_ok(),
            Self::Site { .. } => false,
        }
    }

    /// Updates the boot marker, before any message reveals the new age. The member takes part, so
    /// its store is complete.
    pub(crate) fn note(&mut self, records: u64) {
        match self {
            Self::Disk { mark, .. } => {
                if let Some(Err(e)) = mark.as_mut().map(|mark| mark.note(records)) {
                    tracing::warn!("how far the store has come is noted no more: {e}");
                    *mark = None;
                }
            }
            Self::Site { writes, confirmed } => {
                if !*confirmed {
                    *confirmed = writes.try_send(ToSite::Whole).is_ok();
                }
            }
        }
    }
}
