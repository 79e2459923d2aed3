//! What nodes tell each other, in the one order of their ring.

use serde::{Deserialize, Serialize};
use tierce_scheduler::Operation;
use tierce_scheduler::history::Change;

use crate::lease::Left;
use crate::node_list::NodeList;
use crate::spare::Spared;

/// A message to all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    /// A piece of a copy of the CIB, as it was when this ring began. One that comes around in a
    /// later ring is of no use there.
    Copy { ring: u64, bytes: Vec<u8>, last: bool, stamp: Stamp },
    /// The status changes.
    Status(Vec<Change>),
    /// The configuration changes: a v2 patchset.
    Patch(String),
    /// The coordinator wants something done by a node.
    Order { call: u64, to: String, order: Order, pending: Option<Box<Change>> },
    /// It was done, or not.
    Answer { call: u64, ok: bool, changes: Vec<Change> },
    /// A recurring operation has another result than before.
    News { what: String, changes: Vec<Change> },
    /// Everybody notes the digest of the CIB at this place in the order.
    Mark,
    /// The coordinator's digest at the last mark.
    Digest(String),
    /// A node's copy is not like the others': it takes another one from this place on.
    Wants { node: String },
    /// A node is about to leave, with nothing running.
    Leaves { node: String },
    /// How much time have tickets left?
    Pull { node: String, question: u64 },
    /// So much.
    Remaining { to: String, question: u64, left: Vec<Left> },
    /// Nothing runs under a ticket any more, or something does not end, and why.
    Released { ticket: String, result: Result<(), String> },
    /// A node's agent wants to act for the site. `store`: the journal's identity, if there is none
    /// yet; `ring`: where it has seen that this ring is the site.
    Acts { node: String, store: [u8; 16], ring: u64 },
    /// A piece of what the acting agent writes to its journal.
    Write { opened: u64, bytes: Vec<u8>, last: bool },
    /// The ledger's other members have confirmed that nothing is missing from the journal.
    Whole { opened: u64 },
    /// The agent that acted has ended.
    Rests { opened: u64 },
    /// The journal is given up: the next agent begins with an empty one.
    Forget,
    /// The CIB names other nodes than there are: these are the site's.
    Nodes(NodeList),
    /// Whom the coordinator does not have switched off, although its plan says so.
    Spares(Vec<Spared>),
}

/// What a node is to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Ask an agent. With an interval it goes on asking, and tells when the answer is another.
    Operation(Box<Operation>),
    /// Go on asking no more.
    Cancel {
        /// The resource's name in the history.
        rsc: String,
        /// The operation.
        task: String,
        /// Its interval, milliseconds.
        interval: u64,
    },
    /// End the processes of an order that is under way.
    Interrupt {
        /// Its number.
        call: u64,
    },
    /// Leave the site.
    Leave,
}

/// Which of two copies goes on: the greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Stamp {
    /// The last ring in which it was changed by a majority.
    pub(crate) quorate: u64,
    /// `admin_epoch`, `epoch`, `num_updates`.
    pub(crate) version: [u64; 3],
    /// How far the agent's journal has come: openings, records.
    pub(crate) journal: (u64, u64),
    /// What all messages since the copy's beginning come to: equal for equal histories.
    pub(crate) chain: u64,
}

/// What a node tells of itself with every view.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Card {
    pub(crate) name: String,
    /// None while it waits for a copy.
    pub(crate) stamp: Option<Stamp>,
    /// Whether it coordinates.
    pub(crate) coordinates: bool,
    /// Whether it was in no ring yet: its copy is from its disk, and like nobody else's.
    pub(crate) fresh: bool,
}
