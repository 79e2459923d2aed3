//! The invariant AVAIL: while all faults are within the budgets, no service stops and no ticket
//! moves. This module checks it, and injects such faults.

use std::time::Duration;

use tierce_tests::random::Random;
use tierce_ticket::holder::{Holder, HolderCommand};
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::member::{Input, Member, check_restart_budget};
use tierce_ticket::timing::{Profile, Timing};

use crate::network::Network;
use crate::simulation::{RunFailure, RunStats, catch_violation};
use crate::world::sim_log;
use crate::{NANOS_PER_MS, World, log_tail};

/// The node and the ticket of `World::with_running_ticket`.
const HOLDER: usize = 0;
const TICKET: TicketId = TicketId(1);
/// After a stall of 30 s, the ticket is meant to move (S3).
const MAX_DISK_STALL: Duration = Duration::from_secs(25);
/// A sweep starts its fault at this many evenly spaced phases of the renewal period.
pub const PHASE_COUNT: u32 = 24;

/// A fault at one member that must stop nothing, unless it outlasts its `budget`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TolerableFault {
    Cut,
    InboundCut,
    OutboundCut,
    /// All links lose most of their datagrams.
    LossBurst,
    DiskStall,
    /// The member's process stands still, and its clocks run on.
    Freeze,
    /// The whole machine stands still, with its clocks.
    GuestPause,
    /// A planned restart, which first passes the leadership on.
    Restart,
    /// The leader passes the leadership on, and the member is cut off during the election.
    LeaderChange,
}

impl TolerableFault {
    pub const ALL: [Self; 9] = [
        Self::Cut,
        Self::InboundCut,
        Self::OutboundCut,
        Self::LossBurst,
        Self::DiskStall,
        Self::Freeze,
        Self::GuestPause,
        Self::Restart,
        Self::LeaderChange,
    ];

    /// Returns how long the fault may last, even at the holder.
    pub fn budget(self, timing: &Timing) -> Duration {
        let blip_budget = timing.max_tolerated_outage(timing.stop_budget);
        match self {
            Self::DiskStall => MAX_DISK_STALL.min(2 * timing.promise),
            // The new process needs the rest to have its store confirmed and to open a session.
            Self::Restart => blip_budget / 4,
            _ => blip_budget,
        }
    }
}

impl World {
    /// From now on, the simulation panics if ticket `web` stops at site a, or gets a new term.
    pub fn require_availability(&mut self) {
        self.required_term = Some(self.latest_terms[&TICKET]);
    }

    /// `command` is one that a holder has issued, and that its node has not executed yet.
    pub(crate) fn assert_availability(&self, command: Option<&HolderCommand>) {
        if let Some(term) = self.required_term
            && let Some(violation) = self.availability_violation(term, command)
        {
            panic!(
                "AVAIL: {violation}, although all faults were within the budgets\n{}",
                log_tail(&self.log)
            );
        }
    }

