//! Holders that keep their lease but cannot serve (G1 to G3).
//!
//! Each site runs the agent's [`OutageTracker`] and [`ProbeMonitor`] beside its member, and
//! publishes its reports through the ledger. The simulation replaces the network: it knows which
//! sites could serve, and lets each site notice a change of its uplink after a delay of its own.

use std::time::Duration;

use tierce_handover::{
    HandoverCause, HandoverContext, HandoverDecision, LastHandover, OutageObservation,
    OutageTracker, ProbeMonitor, ProbeOutcome, ProbeTiming, probed_grant,
};
use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::finding::Cause;
use tierce_ticket::ids::{RequestId, Term, TicketId};
use tierce_ticket::member::Member;
use tierce_ticket::registry::Ticket;
use tierce_ticket::report::{Fault, TicketUpdate};
use tierce_ticket::timing::Profile;

use crate::network::Network;
use crate::{NANOS_PER_MS, World, ticket_name};

const TICKET: TicketId = TicketId(1);
/// The agent's defaults.
pub const HANDOVER_DELAY: Duration = Duration::from_secs(12);
pub const PROBE_TIMING: ProbeTiming = ProbeTiming {
    interval: Duration::from_secs(2),
    timeout: Duration::from_secs(2),
    name_ttl: None,
};
/// A site notices a change of its uplink within this many seconds, the hold time of BGP.
pub const MAX_UPLINK_DETECTION_SECS: u64 = 9;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SiteFaults {
    /// The site sees this fault also as a standby.
    pub is_uplink_down: bool,
    /// The service runs here, but fails each request. A standby cannot see that.
    pub is_service_broken: bool,
    /// Routers discard the site's route. The site's own probe still succeeds.
    pub is_route_refused: bool,
    /// The site's probes reach no other site, although clients do.
    pub is_blind: bool,
}

impl SiteFaults {
    pub fn can_serve(self) -> bool {
        !(self.is_uplink_down || self.is_service_broken || self.is_route_refused)
    }
}

#[derive(Debug)]
struct Site {
    faults: SiteFaults,
    sees_uplink_down: bool,
    notices_uplink_at_secs: u64,
    tracker: OutageTracker,
    probe: ProbeMonitor,
    last_handover: Option<LastHandover>,
    pending_handover: Option<(RequestId, Term)>,
    is_holder: bool,
}

/// A cluster whose automatic ticket `web` begins at site a.
#[derive(Debug)]
pub struct GreyCluster {
    pub world: World,
    pub moves_on_remote_probes: bool,
    /// How often another site has got the ticket.
    pub move_count: u32,
    /// The moves that began while the holder could serve, and had been able to for longer than any
    /// site needs to notice that.
    pub needless_move_count: u32,
    /// The reports that the sites have written to the ledger.
    pub report_count: u32,
    sites: Vec<Site>,
    elapsed_secs: u64,
    unserved_at_secs: u64,
}

impl GreyCluster {
    pub fn new(seed: u64, site_count: usize) -> Self {
        let (timing, network) = (Profile::Wan.timing(), Network::healthy((1, 20)));
        let mut world = World::new_stopped(seed, site_count, 1 - site_count % 2, timing, network);
        world.start_with_running_ticket();
        let new_site = |index| Site {
            faults: SiteFaults::default(),
            sees_uplink_down: false,
            notices_uplink_at_secs: 0,
            tracker: OutageTracker::default(),
            probe: ProbeMonitor::new(PROBE_TIMING, None),
            last_handover: None,
            pending_handover: None,
            is_holder: index == 0,
        };
        let mut cluster = Self {
            world,
            moves_on_remote_probes: false,
            move_count: 0,
            needless_move_count: 0,
            report_count: 0,
            sites: (0..site_count).map(new_site).collect(),
            elapsed_secs: 0,
            unserved_at_secs: 0,
        };
        cluster.run_for(Duration::from_secs(15));
        cluster
    }

    pub fn set_faults(&mut self, site: usize, faults: SiteFaults) {
        let site = &mut self.sites[site];
        if faults.is_uplink_down != site.faults.is_uplink_down {
            let delay = self.world.rng.below(MAX_UPLINK_DETECTION_SECS + 1);
            site.notices_uplink_at_secs = self.elapsed_secs + delay;
        }
        site.faults = faults;
    }

    pub fn running_site(&self) -> Option<usize> {
        self.world.site_running_ticket(TICKET).map(|name| self.world.node_index(name))
    }

    pub fn is_served(&self) -> bool {
        self.running_site().is_some_and(|site| self.sites[site].faults.can_serve())
    }

    /// Returns true if the ledger has a fault or a failed probe from which status would derive a
    /// finding.
    pub fn has_finding(&self) -> bool {
        let Some(ticket) = self.ticket_at(0) else { return false };
        self.world.site_names().iter().any(|site| {
            let is_current = |f: Fault| f.term().is_none_or(|term| term == ticket.last_term);
            ticket.reported_probe_failure(site).is_some()
                || ticket.reported_fault(site).is_some_and(is_current)
        })
    }

