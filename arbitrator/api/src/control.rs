//! The control socket: the requests of local clients and the replies of a daemon.
//!
//! Both sides send one JSON object per line over a unix socket. A client sends one [`Request`]. The
//! daemon answers with any number of [`Reply::Progress`] lines and one final line. Fields are only
//! ever added, and `apiVersion` names the format. `tierce ... -o json` prints the same views.
//!
//! Programs decide by enums and numbers. Sentences are for people.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

pub use tierce_ticket::configuration::Role;
pub use tierce_ticket::data::{Amount, Certainty, Loss, Rejoin, Unit};
use tierce_ticket::data::{Data, DataOp};
pub use tierce_ticket::entry::{LossPolicy, Mode, Proof, Regrant, SiteState};
use tierce_ticket::ids::{CopyName, SessionId};
pub use tierce_ticket::report::SambaReport;

use crate::check::Check;
use crate::finding::Finding;
use crate::safeguard::SafeguardView;
pub use crate::states::{
    CopyState, Health, HolderChange, Participation, ResourceState, StepKind, Suffrage, TicketState,
};
use crate::units::Span;

/// The format's name.
pub const API_VERSION: &str = "tierce/v1";
/// Longest line either side accepts: a status with 16,384 tickets stays below.
pub const MAX_LINE_BYTES: usize = 32 * 1024 * 1024;

/// One request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// [`API_VERSION`].
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// What is asked.
    #[serde(flatten)]
    pub ask: Ask,
}

impl From<Ask> for Request {
    fn from(ask: Ask) -> Self {
        Self { api_version: API_VERSION.to_owned(), ask }
    }
}

/// What a client may ask. Names are checked by the daemon.
///
/// As a call, it yields [`Done`]. The variants that yield a view are `non_exhaustive`, so other
/// crates can build them only through their typed requests in the module `query`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case", deny_unknown_fields)]
#[allow(missing_docs)] // the fields are the words of the command line
pub enum Ask {
    /// A [`StatusView`]; `linear`: as new as the ledger, else refused without a majority.
    #[non_exhaustive]
    Status { linear: bool },
    /// One [`TicketView`] with everything known.
    #[non_exhaustive]
    Ticket { name: String },
    /// Makes a ticket or changes its policy (fields left out keep their value or default).
    SetTicket { name: String, policy: PolicyView },
    /// Removes a free ticket.
    RemoveTicket { name: String },
    /// Grants; ends when the resources run at the site, or at the deadline.
    Grant { name: String, to: String, wait_ms: u64 },
    /// Revokes; ends when stopped and released.
    Revoke { name: String, note: String, wait_ms: u64 },
    /// A forced revoke: the voters let the lease of a holder that does not give up run out.
    ForcedRevoke { name: String, note: String, wait_ms: u64 },
    /// Moves; ends when the resources run at the successor.
    Move { name: String, to: String, note: String, wait_ms: u64 },
    /// Like `Move`, even if the successor reports a fault or the holder would not stop a resource.
    ForceMove { name: String, to: String, note: String, wait_ms: u64 },
    /// Calls a handover off.
    CancelMove { name: String, note: String },
    /// Holds in place.
    Hold { name: String, note: String },
    /// Lets a site take the ticket over although that loses so much of its data. `None`: any.
    AcceptLoss { name: String, to: String, amount: Option<Amount> },
    /// Rewinds or reseeds this site's copy; ends when it follows the primary.
    Rejoin { name: String, how: Rejoin },
    /// The agent of a node asks for the [`CopyFacts`] of all tickets. The answer waits up to a
    /// second while their situations are those in `unless`.
    #[non_exhaustive]
    Copies { node: String, unless: Vec<u64> },
    /// The agent of a node commits an operation on its copy, and gets that ticket's [`CopyFacts`].
    #[non_exhaustive]
    CommitCopy { name: String, op: Box<DataOp> },
    /// Ends a hold.
    Resume { name: String },
    /// A [`PlanView`] of a move, grant or revoke; changes nothing.
    #[non_exhaustive]
    Plan { name: String, to: Option<String> },
    /// Decisions, newest first.
    #[non_exhaustive]
    History { name: Option<String>, limit: u32 },
    /// Sets or removes an attribute of a site, or of a ticket at a site.
    SetAttribute { site: String, ticket: Option<String>, name: String, value: Option<String> },
    /// Records a passed drill that began at `site`. `at` counts seconds since 1970.
    RecordDrill { name: String, site: String, at: u64 },
    /// Records whether a failback returns the ticket to `site`.
    RecordEvacuated { name: String, site: String, evacuated: bool },
    /// Takes the lock of an evacuation, or releases it if there is no `note`.
    SetEvacuationLock { site: String, id: u64, note: Option<String> },
    /// Declares the state of a site.
    DeclareSite { site: String, state: SiteState, note: String },
    /// An operator's word that a lost site is down.
    ConfirmDown { site: String, note: String },
    /// Admits a member with a new store (R5a).
    Admit { member: String },
    /// Removes a voter.
    RemoveMember { member: String },
    /// This site makes a new certificate authority and moves all members to it.
    NewAuthority,
    /// This site goes on alone: all other members are gone for good. `unsigned`: also without the
    /// authority's folder, so that the others cannot be told to stop.
    GoAlone { unsigned: bool },
    /// Copies the flight recorder; answers with the path.
    Dump { reason: String },
    /// The state of the alerts. `test` first queues a test event for each of them.
    #[non_exhaustive]
    Alerts { test: bool },
    /// Reads the configuration file again.
    Reload,
    /// Ends the daemon: gives up tickets first when `release`.
    Stop { release: bool },
    /// Tenants of an arbitrator.
    #[non_exhaustive]
    TenantList,
    /// Takes in a tenant (its member directory is in the data directory already).
    TenantAdd { tenant: String },
    /// Ends service for a tenant; its data is kept unless `purge`.
    TenantRemove { tenant: String, purge: bool },
    /// This site of a pair takes the ticket without a majority; ends when the resources run.
    ForceGrant { name: String, wait_ms: u64 },
    /// This site stops the ticket's resources without a majority; ends when they have stopped.
    LocalRevoke { name: String, wait_ms: u64 },
}

