//! The journal of the site's agent on this node's disk.
//!
//! Every node keeps a copy, so a site is still the same voter after it has lost all power. Each
//! write is a batch in the node's own store (`tierce-store`). The batch begins with the journal's
//! head after that write.
//!
//! A failed write closes the store (R6) and ends the agent on this node. Like all nodes, this one
//! still has the journal in memory. It rewrites the whole journal as soon as the disk accepts it
//! ([`Disk::mend`]).

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tierce_coordinator::{Head, Journal, Record, Write};
use tierce_store::{
    Completion, OwnedRecord, Owner, Store, StoreError, StoreKey, SubmitError, Writer, check_room,
};
use tokio::sync::mpsc;

use crate::limits::MAX_WRITES;

/// The kind of the record that begins a batch. The agent's records have other kinds.
const HEAD: u8 = u8::MAX;

/// See the module.
#[derive(Debug)]
pub(crate) struct Disk {
    folder: PathBuf,
    owner: Owner,
    done: mpsc::Sender<Completion>,
    /// None: it takes nothing more until it is mended.
    writer: Option<(Writer, StoreKey)>,
    /// Batches up to this one were given to a store that has ended.
    ended: u64,
    /// The last batch that was given to the disk, and the last one that is on it.
    given: u64,
    durable: u64,
    /// Writes to acknowledge to the agent once all earlier batches are on disk.
    owed: VecDeque<(u64, Told)>,
}

/// What the agent is told: its number of a write, and the journal's last record with it.
pub(crate) type Told = (u64, u64);

/// The reason why the disk no longer keeps the journal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    #[error(transparent)]
    Encode(#[from] postcard::Error),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Disk {
    /// Opens it, or makes it. What comes of writes goes to `done`.
    pub(crate) fn open(
        folder: &Path,
        node: &str,
        done: mpsc::Sender<Completion>,
    ) -> Result<(Self, Journal), StoreError> {
        let owner = Owner { tenant: "site".to_owned(), member: node.to_owned() };
        let mut disk = Self {
            folder: folder.join(crate::settings::JOURNAL_DIR),
            owner,
            done,
            writer: None,
            ended: 0,
            given: 0,
            durable: 0,
            owed: VecDeque::new(),
        };
        let journal = disk.begin()?;
        Ok((disk, journal))
    }

    fn begin(&mut self) -> Result<Journal, StoreError> {
        let (store, recovered) = Store::open_or_create(&self.folder, &self.owner)?;
        let mut journal = Journal::default();
        for OwnedRecord { kind, payload } in recovered.records {
            if kind == HEAD {
                let (head, ring) =
                    postcard::from_bytes(&payload).map_err(|e| StoreError::Damaged {
                        file: self.folder.clone(),
                        offset: 0,
                        what: format!("the head of a batch is unreadable: {e}"),
                    })?;
                journal.head = Head { ring, ..head };
            } else {
                journal.records.push(Record { kind, payload });
            }
        }
        let done = self.done.clone();
        let writer = Writer::spawn(MAX_WRITES, move |completion| {
            // There is room for as many as can be under way.
            let _ = done.try_send(completion);
        });
        let failed = |source: std::io::Error| StoreError::Io {
            doing: "starting a thread for",
            file: self.folder.clone(),
            source: Arc::new(source),
        };
        let writer = writer.map_err(failed)?;
        let key = writer.register(store);
        self.writer = Some((writer, key));
        Ok(journal)
    }

    /// Whether it takes nothing more.
    pub(crate) fn is_broken(&self) -> bool {
        self.writer.is_none()
    }

    /// Nothing more is written until it is mended.
    pub(crate) fn give_up(&mut self) {
        self.writer = None; // waits for its thread, which has nothing left to do
        self.ended = self.given;
        self.owed.clear();
    }

    /// Opens it again, if there is room, and writes the whole journal.
    pub(crate) fn mend(&mut self, journal: &Journal) -> Result<(), DiskError> {
        check_room(&self.folder).and_then(|()| self.begin())?;
        let whole = Write { checkpoint: true, records: journal.records.clone() };
        self.write(journal.head, whole).inspect_err(|_| self.writer = None)
    }

    /// Writes a change; the error says why nothing more can be kept here.
    pub(crate) fn write(&mut self, head: Head, write: Write) -> Result<(), DiskError> {
        let payload = postcard::to_allocvec(&(head, head.ring))?;
        let own = write.records.into_iter();
        let own = own.map(|Record { kind, payload }| OwnedRecord { kind, payload });
        let records = std::iter::once(OwnedRecord { kind: HEAD, payload }).chain(own).collect();
        self.given += 1;
        // Mended, it begins with all of it.
        let Some((writer, key)) = &self.writer else { return Ok(()) };
        let given = if write.checkpoint {
            writer.submit_checkpoint(*key, self.given, records)
        } else {
            writer.submit(*key, self.given, records)
        };
        Ok(given?)
    }

    /// The agent is to be told when all that was given so far is on the disk.
    pub(crate) fn owe(&mut self, told: Told) {
        self.owed.push_back((self.given, told));
    }

    /// A batch is on the disk, or why not.
    pub(crate) fn done(&mut self, completion: &Completion) -> Result<(), DiskError> {
        if completion.batch_id <= self.ended {
            return Ok(());
        }
        completion.result.as_ref().map_err(Clone::clone)?;
        self.durable = self.durable.max(completion.batch_id);
        Ok(())
    }

    /// What the agent can be told now.
    pub(crate) fn poll_told(&mut self) -> Option<Told> {
        let (_, told) = self.owed.pop_front_if(|(after, _)| *after <= self.durable)?;
        Some(told)
    }
}

