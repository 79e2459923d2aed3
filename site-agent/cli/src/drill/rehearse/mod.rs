//! `rehearse` (L2): a trial start of a ticket's service at a standby site, on a copy of its data.
//!
//! This process stays outside the sandbox. It starts the trial in a PID namespace, prints its
//! events, and writes the report. The kernel kills the trial if this process dies.

mod obstacle;
mod prepare;
mod sandbox;
mod trial_process;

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
use tierce_api::control::FailoverMode;
use tierce_config::Config;
use tierce_remedy::{Tierce, remedy};
use tokio::sync::mpsc;

use super::preflight::{MemberObservation, all_passed};
use super::reports::{already_running_error, try_lock_dir};
use super::spec::DrillSpec;
use super::switch::{log_checks, preflight_error, query_status_and_ticket, report_refused_drill};
use super::switchover::{listen_for_signals, wait_for_signal};
use super::{OutputFileOptions, print_report, save_report};
use crate::client::Client;
use crate::codes::{self, Exit};
use crate::dashboard::fetch_overview;
use crate::evidence::clock::to_fractional_ms;
use crate::evidence::phase::{Milestone, PhaseReport};
use crate::evidence::report::{DRILL_REPORT_KIND, DrillScope, Report, Verdict};
use crate::evidence::score::{CriterionScore, Score};
use crate::evidence::text;
use crate::evidence::timeline::{EventCategory, Timeline, TimelineOutput};
use crate::failure::Failure;
use crate::format::format_duration;
use crate::{CliContext, local};

use obstacle::TrialObstacle;
use prepare::{PreparedTrial, prepare_trial};
pub(crate) use trial_process::{TRIAL_PROGRAM_NAME, main};
use trial_process::{TrialEvent, TrialSpec};

/// The cause of a trial that ended without a result.
#[derive(Debug, thiserror::Error)]
enum TrialAbort {
    #[error("{0}")]
    Signal(&'static str),
    #[error("{}", .0.view.error)]
    AgentQueryFailed(Failure),
    #[error(transparent)]
    Obstacle(#[from] TrialObstacle),
    #[error("the trial cannot be started: {0}")]
    Io(#[from] Error),
}

impl TrialAbort {
    fn exit_code(&self) -> u8 {
        if matches!(self, Self::Signal(_)) { codes::INTERRUPTED } else { codes::ERROR }
    }
}

fn query_agent_and_prepare_trial(
    client: &Client,
    drill: &DrillSpec,
) -> Result<(MemberObservation, PreparedTrial), Failure> {
    let observation = query_status_and_ticket(client, drill.ticket())?;
    let path = local::default_config_path();
    let config = Config::load(&path).map_err(|e| {
        let safer = remedy!("type this command as root on the machine of a standby site");
        Failure::new(
            codes::INVALID_FILE,
            e.to_string(),
            "nothing was done",
            Tierce::ConfigCheck,
            safer,
        )
    })?;
    let prepared = prepare_trial(drill, &path, &config, &observation);
    Ok((observation, prepared))
}

/// `tierce drill run --check`: runs the preflight checks without starting the trial.
pub(super) fn check_trial_can_start(ctx: &CliContext, drill: &DrillSpec) -> Result<Exit, Failure> {
    let (_, PreparedTrial { checks, untested_items: not_tried, .. }) =
        query_agent_and_prepare_trial(&local::daemon_client(ctx), drill)?;
    let (ticket, passed) = (drill.ticket(), all_passed(&checks));
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "ticket": ticket, "passed": passed, "checks": checks, "not_tried": not_tried,
        }))?;
    } else {
        let mut out = String::new();
        text::write_checks(
            &mut out,
            &format!("rehearse of {ticket}"),
            &checks,
            ctx.out.uses_colour(),
        );
        text::write_untested(&mut out, &not_tried);
        ctx.out.print(&out)?;
    }
    if passed {
        return Ok(Exit::Ok);
    }
    preflight_error(drill, &checks).print_to_stderr();
    Ok(Exit::Unhealthy(codes::INVALID_STATE))
}