/// One line of answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply {
    /// Not final: what it waits for, and until when.
    Progress {
        /// In words.
        text: String,
    },
    /// Final: done. `text` says what was done.
    Done(Done),
    /// Final: a status.
    Status(Box<StatusView>),
    /// Final: one ticket.
    Ticket(Box<TicketView>),
    /// Final: a plan.
    Plan(Box<PlanView>),
    /// Final: history.
    History {
        /// Newest first.
        decisions: Vec<DecisionView>,
    },
    /// Final: what the agent of a node needs to manage its copies.
    Copies {
        /// By the name of the ticket.
        tickets: BTreeMap<String, CopyFacts>,
    },
    /// Final: the alerts.
    Alerts {
        /// All of them.
        hooks: Vec<HookView>,
    },
    /// Final: tenants.
    Tenants {
        /// All of them.
        tenants: Vec<TenantView>,
    },
    /// Final: not done.
    Error(ErrorView),
}

/// The result of a command that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Done {
    /// What was done, in words.
    pub text: String,
    /// Term of a grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Ledger index of the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// Milliseconds that it took.
    #[serde(default)]
    pub took_ms: u64,
}

/// An error in its four parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{error}")]
pub struct ErrorView {
    /// Exit code of the command (operator's list: 1, 64, 69, 75, 78, 102, 105, 106, 107, 110,
    /// 112, 113, 124).
    pub code: u8,
    /// What happened.
    pub error: String,
    /// What follows from it.
    pub effect: String,
    /// How to look into it.
    pub inspect: Remedy,
    /// The safer way.
    pub safer: Remedy,
}

/// The state of a member and of the cluster as it sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StatusView {
    /// [`API_VERSION`].
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// How the cluster is.
    pub verdict: Health,
    /// One sentence: verdict, reason.
    pub summary: String,
    /// The reason alone.
    pub reason: String,
    /// The next command.
    pub next: Remedy,
    /// What is wrong, worst first. The first one makes the verdict, the summary and `next`.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Tenant.
    pub tenant: String,
    /// Member that answers.
    pub member: String,
    /// Its role.
    pub role: Role,
    /// Whether it takes part.
    pub standing: Participation,
    /// Leader of the ledger, if known.
    pub leader: Option<String>,
    /// Whether this member reaches a majority.
    pub quorate: bool,
    /// Last applied ledger index.
    pub applied: u64,
    /// Cluster identity.
    pub cluster: String,
    /// Digest of the equal part of the configuration.
    pub digest: String,
    /// Lease times.
    pub timing: BTreeMap<String, String>,
    /// Worst-case takeover, milliseconds, from the timing and the measured round trips.
    pub worst_takeover_ms: u64,
    /// Members.
    pub members: Vec<MemberView>,
    /// Tickets.
    pub tickets: Vec<TicketView>,
    /// What somebody should look at, newest first.
    pub alarms: Vec<AlarmView>,
    /// Days until this member's certificate ends.
    pub certificate_days: Option<f64>,
    /// Why this site's clock is not trusted, if the clock audit has found a fault.
    #[serde(default)]
    pub distrusted: Option<String>,
    /// Version of the daemon that answers.
    #[serde(default)]
    pub version: String,
    /// The order between tickets, by name. `None`: the daemon's release has no evacuations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<BTreeMap<String, OrderView>>,
    /// The evacuations that have begun and not ended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evacuations: Vec<EvacuationView>,
}

