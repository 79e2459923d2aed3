//! The parameters and initial states of a scope of the ticket model.
//!
//! Each enabled kind of fault multiplies the state space. So each scope adds only one or two kinds
//! to the protocol's core: renewals, votes, expiry and grants, with two sites and an arbitrator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tierce_ticket::configuration::{Configuration, MemberInfo, Role};
use tierce_ticket::entry::{
    EntryPayload, FailoverMode, LossPolicy, Op, RegrantCondition, TicketPolicy,
};
use tierce_ticket::ids::{
    ClusterId, Generation, Incarnation, MemberId, MemberName, SessionId, StoreId,
};
use tierce_ticket::timing::Timing;

use crate::clock::{
    ClockRate, FAST_CLOCK_RATE, INITIAL_CLOCK_READING, SLOW_CLOCK_RATE, TOO_SLOW_CLOCK_RATE,
    build_timing, units_to_duration,
};
use crate::ledger::state::LedgerCluster;
use crate::log::DecisionLog;
use crate::member::Member;
use crate::mutant::Mutant;
use crate::world::{CoverageBits, CoverageEvent, DelegateNode, TICKET, World};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetedAction {
    StaleDecision,
    Pause,
    Crash,
    Handover,
    CancelHandover,
    ForcedRevoke,
    SetTiming,
    PowerOff,
    WipeDisk,
    RestoreOldDisk,
    /// Only in scopes with real ledgers.
    Elect,
}

