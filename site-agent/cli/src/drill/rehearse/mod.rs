//! `rehearse` (L2): a trial start of a ticket's service at a standby site, on a copy of its data.
//!
//! This process stays outside. It starts the trial in a PID namespace, shows its news, and writes
//! the report. The kernel kills the trial if this process dies.

mod inside;
mod obstacle;
mod prepare;
mod sandbox;

use std::io::{BufRead as _, BufReader, Error};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use serde_json::json;
use tierce_api::control::Mode;
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tokio::sync::mpsc;

use super::file::Drill;
use super::preflight::{Seen, passed};
use super::reports::{claim, taken};
use super::switch::{ask_member, refusal, refuse, say};
use super::switchover::{again, listen};
use super::{Way, finish, wrote};
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::evidence::clock::ms;
use crate::evidence::phase::{Layer, PhaseReport};
use crate::evidence::report::{DRILL, Report, Scope, Verdict};
use crate::evidence::score::{Part, Score};
use crate::evidence::text;
use crate::evidence::timeline::{Kind, Show, Timeline};
use crate::failure::Failure;
use crate::format::span;
use crate::{Ctx, local};

use inside::{News, Order};
pub(crate) use inside::{PROGRAM, main};
use obstacle::Obstacle;
use prepare::{Prepared, prepare};