/// A ticket's place in an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderView {
    /// Its group.
    pub group: Option<String>,
    /// The tickets and groups that move before it.
    pub after: BTreeSet<String>,
    /// The length of the longest chain of tickets before it.
    pub rank: u32,
}

/// The lock of an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvacuationView {
    /// The site at which the command was typed.
    pub site: String,
    /// Identifies the command among those at that site.
    pub id: u64,
    /// What the command does and since when, in words.
    pub text: String,
}

/// A member as seen from the one that answers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    /// Name.
    pub name: String,
    /// Role.
    pub role: Role,
    /// Member number; 0 before founding.
    pub number: u32,
    /// Whether it votes.
    pub standing: Suffrage,
    /// Whether a connection is up.
    pub connected: bool,
    /// Voters that the answering member reaches and this one does not, by its own report.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cut_from: Vec<String>,
    /// Round trip in milliseconds.
    pub rtt_ms: Option<f64>,
    /// Site only: its session, if open.
    pub session: Option<u64>,
    /// Site only: what an operator has declared it to be.
    pub declared: Option<SiteState>,
    /// Time left on its promise to this site's session, milliseconds.
    pub promise_left_ms: Option<u64>,
    /// Why it does not promise, if so.
    pub refused: Option<String>,
    /// Addresses.
    pub addresses: Vec<String>,
    /// Whether its configuration digest equals ours; unknown for arbitrators.
    pub same_config: Option<bool>,
}

/// A ticket.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TicketView {
    /// Name.
    pub name: String,
    /// State.
    pub state: TicketState,
    /// Holder's site, as far as known.
    pub site: Option<String>,
    /// Term.
    pub term: Option<u64>,
    /// Since when, RFC 3339 UTC.
    pub since: String,
    /// When the state ends by itself (lease, window, wait), in words. Empty if it does not.
    pub until: String,
    /// Why it is so.
    pub because: String,
    /// What comes next.
    pub next: Remedy,
    /// Policy.
    pub policy: PolicyView,
    /// Layers that protect it at the member that answers: "L0 agent timer", "L1 kernel gate", ….
    pub protection: Vec<String>,
    /// Whether the guard is missing there.
    pub lacks_guard: bool,
    /// What protects each resource there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub safeguards: Vec<SafeguardView>,
    /// A cost of the configuration there. It does not change the verdict.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Finding>,
    /// Longest cut that never moves it, milliseconds.
    pub blip_budget_ms: u64,
    /// For each site, what prevents a grant there. Empty if nothing does.
    pub sites: BTreeMap<String, String>,
    /// Attributes as "site/name" or "name".
    pub attributes: BTreeMap<String, String>,
    /// Resources at the member that answers.
    pub resources: Vec<ResourceView>,
    /// Proof on which the present grant rests.
    pub proof: Option<Proof>,
    /// An operator holds it in place: it does not move by itself.
    #[serde(default)]
    pub held_in_place: bool,
    /// The last start that each site told of.
    #[serde(default)]
    pub starts: BTreeMap<String, StartView>,
    /// Routes that follow it at the member that answers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteView>,
    /// The copies of its data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyView>,
    /// The last drill that moved it there and back and passed, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drilled_at: Option<u64>,
    /// The milliseconds that the last planned moves took, by origin and then by destination.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub move_ms: BTreeMap<String, BTreeMap<String, u64>>,
    /// The sites to which a failback would return it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub evacuated_from: BTreeSet<String>,
    /// The Samba server under it, by site.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samba: BTreeMap<String, SambaReport>,
}

/// One site's copy of a ticket's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyView {
    /// Its name: `SITE`, or `SITE.NODE` at a site of many nodes.
    pub site: String,
    /// Its state.
    pub state: CopyState,
    /// What the next three numbers count.
    pub unit: Unit,
    /// How far it is behind the primary, by their last reports.
    pub behind: Option<u64>,
    /// What a diverged copy has that the primary lacks.
    pub own: Option<u64>,
    /// What a failover to it would lose now.
    pub loss: Option<u64>,
    /// How sure that loss is.
    pub certainty: Option<Certainty>,
    /// The state in words.
    pub detail: String,
}

impl CopyView {
    /// What a failover to it would lose now, if that is known.
    pub fn failover_loss(&self) -> Option<Loss> {
        Some(Loss { amount: self.unit.of(self.loss?), certainty: self.certainty? })
    }
}

