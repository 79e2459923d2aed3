//! Waits until a grant, move or revoke has really finished.
//!
//! A client receives "done" only when the ledger has decided *and* the resources run at the site
//! that got the ticket, if any. For this site, the runner reports that. Another site's agent
//! reports it in the ledger (see [`StartReport`]). If the wait times out, the client learns how far
//! the command got, and exits with a nonzero code. This avoids the flaw of booth's `grant`, which
//! reported success minutes before the ticket was really granted.

use std::time::Duration;

use tierce_api::control::{CommandSuccess, Reply};
use tierce_api::finding::Cause;
use tierce_config::TicketConfig;
use tierce_config::limits::DEFAULT_HANDOVER_DELAY;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::ids::{LogIndex, MemberName, Term, TicketName};
use tierce_ticket::registry::{Ownership, Ticket, TicketChange};
use tierce_ticket::report::StartReport;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::response::{self, RequestError, exit_code};
use crate::format::{format_duration, saturating_millis};
use crate::limits::{HOUSEKEEPING_INTERVAL, MAX_CLIENT_WAIT, PROGRESS_MESSAGE_INTERVAL};
use crate::shared::AgentContext;
use crate::snapshot::TicketSnapshot;

/// The state that completes a client's command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CommandGoal {
    /// The ticket runs at `site`, under a term decided at or after `command_index`.
    Running {
        site: MemberName,
        /// The ledger entry of the client's command.
        command_index: LogIndex,
    },
    /// No site holds the ticket under the revoked term.
    Released {
        revoked_term: Option<Term>,
        /// The ledger entry of the client's command.
        command_index: LogIndex,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum GoalStatus {
    Reached {
        text: String,
        term: Option<Term>,
    },
    /// The goal can no longer be reached.
    Failed {
        code: u8,
        error: String,
        effect: String,
    },
    /// The text is shown to the client as progress.
    Pending(String),
}

/// Sends a progress message each second. `wait_ms` counts from `started_at`.
pub(super) async fn wait_for_goal(
    shared: &AgentContext,
    name: &TicketName,
    goal: CommandGoal,
    started_at: Instant,
    wait_ms: u64,
    progress: &mpsc::Sender<Reply>,
) -> Result<CommandSuccess, RequestError> {
    let limit = Duration::from_millis(wait_ms).min(MAX_CLIENT_WAIT);
    let deadline = started_at + limit;
    let mut changed = shared.state_change_counter.subscribe();
    let mut next_progress_at = started_at + PROGRESS_MESSAGE_INTERVAL;
    let (mut unreachable_since, mut last_unreachable_reason) = (None, None);
    loop {
        changed.borrow_and_update();
        let lookup_name = name.clone();
        let facts = shared
            .member
            .inspect(move |m, _| TicketSnapshot::capture(m, &lookup_name))
            .await
            .ok_or_else(response::member_stopped_error)?;
        let start_report = facts
            .ticket
            .as_ref()
            .and_then(|ticket| target_site_start_report(shared, ticket, &goal));
        let mut status = evaluate_goal(&facts, &goal, name, start_report.as_ref());
        // Another site publishes its start only after this wait.
        if matches!(status, GoalStatus::Reached { .. })
            && matches!(&goal, CommandGoal::Running { site, .. } if *site == shared.member_name)
            && shared.has_pending_export(name.as_str()).await
        {
            let export = shared.wait_for_export(name.as_str());
            if timeout_at(next_progress_at.min(deadline), export).await.is_ok() {
                continue;
            }
            status = GoalStatus::Pending(format!("{name} runs, but no router has its route yet"));
        }
        if matches!(status, GoalStatus::Reached { .. })
            && let Some(reason) = unreachable_reason(shared, &facts, &goal).await
        {
            // A site hands an unreachable service over after `handover-after`, if another site can
            // take it. If that has not happened a little later, the ticket stays, so fail.
            let delay = shared
                .config()
                .ticket(name.as_str())
                .map_or(DEFAULT_HANDOVER_DELAY, TicketConfig::handover_delay);
            if unreachable_since.get_or_insert_with(Instant::now).elapsed()
                >= delay + 4 * HOUSEKEEPING_INTERVAL
            {
                let inspect = response::inspect_hint(Some(name.as_str()));
                let (effect, next) =
                    ("the ticket stays there", remedy!("repair that, or move the ticket"));
                return Err(
                    response::error_view(exit_code::ERROR, reason, effect, inspect, next).into()
                );
            }
            last_unreachable_reason = Some(reason.clone());
            status = GoalStatus::Pending(reason);
        } else if let Some(reason) = &last_unreachable_reason
            && let (Some(ticket), CommandGoal::Running { site, .. }) = (&facts.ticket, &goal)
            && !matches!(&ticket.ownership,
                Ownership::Held { site: holder, handover: None, .. } if holder == site)
        {
            status = goal_failed(exit_code::ERROR, reason, format!("{site} gives the ticket up"));
        }
        if let (GoalStatus::Pending(_), Some(reason)) =
            (&status, facts.ticket.as_ref().and_then(failed_stop_reason))
        {
            let (effect, inspect) = (
                "that site keeps the ticket and keeps trying",
                response::inspect_hint(Some(name.as_str())),
            );
            let next = remedy!("stop it by hand; {} names another way", Tierce::Status);
            return Err(
                response::error_view(exit_code::ERROR, reason, effect, inspect, next).into()
            );
        }
        let pending_reason = match status {
            GoalStatus::Reached { text, term } => {
                let index = Some(match &goal {
                    CommandGoal::Running { command_index: index, .. }
                    | CommandGoal::Released { command_index: index, .. } => index.0,
                });
                let took_ms = saturating_millis(started_at.elapsed());
                return Ok(CommandSuccess {
                    text,
                    term: term.map(|ticket| ticket.0),
                    index,
                    took_ms,
                });
            }
            GoalStatus::Failed { code, error, effect } => {
                let (inspect, safer) =
                    (response::inspect_hint(Some(name.as_str())), remedy_for_exit_code(code, name));
                return Err(RequestError::from(response::error_view(
                    code, error, effect, inspect, safer,
                )));
            }
            GoalStatus::Pending(text) => text,
        };
        let now = Instant::now();
        if now >= deadline {
            return Err(RequestError::from(response::error_view(
                exit_code::TIMEOUT,
                format!("not finished after {}: {pending_reason}", format_duration(limit)),
                "it was decided and goes on by itself; only the waiting has ended",
                response::inspect_hint(Some(name.as_str())),
                remedy!("wait longer: {}, or {}", Tierce::TicketsShow(&name), Tierce::StatusWatch),
            )));
        }
        if now >= next_progress_at {
            next_progress_at = now + PROGRESS_MESSAGE_INTERVAL;
            let remaining = format_duration(deadline.saturating_duration_since(now));
            let text = format!("{pending_reason}; waiting for another {remaining} at the most");
            let _ = progress.send(Reply::Progress { text }).await;
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = sleep_until(next_progress_at.min(deadline)) => {}
        }
    }
}

fn remedy_for_exit_code(code: u8, name: &TicketName) -> Remedy {
    if code == exit_code::ERROR {
        remedy!("repair what failed, then: {}", Tierce::TicketsResume(&name))
    } else {
        remedy!("check the current state, then retry")
    }
}

fn target_site_start_report(
    shared: &AgentContext,
    ticket: &Ticket,
    goal: &CommandGoal,
) -> Option<StartReport> {
    let CommandGoal::Running { site: to, .. } = goal else { return None };
    if *to == shared.member_name {
        return shared.state().start_reports.get(&ticket.id).cloned();
    }
    ticket.start_report(to)
}

/// Describes a failed stop that blocks the ticket's handover. Returns `None` during a forced
/// revoke, which ends the grant despite the failed stop.
fn failed_stop_reason(ticket: &Ticket) -> Option<String> {
    let Ownership::Held { site, term, handover: Some(_), forced_revoke: false, .. } =
        &ticket.ownership
    else {
        return None;
    };
    let fault = ticket
        .reported_fault(site)
        .filter(|f| f.cause == Cause::StopFailed && f.term() == Some(*term))?;
    Some(format!("{} does not stop at {site}: {}", ticket.name, fault.reason))
}

/// Returns ": " followed by the stop progress that `site` has reported, or an empty string.
fn stop_progress_suffix(ticket: &Ticket, site: &MemberName) -> String {
    let fault = ticket.reported_fault(site).filter(|fault| fault.cause == Cause::NotRunning);
    fault.map_or_default(|fault| format!(": {}", fault.reason))
}

/// Describes why clients cannot reach the service at the goal's site. Faults from earlier terms are
/// ignored.
async fn unreachable_reason(
    shared: &AgentContext,
    facts: &TicketSnapshot,
    goal: &CommandGoal,
) -> Option<String> {
    let (CommandGoal::Running { site: to, .. }, Some(ticket)) = (goal, &facts.ticket) else {
        return None;
    };
    let is_local = *to == shared.member_name;
    let fault = if is_local {
        shared.local_fault(ticket.name.as_str()).await
    } else {
        ticket.reported_fault(to)
    };
    let reason =
        fault.filter(|f| f.cuts_off_clients() && f.term() == Some(ticket.last_term))?.reason;
    Some(format!("{} runs at {to}, but clients cannot reach it: {reason}", ticket.name))
}

fn evaluate_goal(
    facts: &TicketSnapshot,
    goal: &CommandGoal,
    name: &TicketName,
    start_report: Option<&StartReport>,
) -> GoalStatus {
    if !facts.is_quorate {
        return GoalStatus::Pending(format!(
            "the outcome cannot be seen here: {}",
            facts.no_quorum_reason
        ));
    }
    let Some(ticket) = &facts.ticket else {
        return goal_failed(
            exit_code::NOT_FOUND,
            format!("{name} was removed meanwhile"),
            "nobody holds it",
        );
    };
    match goal {
        CommandGoal::Running { site: to, command_index: index } => {
            evaluate_running_goal(ticket, to, *index, facts, start_report)
        }
        CommandGoal::Released { revoked_term: term, .. } => evaluate_released_goal(ticket, *term),
    }
}

fn goal_failed(code: u8, error: impl Into<String>, effect: impl Into<String>) -> GoalStatus {
    GoalStatus::Failed { code, error: error.into(), effect: effect.into() }
}

fn evaluate_running_goal(
    ticket: &Ticket,
    to: &MemberName,
    index: LogIndex,
    facts: &TicketSnapshot,
    start_report: Option<&StartReport>,
) -> GoalStatus {
    let name = &ticket.name;
    if let Some(StartReport { term, result: Err(reason) }) = start_report
        && term.index() >= index
    {
        return goal_failed(
            exit_code::ERROR,
            format!("{name} was granted to {to}, but its resources did not start: {reason}"),
            format!("{to} hands the ticket to another site if it can; otherwise it tries again"),
        );
    }
    match &ticket.ownership {
        Ownership::Held { site, term, .. } if site == to && term.index() >= index => {
            match start_report
                .filter(|start_report| start_report.term == *term)
                .map(|start_report| &start_report.result)
            {
                Some(Ok(took)) => GoalStatus::Reached {
                    text: format!(
                        "{name} runs at {to}, term {term}; its start took {}",
                        format_duration(*took)
                    ),
                    term: Some(*term),
                },
                _ => GoalStatus::Pending(format!(
                    "{name} is granted to {to} under term {term}; its resources are starting there"
                )),
            }
        }
        Ownership::Held { site, term, .. } if term.index() >= index => goal_failed(
            exit_code::NOT_NOW,
            format!("{name} went to {site} instead of {to}"),
            format!("{site} holds it under term {term}"),
        ),
        Ownership::Held { site, handover: Some(h), .. } if h.to.as_ref() == Some(to) => {
            GoalStatus::Pending(format!(
                "{site} stops the resources of {name} and then hands it to {to}{}",
                stop_progress_suffix(ticket, site)
            ))
        }
        Ownership::Held { site, handover: Some(_), .. } => goal_failed(
            exit_code::NOT_NOW,
            format!("the handover of {name} to {to} was replaced by another"),
            format!("{site} gives it up, {to} does not get it"),
        ),
        Ownership::Held { site, term, handover: None, .. } => goal_failed(
            exit_code::NOT_NOW,
            match ticket.history.back().map(|decision| &decision.change) {
                Some(TicketChange::HandoverCancelled(note)) if !note.is_empty() => {
                    format!("the handover of {name} was cancelled: {note}")
                }
                _ => format!("the handover of {name} was cancelled"),
            },
            format!("{site} keeps it under term {term}"),
        ),
        Ownership::Free { needs_holder: true, .. } => {
            GoalStatus::Pending(format!("{name} is free and waits until {to} may hold it"))
        }
        // The grant is committed, but this member may not have applied it yet.
        Ownership::Free { .. } if facts.holder().is_none() && ticket.last_term.index() < index => {
            GoalStatus::Pending(format!("{name} is to be granted to {to}"))
        }
        Ownership::Free { .. } => goal_failed(
            exit_code::NOT_NOW,
            format!("{name} was given up again before it ran at {to}"),
            "nobody holds it",
        ),
    }
}

fn evaluate_released_goal(ticket: &Ticket, revoked_term: Option<Term>) -> GoalStatus {
    let name = &ticket.name;
    match &ticket.ownership {
        Ownership::Free { .. } => GoalStatus::Reached {
            text: format!("{name} is stopped and released; nobody holds it"),
            term: None,
        },
        Ownership::Held { term, site, .. } if revoked_term.is_some_and(|a| *term > a) => {
            GoalStatus::Reached {
                text: format!(
                    "the old grant has ended; {site} holds {name} now, under term {term}"
                ),
                term: None,
            }
        }
        Ownership::Held { site, handover: None, term, .. } => goal_failed(
            exit_code::NOT_NOW,
            format!("the revoke of {name} was cancelled"),
            format!("{site} keeps it under term {term}"),
        ),
        Ownership::Held { site, forced_revoke: true, .. } => GoalStatus::Pending(format!(
            "{name} is being revoked by force from {site}; the voters' promises on it run out"
        )),
        Ownership::Held { site, .. } => GoalStatus::Pending(format!(
            "{site} stops the resources of {name} and then releases it{}",
            stop_progress_suffix(ticket, site)
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::collections::{BTreeMap, VecDeque};

    use tierce_ticket::entry::{FailoverMode, LossPolicy, Proof, RegrantCondition, TicketPolicy};
    use tierce_ticket::ids::{SessionId, TicketId};
    use tierce_ticket::registry::{FreeReason, Handover};

    use super::*;

    const NO_SUCCESSOR: &str = "nobody";

    fn site_name(s: &str) -> MemberName {
        s.parse().unwrap()
    }

    fn ticket_snapshot(holding: Ownership, last_term: u64) -> TicketSnapshot {
        let policy = TicketPolicy {
            mode: FailoverMode::Manual,
            regrant: RegrantCondition::Lapse,
            on_loss: LossPolicy::Stop,
            preferred_sites: Vec::new(),
            min_move_interval: Duration::ZERO,
            required_attributes: BTreeMap::new(),
            stop_budget: Duration::from_millis(300),
            is_lent: false,
        };
        let ticket = Ticket {
            data: None,
            id: TicketId(1),
            name: "web".parse().unwrap(),
            policy,
            ownership: holding,
            last_term: Term(last_term),
            hold: None,
            proposed_grant: None,
            attributes: BTreeMap::new(),
            records: BTreeMap::new(),
            changed_at_ms: 0,
            history: VecDeque::new(),
        };
        TicketSnapshot { ticket: Some(ticket), is_quorate: true, no_quorum_reason: String::new() }
    }

    fn held_ticket(by: &str, term: u64, handover: Option<&str>) -> TicketSnapshot {
        let handover = handover.map(|to| Handover {
            to: (to != NO_SUCCESSOR).then(|| site_name(to)),
            note: String::new(),
        });
        let holding = Ownership::Held {
            session: SessionId(1),
            site: site_name(by),
            term: Term(term),
            proof: Proof::New,
            handover,
            forced_revoke: false,
        };
        ticket_snapshot(holding, term)
    }

    fn free_ticket(wanted: bool, last_term: u64) -> TicketSnapshot {
        ticket_snapshot(
            Ownership::Free {
                reason: FreeReason::Released { by: site_name("paris") },
                needs_holder: wanted,
                successor: None,
            },
            last_term,
        )
    }

    fn evaluate_web_ticket(
        facts: &TicketSnapshot,
        goal: &CommandGoal,
        start_report: Option<&StartReport>,
    ) -> GoalStatus {
        evaluate_goal(facts, goal, &"web".parse().unwrap(), start_report)
    }

    #[test]
    fn move_completes_only_after_successor_reports_start() {
        let goal = CommandGoal::Running { site: site_name("rome"), command_index: LogIndex(10) };
        let is_pending = |s: GoalStatus| matches!(s, GoalStatus::Pending(_));
        assert!(is_pending(evaluate_web_ticket(
            &held_ticket("paris", 5, Some("rome")),
            &goal,
            None
        )));
        assert!(is_pending(evaluate_web_ticket(&free_ticket(true, 5), &goal, None)));
        assert!(is_pending(evaluate_web_ticket(&held_ticket("rome", 12, None), &goal, None)));
        let old = StartReport { term: Term(3), result: Ok(Duration::ZERO) };
        assert!(
            is_pending(evaluate_web_ticket(&held_ticket("rome", 12, None), &goal, Some(&old))),
            "an older start counted"
        );
        let now = StartReport { term: Term(12), result: Ok(Duration::ZERO) };
        let done = evaluate_web_ticket(&held_ticket("rome", 12, None), &goal, Some(&now));
        assert_matches!(done, GoalStatus::Reached { term: Some(Term(12)), .. });
        let failed = StartReport::failed(Term(12), "exit 1");
        let status = evaluate_web_ticket(&held_ticket("rome", 12, None), &goal, Some(&failed));
        assert_matches!(status, GoalStatus::Failed { code: exit_code::ERROR, .. });
    }

    #[test]
    fn redirected_or_cancelled_move_fails() {
        let goal = CommandGoal::Running { site: site_name("rome"), command_index: LogIndex(10) };
        for facts in [
            held_ticket("paris", 5, None),
            held_ticket("paris", 5, Some(NO_SUCCESSOR)),
            held_ticket("oslo", 12, None),
            free_ticket(false, 12),
        ] {
            let status = evaluate_web_ticket(&facts, &goal, None);
            assert_matches!(status, GoalStatus::Failed { code: exit_code::NOT_NOW, .. });
        }
    }

    #[test]
    fn revoke_completes_when_revoked_term_has_ended() {
        let goal =
            CommandGoal::Released { revoked_term: Some(Term(5)), command_index: LogIndex(10) };
        assert_matches!(
            evaluate_web_ticket(&held_ticket("paris", 5, Some(NO_SUCCESSOR)), &goal, None),
            GoalStatus::Pending(_)
        );
        assert_matches!(
            evaluate_web_ticket(&free_ticket(false, 5), &goal, None),
            GoalStatus::Reached { .. }
        );
        assert_matches!(
            evaluate_web_ticket(&held_ticket("rome", 12, None), &goal, None),
            GoalStatus::Reached { .. }
        );
        assert_matches!(
            evaluate_web_ticket(&held_ticket("paris", 5, None), &goal, None),
            GoalStatus::Failed { .. }
        );
    }

    #[test]
    fn goal_stays_pending_without_quorum() {
        let goal =
            CommandGoal::Released { revoked_term: Some(Term(5)), command_index: LogIndex(10) };
        let facts = TicketSnapshot { is_quorate: false, ..free_ticket(false, 5) };
        assert_matches!(evaluate_web_ticket(&facts, &goal, None), GoalStatus::Pending(_));
    }
}
