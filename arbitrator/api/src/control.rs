//! The control socket: the requests of local clients and the replies of a daemon.
//!
//! Both sides send one JSON object per line over a unix socket. A client sends one [`Request`]. The
//! daemon answers with any number of [`Reply::Progress`] lines and one final line. Fields are only
//! ever added, and `apiVersion` names the format. `tierce ... -o json` prints the same views.
//!
//! Programs should rely on the enums and numbers. The text fields are for people.

mod operation;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tierce_remedy::Remedy;

pub use tierce_ticket::configuration::Role;
pub use tierce_ticket::data::{Certainty, LogAmount, Loss, Maintenance, RejoinPolicy, Unit};
pub use tierce_ticket::entry::{FailoverMode, LossPolicy, Proof, RegrantCondition, SiteState};
pub use tierce_ticket::report::SambaReport;
pub use tierce_ticket::trail::{Actor, ChangeRecord, ValueChange};

pub use self::operation::ControlOp;
pub use crate::certificates::{AuthorityView, CertificateView};
use crate::check::Check;
pub use crate::copies::{CopyFacts, CopyView};
use crate::credential::Credential;
use crate::finding::Finding;
use crate::headroom::{HeadroomView, LapseView, LinkMeasurement};
use crate::safeguard::SafeguardView;
pub use crate::states::{
    CopyState, Health, HolderChange, Participation, PlanStepKind, ResourceState, RestartMode,
    TicketState, VotingStatus,
};
use crate::units::Span;

pub const API_VERSION: &str = "tierce/v1";
/// The longest line that either side accepts. A status with the maximum of 16,384 tickets fits.
pub const MAX_LINE_BYTES: usize = 32 * 1024 * 1024;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    /// Clients set this to `API_VERSION`.
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    /// Set by a standby agent that forwards the request. It is ignored in any other request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarded_for: Option<Caller>,
    #[serde(flatten)]
    pub operation: ControlOp,
}

/// The client of a request, as the daemon on its machine has identified it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    pub actor: Actor,
    /// The client's `TIERCE_NOTE`, or empty.
    pub note: String,
}

impl From<ControlOp> for Request {
    fn from(operation: ControlOp) -> Self {
        Self { api_version: API_VERSION.to_owned(), forwarded_for: None, operation }
    }
}

/// One line from the daemon. Every variant except `Progress` ends the exchange.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub enum Reply {
    /// Tells the operator what the daemon is waiting for, and until when.
    Progress {
        text: String,
    },
    Done(CommandSuccess),
    Status(Box<StatusView>),
    Ticket(Box<TicketView>),
    Plan(Box<PlanView>),
    History {
        /// Newest first.
        decisions: Vec<DecisionView>,
    },
    /// The state that a node's agent needs to manage its copies.
    Copies {
        /// By the name of the ticket.
        tickets: BTreeMap<String, CopyFacts>,
    },
    Alerts {
        hooks: Vec<AlertHookView>,
    },
    Links {
        links: Vec<LinkMeasurement>,
    },
    Credential(Box<Credential>),
    Tenants {
        tenants: Vec<TenantView>,
    },
    Error(ErrorView),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandSuccess {
    /// Describes the result to the operator.
    pub text: String,
    /// Set if the command granted a ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// Ledger index of the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    #[serde(default)]
    pub took_ms: u64,
}

/// A failed request, in the four parts that the command line prints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{error}")]
pub struct ErrorView {
    /// One of the documented exit codes: 1, 64, 69, 75, 78, 102, 105, 106, 107, 110, 112, 113 or
    /// 124.
    #[serde(rename = "code")]
    pub exit_code: u8,
    pub error: String,
    /// The state that the failure leaves behind.
    pub effect: String,
    /// A step that helps to diagnose the failure.
    pub inspect: Remedy,
    #[serde(rename = "safer")]
    pub safer_alternative: Remedy,
}

