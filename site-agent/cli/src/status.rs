//! `tierce status`: one sentence first, then members, tickets, what protects them, alarms.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IsTerminal as _;
use std::time::SystemTime;

use clap::Args;
use tierce_api::control::{CopyState, CopyView, Health, MemberView, Role, StatusView, TicketView};
use tierce_api::finding::Finding;

use crate::Ctx;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::{ms, plain, when};
use crate::limits::WATCH_EVERY;
use crate::local;
use crate::table::{Cell, Paint, Table};

/// The options of `status`.
#[derive(Clone, Debug, Args)]
pub(crate) struct StatusArgs {
    /// Print only the verdict, and exit with its code: 0 ok, 190 degraded, 1 critical, 112 unknown.
    #[arg(long)]
    check: bool,
    /// Refresh the status every second.
    #[arg(short, long, conflicts_with = "check")]
    watch: bool,
    /// Confirm with a majority that the answer is up to date. Fails without a majority.
    #[arg(long)]
    linear: bool,
}

/// Does what `status` was told.
pub(crate) fn run(ctx: &Ctx, args: &StatusArgs) -> Result<Exit, Failure> {
    let client = local::client(ctx);
    if args.watch {
        return watch(ctx, &client, args.linear);
    }
    let status = client.status(args.linear)?;
    if ctx.out.is_json() {
        ctx.out.json(&status)?;
    } else if args.check {
        ctx.out.text(&head(&status, ctx.out.colour()))?;
    } else {
        ctx.out.text(&text(&status, ctx, SystemTime::now()))?;
    }
    Ok(if args.check { check(&status) } else { Exit::Ok })
}

/// The exit code of a verdict.
pub(crate) fn check(status: &StatusView) -> Exit {
    match status.verdict {
        Health::Ok => Exit::Ok,
        Health::Degraded => Exit::Unwell(codes::DEGRADED),
        Health::Critical => Exit::Unwell(codes::ERROR),
        Health::Unknown => Exit::Unwell(codes::OUTCOME_UNKNOWN),
    }
}

/// Until somebody ends it. A daemon that is away is part of what is watched.
fn watch(ctx: &Ctx, client: &Client, linear: bool) -> Result<Exit, Failure> {
    let clear = if std::io::stdout().is_terminal() { "\x1b[H\x1b[J" } else { "" };
    loop {
        match client.status(linear) {
            Ok(status) if ctx.out.is_json() => ctx.out.json_line(&status)?,
            Ok(status) => {
                let text = text(&status, ctx, SystemTime::now());
                ctx.out.text(&format!("{clear}{text}\n"))?;
            }
            Err(failure) if ctx.out.is_json() => ctx.out.json_line(&*failure.view)?,
            Err(failure) => ctx.out.text(&format!("{clear}{}\n", failure.text()))?,
        }
        std::thread::sleep(WATCH_EVERY);
    }
}

// ----- the text ------------------------------------------------------------------------------

fn head(s: &StatusView, colour: bool) -> String {
    let verdict = Paint::of_verdict(s.verdict).put(s.verdict.word(), colour);
    let next = if s.next.is_empty() { "nothing to do" } else { &s.next };
    format!("{verdict}: {}\nnext: {}\n", plain(&s.reason), plain(next))
}

fn text(s: &StatusView, ctx: &Ctx, now: SystemTime) -> String {
    let (colour, wide) = (ctx.out.colour(), ctx.out.is_wide());
    let mut out = head(s, colour);
    let _ = writeln!(out, "\n{}", about(s));
    let mut section = |title: &str, body: &str| {
        if !body.is_empty() {
            let _ = write!(out, "\n{title}\n{body}");
        }
    };
    section("ALSO WRONG", &findings(s.findings.get(1..).unwrap_or_default(), colour));
    section("WARNINGS", &warnings(&s.tickets));
    section("MEMBERS", &members(&s.members, wide).text(colour));
    section("TICKETS", &tickets(&s.tickets, wide, now).text(colour));
    section("COPIES", &copies(&s.tickets).text(colour));
    section("PROTECTION HERE", &protection(&s.tickets));
    let mut alarms = Table::new(&["AT", "WHAT"]);
    for a in &s.alarms {
        alarms.row(vec![when(&a.at, now).into(), (&a.text).into()]);
    }
    section("ALARMS", &alarms.text(colour));
    if wide && !s.timing.is_empty() {
        let times: Vec<String> = s.timing.iter().map(|(k, v)| format!("{k} {v}")).collect();
        let _ = write!(out, "\nLEASE TIMES\n{}\n", plain(&times.join(", ")));
    }
    out
}