    pub fn run_for(&mut self, duration: Duration) {
        self.run_until(duration, |_| false);
    }

    /// Returns false if `condition` does not hold within `timeout`.
    pub fn run_until(&mut self, timeout: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..timeout.as_secs() {
            if condition(self) {
                return true;
            }
            self.elapsed_secs += 1;
            if !self.is_served() {
                self.unserved_at_secs = self.elapsed_secs;
            }
            let ends_at = self.world.now + 1_000 * NANOS_PER_MS;
            for index in 0..self.sites.len() {
                self.step_site(index);
                self.world.run_for_ms(100);
            }
            self.world.run_for(Duration::from_nanos(ends_at - self.world.now));
        }
        condition(self)
    }

    fn ticket_at(&self, index: usize) -> Option<&Ticket> {
        self.world.nodes[index].member.as_ref().and_then(Member::registry)?.ticket(TICKET)
    }

    fn step_site(&mut self, index: usize) {
        let Some(ticket) = self.ticket_at(index).cloned() else { return };
        let (now, term) = (self.world.local_time(index), ticket.last_term);
        let name = self.world.nodes[index].name.clone();
        let is_holder = ticket.holder().is_some_and(|grant| *grant.site == name);
        self.run_probe(index, &ticket);
        let (site, node) = (&mut self.sites[index], &self.world.nodes[index]);
        if let Some((request, term)) = site.pending_handover
            && let Some(outcome) = node.command_outcomes.get(&request)
        {
            site.pending_handover = None;
            if matches!(outcome, CommandOutcome::Done { .. }) {
                site.last_handover = Some(LastHandover::new(site.last_handover, term, now.holder));
            }
        }
        if !std::mem::replace(&mut site.is_holder, is_holder) && is_holder {
            self.move_count += 1;
            site.last_handover.iter_mut().for_each(|last| last.restart_backoff(now.holder));
        }
        if self.elapsed_secs >= site.notices_uplink_at_secs {
            site.sees_uplink_down = site.faults.is_uplink_down;
        }
        let probe_failure = site.probe.failure().cloned();
        let has_own_failure = probe_failure.as_ref().is_some_and(|failure| {
            is_holder && failure.cuts_off_clients() && failure.term() == Some(term)
        });
        let cause = (site.sees_uplink_down.then_some(HandoverCause::Unreachable))
            .or(has_own_failure.then_some(HandoverCause::HolderProbeFailed));
        let observation = OutageObservation {
            outage: cause.map(|cause| (term, cause)),
            delay: HANDOVER_DELAY,
            recovery_time: HANDOVER_DELAY + PROBE_TIMING.max_first_detection_time(),
            is_start_unconfirmed: false,
            moves_on_remote_probes: self.moves_on_remote_probes,
            context: HandoverContext { last_handover: site.last_handover, ..Default::default() },
        };
        let Some(member) = &node.member else { return };
        let decision = site.tracker.step(member, now, &ticket, &observation);
        let fault = match (site.sees_uplink_down, is_holder) {
            (true, true) => Some(Fault::new(term, Cause::Unreachable, String::new())),
            (true, false) => Some(Fault::standby_unfit(String::new())),
            (false, _) => site.tracker.unresolved_fault(),
        };
        let record = ticket.records.get(&name);
        let updates = [
            (record.and_then(|r| r.fault.clone()) != fault).then_some(TicketUpdate::Fault(fault)),
            (record.and_then(|r| r.probe_failure.clone()) != probe_failure)
                .then_some(TicketUpdate::ProbeFailure(probe_failure)),
        ];
        for update in updates.into_iter().flatten() {
            self.report_count += 1;
            let command = Command::from_ticket_update(&ticket.name, &name, update);
            self.world.submit_command(index, command);
        }
        if let Some((cause, HandoverDecision::Move(to))) = decision {
            let served_secs = self.elapsed_secs - self.unserved_at_secs;
            self.needless_move_count += u32::from(served_secs > MAX_UPLINK_DETECTION_SECS + 1);
            let (name, note) = (ticket_name("web"), cause.to_string());
            let command = Command::HandOver { name, term, to, force: false, note };
            self.sites[index].pending_handover =
                Some((self.world.submit_command(index, command), term));
        }
    }

    fn run_probe(&mut self, index: usize, ticket: &Ticket) {
        let Some((holder, term)) = probed_grant(ticket) else {
            return self.sites[index].probe.pause();
        };
        if !self.elapsed_secs.is_multiple_of(PROBE_TIMING.interval.as_secs()) {
            return;
        }
        let holder = self.world.node_index(holder.as_str());
        let (local, remote) = (self.sites[index].faults, self.sites[holder].faults);
        let has_path =
            holder == index || remote.can_serve() && !local.is_blind && !local.is_uplink_down;
        let outcome =
            if has_path && self.running_site() == Some(holder) && !remote.is_service_broken {
                ProbeOutcome::Answered
            } else {
                ProbeOutcome::Failed(String::new())
            };
        let now = self.world.local_time(index).holder;
        self.sites[index].probe.record((now, now), term, outcome);
    }
}
