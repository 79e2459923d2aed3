//! The state transitions of the ticket model.

use std::collections::BTreeSet;
use std::sync::Arc;

use tierce_ticket::delegation::DelegationResponse;
use tierce_ticket::entry::{EntryPayload, FenceTarget, Op, Proof};
use tierce_ticket::failover::{FailoverAction, FailoverContext, FailoverController};
use tierce_ticket::ids::{MemberName, RaftTerm};
use tierce_ticket::message::Readiness;
use tierce_ticket::registry::{Ownership, Registry, RegistryEvent};
use tierce_ticket::signature::{Signature, SignedStatement, Statement};

use super::Action;
use super::enabled::{next_planned_voters, potential_leaders};
use crate::clock::{holder_time, units_to_duration, voter_time};
use crate::member::Member;
use crate::mutant::Mutant;
use crate::scope::{BudgetedAction, Scope, member_name};
use crate::world::{CastFenceVote, CoverageBits, CoverageEvent, Message, TICKET, World};

/// Returns the successor state, or `None` if the action has no effect.
pub fn apply_action(
    scope: &Scope,
    before: &World,
    action: &Action,
    mutant: Option<Mutant>,
) -> Option<World> {
    let mut after = before.clone();
    after.coverage = CoverageBits::default();
    let world = &mut after;
    match action {
        Action::Tick => advance_clocks(scope, world, mutant),
        Action::Deliver(n) => deliver_in_flight(scope, world, *n, mutant),
        Action::ApplyEntry(i) => world.apply_next_entry(scope, *i, mutant),
        Action::VoteToFence(i, target, device) => {
            cast_fence_vote(world, *i, *target, *device, mutant);
        }
        Action::RunFailover(i) => propose_failover_decisions(scope, world, *i, mutant)?,
        Action::DecideCommand(n, leader) => {
            propose_holder_command(scope, world, *n, *leader, mutant)?;
        }
        Action::ConfirmStopped(i) => {
            world.member_mut(*i).confirm_stopped(TICKET);
            world.drive_holder(scope, *i, mutant);
        }
        Action::RequestDelegatedLease => {
            let node = world.delegate_node.as_mut()?;
            let request = node.lease.start_request(holder_time(node.clock), TICKET);
            // The node accepts a response only to its newest request, so drop older messages.
            world.messages_in_flight.retain(|message| {
                !matches!(message, Message::LeaseRequest { .. } | Message::LeaseResponse { .. })
            });
            world
                .messages_in_flight
                .push(Message::LeaseRequest { seq: request.seq, sent_at: node.clock });
        }
        Action::AnswerLeaseRequest(n) => answer_lease_request(world, *n)?,
        Action::Handover | Action::CancelHandover | Action::ForcedRevoke => {
            apply_operator_action(scope, world, action, mutant)?;
        }
        Action::Grant => {
            let to = world.log.latest_registry().newest_open_session(&member_name(1))?;
            let op = Op::Grant { ticket: TICKET, to, automatic: false };
            let by = potential_leaders(scope, world).next()?;
            world.propose_at_member(scope, by, EntryPayload::Batch(vec![op]), mutant)?;
        }
        Action::Elect(..) | Action::Replicate(..) => {
            world.apply_ledger_action(scope, action, mutant)?;
        }
        Action::SetTiming => {
            world.remaining_budget[BudgetedAction::SetTiming as usize] -= 1;
            let mut configuration = world.log.latest_registry().configuration().clone();
            configuration.timing = scope.changed_timing();
            world.commit_entry(scope, EntryPayload::Configuration(Box::new(configuration)), mutant);
        }
        Action::ChangeVoters(_, mask) => change_voters(scope, world, *mask, mutant)?,
        _ => apply_fault_action(scope, world, action, mutant),
    }
    after.drop_obsolete_messages(scope);
    mark_coverage_events_of_state(scope, &mut after);
    Some(after)
}