impl BudgetedAction {
    pub const COUNT: usize = 11;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Promotes the spare member with this id.
    Add(u32),
    Remove(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockRateCombinations {
    /// Every combination of fast and slow.
    All,
    /// Two combinations: only the initial holder's clock is slow, or only that clock is fast.
    Extremes,
    /// Only the initial holder's clock is slow, which makes its lease longest and the other voters'
    /// promises shortest.
    WorstCase,
    /// The delegate node's clock is slow, and those of its coordinator and the other voters are
    /// fast.
    SlowNode,
}

#[derive(Clone, Debug)]
pub struct Scope {
    pub name: &'static str,
    pub description: &'static str,
    /// Founding arbitrators, besides the sites a and b.
    pub arbitrator_count: u32,
    /// Members that start as non-voters.
    pub spare_member_count: u32,
    /// The promise duration T, in clock units.
    pub promise_duration: u64,
    /// The time that the services may take to stop, in clock units.
    pub stop_budget: u64,
    /// The renewal period P, in clock units. With 1, a site renews in each tick and needs no retry.
    pub renew_interval: u64,
    /// The promise duration after the `SetTiming` action, in clock units.
    pub changed_promise_duration: u64,
    pub clock_rates: ClockRateCombinations,
    /// If false, only the first site's renewals can be lost or delayed.
    pub both_sites_lossy: bool,
    /// If false, a renewal arrives within its own tick or never. A late renewal only extends the
    /// voter's promise, which other scopes cover.
    pub allows_late_renewals: bool,
    /// If false, a renewal and its response are one step.
    pub delivers_responses_separately: bool,
    /// If set, a renewal may be delivered more than once. Other messages are never duplicated.
    pub allows_duplicate_renewals: bool,
    /// Indices of the members that may apply committed entries late. All others apply each entry at
    /// once.
    pub lagging_members: &'static [usize],
    /// If false, members restart only from a snapshot.
    pub allows_log_replay: bool,
    /// The proof required before a lost ticket is granted again.
    pub regrant_condition: RegrantCondition,
    /// If false, decisions commit instantly to one global log.
    pub uses_real_ledgers: bool,
    /// Indices of the members that may campaign. Used only with real ledgers.
    pub electable_members: &'static [usize],
    /// Adds a second node to the first site, which runs the ticket on a lease that the site's
    /// coordinator delegates to it.
    pub has_delegate_node: bool,
    /// The maximum count of each action on a path. Unlisted actions are disabled.
    pub action_budget: &'static [(BudgetedAction, u8)],
    /// Indices of the members that may pause, crash, or lose power or disk.
    pub fault_targets: &'static [usize],
    /// Applied in this order.
    pub voter_changes: &'static [VoterChange],
    /// If set, the voters change only after all `WipeDisk` actions in the budget have occurred.
    pub voter_changes_wait_for_disk_wipe: bool,
    /// Nothing is decided once the log has this length, which includes the `INITIAL_LOG_LEN`
    /// entries.
    pub max_log_len: usize,
    /// The scope fails unless each of these events occurs on some path.
    pub required_coverage: &'static [CoverageEvent],
    /// Checks that sampled states can regain a holder once the faults stop.
    pub checks_liveness: bool,
}

const MEMBER_NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
/// The founding entry, two sessions, the ticket and its grant.
pub const INITIAL_LOG_LEN: usize = 5;

impl Scope {
    /// The base that the other scopes extend. Its only fault is the loss of renewals, which leads
    /// to an expired session and a new grant.
    pub const BASE: Self = Self {
        name: "lapse",
        description: "renewals lost or late, lapse, expiry and grant in one batch, all clocks",
        arbitrator_count: 1,
        spare_member_count: 0,
        promise_duration: 6,
        stop_budget: 0,
        renew_interval: 1,
        changed_promise_duration: 6,
        clock_rates: ClockRateCombinations::All,
        both_sites_lossy: false,
        allows_late_renewals: false,
        delivers_responses_separately: false,
        allows_duplicate_renewals: false,
        lagging_members: &[],
        allows_log_replay: false,
        regrant_condition: RegrantCondition::Lapse,
        uses_real_ledgers: false,
        electable_members: &[],
        has_delegate_node: false,
        action_budget: &[],
        fault_targets: &[],
        voter_changes: &[],
        voter_changes_wait_for_disk_wipe: false,
        max_log_len: INITIAL_LOG_LEN + 1,
        required_coverage: &[
            CoverageEvent::GrantedAfterLapse,
            CoverageEvent::OldHolderRanUntilLastTick,
        ],
        checks_liveness: true,
    };

    /// Searches only the small scopes.
    pub fn find_by_name(name: &str) -> Option<Self> {
        let mut all = crate::catalog::small_scopes().into_iter();
        all.find(|s| s.name == name)
    }

    pub fn may_lose_renewals(&self, site: usize) -> bool {
        site == 0 || self.both_sites_lossy
    }
    pub fn may_lag(&self, i: usize) -> bool {
        self.lagging_members.contains(&i)
    }
    /// Power-offs apply only to sites, and disk faults only to arbitrators.
    pub fn is_fault_target(&self, fault: BudgetedAction, i: usize) -> bool {
        let site_only = matches!(fault, BudgetedAction::PowerOff);
        let voter_only = matches!(fault, BudgetedAction::WipeDisk | BudgetedAction::RestoreOldDisk);
        self.fault_targets.contains(&i) && !(site_only && i > 1) && !(voter_only && i < 2)
    }
    pub fn timing_with_longest_promise(&self) -> Timing {
        build_timing(
            self.promise_duration.max(self.changed_promise_duration),
            self.stop_budget,
            self.renew_interval,
        )
    }
    /// The timing that the `SetTiming` action installs.
    pub fn changed_timing(&self) -> Timing {
        build_timing(self.changed_promise_duration, self.stop_budget, self.renew_interval)
    }
    pub fn other_site(&self, site: &MemberName) -> MemberName {
        member_name(usize::from(site.as_str() == "a"))
    }
    pub fn member_info(&self, id: MemberId) -> MemberInfo {
        let index = id.0 as usize - 1;
        MemberInfo {
            name: member_name(index),
            role: if index < 2 { Role::Site } else { Role::Arbitrator },
            store: StoreId([id.0 as u8; 16]),
            addresses: vec![],
        }
    }

    fn initial_voter_count(&self) -> u32 {
        2 + self.arbitrator_count
    }

    fn founding_configuration(&self) -> Configuration {
        let ids = (1..=self.initial_voter_count()).map(MemberId);
        Configuration {
            cluster: ClusterId([1; 16]),
            generation: Generation(0),
            voters: ids.map(|id| (id, self.member_info(id))).collect(),
            learners: BTreeMap::new(),
            next_member_id: MemberId(self.initial_voter_count() + self.spare_member_count + 1),
            timing: build_timing(self.promise_duration, self.stop_budget, self.renew_interval),
            digest: [0; 16],
        }
    }

    fn initial_log(&self) -> DecisionLog {
        let mut log = DecisionLog::new(self.founding_configuration());
        let policy = TicketPolicy {
            mode: FailoverMode::Auto,
            regrant: self.regrant_condition,
            on_loss: LossPolicy::Stop,
            preferred_sites: vec![],
            min_move_interval: Duration::ZERO,
            required_attributes: BTreeMap::new(),
            stop_budget: units_to_duration(self.stop_budget),
            is_lent: false,
        };
        let open = |index: usize| Op::OpenSession {
            site: member_name(index),
            incarnation: Incarnation([1; 16]),
            supersedes: None,
        };
        let ticket = "t".parse().expect("a ticket's name");
        for op in [
            open(0),
            open(1),
            Op::SetTicket { name: ticket, policy },
            Op::Grant { ticket: TICKET, to: SessionId(2), automatic: false },
        ] {
            log.append(EntryPayload::Batch(vec![op]));
        }
        assert_eq!(log.len(), INITIAL_LOG_LEN);
        log
    }

    /// Returns one state for each combination of clock rates.
    pub fn initial_states(&self, mutant: Option<Mutant>) -> Vec<World> {
        self.initial_states_at(INITIAL_CLOCK_READING, mutant)
    }

    /// All clocks start at `clock`.
    pub fn initial_states_at(&self, clock: u64, mutant: Option<Mutant>) -> Vec<World> {
        let clock_count = self.initial_voter_count() as usize + usize::from(self.has_delegate_node);
        let all = 0..1_u32 << clock_count;
        let rates_from_bits = |bits: u32| -> Vec<ClockRate> {
            (0..clock_count)
                .map(|i| if bits & (1 << i) == 0 { SLOW_CLOCK_RATE } else { FAST_CLOCK_RATE })
                .collect()
        };
        let all_fast = (1_u32 << clock_count) - 1;
        let chosen: Vec<u32> = match self.clock_rates {
            ClockRateCombinations::All => all.collect(),
            ClockRateCombinations::Extremes => vec![all_fast & !1, 1],
            ClockRateCombinations::WorstCase => vec![all_fast & !1],
            ClockRateCombinations::SlowNode => vec![all_fast & !8],
        };
        chosen
            .into_iter()
            .map(|bits| self.build_initial_state(clock, &rates_from_bits(bits), mutant))
            .collect()
    }

    fn build_initial_state(
        &self,
        clock: u64,
        rates: &[ClockRate],
        mutant: Option<Mutant>,
    ) -> World {
        let log = self.initial_log();
        let mut members = Vec::new();
        for id in 1..=self.initial_voter_count() + self.spare_member_count {
            let is_voter = id <= self.initial_voter_count();
            let index = id as usize - 1;
            let mut rate = if is_voter { rates[index] } else { FAST_CLOCK_RATE };
            if mutant == Some(Mutant::ClockBeyondBound) && id == 1 {
                rate = TOO_SLOW_CLOCK_RATE;
            }
            // Start the member in the past, because a voter that has just started must wait one
            // promise duration before it votes to fence (R2).
            let mut member = Member::new(
                id,
                rate,
                clock - 100,
                if is_voter { self.promise_duration } else { 0 },
            );
            member.clock = clock;
            member.is_admitted = is_voter;
            while is_voter && member.applied_entry_count < log.len() {
                member.apply_next_entry(&log, mutant);
            }
            if index < 2 {
                member.start_holder(&member_name(index), 1, &log, mutant);
            }
            members.push(Arc::new(member));
        }
        let mut budget = [0; BudgetedAction::COUNT];
        for (fault, times) in self.action_budget {
            budget[*fault as usize] = *times;
        }
        let node = self.has_delegate_node.then(|| DelegateNode {
            clock_rate: rates[rates.len() - 1],
            clock,
            lease: tierce_ticket::delegation::DelegatedLease::default(),
        });
        let ledgers = self.uses_real_ledgers.then(|| {
            // The arbitrator leads first, because it survives the loss of the holder.
            let leader = self.initial_voter_count() as usize - 1;
            Arc::new(LedgerCluster::with_leader(&log.entries(), members.len(), leader))
        });
        let mut world = World {
            members,
            log: Arc::new(log),
            ledgers,
            messages_in_flight: Vec::new(),
            fence_votes: BTreeSet::new(),
            remaining_budget: budget,
            voter_change_count: 0,
            powered_off_sessions: BTreeSet::new(),
            delegate_node: node,
            coverage: CoverageBits::default(),
            first_site_ran_last_tick: false,
            violation: None,
        };
        world.apply_committed_entries(self, mutant);
        for i in 0..2 {
            world.drive_holder(self, i, mutant);
        }
        world
    }
}

pub fn member_name(index: usize) -> MemberName {
    MEMBER_NAMES[index].parse().expect("a member's name")
}
