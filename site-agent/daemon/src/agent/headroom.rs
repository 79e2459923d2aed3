//! Feeds the headroom tracker, and logs stalls and late renewals.
//!
//! This runs in the main loop, because a deadline protects the services only after that loop has
//! passed it on.

use std::collections::BTreeMap;
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use tierce_remedy::Tierce;
use tierce_ticket::headroom::{DelayCause, HeadroomReport, HeadroomTracker, max_safe_delay};
use tierce_ticket::holder::StopReason;
use tierce_ticket::ids::{Term, TicketId};
use tierce_ticket::registry::RegistryEvent;
use tierce_ticket::time::HolderTime;

use super::Agent;
use crate::clock;
use crate::format::saturating_millis;

/// Each published lapse costs a ledger entry, and a site may hold thousands of tickets.
const MAX_UNPUBLISHED_LAPSES: usize = 100;

#[derive(Default)]
pub(super) struct HeadroomMonitor {
    pub(super) tracker: HeadroomTracker,
    published_report: Option<HeadroomReport>,
    /// After a stall, each queued renewal is late. Those before this deadline are not logged.
    next_warning_deadline: HolderTime,
    last_heartbeat: Option<Heartbeat>,
    /// `None` after a stop that no late renewal explains.
    last_starts: BTreeMap<TicketId, Option<HolderTime>>,
}

impl HeadroomMonitor {
    /// Needed when the renewal period changes, because the old period could look like a stall.
    pub(super) fn forget_heartbeat(&mut self) {
        self.last_heartbeat = None;
    }
}

#[derive(Clone, Copy)]
struct Heartbeat {
    at: HolderTime,
    /// The thread's major page faults, and the blocks that it has read and written.
    disk_accesses: nix::libc::c_long,
}

impl Agent {
    /// The runner reports twice per renewal period, so a longer silence is a stall of this agent.
    pub(super) fn detect_stall(&mut self) {
        let disk_accesses = getrusage(UsageWho::RUSAGE_THREAD)
            .map_or(0, |u| u.major_page_faults() + u.block_reads() + u.block_writes());
        let heartbeat = Heartbeat { at: clock::now(), disk_accesses };
        let Some(previous) = self.headroom.last_heartbeat.replace(heartbeat) else { return };
        let stall = heartbeat.at.since(previous.at + self.lease_timing.renew_interval / 2);
        if stall <= self.lease_timing.wake_up_latency {
            return;
        }
        let has_used_disk = disk_accesses > previous.disk_accesses;
        let cause = if has_used_disk { DelayCause::Disk } else { DelayCause::Processor };
        self.headroom.tracker.record_stall(heartbeat.at, stall, cause);
        if stall > max_safe_delay(&self.lease_timing) / 2 {
            tracing::warn!(duration_ms = saturating_millis(stall), %cause, "the agent stalled");
        }
    }

    pub(super) fn record_renewal(&mut self, deadline: HolderTime) {
        self.detect_stall();
        let (monitor, timing) = (&mut self.headroom, &self.lease_timing);
        let sample = monitor.tracker.record_renewal(tierce_member::now(), deadline, timing);
        if let Some(sample) = sample
            && sample.delay > max_safe_delay(timing)
            && sample.cause != DelayCause::Restart
            && deadline >= monitor.next_warning_deadline
        {
            monitor.next_warning_deadline = deadline + timing.promise;
            tracing::warn!(
                delay_ms = saturating_millis(sample.delay),
                cause = %sample.cause,
                "the lease was renewed late; if this recurs: {}",
                Tierce::ConfigAdvise
            );
        }
        if let Some(report) = monitor.tracker.report()
            && monitor.published_report != Some(report)
            && self.shared.member.publish_headroom(report).is_ok()
        {
            monitor.published_report = Some(report);
        }
    }

    /// Records a lapse if this start ends one. The lapse follows from the deadlines, so it does not
    /// matter whether the agent, the guard or a node has stopped the service.
    pub(super) fn detect_lapse(&mut self, ticket: TicketId, term: Term) {
        let (now, name) = (tierce_member::now(), self.shared.ticket_name(ticket));
        let inherited = (term.index() <= self.startup_log_index).then(HolderTime::default);
        let previous = self.headroom.last_starts.insert(ticket, Some(now.holder));
        let Some(previous_start) = previous.unwrap_or(inherited) else { return };
        if self.freeze_policy_tickets.contains(&name) {
            return;
        }
        let budget = self.shared.config().ticket(&name).and_then(|ticket| ticket.stop_budget);
        let budget = budget.map_or(self.lease_timing.stop_budget, Duration::from);
        let Some(lapse) = self.headroom.tracker.find_lapse(now, previous_start, budget) else {
            return;
        };
        let mut state = self.shared.state();
        let totals = state.lapse_totals.entry(lapse.cause).or_default();
        totals.count += 1;
        totals.duration += lapse.duration;
        if state.unpublished_lapses.len() < MAX_UNPUBLISHED_LAPSES
            && let Ok(name) = name.parse()
        {
            state.unpublished_lapses.push_back((name, lapse));
        }
    }

    pub(super) fn exclude_stop_from_lapses(&mut self, ticket: TicketId, reason: &StopReason) {
        if !matches!(reason, StopReason::LeaseEnding | StopReason::NoLongerHeld) {
            self.headroom.last_starts.insert(ticket, None);
        }
    }

    pub(super) fn exclude_move_from_lapses(&mut self, event: &RegistryEvent) {
        match event {
            RegistryEvent::Granted { site, .. } if *site == self.shared.member_name => {}
            RegistryEvent::Granted { ticket, .. }
            | RegistryEvent::Released { ticket, .. }
            | RegistryEvent::TicketRemoved { ticket, .. } => {
                self.headroom.last_starts.remove(ticket);
            }
            _ => {}
        }
    }
}
