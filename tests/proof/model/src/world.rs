//! The state of the ticket model: members, log, messages in flight, fence votes and budgets.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use tierce_ticket::delegation::{DelegatedLease, DelegationResponse};
use tierce_ticket::entry::{EntryPayload, FenceTarget, FenceVote, Op, Proof};
use tierce_ticket::holder::{Holder, HolderRequest};
use tierce_ticket::ids::{ConfigIndex, MemberId, RenewalSeq, SessionId, Term, TicketId};
use tierce_ticket::message::{RenewRequest, RenewResponse, RenewVerdict};
use tierce_ticket::registry::Ticket;
use tierce_ticket::registry::{Registry, RegistryEvent, Session};
use tierce_ticket::time::{ClockId, VoterTime};

use crate::clock::{ClockRate, duration_to_units, holder_time, voter_time};
use crate::digest::new_deterministic_hasher;
use crate::ledger::state::LedgerCluster;
use crate::log::DecisionLog;
use crate::member::Member;
use crate::mutant::Mutant;
use crate::scope::{BudgetedAction, Scope};

/// The one ticket of the model.
pub const TICKET: TicketId = TicketId(1);
/// Limits the holder polls that one input causes. The product's limit is far higher.
const MAX_HOLDER_POLLS_PER_INPUT: usize = 4;

/// A message in flight, which may arrive at any later time or never. The timestamps are readings of
/// the requester's clock. They exist only in the model, which uses them to tell a message's age.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    Renew {
        site: usize,
        to: MemberId,
        renew: RenewRequest,
        sent_at: u64,
    },
    RenewResponse {
        site: usize,
        from: MemberId,
        response: RenewResponse,
        request_sent_at: u64,
    },
    /// A holder's command to the leader.
    Command(Op),
    /// A node asks its coordinator for the remaining lease time.
    LeaseRequest {
        seq: u64,
        sent_at: u64,
    },
    LeaseResponse {
        response: DelegationResponse,
        request_sent_at: u64,
    },
}

/// A second node of the first site, which gets its lease from the coordinator (R16).
#[derive(Clone, Debug)]
pub struct DelegateNode {
    pub clock_rate: ClockRate,
    /// The reading of the node's own clock, which grows by `clock_rate` in each tick.
    pub clock: u64,
    pub lease: DelegatedLease,
}

/// One bit per `CoverageEvent` of the last step. Not part of the state's digest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CoverageBits(pub u32);

/// A scope lists the events that it must reach, to show that its run is not vacuous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum CoverageEvent {
    GrantedAfterLapse,
    OldHolderRanUntilLastTick,
    QuarantineDelayedVote,
    GuardStoppedFrozenSite,
    RefusedByRegistry,
    HandedOver,
    RevokedByForce,
    ReleasedOnForcedRevoke,
    SessionSuperseded,
    FencedByMinority,
    GrantedOnDeviceProof,
    PromiseGrew,
    VotersChangedTwice,
    DeadlineHeldByNewerConfiguration,
    NodeRanWithoutCoordinator,
    OldDiskRefused,
    WipedVoterReadmitted,
    FirstSiteRegainedTicket,
    ConcurrentLeaders,
    RetrySent,
}

