//! Builds a `DrillSpec` from command-line options, so that a built-in level runs like a drill file.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use tierce_config::Span;
use tierce_ticket::timing::Profile;

use super::level::DrillLevel;
use super::limits::{
    DEFAULT_ALLOWED_OVERRUN_MS, DEFAULT_BASELINE_DURATION, DEFAULT_HOLD_DURATION,
    DEFAULT_PROBE_INTERVAL, MAX_HOLD_OR_BASELINE, MIN_PROBE_INTERVAL,
};
use super::probe::ProbeTarget;
use super::spec::{AbortLimits, DrillSpec, LabSettings, PassCriteria};
use super::{OutputFileOptions, RUN_AFTER_HELP};
use tierce_output::args::{OptionValueError, parse_duration};
use tierce_output::lab;
use tierce_output::lab_run::Fault;

/// The drills that need no file.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BuiltInDrill {
    /// L0: Shows what would happen if a site were lost now, and how long it would take. Changes
    /// nothing.
    Plan(PlanArgs),
    /// L1: Injects faults into a test cluster on this machine. Affects no real service.
    Lab(LabArgs),
    /// L2: Does every step of a switch-over except the moves. Changes nothing.
    #[command(after_help = RUN_AFTER_HELP)]
    Observe(SwitchArgs),
    /// L2: Starts a ticket's service on a copy of its data, in a network of its own, and throws it
    /// away. Run it as root on the machine of a standby site.
    #[command(after_help = REHEARSE_AFTER_HELP)]
    Rehearse(RehearseArgs),
    /// L3: Switches over a ticket that no client needs. Mark the ticket as a canary first:
    /// `tierce sites set SITE --attribute tierce.canary=yes --ticket TICKET`.
    #[command(after_help = RUN_AFTER_HELP)]
    Canary(SwitchArgs),
    /// L4: Moves a real ticket to another site and back. Its service is down during each move.
    #[command(after_help = RUN_AFTER_HELP)]
    SwitchOver(SwitchArgs),
}

