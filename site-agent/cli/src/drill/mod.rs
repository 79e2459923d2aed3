//! `tierce drill`: rehearses a failover with the real cluster and its tickets.
//!
//! An untested failover often fails, and a careless test is an outage. So a drill first shows what
//! it affects and how long the service will be down, and checks that the cluster is healthy. It
//! watches the service throughout. If anything goes wrong, it aborts, moves the ticket back, and
//! reports what it could not undo.
//!
//! A drill sets no hold or other flag on the ticket, so that nothing needs cleaning up if its
//! process dies. A move that it has already requested is a single decision of the ledger: the
//! ticket ends up at one of the two sites, and the ticket's policy applies as usual.
//!
//! | module | what it does |
//! |---|---|
//! | `spec` | the description of a drill, and its file format |
//! | `args` | builds that description from a command line |
//! | `level` | the levels L0 to L5 |
//! | `schedule` | computes due dates and blocked days, without I/O |
//! | `library` | lists the drill files of a directory, and runs those that are due |
//! | `reports` | stores the reports of earlier runs |
//! | `plan` | L0: predicts the effect of losing a site |
//! | `preflight` | checks that the cluster is ready for a drill, without I/O |
//! | `switch` | L2 to L4: observes a ticket, or moves it away and back |
//! | `rehearse` | L2: a trial start at a standby site, on a copy of the data |
//! | `switchover` | the steps and abort conditions of a switch-over |
//! | `watcher`, `probe` | monitor the members and the service during a drill |
//! | `writer` | numbered writes that measure the RPO |
//! | `rollback` | moves the ticket back after an abort |
//! | `limits` | timeouts, defaults and size limits |
//!
//! L1 has no module here. It runs the test cluster of `tierce demo` with the drill's faults
//! (`tierce_output::lab_run`).

mod args;
mod level;
mod library;
mod limits;
mod plan;
mod preflight;
mod probe;
pub(crate) mod rehearse;
mod reports;
mod rollback;
mod schedule;
mod spec;
mod switch;
mod switchover;
mod watcher;
mod writer;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_output::evidence::publish::{print_report, save_report};
use tierce_output::lab::DEFAULT_ALLOWED_OVERRUN_MS;
use tierce_output::lab_run::{DataStore, Fault, LabRunSpec};
use tierce_remedy::{Tierce, remedy};
use tierce_ticket::timing::Profile;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::evidence::report::ReadReportError;
use crate::evidence::timeline::TimelineOutput;
use crate::failure::Failure;

use level::{DrillLevel, FAULT_INJECTION_REFUSAL, SUPPORTED_LEVELS};
use spec::DrillSpec;

const RUN_AFTER_HELP: &str = "\
Ctrl-C aborts the drill and moves the ticket back, if that is safe. A second Ctrl-C leaves the
ticket where it is.

Exit codes:
  0    the drill passed
  1    the drill failed, or a fault aborted it
  78   the drill file is invalid
  105  there is no such drill
  112  it is not known where the ticket is
  113  a failed check, a blocked day or another drill prevented the start; nothing has changed
  124  a step timed out
  130  the drill was interrupted";

const DRILL_HELP_EXAMPLES: &str = "\
To repeat a drill, describe it in a file such as /etc/tierce/drills/web-monthly.toml:

  tierce drill run --check web-monthly       check the file, and whether the drill can run now
  tierce drill run web-monthly               run the drill
  tierce drill schedule                      show when each drill is due, and what delays it
  systemctl enable --now tierce-drill.timer  run drills when they are due

/usr/share/doc/tierce/how-to/drills.md lists all keys of the file.";

/// The arguments of `tierce drill`.
#[derive(Clone, Debug, Args)]
#[command(after_help = DRILL_HELP_EXAMPLES)]
pub(crate) struct DrillArgs {
    #[command(subcommand)]
    command: Option<DrillCommand>,
    #[command(flatten)]
    dirs: library::DrillDirs,
}

impl DrillArgs {
    /// True for `drill report`, the only command that supports JUnit and HTML output.
    pub(crate) fn is_report_command(&self) -> bool {
        matches!(self.command, Some(DrillCommand::Report(_)))
    }
}