pub(super) fn run_rehearse_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    output: &OutputFileOptions,
) -> Result<Exit, Failure> {
    let client = local::daemon_client(ctx);
    let lock = try_lock_dir(client.socket().parent().unwrap_or(Path::new(".")));
    if let Ok(None) = lock {
        return Err(already_running_error());
    }
    let (observation, prepared) = query_agent_and_prepare_trial(&client, drill)?;
    let timeline = Timeline::new(if ctx.out.is_machine_readable() {
        TimelineOutput::Stderr
    } else {
        TimelineOutput::Text
    });
    let mut report = initial_report(drill, &observation, &prepared);
    log_checks(&report.preflight, &timeline);
    if !all_passed(&report.preflight) {
        return report_refused_drill(ctx, drill, output, report, &timeline);
    }
    if !prepared.hidden_mounts.is_empty() {
        let hidden = prepared.hidden_mounts.join(", ");
        timeline
            .log(EventCategory::Drill, format!("these mounts are empty in the trial: {hidden}"));
    }
    // The trial starts from the copy as it is now, and does not change the cluster.
    report.cluster = fetch_overview(ctx, Some(drill.ticket()));
    save_report(&report, output.report_dir.as_deref())?;

    let (mut steps, mut elapsed_ms, mut done) = (Vec::new(), 0.0, false);
    let on_event = |event| {
        match event {
            // From now on, the agent aborts the trial if it starts the real service. It may have
            // begun such a start between the preflight and now, so check again that this site is a
            // standby.
            TrialEvent::Registered => {
                let current = query_status_and_ticket(&client, drill.ticket())
                    .map_err(TrialAbort::AgentQueryFailed)?;
                prepare::check_site_is_usable_standby(&current.status, &current.ticket)?;
            }
            TrialEvent::Progress(message) => timeline.log(EventCategory::Drill, message),
            TrialEvent::StepFinished { check, recovery_ms: step_ms } => {
                log_checks(std::slice::from_ref(&check), &timeline);
                if let Some(ms) = step_ms {
                    elapsed_ms += ms;
                    steps.push(RecoveryStep { name: check.name.clone(), end_ms: elapsed_ms });
                }
                report.validation.push(check);
            }
            TrialEvent::Done => done = true,
        }
        Ok(())
    };
    let abort_reason = supervise_trial(&prepared.spec, on_event).err();
    timeline.log(EventCategory::Drill, "the trial is thrown away");

    let failed = report.validation.iter().find(|check| !check.passed());
    let (verdict, code, message) = match (abort_reason, failed) {
        (Some(abort), _) => (Verdict::Aborted, abort.exit_code(), abort.to_string()),
        (None, Some(step)) => {
            (Verdict::Failed, codes::ERROR, format!("{}: {}", step.name, step.text()))
        }
        (None, None) if done => {
            let phase = estimated_recovery_report(&observation, &prepared, &steps);
            let message =
                format_recovery_estimate(&observation, &prepared, phase.rto_ms, elapsed_ms);
            report.phases.push(phase);
            (Verdict::Passed, codes::ERROR, message)
        }
        (None, None) => {
            let reason =
                "the trial was killed, by a real start or stop at this site or for lack of memory";
            (Verdict::Aborted, codes::ERROR, reason.to_owned())
        }
    };
    (report.verdict, report.summary) = (verdict, format!("{}: {message}", verdict.as_str()));
    report.score = (verdict != Verdict::Aborted).then(|| score_trial(report.passed(), &prepared));
    drill.expectations().evaluate_into_report(&mut report);
    if !prepared.spec.asks_client() {
        report.mark_as_not_verified();
    }
    report.record_end_of_run(&timeline);
    save_report(&report, output.report_dir.as_deref())?;
    print_report(ctx, &report, output.report_dir.as_deref())?;
    Ok(if report.passed() { Exit::Ok } else { Exit::Unhealthy(code) })
}

