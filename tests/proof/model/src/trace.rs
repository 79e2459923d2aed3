//! Formats counterexamples of the ticket model, with one line per action.

use std::fmt::Write as _;

use tierce_ticket::entry::FenceTarget;

use crate::action::Action;
use crate::clock::{SLOW_CLOCK_RATE, holder_time, voter_time};
use crate::scope::member_name;
use crate::world::{CastFenceVote, Message, World};

/// Shows each member's clock rate, applied entries, promises and deadline, then the fence votes.
pub fn format_state(world: &World) -> String {
    let mut s = String::new();
    for (i, member) in world.members.iter().enumerate() {
        let state = match (member.is_admitted, member.is_up, member.is_paused) {
            (false, ..) => "out",
            (_, false, _) => "down",
            (.., true) => "frozen",
            _ => "",
        };
        let rate_label = if member.clock_rate == SLOW_CLOCK_RATE { "slow" } else { "fast" };
        let _ = write!(
            s,
            "{}{{{rate_label} {}/{}",
            member_name(i),
            member.applied_entry_count,
            world.log.len()
        );
        for session in &world.log.sessions_ever_opened {
            let remaining_ms = member
                .promises
                .remaining_promise_time(voter_time(member.clock), *session)
                .as_millis();
            if remaining_ms > 0 {
                let _ = write!(s, " s{session}:{remaining_ms}");
            }
        }
        if let Some(site) = &member.site {
            let d = site
                .holder
                .lease_deadline()
                .map_or(0, |d| d.since(holder_time(member.clock)).as_millis());
            let _ = write!(s, " D:{d}");
        }
        let runs = if world.is_running_at(i) { " RUNS" } else { "" };
        let _ = write!(s, "{runs}{}{state}}} ", if state.is_empty() { "" } else { " " });
    }
    for CastFenceVote { voter: voter_id, target, .. } in &world.fence_votes {
        let label = match target {
            FenceTarget::Session(s) => format!("s{s}"),
            FenceTarget::Ticket(_, t) => format!("term{t}"),
        };
        let _ = write!(s, "vote({}:{label}) ", member_name(voter_id.0 as usize - 1));
    }
    s.trim_end().to_owned()
}

/// `world` is the state before the action.
pub fn format_action(world: &World, action: &Action) -> String {
    let age = |site: usize, sent_at: u64| {
        (world.members[site].clock - sent_at) / world.members[site].clock_rate.0
    };
    match action {
        Action::Deliver(n) | Action::DecideCommand(n, _) | Action::AnswerLeaseRequest(n) => {
            match &world.messages_in_flight[*n] {
                Message::Renew { site, to, sent_at, renew } => format!(
                    "renewal of {} (session {}, sent {} ticks ago) reaches {}",
                    member_name(*site),
                    renew.session,
                    age(*site, *sent_at),
                    member_name(to.0 as usize - 1)
                ),
                Message::RenewResponse { site, from, request_sent_at: sent_at, .. } => format!(
                    "answer of {} (to what was sent {} ticks ago) reaches {}",
                    member_name(from.0 as usize - 1),
                    age(*site, *sent_at),
                    member_name(*site)
                ),
                Message::Command(op) => format!("decided: {op:?}"),
                Message::LeaseRequest { .. } => "the coordinator answers its node".to_owned(),
                Message::LeaseResponse { response: remaining, .. } => {
                    format!("the node hears: {:?} left", remaining.remaining)
                }
            }
        }
        Action::Tick => "one tick".to_owned(),
        Action::VoteToFence(i, target, by_device) => {
            let basis = if *by_device { " on a device's proof" } else { "" };
            format!("{} votes to fence {target:?}{basis}", member_name(*i))
        }
        Action::RunFailover(i) => format!("{} decides as leader", member_name(*i)),
        Action::ApplyEntry(i) => {
            format!(
                "{} applies entry {}",
                member_name(*i),
                world.members[*i].applied_entry_count + 1
            )
        }
        other => format!("{other:?}"),
    }
}

pub fn format_trace(path: &[(World, Option<Action>)]) -> String {
    let mut out = String::new();
    let mut ticks = 0;
    for (world, action) in path {
        let Some(action) = action else {
            let _ = writeln!(out, "{ticks:>4}  {:<64}  {}", "END", format_state(world));
            break;
        };
        let _ = writeln!(
            out,
            "{ticks:>4}  {:<64}  {}",
            format_action(world, action),
            format_state(world)
        );
        ticks += u32::from(*action == Action::Tick);
    }
    for n in crate::scope::INITIAL_LOG_LEN + 1..=path.last().map_or(0, |(world, _)| world.log.len())
    {
        if let Some((world, _)) = path.last() {
            let _ = writeln!(out, "      entry {n}: {:?}", world.log.events_at(n));
        }
    }
    out
}