#[cfg(test)]
mod tests {
    use tierce_tests::stores::{contents, control_of_version};

    use super::*;

    fn record(byte: u8) -> Record {
        Record { kind: 1, payload: vec![byte] }
    }

    #[test]
    fn a_journal_whose_creation_was_interrupted_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("journal")).unwrap();
        std::fs::write(dir.path().join("journal/creating"), "").unwrap();
        let (_, journal) = Disk::open(dir.path(), "n1", mpsc::channel(1).0).unwrap();
        assert_eq!(journal, Journal::default());
    }

    #[tokio::test]
    async fn what_was_written_is_there_again_with_how_far_it_had_come() {
        let dir = tempfile::tempdir().unwrap();
        let (done, mut completions) = mpsc::channel(MAX_WRITES);
        let (mut disk, journal) = Disk::open(dir.path(), "n1", done.clone()).unwrap();
        assert_eq!(journal, Journal::default());
        let head = |opened, written| Head { store: [7; 16], opened, written, ring: 10 * opened };
        let write = |checkpoint, bytes: &[u8]| Write {
            checkpoint,
            records: bytes.iter().copied().map(record).collect(),
        };
        disk.write(head(1, 0), Write::default()).unwrap();
        disk.write(head(1, 2), write(false, &[1, 2])).unwrap();
        disk.owe((5, 2));
        disk.write(head(1, 3), write(true, &[9])).unwrap();
        disk.write(head(2, 4), write(false, &[10])).unwrap();
        while disk.durable < 4 {
            disk.done(&completions.recv().await.unwrap()).unwrap();
        }
        assert_eq!((disk.poll_told(), disk.poll_told()), (Some((5, 2)), None));
        drop(disk);
        let (mut disk, journal) = Disk::open(dir.path(), "n1", done.clone()).unwrap();
        assert_eq!((journal.head, journal.whole), (head(2, 4), false));
        assert_eq!(journal.records, [record(9), record(10)]);

        // What comes while it takes nothing is in the node's own copy.
        disk.give_up();
        disk.write(head(2, 5), write(false, &[11])).unwrap();
        let records = [9, 10, 11].map(record).to_vec();
        disk.mend(&Journal { head: head(2, 5), whole: true, records: records.clone() }).unwrap();
        while disk.durable < disk.given {
            disk.done(&completions.recv().await.unwrap()).unwrap();
        }
        drop(disk);
        let (_, journal) = Disk::open(dir.path(), "n1", done).unwrap();
        assert_eq!((journal.head, journal.records), (head(2, 5), records));
    }

    #[test]
    fn a_journal_of_an_unknown_version_is_refused_and_left_untouched() {
        let (dir, (done, _completions)) = (tempfile::tempdir().unwrap(), mpsc::channel(1));
        drop(Disk::open(dir.path(), "n1", done.clone()).unwrap());
        std::fs::write(dir.path().join("journal/control.0"), control_of_version(99)).unwrap();
        let before = contents(dir.path());
        let refused = Disk::open(dir.path(), "n1", done).unwrap_err();
        assert!(matches!(refused, StoreError::UnknownFormat { found: 99 }), "{refused}");
        assert_eq!(contents(dir.path()), before);
    }
}