/// Why a trial has ended without a result.
#[derive(Debug, thiserror::Error)]
enum Abort {
    #[error("{0}")]
    Signal(&'static str),
    #[error("{}", .0.view.error)]
    Agent(Failure),
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    #[error("the trial cannot be started: {0}")]
    Io(#[from] Error),
}

impl Abort {
    fn exit_code(&self) -> u8 {
        if matches!(self, Self::Signal(_)) { codes::INTERRUPTED } else { codes::ERROR }
    }
}

fn look(client: &Client, drill: &Drill) -> Result<(Seen, Prepared), Failure> {
    let seen = ask_member(client, drill.ticket())?;
    let path = local::usual_config();
    let config = Config::load(&path).map_err(|e| {
        let safer = remedy!("type this command as root on the machine of a standby site");
        Failure::new(codes::CONFIG, e.to_string(), "nothing was done", Tierce::ConfigCheck, safer)
    })?;
    let prepared = prepare(drill, &path, &config, &seen);
    Ok((seen, prepared))
}

/// `tierce drill run --check`: whether it could begin now.
pub(super) fn check(ctx: &Ctx, drill: &Drill) -> Result<Exit, Failure> {
    let (_, Prepared { checks, not_tried, .. }) = look(&local::client(ctx), drill)?;
    let (ticket, passed) = (drill.ticket(), passed(&checks));
    if ctx.out.is_json() {
        ctx.out.json(&json!({
            "ticket": ticket, "passed": passed, "checks": checks, "not_tried": not_tried,
        }))?;
    } else {
        let mut out = String::new();
        text::checks(&mut out, &format!("rehearse of {ticket}"), &checks, ctx.out.colour());
        text::not_tried(&mut out, &not_tried);
        ctx.out.text(&out)?;
    }
    if passed {
        return Ok(Exit::Ok);
    }
    refusal(drill, &checks).tell();
    Ok(Exit::Unwell(codes::NOT_NOW))
}

/// Runs it.
pub(super) fn run(ctx: &Ctx, drill: &Drill, way: &Way) -> Result<Exit, Failure> {
    let client = local::client(ctx);
    let alone = claim(client.socket().parent().unwrap_or(Path::new(".")));
    if let Ok(None) = alone {
        return Err(taken());
    }
    let (seen, prepared) = look(&client, drill)?;
    let timeline = Timeline::new(if ctx.out.is_json() { Show::Aside } else { Show::Text });
    let mut report = begin(drill, &seen, &prepared);
    say(&report.preflight, &timeline);
    if !passed(&report.preflight) {
        return refuse(ctx, drill, way, report, &timeline);
    }
    if !prepared.hidden.is_empty() {
        let hidden = prepared.hidden.join(", ");
        timeline.say(Kind::Drill, format!("these mounts are empty in the trial: {hidden}"));
    }
    wrote(&report, way.report.as_deref())?;

    let (mut steps, mut took, mut done) = (Vec::new(), 0.0, false);
    let hear = |news| {
        match news {
            // A real start that has begun since the preflight could not end the trial.
            News::Registered => {
                let now = ask_member(&client, drill.ticket()).map_err(Abort::Agent)?;
                prepare::standby(&now.status, &now.ticket)?;
            }
            News::Progress(words) => timeline.say(Kind::Drill, words),
            News::Step(check, counted) => {
                say(std::slice::from_ref(&check), &timeline);
                if let Some(ms) = counted {
                    took += ms;
                    steps.push((took, check.name.clone()));
                }
                report.validation.push(check);
            }
            News::Done => done = true,
        }
        Ok(())
    };
    let stopped = conduct(&prepared.order, hear).err();
    timeline.say(Kind::Drill, "the trial is thrown away");

    let failed = report.validation.iter().find(|check| !check.passed());
    let (verdict, code, words) = match (stopped, failed) {
        (Some(abort), _) => (Verdict::Aborted, abort.exit_code(), abort.to_string()),
        (None, Some(step)) => {
            (Verdict::Failed, codes::ERROR, format!("{}: {}", step.name, step.text()))
        }
        (None, None) if done => {
            let phase = recovery(&seen, &prepared, &steps);
            let words = promise(&seen, &prepared, phase.rto_ms, took);
            report.phases.push(phase);
            (Verdict::Passed, codes::ERROR, words)
        }
        (None, None) => {
            let why =
                "the trial was killed, by a real start or stop at this site or for lack of memory";
            (Verdict::Aborted, codes::ERROR, why.to_owned())
        }
    };
    (report.verdict, report.summary) = (verdict, format!("{}: {words}", verdict.word()));
    report.score = (verdict != Verdict::Aborted).then(|| score(report.passed(), &prepared));
    drill.aim().judge(&mut report);
    report.close(&timeline);
    wrote(&report, way.report.as_deref())?;
    finish(ctx, &report, way.report.as_deref())?;
    Ok(if report.passed() { Exit::Ok } else { Exit::Unwell(code) })
}

/// The command line that repeats this drill.
fn command(drill: &Drill) -> String {
    let probes = drill.probes.iter().map(|probe| ("probe", probe.to_string()));
    let options = [("ticket", drill.ticket().to_owned())]
        .into_iter()
        .chain(probes)
        .chain(drill.write.clone().map(|write| ("write", write)))
        .chain(drill.read.clone().map(|read| ("read", read)))
        .chain(drill.skip.iter().map(|resource| ("skip", resource.clone())))
        .chain(drill.scratch.iter().map(|folder| ("scratch", folder.display().to_string())));
    options.fold(Tierce::DrillRun(&"rehearse").to_string(), |line, (name, value)| {
        format!("{line} --{name} {}", shlex::try_quote(&value).unwrap_or_default())
    })
}

/// The report as it stays if this process is killed.
fn begin(drill: &Drill, seen: &Seen, prepared: &Prepared) -> Report {
    let (ticket, to) = (drill.ticket().to_owned(), seen.status.member.clone());
    let from = seen.ticket.site.clone().unwrap_or_else(|| "nobody".to_owned());
    let hypothesis = format!("hypothesis: the service of {ticket} starts at {to}, and answers");
    let aim = drill.aim();
    Report {
        name: aim.name,
        aim: aim.hypothesis,
        verdict: Verdict::Aborted,
        summary: "aborted: the drill was killed, and its trial with it".to_owned(),
        again: command(drill),
        scope: Some(Scope { ticket, from, to, hypothesis }),
        preflight: prepared.checks.clone(),
        not_tried: prepared.not_tried.clone(),
        digest: Some(seen.status.digest.clone()),
        ..Report::begin(DRILL, drill.level.word(), drill.level.number())
    }
}

/// Runs the trial until all its processes have ended. A signal or an error of `hear` aborts it.
#[expect(clippy::disallowed_methods, reason = "follows the output line by line")]
fn conduct(order: &Order, mut hear: impl FnMut(News) -> Result<(), Abort>) -> Result<(), Abort> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { listen() })?;
    let (lines, mut news) = mpsc::unbounded_channel();
    let (started, first) = std::sync::mpsc::channel();
    let order = order.clone();
    // The new namespace is for the children of this thread, and its end kills the trial.
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWPID)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(PROGRAM).stdin(Stdio::piped()).stdout(Stdio::piped());
        let blocked = inside::signals();
        // SAFETY: runs in the child between fork and exec, and only makes two system calls.
        unsafe {
            command.pre_exec(move || {
                blocked.thread_block()?;
                Ok(set_pdeathsig(Signal::SIGKILL)?)
            });
        }
        let mut child = command.spawn()?;
        let pid = Pid::from_raw(child.id().cast_signed());
        let _ = started.send(pid);
        if let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) {
            serde_json::to_writer(input, &order)?;
            for line in BufReader::new(output).lines() {
                let _ = lines.send(serde_json::from_str::<News>(&line?)?);
            }
        }
        drop(lines);
        // It stays a zombie, so that its number is its own until the last signal is sent.
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT)?;
        Ok::<_, Error>(child)
    });
    let stopped = runtime.block_on(async {
        loop {
            tokio::select! {
                name = again(&mut signals) => break Some(Abort::Signal(name)),
                news = news.recv() => if let Err(why) = hear(news?) {
                    break Some(why);
                },
            }
        }
    });
    let _ = first.recv().map(|pid| kill(pid, Signal::SIGTERM));
    thread.join().map_err(|_| Error::other("its thread has failed"))??.wait()?;
    stopped.map_or(Ok(()), Err)
}

