//! The holder keeps a site's session and leases, and decides when the resources that depend on a
//! ticket may run and must stop (R12 to R18).
//!
//! The holder counts from when it *sent* a renewal, and a voter from when it *received* it, so the
//! holder's lease always ends before the voter's promise (I1). For each voter, the holder keeps the
//! end of the lease from the newest acknowledged renewal. The lease deadline D is the latest
//! instant that a majority of these leases reach (R12).
//!
//! A renewal response extends all tickets, except those that it lists as under a forced revoke.
//! Such a ticket keeps the lease that it had from that voter before the voter first listed it.
//!
//! The holder only decides, and the node executes its commands. `Run` and `Stop` go to the resource
//! runner. Lease deadlines go to the guard and the kernel gate, which enforce them even if this
//! code hangs. Status output calls these protections layers L0 to L2.

mod clock;
mod digest;
mod lease;
mod previous_lease;
mod registry_sync;
mod renewal;
mod tick;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub(crate) use self::previous_lease::PreviousLease;
use crate::audit::{ClockAudit, ClockDeviation};
use crate::ids::{
    ConfigIndex, Incarnation, LogIndex, MemberId, MemberName, RenewalSeq, SessionId, Term, TicketId,
};
use crate::message::{RenewRefusal, RenewRequest};
use crate::registry::Ticket;
use crate::registry::{Registry, SessionState};
use crate::time::HolderTime;
use crate::timing::Timing;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The lease ends and was not renewed (R14).
    LeaseEnding,
    Handover,
    RevokedByForce,
    /// The ledger no longer shows this session as the holder under this term.
    NoLongerHeld,
    /// The site is releasing all tickets in order to close its session.
    Leaving,
    /// The node's clock runs too slowly (S4).
    ClockDistrusted,
    /// The member takes no part in the cluster any more, for this reason.
    OutOfService(String),
}

/// An instruction from the holder to the node's resource runner, guard or gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderCommand {
    /// The resources that depend on the ticket may run (R13, R18).
    Run {
        ticket: TicketId,
        /// The fencing token, passed to every resource agent and fence device.
        term: Term,
    },
    /// The ticket's dependents must stop.
    Stop {
        ticket: TicketId,
        /// The term under which the resources have been running.
        term: Term,
        reason: StopReason,
        /// The guard enforces the stop from this instant.
        deadline: HolderTime,
    },
    /// This site no longer holds the ticket under `term`, so the node can drop its state.
    Forget { ticket: TicketId, term: Term },
    /// This site is the target of a move. It may prepare, but must not start anything yet.
    Prepare { ticket: TicketId },
    /// The lease deadline has changed for all tickets that are not under a forced revoke.
    SetSessionDeadline { deadline: HolderTime },
    /// Gives a ticket under a forced revoke its own lease deadline. The session's deadline no
    /// longer applies to it.
    SetTicketDeadline { ticket: TicketId, deadline: HolderTime },
}

/// Work that the member sends to the leader or the voters on the holder's behalf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HolderRequest {
    /// Carries the site's earlier session to supersede, if there is one.
    OpenSession(Option<SessionId>),
    CloseSession(SessionId),
    /// Release a stopped ticket (R17).
    Release(TicketId, SessionId, Term),
    /// Send a renewal to every voter.
    Renew(RenewRequest),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServicePhase {
    /// Granted to an earlier session of this site, whose services may still be running (R17).
    Inherited,
    Stopped,
    /// `Run` has been issued.
    Running,
    /// `Stop` has been issued, and the runner has not confirmed it yet.
    Stopping,
}

#[derive(Clone, Debug)]
struct HeldTicket {
    term: Term,
    stop_budget: Duration,
    /// Set for a manual ticket with the loss policy `freeze`, whose resources keep running when the
    /// lease ends.
    runs_without_lease: bool,
    phase: ServicePhase,
    /// Each voter's lease expiry from before that voter first reported the ticket's forced revoke.
    lease_ends_before_revoke: BTreeMap<MemberId, Option<HolderTime>>,
    /// The deadline of a ticket under a forced revoke, fixed when the session is superseded or a
    /// second voter joins. Both events set `carried_over_deadline`, which would otherwise extend
    /// the ticket's lease.
    fixed_revoke_deadline: Option<HolderTime>,
    release_requested_at: Option<HolderTime>,
    announced_deadline: Option<HolderTime>,
    /// While this is set, the ticket is *parked*: `Holder::tick` skips it.
    wake_condition: Option<WakeCondition>,
}

/// Ticks skip a *parked* ticket until this condition is met. An input that concerns the ticket
/// always wakes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WakeCondition {
    /// The ticket is running. It wakes when the lease leaves only this stop budget for stopping it.
    LeaseEnding(Duration),
    /// The pending release is requested again at this instant.
    ReleaseRetry(HolderTime),
    /// No timer: the ticket is stopping, or runs regardless of the lease.
    InputOnly,
}

