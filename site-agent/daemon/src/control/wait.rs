//! Waits until a grant, move or revoke has really finished.
//!
//! A client hears "done" only when the ledger has decided *and* the resources run at the site that
//! got the ticket, if any. For this site, the runner reports that. Another site's agent reports it
//! in the ledger (see [`StartReport`]). If the wait times out, the client learns how far
//! the command got, and exits with a nonzero code. This avoids the flaw of booth's `grant`, which
//! returned 0 minutes before the real grant.

use std::time::Duration;

use tierce_api::control::{Done, Reply};
use tierce_api::finding::Cause;
use tierce_remedy::{Remedy, Tierce, remedy};
use tierce_ticket::ids::{LogIndex, MemberName, Term, TicketName};
use tierce_ticket::registry::{Change, Holding, Ticket};
use tierce_ticket::report::StartReport;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::answer::{self, Failure, code};
use crate::facts::TicketFacts;
use crate::format::{about, ms};
use crate::limits::{LOOK_AROUND, MAX_WAIT, PROGRESS_EVERY, REACH_WAIT};
use crate::shared::Shared;

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// That the ticket runs at a site, under a term decided at or after `index`.
    Runs {
        /// Where.
        to: MemberName,
        /// The decision that was asked for.
        index: LogIndex,
    },
    /// That nobody holds it under the revoked term.
    Free {
        /// The term.
        term: Option<Term>,
        /// The decision that was asked for.
        index: LogIndex,
    },
}

/// Where it stands.
#[derive(Clone, Debug, PartialEq, Eq)]
enum WaitStep {
    /// Reached.
    Reached { text: String, term: Option<Term> },
    /// It cannot be reached any more.
    Over { code: u8, error: String, effect: String },
    /// Not yet; what for.
    Wait(String),
}

/// Waits, and says each second what for and until when.
pub(super) async fn wait(
    shared: &Shared,
    name: &TicketName,
    goal: Goal,
    begun: Instant,
    wait_ms: u64,
    progress: &mpsc::Sender<Reply>,
) -> Result<Done, Failure> {
    let limit = Duration::from_millis(wait_ms).min(MAX_WAIT);
    let deadline = begun + limit;
    let mut changed = shared.changed.subscribe();
    let mut speak = begun + PROGRESS_EVERY;
    let mut hidden_since = None;
    loop {
        changed.borrow_and_update();
        let asked = name.clone();
        let facts = shared
            .member
            .read(move |m, _| TicketFacts::gather(m, &asked))
            .await
            .ok_or_else(answer::ended)?;
        let told = facts.ticket.as_ref().and_then(|t| told_of(shared, t, &goal));
        let mut step = step(&facts, &goal, name, told.as_ref());
        if matches!(step, WaitStep::Reached { .. })
            && let Some(why) = hidden(shared, &facts, &goal).await
        {
            // By then the site has handed the ticket on, if another one can serve.
            if hidden_since.get_or_insert_with(Instant::now).elapsed()
                >= REACH_WAIT + 3 * LOOK_AROUND
            {
                let inspect = answer::inspect(Some(name.as_str()));
                let (effect, next) =
                    ("the ticket stays there", remedy!("repair that, or move the ticket"));
                return Err(answer::error(code::ERROR, why, effect, inspect, next).into());
            }
            step = WaitStep::Wait(why);
        }
        if let (WaitStep::Wait(_), Some(why)) = (&step, facts.ticket.as_ref().and_then(stuck)) {
            let (effect, inspect) = (
                "that site keeps the ticket and keeps trying",
                answer::inspect(Some(name.as_str())),
            );
            let next = remedy!("stop it by hand; {} names another way", Tierce::Status);
            return Err(answer::error(code::ERROR, why, effect, inspect, next).into());
        }
        let waits_for = match step {
            WaitStep::Reached { text, term } => {
                let index = Some(match &goal {
                    Goal::Runs { index, .. } | Goal::Free { index, .. } => index.0,
                });
                let took_ms = ms(begun.elapsed());
                return Ok(Done { text, term: term.map(|t| t.0), index, took_ms });
            }
            WaitStep::Over { code, error, effect } => {
                let (inspect, safer) = (answer::inspect(Some(name.as_str())), safer(code, name));
                return Err(Failure::from(answer::error(code, error, effect, inspect, safer)));
            }
            WaitStep::Wait(text) => text,
        };
        let now = Instant::now();
        if now >= deadline {
            return Err(Failure::from(answer::error(
                code::TIMEOUT,
                format!("not finished after {}: {waits_for}", about(limit)),
                "it was decided and goes on by itself; only the waiting has ended",
                answer::inspect(Some(name.as_str())),
                remedy!("wait longer: {}, or {}", Tierce::TicketsShow(&name), Tierce::StatusWatch),
            )));
        }
        if now >= speak {
            speak = now + PROGRESS_EVERY;
            let left = about(deadline.saturating_duration_since(now));
            let text = format!("{waits_for}; waiting for another {left} at the most");
            let _ = progress.send(Reply::Progress { text }).await;
        }
        tokio::select! {
            _ = changed.changed() => {}
            () = sleep_until(speak.min(deadline)) => {}
        }
    }
}

