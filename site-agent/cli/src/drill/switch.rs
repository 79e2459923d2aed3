//! `switch-over` (L4) moves a real ticket to another site and back. This file has the scope, the
//! preflight, the confirmation and the report. The steps are in `switchover`. `canary` (L3) does
//! the same for a ticket that is marked as a canary. `observe` (L2) leaves out the moves.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use tierce_api::check::Check;
use tierce_api::control::{Ask, PlanView};
use tierce_api::query::GetTicket;
use tierce_remedy::{Tierce, remedy};
use tierce_sys::clock::unix_time;

use super::file::Drill;
use super::level::Level;
use super::preflight::{self, Scene, Seen};
use super::reports::{claim, taken};
use super::switchover::{Ended, Switchover};
use super::{Way, finish, wrote};
use crate::Ctx;
use crate::approve;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::evidence::phase::{Prediction, known_start, usual_outage};
use crate::evidence::report::{DRILL, Report, Scope, Verdict};
use crate::evidence::text;
use crate::evidence::timeline::{Kind, Show, Timeline};
use crate::failure::Failure;
use crate::format::span;
use crate::local;

// ----- looking -------------------------------------------------------------------------------

/// Asks everybody once.
fn look(ctx: &Ctx, drill: &Drill) -> Result<Scene, Failure> {
    let first = local::client(ctx);
    let seen = ask_member(&first, drill.ticket())?;
    let linear = first.status(true).err().map(|e| e.view.error.clone());
    let mut scene = Scene {
        seen: vec![seen],
        blind: Vec::new(),
        linear,
        to: drill.to.clone(),
        plan: None,
        canary: drill.level == Level::Canary,
    };
    for socket in drill.observers.iter().filter(|s| *s != first.socket()) {
        match ask_member(&first.at(socket.clone()), drill.ticket()) {
            Ok(seen) => scene.seen.push(seen),
            Err(e) => scene.blind.push((socket.clone(), e.view.error.clone())),
        }
    }
    if scene.to.is_none() && scene.holder().is_some() {
        scene.to = scene.successor();
    }
    if let (Some(to), Some(from)) = (scene.to.clone(), scene.holder()) {
        let client = first.at(scene.best_socket(from).to_owned());
        // A refusal of the question itself (no such site) is the preflight's to say.
        scene.plan = approve::plan(&client, drill.ticket(), Some(&to)).ok();
    }
    Ok(scene)
}

pub(super) fn ask_member(client: &Client, ticket: &str) -> Result<Seen, Failure> {
    let status = client.status_of_site()?;
    let ticket = client.look(GetTicket { name: ticket.to_owned() })?;
    Ok(Seen { socket: client.socket().to_owned(), status, ticket })
}

/// The outage of a move with its reasons. Where the start is unknown, the last one at the other
/// site stands in; `grain`: how late it is seen.
pub(super) fn predict(plan: &PlanView, stand_in: Option<u64>, grain: Duration) -> Prediction {
    let mut outage = Duration::from_millis(plan.outage_ms);
    let looks = grain.as_millis();
    let start = stand_in.map_or(Duration::ZERO, Duration::from_millis);
    let usual = usual_outage(plan, start) + grain / 2;
    let base = format!("the plan's outage {} ms and two looks ({looks} ms)", plan.outage_ms);
    let why = match (known_start(plan), stand_in) {
        (Some(_), _) => base,
        (None, Some(ms)) => {
            outage += Duration::from_millis(ms);
            format!("{base}; a start {ms} ms, as at the other site: none was told here")
        }
        (None, None) => format!("{base}; the start is unknown and not in it"),
    };
    Prediction { usual, most: outage + grain, why }
}

// ----- commands ------------------------------------------------------------------------------

/// `tierce drill run --check`: whether it could be begun now.
pub(super) fn check(ctx: &Ctx, drill: &Drill) -> Result<Exit, Failure> {
    let scene = look(ctx, drill)?;
    let checks = preflight::checks(&scene);
    let (ticket, passed) = (drill.ticket(), preflight::passed(&checks));
    if ctx.out.is_json() {
        let (from, to) = (scene.holder(), &scene.to);
        let outage = scene.plan.as_ref().map(|p| p.outage_ms);
        ctx.out.json(&json!({
            "ticket": ticket, "from": from, "to": to, "passed": passed, "checks": checks,
            "predicted_outage_ms": outage,
        }))?;
    } else {
        let (mut out, title) = (String::new(), format!("{} of {ticket}", drill.level.word()));
        text::checks(&mut out, &title, &checks, ctx.out.colour());
        ctx.out.text(&out)?;
    }
    if passed {
        return Ok(Exit::Ok);
    }
    let failure = refusal(drill, &checks);
    failure.tell();
    Ok(Exit::Unwell(failure.view.code))
}

