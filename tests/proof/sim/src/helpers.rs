//! Helpers with which scripted tests submit commands and inspect the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_ticket::command::{Command, CommandOutcome};
use tierce_ticket::configuration::Role;
use tierce_ticket::entry::{FailoverMode, LossPolicy, RegrantCondition, TicketPolicy};
use tierce_ticket::holder::Holder;
use tierce_ticket::ids::{MemberName, RequestId, Term, TicketId, TicketName};
use tierce_ticket::member::{Input, Member, Participation};
use tierce_ticket::registry::Ownership;
use tierce_ticket::timing::Profile;

use crate::world::{World, sim_log};

pub fn member_name(s: &str) -> MemberName {
    s.parse().expect("valid name")
}

pub fn ticket_name(s: &str) -> TicketName {
    s.parse().expect("valid name")
}

/// A policy that allows a takeover as soon as the lease has expired, and does not limit the rate of
/// moves.
pub fn permissive_ticket_policy(mode: FailoverMode) -> TicketPolicy {
    TicketPolicy {
        mode,
        regrant: RegrantCondition::Lapse,
        on_loss: LossPolicy::Stop,
        preferred_sites: vec![],
        min_move_interval: Duration::ZERO,
        required_attributes: BTreeMap::new(),
        stop_budget: Profile::MetroFast.timing().stop_budget,
        is_lent: false,
    }
}

pub fn log_tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(80)..].join("\n")
}

impl World {
    pub fn submit_command(&mut self, node: usize, command: Command) -> RequestId {
        let request = self.allocate_request_id();
        sim_log!(self, "{:<6} asked   {} {command:?}", self.nodes[node].name, request.0);
        self.history_checker.record_request(self.now, request, &command);
        self.step_member(node, Input::Command { request, command });
        request
    }

    /// Submits the command at `node`, and runs the simulation until its outcome arrives.
    ///
    /// # Panics
    /// If there is no outcome within 15 s plus six promise durations of virtual time.
    pub fn execute_command(&mut self, node: usize, command: Command) -> CommandOutcome {
        let request = self.submit_command(node, command);
        // Admitting a member takes several voter changes, which must be one promise duration apart
        // (R11).
        let timeout_ms = 15_000 + 6 * self.timing.promise.as_millis() as u64;
        let has_outcome =
            self.run_until(timeout_ms, |w| w.nodes[node].command_outcomes.contains_key(&request));
        assert!(has_outcome, "the command timed out\n{}", log_tail(&self.log));
        self.nodes[node].command_outcomes[&request].clone()
    }

    /// Like `execute_command`, but panics unless the command succeeds.
    pub fn execute_command_ok(&mut self, node: usize, command: Command) -> Option<Term> {
        match self.execute_command(node, command) {
            CommandOutcome::Done { term, .. } => term,
            other => panic!("expected done, got {other:?}\n{}", log_tail(&self.log)),
        }
    }

    /// No write that the node begins in the next `ms` milliseconds completes before they are over.
    pub fn stall_disk(&mut self, node: usize, ms: u64) {
        let disk = &mut self.nodes[node].disk;
        disk.busy_until = disk.busy_until.max(self.now + ms * crate::NANOS_PER_MS);
    }

    /// The site whose services actually run, which may differ from the holder in the registry.
    pub fn site_running_ticket(&self, ticket_id: TicketId) -> Option<&str> {
        self.nodes
            .iter()
            .find(|n| n.running_services.contains_key(&ticket_id))
            .map(|n| n.name.as_str())
    }

    /// Returns `None` if the ticket is free, or if node `i` is down or has no registry.
    pub fn holder_seen_by(&self, i: usize, ticket_id: TicketId) -> Option<String> {
        let registry = self.nodes[i].member.as_ref()?.registry()?;
        match &registry.ticket(ticket_id)?.ownership {
            Ownership::Held { site, .. } => Some(site.to_string()),
            Ownership::Free { .. } => None,
        }
    }

    /// True if every member is running and active, and every site has a session.
    pub fn all_members_active(&self) -> bool {
        self.nodes.iter().all(|n| {
            n.member.as_ref().is_some_and(|m| {
                *m.participation() == Participation::Active
                    && (n.role == Role::Arbitrator
                        || m.holder().is_some_and(|h| h.session().is_some()))
            })
        })
    }

    /// False for an arbitrator, and for a node that is down.
    pub fn distrusts_clock(&self, i: usize) -> bool {
        self.nodes[i].member.as_ref().and_then(Member::holder).is_some_and(Holder::distrusts_clock)
    }

    /// The first node that considers itself the leader. During a partition there may be several.
    pub fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|n| n.member.as_ref().is_some_and(Member::is_ready_leader))
    }

    /// Like `with_running_ticket`, for a world from `new_stopped` with any timing. The ticket moves
    /// automatically, and has the whole stop budget.
    pub fn start_with_running_ticket(&mut self) {
        let promise_ms = self.timing.promise.as_millis() as u64;
        self.start_all_members();
        assert!(
            self.run_until(20 * promise_ms, World::all_members_active),
            "{}",
            log_tail(&self.log)
        );
        self.run_for_ms(promise_ms);
        let stop_budget = self.timing.stop_budget;
        let policy = TicketPolicy { stop_budget, ..permissive_ticket_policy(FailoverMode::Auto) };
        self.execute_command_ok(0, Command::SetTicket { name: ticket_name("web"), policy });
        self.execute_command_ok(
            0,
            Command::Grant { name: ticket_name("web"), to: member_name("a") },
        );
        let is_running =
            self.run_until(2 * promise_ms, |w| w.site_running_ticket(TicketId(1)) == Some("a"));
        assert!(is_running, "the ticket does not run\n{}", log_tail(&self.log));
    }

    /// Founds a cluster, and waits until ticket `web` (ID 1) runs at site a.
    pub fn with_running_ticket(
        seed: u64,
        sites: usize,
        arbitrators: usize,
        mode: FailoverMode,
    ) -> Self {
        let mut w = Self::new(seed, sites, arbitrators);
        assert!(
            w.run_until(10_000, World::all_members_active),
            "the cluster forms\n{}",
            log_tail(&w.log)
        );
        w.run_for_ms(500);
        w.execute_command_ok(
            0,
            Command::SetTicket { name: ticket_name("web"), policy: permissive_ticket_policy(mode) },
        );
        let term = w.execute_command_ok(
            0,
            Command::Grant { name: ticket_name("web"), to: member_name("a") },
        );
        assert!(term.is_some());
        assert!(
            w.run_until(1_000, |w| w.site_running_ticket(TicketId(1)) == Some("a")),
            "{}",
            log_tail(&w.log)
        );
        w
    }
}