fn findings(findings: &[Finding], colour: bool) -> String {
    findings.iter().fold(String::new(), |mut out, f| {
        let word = Paint::of_verdict(f.severity.into()).put(f.severity.word(), colour);
        let _ = writeln!(out, "{word}: {}\n  next: {}", plain(&f.text), plain(&f.next));
        out
    })
}

fn warnings(tickets: &[TicketView]) -> String {
    tickets.iter().filter_map(|t| t.warning.as_ref()).fold(String::new(), |mut out, warning| {
        let _ = writeln!(out, "{}\n  next: {}", plain(&warning.text), plain(&warning.next));
        out
    })
}

fn about(s: &StatusView) -> String {
    let mut parts = Vec::new();
    if !s.tenant.is_empty() {
        parts.push(format!("tenant {}", s.tenant));
    }
    if !s.member.is_empty() {
        parts.push(format!("answered by {} ({}, {})", s.member, s.role, s.standing));
        let leader = s.leader.as_deref().unwrap_or("unknown");
        parts.push(format!("leader {leader}"));
        parts.push(if s.quorate { "majority reached" } else { "NO majority" }.to_owned());
        parts.push(match s.members.len() {
            1 | 2 => "no automatic takeover".to_owned(),
            _ => format!("takeover within {} at worst", ms(s.worst_takeover_ms)),
        });
    } else if s.role == Role::Arbitrator {
        parts.push(format!("answered by an {}", s.role));
    }
    if let Some(days) = s.certificate_days {
        parts.push(format!("certificate ends in {:.0} days", days.floor()));
    }
    plain(&parts.join("; "))
}

/// The members' table.
pub(crate) fn members(members: &[MemberView], wide: bool) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "ROLE",
        "STANDING",
        "LINK",
        "RTT",
        "SESSION",
        "DECLARED",
        "PROMISE",
        "CONFIG",
        "REFUSES",
        "ADDRESSES",
    ]);
    for m in members {
        let link = if m.connected {
            Cell::painted("up", Paint::Good)
        } else {
            Cell::painted("down", Paint::Bad)
        };
        let same = m.same_config.map(|same| if same { "same" } else { "DIFFERS" });
        let paint = if m.same_config == Some(false) { Paint::Warn } else { Paint::Plain };
        let addresses = if wide { m.addresses.join(" ") } else { String::new() };
        table.row(vec![
            (&m.name).into(),
            m.role.word().into(),
            m.standing.word().into(),
            link,
            m.rtt_ms.map(|rtt| format!("{rtt:.1} ms")).into(),
            m.session.into(),
            m.declared.as_ref().into(),
            m.promise_left_ms.map(ms).into(),
            Cell::painted(same.unwrap_or_default(), paint),
            m.refused.as_ref().into(),
            addresses.into(),
        ]);
    }
    table
}

/// The tickets' table.
pub(crate) fn tickets(tickets: &[TicketView], wide: bool, now: SystemTime) -> Table {
    let mut table = Table::new(&[
        "TICKET", "STATE", "SITE", "TERM", "MODE", "BLIP", "PROOF", "SINCE", "UNTIL", "BECAUSE",
        "NEXT",
    ]);
    for t in tickets {
        let only_wide = |cell: Cell| if wide { cell } else { "".into() };
        table.row(vec![
            (&t.name).into(),
            Cell::painted(t.state.word(), Paint::of_state(t.state)),
            t.site.as_ref().into(),
            t.term.into(),
            only_wide(t.policy.mode.as_ref().into()),
            only_wide(ms(t.blip_budget_ms).into()),
            only_wide(t.proof.as_ref().into()),
            when(&t.since, now).into(),
            (&t.until).into(),
            (&t.because).into(),
            (&*t.next).into(),
        ]);
    }
    table
}