/// The state of a member, and that member's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StatusView {
    #[serde(rename = "apiVersion")]
    pub api_version: String,
    #[serde(rename = "verdict")]
    pub health: Health,
    /// One sentence that combines `health` and `reason`.
    pub summary: String,
    pub reason: String,
    /// The recommended next step. Empty if there is nothing to do.
    #[serde(rename = "next")]
    pub remedy: Remedy,
    /// Most severe first. The first finding determines `health`, `summary` and `remedy`.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Risks that do not affect `health`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Finding>,
    /// The keys in which the compared sites differ from each other, or this site from the ledger.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<crate::differences::DifferenceView>,
    /// The sites whose keys this site knows, including itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compared_sites: Vec<String>,
    pub tenant: String,
    /// The name of the member that produced this view.
    pub member: String,
    pub role: Role,
    #[serde(rename = "standing")]
    pub participation: Participation,
    /// Leader of the ledger, if known.
    pub leader: Option<String>,
    /// True if this member reaches a majority of the voters.
    pub quorate: bool,
    #[serde(rename = "applied")]
    pub applied_index: u64,
    #[serde(rename = "cluster")]
    pub cluster_id: String,
    /// A hash of the settings that must be equal at all sites.
    #[serde(rename = "digest")]
    pub config_digest: String,
    /// The lease times by name, formatted for display.
    pub timing: BTreeMap<String, String>,
    /// The longest time that a takeover needs after a crash, calculated from the lease times and
    /// the measured round trips.
    pub worst_takeover_ms: u64,
    pub members: Vec<MemberView>,
    pub tickets: Vec<TicketView>,
    /// Newest first.
    pub alarms: Vec<AlarmView>,
    #[serde(rename = "certificate_days")]
    pub certificate_days_left: Option<f64>,
    /// One entry for each key in the ledger's list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<CertificateView>,
    /// `None` if no machine has reported that it has the certificate authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<AuthorityView>,
    /// The local clock runs too slowly, so this site takes no ticket (S4).
    #[serde(default)]
    pub distrusts_clock: bool,
    /// The daemon's software version.
    #[serde(default)]
    pub version: String,
    /// The order in which an evacuation moves the tickets, by ticket name. `None` if the daemon's
    /// version does not support evacuations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "order")]
    pub evacuation_order: Option<BTreeMap<String, EvacuationOrderView>>,
    /// Only evacuations that are still in progress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evacuations: Vec<EvacuationView>,
}

/// A ticket's place in an evacuation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvacuationOrderView {
    pub group: Option<String>,
    /// The tickets and groups that must move before this ticket.
    pub after: BTreeSet<String>,
    /// The length of the longest chain of tickets that move before this one.
    pub rank: u32,
}

/// A running evacuation. Its record in the ledger acts as a lock that keeps a second evacuation
/// from starting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvacuationView {
    /// The site at which the command was run.
    pub site: String,
    /// Identifies the command among those at that site.
    pub id: u64,
    /// Describes the command and its start time to operators.
    pub text: String,
}

