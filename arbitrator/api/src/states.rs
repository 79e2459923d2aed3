//! The state enums of the control socket.
//!
//! A newer daemon may send more values. Each enum decodes unknown values as its default, so that an
//! older client still understands the rest of the response.

use serde::{Deserialize, Serialize};
use tierce_ticket::member;

use crate::finding::Severity;

tierce_ticket::keywords! {
    /// The overall result of a status, set by its most severe finding.
    #[derive(Default)]
    pub enum Health {
        Ok = "ok",
        /// Clients are served, but there is at least one fault.
        Degraded = "degraded",
        /// A service is unavailable to clients, or may be running at two sites.
        Critical = "critical",
        /// This member cannot determine whether clients are served.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// The responding member's state in its cluster.
    #[derive(Default)]
    pub enum Participation {
        /// The member has not founded or joined a cluster yet.
        Unformed = "unformed",
        /// The member waits for its peers to confirm that its store has not been rolled back (R5c).
        Confirming = "confirming",
        /// The member votes and, if it is a site, may hold tickets.
        Active = "taking-part",
        /// The member was removed, or its store was refused.
        Excluded = "out",
        /// Not reported. An arbitrator has no single state, because it runs one member per tenant.
        #[default]
        #[serde(other)]
        Unspecified = "",
    }

    #[derive(Default)]
    pub enum VotingStatus {
        Voter = "voter",
        /// Replicates the ledger, but does not vote yet.
        Learner = "learner",
        /// Listed in the configuration file of a cluster that is not founded yet.
        Planned = "planned",
        /// The member's store is new or was replaced, and has not been admitted to the cluster
        /// (R5a).
        NoVote = "no vote",
        /// A value from a newer daemon.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    #[derive(Default)]
    pub enum TicketState {
        Free = "free",
        Held = "held",
        /// The ticket is moving to another site.
        Handover = "handover",
        /// The holder has not renewed its lease recently.
        Suspect = "suspect",
        /// The holder is stopping the services.
        Stopping = "stopping",
        /// The holder was lost, and the policy requires proof that it is down.
        WaitingProof = "waiting-proof",
        /// An operator has stopped automatic moves.
        Hold = "hold",
        /// The services fail at the holder, or no site is eligible.
        Blocked = "blocked",
        /// The responding member reaches no majority.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// The state of a resource at one site.
    #[derive(Default)]
    pub enum ResourceState {
        /// The resource is confirmed not to run.
        Stopped = "stopped",
        Starting = "starting",
        Running = "running",
        Stopping = "stopping",
        /// The resource agent reported a failure. The resource may still be running.
        Failed = "failed",
        /// The resource has not been probed.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }

    /// The action of a plan step, and the reliability of its predicted time.
    #[derive(Default)]
    pub enum PlanStepKind {
        /// The ledger takes a decision.
        Decision = "decision",
        /// The services stop. The prediction is the measured time of an earlier stop.
        MeasuredStop = "measured-stop",
        /// The services stop. No stop has been measured, so the prediction is the stop budget.
        BudgetedStop = "budgeted-stop",
        /// The services start, and there is a prediction of how long that takes.
        KnownStart = "known-start",
        /// The services start. Nothing is known about how long that takes, so the plan counts zero.
        UnknownStart = "unknown-start",
        /// A value from a newer daemon.
        #[default]
        #[serde(other)]
        Other = "other",
    }
}

/// The effect of a decision on ticket ownership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum HolderChange {
    /// The site got the decision's ticket.
    Granted { site: String, term: u64 },
    /// The site released the decision's ticket, or lost it by a forced revoke.
    Ended { site: String, term: u64 },
    /// The site's session expired, so the site lost all its tickets.
    SiteLost { site: String },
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

impl From<&member::Participation> for Participation {
    fn from(participation: &member::Participation) -> Self {
        match participation {
            member::Participation::NoCluster => Self::Unformed,
            member::Participation::ConfirmingStore => Self::Confirming,
            member::Participation::Active => Self::Active,
            member::Participation::OutOfService(_) => Self::Excluded,
        }
    }
}

tierce_ticket::keywords! {
    #[derive(Default)]
    pub enum CopyState {
        /// The copy accepts writes.
        Primary = "primary",
        /// The copy has every acknowledged write.
        Synchronous = "synchronous",
        /// A takeover by this copy would stay within `max-loss`.
        Standby = "standby",
        /// The copy is too far behind to take over.
        Lagging = "lagging",
        /// The copy has writes that the primary lacks.
        Diverged = "diverged",
        /// The copy is being rewound or reseeded.
        Seeding = "seeding",
        /// The data store is replaying its log.
        Starting = "starting",
        /// The data store is not running.
        Stopped = "stopped",
        Empty = "empty",
        /// The copy's site or driver does not respond.
        #[default]
        #[serde(other)]
        Unknown = "unknown",
    }
}

/// What a daemon does once it has found that a restart would stop no service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestartMode {
    /// The daemon keeps running. An arbitrator supports only this mode.
    DryRun,
    /// The daemon executes the installed program, and keeps its process id.
    Exec,
    /// The daemon exits, because the service manager is about to start it again.
    Exit,
}