fn advance_clocks(scope: &Scope, world: &mut World, mutant: Option<Mutant>) {
    world.first_site_ran_last_tick = world.is_running_at(0);
    for i in 0..world.members.len() {
        let member = world.member_mut(i);
        member.clock += member.clock_rate.0;
        let elapsed = member.clock_rate.0;
        if member.is_paused
            && mutant == Some(Mutant::GuardFrozenToo)
            && let Some(s) = &mut member.site
        {
            s.guard.session_deadline += elapsed;
        }
        member.stop_expired_tickets();
    }
    if let Some(n) = &mut world.delegate_node {
        n.clock += n.clock_rate.0;
    }
    world.drop_obsolete_messages(scope);
    for i in 0..world.members.len() {
        world.drive_holder(scope, i, mutant);
    }
}

fn deliver_in_flight(scope: &Scope, world: &mut World, index: usize, mutant: Option<Mutant>) {
    let msg = world.messages_in_flight[index].clone();
    let is_duplicated = scope.allows_duplicate_renewals && matches!(msg, Message::Renew { .. });
    if !is_duplicated {
        world.messages_in_flight.remove(index);
    }
    if let Message::LeaseResponse { response: mut remaining, .. } = msg {
        let timing = world.members[0].timing(&world.log);
        let Some(node) = &mut world.delegate_node else { return };
        if mutant == Some(Mutant::DelegatedFromArrival) {
            remaining.seq = node.lease.start_request(holder_time(node.clock), TICKET).seq;
        }
        return node.lease.handle_response(&timing, remaining);
    }
    world.deliver(scope, msg, mutant);
}

fn cast_fence_vote(
    world: &mut World,
    i: usize,
    target: FenceTarget,
    has_device_proof: bool,
    mutant: Option<Mutant>,
) {
    let log = Arc::clone(&world.log);
    let member = world.member_mut(i);
    let registry = log.registry_at(member.applied_entry_count);
    let promises = Arc::make_mut(&mut member.promises);
    let vote =
        promises.cast_fence_vote(voter_time(member.clock), target, has_device_proof, registry);
    let id = member.id;
    let by_device = vote.basis == Proof::Fenced;
    world.fence_votes.insert(CastFenceVote { voter: id, target, has_device_proof: by_device });
    if mutant != Some(Mutant::RegistryBehindVote) {
        world.persist_commit_index(i);
    }
}

/// Runs the real failover controller as a new leader at member `i`, and returns it with its
/// decisions. The controller is given every fence vote ever cast, so it knows at least as much as a
/// long-running leader could.
pub fn run_failover_controller(world: &World, i: usize) -> (FailoverController, Vec<Op>) {
    let member = &world.members[i];
    let registry = world.log.registry_at(member.applied_entry_count);
    let voters = registry.configuration().voter_ids();
    let timing = registry.configuration().timing;
    let local_votes: BTreeSet<FenceTarget> =
        world.fence_votes.iter().filter(|v| v.voter == member.id).map(|v| v.target).collect();
    let context = FailoverContext {
        local_id: member.id,
        now: voter_time(member.clock),
        wall_ms: 0,
        voters: &voters,
        timing: &timing,
        registry,
        promises: &member.promises,
        targets_with_durable_vote: &local_votes,
    };
    let mut failover = FailoverController::default();
    failover.set_leadership(voter_time(member.clock), Some(RaftTerm(1)));
    for (session, s) in registry.open_sessions() {
        failover.record_readiness(s.site.clone(), Readiness { session, ..Readiness::default() });
    }
    for &session in &world.powered_off_sessions {
        // The second site always signs the proof of power-off. The signer does not matter, because
        // the model has no dishonest members.
        let (by, statement) =
            (world.members[1].id, Statement::ConfirmDown { session, proof: Proof::Fenced });
        failover.record_signed_evidence(
            SignedStatement { signer: by, statement, signature: Signature::default() },
            registry,
        );
    }
    let mut ops = Vec::new();
    for _ in 0..2 {
        failover.tick(&context); // round 1 finds suspects, round 2 counts their votes
        while let Some(proposal) = failover.poll_action() {
            if let FailoverAction::AppendBatch(batch) = proposal {
                ops = batch;
            }
        }
        for target in failover.fence_targets().collect::<Vec<_>>() {
            world.votes_on(target).for_each(|v| failover.record_fence_vote(v.voter, v));
        }
    }
    (failover, ops)
}

