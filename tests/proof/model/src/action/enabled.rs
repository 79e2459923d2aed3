//! Lists the actions that are enabled in a state of the ticket model.

use std::collections::BTreeSet;

use tierce_ticket::entry::FenceTarget;
use tierce_ticket::ids::MemberId;
use tierce_ticket::mutants::{Bug, is_active};
use tierce_ticket::quorum;
use tierce_ticket::registry::Ownership;
use tierce_ticket::registry::Ticket;

use super::Action;
use crate::clock::{duration_to_units, voter_time};
use crate::member::Member;
use crate::mutant::Mutant;
use crate::scope::{BudgetedAction, Scope, VoterChange, member_name};
use crate::world::{Message, TICKET, World};

/// Appends the actions that are possible in `world`. Appends none after a violation or in a
/// terminal state, so that the search ends there.
pub fn collect_enabled_actions(
    scope: &Scope,
    world: &World,
    mutant: Option<Mutant>,
    actions: &mut Vec<Action>,
) {
    if world.violation.is_some() || is_terminal(scope, world) {
        return;
    }
    for (n, msg) in world.messages_in_flight.iter().enumerate() {
        match msg {
            Message::Renew { to, .. } if world.members[world.member_index(*to)].is_active() => {
                actions.push(Action::Deliver(n));
            }
            Message::RenewResponse { site, .. } if world.members[*site].is_active() => {
                actions.push(Action::Deliver(n));
            }
            Message::LeaseResponse { .. } => actions.push(Action::Deliver(n)),
            Message::LeaseRequest { .. } if world.members[0].is_active() => {
                actions.push(Action::AnswerLeaseRequest(n));
            }
            Message::Command(_) => {
                actions
                    .extend(potential_leaders(scope, world).map(|m| Action::DecideCommand(n, m)));
            }
            _ => {}
        }
    }
    for (i, m) in world.members.iter().enumerate() {
        if m.is_active() && m.applied_entry_count < world.committed_entries_known_to(i) {
            actions.push(Action::ApplyEntry(i));
        }
        if m.is_active() {
            push_fence_vote_actions(world, m, i, actions);
            if world.may_append_decision(i, scope.max_log_len)
                && may_have_failover_decision(world, m, mutant)
            {
                actions.push(Action::RunFailover(i));
            }
        }
        let is_stopping = m.site.as_ref().is_some_and(|s| s.pending_stops.contains_key(&TICKET));
        if is_stopping && m.is_up && !m.is_paused {
            actions.push(Action::ConfirmStopped(i));
        }
        push_fault_actions(scope, world, m, i, actions);
    }
    world.push_ledger_actions(scope, actions);
    push_operator_actions(scope, world, actions);
    push_voter_change_actions(scope, world, mutant, actions);
    if let Some(n) = &world.delegate_node
        && !world
            .messages_in_flight
            .iter()
            .any(|m| matches!(m, Message::LeaseRequest { sent_at: sent, .. } if *sent == n.clock))
    {
        actions.push(Action::RequestDelegatedLease);
    }
    actions.push(Action::Tick);
}

/// A cheap filter that avoids running the failover controller in vain. True if a majority has voted
/// to fence a session or ticket, or if a ticket needs a holder.
fn may_have_failover_decision(world: &World, m: &Member, mutant: Option<Mutant>) -> bool {
    let registry = world.log.registry_at(m.applied_entry_count);
    let one_vote_suffices = is_active(Bug::OneVoteExpires);
    let required = if one_vote_suffices {
        1
    } else {
        quorum::majority_size(registry.configuration().voters.len())
    };
    let voted = |t: FenceTarget| {
        world.fence_votes.iter().filter(|vote| vote.target == t).count() >= required
    };
    registry.tickets_to_check_each_tick().next().is_some()
        || registry.open_sessions().any(|(s, _)| voted(FenceTarget::Session(s)))
        || world.log.forced_revokes.iter().any(|t| voted(*t))
        || (mutant == Some(Mutant::ForgedVote) && !world.fence_votes.is_empty())
}

/// True if the search can stop at this state, because no violation can follow: nothing more can be
/// decided, and no site but the holder runs the ticket or believes that it may.
fn is_terminal(scope: &Scope, world: &World) -> bool {
    let holder = world.current_grant().map(|(s, _)| s);
    (world.log.len() >= scope.max_log_len || world.is_permanently_leaderless())
        && world.members.iter().enumerate().all(|(i, m)| {
            let view = world
                .log
                .registry_at(m.applied_entry_count)
                .ticket(TICKET)
                .and_then(Ticket::holder);
            let believes = view.is_some_and(|grant| m.session() == Some(grant.session));
            m.site.is_none() || m.session() == holder || (!believes && !world.is_running_at(i))
        })
}

/// Returns the indices of the active members that may append a decision. Without real ledgers,
/// lagging members are excluded, because they decide only through `RunFailover`. The remaining
/// members then all have the same view, so a caller may take the first.
pub(super) fn potential_leaders<'a>(
    scope: &'a Scope,
    world: &'a World,
) -> impl Iterator<Item = usize> + 'a {
    let current = |i: usize| {
        world.ledgers.is_some() || world.members[i].applied_entry_count == world.log.len()
    };
    (0..world.members.len()).filter(move |i| {
        world.members[*i].is_active()
            && current(*i)
            && world.may_append_decision(*i, scope.max_log_len)
    })
}

