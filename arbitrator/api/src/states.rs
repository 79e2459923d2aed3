//! The closed sets of words on the control socket.
//!
//! A newer daemon may know more values. Each enum here reads these as its default, so that an older
//! client still understands the rest of the answer.

use serde::{Deserialize, Serialize};
use tierce_ticket::member::Standing;

use crate::finding::Severity;

tierce_ticket::keywords! {
    /// The verdict of a status.
    #[derive(Default)]
    pub enum Health {
        /// Nothing is wrong.
        Ok = "ok",
        /// Clients get an answer, but something is missing.
        Degraded = "degraded",
        /// Clients get no answer from a service, or it may run at two sites.
        Critical = "critical",
        /// This member cannot know whether clients get an answer.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// Whether the member that answers takes part in its cluster.
    #[derive(Default)]
    pub enum Participation {
        /// It has no cluster yet.
        Unformed = "unformed",
        /// It waits until its peers have confirmed its store (R5c).
        Confirming = "confirming",
        /// It votes, and a site may hold tickets.
        TakingPart = "taking-part",
        /// It was removed, or its store was refused.
        Out = "out",
        /// The daemon does not say. An arbitrator has a member for each of its tenants.
        #[default]
        #[serde(other)]
        Unspecified = "",
    }

    /// Whether a member has a vote.
    #[derive(Default)]
    pub enum Suffrage {
        /// It votes.
        Voter = "voter",
        /// It receives the ledger and does not vote yet.
        Learner = "learner",
        /// It is in the configuration file, and the cluster is not founded yet.
        Planned = "planned",
        /// The cluster does not know its store (R5a).
        NoVote = "no vote",
        /// A word that this version does not know.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// The state of a ticket.
    #[derive(Default)]
    pub enum TicketState {
        /// No site holds it.
        Free = "free",
        /// A site holds it.
        Held = "held",
        /// It is moving to another site.
        Handover = "handover",
        /// Its holder has not renewed its lease lately.
        Suspect = "suspect",
        /// Its holder is stopping the services.
        Stopping = "stopping",
        /// Its holder was lost, and its policy needs a proof that the holder is down.
        WaitingProof = "waiting-proof",
        /// An operator has stopped automatic moves.
        Hold = "hold",
        /// Its services fail at the holder, or no site may take it.
        Blocked = "blocked",
        /// The member that answers reaches no majority.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// The state of a resource at one site.
    #[derive(Default)]
    pub enum ResourceState {
        /// It is confirmed not to run.
        Stopped = "stopped",
        /// A start is under way.
        Starting = "starting",
        /// It runs.
        Running = "running",
        /// A stop is under way.
        Stopping = "stopping",
        /// Its agent reported a failure. It may still run.
        Failed = "failed",
        /// It has not been probed.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// What a step of a plan does, and how far its predicted time can be trusted.
    #[derive(Default)]
    pub enum StepKind {
        /// The ledger takes a decision.
        Decision = "decision",
        /// The services stop. An earlier stop was measured.
        MeasuredStop = "measured-stop",
        /// The services stop. The stop budget stands in for a measurement.
        BudgetedStop = "budgeted-stop",
        /// The services start. The time is known.
        KnownStart = "known-start",
        /// The services start. The time is not known, and counts as zero.
        UnknownStart = "unknown-start",
        /// A word that this version does not know.
        #[default]
        #[serde(other)]
        Other = "other",
    }
}

/// What a decision changed about the holders of tickets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
#[allow(missing_docs)] // `site` is a site's name, and `term` is the term of its grant
pub enum HolderChange {
    /// The site got the decision's ticket.
    Granted { site: String, term: u64 },
    /// The site released the decision's ticket, or lost it by a forced revoke.
    Ended { site: String, term: u64 },
    /// The site's session expired, so the site lost all its tickets.
    SiteLost { site: String },
    /// Nothing.
    #[default]
    #[serde(other)]
    Unchanged,
}

impl From<Severity> for Health {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Critical => Self::Critical,
            Severity::Unknown => Self::Unknown,
            Severity::Degraded => Self::Degraded,
        }
    }
}

impl From<&Standing> for Participation {
    fn from(standing: &Standing) -> Self {
        match standing {
            Standing::Unformed => Self::Unformed,
            Standing::Confirming => Self::Confirming,
            Standing::TakingPart => Self::TakingPart,
            Standing::Out(_) => Self::Out,
        }
    }
}

tierce_ticket::keywords! {
    /// What a site's copy of a ticket's data is.
    #[derive(Default)]
    pub enum CopyState {
        /// It accepts writes.
        Primary = "primary",
        /// It has every acknowledged write.
        Synchronous = "synchronous",
        /// It may take over within `max-loss`.
        Standby = "standby",
        /// It is too far behind to take over.
        Lagging = "lagging",
        /// It has writes that the primary lacks.
        Diverged = "diverged",
        /// It is being rewound or copied.
        Seeding = "seeding",
        /// Its store is replaying its log.
        Starting = "starting",
        /// Its store does not run.
        Stopped = "stopped",
        /// It has no data.
        Empty = "empty",
        /// Its site or its driver does not answer.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }
}
