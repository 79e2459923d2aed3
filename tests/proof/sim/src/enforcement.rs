//! Simulates how each node starts, stops and kills its services. Also asserts that no two sites run
//! the same ticket (EXCL), and that the members agree on the terms of grants (EPOCH).

use std::collections::{BTreeMap, BTreeSet};

use tierce_ticket::holder::HolderCommand;
use tierce_ticket::ids::{MemberName, TicketId};
use tierce_ticket::member::Member;
use tierce_ticket::registry::ActiveGrant;
use tierce_ticket::time::HolderTime;

use crate::helpers::log_tail;
use crate::node::{RunningService, StopDuration};
use crate::world::{SimEvent, World, sim_log};

impl World {
    pub(crate) fn execute_holder_command(
        &mut self,
        i: usize,
        incarnation: u64,
        command: &HolderCommand,
    ) {
        if !matches!(command, HolderCommand::SetSessionDeadline { .. }) {
            sim_log!(self, "{:<6} {command:?}", self.nodes[i].name);
        }
        match command {
            HolderCommand::Run { ticket, term } => {
                let n = &mut self.nodes[i];
                n.running_services
                    .insert(*ticket, RunningService { term: *term, is_stopping: false });
                n.guard_deadlines.insert(*ticket, n.session_deadline);
                n.unrenewed_tickets.remove(ticket);
            }
            HolderCommand::Stop { ticket, term, .. } => {
                if let Some(service) = self.nodes[i].running_services.get_mut(ticket) {
                    service.is_stopping = true;
                }
                let budget = self.timing.stop_budget.as_nanos() as u64;
                let duration_ns = match self.nodes[i].stop_duration {
                    StopDuration::WithinBudget => self.rng.below(budget),
                    StopDuration::AtBudget => budget,
                    StopDuration::OverBudget => 10 * budget,
                    StopDuration::UntilReset
                        if self.nodes[i].running_services.contains_key(ticket) =>
                    {
                        return;
                    }
                    StopDuration::UntilReset => 0,
                };
                self.schedule_event(
                    self.now + duration_ns,
                    SimEvent::StopDone { node: i, incarnation, ticket: *ticket, term: *term },
                );
            }
            HolderCommand::Forget { .. } | HolderCommand::Prepare { .. } => {}
            HolderCommand::SetSessionDeadline { deadline } => {
                let n = &mut self.nodes[i];
                n.session_deadline = *deadline;
                for (ticket, d) in &mut n.guard_deadlines {
                    if !n.unrenewed_tickets.contains(ticket) {
                        *d = *deadline;
                    }
                }
                self.schedule_guard_check(i, *deadline);
            }
            HolderCommand::SetTicketDeadline { ticket, deadline } => {
                let d = self.nodes[i].guard_deadlines.entry(*ticket).or_default();
                *d = (*d).max(*deadline); // the guard never shortens a deadline
                self.nodes[i].unrenewed_tickets.insert(*ticket);
                self.schedule_guard_check(i, *deadline);
            }
        }
        if let HolderCommand::Run { .. } = command {
            let d = self.nodes[i].session_deadline;
            self.schedule_guard_check(i, d);
        }
    }

    /// The check runs one watchdog timeout before `deadline`, by the clock of node `i`. It kills
    /// the services whose deadline has not been extended by then.
    pub(crate) fn schedule_guard_check(&mut self, i: usize, deadline: HolderTime) {
        let at = self.nodes[i].clock.sim_time_at(deadline.minus(self.timing.watchdog).as_nanos());
        self.schedule_event(at, SimEvent::GuardCheck { node: i });
    }

    /// Call this after the node's clock has resumed or changed its rate, because the lease
    /// deadlines then fall on different simulation times.
    pub(crate) fn reschedule_guard_checks(&mut self, i: usize) {
        let deadlines: BTreeSet<HolderTime> =
            self.nodes[i].guard_deadlines.values().copied().collect();
        for d in deadlines {
            self.schedule_guard_check(i, d);
        }
    }

    pub(crate) fn enforce_guard_deadlines(&mut self, i: usize) {
        if self.nodes[i].is_guest_paused {
            return; // `resume_guest` schedules the check again
        }
        let now = self.local_time(i).holder;
        let expired: Vec<TicketId> = self.nodes[i]
            .running_services
            .keys()
            .copied()
            .filter(|t| {
                let d = self.nodes[i].guard_deadlines.get(t).copied().unwrap_or_default();
                now >= d.minus(self.timing.watchdog) && !self.unguarded_tickets.contains(t)
            })
            .collect();
        for t in expired {
            sim_log!(self, "{:<6} guard kills ticket {t}", self.nodes[i].name);
            self.nodes[i].running_services.remove(&t);
            if matches!(self.nodes[i].stop_duration, StopDuration::UntilReset) {
                return self.power_off(i);
            }
        }
    }

    /// Panics if two sites run services under the same ticket (invariant EXCL). Tickets in
    /// `tickets_allowed_to_overlap` are exempt.
    pub(crate) fn assert_mutual_exclusion(&mut self) {
        let mut holders: BTreeMap<TicketId, &MemberName> = BTreeMap::new();
        // Skip paused virtual machines, because they have no external effects until they resume.
        for n in self.nodes.iter().filter(|n| !n.is_guest_paused) {
            for t in
                n.running_services.keys().filter(|t| !self.tickets_allowed_to_overlap.contains(t))
            {
                if let Some(other) = holders.insert(*t, &n.name) {
                    panic!(
                        "EXCL: ticket {t} runs at {other} and at {}\n{}",
                        n.name,
                        log_tail(&self.log)
                    );
                }
            }
        }
    }

    /// Panics if a ticket's term has decreased at node `i` since its member started, or if two
    /// members disagree on the holder of a term (invariant EPOCH).
    pub(crate) fn assert_terms_consistent(&mut self, i: usize) {
        let n = &self.nodes[i];
        let Some(registry) = n.member.as_ref().and_then(Member::registry) else { return };
        for t in registry.tickets() {
            let observed = self.observed_terms.entry((i, n.incarnation, t.id)).or_default();
            assert!(*observed <= t.last_term, "EPOCH: ticket {} went back at {}", t.id, n.name);
            *observed = t.last_term;
            let newest = self.latest_terms.entry(t.id).or_default();
            *newest = (*newest).max(t.last_term);
            if let Some(ActiveGrant { site, term, .. }) = t.holder() {
                let holder = self.term_holders.entry((t.id, term)).or_insert_with(|| site.clone());
                assert_eq!(holder, site, "EPOCH: term {term} of ticket {} has two holders", t.id);
            }
        }
    }
}