fn safer(code: u8, name: &TicketName) -> Remedy {
    if code == code::ERROR {
        remedy!("repair what failed, then: {}", Tierce::TicketsResume(&name))
    } else {
        remedy!("look at the present state, then ask again")
    }
}

/// What is known of the resources at the goal's site.
fn told_of(shared: &Shared, t: &Ticket, goal: &Goal) -> Option<StartReport> {
    let Goal::Runs { to, .. } = goal else { return None };
    if *to == shared.name {
        return shared.state().told.get(&t.id).cloned();
    }
    t.start_at(to)
}

/// Why the holder does not give the ticket up, if its stop has failed and nothing will end it.
fn stuck(t: &Ticket) -> Option<String> {
    let Holding::Held { site, term, handover: Some(_), forced_revoke: false, .. } = &t.holding
    else {
        return None;
    };
    let fault =
        t.fault_at(site).filter(|f| f.cause == Cause::StopFailed && f.term() == Some(*term))?;
    Some(format!("{} does not stop at {site}: {}", t.name, fault.reason))
}

/// What the holder has reported of its stop, as the end of a sentence.
fn stop_progress(t: &Ticket, site: &MemberName) -> String {
    let fault = t.fault_at(site).filter(|fault| fault.cause == Cause::NotRunning);
    fault.map(|fault| format!(": {}", fault.reason)).unwrap_or_default()
}

/// Why clients do not find a service that runs at the goal's site, if so.
async fn hidden(shared: &Shared, facts: &TicketFacts, goal: &Goal) -> Option<String> {
    let (Goal::Runs { to, .. }, Some(t)) = (goal, &facts.ticket) else { return None };
    let here = *to == shared.name;
    let fault = if here { shared.fault(t.name.as_str()).await } else { t.fault_at(to) };
    let why = fault.filter(|f| f.cuts_off_clients() && f.term() == Some(t.last_term))?.reason;
    Some(format!("{} runs at {to}, but clients cannot reach it: {why}", t.name))
}

fn step(
    facts: &TicketFacts,
    goal: &Goal,
    name: &TicketName,
    told: Option<&StartReport>,
) -> WaitStep {
    if !facts.quorate {
        return WaitStep::Wait(format!("the outcome cannot be seen here: {}", facts.why_not));
    }
    let Some(t) = &facts.ticket else {
        return over(code::NO_SUCH, format!("{name} was removed meanwhile"), "nobody holds it");
    };
    match goal {
        Goal::Runs { to, index } => step_runs(t, to, *index, facts, told),
        Goal::Free { term, .. } => step_free(t, *term),
    }
}

fn over(code: u8, error: impl Into<String>, effect: impl Into<String>) -> WaitStep {
    WaitStep::Over { code, error: error.into(), effect: effect.into() }
}