/// The options of a `plan` drill.
#[derive(Clone, Debug, Args)]
pub(crate) struct PlanArgs {
    /// The site whose loss to assume [default: each site in turn].
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// Show only this ticket.
    #[arg(long, value_name = "TICKET")]
    ticket: Option<String>,
    /// Write report.json, report.html and junit.xml into this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

/// The options of a `lab` drill.
#[derive(Clone, Debug, Args)]
pub(crate) struct LabArgs {
    /// A fault to inject. Repeat the option to inject several in order [default: cut, kill, freeze,
    /// arbitrator-lost].
    #[arg(long = "fault", value_name = "FAULT", value_enum)]
    faults: Vec<Fault>,
    /// The random seed, which decides the timing of the faults.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// The lease times: metro-fast, lan, wan or cautious.
    #[arg(long, default_value = "metro-fast", value_parser = lab::parse_profile)]
    profile: Profile,
    /// Write report.json, report.html and junit.xml into this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Keep the test cluster's directory, with its configuration, logs, stores and recordings.
    #[arg(long)]
    keep: bool,
    /// How many milliseconds longer than predicted a phase may take.
    #[arg(long, value_name = "MS", default_value_t = lab::DEFAULT_ALLOWED_OVERRUN_MS)]
    allowance: u64,
}

/// The options of an `observe`, `canary` or `switch-over` drill.
#[derive(Clone, Debug, Args)]
pub(crate) struct SwitchArgs {
    /// The ticket whose failover is tested.
    #[arg(long, value_name = "TICKET")]
    ticket: String,
    /// The site to move to [default: the most preferred other site that may hold the ticket].
    #[arg(long, value_name = "SITE")]
    to: Option<String>,
    /// The control socket of another member, so that the drill can ask that site what it runs.
    /// Forward a remote socket with ssh -L. May be repeated.
    #[arg(long = "observer", value_name = "PATH")]
    observers: Vec<PathBuf>,
    /// How long the ticket stays at the other site. For observe: how long to watch it.
    #[arg(long, value_name = "DURATION", value_parser = parse_hold_or_baseline)]
    #[arg(default_value = DEFAULT_HOLD_DURATION)]
    hold: Duration,
    /// How long to watch the service before the first move.
    #[arg(long, value_name = "DURATION", value_parser = parse_hold_or_baseline)]
    #[arg(default_value = DEFAULT_BASELINE_DURATION)]
    baseline: Duration,
    /// Probe the service at this tcp, http, https or dns URL, instead of using the ticket's probes.
    /// Put SITE= in front of an address that belongs to one site. May be repeated.
    #[arg(long = "probe", value_name = "[SITE=]URL")]
    probes: Vec<ProbeTarget>,
    /// Measure the RPO: a shell command that stores the number in $TIERCE_NUMBER. Exit code 0 means
    /// that the service has acknowledged it.
    #[arg(long, value_name = "COMMAND", requires = "read")]
    write: Option<String>,
    /// A shell command that prints the stored numbers, at least those from $TIERCE_FIRST on.
    #[arg(long, value_name = "COMMAND", requires = "write")]
    read: Option<String>,
    /// The interval between probes, and between writes.
    #[arg(long = "every", value_name = "DURATION", value_parser = parse_probe_interval)]
    #[arg(default_value = DEFAULT_PROBE_INTERVAL)]
    probe_interval: Duration,
    /// A name server that your clients use. The drill also probes the address that this server
    /// returns. May be repeated.
    #[arg(long = "resolver", value_name = "ADDRESS:PORT")]
    resolvers: Vec<SocketAddr>,
    /// Abort if the service does not answer for this long [default: twice the predicted outage plus
    /// 5s, or the deadline if no start has been timed yet].
    #[arg(long = "budget", value_name = "DURATION", value_parser = parse_duration)]
    max_outage: Option<Duration>,
    /// Abort if one probe fails more than this many times during the drill.
    #[arg(long = "errors", value_name = "N")]
    max_errors: Option<u64>,
    /// Abort if a move takes longer than this [default: 2m].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    deadline: Option<Duration>,
    /// How many milliseconds longer than predicted an outage may last.
    #[arg(long, value_name = "MS", default_value_t = DEFAULT_ALLOWED_OVERRUN_MS)]
    allowance: u64,
    /// Write report.json, report.html and junit.xml into this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

const REHEARSE_AFTER_HELP: &str = "\
Production goes on meanwhile. The probes and the commands run inside the trial, so they reach only
the copy. Ctrl-C ends the trial, and so does any real start or stop of a resource at this site.

Exit codes:
  0    the service has started and answered
  1    a step has failed, or the agent has ended the trial
  113  a failed check or another drill prevented the start
  130  the drill was interrupted";

/// The options of a `rehearse` drill.
#[derive(Clone, Debug, Args)]
pub(crate) struct RehearseArgs {
    /// The ticket whose service is started.
    #[arg(long, value_name = "TICKET")]
    ticket: String,
    /// Probe the service at this URL, instead of using the ticket's probes. May be repeated.
    #[arg(long = "probe", value_name = "URL")]
    probes: Vec<ProbeTarget>,
    /// A shell command that stores the number in $TIERCE_NUMBER in the copy.
    #[arg(long, value_name = "COMMAND", requires = "read")]
    write: Option<String>,
    /// A shell command that prints the stored numbers, at least those from $TIERCE_FIRST on.
    #[arg(long, value_name = "COMMAND", requires = "write")]
    read: Option<String>,
    /// Fail if a probe has no answer this long after the last start [default: 30s].
    #[arg(long = "budget", value_name = "DURATION", value_parser = parse_duration)]
    max_outage: Option<Duration>,
    /// Leave this resource out. May be repeated.
    #[arg(long, value_name = "RESOURCE")]
    skip: Vec<String>,
    /// Keep the copy on the disk of this directory [default: /var/tmp].
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Write report.json, report.html and junit.xml into this directory.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

fn parse_hold_or_baseline(text: &str) -> Result<Duration, OptionValueError> {
    match parse_duration(text)? {
        d if d <= MAX_HOLD_OR_BASELINE => Ok(d),
        _ => Err(OptionValueError::DurationTooLong(MAX_HOLD_OR_BASELINE)),
    }
}

fn parse_probe_interval(text: &str) -> Result<Duration, OptionValueError> {
    match parse_duration(text)? {
        d if d >= MIN_PROBE_INTERVAL => Ok(d),
        _ => Err(OptionValueError::DurationTooShort(MIN_PROBE_INTERVAL)),
    }
}

fn span_from_millis(ms: u64) -> Span {
    Span(Duration::from_millis(ms))
}

impl BuiltInDrill {
    pub(super) fn into_spec(self) -> (DrillSpec, OutputFileOptions) {
        match self {
            Self::Plan(args) => {
                let PlanArgs { site, ticket, report } = args;
                (
                    DrillSpec {
                        ticket,
                        lost_site: site,
                        ..DrillSpec::with_defaults(DrillLevel::Plan)
                    },
                    OutputFileOptions { report_dir: report, keep_lab_dir: false },
                )
            }
            Self::Lab(args) => args.into_spec(),
            Self::Observe(args) => args.into_spec(DrillLevel::Observe),
            Self::Rehearse(args) => args.into_spec(),
            Self::Canary(args) => args.into_spec(DrillLevel::Canary),
            Self::SwitchOver(args) => args.into_spec(DrillLevel::SwitchOver),
        }
    }
}

impl LabArgs {
    fn into_spec(self) -> (DrillSpec, OutputFileOptions) {
        let profile = Some(self.profile);
        let lab = Some(LabSettings { faults: self.faults, seed: self.seed, profile });
        let expect = PassCriteria {
            allowance: Some(span_from_millis(self.allowance)),
            ..PassCriteria::default()
        };
        let drill = DrillSpec { expect, lab, ..DrillSpec::with_defaults(DrillLevel::Lab) };
        (drill, OutputFileOptions { report_dir: self.report, keep_lab_dir: self.keep })
    }
}

impl RehearseArgs {
    fn into_spec(self) -> (DrillSpec, OutputFileOptions) {
        let Self { ticket, probes, write, read, max_outage, skip, scratch, report } = self;
        let (ticket, abort) = (
            Some(ticket),
            AbortLimits { max_outage: max_outage.map(Span), ..AbortLimits::default() },
        );
        let defaults = DrillSpec::with_defaults(DrillLevel::Rehearse);
        let drill = DrillSpec {
            ticket,
            probes,
            write_command: write,
            read_command: read,
            skipped_resources: skip,
            scratch_dir: scratch,
            abort,
            ..defaults
        };
        (drill, OutputFileOptions { report_dir: report, keep_lab_dir: false })
    }
}

impl SwitchArgs {
    fn into_spec(self, level: DrillLevel) -> (DrillSpec, OutputFileOptions) {
        let drill = DrillSpec {
            ticket: Some(self.ticket),
            target_site: self.to,
            hold: Some(Span(self.hold)),
            baseline: Some(Span(self.baseline)),
            observers: self.observers,
            probes: self.probes,
            write_command: self.write,
            read_command: self.read,
            probe_every: Some(Span(self.probe_interval)),
            resolvers: self.resolvers,
            abort: AbortLimits {
                max_outage: self.max_outage.map(Span),
                max_errors: self.max_errors,
                move_timeout: self.deadline.map(Span),
            },
            expect: PassCriteria {
                allowance: Some(span_from_millis(self.allowance)),
                ..PassCriteria::default()
            },
            ..DrillSpec::with_defaults(level)
        };
        (drill, OutputFileOptions { report_dir: self.report, keep_lab_dir: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_hold_and_probe_interval_are_rejected() {
        assert!(parse_hold_or_baseline("1h").is_ok() && parse_hold_or_baseline("2h").is_err());
        assert!(parse_probe_interval("10ms").is_ok() && parse_probe_interval("1ms").is_err());
    }
}