fn rerun_command(drill: &DrillSpec) -> String {
    let probes = drill.probes.iter().map(|probe| ("probe", probe.to_string()));
    let options = [("ticket", drill.ticket().to_owned())]
        .into_iter()
        .chain(probes)
        .chain(drill.write_command.clone().map(|write| ("write", write)))
        .chain(drill.read_command.clone().map(|read| ("read", read)))
        .chain(drill.skipped_resources.iter().map(|resource| ("skip", resource.clone())))
        .chain(drill.scratch_dir.iter().map(|dir| ("scratch", dir.display().to_string())));
    options.fold(Tierce::DrillRun(&"rehearse").to_string(), |line, (name, value)| {
        format!("{line} --{name} {}", shlex::try_quote(&value).unwrap_or_default())
    })
}

/// Builds the report that is saved before the trial starts. Its verdict is "aborted", because the
/// final report replaces it unless this process is killed first.
fn initial_report(
    drill: &DrillSpec,
    observation: &MemberObservation,
    prepared: &PreparedTrial,
) -> Report {
    let (ticket, to) = (drill.ticket().to_owned(), observation.status.member.clone());
    let from = observation.ticket.site.clone().unwrap_or_else(|| "nobody".to_owned());
    let hypothesis = format!("hypothesis: the service of {ticket} starts at {to}, and answers");
    let expectations = drill.expectations();
    Report {
        name: expectations.name,
        aim: expectations.hypothesis,
        verdict: Verdict::Aborted,
        summary: "aborted: the drill was killed, and its trial with it".to_owned(),
        rerun_command: rerun_command(drill),
        scope: Some(DrillScope { ticket, from, to, hypothesis }),
        preflight: prepared.checks.clone(),
        untested: prepared.untested_items.clone(),
        config_digest: Some(observation.status.config_digest.clone()),
        ..Report::new(DRILL_REPORT_KIND, drill.level.as_str(), drill.level.number())
    }
}

/// Runs the trial until all its processes have exited. A signal or an error from `on_event` aborts
/// it.
#[expect(clippy::disallowed_methods, reason = "follows the output line by line")]
fn supervise_trial(
    spec: &TrialSpec,
    mut on_event: impl FnMut(TrialEvent) -> Result<(), TrialAbort>,
) -> Result<(), TrialAbort> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut signals = runtime.block_on(async { listen_for_signals() })?;
    let (event_tx, mut events) = mpsc::unbounded_channel();
    let (pid_tx, pid_rx) = std::sync::mpsc::channel();
    let spec = spec.clone();
    // Start the trial from a dedicated thread, because `unshare` puts all later children of the
    // calling thread into the new PID namespace. The thread must outlive the trial, because its
    // exit sends the parent-death signal.
    let thread = std::thread::spawn(move || {
        unshare(CloneFlags::CLONE_NEWPID)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0(TRIAL_PROGRAM_NAME).stdin(Stdio::piped()).stdout(Stdio::piped());
        let blocked = trial_process::signals_awaited_by_init();
        // SAFETY: runs in the child between fork and exec, and only makes two system calls.
        unsafe {
            command.pre_exec(move || {
                blocked.thread_block()?;
                Ok(set_pdeathsig(Signal::SIGKILL)?)
            });
        }
        let mut child = command.spawn()?;
        let pid = Pid::from_raw(child.id().cast_signed());
        let _ = pid_tx.send(pid);
        if let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) {
            serde_json::to_writer(input, &spec)?;
            for line in BufReader::new(output).lines() {
                let _ = event_tx.send(serde_json::from_str::<TrialEvent>(&line?)?);
            }
        }
        drop(event_tx);
        // Leave the child a zombie, so that its PID is not reused before the final SIGTERM.
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT)?;
        Ok::<_, Error>(child)
    });
    let abort_reason = runtime.block_on(async {
        loop {
            tokio::select! {
                name = wait_for_signal(&mut signals) => break Some(TrialAbort::Signal(name)),
                events = events.recv() => if let Err(reason) = on_event(events?) {
                    break Some(reason);
                },
            }
        }
    });
    let _ = pid_rx.recv().map(|pid| kill(pid, Signal::SIGTERM));
    thread.join().map_err(|_| Error::other("its thread has failed"))??.wait()?;
    abort_reason.map_or(Ok(()), Err)
}

