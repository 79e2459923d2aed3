//! What the site keeps for its agent: which node's agent acts, and the journal that it acts by.
//!
//! To other sites a site is one member of the ticket ledger, whose promises and votes outlive every
//! node. So its journal is the site's: each write is a message that all nodes have before the agent
//! counts it as durable, and an agent that takes over on another node goes on as if it had been
//! started again.

use serde::{Deserialize, Serialize};

use crate::limits::MAX_WRITE;

/// A record. What it says is the agent's affair.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Its kind.
    pub kind: u8,
    /// Its bytes.
    pub payload: Vec<u8>,
}

/// Hides the payload, which may hold a private key.
impl std::fmt::Debug for Record {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "record of kind {}, {} bytes", self.kind, self.payload.len())
    }
}

/// Which journal it is, and how far it has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Its identity; zeros: it was never opened.
    pub store: [u8; 16],
    /// How often it was opened.
    pub opened: u64,
    /// Records written to it in all.
    pub written: u64,
    /// The last quorate ring in which the site has changed anything. Kept on disk beside the rest;
    /// nodes tell each other by their cards.
    #[serde(skip)]
    pub ring: u64,
}

/// All that a member is made of when it starts again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    /// How far it has come.
    pub head: Head,
    /// Whether it is certain that none of them is missing.
    pub whole: bool,
    /// The last checkpoint, and what has followed.
    pub records: Vec<Record>,
}

/// A change of the journal, as the agent wants it and as each node's disk gets it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Write {
    /// A checkpoint: it says all that the records before it have said.
    pub checkpoint: bool,
    /// The records.
    pub records: Vec<Record>,
}

impl Journal {
    /// Applies a change.
    pub(crate) fn write(&mut self, write: &Write) {
        if write.checkpoint {
            self.records.clear();
        }
        self.head.written += write.records.len() as u64;
        self.records.extend(write.records.iter().cloned());
    }
}

/// The part of a node's copy that is about the agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Agency {
    /// The node whose agent acts for the site.
    pub(crate) acting: Option<String>,
    pub(crate) journal: Journal,
    /// What has come of a write that takes several messages.
    piece: Vec<u8>,
}

impl Agency {
    pub(crate) fn new(journal: Journal) -> Self {
        Self { journal, ..Self::default() }
    }

    /// The agent of a node begins to act.
    pub(crate) fn act(&mut self, node: &str, store: [u8; 16]) {
        if self.journal.head.store == [0; 16] {
            let head = Head { store, ring: self.journal.head.ring, ..Head::default() };
            self.journal = Journal { head, whole: true, records: Vec::new() };
        }
        self.acting = Some(node.to_owned());
        self.journal.head.opened += 1;
        self.piece.clear();
    }

    /// A piece of a write; the write, when it was the last one.
    pub(crate) fn piece(&mut self, bytes: &[u8], last: bool) -> Option<Result<Write, String>> {
        if self.piece.len() + bytes.len() > MAX_WRITE {
            self.piece.clear();
            return Some(Err(format!("a write of more than {MAX_WRITE} bytes")));
        }
        self.piece.extend_from_slice(bytes);
        last.then(|| {
            let bytes = std::mem::take(&mut self.piece);
            let write: Write = postcard::from_bytes(&bytes).map_err(|e| e.to_string())?;
            self.journal.write(&write);
            Ok(write)
        })
    }
}