fn step_runs(
    t: &Ticket,
    to: &MemberName,
    index: LogIndex,
    facts: &TicketFacts,
    told: Option<&StartReport>,
) -> WaitStep {
    let name = &t.name;
    if let Some(StartReport { term, result: Err(why) }) = told
        && term.index() >= index
    {
        return over(
            code::ERROR,
            format!("{name} was granted to {to}, but its resources did not start: {why}"),
            format!("{to} hands the ticket back or on if it can; otherwise it tries again"),
        );
    }
    match &t.holding {
        Holding::Held { site, term, .. } if site == to && term.index() >= index => {
            match told.filter(|told| told.term == *term).map(|told| &told.result) {
                Some(Ok(took)) => WaitStep::Reached {
                    text: format!(
                        "{name} runs at {to}, term {term}; its start took {}",
                        about(*took)
                    ),
                    term: Some(*term),
                },
                _ => WaitStep::Wait(format!(
                    "{name} is granted to {to} under term {term}; its resources are starting there"
                )),
            }
        }
        Holding::Held { site, term, .. } if term.index() >= index => over(
            code::NOT_NOW,
            format!("{name} went to {site} instead of {to}"),
            format!("{site} holds it under term {term}"),
        ),
        Holding::Held { site, handover: Some(h), .. } if h.to.as_ref() == Some(to) => {
            WaitStep::Wait(format!(
                "{site} stops the resources of {name} and then hands it to {to}{}",
                stop_progress(t, site)
            ))
        }
        Holding::Held { site, handover: Some(_), .. } => over(
            code::NOT_NOW,
            format!("the handover of {name} to {to} was replaced by another"),
            format!("{site} gives it up, {to} does not get it"),
        ),
        Holding::Held { site, term, handover: None, .. } => over(
            code::NOT_NOW,
            match t.history.back().map(|decision| &decision.what) {
                Some(Change::HandoverCancelled(note)) if !note.is_empty() => {
                    format!("the handover of {name} was called off: {note}")
                }
                _ => format!("the handover of {name} was called off"),
            },
            format!("{site} keeps it under term {term}"),
        ),
        Holding::Free { wanted: true, .. } => {
            WaitStep::Wait(format!("{name} is free and waits until {to} may hold it"))
        }
        // The grant itself may not be visible at this moment of the log yet: it was decided.
        Holding::Free { .. } if facts.holder().is_none() && t.last_term.index() < index => {
            WaitStep::Wait(format!("{name} is to be granted to {to}"))
        }
        Holding::Free { .. } => over(
            code::NOT_NOW,
            format!("{name} was given up again before it ran at {to}"),
            "nobody holds it",
        ),
    }
}