fn push_fence_vote_actions(world: &World, m: &Member, i: usize, actions: &mut Vec<Action>) {
    let registry = world.log.registry_at(m.applied_entry_count);
    if !registry.configuration().is_voter(m.id) {
        return;
    }
    let mut push_vote = |target: FenceTarget, by_device: bool| {
        if m.promises.fence_vote_for(target).is_none()
            && m.promises.may_fence(voter_time(m.clock), target, by_device, registry)
        {
            actions.push(Action::VoteToFence(i, target, by_device));
        }
    };
    for (s, _) in registry.open_sessions() {
        let target = FenceTarget::Session(s);
        push_vote(target, false);
        if world.powered_off_sessions.contains(&s) {
            push_vote(target, true);
        }
    }
    for t in &world.log.forced_revokes {
        push_vote(*t, false);
    }
}

fn push_fault_actions(
    scope: &Scope,
    world: &World,
    m: &Member,
    i: usize,
    actions: &mut Vec<Action>,
) {
    let is_allowed =
        |f: BudgetedAction| world.remaining_budget[f as usize] > 0 && scope.is_fault_target(f, i);
    if m.is_paused {
        actions.push(Action::Resume(i));
    }
    if !m.is_up && m.is_admitted {
        if world.ledgers.is_none() {
            actions.push(Action::Restart(i, true));
        }
        if scope.allows_log_replay {
            actions.push(Action::Restart(i, false));
        }
    }
    if m.is_active() {
        if is_allowed(BudgetedAction::Pause) {
            actions.push(Action::Pause(i));
        }
        if is_allowed(BudgetedAction::Crash) {
            actions.push(Action::Crash(i));
        }
        if is_allowed(BudgetedAction::WipeDisk) {
            actions.push(Action::WipeDisk(i));
        }
        if is_allowed(BudgetedAction::RestoreOldDisk) {
            actions.push(Action::RestoreOldDisk(i));
        }
        if is_allowed(BudgetedAction::PowerOff) {
            actions.push(Action::PowerOff(i));
        }
    }
}

fn push_operator_actions(scope: &Scope, world: &World, actions: &mut Vec<Action>) {
    if potential_leaders(scope, world).next().is_none() {
        return;
    }
    let Some(ticket) = world.log.latest_registry().ticket(TICKET) else { return };
    if let Ownership::Free { needs_holder: false, .. } = &ticket.ownership
        && ticket.unmet_regrant_condition().is_none()
        && world.log.latest_registry().newest_open_session(&member_name(1)).is_some()
    {
        actions.push(Action::Grant);
    }
    let Ownership::Held { handover, forced_revoke, .. } = &ticket.ownership else { return };
    let is_allowed = |f: BudgetedAction| world.remaining_budget[f as usize] > 0;
    if is_allowed(BudgetedAction::Handover) && handover.is_none() {
        actions.push(Action::Handover);
    }
    if is_allowed(BudgetedAction::CancelHandover) && handover.is_some() && !forced_revoke {
        actions.push(Action::CancelHandover);
    }
    if is_allowed(BudgetedAction::ForcedRevoke) && !forced_revoke {
        actions.push(Action::ForcedRevoke);
    }
    if is_allowed(BudgetedAction::SetTiming) {
        actions.push(Action::SetTiming);
    }
}

/// A leader may change the voters once the promise duration has passed on its clock since it
/// applied the previous change (R11). Adds one action for each smallest majority of the new voters
/// that could apply the change at once. Members outside that majority may learn of it later.
fn push_voter_change_actions(
    scope: &Scope,
    world: &World,
    mutant: Option<Mutant>,
    actions: &mut Vec<Action>,
) {
    let Some(next) = next_planned_voters(scope, world, mutant) else { return };
    if world.log.len() >= scope.max_log_len
        || (scope.voter_changes_wait_for_disk_wipe
            && world.remaining_budget[BudgetedAction::WipeDisk as usize] > 0)
    {
        return;
    }
    for (i, m) in world.members.iter().enumerate() {
        let wait = duration_to_units(scope.timing_with_longest_promise().promise);
        let waited = m.voters_changed_at.is_none_or(|t| m.clock - t >= wait);
        let may_change = waited || mutant == Some(Mutant::VoterChangeWaitSkipped);
        if !m.is_active()
            || m.applied_entry_count < world.log.len()
            || !may_change
            || !next.contains(&m.id)
        {
            continue;
        }
        let required = quorum::majority_size(next.len());
        for mask in 0..1_u8 << world.members.len() {
            let in_mask = |k: usize| mask & (1 << k) != 0;
            let fits = (0..world.members.len()).filter(|k| in_mask(*k)).all(|k| {
                next.contains(&world.members[k].id)
                    && (world.members[k].is_active() || is_unused_spare_member(world, k))
            });
            if in_mask(i) && mask.count_ones() as usize == required && fits {
                actions.push(Action::ChangeVoters(i, mask));
            }
        }
    }
}

fn is_unused_spare_member(world: &World, k: usize) -> bool {
    !world.members[k].is_admitted && world.members[k].applied_entry_count == 1
}

/// Returns the voters after the next step of `Scope::voter_changes`, or `None` if no step is left.
pub(super) fn next_planned_voters(
    scope: &Scope,
    world: &World,
    mutant: Option<Mutant>,
) -> Option<BTreeSet<MemberId>> {
    let done = world.voter_change_count as usize;
    let step_count = if mutant == Some(Mutant::TwoVoterChangesAtOnce) { 2 } else { 1 };
    let steps = scope.voter_changes.get(done..)?;
    if steps.is_empty() {
        return None;
    }
    let mut voters = world.log.latest_registry().configuration().voter_ids();
    for s in steps.iter().take(step_count) {
        match s {
            VoterChange::Add(id) => voters.insert(MemberId(*id)),
            VoterChange::Remove(id) => voters.remove(&MemberId(*id)),
        };
    }
    Some(voters)
}
