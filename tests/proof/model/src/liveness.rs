//! Checks liveness as reachability: without further faults, the ticket runs again in bounded time.
//!
//! This module tries one fixed order of actions, which is enough to prove reachability. That real
//! members also recover on their own timers is shown by the simulator.

use tierce_ticket::entry::FenceTarget;

use crate::action::{Action, apply_action, collect_enabled_actions};
use crate::clock::voter_time;
use crate::scope::{BudgetedAction, INITIAL_LOG_LEN, Scope};
use crate::world::{Message, World};

/// Long enough, on the slowest clock, for the longest promise to expire twice, plus the time that a
/// restarted voter must wait before it votes.
const MAX_TICKS_TO_REGAIN_HOLDER: usize = 30;
/// Guards against an endless sequence of actions. A correct schedule needs far fewer.
const MAX_STEPS_PER_TICK: usize = 200;

/// True if a fault-free schedule leads to exactly one site running the ticket.
pub fn can_regain_holder(scope: &Scope, start: &World) -> bool {
    let scope = Scope { max_log_len: start.log.len() + INITIAL_LOG_LEN + 10, ..scope.clone() };
    let mut world = start.clone();
    world.remaining_budget = [0; BudgetedAction::COUNT];
    for _ in 0..MAX_TICKS_TO_REGAIN_HOLDER {
        for _ in 0..MAX_STEPS_PER_TICK {
            let Some(next) = step_without_faults(&scope, &world) else { break };
            world = next;
        }
        if world.running_site_count() == 1 {
            return true;
        }
        match apply_action(&scope, &world, &Action::Tick, None) {
            Some(next) => world = next,
            None => return false,
        }
    }
    false
}

/// Returns `None` if no progress is possible until the next tick.
fn step_without_faults(scope: &Scope, world: &World) -> Option<World> {
    let mut actions = Vec::new();
    collect_enabled_actions(scope, world, None, &mut actions);
    let rank = |action: &Action| match action {
        Action::Resume(_) => Some(0),
        Action::Restart(_, true) => Some(1),
        Action::ApplyEntry(_) => Some(2),
        Action::Deliver(n)
            if !matches!(world.messages_in_flight[*n], Message::LeaseResponse { .. }) =>
        {
            Some(3)
        }
        Action::ConfirmStopped(_) => Some(4),
        Action::DecideCommand(..) => Some(5),
        Action::Grant | Action::RunFailover(_) => Some(6),
        // Vote only once this voter's promise to the session has expired.
        Action::VoteToFence(i, FenceTarget::Session(s), false) => {
            let member = &world.members[*i];
            member
                .promises
                .remaining_promise_time(voter_time(member.clock), *s)
                .is_zero()
                .then_some(7)
        }
        _ => None,
    };
    let mut ranked: Vec<(u8, &Action)> =
        actions.iter().filter_map(|action| Some((rank(action)?, action))).collect();
    ranked.sort_by_key(|(r, _)| *r);
    ranked.into_iter().find_map(|(_, action)| {
        // Disable duplication, so that a delivery consumes the renewal.
        let without_duplicates = Scope { allows_duplicate_renewals: false, ..scope.clone() };
        apply_action(&without_duplicates, world, action, None)
    })
}