#[derive(Clone, Debug, Subcommand)]
enum DrillCommand {
    /// Runs a drill from a file, or one of the built-in levels.
    Run(Box<RunArgs>),
    /// Shows when each drill is due next, and what delays it.
    Schedule(library::DrillDirs),
    /// Shows the drills that are due now.
    Due(library::DrillDirs),
    /// Runs the most overdue drill, as tierce-drill.timer does. A drill that moves a ticket runs
    /// only if its file says `unattended = true`.
    #[command(after_help = RUN_AFTER_HELP)]
    RunDue(library::DrillDirs),
    /// Shows the last report of a drill and the trend of its runs. Choose the format with -o:
    /// table, json, junit or html.
    Report(library::ReportArgs),
}

/// The arguments of `tierce drill run`.
#[derive(Clone, Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    flatten_help = true,
    disable_help_subcommand = true,
    after_help = RUN_AFTER_HELP
)]
pub(crate) struct RunArgs {
    /// A built-in level, which needs no file.
    #[command(subcommand)]
    built_in: Option<args::BuiltInDrill>,
    /// The path of a drill file, or the name of a drill in /etc/tierce/drills.
    #[arg(value_name = "FILE", required = true)]
    file: Option<PathBuf>,
    /// Only check whether the drill could run now. Changes nothing.
    #[arg(long, global = true)]
    check: bool,
    /// The directory with the reports [default: /var/lib/tierce/drills].
    #[arg(long = "kept", value_name = "DIR")]
    reports_dir: Option<PathBuf>,
    /// Run the drill even on a blocked day.
    #[arg(long)]
    even_blocked: bool,
}

/// Controls the files that a drill run leaves behind.
#[derive(Clone, Debug, Default)]
struct OutputFileOptions {
    report_dir: Option<PathBuf>,
    keep_lab_dir: bool,
}

pub(crate) fn run(ctx: &CliContext, args: DrillArgs) -> Result<Exit, Failure> {
    let Some(command) = args.command else { return library::list_drills(ctx, &args.dirs) };
    if args.dirs.is_any_set() {
        return Err(Failure::misplaced_option(Tierce::Drill, "this option"));
    }
    match command {
        DrillCommand::Run(args) => match (args.built_in, args.file) {
            (None, Some(file)) if args.check => library::check_drill_file_can_start(ctx, &file),
            (None, Some(file)) => library::run_drill_file(
                ctx,
                &file,
                &library::report_store_or_default(args.reports_dir),
                args.even_blocked,
            ),
            (Some(kind), None) if args.reports_dir.is_none() && !args.even_blocked => {
                let (drill, output) = kind.into_spec();
                if args.check {
                    check_drill_can_start(ctx, &drill)
                } else {
                    run_drill(ctx, &drill, &output)
                }
            }
            _ => Err(Failure::new(
                codes::USAGE,
                "specify either a drill file with its options, or a level",
                "nothing was done",
                Tierce::DrillRunHelp,
                Tierce::DrillRun(&"FILE"),
            )),
        },
        DrillCommand::Schedule(dirs) => library::print_schedule(ctx, &dirs),
        DrillCommand::Due(dirs) => library::list_or_run_due_drills(ctx, &dirs, false),
        DrillCommand::RunDue(dirs) => library::list_or_run_due_drills(ctx, &dirs, true),
        DrillCommand::Report(args) => library::print_report(ctx, args),
    }
}

/// Implements `--check`: reports whether the drill could start now, and changes nothing.
fn check_drill_can_start(ctx: &CliContext, drill: &DrillSpec) -> Result<Exit, Failure> {
    reject_invalid_drill(drill)?;
    if drill.level == DrillLevel::Rehearse {
        return rehearse::check_trial_can_start(ctx, drill);
    }
    if drill.level.watches_live_ticket() {
        return switch::run_preflight_only(ctx, drill);
    }
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "drill": drill.name, "passed": true, "checks": [] }))?;
    } else {
        ctx.out.print_line(&format!(
            "{}: it affects no service, so it can run at any time",
            drill.name
        ))?;
    }
    Ok(Exit::Ok)
}

