//! The two backends of a member's journal: a local store, or replication among the nodes of its
//! site.

use std::sync::Arc;

use tierce_store::{OwnedRecord, StoreKey, SubmitError, WriteCompletion, WriteKind, Writer};
use tierce_ticket::durable::StoreProgress;
use tokio::sync::mpsc;

use crate::boot_marker::BootMarker;

/// A journal that the nodes of a site keep together, so that the member can run on any of them.
#[derive(Debug)]
pub struct SiteJournal {
    pub store_id: [u8; 16],
    /// The `open_count` in here already includes the current opening of the journal.
    pub store_counters: StoreProgress,
    /// True only if the journal is certain not to have been rolled back to an older copy (R5c).
    pub is_rollback_ruled_out: bool,
    /// True if no node knows of an earlier process of this member, or of its lease (R5e).
    pub is_cold_start: bool,
    /// The last checkpoint, followed by all later records.
    pub records: Vec<OwnedRecord>,
    pub request_tx: mpsc::Sender<SiteJournalRequest>,
    /// Acknowledgements arrive in the order of the writes.
    pub write_ack_rx: mpsc::Receiver<SiteWriteAck>,
}

#[derive(Debug)]
pub enum SiteJournalRequest {
    /// Must be acknowledged once all nodes have the records. A write without records is a health
    /// probe.
    Write {
        /// Echoed in the acknowledgement.
        write_id: u64,
        /// If true, these records supersede all earlier ones.
        is_checkpoint: bool,
        records: Vec<OwnedRecord>,
    },
    /// Records that the other members have confirmed that this journal was not rolled back.
    MarkNotRolledBack,
}

/// Sent only once the write is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SiteWriteAck {
    pub write_id: u64,
    /// The sequence number of the journal's last record after this write.
    pub last_seq: u64,
}

/// Real writes are numbered from one, so this ID never collides with them.
const PROBE_WRITE_ID: u64 = 0;

pub(crate) enum Journal {
    Disk { writer: Arc<Writer>, key: StoreKey, boot_marker: Option<BootMarker> },
    Site { requests: mpsc::Sender<SiteJournalRequest>, is_marked_not_rolled_back: bool },
}

pub(crate) enum JournalCompletionReceiver {
    Disk(mpsc::Receiver<WriteCompletion>),
    Site(mpsc::Receiver<SiteWriteAck>),
}

pub(crate) enum JournalCompletion {
    Write {
        write_id: u64,
        last_seq: u64,
    },
    Probe,
    Closed,
    /// Holds a message for the operator, with cause, effect and remedy.
    Failed(String),
}

impl JournalCompletionReceiver {
    /// Returns `None` once the journal's backend has gone away.
    pub(crate) async fn recv(&mut self) -> Option<JournalCompletion> {
        Some(match self {
            Self::Site(acks) => match acks.recv().await? {
                SiteWriteAck { write_id: PROBE_WRITE_ID, .. } => JournalCompletion::Probe,
                SiteWriteAck { write_id, last_seq } => {
                    JournalCompletion::Write { write_id, last_seq }
                }
            },
            Self::Disk(completions) => {
                let completion = completions.recv().await?;
                match (completion.kind, completion.result) {
                    (WriteKind::Close, _) => JournalCompletion::Closed,
                    (_, Err(e)) => JournalCompletion::Failed(format!(
                        "{e}; {}; next: {}",
                        e.effect(),
                        e.next_step()
                    )),
                    (WriteKind::Pulse, Ok(_)) => JournalCompletion::Probe,
                    (_, Ok(last_seq)) => JournalCompletion::Write {
                        write_id: completion.batch_id,
                        last_seq: last_seq.0,
                    },
                }
            }
        })
    }
}

impl Journal {
    pub(crate) fn submit_write(
        &self,
        write_id: u64,
        is_checkpoint: bool,
        records: Vec<OwnedRecord>,
    ) -> Result<(), SubmitError> {
        match self {
            Self::Disk { writer, key, .. } if is_checkpoint => {
                writer.submit_checkpoint(*key, write_id, records)
            }
            Self::Disk { writer, key, .. } => writer.submit_append(*key, write_id, records),
            Self::Site { requests, .. } => {
                let write = SiteJournalRequest::Write { write_id, is_checkpoint, records };
                requests.try_send(write).map_err(|error| {
                    let is_full = matches!(error, mpsc::error::TrySendError::Full(_));
                    let records = match error.into_inner() {
                        SiteJournalRequest::Write { records, .. } => records,
                        SiteJournalRequest::MarkNotRolledBack => Vec::new(),
                    };
                    if is_full {
                        SubmitError::QueueFull(records)
                    } else {
                        SubmitError::Stopped(records)
                    }
                })
            }
        }
    }

    /// A completed probe proves that the journal still accepts durable writes (S3).
    pub(crate) fn submit_probe_write(&self) -> Result<(), SubmitError> {
        match self {
            Self::Disk { writer, key, .. } => writer.submit_pulse(*key, PROBE_WRITE_ID),
            Self::Site { .. } => self.submit_write(PROBE_WRITE_ID, false, Vec::new()),
        }
    }

    /// Closes the store after the pending writes. Returns true if a `Closed` completion will
    /// follow.
    pub(crate) fn submit_close(&self, write_id: u64) -> bool {
        match self {
            Self::Disk { writer, key, .. } => writer.submit_close(*key, write_id).is_ok(),
            Self::Site { .. } => false,
        }
    }

    /// Records that the journal was not rolled back, so that a restart need not wait for the other
    /// members to confirm it. A disk journal writes `seq` to its boot marker; a site journal is
    /// sent `MarkNotRolledBack` once.
    ///
    /// Call this before any message tells a peer about record `seq`. Call it only once
    /// `Member::is_store_verified` holds.
    pub(crate) fn mark_not_rolled_back(&mut self, seq: u64) {
        match self {
            Self::Disk { boot_marker: marker, .. } => {
                if let Some(Err(e)) = marker.as_mut().map(|marker| marker.record_durable_seq(seq)) {
                    tracing::warn!("cannot update the boot marker: {e}");
                    *marker = None;
                }
            }
            Self::Site { requests, is_marked_not_rolled_back: is_marked_complete } => {
                if !*is_marked_complete {
                    *is_marked_complete =
                        requests.try_send(SiteJournalRequest::MarkNotRolledBack).is_ok();
                }
            }
        }
    }
}
