//! One node of a site, without I/O: its copy of the CIB, and its part in carrying out plans.
//!
//! All nodes see the same messages in the same order ([`tierce_ring`]), and each applies them to
//! its own copy of the CIB. So there is no master copy to lose, and the nodes cannot disagree. A
//! joining node gets a copy from the existing ones. One member is the coordinator: it plans, and
//! tells the others what to do ([`tierce_controller`]). When it dies, the next one continues with
//! the same CIB.
//!
//! | module | what it does |
//! |---|---|
//! | `message` | the messages between nodes |
//! | `replica` | the local copy of the CIB, identical on all nodes |
//! | `io` | inputs and effects |
//! | `node` | the state machine: views, commands, results and coordination |
//! | `compare` | predicts the consequences of a new configuration |
//! | `node_list` | reconciles the CIB with the site's configured nodes |
//! | `cluster_name` | keeps the option `cluster-name` |
//! | `fencing_policy` | withholds fencings that would cost quorum or hit a booting node |
//! | `node/tickets` | holds and releases leased tickets |
//! | `node/dampening` | times the delays of node attributes |
//! | `node/agent`, `journal` | selects the active agent and replicates its journal |
//! | `lease` | tracks the remaining lease time on this node |
//!
//! Invariants:
//! - `same`: nodes that have delivered the same messages have the same CIB. They compare digests
//!   regularly, and a node that differs takes a new copy.
//! - `acknowledged-stays`: a change of the configuration is acknowledged once every member has it.
//! - `one-agent`: one agent at a time acts for the site. It has every write that was reported as
//!   durable to an earlier agent.
//! - `in-time`: a node starts no resource of a leased ticket unless it knows that the lease has
//!   time left. When that time is over, the node revokes the ticket itself, whichever other nodes
//!   are present.
//! - `names-are-the-rings`: no command or action targets a name that is not a node of the site.
//! - `rest-has-quorum`: no plan switches off so many members that the rest would lose quorum.
//! - `own-lineage`: when two partitions of a site merge, the CIB of the one that was quorate last
//!   wins. The nodes of the other partition copy that CIB, and their resources are probed again.

#![forbid(unsafe_code)]

mod cluster_name;
mod compare;
mod fencing_policy;
mod io;
mod journal;
mod lease;
pub mod limits;
mod message;
mod node;
mod node_list;
mod replica;
pub mod site_file;

pub use compare::{Consequence, StopCause, predict_consequences};
pub use fencing_policy::{WithheldFencing, WithholdReason};
pub use io::{
    ChangeError, ClockReading, Effect, FENCING_PENDING_SUFFIX, HeldLease, INHERITED_FENCING_ATTR,
    Input, Role,
};
pub use journal::{Journal, JournalHead, JournalWrite, Record, ReplicatedAgentState};
pub use lease::RemainingLease;
pub use message::{Message, NodeAnnouncement, NodeCommand, ReplicaStamp};
pub use node::{Node, NodeStartupState};
pub use node_list::NodeList;
pub use replica::strip_transient_status;
