//! `plan` (L0): predicts what the loss of a site would do now. It changes nothing.

use std::time::{Duration, Instant};

use tierce_api::control::{MemberView, Role, StatusView, Suffrage, TicketView};
use tierce_api::control::{Mode, Regrant};
use tierce_remedy::{Remedy, Tierce, remedy};

use super::file::Drill;
use super::preflight::successor;
use super::{Way, finish, wrote};
use crate::Ctx;
use crate::codes::{self, Exit};
use crate::evidence::report::{DRILL, Loss, Report, Verdict};
use crate::evidence::timeline::{Show, Timeline};
use crate::failure::Failure;
use crate::local;

/// Does it.
pub(super) fn run(ctx: &Ctx, drill: &Drill, way: &Way) -> Result<Exit, Failure> {
    let timeline = Timeline::new(Show::Aside);
    let status = with_majority(ctx)?;
    let sites = sites(&status);
    for (word, name, known) in [
        ("site", &drill.site, &sites),
        ("ticket", &drill.ticket, &status.tickets.iter().map(|t| t.name.clone()).collect()),
    ] {
        if let Some(name) = name.as_ref().filter(|n| !known.contains(n)) {
            return Err(Failure::new(
                codes::NO_SUCH,
                format!("there is no {word} {name}"),
                "nothing was done",
                Tierce::Status,
                remedy!("one of: {}", known.join(", ")),
            ));
        }
    }
    let mut report = Report::begin(DRILL, "plan", 0);
    let lost = drill.site.as_ref().map_or(sites.clone(), |s| vec![s.clone()]);
    for site in &lost {
        let held = status.tickets.iter().filter(|t| t.site.as_ref() == Some(site));
        let wanted = held.filter(|t| drill.ticket.as_ref().is_none_or(|n| *n == t.name));
        report.losses.extend(wanted.map(|t| loss(&status, t, site)));
    }
    report.sites = sites;
    report.digest = Some(status.digest.clone());
    report.timing = status.timing.iter().map(|(k, v)| (k.clone(), v.clone().into())).collect();
    conclude(&mut report, &status, &lost);
    report.again = Tierce::DrillRun(&"plan").into();
    drill.aim().judge(&mut report);
    report.close(&timeline);
    wrote(&report, way.report.as_deref())?;
    finish(ctx, &report, way.report.as_deref())?;
    Ok(if report.passed() { Exit::Ok } else { Exit::Unwell(codes::ERROR) })
}