/// A member as observed by the responding member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    pub name: String,
    pub role: Role,
    /// Zero until the cluster is founded.
    #[serde(rename = "number")]
    pub id: u32,
    #[serde(rename = "standing")]
    pub voting_status: VotingStatus,
    pub connected: bool,
    /// Voters that the responding member reaches, but that this member reports as unreachable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "cut_from")]
    pub unreachable_voters: Vec<String>,
    pub rtt_ms: Option<f64>,
    /// `None` for an arbitrator, or for a site without an open session.
    pub session: Option<u64>,
    /// Set by an operator. `None` for an arbitrator.
    #[serde(rename = "declared")]
    pub declared_state: Option<SiteState>,
    /// The time left on this member's promise to the responding site's session.
    pub promise_left_ms: Option<u64>,
    /// Set if the member refuses lease renewals.
    #[serde(rename = "refused")]
    pub refusal_reason: Option<String>,
    pub addresses: Vec<String>,
    /// Compares the member's configuration digest with the local one. `None` for arbitrators.
    pub same_config: Option<bool>,
    /// `None` for an arbitrator, and for a site that is not connected or has no lease yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headroom: Option<HeadroomView>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TicketView {
    pub name: String,
    pub state: TicketState,
    /// The holder's site, as far as the responding member knows.
    pub site: Option<String>,
    pub term: Option<u64>,
    /// The time of the last change, as RFC 3339 in UTC.
    pub since: String,
    /// Tells the operator when the current state will end by itself, for example because a lease
    /// expires. Empty if it will not.
    pub until: String,
    #[serde(rename = "because")]
    pub reason: String,
    #[serde(rename = "next")]
    pub remedy: Remedy,
    pub policy: PolicyView,
    /// The protection layers at the responding member, such as "L0 agent timer" or "L1 kernel
    /// gate".
    pub protection: Vec<String>,
    /// True if the responding member runs without a guard.
    pub lacks_guard: bool,
    /// One entry for each resource at the responding member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub safeguards: Vec<SafeguardView>,
    /// A drawback of the responding member's configuration. It does not affect the overall health.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<Finding>,
    /// The longest network outage that never moves the ticket.
    pub blip_budget_ms: u64,
    /// For each way in which a holder can fail to serve, the longest time until it begins to hand
    /// the ticket to a fit site (G1). The times follow from the responding member's configuration.
    /// Empty if the ticket does not move by itself.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub handover_bounds_ms: BTreeMap<String, u64>,
    /// The longest time for which routers keep the route of a lost holder. Clients wait that long
    /// if a router does not compare the sites' metrics. `None` unless the agent announces a route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_expiry_ms: Option<u64>,
    /// The ticket's probes at the responding member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub probes: Vec<ProbeView>,
    /// The holder's headroom for this ticket's stop budget.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headroom: Option<HeadroomView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_lapse: Option<LapseView>,
    /// Maps each site to the reason why it cannot get the ticket, or to an empty string if it can.
    #[serde(rename = "sites")]
    pub grant_blockers: BTreeMap<String, String>,
    /// Keys have the form "site/name" or "name".
    pub attributes: BTreeMap<String, String>,
    /// The ticket's resources at the responding member. Those at other sites are not listed.
    pub resources: Vec<ResourceView>,
    /// The evidence that no previous holder still runs the services, on which the current grant was
    /// based.
    pub proof: Option<Proof>,
    /// True while an operator has suspended automatic moves.
    #[serde(default)]
    pub held_in_place: bool,
    /// The last start that each site has reported, by site.
    #[serde(default)]
    pub starts: BTreeMap<String, ServiceStartView>,
    /// The ticket's routes at the responding member. Those at other sites are not listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteView>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<CopyView>,
    /// The last passed drill that moved the ticket away and back, in seconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drilled_at: Option<u64>,
    /// The milliseconds that the last planned moves took, by origin and then by destination.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[serde(rename = "move_ms")]
    pub move_durations_ms: BTreeMap<String, BTreeMap<String, u64>>,
    /// The sites to which a failback would return the ticket.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub evacuated_from: BTreeSet<String>,
    /// The state of the ticket's Samba server, by site.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub samba: BTreeMap<String, SambaReport>,
    /// The borrowers at the responding member. `None` unless it lends the ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub borrowers: Option<BorrowersView>,
    /// The names of the borrowers' credentials, by site.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub credentials: BTreeMap<String, Vec<String>>,
}

/// The programs that borrow a ticket at one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BorrowersView {
    pub seats: u32,
    pub running: u32,
    pub waiting: u32,
}

/// A `[[ticket.probe]]` and its last result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeView {
    pub url: String,
    /// The certificate authorities of an HTTPS probe. `None` stands for those of the system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<std::path::PathBuf>,
    /// Only the holder runs the probe, so it cannot follow the service through a drill.
    pub is_holder_only: bool,
    /// The last result for the operator, or the reason that the probe does not run.
    pub state: String,
}

/// A route that follows a ticket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteView {
    /// In CIDR notation, such as "192.0.2.10/32".
    pub prefix: String,
    #[serde(rename = "by")]
    pub announcer: String,
    pub peers: Vec<RoutePeer>,
    /// The health checks of the routing daemon that announces the route. A bad one means that a
    /// switch-over would fail.
    pub checks: Vec<Check>,
}

/// A router that should receive the route.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutePeer {
    /// The router's address, its router id, or the name of the routing session with it.
    pub name: String,
    pub up: bool,
    /// `None` if the route is not announced to this peer.
    pub metric: Option<u32>,
    pub state: String,
    /// The session is established, but not for the route's address family.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_address_family: bool,
}

/// A site's report on starting a ticket's services at an operator's request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStartView {
    pub term: u64,
    /// `None` if the start failed.
    pub took_ms: Option<u64>,
}