/// The recovery that the trial predicts. `steps` has the end of each step, from the first one on.
fn recovery(seen: &Seen, prepared: &Prepared, steps: &[(f64, String)]) -> PhaseReport {
    let (site, takeover) = (&seen.status.member, seen.status.worst_takeover_ms as f64);
    let granted = (0.0, "the ticket is granted (calculated)".to_owned());
    let layers: Vec<Layer> = [granted]
        .iter()
        .chain(steps)
        .map(|(ms, what)| Layer {
            after_ms: takeover + ms,
            place: site.clone(),
            what: what.clone(),
        })
        .collect();
    let starts = &seen.ticket.starts;
    let last = starts.get(site).into_iter().chain(starts.values()).find_map(|start| start.took_ms);
    let probing = if prepared.order.probes.is_empty() { 0.0 } else { ms(prepared.order.patience) };
    PhaseReport {
        name: "recovery (trial)".to_owned(),
        rto_ms: layers.last().map_or(takeover, |layer| layer.after_ms),
        predicted_ms: takeover + last.unwrap_or(0) as f64,
        most_ms: takeover + ms(prepared.longest) + probing,
        prediction: "the longest takeover, and the last real start or the timeouts".to_owned(),
        expected_site: site.clone(),
        site: site.clone(),
        term: prepared.order.term,
        passed: true,
        layers,
        ..PhaseReport::default()
    }
}

fn promise(seen: &Seen, prepared: &Prepared, total_ms: f64, start_ms: f64) -> String {
    let time = |ms: f64| span(Duration::from_millis(ms as u64));
    let (name, site) = (&seen.ticket.name, &seen.status.member);
    let mut words = format!(
        "{name} would recover at {site} in about {}: {} for the takeover, {} for the start",
        time(total_ms),
        time(total_ms - start_ms),
        time(start_ms)
    );
    if seen.ticket.policy.mode != Some(Mode::Auto) {
        words += "; add the time until an operator grants the ticket";
    }
    if prepared.parts.0 < prepared.parts.1 {
        words += "; add the resources that were not tried";
    }
    words
}

/// A trial moves nothing, so the parts of the usual score do not apply.
fn score(passed: bool, prepared: &Prepared) -> Score {
    let ((tried, all), order) = (prepared.parts, &prepared.order);
    let asked = !order.probes.is_empty() || order.write_and_read.is_some();
    let parts = [
        ("start", 50.0, 1.0, "every step must pass".to_owned()),
        ("coverage", 25.0, tried as f64 / all as f64, format!("{tried} of {all} parts were tried")),
        ("probes", 25.0, f64::from(asked), "a probe or a write must reach the service".to_owned()),
    ];
    let parts = parts.map(|(name, of, share, why)| {
        let points = if passed { (of * share).floor() } else { 0.0 };
        Part { name: name.to_owned(), points, of, why }
    });
    Score { total: parts.iter().map(|part| part.points as u32).sum(), parts: parts.into() }
}