fn propose_failover_decisions(
    scope: &Scope,
    world: &mut World,
    i: usize,
    mutant: Option<Mutant>,
) -> Option<()> {
    let stale = world.ledgers.is_none() && world.members[i].applied_entry_count < world.log.len();
    if stale && world.remaining_budget[BudgetedAction::StaleDecision as usize] == 0 {
        return None;
    }
    let (_, mut ops) = run_failover_controller(world, i);
    if mutant == Some(Mutant::ForgedVote) && ops.is_empty() {
        ops = expire_session_with_forged_vote(world)?;
    }
    if ops.is_empty() {
        return None;
    }
    if stale {
        world.remaining_budget[BudgetedAction::StaleDecision as usize] -= 1;
    }
    world.propose_at_member(scope, i, EntryPayload::Batch(ops), mutant)?;
    let refused = |e: &RegistryEvent| matches!(e, RegistryEvent::Skipped { .. });
    let events = world.log.events_at(world.log.len());
    if stale && events.iter().all(refused) {
        world.mark_coverage(CoverageEvent::RefusedByRegistry);
    }
    Some(())
}

/// Returns the operation that expires the holder's session. It includes a forged vote, which is a
/// copy of a real one under another member's id.
fn expire_session_with_forged_vote(world: &World) -> Option<Vec<Op>> {
    let (session, _) = world.current_grant()?;
    let target = FenceTarget::Session(session);
    let mut votes: Vec<_> = world.votes_on(target).collect();
    let real_vote = *votes.first()?;
    let other = world.members.iter().map(|member| member.id).find(|id| *id != real_vote.voter)?;
    votes.push(tierce_ticket::entry::FenceVote { voter: other, ..real_vote });
    Some(vec![Op::Expire { session, votes }])
}

fn propose_holder_command(
    scope: &Scope,
    world: &mut World,
    index: usize,
    leader: usize,
    mutant: Option<Mutant>,
) -> Option<()> {
    let Message::Command(op) = world.messages_in_flight.remove(index) else { return None };
    let mut ops = vec![op];
    // Like the real member, put the grant to the successor into the same entry as the release
    // (R10).
    if let Op::Release { ticket, term, .. } = ops[0] {
        let member = &world.members[leader];
        let registry = world.log.registry_at(member.applied_entry_count);
        ops.extend(grant_op_for_handover_target(world, member, registry, leader, ticket, term));
    }
    world.propose_at_member(scope, leader, EntryPayload::Batch(ops), mutant)
}

fn grant_op_for_handover_target(
    world: &World,
    member: &Member,
    registry: &Registry,
    leader: usize,
    ticket: tierce_ticket::ids::TicketId,
    term: tierce_ticket::ids::Term,
) -> Option<Op> {
    let t = registry.ticket(ticket)?;
    let Ownership::Held { term: held, handover: Some(h), .. } = &t.ownership else { return None };
    let to: &MemberName = h.to.as_ref().filter(|_| *held == term)?;
    let voters = registry.configuration().voter_ids();
    let timing = registry.configuration().timing;
    let context = FailoverContext {
        local_id: member.id,
        now: voter_time(member.clock),
        wall_ms: 0,
        voters: &voters,
        timing: &timing,
        registry,
        promises: &member.promises,
        targets_with_durable_vote: &BTreeSet::new(),
    };
    let session = run_failover_controller(world, leader)
        .0
        .eligible_session_at(&context, registry, t, to)
        .ok()?;
    Some(Op::Grant { ticket, to: session, automatic: false })
}