/// The copies of the tickets' data.
pub(crate) fn copies(tickets: &[TicketView]) -> Table {
    let mut table = Table::new(&["TICKET", "COPY AT", "STATE", "A FAILOVER LOSES", "DETAIL"]);
    for (t, copy) in tickets.iter().flat_map(|t| t.copies.iter().map(move |copy| (t, copy))) {
        table.row(vec![
            (&t.name).into(),
            (&copy.site).into(),
            Cell::painted(copy.state.word(), copy_paint(copy.state)),
            copy.failover_loss().into(),
            (&copy.detail).into(),
        ]);
    }
    table
}

/// How good a copy's state is.
pub(crate) fn copy_paint(state: CopyState) -> Paint {
    match state {
        CopyState::Primary | CopyState::Synchronous | CopyState::Standby => Paint::Good,
        CopyState::Diverged => Paint::Bad,
        _ => Paint::Warn,
    }
}

/// What follows a copy's state where there are no columns.
pub(crate) fn copy_words(copy: &CopyView) -> String {
    let loss = copy.failover_loss().map(|loss| format!("; a failover loses {loss}"));
    format!("{}{}", copy.detail, loss.unwrap_or_default())
}

/// Layers that protect the tickets here; tickets with the same ones share a line.
fn protection(tickets: &[TicketView]) -> String {
    let mut by_layers: BTreeMap<&[String], Vec<&str>> = BTreeMap::new();
    for t in tickets {
        by_layers.entry(&t.protection).or_default().push(&t.name);
    }
    let all = by_layers.len() == 1 && tickets.len() > 1;
    let mut out = String::new();
    for (layers, names) in by_layers {
        let names = if all { "all tickets".to_owned() } else { names.join(", ") };
        let layers = if layers.is_empty() { "none here".to_owned() } else { layers.join(", ") };
        let _ = writeln!(out, "{}: {}", plain(&names), plain(&layers));
    }
    out
}

#[cfg(test)]
mod tests {
    use tierce_remedy::Tierce;

    use super::*;

    fn status(verdict: Health, reason: &str) -> StatusView {
        StatusView {
            verdict,
            reason: reason.to_owned(),
            next: Tierce::Sites.into(),
            ..StatusView::default()
        }
    }

    #[test]
    fn the_sentence_names_the_verdict_once() {
        let s = status(Health::Degraded, "rome cannot be reached");
        assert_eq!(head(&s, false), "degraded: rome cannot be reached\nnext: tierce sites\n");
        let s = status(Health::Ok, "serving 3 tenants");
        assert!(head(&s, false).starts_with("ok: serving 3 tenants\n"));
        assert!(head(&s, true).starts_with("\x1b[32mok\x1b[0m: "));
    }

    #[test]
    fn only_ok_checks_as_well() {
        assert!(matches!(check(&status(Health::Ok, "")), Exit::Ok));
        assert!(matches!(check(&status(Health::Critical, "")), Exit::Unwell(codes::ERROR)));
        assert!(matches!(check(&status(Health::Degraded, "")), Exit::Unwell(codes::DEGRADED)));
        let unknown = check(&status(Health::Unknown, ""));
        assert!(matches!(unknown, Exit::Unwell(codes::OUTCOME_UNKNOWN)));
    }

    #[test]
    fn equal_protection_is_said_once() {
        let ticket = |name: &str, layers: &[&str]| TicketView {
            name: name.to_owned(),
            protection: layers.iter().map(|l| (*l).to_owned()).collect(),
            ..TicketView::default()
        };
        let same = [ticket("a", &["L0 agent timer"]), ticket("b", &["L0 agent timer"])];
        assert_eq!(protection(&same), "all tickets: L0 agent timer\n");
        let differ = [ticket("a", &["L0"]), ticket("b", &[]), ticket("c", &["L0"])];
        assert_eq!(protection(&differ), "b: none here\na, c: L0\n");
    }
}