impl CoverageEvent {
    pub fn property_name(self) -> &'static str {
        match self {
            CoverageEvent::GrantedAfterLapse => "sometimes: a ticket is granted after a lapse",
            CoverageEvent::OldHolderRanUntilLastTick => {
                "sometimes: the old holder ran until the tick before"
            }
            CoverageEvent::QuarantineDelayedVote => {
                "sometimes: only the quarantine holds a vote back"
            }
            CoverageEvent::GuardStoppedFrozenSite => {
                "sometimes: the guard stops what a frozen agent ran"
            }
            CoverageEvent::RefusedByRegistry => {
                "sometimes: a decision from an old log view is refused"
            }
            CoverageEvent::HandedOver => "sometimes: release and grant in one entry",
            CoverageEvent::RevokedByForce => {
                "sometimes: a ticket is taken from a session that lives on"
            }
            CoverageEvent::ReleasedOnForcedRevoke => {
                "sometimes: a ticket being revoked by force is released"
            }
            CoverageEvent::SessionSuperseded => {
                "sometimes: a session is superseded and keeps its ticket"
            }
            CoverageEvent::FencedByMinority => {
                "sometimes: a minority has fenced a session that lives"
            }
            CoverageEvent::GrantedOnDeviceProof => {
                "sometimes: a ticket is granted on a device's proof"
            }
            CoverageEvent::RetrySent => {
                "sometimes: a retry leaves before an earlier answer arrives"
            }
            CoverageEvent::PromiseGrew => "sometimes: a larger T is promised",
            CoverageEvent::VotersChangedTwice => "sometimes: the voters change twice",
            CoverageEvent::DeadlineHeldByNewerConfiguration => {
                "sometimes: a configuration that it lacks holds a deadline"
            }
            CoverageEvent::NodeRanWithoutCoordinator => {
                "sometimes: a node runs while its coordinator is gone"
            }
            CoverageEvent::OldDiskRefused => "sometimes: a restored old disk is refused",
            CoverageEvent::WipedVoterReadmitted => {
                "sometimes: a wiped voter votes again under a new number"
            }
            CoverageEvent::FirstSiteRegainedTicket => {
                "sometimes: the first site holds the ticket again"
            }
            CoverageEvent::ConcurrentLeaders => {
                "sometimes: a leader does not know yet that another leads"
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CastFenceVote {
    pub voter: MemberId,
    pub target: FenceTarget,
    /// The vote rests on a fence device's proof instead of an expired promise.
    pub has_device_proof: bool,
}

#[derive(Clone)]
pub struct World {
    /// All members: sites first, then arbitrators, then spare ones.
    pub members: Vec<Arc<Member>>,
    pub log: Arc<DecisionLog>,
    /// `None` unless the scope uses real ledgers.
    pub ledgers: Option<Arc<LedgerCluster>>,
    pub messages_in_flight: Vec<Message>,
    /// All votes ever cast. A leader may count them at any later time.
    pub fence_votes: BTreeSet<CastFenceVote>,
    /// Indexed by `BudgetedAction`.
    pub remaining_budget: [u8; BudgetedAction::COUNT],
    pub voter_change_count: u8,
    /// Sessions whose nodes a device has powered off.
    pub powered_off_sessions: BTreeSet<SessionId>,
    pub delegate_node: Option<DelegateNode>,
    pub coverage: CoverageBits,
    /// Used only for coverage, and not part of the digest.
    pub first_site_ran_last_tick: bool,
    pub violation: Option<&'static str>,
}

impl World {
    pub fn member_index(&self, id: MemberId) -> usize {
        id.0 as usize - 1
    }
    /// Clones the member if other states share it.
    pub fn member_mut(&mut self, i: usize) -> &mut Member {
        Arc::make_mut(&mut self.members[i])
    }
    pub fn mark_coverage(&mut self, event: CoverageEvent) {
        self.coverage.0 |= 1 << event as u32;
    }
    /// Returns whether `event` occurred in the step that led to this state.
    pub fn has_coverage(&self, event: CoverageEvent) -> bool {
        self.coverage.0 & (1 << event as u32) != 0
    }

    /// True if the service really runs at site `i`, whatever the registry says. That includes a
    /// service left by a crashed agent, and one on the delegate node.
    pub fn is_running_at(&self, i: usize) -> bool {
        let member = &self.members[i];
        let runs_locally =
            member.site.as_ref().is_some_and(|s| s.guard.is_running(member.clock, TICKET));
        runs_locally || (i == 0 && self.is_running_at_delegate())
    }
    pub fn is_running_at_delegate(&self) -> bool {
        self.delegate_node
            .as_ref()
            .is_some_and(|n| n.lease.unexpired_grant(holder_time(n.clock)).is_some())
    }
    pub fn running_site_count(&self) -> usize {
        (0..self.members.len()).filter(|i| self.is_running_at(*i)).count()
    }
    pub fn votes_on(&self, target: FenceTarget) -> impl Iterator<Item = FenceVote> + '_ {
        self.fence_votes.iter().filter(move |vote| vote.target == target).map(|vote| FenceVote {
            voter: vote.voter,
            target: vote.target,
            basis: if vote.has_device_proof { Proof::Fenced } else { Proof::Lapsed },
        })
    }

    /// Polls the holder of member `i` and dispatches its requests, until it has no more.
    pub fn drive_holder(&mut self, scope: &Scope, i: usize, mutant: Option<Mutant>) {
        for _ in 0..MAX_HOLDER_POLLS_PER_INPUT {
            let log = Arc::clone(&self.log);
            let requests = self.member_mut(i).poll_holder(&log, mutant);
            if requests.is_empty() {
                return;
            }
            for request in requests {
                self.dispatch_request(scope, i, &request, mutant);
            }
        }
    }

    fn dispatch_request(
        &mut self,
        scope: &Scope,
        i: usize,
        request: &HolderRequest,
        mutant: Option<Mutant>,
    ) {
        let Some(s) = self.members[i].site.as_ref() else { return };
        let op = match *request {
            HolderRequest::Renew(renew) => return self.broadcast_renewal(scope, i, renew, mutant),
            HolderRequest::OpenSession(supersedes) => {
                let incarnation = tierce_ticket::ids::Incarnation([s.incarnation; 16]);
                Op::OpenSession { site: s.name.clone(), incarnation, supersedes }
            }
            HolderRequest::CloseSession(session) => Op::CloseSession { session },
            HolderRequest::Release(ticket, session, term) => Op::Release { ticket, session, term },
        };
        let msg = Message::Command(op);
        if !self.messages_in_flight.contains(&msg) {
            self.messages_in_flight.push(msg);
        }
    }

    fn broadcast_renewal(
        &mut self,
        scope: &Scope,
        i: usize,
        renew: RenewRequest,
        mutant: Option<Mutant>,
    ) {
        let member = &self.members[i];
        let (sent_at, local_id) = (member.clock, member.id);
        let voters = self.log.registry_at(member.applied_entry_count).configuration().voter_ids();
        let is_retry = self.messages_in_flight.iter().any(|msg| {
            matches!(msg, Message::RenewResponse { site, request_sent_at, .. }
                if *site == i && (1..scope.renew_interval).contains(&(sent_at - request_sent_at)))
        });
        if is_retry {
            self.mark_coverage(CoverageEvent::RetrySent);
        }
        for to in voters {
            let msg = Message::Renew { site: i, to, renew, sent_at };
            // A site's renewal to itself needs no network. The second site, which takes the ticket
            // over, also has its renewals delivered at once, unless the scope makes both sites
            // lossy. That is the worst case for safety, because the second site then runs earliest
            // and longest.
            if to == local_id || !scope.may_lose_renewals(i) {
                self.deliver(scope, msg, mutant);
            } else {
                self.messages_in_flight.push(msg);
            }
        }
    }

    pub fn deliver(&mut self, scope: &Scope, msg: Message, mutant: Option<Mutant>) {
        match msg {
            Message::Renew { site, to, renew, sent_at } => {
                let voter_index = self.member_index(to);
                if !self.members[voter_index].is_active() {
                    return;
                }
                let response = self.answer_renewal_at_voter(voter_index, site, renew, mutant);
                // Deliver the response at once if the scope allows. That hides no violation: the
                // earliest response gives the longest lease, and a ticket under a forced revoke
                // gets the same final deadline whenever the response arrives.
                let msg =
                    Message::RenewResponse { site, from: to, response, request_sent_at: sent_at };
                if scope.delivers_responses_separately && voter_index != site
                    || !self.members[site].is_active()
                {
                    if !self.messages_in_flight.contains(&msg) {
                        self.messages_in_flight.push(msg);
                    }
                } else {
                    self.deliver(scope, msg, mutant);
                }
            }
            Message::RenewResponse { site, from, mut response, .. } => {
                if !self.members[site].is_active() {
                    return;
                }
                if mutant == Some(Mutant::CountedFromReceipt) {
                    response.seq =
                        self.newest_in_flight_renewal(site, from).unwrap_or(response.seq);
                }
                let member = self.member_mut(site);
                let now = holder_time(member.clock);
                let Some(s) = &mut member.site else { return };
                Arc::make_mut(&mut s.holder).handle_renewal_response(now, from, &response);
                let seq = response.seq;
                self.messages_in_flight
                    .retain(|n| !is_superseded_renewal_message(n, site, from, seq));
                if self.members[site].id != from {
                    self.drive_holder(scope, site, mutant);
                }
            }
            Message::Command(_) | Message::LeaseRequest { .. } | Message::LeaseResponse { .. } => {}
        }
    }

    fn newest_in_flight_renewal(&self, site: usize, to: MemberId) -> Option<RenewalSeq> {
        let seq = |msg: &Message| match msg {
            Message::Renew { site: s, to: t, renew, .. } if (*s, *t) == (site, to) => {
                Some(renew.seq)
            }
            _ => None,
        };
        self.messages_in_flight.iter().filter_map(seq).max()
    }

    /// Lets the voter answer the renewal (R1). Records a violation if it promises a session that it
    /// has fenced (R3).
    fn answer_renewal_at_voter(
        &mut self,
        voter_index: usize,
        site: usize,
        renew: RenewRequest,
        mutant: Option<Mutant>,
    ) -> RenewResponse {
        let log = Arc::clone(&self.log);
        let (id, target) = (self.members[voter_index].id, FenceTarget::Session(renew.session));
        let fenced = self.fence_votes.iter().any(|vote| vote.voter == id && vote.target == target);
        let member = self.member_mut(voter_index);
        let registry = log.registry_at(member.applied_entry_count);
        let mut index = registry.config_index();
        if mutant == Some(Mutant::ConfigIndexOmitted) {
            index = ConfigIndex(1);
        }
        let promise = registry.configuration().timing.promise;
        let promises = Arc::make_mut(&mut member.promises);
        let now = voter_time(member.clock);
        let mut response = RenewResponse {
            session: renew.session,
            seq: renew.seq,
            voter_time: VoterTime::UNKNOWN, // the model does not check clock drift
            clock_id: ClockId::default(),
            verdict: promises.handle_renewal(now, renew.session, registry, index, promise),
        };
        if let RenewVerdict::Promised { revoking, promise, .. } = &mut response.verdict {
            if mutant == Some(Mutant::ForcedRevokeOmitted) {
                revoking.clear();
            }
            if *promise > log.registry_at(1).configuration().timing.promise {
                self.mark_coverage(CoverageEvent::PromiseGrew);
            }
            if fenced {
                self.violation = Some("a voter promises a session that it has fenced (R3)");
            }
        }
        if fenced && self.members[site].session() == Some(renew.session) {
            self.mark_coverage(CoverageEvent::FencedByMinority);
        }
        response
    }

    /// Appends the entry to the global log. Active members apply it at once, unless the scope lets
    /// them lag.
    pub fn commit_entry(&mut self, scope: &Scope, payload: EntryPayload, mutant: Option<Mutant>) {
        let events = Arc::make_mut(&mut self.log).append(payload);
        for event in &*events {
            match event {
                RegistryEvent::Granted { proof: Proof::Lapsed, .. } => {
                    self.mark_coverage(CoverageEvent::GrantedAfterLapse);
                    if self.first_site_ran_last_tick {
                        self.mark_coverage(CoverageEvent::OldHolderRanUntilLastTick);
                    }
                }
                RegistryEvent::Granted { proof: Proof::Released, .. } if events.len() == 2 => {
                    self.mark_coverage(CoverageEvent::HandedOver);
                }
                RegistryEvent::Granted { proof: Proof::Fenced, .. } => {
                    self.mark_coverage(CoverageEvent::GrantedOnDeviceProof);
                }
                RegistryEvent::TicketLost { .. } => {
                    self.mark_coverage(CoverageEvent::RevokedByForce);
                }
                RegistryEvent::Released { .. } if !self.log.forced_revokes.is_empty() => {
                    self.mark_coverage(CoverageEvent::ReleasedOnForcedRevoke);
                }
                RegistryEvent::SessionOpened { supersedes: Some(_), .. } => {
                    self.mark_coverage(CoverageEvent::SessionSuperseded);
                }
                _ => {}
            }
            if let RegistryEvent::Granted { site, .. } = event
                && self.log.sessions_ever_opened.len() >= 2
                && site.as_str() == "a"
            {
                self.mark_coverage(CoverageEvent::FirstSiteRegainedTicket);
            }
        }
        for i in 0..self.members.len() {
            if !scope.may_lag(i) {
                self.apply_known_commits_at(scope, i, mutant);
            }
        }
    }

    pub fn apply_known_commits_at(&mut self, scope: &Scope, i: usize, mutant: Option<Mutant>) {
        while self.members[i].is_active()
            && self.members[i].applied_entry_count < self.committed_entries_known_to(i)
        {
            self.apply_next_entry(scope, i, mutant);
        }
    }

    /// Also lets the member's holder react to the entry.
    pub fn apply_next_entry(&mut self, scope: &Scope, i: usize, mutant: Option<Mutant>) {
        let log = Arc::clone(&self.log);
        self.member_mut(i).apply_next_entry(&log, mutant);
        self.drive_holder(scope, i, mutant);
    }

    pub fn drop_obsolete_messages(&mut self, scope: &Scope) {
        let (members, log) = (&self.members, &self.log);
        let max_age = duration_to_units(scope.timing_with_longest_promise().usable_lease());
        let node_clock = self.delegate_node.as_ref().map_or(0, |n| n.clock);
        self.messages_in_flight.retain(|msg| match msg {
            // A renewal that is older than the lease cannot extend that lease. It is dropped,
            // because it could only delay the voter's fence vote, which is always safe.
            Message::Renew { site, renew, sent_at, .. } => {
                let age = members[*site].clock - sent_at;
                members[*site].session() == Some(renew.session)
                    && members[*site].is_up
                    && age < if scope.allows_late_renewals { max_age } else { 1 }
            }
            Message::RenewResponse { site, response, request_sent_at: sent_at, .. } => {
                members[*site].session() == Some(response.session)
                    && members[*site].is_up
                    && members[*site].clock - sent_at < max_age
            }
            Message::Command(op) => would_have_effect(log.latest_registry(), op),
            Message::LeaseRequest { sent_at, .. }
            | Message::LeaseResponse { request_sent_at: sent_at, .. } => {
                node_clock - sent_at < max_age
            }
        });
    }

    /// States with equal digests are treated as identical. Instants are relative to each member's
    /// clock, and interchangeable arbitrators are sorted.
    pub fn digest(&self) -> u64 {
        let mut hasher = new_deterministic_hasher();
        self.ledgers.as_ref().map(|c| c.digest()).hash(&mut hasher);
        (
            self.log.digest(),
            self.remaining_budget,
            self.voter_change_count,
            &self.powered_off_sessions,
            self.violation,
        )
            .hash(&mut hasher);
        let sites: Vec<(u64, &Holder)> = self
            .members
            .iter()
            .filter_map(|member| member.site.as_ref().map(|s| (member.clock, &*s.holder)))
            .collect();
        let mut symmetric = Vec::new();
        for member in &self.members {
            let mut member_hasher = new_deterministic_hasher();
            member.hash_state(&self.log, &sites, &mut member_hasher);
            for vote in self.fence_votes.iter().filter(|vote| vote.voter == member.id) {
                (vote.target, vote.has_device_proof).hash(&mut member_hasher);
            }
            let messages =
                self.messages_in_flight.iter().map(|n| self.voter_message_digest(n, member.id));
            messages.fold(0_u64, u64::wrapping_add).hash(&mut member_hasher);
            if member.site.is_none()
                && member.applied_entry_count > 0
                && self.voter_change_count == 0
                && member.is_admitted
            {
                symmetric.push(member_hasher.finish());
            } else {
                (member.id, member_hasher.finish()).hash(&mut hasher);
            }
        }
        symmetric.sort_unstable();
        symmetric.hash(&mut hasher);
        let rest = self.messages_in_flight.iter().map(|n| self.non_voter_message_digest(n));
        rest.fold(0_u64, u64::wrapping_add).hash(&mut hasher);
        if let Some(n) = &self.delegate_node {
            let deadline = n.lease.unexpired_grant(holder_time(n.clock));
            deadline.map(|(term, d)| (term, d.since(holder_time(n.clock)))).hash(&mut hasher);
            n.clock_rate.hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns 0 unless `msg` is a renewal to `voter` or its response. The caller sums the digests,
    /// so message order does not matter.
    fn voter_message_digest(&self, msg: &Message, voter: MemberId) -> u64 {
        let mut hasher = new_deterministic_hasher();
        match msg {
            Message::Renew { site, to, renew, sent_at } if *to == voter => {
                (0, site, renew.session, self.members[*site].clock - sent_at).hash(&mut hasher);
            }
            Message::RenewResponse { site, from, response, request_sent_at: sent_at }
                if *from == voter =>
            {
                (1, site, response.session, self.members[*site].clock - sent_at).hash(&mut hasher);
                match &response.verdict {
                    RenewVerdict::Promised { promise, config_index, revoking } => {
                        (promise, config_index, revoking).hash(&mut hasher);
                    }
                    RenewVerdict::Refused(reason) => (*reason as u8).hash(&mut hasher),
                }
            }
            _ => return 0,
        }
        hasher.finish()
    }

    fn non_voter_message_digest(&self, msg: &Message) -> u64 {
        let mut hasher = new_deterministic_hasher();
        let clock = self.delegate_node.as_ref().map_or(0, |n| n.clock);
        match msg {
            Message::Command(op) => (4, op).hash(&mut hasher),
            Message::LeaseRequest { sent_at, .. } => (2, clock - sent_at).hash(&mut hasher),
            Message::LeaseResponse { response: remaining, request_sent_at: sent_at } => {
                (3, clock - sent_at, remaining.remaining, remaining.term).hash(&mut hasher);
            }
            _ => return 0,
        }
        hasher.finish()
    }

    /// Reads the latest registry, which members may not have applied yet.
    pub fn current_grant(&self) -> Option<(SessionId, Term)> {
        self.log.latest_registry().ticket(TICKET)?.holder().map(|grant| (grant.session, grant.term))
    }
}

fn is_superseded_renewal_message(
    msg: &Message,
    site_index: usize,
    voter: MemberId,
    upto: RenewalSeq,
) -> bool {
    match msg {
        Message::Renew { site, to, renew, .. } => {
            (*site, *to) == (site_index, voter) && renew.seq <= upto
        }
        Message::RenewResponse { site, from, response, .. } => {
            (*site, *from) == (site_index, voter) && response.seq <= upto
        }
        _ => false,
    }
}

fn would_have_effect(registry: &Registry, op: &Op) -> bool {
    match op {
        Op::Release { ticket, session, term } => registry
            .ticket(*ticket)
            .and_then(Ticket::holder)
            .is_some_and(|grant| (grant.session, grant.term) == (*session, *term)),
        Op::OpenSession { incarnation, site, supersedes } => {
            let is_same_incarnation =
                |s: &Session| s.site == *site && s.incarnation == *incarnation;
            registry
                .open_sessions()
                .find(|(_, s)| is_same_incarnation(s))
                .is_none_or(|(id, _)| Some(id) == *supersedes)
        }
        _ => true,
    }
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest().hash(state);
    }
}
impl PartialEq for World {
    fn eq(&self, other: &Self) -> bool {
        self.digest() == other.digest()
    }
}
impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&crate::trace::format_state(self))
    }
}