fn answer_lease_request(world: &mut World, index: usize) -> Option<()> {
    let Message::LeaseRequest { seq, sent_at: sent } = world.messages_in_flight.remove(index)
    else {
        return None;
    };
    let member = &world.members[0];
    let guard = &member.site.as_ref()?.guard;
    let term = *guard.running_tickets.get(&TICKET)?;
    let remaining_units = guard.deadline(TICKET).saturating_sub(member.clock);
    let remaining = DelegationResponse { seq, term, remaining: units_to_duration(remaining_units) };
    world
        .messages_in_flight
        .push(Message::LeaseResponse { response: remaining, request_sent_at: sent });
    Some(())
}

fn apply_operator_action(
    scope: &Scope,
    world: &mut World,
    action: &Action,
    mutant: Option<Mutant>,
) -> Option<()> {
    let (session, term) = world.current_grant()?;
    let note = String::new();
    let ticket = TICKET;
    let (budgeted_action, op) = match action {
        Action::Handover => {
            let site = world.log.latest_registry().session(session)?.site.clone();
            let to = scope.other_site(&site);
            (BudgetedAction::Handover, Op::Handover { ticket, term, to: Some(to), note })
        }
        Action::CancelHandover => {
            (BudgetedAction::CancelHandover, Op::CancelHandover { ticket, term, note })
        }
        _ => (BudgetedAction::ForcedRevoke, Op::ForcedRevoke { ticket, term, note }),
    };
    world.remaining_budget[budgeted_action as usize] -= 1;
    let leader = potential_leaders(scope, world).next()?;
    world.propose_at_member(scope, leader, EntryPayload::Batch(vec![op]), mutant)
}

fn change_voters(scope: &Scope, world: &mut World, mask: u8, mutant: Option<Mutant>) -> Option<()> {
    let next = next_planned_voters(scope, world, mutant)?;
    let mut configuration = world.log.latest_registry().configuration().clone();
    world.voter_change_count += if mutant == Some(Mutant::TwoVoterChangesAtOnce) { 2 } else { 1 };
    let log = Arc::clone(&world.log);
    for i in 0..world.members.len() {
        let member = world.member_mut(i);
        let info = scope.member_info(member.id);
        if next.contains(&member.id) && !configuration.is_voter(member.id) {
            // The new voter behaves like one that has long been a learner: it has applied the whole
            // log, has given no promises, and need not wait before it votes to fence.
            (member.is_admitted, member.applied_entry_count) = (true, log.len());
            let promise = member.timing(&log).promise;
            Arc::make_mut(&mut member.promises).on_max_promise_persisted(promise);
            configuration.voters.insert(member.id, info);
        }
    }
    configuration.voters.retain(|id, _| next.contains(id));
    world.commit_entry(scope, EntryPayload::Configuration(Box::new(configuration)), mutant);
    for i in (0..world.members.len()).filter(|i| mask & (1 << i) != 0) {
        world.apply_known_commits_at(scope, i, mutant);
    }
    if world.voter_change_count >= 2 {
        world.mark_coverage(CoverageEvent::VotersChangedTwice);
    }
    Some(())
}