/// A step of the trial that a real recovery would also perform.
struct RecoveryStep {
    name: String,
    /// The total duration of this and all earlier recovery steps.
    end_ms: f64,
}

/// Adds the measured `steps` to the calculated worst-case takeover time.
fn estimated_recovery_report(
    observation: &MemberObservation,
    prepared: &PreparedTrial,
    steps: &[RecoveryStep],
) -> PhaseReport {
    let (site, takeover) =
        (&observation.status.member, observation.status.worst_takeover_ms as f64);
    let granted =
        RecoveryStep { name: "the ticket is granted (calculated)".to_owned(), end_ms: 0.0 };
    let milestones: Vec<Milestone> = [granted]
        .iter()
        .chain(steps)
        .map(|step| Milestone {
            after_ms: takeover + step.end_ms,
            location: site.clone(),
            description: step.name.clone(),
        })
        .collect();
    let starts = &observation.ticket.starts;
    let last = starts.get(site).into_iter().chain(starts.values()).find_map(|start| start.took_ms);
    let probing = if prepared.spec.probes.is_empty() {
        0.0
    } else {
        to_fractional_ms(prepared.spec.probe_timeout)
    };
    PhaseReport {
        name: "recovery (trial)".to_owned(),
        rto_ms: milestones.last().map_or(takeover, |milestone| milestone.after_ms),
        predicted_ms: takeover + last.unwrap_or(0) as f64,
        bound_ms: takeover + to_fractional_ms(prepared.total_start_timeout) + probing,
        bound_basis: "the longest takeover, and the last real start or the timeouts".to_owned(),
        expected_site: site.clone(),
        site: site.clone(),
        term: prepared.spec.term,
        passed: true,
        milestones,
        ..PhaseReport::default()
    }
}

fn format_recovery_estimate(
    observation: &MemberObservation,
    prepared: &PreparedTrial,
    total_ms: f64,
    start_ms: f64,
) -> String {
    let time = |ms: f64| format_duration(Duration::from_millis(ms as u64));
    let (name, site) = (&observation.ticket.name, &observation.status.member);
    let mut message = format!(
        "{name} would recover at {site} in about {}: {} for the takeover, {} for the start",
        time(total_ms),
        time(total_ms - start_ms),
        time(start_ms)
    );
    if observation.ticket.policy.mode != Some(FailoverMode::Auto) {
        message += "; add the time until an operator grants the ticket";
    }
    if prepared.included_component_count < prepared.total_component_count {
        message += "; add the resources that were not tried";
    }
    message
}

/// Scores a trial by its success, by how much of the service it started, and by whether it probed
/// the service. The usual drill score does not apply, because a trial moves no ticket.
fn score_trial(passed: bool, prepared: &PreparedTrial) -> Score {
    let (tried, total, spec) =
        (prepared.included_component_count, prepared.total_component_count, &prepared.spec);
    let is_probed = spec.asks_client();
    let parts = [
        ("start", 50.0, 1.0, "every step must pass".to_owned()),
        (
            "coverage",
            25.0,
            tried as f64 / total as f64,
            format!("{tried} of {total} parts were tried"),
        ),
        (
            "probes",
            25.0,
            f64::from(is_probed),
            "a probe or a write must reach the service".to_owned(),
        ),
    ];
    let parts = parts.map(|(name, max_points, share, reason)| {
        let points = if passed { (max_points * share).floor() } else { 0.0 };
        CriterionScore { name: name.to_owned(), points, max_points, explanation: reason }
    });
    Score { total: parts.iter().map(|part| part.points as u32).sum(), parts: parts.into() }
}