/// A resource at this site.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ResourceView {
    pub id: String,
    /// The resource agent's name, as written in the configuration.
    pub agent: String,
    pub state: ResourceState,
    #[serde(rename = "last")]
    pub last_result: String,
    /// Failures since the last success.
    pub failures: u32,
}

/// A ticket's policy, with the keys of the configuration file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct PolicyView {
    /// Decides whether a takeover is automatic or needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<FailoverMode>,
    /// The proof that is required before the ticket is granted again after its holder was lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regrant: Option<RegrantCondition>,
    /// What the site does with the services when it loses the lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<LossPolicy>,
    /// Site names, most preferred first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "prefer")]
    pub preferred_sites: Option<Vec<String>>,
    /// The minimum time between two automatic moves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "one-move-per")]
    pub min_move_interval: Option<Span>,
    /// The attribute values that a site needs to receive the ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "require")]
    pub required_attributes: Option<BTreeMap<String, String>>,
    /// The time allowed for stopping the ticket's resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_budget: Option<Span>,
}

/// The dry run of a move, grant or revoke.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanView {
    pub ticket: String,
    /// `None` if the ticket has no holder.
    pub from: Option<String>,
    /// `None` for a revoke.
    pub to: Option<String>,
    /// The obstacle, if the change would be refused now.
    #[serde(rename = "refused")]
    pub refusal: Option<Finding>,
    pub steps: Vec<PlanStep>,
    /// The predicted time for which the service is unavailable. The real outage may be longer.
    pub outage_ms: u64,
    /// Describes the data that could be lost.
    pub loss_window: String,
    /// Describes services that may still run at the last holder. Empty if none are known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub risk: String,
    /// How the service at `to` differs from that at `from`, unless a site has accepted it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<crate::differences::DifferenceView>,
    /// Tells the operator how to reverse the change.
    pub undo: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PlanStep {
    pub site: String,
    #[serde(rename = "what")]
    pub description: String,
    pub predicted_ms: u64,
    /// Explains the source of `predicted_ms` to operators.
    pub basis: String,
    /// The machine-readable form of `description` and `basis`.
    pub kind: PlanStepKind,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DecisionView {
    pub index: u64,
    /// RFC 3339 in UTC, by the leader's wall clock.
    #[serde(rename = "at")]
    pub decided_at: String,
    pub ticket: Option<String>,
    #[serde(rename = "what")]
    pub description: String,
    #[serde(rename = "holder")]
    pub holder_change: HolderChange,
    /// Set if the row is a record of the audit trail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Box<ChangeRecord>>,
}

/// A program that sends alerts. The counters count events since the daemon started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlertHookView {
    pub name: String,
    pub sent: u64,
    /// Events that failed to send, or that were dropped from a full queue.
    pub lost: u64,
    /// Events that are queued or being sent.
    pub waiting: u64,
    /// Never includes the program's output, which may contain secrets.
    #[serde(rename = "failure")]
    pub last_failure: Option<String>,
    /// The final line that the program printed in its most recent run.
    #[serde(rename = "output")]
    pub last_output: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct AlarmView {
    /// RFC 3339 in UTC.
    #[serde(rename = "at")]
    pub raised_at: String,
    pub text: String,
}

/// A tenant of an arbitrator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TenantView {
    pub name: String,
    /// "serving", "waiting" or "stopped", with the reason.
    pub state: String,
    #[serde(rename = "connected")]
    pub connection_count: u32,
    #[serde(rename = "tickets")]
    pub ticket_count: u32,
    pub renewals: u64,
    /// Counts only the connections that were refused because of the tenant's quota.
    #[serde(default)]
    #[serde(rename = "refused")]
    pub refused_connections: u64,
    #[serde(rename = "over_quota")]
    pub datagrams_over_quota: u64,
    /// Counts only delays due to the tenant's quota.
    #[serde(default)]
    #[serde(rename = "delayed")]
    pub delayed_frames: u64,
    pub store_bytes: u64,
    /// Heap memory. `None` if the daemon does not track it.
    #[serde(default)]
    pub memory_bytes: Option<u64>,
    /// Messages refused because the tenant's memory budget was exhausted.
    #[serde(default)]
    #[serde(rename = "over_memory")]
    pub messages_over_memory: u64,
}