/// What a site's member knows of a ticket's data. Only the site's own agents read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyFacts {
    /// The ledger's index when this was read.
    pub applied: u64,
    /// The ticket's data in the ledger.
    pub data: Data,
    /// The site's session.
    pub session: SessionId,
    /// The copies at the sites that may hold the ticket.
    pub copies: Vec<CopyName>,
    /// Those of them whose sites have a session.
    pub alive: Vec<CopyName>,
    /// A planned move of the ticket is under way.
    pub moves: bool,
    /// The lease time T.
    pub lease: Duration,
    /// A hash of what makes a copy's task look at once, such as the holder and the primary.
    pub situation: u64,
}

/// A route that follows a ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteView {
    /// "192.0.2.10/32".
    pub prefix: String,
    /// What announces it, in words.
    pub by: String,
    /// Routers that are to be told of it.
    pub peers: Vec<RoutePeer>,
    /// The checks of its speaker. A bad one means that a switch-over would fail.
    pub checks: Vec<Check>,
}

/// A router that is to be told of a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutePeer {
    /// Address, router id or name of the session.
    pub name: String,
    /// Whether the session is up.
    pub up: bool,
    /// Metric with which the route is announced to it; none: it is not.
    pub metric: Option<u32>,
    /// In words.
    pub state: String,
}

/// What a site told of a start that somebody had asked for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartView {
    /// Term of the grant.
    pub term: u64,
    /// How long it took, milliseconds; none: it failed.
    pub took_ms: Option<u64>,
}

/// A resource at this site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ResourceView {
    /// Name.
    pub id: String,
    /// Agent, as written.
    pub agent: String,
    /// State.
    pub state: ResourceState,
    /// Last result in words.
    pub last: String,
    /// Failures since the last success.
    pub failures: u32,
}

/// A ticket's policy in the words of the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PolicyView {
    /// Who starts a takeover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<Mode>,
    /// The proof that a grant needs after a loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regrant: Option<Regrant>,
    /// What happens to the services when the lease ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<LossPolicy>,
    /// Sites, most wanted first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefer: Option<Vec<String>>,
    /// "1h".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_move_per: Option<Span>,
    /// Required attributes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub require: Option<BTreeMap<String, String>>,
    /// "300ms".
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_budget: Option<Span>,
}

/// What a move, grant or revoke would do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanView {
    /// Ticket.
    pub ticket: String,
    /// From.
    pub from: Option<String>,
    /// To.
    pub to: Option<String>,
    /// The obstacle, if the change would be refused now.
    pub refused: Option<Finding>,
    /// Steps in order.
    pub steps: Vec<PlanStep>,
    /// Predicted outage, milliseconds.
    pub outage_ms: u64,
    /// What could be lost.
    pub loss_window: String,
    /// What may still run at the last holder. Empty if nothing is known to.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub risk: String,
    /// How to go back.
    pub undo: String,
}

/// One step of a plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanStep {
    /// Where.
    pub site: String,
    /// What.
    pub what: String,
    /// Predicted time, milliseconds.
    pub predicted_ms: u64,
    /// From what the prediction was made.
    pub basis: String,
    /// The same for programs.
    pub kind: StepKind,
}

/// One decision of the ledger.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DecisionView {
    /// Ledger index.
    pub index: u64,
    /// When, RFC 3339 UTC, by the leader's wall clock.
    pub at: String,
    /// Ticket, if it concerns one.
    pub ticket: Option<String>,
    /// What, in words.
    pub what: String,
    /// What it changed about holders.
    pub holder: HolderChange,
}

/// A program that sends alerts. The counts begin when its daemon starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookView {
    /// Its name.
    pub name: String,
    /// Events that it has sent.
    pub sent: u64,
    /// Events that it has failed to send, or that a full queue has dropped.
    pub lost: u64,
    /// Events that wait or are under way.
    pub waiting: u64,
    /// How its last run has failed. This never repeats its output, which may have secrets.
    pub failure: Option<String>,
    /// The last line of its last run.
    pub output: String,
}

/// An alarm.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlarmView {
    /// When, RFC 3339 UTC.
    pub at: String,
    /// What.
    pub text: String,
}

/// A tenant of an arbitrator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantView {
    /// Name.
    pub name: String,
    /// "serving", "waiting", "stopped", with why.
    pub state: String,
    /// Connections that are up.
    pub connected: u32,
    /// Tickets.
    pub tickets: u32,
    /// Renewals answered.
    pub renewals: u64,
    /// Connections refused by its quota.
    #[serde(default)]
    pub refused: u64,
    /// Datagrams dropped by its quota.
    pub over_quota: u64,
    /// Frames that waited because of its quota.
    #[serde(default)]
    pub delayed: u64,
    /// Bytes in its store.
    pub store_bytes: u64,
    /// Bytes of heap memory that it holds; none if the daemon does not count them.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// Messages refused because its memory budget had no room for them.
    #[serde(default)]
    pub over_memory: u64,
}
