//! What a node is told, and what it wants done.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::Told;
use tierce_ring::{Delivery, Guarantee, Refusal, View, VoteRules};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Operation};

use crate::journal::{Head, Journal, Write};
use crate::message::Order;
use crate::node_list::NodeList;

/// What time it is.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// Since anything that stays the same.
    pub since: Duration,
    /// By the calendar, for rules and histories.
    pub moment: Moment,
}

/// A ticket that somebody holds for the site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Its name.
    pub ticket: String,
    /// Its term: an older one is refused.
    pub term: u64,
    /// When what it allows begins to stop, unless this is said again; on [`Clock::since`]. Said and
    /// heard on one machine, it does not matter how long that takes.
    pub until: Duration,
    /// How long after that the lease itself ends, and another site may begin.
    pub rest: Duration,
}

/// What a node is told.
#[derive(Debug)]
pub enum Input {
    /// The ring has another view.
    View(View),
    /// A message of the ring.
    Delivered(Delivery),
    /// The ring has not taken a message.
    Refused {
        /// Its tag.
        tag: u64,
        /// Why.
        why: Refusal,
    },
    /// An operation that this node was ordered has ended.
    Ended {
        /// The order's number.
        call: u64,
        /// How.
        ending: Ending,
    },
    /// Another order, or a fencing, was carried out, or not.
    Done {
        /// The order's number.
        call: u64,
        /// Whether it was.
        ok: bool,
    },
    /// A recurring operation of this node has another result than before.
    News {
        /// Which.
        operation: Box<Operation>,
        /// The result.
        ending: Ending,
    },
    /// Somebody wants the configuration changed, by a v2 patchset.
    Patch {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The patchset.
        text: String,
    },
    /// Somebody gives the site another configuration as a whole;
    /// [`Node::compare`](crate::Node::compare) says what speaks against it.
    Push {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The CIB; its status counts for nothing.
        new: Box<Document>,
        /// Whatever speaks against it.
        force: bool,
    },
    /// Something that belongs into the status: tickets, attributes.
    /// Answered when this node's copy has it.
    Status {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// What.
        changes: Vec<Change>,
    },
    /// Somebody requests the fencing of a node. Answered when the site knows it,
    /// or with the reason why not.
    RequestFencing {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// Its name.
        node: String,
    },
    /// A process on this node holds a ticket for the site, and may until then.
    /// Answered when the site has it.
    Hold {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The ticket, and its time.
        held: Held,
    },
    /// The site gives a ticket back. Answered when nothing runs under it any more.
    Release {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The ticket.
        ticket: String,
        /// Its term: under a newer one it stays as it is. None: whatever it is.
        term: Option<u64>,
    },
    /// The agent that acts starts a service again under a term that it has given back to the nodes
    /// only: it has stopped the service, and kept the ticket.
    Reopen {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The ticket.
        ticket: String,
        /// When the agent asked, on [`Clock::since`].
        at: Duration,
    },
    /// An agent of the site is here and waits for its turn to act, with a random identity for a
    /// journal that has none yet; or it is gone, and does nothing any more. One that is there again
    /// after its death is told as there.
    Agent(Option<[u8; 16]>),
    /// The acting agent writes to its journal; [`Effect::Written`] follows.
    Write {
        /// Its number of the write.
        number: u64,
        /// What.
        write: Write,
    },
    /// The ledger's other members have confirmed that nothing is missing from the journal.
    Whole,
    /// Give the journal up, for it is no voter's any more; answered when that is so.
    Forget {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
    },
    /// The site has other nodes or rules than before.
    Nodes(NodeList, VoteRules),
    /// Nothing runs here any more: the node leaves.
    Leave,
    /// Time has passed.
    Tick,
}

/// What the driver has to do, in this order.
#[derive(Debug)]
pub enum Effect {
    /// Submit to the ring.
    Submit {
        /// Given back with the delivery or refusal.
        tag: u64,
        /// What.
        payload: Bytes,
        /// When it is delivered.
        guarantee: Guarantee,
    },
    /// What the ring is to tell of this node at its next change.
    Card(Bytes),
    /// Something to do here; [`Input::Ended`] or [`Input::Done`] answers it.
    Order {
        /// The order's number.
        call: u64,
        /// What.
        order: Order,
    },
    /// Somebody is to be fenced, by whoever has a device; [`Input::Done`] answers it.
    Fence {
        /// The order's number.
        call: u64,
        /// Whom.
        node: String,
        /// `off`, `reboot`, `on`.
        action: String,
        /// Why, for people.
        why: String,
    },
    /// The configuration has changed: keep it.
    Store,
    /// The agent here acts for the site from now on, as long as the ring is quorate.
    Act(Box<Journal>),
    /// It must not any more, and why; [`Input::Agent`] says when it does nothing more.
    Rest(String),
    /// The journal has changed: keep that on disk, with how far it has come by it.
    Keep(Head, Write),
    /// A write of the agent can not be lost any more, once it is on this node's disk.
    Written {
        /// Its number.
        write: u64,
        /// The journal's last record with it.
        last: u64,
    },
    /// A change was made, or refused.
    Answer {
        /// The caller's number.
        number: u64,
        /// Why not.
        result: Result<(), String>,
    },
    /// What the controller tells (only where it runs).
    Tell(Told),
    /// This node has taken another part's copy: what it asks again and again is over.
    Reset,
    /// Its part has changed.
    Role(Role),
    /// Something that somebody should look at.
    Alarm(String),
}

/// What part a node has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It waits for a copy of the CIB.
    Joining,
    /// It does what it is told.
    Member,
    /// It plans, too.
    Coordinator,
}

/// Why a change was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// There is no majority to keep it.
    #[error("the site has no quorum: a change could be lost; nothing was changed")]
    NoQuorum,
    /// The ticket was granted anew since.
    #[error("term {term} is over: the site knows of term {known}; nothing was changed")]
    OldTerm {
        /// The term that was named.
        term: u64,
        /// The one that counts.
        known: u64,
    },
    /// Only the agent that acts can reopen what was given back.
    #[error("term {term} was given back; nothing was changed")]
    Released {
        /// The term that was named.
        term: u64,
    },
    /// An agent goes by the journal.
    #[error("the agent of {node} acts by this journal; nothing was changed; stop it first")]
    InUse {
        /// Whose.
        node: String,
    },
    /// It would do what nobody has meant.
    #[error("{0}; nothing was changed")]
    Found(String),
    /// This node has no copy yet.
    #[error("this node is joining and has no copy of the CIB yet; nothing was changed")]
    Joining,
}
