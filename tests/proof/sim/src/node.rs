//! A simulated machine: its member, disk, clock, guard and running services.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use tierce_ticket::command::CommandOutcome;
use tierce_ticket::configuration::Role;
use tierce_ticket::ids::{MemberName, PersistId, RequestId, SessionId, StoreId, Term, TicketId};
use tierce_ticket::member::{Alarm, Effect, Member};
use tierce_ticket::message::{Envelope, Lane};
use tierce_ticket::remote_fencing::PowerOffPolicy;
use tierce_ticket::time::HolderTime;

use crate::clock::Clock;
use crate::disk::Disk;

/// A service that runs under a ticket. It outlives a crash of the agent: only a stop, the guard or
/// a power loss ends it.
#[derive(Clone, Copy, Debug)]
pub struct RunningService {
    pub term: Term,
    /// The holder has ordered the stop.
    pub is_stopping: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum StopDuration {
    /// Uniformly random between zero and the stop budget.
    WithinBudget,
    AtBudget,
    /// Ten times the stop budget.
    OverBudget,
    /// The service cannot stop, like a root file system, so the guard resets the node.
    UntilReset,
}

/// An outgoing message that must not be sent before a write is durable.
#[derive(Debug)]
pub(crate) struct DeferredSend {
    pub(crate) required_write: PersistId,
    pub(crate) recipient: usize,
    pub(crate) lane: Lane,
    pub(crate) envelope: Envelope,
}

#[derive(Debug)]
pub(crate) struct QueuedMessage {
    pub(crate) sender: usize,
    pub(crate) link_generation: u64,
    pub(crate) envelope: Envelope,
}

/// One simulated machine. In this simulator, each site and each arbitrator has exactly one.
#[derive(Debug)]
pub struct Node {
    pub name: MemberName,
    pub role: Role,
    pub clock: Clock,
    /// `None` while the process is down.
    pub member: Option<Member>,
    /// The member's process is stopped, as by SIGSTOP. The guard, the services and the clocks keep
    /// running.
    pub is_member_frozen: bool,
    /// The hypervisor has stopped the whole guest: agent, guard, services and clocks.
    pub is_guest_paused: bool,
    /// Incremented at each start and crash, to invalidate events scheduled before it.
    pub incarnation: u64,
    pub disk: Disk,
    pub pending_effects: VecDeque<Effect>,
    pub(crate) deferred_sends: Vec<DeferredSend>,
    pub running_services: BTreeMap<TicketId, RunningService>,
    /// The lease deadline that the guard last received for each ticket, on the node's clock.
    pub guard_deadlines: BTreeMap<TicketId, HolderTime>,
    pub session_deadline: HolderTime,
    /// Tickets that session renewals do not extend: those under a forced revoke, and those
    /// inherited from an earlier agent.
    pub unrenewed_tickets: BTreeSet<TicketId>,
    pub stop_duration: StopDuration,
    /// Simulates a hang of the agent's service runner, which then neither reports that it is
    /// healthy nor completes stops.
    pub is_runner_hung: bool,
    /// Messages that arrived while the node was frozen or paused.
    pub(crate) message_backlog: Vec<QueuedMessage>,
    /// Peers that connected or disconnected while the agent was not running.
    pub missed_peer_changes: BTreeSet<usize>,
    pub command_outcomes: BTreeMap<RequestId, CommandOutcome>,
    pub alarms: Vec<Alarm>,
    /// Whether the site reports itself as ready to take over tickets. It reports once per session.
    pub is_ready_for_takeover: bool,
    pub withholds_readiness_report: bool,
    pub readiness_sent_for: Option<SessionId>,
    /// Incremented whenever the timer is set, so that earlier wake-ups are ignored.
    pub current_timer_id: u64,
    pub fenceable_sites: BTreeMap<MemberName, PowerOffPolicy>,
}

impl Node {
    /// The node starts out down, with an empty disk.
    pub fn new(name: MemberName, role: Role, clock: Clock, store: StoreId) -> Self {
        Self {
            name,
            role,
            clock,
            member: None,
            is_member_frozen: false,
            is_guest_paused: false,
            incarnation: 0,
            disk: Disk::new(store),
            pending_effects: VecDeque::new(),
            deferred_sends: Vec::new(),
            running_services: BTreeMap::new(),
            guard_deadlines: BTreeMap::new(),
            session_deadline: HolderTime::default(),
            unrenewed_tickets: BTreeSet::new(),
            stop_duration: StopDuration::WithinBudget,
            is_runner_hung: false,
            message_backlog: Vec::new(),
            missed_peer_changes: BTreeSet::new(),
            command_outcomes: BTreeMap::new(),
            alarms: Vec::new(),
            is_ready_for_takeover: true,
            withholds_readiness_report: false,
            readiness_sent_for: None,
            current_timer_id: 0,
            fenceable_sites: BTreeMap::new(),
        }
    }

    pub fn is_responsive(&self) -> bool {
        self.member.is_some() && !self.is_member_frozen && !self.is_guest_paused
    }
}