pub(super) fn refusal(drill: &Drill, checks: &[Check]) -> Failure {
    let (level, ticket) = (drill.level.word(), drill.ticket());
    let failed = || checks.iter().filter(|check| !check.passed());
    let bad: Vec<_> = failed().map(|check| format!("{}: {}", check.name, check.text())).collect();
    // Later checks often fail as a consequence of the first.
    let next = failed().next().map(Check::remedy).cloned().unwrap_or_default();
    Failure::new(
        codes::NOT_NOW,
        format!("the drill is refused: {}", bad.join("; ")),
        "nothing was moved and nothing was changed",
        remedy!("{}; {}", Tierce::DrillCheckTicket(&level, &ticket), Tierce::Status),
        next,
    )
}

/// Runs it.
pub(super) fn run(ctx: &Ctx, drill: &Drill, way: &Way) -> Result<Exit, Failure> {
    let client = local::client(ctx);
    let folder = client.socket().parent().unwrap_or(Path::new("."));
    // Two conductors would take each other's moves for faults. Where there is no such folder there
    // is no daemon either, which the question to it says better.
    let alone = claim(folder);
    if let Ok(None) = alone {
        return Err(taken());
    }
    let scene = look(ctx, drill)?;
    check_sites(&scene, drill)?;
    let show = if ctx.out.is_json() { Show::Aside } else { Show::Text };
    let timeline = Timeline::new(show);
    let mut report = begin(&scene, drill);
    // Made in advance: afterwards is no time to find that it cannot be written.
    wrote(&report, way.report.as_deref())?;
    if let Some(scope) = &report.scope {
        timeline.say(Kind::Drill, &scope.hypothesis);
    }
    report.preflight = preflight::checks(&scene);
    say(&report.preflight, &timeline);
    let (Some(home), Some(to), true) =
        (scene.holder().map(str::to_owned), scene.to.clone(), preflight::passed(&report.preflight))
    else {
        return refuse(ctx, drill, way, report, &timeline);
    };
    if drill.level.moves() {
        let what = report.scope.as_ref().map_or("", |s| s.hypothesis.as_str());
        approve::ordinary(ctx, &format!("{what}. Do it?"))?;
    }
    // What is read if the conductor is killed: a drill that was begun and has no end.
    report.verdict = Verdict::Aborted;
    "aborted: it was begun, and its conductor ended without a word".clone_into(&mut report.summary);
    wrote(&report, way.report.as_deref())?;
    let ended = Switchover::run(drill, &scene, &home, &to, &mut report, &timeline);
    let ended = ended.map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("the drill could not be set up: {e}"),
            "nothing was moved and nothing was changed",
            remedy!("ulimit -a"),
            remedy!("try again"),
        )
    })?;
    if ended == Ended::Refused {
        return refuse(ctx, drill, way, report, &timeline);
    }
    drill.aim().judge(&mut report);
    if report.passed() && drill.level.moves() {
        note(ctx, drill.ticket(), home, &timeline);
    }
    report.close(&timeline);
    wrote(&report, way.report.as_deref())?;
    finish(ctx, &report, way.report.as_deref())?;
    Ok(match ended {
        Ended::Passed if report.passed() => Exit::Ok,
        Ended::Code(code) => Exit::Unwell(code),
        _ => Exit::Unwell(codes::ERROR),
    })
}

/// Tells the cluster when the ticket was last drilled: its metrics say when the next drill is due.
fn note(ctx: &Ctx, ticket: &str, home: String, timeline: &Timeline) {
    let now = unix_time().as_secs();
    let ask = Ask::RecordDrill { name: ticket.to_owned(), site: home, at: now };
    if let Err(e) = local::client(ctx).change(ask, Duration::ZERO) {
        let why = &e.view.error;
        timeline.say(Kind::Drill, format!("the date of this drill was not noted: {why}"));
    }
}