    fn availability_violation(
        &self,
        term: Term,
        command: Option<&HolderCommand>,
    ) -> Option<&'static str> {
        // The real guard begins a stop at this time, also while the agent is frozen or restarts.
        let deadline = self.nodes[HOLDER].guard_deadlines.get(&TICKET).copied().unwrap_or_default();
        let stop_at = deadline.minus(self.timing.watchdog_with_drift() + self.timing.stop_budget);
        if self.latest_terms[&TICKET] != term {
            Some("the ticket has moved")
        } else if self.local_time(HOLDER).holder >= stop_at {
            Some("the lease has lapsed")
        } else if matches!(command, Some(HolderCommand::Stop { ticket: TICKET, .. })) {
            Some("the service stops")
        } else {
            None
        }
    }

    /// Starts two sites and an arbitrator under the worst conditions that `timing` allows: each
    /// round trip takes `rtt_max`, and the holder's clock is fast. Availability is required.
    pub fn at_timing_limits(seed: u64, timing: Timing) -> Self {
        let one_way_ms = timing.rtt_max.as_millis() as u64 / 2;
        let mut w = Self::new_stopped(seed, 2, 1, timing, Network::healthy((1, 1)));
        // The delay of timers counts as a part of the round trip, which is at its limit already.
        (w.max_timer_delay_ns, w.logging) = (1, true);
        w.set_clock_rate(HOLDER, 1_000_000 + u64::from(timing.rho_ppm));
        w.start_with_running_ticket();
        w.require_availability();
        w.network.latency_range_ms = (one_way_ms, one_way_ms);
        w.run_for(timing.promise);
        w
    }

    /// Returns how many renewals site a has sent to the voter on `node` in its current session.
    pub fn renewals_sent_to(&self, node: usize) -> u64 {
        let holder = self.nodes[HOLDER].member.as_ref().and_then(Member::holder);
        let lease = holder.into_iter().flat_map(Holder::voter_leases).nth(node);
        lease.map_or(0, |lease| lease.renewal_counts.sent)
    }

    pub fn run_until_next_renewal(&mut self) {
        let sent = self.renewals_sent_to(HOLDER);
        let timeout_ms = self.timing.promise.as_millis() as u64;
        assert!(self.run_until(timeout_ms, |w| w.renewals_sent_to(HOLDER) > sent), "no renewal");
    }

    /// Injects the fault once at each phase of the holder's renewal period.
    pub fn sweep_phases(&mut self, fault: TolerableFault, node: usize, length: Duration) {
        for phase in 0..PHASE_COUNT {
            self.run_until_next_renewal();
            self.run_for(self.timing.renew_interval * phase / PHASE_COUNT);
            self.inject_and_recover(fault, node, length);
        }
    }

    /// Returns when the holder has had the time to renew, so that the next fault has a full budget.
    pub fn inject_and_recover(&mut self, fault: TolerableFault, node: usize, length: Duration) {
        sim_log!(self, "world  {fault:?} at {} for {length:?}", self.nodes[node].name);
        let network = self.network.clone();
        let peers = (0..self.nodes.len()).filter(|peer| *peer != node);
        match fault {
            TolerableFault::Cut => self.isolate_node(node),
            TolerableFault::InboundCut => {
                self.network.blocked_links.extend(peers.map(|peer| (peer, node)));
            }
            TolerableFault::OutboundCut => {
                self.network.blocked_links.extend(peers.map(|peer| (node, peer)));
            }
            TolerableFault::LossBurst => self.network.loss_percent = 80,
            TolerableFault::DiskStall => self.stall_disk(node, length.as_millis() as u64),
            TolerableFault::Freeze => self.freeze_member(node),
            TolerableFault::GuestPause => self.pause_guest(node),
            TolerableFault::Restart => self.stop_for_restart(node),
            TolerableFault::LeaderChange => {
                if let Some(leader) = self.leader() {
                    self.step_member(leader, Input::TransferLeadership);
                    self.run_for_ms(network.latency_range_ms.1);
                }
                self.isolate_node(node);
            }
        }
        self.run_for(length);
        match fault {
            TolerableFault::Freeze => self.thaw_member(node),
            TolerableFault::GuestPause => self.resume_guest(node),
            TolerableFault::Restart => {
                self.start_member(node);
                self.run_until_settled();
            }
            _ => {}
        }
        // The connections have outlived a cut (I4), so no reconnect tells the holder of its end.
        self.network = network;
        // After a pause, one renewal reveals it and a second one confirms the lease (S4).
        let timing = self.timing;
        self.run_for(timing.renew_interval + timing.retry_interval() + 2 * timing.rtt_max);
    }

    fn stop_for_restart(&mut self, node: usize) {
        // A new session takes several round trips. The profiles that refuse a planned restart have
        // time for them only on faster links.
        if check_restart_budget(&self.timing).is_err() {
            let (min, max) = self.network.latency_range_ms;
            self.network.latency_range_ms = (min / 4, max / 4);
        }
        // A planned restart is also refused while disks are stalled.
        let drained_at = self.nodes.iter().map(|n| n.disk.busy_until).max().unwrap_or_default();
        self.run_for(Duration::from_nanos(drained_at.saturating_sub(self.now)));
        self.run_until_settled();
        if self.leader() == Some(node) {
            self.step_member(node, Input::TransferLeadership);
            self.run_for(self.timing.election_timeout);
            self.run_until_settled();
        }
        self.crash_member(node);
    }

    /// Waits until all members take part and follow one leader.
    fn run_until_settled(&mut self) {
        let is_settled = |w: &World| {
            let leader = w.leader().map(|leader| &w.nodes[leader].name);
            let mut members = w.nodes.iter().filter_map(|n| n.member.as_ref());
            w.all_members_active() && leader.is_some() && members.all(|m| m.leader() == leader)
        };
        let timeout_ms = 10 * self.timing.promise.as_millis() as u64;
        assert!(
            self.run_until(timeout_ms, is_settled),
            "the cluster does not settle\n{}",
            log_tail(&self.log)
        );
    }
}

/// Injects `fault_count` random faults within their budgets. The seed also chooses the profile, the
/// number of voters and the links.
pub fn run_seed(seed: u64, fault_count: usize) -> Result<RunStats, RunFailure> {
    let mut rng = Random::new(seed);
    let timing = rng.pick(&Profile::ALL).timing();
    let (sites, arbitrators) = rng.pick(&[(2, 1), (2, 1), (3, 0), (3, 2)]);
    let mut w = World::new_stopped(seed, sites, arbitrators, timing, Network::healthy((1, 1)));
    w.logging = true;
    catch_violation(&mut w, |w, _| {
        w.start_with_running_ticket();
        w.require_availability();
        let rtt_ms = timing.rtt_max.as_millis() as u64 - w.max_timer_delay_ns / NANOS_PER_MS;
        w.network.latency_range_ms = (rng.below(rtt_ms / 2 + 1), rtt_ms / 2);
        w.network.duplicate_percent = rng.below(5);
        for _ in 0..fault_count {
            inject_random_fault(w, &mut rng);
        }
        w.run_for(2 * timing.promise);
    })
}

fn inject_random_fault(w: &mut World, rng: &mut Random) {
    let fault = rng.pick(&TolerableFault::ALL);
    let node = if rng.one_in(2) { HOLDER } else { rng.index(w.nodes.len()) };
    let budget = fault.budget(&w.timing);
    w.run_for(rng.duration_up_to(w.timing.renew_interval));
    if fault != TolerableFault::Restart && rng.one_in(4) {
        // A stalled disk takes nothing from the budget of another fault (S3).
        w.stall_disk(rng.index(w.nodes.len()), budget.as_millis() as u64);
    }
    // The holder has a majority without any one of the other members, however long it is away.
    let is_unlimited =
        node != HOLDER && !matches!(fault, TolerableFault::LossBurst | TolerableFault::DiskStall);
    if is_unlimited && rng.one_in(3) {
        w.inject_and_recover(fault, node, rng.duration_up_to(3 * w.timing.promise));
        w.run_until_settled();
    } else {
        let length = if rng.one_in(2) { budget } else { rng.duration_up_to(budget) };
        w.inject_and_recover(fault, node, length);
    }
}