fn step_free(t: &Ticket, asked: Option<Term>) -> WaitStep {
    let name = &t.name;
    match &t.holding {
        Holding::Free { .. } => WaitStep::Reached {
            text: format!("{name} is stopped and released; nobody holds it"),
            term: None,
        },
        Holding::Held { term, site, .. } if asked.is_some_and(|a| *term > a) => WaitStep::Reached {
            text: format!("the old grant has ended; {site} holds {name} now, under term {term}"),
            term: None,
        },
        Holding::Held { site, handover: None, term, .. } => over(
            code::NOT_NOW,
            format!("the revoke of {name} was called off"),
            format!("{site} keeps it under term {term}"),
        ),
        Holding::Held { site, forced_revoke: true, .. } => WaitStep::Wait(format!(
            "{name} is being revoked by force from {site}; the voters' promises on it run out"
        )),
        Holding::Held { site, .. } => WaitStep::Wait(format!(
            "{site} stops the resources of {name} and then releases it{}",
            stop_progress(t, site)
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use tierce_ticket::entry::{LossPolicy, Mode, Policy, Proof, Regrant};
    use tierce_ticket::ids::{SessionId, TicketId};
    use tierce_ticket::registry::{FreeBecause, Handover};

    use super::*;

    const NOBODY: &str = "nobody";

    fn site(s: &str) -> MemberName {
        s.parse().unwrap()
    }

    fn ticket(holding: Holding, last: u64) -> TicketFacts {
        let policy = Policy {
            mode: Mode::Manual,
            regrant: Regrant::Lapse,
            loss: LossPolicy::Stop,
            prefer: Vec::new(),
            one_move_per: Duration::ZERO,
            require: BTreeMap::new(),
            stop_budget: Duration::from_millis(300),
        };
        let ticket = Ticket {
            data: None,
            id: TicketId(1),
            name: "web".parse().unwrap(),
            policy,
            holding,
            last_term: Term(last),
            hold: None,
            proposed: None,
            attributes: BTreeMap::new(),
            records: BTreeMap::new(),
            since_ms: 0,
            history: VecDeque::new(),
        };
        TicketFacts { ticket: Some(ticket), quorate: true, why_not: String::new() }
    }

    fn held(by: &str, term: u64, handover: Option<&str>) -> TicketFacts {
        let handover = handover
            .map(|to| Handover { to: (to != NOBODY).then(|| site(to)), note: String::new() });
        let holding = Holding::Held {
            session: SessionId(1),
            site: site(by),
            term: Term(term),
            proof: Proof::New,
            handover,
            forced_revoke: false,
        };
        ticket(holding, term)
    }

    fn free(wanted: bool, last: u64) -> TicketFacts {
        ticket(
            Holding::Free {
                because: FreeBecause::Released { by: site("paris") },
                wanted,
                successor: None,
            },
            last,
        )
    }

    fn at(facts: &TicketFacts, goal: &Goal, told: Option<&StartReport>) -> WaitStep {
        step(facts, goal, &"web".parse().unwrap(), told)
    }

    #[test]
    fn a_move_is_done_only_when_the_successor_says_that_it_runs() {
        let goal = Goal::Runs { to: site("rome"), index: LogIndex(10) };
        let wait = |s: WaitStep| matches!(s, WaitStep::Wait(_));
        assert!(wait(at(&held("paris", 5, Some("rome")), &goal, None)));
        assert!(wait(at(&free(true, 5), &goal, None)));
        assert!(wait(at(&held("rome", 12, None), &goal, None)));
        let old = StartReport { term: Term(3), result: Ok(Duration::ZERO) };
        assert!(wait(at(&held("rome", 12, None), &goal, Some(&old))), "an older start counted");
        let now = StartReport { term: Term(12), result: Ok(Duration::ZERO) };
        let done = at(&held("rome", 12, None), &goal, Some(&now));
        assert!(matches!(done, WaitStep::Reached { term: Some(Term(12)), .. }), "{done:?}");
        let failed = StartReport::failed(Term(12), "exit 1");
        let step = at(&held("rome", 12, None), &goal, Some(&failed));
        assert!(matches!(step, WaitStep::Over { code: code::ERROR, .. }), "{step:?}");
    }

    #[test]
    fn a_move_that_went_elsewhere_or_was_called_off_ends_without_success() {
        let goal = Goal::Runs { to: site("rome"), index: LogIndex(10) };
        for facts in [
            held("paris", 5, None),
            held("paris", 5, Some(NOBODY)),
            held("oslo", 12, None),
            free(false, 12),
        ] {
            let step = at(&facts, &goal, None);
            assert!(matches!(step, WaitStep::Over { code: code::NOT_NOW, .. }), "{step:?}");
        }
    }

    #[test]
    fn a_revoke_is_done_when_nobody_holds_it() {
        let goal = Goal::Free { term: Some(Term(5)), index: LogIndex(10) };
        assert!(matches!(at(&held("paris", 5, Some(NOBODY)), &goal, None), WaitStep::Wait(_)));
        assert!(matches!(at(&free(false, 5), &goal, None), WaitStep::Reached { .. }));
        assert!(matches!(at(&held("rome", 12, None), &goal, None), WaitStep::Reached { .. }));
        assert!(matches!(at(&held("paris", 5, None), &goal, None), WaitStep::Over { .. }));
    }

    #[test]
    fn without_a_majority_nothing_is_said_to_be_done() {
        let goal = Goal::Free { term: Some(Term(5)), index: LogIndex(10) };
        let facts = TicketFacts { quorate: false, ..free(false, 5) };
        assert!(matches!(at(&facts, &goal, None), WaitStep::Wait(_)));
    }
}