#[derive(Clone, Debug, Default)]
struct VoterLease {
    pending_renewals: VecDeque<(RenewalSeq, HolderTime)>,
    /// When the voter's next promise is overdue (S1). `None` until its first promise.
    overdue_at: Option<HolderTime>,
    expires_at: Option<HolderTime>,
    rtt: Option<Duration>,
    last_refusal: Option<RenewRefusal>,
    renewal_counts: RenewalCounts,
}

/// Counts of the renewals sent to a voter and of their outcomes, for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RenewalCounts {
    pub sent: u64,
    pub promised: u64,
    pub refused: u64,
}

/// The holder's view of one voter, for status and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterLeaseStatus {
    pub voter: MemberId,
    pub expires_at: Option<HolderTime>,
    /// Measured on the most recent response.
    pub rtt: Option<Duration>,
    /// Cleared by the next promise.
    pub last_refusal: Option<RenewRefusal>,
    pub renewal_counts: RenewalCounts,
}

/// The state machine that keeps a site's session and decides when its tickets' dependents may run.
#[derive(Clone, Debug)]
pub struct Holder {
    site: MemberName,
    incarnation: Incarnation,
    timing: Timing,
    voters: BTreeSet<MemberId>,
    local_config_index: ConfigIndex,
    /// The index of the newest configuration that a renewal response or the local log has shown. It
    /// falls back to the committed one if another entry is committed at that index.
    newest_known_config_index: ConfigIndex,
    /// Entries up to this index are committed, and this member's copy of them is final.
    applied_index: LogIndex,
    committed_config_index: ConfigIndex,
    session: Option<SessionId>,
    session_to_supersede: Option<SessionId>,
    previous_lease: Option<PreviousLease>,
    carried_over_deadline: Option<HolderTime>,
    lease_deadline: Option<HolderTime>,
    announced_deadline: Option<HolderTime>,
    leases_by_voter: BTreeMap<MemberId, VoterLease>,
    held_tickets: BTreeMap<TicketId, HeldTicket>,
    incoming_move_tickets: BTreeSet<TicketId>,
    /// Tickets that an operator has revoked here without a majority.
    locally_revoked_tickets: BTreeSet<TicketId>,
    next_renewal_seq: RenewalSeq,
    /// When the next periodic renewal is due. A retry may come earlier.
    next_renewal_at: HolderTime,
    earliest_retry_at: HolderTime,
    session_opened_at: HolderTime,
    next_session_request_at: HolderTime,
    last_healthy_at: Option<HolderTime>,
    clock_audit: ClockAudit,
    suspected_pause: Option<clock::SuspectedPause>,
    distrusts_clock: bool,
    out_of_service_reason: Option<String>,
    is_leaving: bool,
    has_left: bool,
    /// All other tickets are *parked*: they are skipped until their `WakeCondition` is met. A tick
    /// therefore costs no more for ten thousand running tickets than for one.
    tickets_checked_each_tick: BTreeSet<TicketId>,
    /// For each stop budget, the number of running tickets that ticks skip until the lease nears
    /// its end. Those with the longest budget must wake first.
    parked_count_by_stop_budget: BTreeMap<Duration, usize>,
    release_retries: BTreeSet<(HolderTime, TicketId)>,
    queued_commands: VecDeque<HolderCommand>,
    queued_requests: VecDeque<HolderRequest>,
    clock_deviations: VecDeque<ClockDeviation>,
}

impl Holder {
    /// The holder requests no session until `record_health` has been called (R15).
    pub fn new(site: MemberName, incarnation: Incarnation, timing: Timing) -> Self {
        Self {
            site,
            incarnation,
            timing,
            voters: BTreeSet::new(),
            local_config_index: ConfigIndex(0),
            newest_known_config_index: ConfigIndex(0),
            applied_index: LogIndex(0),
            committed_config_index: ConfigIndex(0),
            session: None,
            session_to_supersede: None,
            previous_lease: None,
            carried_over_deadline: None,
            lease_deadline: None,
            announced_deadline: None,
            leases_by_voter: BTreeMap::new(),
            held_tickets: BTreeMap::new(),
            incoming_move_tickets: BTreeSet::new(),
            locally_revoked_tickets: BTreeSet::new(),
            next_renewal_seq: RenewalSeq(1),
            next_renewal_at: HolderTime::default(),
            earliest_retry_at: HolderTime::default(),
            session_opened_at: HolderTime::default(),
            next_session_request_at: HolderTime::default(),
            last_healthy_at: None,
            clock_audit: ClockAudit::default(),
            suspected_pause: None,
            distrusts_clock: false,
            out_of_service_reason: None,
            is_leaving: false,
            has_left: false,
            tickets_checked_each_tick: BTreeSet::new(),
            parked_count_by_stop_budget: BTreeMap::new(),
            release_retries: BTreeSet::new(),
            queued_commands: VecDeque::new(),
            queued_requests: VecDeque::new(),
            clock_deviations: VecDeque::new(),
        }
    }

