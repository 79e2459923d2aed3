//! A node's inputs and effects.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::Told;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_ring::{Delivery, Guarantee, Refusal, View, VoteRules};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Ending, Operation, Remains};

use crate::compare::Consequence;
use crate::journal::{Head, Journal, Write};
use crate::message::Order;
use crate::node_list::NodeList;

/// Ends the result in the record of a fencing that is under way. Nodes of all releases write it.
pub const FENCING_BEGUN: &str = "begun, and nobody has told how it ended";

/// What time it is.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    /// Time since a fixed origin.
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
    /// When its resources begin to stop unless it is renewed, on [`Clock::since`]. Sender and
    /// receiver share one machine, so a delay between them does not matter.
    pub until: Duration,
    /// How long after that the lease itself ends, and another site may begin.
    pub rest: Duration,
    /// The largest drift of any clock, in parts per million. The other nodes allow for it (R16).
    pub rho_ppm: u32,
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
    /// Replaces the whole configuration. [`Node::compare`](crate::Node::compare) lists the findings
    /// against it.
    Push {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The CIB; its status counts for nothing.
        new: Box<Document>,
        /// Apply it despite any findings.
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
    /// A process on this node holds a ticket for the site until the given time. Answered when the
    /// site has it.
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
        /// The term to release; a newer term is left alone. `None` releases any term.
        term: Option<u64>,
    },
    /// Like [`Input::Release`], but the ticket stays granted and on standby until nothing runs
    /// under it. So no `loss-policy` applies, unless the lease ends meanwhile.
    Drain {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The ticket.
        ticket: String,
        /// The term to release; a newer term is left alone.
        term: u64,
    },
    /// Renews the lease of a ticket that is granted under this term. It never grants a ticket.
    Extend(Held),
    /// The acting agent restarts a service under a term that it has released only to the nodes. It
    /// had stopped the service but kept the ticket.
    Reopen {
        /// The caller's number, given back with [`Effect::Answer`].
        number: u64,
        /// The ticket.
        ticket: String,
        /// When the agent asked, on [`Clock::since`].
        at: Duration,
    },
    /// `Some`: an agent is connected and waits for its turn. The value is a random identity for a
    /// journal that has none yet. `None`: the agent is gone and does nothing any more. An agent
    /// that died and came back is reported as connected.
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
    /// Discards the journal, because it no longer belongs to a voter. Answered when that is done.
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
    /// What the ring announces about this node at its next change.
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
    /// The agent must stop acting, for this reason. [`Input::Agent`] reports when it has stopped.
    Rest(String),
    /// Write this change of the journal to disk, with the journal's new head.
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
        result: Result<(), Refused>,
    },
    /// What the controller tells (only where it runs).
    Tell(Told),
    /// This node has taken another partition's copy. Cancel its recurring operations.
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

/// The reason why a change was not made, or was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum Refused {
    /// There is no majority to keep it.
    NoQuorum,
    /// The ticket was granted anew since.
    OldTerm {
        /// The term that was named.
        term: u64,
        /// The one that counts.
        known: u64,
    },
    /// Only the agent that acts can reopen what was given back.
    Released {
        /// The term that was named.
        term: u64,
    },
    /// An agent is using the journal.
    InUse {
        /// Whose.
        node: String,
    },
    /// It would have effects that nobody intended.
    Consequences(Vec<Consequence>),
    /// No patch leads to the new configuration. The text comes from the CIB library.
    NoPatch(String),
    /// The patch is malformed, or was made for another version of the CIB.
    PatchRejected(String),
    /// The ring has not taken the message, for this reason.
    NotSubmitted(String),
    /// A release has overtaken the request to reopen a term, or its sender no longer acts.
    StaleReopen,
    /// Fencing this node would cost the quorum.
    NeededForQuorum(String),
    /// These resources may still run under the ticket that was to be released.
    StillActive(Vec<Remains>),
    /// The ring broke before all members had the change.
    OutcomeUnknown,
    /// A patch changes more than the configuration.
    Status,
    /// This node has no copy yet.
    Joining,
}

impl Diagnose for Refused {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::NoQuorum => {
                Diagnosis::unchanged("the site has no quorum: a change could be lost")
            }
            Self::OldTerm { term, known } => {
                Diagnosis::unchanged(format!("term {term} is over: the site knows of term {known}"))
            }
            Self::Released { term } => Diagnosis::unchanged(format!("term {term} was given back")),
            Self::InUse { node } => {
                Diagnosis::unchanged(format!("the agent of {node} acts by this journal"))
                    .remedy(remedy!("stop it first"))
            }
            Self::Consequences(consequences) => {
                Diagnosis::unchanged(list_consequences(consequences))
            }
            Self::NoPatch(reason) => Diagnosis::unchanged(reason),
            Self::PatchRejected(reason) | Self::NotSubmitted(reason) => Diagnosis::new(reason),
            Self::StaleReopen => Diagnosis::unchanged("the request is late, or no agent acts here"),
            Self::NeededForQuorum(node) => {
                Diagnosis::unchanged(format!("without {node} the site would have no quorum"))
            }
            Self::StillActive(resources) if resources.is_empty() => {
                Diagnosis::new("a stop or the fencing of its node has failed")
            }
            Self::StillActive(resources) => {
                Diagnosis::new(format!("not all has ended: {}", list_resources(resources)))
            }
            Self::OutcomeUnknown => Diagnosis::new("the site has lost its quorum at that moment")
                .effect("the change may be lost, or come back")
                .remedy(remedy!("look at the CIB when all nodes are there")),
            Self::Status => Diagnosis::unchanged("a patch must not change the status")
                .remedy(remedy!("see {}", Tierce::TicketsHelp)),
            Self::Joining => {
                Diagnosis::unchanged("this node is joining and has no copy of the CIB yet")
            }
        }
    }
}

fn list_consequences(consequences: &[Consequence]) -> String {
    consequences.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

fn list_resources(resources: &[Remains]) -> String {
    let describe = |r: &Remains| format!("{} on {}: {}", r.resource, r.node, r.why);
    resources.iter().map(describe).collect::<Vec<_>>().join(", ")
}
