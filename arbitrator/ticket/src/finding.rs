//! Problems found in a cluster. Status, doctor, screens, metrics and alerts all show the same list.

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

crate::keywords! {
    /// Sorts worst first.
    pub enum Severity {
        /// Clients get no answer from a service, or it may run at two sites.
        Critical = "critical",
        /// This member cannot know whether clients get an answer.
        Unknown = "unknown",
        /// The service is available, but the cluster has a fault.
        Degraded = "degraded",
    }
}

crate::keywords! {
    /// Among findings of one severity, the more urgent cause sorts first. The ledger stores the
    /// variant's index, so adding a variant changes the ledger's format.
    pub enum Cause {
        /// A resource does not stop.
        StopFailed = "stop-failed",
        /// The service runs at a site whose lease has ended.
        NoTicket = "no-ticket",
        /// This member reaches no majority.
        NoMajority = "no-majority",
        /// The holder was lost, and nothing proves yet that it is off.
        NoProof = "no-proof",
        /// The ticket has lost its holder.
        NoHolder = "no-holder",
        StartFailed = "start-failed",
        /// The holder does not run the service, or a part of it.
        NotRunning = "not-running",
        /// The service's interface is down, or no router knows its route.
        Unreachable = "unreachable",
        /// The service's DNS name may still point to another site.
        NameNotWritten = "name-not-written",
        Starting = "starting",
        /// The holder is stopping the service to give the ticket up.
        Moving = "moving",
        /// The ticket was revoked, or never granted.
        NotGranted = "not-granted",
        /// A copy has writes that the primary lacks, or both sites of a pair have had the ticket.
        Diverged = "diverged",
        /// A member does not answer.
        MemberLost = "member-lost",
        /// A member is connected and has no vote.
        NoVote = "no-vote",
        /// A probe or a gate handler fails, but the fault may lie with the site that runs it.
        ProbeFailed = "probe-failed",
        /// A standby could not run the service.
        StandbyUnfit = "standby-unfit",
        /// The service would not move by itself if its site were lost.
        NoFailover = "no-failover",
        /// A router or a name server is not up to date. Clients still find the service.
        PathLost = "path-lost",
        /// The configuration files disagree with each other or with the ledger.
        Config = "config",
        /// Any other fault of a site: fence device, node, guard, clock, certificate.
        Site = "site",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    pub cause: Cause,
    /// `None` unless the finding concerns exactly one ticket.
    pub ticket: Option<String>,
    /// One sentence that describes the problem.
    pub text: String,
    /// Advice for the operator, ending with a command if one helps.
    #[serde(rename = "next")]
    pub remedy: Remedy,
}

impl Finding {
    /// Returns a finding that concerns no single ticket.
    pub fn new(
        severity: Severity,
        cause: Cause,
        text: impl Into<String>,
        remedy: impl Into<Remedy>,
    ) -> Self {
        Self { severity, cause, ticket: None, text: text.into(), remedy: remedy.into() }
    }

    /// Returns a fault of a site that leaves the cluster degraded.
    pub fn site_fault(text: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self::new(Severity::Degraded, Cause::Site, text, remedy)
    }

    /// Returns a critical finding for a service that does not run at its holder.
    pub fn not_running(text: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self::new(Severity::Critical, Cause::NotRunning, text, remedy)
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; next: {}", self.text, self.remedy)
    }
}