    /// The open session, once the ledger has it.
    pub fn session(&self) -> Option<SessionId> {
        self.session
    }
    /// The latest instant that the leases of a majority reach (R12), or `None` until a majority has
    /// promised.
    pub fn lease_deadline(&self) -> Option<HolderTime> {
        self.lease_deadline
    }
    /// Returns true once the session has closed after `start_leaving`.
    pub fn has_left(&self) -> bool {
        self.has_left
    }
    pub fn voter_leases(&self) -> impl Iterator<Item = VoterLeaseStatus> + '_ {
        self.voters.iter().map(|voter| {
            let lease = self.leases_by_voter.get(voter).cloned().unwrap_or_default();
            VoterLeaseStatus {
                voter: *voter,
                expires_at: lease.expires_at,
                rtt: lease.rtt,
                last_refusal: lease.last_refusal,
                renewal_counts: lease.renewal_counts,
            }
        })
    }
    pub fn poll_command(&mut self) -> Option<HolderCommand> {
        self.queued_commands.pop_front()
    }
    pub fn poll_request(&mut self) -> Option<HolderRequest> {
        self.queued_requests.pop_front()
    }
    pub fn poll_clock_deviation(&mut self) -> Option<ClockDeviation> {
        self.clock_deviations.pop_front()
    }

    /// The caller passes the newest configuration in the local log, whether it is committed or not.
    pub fn set_configuration(
        &mut self,
        index: ConfigIndex,
        voters: BTreeSet<MemberId>,
        timing: Timing,
    ) {
        // When one voter becomes two, the new voter has promised nothing yet, which would end the
        // lease. Keeping the current deadline is safe, because every majority of the two includes
        // the old voter, whose promise still holds.
        if self.voters.len() == 1 && voters.len() == 2 && self.voters.is_subset(&voters) {
            self.fix_forced_revoke_deadlines();
            self.carried_over_deadline = self.lease_deadline;
        }
        self.local_config_index = index;
        self.note_config_index_seen(index);
        self.leases_by_voter.retain(|voter, _| voters.contains(voter));
        self.voters = voters;
        self.timing = timing;
        self.recompute_lease_deadline();
        self.wake_all_tickets();
    }

    /// Records that the main loop and the runner respond. Without regular calls, the holder stops
    /// renewing (R15).
    pub fn record_health(&mut self, now: HolderTime) {
        let was_healthy = self.can_stop_services(now);
        self.last_healthy_at = Some(now);
        if !was_healthy && self.can_stop_services(now) {
            self.expedite_session_request();
        }
    }

    /// Requests a session now instead of one renewal period later. Call it when an obstacle to
    /// opening one may have gone.
    pub fn expedite_session_request(&mut self) {
        if self.session.is_none() {
            self.next_session_request_at = HolderTime::default();
        }
    }

    /// Returns true if the last `record_health` is recent (R15): within the response timeout, or
    /// within the lesser of one second and half the lease.
    pub fn can_stop_services(&self, now: HolderTime) -> bool {
        let floor = Duration::from_secs(1).min(self.timing.usable_lease() / 2);
        let max_age = self.timing.response_timeout().max(floor);
        self.last_healthy_at.is_some_and(|at| now.since(at) <= max_age)
    }

    /// Stops all tickets and ends renewals until the process restarts. The first reason is kept.
    pub fn take_out_of_service(&mut self, reason: &str) {
        self.out_of_service_reason.get_or_insert_with(|| reason.to_owned());
        self.wake_all_tickets();
    }

    /// A locally revoked ticket stays stopped although the ledger still shows this site as its
    /// holder.
    pub(crate) fn set_locally_revoked(&mut self, ticket: TicketId, revoked: bool) {
        if revoked {
            self.locally_revoked_tickets.insert(ticket);
        } else {
            self.locally_revoked_tickets.remove(&ticket);
        }
        self.wake_ticket(ticket);
    }

    pub(crate) fn locally_revoked_tickets(&self) -> impl Iterator<Item = TicketId> + '_ {
        self.locally_revoked_tickets.iter().copied()
    }

    /// Starts to stop and release all tickets, then closes the session.
    pub fn start_leaving(&mut self) {
        self.is_leaving = true;
        self.wake_all_tickets();
    }

    /// Checks, after a step, that each running ticket is within its lease, unless it may run
    /// without one, and that the registry grants it to this session (R13).
    ///
    /// # Panics
    ///
    /// Panics if an invariant is broken.
    pub fn assert_invariants(&self, now: HolderTime, registry: &Registry) {
        self.assert_parking_invariants();
        for (id, held) in &self.held_tickets {
            if held.phase == ServicePhase::Running {
                let within =
                    now < self.latest_stop_start(held.stop_budget, self.ticket_deadline(held));
                assert!(within || held.runs_without_lease, "runs_within_lease (R13)");
                let holder = registry.ticket(*id).and_then(Ticket::holder);
                assert!(
                    holder.is_some_and(|g| Some(g.session) == self.session && g.term == held.term),
                    "runs_only_what_the_log_shows (R13)"
                );
                let open = self.session.and_then(|s| registry.session(s));
                assert!(open.is_some_and(|s| s.state == SessionState::Open));
            }
        }
    }
}
