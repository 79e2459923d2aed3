//! Drills on the command line: words that become the same value as a file (`file`).

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use tierce_agent::config::Span;
use tierce_ticket::timing::Profile;

use super::file::{Abort, Drill, Expect, LabPart};
use super::level::Level;
use super::limits::{ALLOWANCE_MS, BASELINE, HOLD, MAX_HOLD, MIN_EVERY, PROBE_EVERY};
use super::probe::Target;
use super::{HELP, Way};
use crate::format::span;
use tierce_console::args::duration;
use tierce_console::lab;
use tierce_console::program::Fault;

/// The drills that need no file.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Kind {
    /// L0: what the loss of a site would do now, with times; touches nothing.
    #[command(alias = "L0")]
    Plan(PlanArgs),
    /// L1: faults in a cluster of its own on this machine; touches no real service.
    #[command(alias = "L1")]
    Lab(LabArgs),
    /// L2: all of a switch-over but the moves; touches nothing.
    #[command(alias = "L2", alias = "shadow", after_help = HELP)]
    Observe(SwitchArgs),
    /// L3: a switch-over, refused unless the ticket is marked as a canary: `tierce sites set
    /// SITE tierce.canary yes --ticket TICKET`.
    #[command(alias = "L3", after_help = HELP)]
    Canary(SwitchArgs),
    /// L4: a real move of a real ticket, there and back.
    #[command(alias = "L4", after_help = HELP)]
    SwitchOver(SwitchArgs),
}

/// What is asked of a plan.
#[derive(Clone, Debug, Args)]
pub(crate) struct PlanArgs {
    /// The site that is lost [default: each in turn].
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// This ticket only.
    #[arg(long, value_name = "TICKET")]
    ticket: Option<String>,
    /// Writes report.json, report.html and junit.xml there.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

/// What is done in the lab.
#[derive(Clone, Debug, Args)]
pub(crate) struct LabArgs {
    /// What is broken, in this order; may be repeated [default: cut, kill, freeze,
    /// arbitrator-lost].
    #[arg(long = "fault", value_name = "FAULT", value_enum)]
    faults: Vec<Fault>,
    /// Fixes the timing of the faults.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Lease times: metro-fast, lan, wan, cautious.
    #[arg(long, default_value = "metro-fast", value_parser = lab::profile)]
    profile: Profile,
    /// Writes report.json, report.html and junit.xml there.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
    /// Keeps the lab's directory (files, logs, stores, recordings).
    #[arg(long)]
    keep: bool,
    /// How many milliseconds a phase may be beyond its prediction: processes share this machine.
    #[arg(long, value_name = "MS", default_value_t = lab::ALLOWANCE_MS)]
    allowance: u64,
}

/// What a switch-over is told.
#[derive(Clone, Debug, Args)]
pub(crate) struct SwitchArgs {
    /// The ticket.
    #[arg(long, value_name = "TICKET")]
    ticket: String,
    /// The other site [default: the most wanted one that may hold it].
    #[arg(long, value_name = "SITE")]
    to: Option<String>,
    /// Control socket of another member, so that a site's own word is heard; may be repeated. For a
    /// machine elsewhere: ssh -L.
    #[arg(long = "observer", value_name = "PATH")]
    observers: Vec<PathBuf>,
    /// How long it stays at the other site, or is looked at.
    #[arg(long, value_name = "DURATION", value_parser = hold, default_value = HOLD)]
    hold: Duration,
    /// How long it is watched before anything is done.
    #[arg(long, value_name = "DURATION", value_parser = hold, default_value = BASELINE)]
    baseline: Duration,
    /// Asks the service itself: tcp://HOST:PORT or http://HOST:PORT/PATH; with SITE= before it, the
    /// site's own address. May be repeated.
    #[arg(long = "probe", value_name = "[SITE=]URL")]
    probes: Vec<Target>,
    /// How often a probe asks.
    #[arg(long, value_name = "DURATION", value_parser = every, default_value = PROBE_EVERY)]
    every: Duration,
    /// A name server that clients elsewhere ask: the probes of the service go by its word, too.
    /// May be repeated.
    #[arg(long = "resolver", value_name = "ADDRESS:PORT")]
    resolvers: Vec<SocketAddr>,
    /// End it when the service is without an answer for this long [default: twice the predicted
    /// outage and 5 s; the deadline, when no start was ever told].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    budget: Option<Duration>,
    /// End it when a probe of the service was left without an answer more than so many times.
    #[arg(long, value_name = "N")]
    errors: Option<u64>,
    /// End it when a move takes longer [default: 2m].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    deadline: Option<Duration>,
    /// How many milliseconds an outage may be beyond its prediction.
    #[arg(long, value_name = "MS", default_value_t = ALLOWANCE_MS)]
    allowance: u64,
    /// Writes report.json, report.html and junit.xml there.
    #[arg(long, value_name = "DIR")]
    report: Option<PathBuf>,
}

fn hold(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        d if d <= MAX_HOLD => Ok(d),
        _ => Err(format!("{} at the most", span(MAX_HOLD))),
    }
}

fn every(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        d if d >= MIN_EVERY => Ok(d),
        _ => Err(format!("{} at the least", span(MIN_EVERY))),
    }
}

fn ms(ms: u64) -> Span {
    Span(Duration::from_millis(ms))
}

impl Kind {
    /// The drill, and where its report goes.
    pub(super) fn drill(self) -> (Drill, Way) {
        match self {
            Self::Plan(args) => {
                let PlanArgs { site, ticket, report } = args;
                (Drill { ticket, site, ..Drill::bare(Level::Plan) }, Way { report, keep: false })
            }
            Self::Lab(args) => args.drill(),
            Self::Observe(args) => args.drill(Level::Observe),
            Self::Canary(args) => args.drill(Level::Canary),
            Self::SwitchOver(args) => args.drill(Level::SwitchOver),
        }
    }
}

impl LabArgs {
    fn drill(self) -> (Drill, Way) {
        let profile = Some(self.profile.word().to_owned());
        let lab = Some(LabPart { faults: self.faults, seed: self.seed, profile });
        let expect = Expect { allowance: Some(ms(self.allowance)), ..Expect::default() };
        let drill = Drill { expect, lab, ..Drill::bare(Level::Lab) };
        (drill, Way { report: self.report, keep: self.keep })
    }
}

impl SwitchArgs {
    fn drill(self, level: Level) -> (Drill, Way) {
        let drill = Drill {
            ticket: Some(self.ticket),
            to: self.to,
            hold: Some(Span(self.hold)),
            baseline: Some(Span(self.baseline)),
            observers: self.observers,
            probes: self.probes,
            probe_every: Some(Span(self.every)),
            resolvers: self.resolvers,
            abort: Abort {
                outage: self.budget.map(Span),
                errors: self.errors,
                deadline: self.deadline.map(Span),
            },
            expect: Expect { allowance: Some(ms(self.allowance)), ..Expect::default() },
            ..Drill::bare(level)
        };
        (drill, Way { report: self.report, keep: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_and_a_probe_have_their_bounds() {
        assert!(hold("1h").is_ok() && hold("2h").is_err());
        assert!(every("10ms").is_ok() && every("1ms").is_err());
    }
}