fn run_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    output: &OutputFileOptions,
) -> Result<Exit, Failure> {
    reject_invalid_drill(drill)?;
    match drill.level {
        DrillLevel::Plan => plan::run_plan_drill(ctx, drill, output),
        DrillLevel::Lab => run_lab_drill(ctx, drill, output),
        DrillLevel::Observe | DrillLevel::Canary | DrillLevel::SwitchOver => {
            switch::run_live_ticket_drill(ctx, drill, output)
        }
        DrillLevel::Rehearse => rehearse::run_rehearse_drill(ctx, drill, output),
        DrillLevel::FaultInjection => Err(unknown_drill_failure("L5")),
    }
}

/// Fails with a usage error that names the drill's first problem. Drill files are validated when
/// they are loaded, so this check matters for drills built from the command line.
fn reject_invalid_drill(drill: &DrillSpec) -> Result<(), Failure> {
    let Some(first) = drill.validate().into_iter().next() else { return Ok(()) };
    Err(Failure::new(
        codes::USAGE,
        format!("{}: {}", first.location, first.message),
        "nothing was done",
        remedy!("{} --help", Tierce::DrillRun(&drill.level.as_str())),
        remedy!("{}", first.hint),
    ))
}

/// Builds the error for a `name` that is neither a drill file nor a supported level. If `name`
/// refers to L5 (fault injection), the error explains why that level is unsupported.
fn unknown_drill_failure(name: &str) -> Failure {
    let levels = SUPPORTED_LEVELS
        .map(|l| format!("{} (L{})", l.level.as_str(), l.level.number()))
        .join(", ");
    let injection = ["L5", "fault-injection", "inject"];
    let error = if injection.iter().any(|word| word.eq_ignore_ascii_case(name)) {
        FAULT_INJECTION_REFUSAL.to_owned()
    } else {
        format!("there is no drill {name}: neither a file nor a level")
    };
    let safer = remedy!("the drills that need no file are: {levels}");
    Failure::new(codes::NOT_FOUND, error, "nothing was done", Tierce::Drill, safer)
}

fn run_lab_drill(
    ctx: &CliContext,
    drill: &DrillSpec,
    output: &OutputFileOptions,
) -> Result<Exit, Failure> {
    let default_faults = vec![Fault::Cut, Fault::Kill, Fault::Freeze, Fault::ArbitratorLost];
    let lab = drill.lab.clone().unwrap_or_default();
    let code = crate::programs::run_lab_drill(&LabRunSpec {
        is_drill: true,
        faults: if lab.faults.is_empty() { default_faults } else { lab.faults },
        seed: lab.seed.unwrap_or_else(LabRunSpec::seed_from_clock),
        profile: lab.profile.unwrap_or(Profile::MetroFast),
        store: DataStore::BuiltIn,
        report_dir: output.report_dir.clone(),
        keep_dir: output.keep_lab_dir,
        serve_web: false,
        allowance_ms: lab_allowed_overrun_ms(drill),
        progress_output: if ctx.out.is_machine_readable() {
            TimelineOutput::Stderr
        } else {
            TimelineOutput::Text
        },
        expectations: drill.expectations(),
    })?;
    Ok(if code == 0 { Exit::Ok } else { Exit::Unhealthy(code) })
}

/// Returns how much longer than predicted a phase of a lab drill may take. The default differs from
/// that of other drills, because all members of the test cluster compete for one machine.
fn lab_allowed_overrun_ms(drill: &DrillSpec) -> u64 {
    let configured = drill.expect.allowance.map(Duration::from);
    configured
        .map_or(DEFAULT_ALLOWED_OVERRUN_MS, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}

fn unreadable_report_failure(file: &Path, cause: &ReadReportError) -> Failure {
    let file = file.display();
    let (code, error, safer) = match cause {
        ReadReportError::Io(e) => (
            codes::NOT_FOUND,
            format!("{file} cannot be read: {e}"),
            remedy!("name a report.json, or the directory that --report named"),
        ),
        ReadReportError::Unrecognized(e) => (
            codes::INVALID_FILE,
            format!("{file} is not a report of a drill or a demo: {e}"),
            remedy!("name a report.json that {} has written", tierce_remedy::PROGRAM_NAME),
        ),
        ReadReportError::Malformed(e) => (
            codes::INVALID_FILE,
            format!("{file} is damaged: {e}"),
            remedy!("restore it from a copy, or run the drill again"),
        ),
    };
    let inspect = remedy!("head -c 300 {file}; ls -l {file}");
    Failure::new(code, error, "the report is not shown", inspect, safer)
}
