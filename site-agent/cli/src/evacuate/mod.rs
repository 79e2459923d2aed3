//! `tierce sites evacuate` and `failback`: move the tickets of a site away in their order, or back.
//!
//! An evacuation is a series of ordinary moves, and the agents finish each of them on their own. So
//! this command may die at any time. The ledger has all that the next one needs (decision 0042).

mod lock;
mod plan;
mod report;
mod text;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::{SigSet, Signal};
use tierce_api::control::{Ask, ErrorView, SiteState, StatusView, TicketState};
use tierce_output::args::duration;
use tierce_remedy::{Tierce, remedy};

use self::lock::Lock;
use self::plan::{Move, Plan, Planner, Selection, is_settled, time_of};
use self::report::{Outcome, Report};
use self::text::say;
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::ms;
use crate::limits::{MOVE_WAIT, MOVES_AT_ONCE};
use crate::{Ctx, approve};

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// The options of an evacuation.
#[derive(Clone, Debug, Args)]
pub(crate) struct EvacuateArgs {
    #[command(flatten)]
    wanted: Selection,
    /// Show the steps and their times, and change nothing.
    #[arg(long)]
    plan: bool,
    /// Wait this long for each move [default: 15m].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
    /// Begin although another evacuation has not ended. If that one still runs, it ends after its
    /// current step.
    #[arg(long)]
    break_lock: bool,
}

/// Moves the tickets of a site to the site `to`, or else each to its most preferred site.
pub(crate) fn evacuate(
    ctx: &Ctx,
    client: &Client,
    mut args: EvacuateArgs,
    to: Option<String>,
) -> Result<Exit, Failure> {
    args.wanted.to = to;
    run(ctx, client, &args)
}

/// Returns the evacuated tickets to their site.
pub(crate) fn failback(
    ctx: &Ctx,
    client: &Client,
    mut args: EvacuateArgs,
) -> Result<Exit, Failure> {
    args.wanted.back = true;
    run(ctx, client, &args)
}

/// Plans, asks, moves and reports.
fn run(ctx: &Ctx, client: &Client, args: &EvacuateArgs) -> Result<Exit, Failure> {
    let (wanted, site) = (&args.wanted, &args.wanted.site);
    let note = format!("{} {site}", if wanted.back { "return to" } else { "evacuation of" });
    let evacuation = Evacuation { client, wanted, note, wait: args.wait.unwrap_or(MOVE_WAIT) };
    let (status, plan) = evacuation.plan()?;
    if !args.break_lock {
        lock::refuse(&status.evacuations)?;
    }
    if args.plan {
        if ctx.out.is_json() {
            ctx.out.json(&plan)?;
        } else {
            ctx.out.text(&text::plan(&plan, site, ctx.out.colour()))?;
        }
        return Ok(if plan.refused.is_empty() { Exit::Ok } else { Exit::Unwell(codes::NOT_NOW) });
    }
    text::plan(&plan, site, false).lines().for_each(say);
    allowed(&plan)?;
    approve::ordinary(ctx, "Do it?")?;

    catch_signals();
    let lock = Lock::take(client, &status, &evacuation.note)?;
    let mut report = Report::new(plan);
    let ended = evacuation.carry_out(&lock, &mut report);
    drop(lock);
    let tickets = client.status(true).map(|status| status.tickets).unwrap_or_default();
    report.holders = tickets.into_iter().map(|t| (t.name, t.site)).collect();
    report.failure = ended.err().map(|failure| ErrorView {
        effect: format!("{}, and no further move begins", report.count()),
        safer: remedy!("{}; to continue: {}", failure.view.safer, report.plan.command),
        ..*failure.view
    });
    if ctx.out.is_json() {
        ctx.out.json(&report)?;
    } else {
        ctx.out.text(&text::report(&report, site, ctx.out.colour()))?;
    }
    let Some(failure) = report.failure.map(Failure::from) else { return Ok(Exit::Ok) };
    failure.tell();
    Ok(Exit::Unwell(failure.view.code))
}

fn allowed(plan: &Plan) -> Result<(), Failure> {
    let Some(why) = plan.refused.first() else { return Ok(()) };
    let next = remedy!("remove the cause, or leave the ticket out with --except");
    Err(Failure::new(codes::NOT_NOW, why, "nothing was changed", Tierce::Status, next))
}

/// Lets the first signal end the run after its step, and the second at once. SIGHUP ends nothing,
/// because the operator's connection may use an address that moves.
fn catch_signals() {
    let ending = Signal::SIGINT | Signal::SIGTERM;
    if (ending | SigSet::from(Signal::SIGHUP)).thread_block().is_err() {
        return;
    }
    std::thread::spawn(move || {
        while ending.wait().is_ok() && !INTERRUPTED.swap(true, Ordering::Relaxed) {
            say("ending after this step; a second Ctrl-C ends the command at once");
        }
        say("the moves of this step go on; the next evacuation needs --break-lock");
        std::process::exit(codes::INTERRUPTED.into());
    });
}

fn at_once<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    std::thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|t| t.join().expect("a panic ends the program")).collect()
    })
}