/// A probe for a site that does not exist would never be an overlap.
fn check_sites(scene: &Scene, drill: &Drill) -> Result<(), Failure> {
    let sites = scene.sites();
    let odd = drill.probes.iter().filter_map(|p| p.site.as_ref()).find(|s| !sites.contains(s));
    match odd {
        None => Ok(()),
        Some(site) => Err(Failure::new(
            codes::NO_SUCH,
            format!("there is no site {site} that a probe could speak for"),
            "nothing was done",
            Tierce::Sites,
            remedy!("the sites are: {}", sites.join(", ")),
        )),
    }
}

fn begin(scene: &Scene, drill: &Drill) -> Report {
    let mut report = Report::begin(DRILL, drill.level.word(), drill.level.number());
    let first = &scene.first().status;
    let ticket = drill.ticket().to_owned();
    let (from, to) = (scene.holder().unwrap_or("nobody"), scene.to.as_deref().unwrap_or("nobody"));
    let outage = scene.plan.as_ref().map(|plan| {
        let stand_in = scene.first().ticket.starts.get(from).and_then(|s| s.took_ms);
        predict(plan, stand_in, drill.grain()).most
    });
    let (predicted, allowed) = match outage {
        Some(d) => (span(d), span(d + drill.allowance())),
        None => ("unknown".to_owned(), "unknown".to_owned()),
    };
    let hold = span(drill.hold());
    let hypothesis = if drill.level.moves() {
        format!(
            "hypothesis: ticket {ticket} goes from {from} to {to}, stays there for {hold} and \
             comes back; its service is away for {predicted} (allowed: {allowed}) each time and \
             never runs twice"
        )
    } else {
        format!(
            "hypothesis: ticket {ticket} could go from {from} to {to} now, with its service away \
             for {predicted}; it is not moved, and serves from {from} without a break for {hold}"
        )
    };
    report.scope = Some(Scope { ticket, from: from.to_owned(), to: to.to_owned(), hypothesis });
    report.sites = scene.sites();
    report.digest = Some(first.digest.clone());
    report.timing = first.timing.iter().map(|(k, v)| (k.clone(), v.clone().into())).collect();
    for seen in &scene.seen {
        let name = format!("agent at {}", seen.status.member);
        report.versions.insert(name, seen.status.version.clone());
    }
    report.verdict = Verdict::Refused;
    "refused: not begun yet".clone_into(&mut report.summary);
    report.again = Tierce::DrillRunTo(&drill.level.word(), &drill.ticket(), &to).into();
    let aim = drill.aim();
    (report.name, report.aim) = (aim.name, aim.hypothesis);
    report
}

pub(super) fn say(checks: &[Check], timeline: &Timeline) {
    for c in checks {
        let mark = if c.passed() { "ok" } else { "FAILED" };
        timeline.say(Kind::Check, format!("{mark}: {}: {}", c.name, c.outcome));
    }
}

/// Nothing was touched. The report says so too.
pub(super) fn refuse(
    ctx: &Ctx,
    drill: &Drill,
    way: &Way,
    mut report: Report,
    timeline: &Timeline,
) -> Result<Exit, Failure> {
    let failure = refusal(drill, &report.preflight);
    report.verdict = Verdict::Refused;
    report.summary = format!("{}; next: {}", failure.view.error, failure.view.safer);
    report.close(timeline);
    wrote(&report, way.report.as_deref())?;
    if ctx.out.is_json() {
        ctx.out.json(&report)?;
    }
    failure.tell();
    Ok(Exit::Unwell(failure.view.code))
}

#[cfg(test)]
mod tests {
    use tierce_api::control::{PlanStep, StepKind};

    use super::*;

    #[test]
    fn a_start_that_is_unknown_is_stood_in_for_or_said_to_be_missing() {
        let grain = Duration::from_millis(40);
        let step = |kind| PlanStep { kind, predicted_ms: 20, ..PlanStep::default() };
        let plan =
            |kind| PlanView { outage_ms: 50, steps: vec![step(kind)], ..PlanView::default() };
        let known = predict(&plan(StepKind::KnownStart), Some(9), grain);
        let ms = Duration::from_millis;
        assert_eq!((known.usual, known.most), (ms(70), ms(90)));
        let unknown = plan(StepKind::UnknownStart);
        let like = predict(&unknown, Some(9), grain);
        assert!(like.most == ms(99) && like.why.contains("as at the other site"), "{like:?}");
        assert!(predict(&unknown, None, grain).why.contains("not in it"));
    }
}