fn apply_fault_action(scope: &Scope, world: &mut World, action: &Action, mutant: Option<Mutant>) {
    let log = Arc::clone(&world.log);
    let mut spend = |f: BudgetedAction| world.remaining_budget[f as usize] -= 1;
    match *action {
        Action::Pause(i) => {
            spend(BudgetedAction::Pause);
            world.member_mut(i).is_paused = true;
        }
        Action::Resume(i) => {
            world.member_mut(i).is_paused = false;
            world.drive_holder(scope, i, mutant);
            if !scope.may_lag(i) {
                world.apply_known_commits_at(scope, i, mutant);
            }
        }
        Action::Crash(i) => {
            spend(BudgetedAction::Crash);
            world.member_mut(i).crash();
        }
        Action::Restart(i, from_snapshot) => {
            world.restart_ledger(i, mutant);
            world.member_mut(i).restart(&log, from_snapshot, mutant);
            if !scope.may_lag(i) {
                world.apply_known_commits_at(scope, i, mutant);
            }
            world.drive_holder(scope, i, mutant);
        }
        Action::PowerOff(i) => {
            spend(BudgetedAction::PowerOff);
            let member = world.member_mut(i);
            member.crash();
            let Some(s) = &mut member.site else { return };
            if mutant != Some(Mutant::FalseProof) {
                s.guard.orphaned_ticket_deadlines.clear();
            }
            let site = s.name.clone();
            let site_sessions =
                log.latest_registry().open_sessions().filter(|(_, s)| s.site == site);
            world.powered_off_sessions.extend(site_sessions.map(|(id, _)| id));
        }
        Action::WipeDisk(i) => {
            spend(BudgetedAction::WipeDisk);
            let member = world.member_mut(i);
            member.crash();
            member.is_admitted = false;
            if mutant == Some(Mutant::WipedVoterKeepsId) {
                let fresh = Member::new(member.id.0, member.clock_rate, member.clock, 0);
                *member = Member { applied_entry_count: member.applied_entry_count, ..fresh };
                let promise = member.timing(&log).promise;
                Arc::make_mut(&mut member.promises).on_max_promise_persisted(promise);
            }
        }
        Action::RestoreOldDisk(i) => {
            spend(BudgetedAction::RestoreOldDisk);
            let member = world.member_mut(i);
            member.crash();
            if mutant == Some(Mutant::OldDiskTakesPart) {
                member.restart(&log, true, Some(Mutant::VotesForgotten));
            } else {
                // Its peers have seen a newer version of its store, so they exclude the restored
                // member (R5c).
                member.is_admitted = false;
                world.mark_coverage(CoverageEvent::OldDiskRefused);
            }
        }
        _ => {}
    }
}

fn mark_coverage_events_of_state(scope: &Scope, world: &mut World) {
    let mut events = Vec::new();
    for member in &world.members {
        let now = voter_time(member.clock);
        for s in &world.log.sessions_ever_opened {
            let target = FenceTarget::Session(*s);
            let lapsed = member.promises.remaining_promise_time(now, *s).is_zero();
            if member.is_active() && lapsed && member.promises.earliest_fence_time(target) > now {
                events.push(CoverageEvent::QuarantineDelayedVote);
            }
        }
        let has_expired = |s: &crate::member::SiteState| {
            s.holder.lease_deadline().is_some_and(|d| d <= holder_time(member.clock))
        };
        if member.is_paused && member.site.as_ref().is_some_and(has_expired) {
            events.push(CoverageEvent::GuardStoppedFrozenSite);
        }
    }
    if world.is_running_at_delegate() && !world.members[0].is_up {
        events.push(CoverageEvent::NodeRanWithoutCoordinator);
    }
    if scope.voter_changes_wait_for_disk_wipe
        && world.voter_change_count == 2
        && world.fence_votes.iter().any(|v| v.voter.0 > 3)
    {
        events.push(CoverageEvent::WipedVoterReadmitted);
    }
    if scope.voter_changes.len() > 1 {
        let config_index = world.log.latest_registry().config_index();
        let member = &world.members[0];
        let lags = member.applied_entry_count < config_index.0 as usize;
        let has_new_configuration =
            |n: &Arc<Member>| n.id != member.id && n.applied_entry_count >= config_index.0 as usize;
        if lags && world.members.iter().any(has_new_configuration) && world.is_running_at(0) {
            events.push(CoverageEvent::DeadlineHeldByNewerConfiguration);
        }
    }
    if world.ledgers.as_ref().is_some_and(|ledgers| {
        ledgers.has_coverage(crate::ledger::history::CoverageEvent::ConcurrentLeaders)
    }) {
        events.push(CoverageEvent::ConcurrentLeaders);
    }
    for s in events {
        world.mark_coverage(s);
    }
}