fn elapsed_ms(since: Instant) -> u64 {
    since.elapsed().as_millis() as u64
}

fn changed(what: String) -> Failure {
    Failure::new(codes::NOT_NOW, what, "", Tierce::Status, remedy!("find out why"))
}

/// Fails unless each ticket is where the plan has it after so many steps.
fn check_course(plan: &Plan, done: usize, status: &StatusView) -> Result<(), Failure> {
    for (n, step) in plan.steps.iter().enumerate() {
        for m in step {
            let t = status.tickets.iter().find(|t| t.name == m.ticket);
            let t = t.ok_or_else(|| changed(format!("{} was removed", m.ticket)))?;
            let site = if n < done { &m.to } else { &m.from };
            let failed = n < done && t.state == TicketState::Blocked;
            if failed || !is_settled(t) || t.site.as_ref() != Some(site) {
                return Err(changed(format!("{} should run at {site}: {}", t.name, t.because)));
            }
        }
    }
    Ok(())
}

struct Evacuation<'a> {
    client: &'a Client,
    wanted: &'a Selection,
    /// The reason in the history.
    note: String,
    wait: Duration,
}

impl Evacuation<'_> {
    fn plan(&self) -> Result<(StatusView, Plan), Failure> {
        let begun = Instant::now();
        let status = self.client.status(true)?;
        let ask = &|ticket: &str, to: &str| approve::plan(self.client, ticket, Some(to));
        let pause_ms = elapsed_ms(begun);
        let plan = Planner { wanted: self.wanted, status: &status, pause_ms, ask }.plan()?;
        Ok((status, plan))
    }

    fn carry_out(&self, lock: &Lock<'_>, report: &mut Report) -> Result<(), Failure> {
        let Report { plan, moves, took_ms, .. } = report;
        if plan.declares == Some(SiteState::Normal) {
            self.declare(SiteState::Normal)?;
            say(&format!("the outage of {} has ended", self.wanted.site));
        }
        // The operator may have read the plan for a long time.
        let (status, again) = self.plan()?;
        allowed(&again)?;
        check_course(plan, 0, &status)?;
        if !self.wanted.back {
            // All come first: if the site dies, a failback also returns tickets that failed over.
            self.record(plan, true)?;
        }
        let (mut status, begun) = (lock.status()?, Instant::now());
        for (n, step) in plan.steps.iter().enumerate() {
            if INTERRUPTED.load(Ordering::Relaxed) {
                let what = "a signal has ended the command";
                let next = remedy!("to go back: {}", plan.undo);
                return Err(Failure::new(
                    codes::INTERRUPTED,
                    what,
                    "nothing was changed",
                    Tierce::Tickets,
                    next,
                ));
            }
            let left = text::time(time_of(&plan.steps[n..], 0));
            say(&format!("step {} of {}; {left} left", n + 1, plan.steps.len()));
            let outcomes = at_once(step, |m| self.move_one(m));
            *took_ms = elapsed_ms(begun);
            moves.extend(step.iter().map(|m| m.ticket.clone()).zip(outcomes.clone()));
            for outcome in outcomes {
                if let Outcome::Failed(why) = outcome {
                    return Err(Failure::from(*why));
                }
            }
            status = lock.status()?;
            check_course(plan, n + 1, &status)?;
        }
        if plan.declares == Some(SiteState::Outage) {
            let site = &self.wanted.site;
            if let Some(t) = status.tickets.iter().find(|t| t.site.as_ref() == Some(site)) {
                return Err(changed(format!("{site} has got {} meanwhile", t.name)));
            }
            self.declare(SiteState::Outage)?;
        }
        if self.wanted.back { self.record(plan, false) } else { Ok(()) }
    }

    fn move_one(&self, m: &Move) -> Outcome {
        let (name, to, note) = (m.ticket.clone(), m.to.clone(), self.note.clone());
        let (begun, wait_ms) = (Instant::now(), self.wait.as_millis() as u64);
        if let Err(failure) = self.client.change(Ask::Move { name, to, note, wait_ms }, self.wait) {
            say(&format!("{}: {}; {}", m.ticket, failure.view.error, failure.view.effect));
            return Outcome::Failed(failure.view);
        }
        let took_ms = elapsed_ms(begun);
        say(&format!("{} runs at {} after {}", m.ticket, m.to, ms(took_ms)));
        Outcome::Moved { took_ms }
    }

    fn declare(&self, state: SiteState) -> Result<(), Failure> {
        let (site, note) = (self.wanted.site.clone(), self.note.clone());
        self.client.change(Ask::DeclareSite { site, state, note }, Duration::ZERO).map(drop)
    }

    /// Writes or removes the records for the way back.
    fn record(&self, plan: &Plan, evacuated: bool) -> Result<(), Failure> {
        let set = |ticket: &String| {
            let ask = Ask::RecordEvacuated {
                name: ticket.clone(),
                site: self.wanted.site.clone(),
                evacuated,
            };
            self.client.change(ask, Duration::ZERO).map(drop)
        };
        plan.records.chunks(MOVES_AT_ONCE).flat_map(|some| at_once(some, set)).collect()
    }
}