/// The status of a site that has a majority. An agent that has just begun to act needs a moment
/// to find the leader.
fn with_majority(ctx: &Ctx) -> Result<StatusView, Failure> {
    const PATIENCE: Duration = Duration::from_secs(5);
    let begun = Instant::now();
    loop {
        let status = local::client(ctx).status(false)?;
        if status.quorate {
            return Ok(status);
        }
        if begun.elapsed() > PATIENCE {
            let (effect, inspect) =
                ("this site does not know who holds the tickets", Tierce::Status);
            return Err(Failure::new(
                codes::NO_QUORUM,
                status.summary,
                effect,
                inspect,
                status.next,
            ));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn sites(status: &StatusView) -> Vec<String> {
    let sites = status.members.iter().filter(|m| m.role == Role::Site);
    sites.map(|m| m.name.clone()).collect()
}

/// Verdict and sentence. Tickets that a person moves are no failure: that is their mode.
fn conclude(r: &mut Report, status: &StatusView, lost: &[String]) {
    let stays = |l: &&Loss| !l.unattended && is_auto(status, &l.ticket);
    let exposed: Vec<&str> = r.losses.iter().filter(stays).map(|l| l.ticket.as_str()).collect();
    let manual = r.losses.iter().filter(|l| !l.unattended).count() - exposed.len();
    let slowest = r.losses.iter().filter_map(|l| l.predicted_ms).max().unwrap_or(0);
    let without = lost.join(" or ");
    let by_hand = match manual {
        0 => String::new(),
        n => format!("; {n} more wait for a person, as their mode says"),
    };
    let moved = r.losses.iter().filter(|l| l.unattended).count();
    let (verdict, text) = if !exposed.is_empty() {
        let names = exposed.into_iter().take(3).collect::<Vec<_>>().join(", ");
        let text = format!("without {without} these are left without a site: {names}{by_hand}");
        (Verdict::Failed, text)
    } else if r.losses.is_empty() {
        (Verdict::Passed, format!("no ticket is held by {without}: its loss moves nothing"))
    } else {
        let text = format!(
            "without {without} every ticket of mode auto goes elsewhere by itself ({moved}), the \
             slowest after {slowest} ms at worst{by_hand}"
        );
        (Verdict::Passed, text)
    };
    r.summary = format!("{}: {text}", verdict.word());
    r.verdict = verdict;
}

fn is_auto(status: &StatusView, ticket: &str) -> bool {
    let mode = |t: &&TicketView| t.name == ticket && t.policy.mode == Some(Mode::Auto);
    status.tickets.iter().any(|t| mode(&t))
}

#[derive(Debug, thiserror::Error)]
#[error("a site would reach {reached} of {voters} voters, which is no majority")]
struct NoMajority {
    reached: usize,
    voters: usize,
}

/// Whether another site would reach a majority of all voters.
fn majority_without(status: &StatusView, lost: &str) -> Result<(), NoMajority> {
    let voters: Vec<&MemberView> =
        status.members.iter().filter(|m| m.standing == Suffrage::Voter).collect();
    let others = || voters.iter().filter(|m| m.name != lost && m.connected);
    let reached_by =
        |site: &&MemberView| others().filter(|m| !site.cut_from.contains(&m.name)).count();
    let left = others().filter(|m| m.role == Role::Site).map(reached_by).max().unwrap_or(0);
    if left > voters.len() / 2 {
        return Ok(());
    }
    Err(NoMajority { reached: left, voters: voters.len() })
}

fn loss(status: &StatusView, t: &TicketView, lost: &str) -> Loss {
    let (mode, regrant) = (t.policy.mode.unwrap_or_default(), t.policy.regrant.unwrap_or_default());
    let to = successor(t, &sites(status), Some(lost));
    let show = Remedy::from(Tierce::TicketsShow(&t.name));
    let person = if let Err(why) = majority_without(status, lost) {
        Some((format!("{why}: what runs stops, and nothing is granted"), Tierce::Sites.into()))
    } else if regrant != Regrant::Lapse {
        Some((format!("its policy asks for proof `{regrant}` that {lost} is down"), show))
    } else if t.held_in_place {
        Some(("it is held in place".to_owned(), Tierce::TicketsResume(&t.name).into()))
    } else if mode != Mode::Auto {
        Some((format!("its mode is {mode}"), Remedy::default()))
    } else if to.is_none() {
        let against = t.sites.iter().filter(|(s, _)| *s != lost);
        let why: Vec<String> = against.map(|(s, w)| format!("{s}: {w}")).collect();
        let none = "no other site is known to be able to hold it".to_owned();
        Some((if why.is_empty() { none } else { why.join("; ") }, show))
    } else {
        None
    };
    let (site, ticket) = (lost.to_owned(), t.name.clone());
    if let Some((why, next)) = person {
        return Loss { site, ticket, to, unattended: false, predicted_ms: None, why, next };
    }
    let start = to.as_ref().and_then(|s| t.starts.get(s)).and_then(|s| s.took_ms);
    let basis = match start {
        Some(start) => format!("its last start there took {start} ms"),
        None => "its start there is unknown and not in the prediction".to_owned(),
    };
    let worst = Duration::from_millis(status.worst_takeover_ms);
    let predicted = status.worst_takeover_ms + start.unwrap_or(0);
    let why = format!("T + 2 RTT + 2 fsync = {} ms; {basis}", worst.as_millis());
    Loss {
        site,
        ticket,
        to,
        unattended: true,
        predicted_ms: Some(predicted),
        why,
        next: Remedy::default(),
    }
}

#[cfg(test)]
mod tests {
    use tierce_api::control::StartView;

    use super::super::preflight::tests::good;
    use super::*;

    fn of(change: impl Fn(&mut StatusView, &mut TicketView)) -> Loss {
        let seen = good().seen.remove(0);
        let (mut status, mut ticket) = (seen.status, seen.ticket);
        ticket.policy.regrant = Some(Regrant::Lapse);
        ticket.starts.insert("rome".to_owned(), StartView { term: 3, took_ms: Some(20) });
        change(&mut status, &mut ticket);
        loss(&status, &ticket, "paris")
    }

    #[test]
    fn a_ticket_in_mode_auto_goes_to_the_site_that_may_hold_it_with_its_time() {
        let l = of(|_, _| {});
        assert!(l.unattended && l.to.as_deref() == Some("rome"), "{l:?}");
        assert_eq!(l.predicted_ms, Some(1_022));
        let l = of(|_, t| t.starts.clear());
        assert!(l.predicted_ms == Some(1_002) && l.why.contains("unknown"), "{l:?}");
    }

    #[test]
    fn what_keeps_a_ticket_from_going_by_itself_is_said_and_nothing_is_predicted() {
        type Change = fn(&mut StatusView, &mut TicketView);
        let cases: [(&str, Change); 7] = [
            ("mode is manual", |_, t| t.policy.mode = Some(Mode::Manual)),
            ("proof `fenced`", |_, t| t.policy.regrant = Some(Regrant::Fenced)),
            ("held in place", |_, t| t.held_in_place = true),
            ("rome: lag", |_, t| {
                t.sites.insert("rome".to_owned(), "lag".to_owned());
            }),
            ("no other site", |_, t| t.sites.clear()),
            ("no majority", |s, _| s.members[2].connected = false),
            ("no majority", |s, _| s.members[1].cut_from = vec![s.members[2].name.clone()]),
        ];
        for (word, change) in cases {
            let l = of(change);
            assert!(!l.unattended && l.predicted_ms.is_none(), "{word}: {l:?}");
            assert!(l.why.contains(word), "{word}: {l:?}");
        }
    }

    #[test]
    fn the_plan_fails_when_a_ticket_that_should_go_by_itself_would_stay() {
        let seen = good().seen.remove(0);
        let judged = |mode: Mode, unattended: bool| {
            let mut status = seen.status.clone();
            let mut ticket = seen.ticket.clone();
            ticket.policy.mode = Some(mode);
            status.tickets = vec![ticket];
            let mut r = Report::begin(DRILL, "plan", 0);
            let l = loss(&seen.status, &seen.ticket, "paris");
            r.losses = vec![Loss { unattended, ..l }];
            conclude(&mut r, &status, &["paris".to_owned()]);
            (r.verdict, r.summary)
        };
        assert_eq!(judged(Mode::Auto, true).0, Verdict::Passed);
        assert_eq!(judged(Mode::Auto, false).0, Verdict::Failed);
        let (verdict, summary) = judged(Mode::Manual, false);
        assert!(verdict == Verdict::Passed && summary.contains("1 more wait"), "{summary}");
    }
}
