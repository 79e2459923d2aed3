//! The words of `tierce demo` and `tierce lab`.
//!
//! Two programs read them: `tierce`, for its help, its manual pages and its completions, and
//! `tierce-lab`, which it starts and which does what they say.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use tierce_ticket::timing::Profile;
use tierce_wire::units::parse_share;

use crate::args::duration;

/// How many milliseconds later than predicted a phase may be by default: the processes share one
/// machine with whatever else runs on it.
pub const ALLOWANCE_MS: u64 = 500;

const DEMO_HELP: &str = "\
Two sites and an arbitrator as real processes on loopback: no root, no network, nothing left behind.
One node per site; two nodes per site come with a later version. A client writes a numbered record
every 10 ms to the service under the ticket, and a witness asks both sites all the time.

Phases: healthy, blip (no move), cut (failover), heal, planned move, arbitrator lost, agent killed,
agent frozen. Exit code 0 only if the service never ran twice and every phase kept its prediction;
1 if not (the directory is kept then), 130 when interrupted.";

/// Runs a cluster on this machine, breaks it in eight ways, and shows that it held.
#[derive(Args, Clone, Debug)]
#[command(after_help = DEMO_HELP)]
pub struct DemoArgs {
    /// Fixes the timing of all faults and the order of the last three.
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Lease times: metro-fast, lan, wan, cautious (all but the first take longer than a minute).
    #[arg(long, default_value = "metro-fast", value_parser = profile)]
    pub profile: Profile,
    /// Writes report.json and report.html there.
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// Keeps the demo's directory (files, logs, stores, recordings).
    #[arg(long)]
    pub keep: bool,
    /// Shows tickets, sites and who held what on a page, as long as the demo runs:
    /// `tierce top --web`.
    #[arg(long)]
    pub web: bool,
    /// Events and report as JSON, one object a line.
    #[arg(long)]
    pub json: bool,
    /// How many milliseconds a phase may be beyond its prediction: processes share this machine.
    #[arg(long, value_name = "MS", default_value_t = ALLOWANCE_MS)]
    pub allowance: u64,
}

/// A profile by its word.
pub fn profile(word: &str) -> Result<Profile, String> {
    let words = Profile::ALL.map(Profile::word);
    let found = Profile::ALL.into_iter().find(|p| p.word() == word);
    found.ok_or_else(|| format!("choose one of {}", words.join(", ")))
}

const LAB_HELP: &str = "\
Needs root, and the Debian packages of the daemons in the file: frr, bird2, \
                        bind9, knot, unbound.

  tierce lab up --detach                    two sites, \
                        a router, an arbitrator, name servers, a client
  tierce lab status                         \
                        who answers, under which term; what a handover cost
  tierce lab exec paris \
                        tierce status       anything, on any machine
  tierce lab exec paris tierce \
                        tickets move web --to rome
  tierce lab exec client curl http://192.0.2.10/
  tierce lab fault cut paris                also delay, loss, freeze, kill, power-off; heal mends
  tierce lab drill                          all of it by itself, with a report; needs no lab
  tierce lab down";

/// Commands on labs.
#[derive(Clone, Debug, Subcommand)]
pub enum LabCommand {
    /// Builds a lab and keeps it until Ctrl-C or `tierce lab down`.
    #[command(after_help = LAB_HELP)]
    Up(UpArgs),
    /// Moves a web service in every way that there is, in a lab of its own, and takes the times.
    #[command(after_help = DRILL_HELP)]
    Drill(DrillArgs),
    /// Ends a lab: every process, namespace and file of it.
    Down(Which),
    /// Runs a command on a node, with this terminal.
    Exec {
        /// Which lab.
        #[command(flatten)]
        which: Which,
        /// The node.
        node: String,
        /// The command and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Nodes, links, and who answers the client.
    Status(Which),
    /// Breaks something, or mends it.
    #[command(subcommand)]
    Fault(FaultCommand),
    /// The lab as a graph for Graphviz: tierce lab graph | dot -Tsvg.
    Graph {
        /// Which lab.
        #[command(flatten)]
        which: Which,
        /// Print the built-in lab's file instead: a beginning for one of your own.
        #[arg(long)]
        file: bool,
    },
}

/// Which lab.
#[derive(Clone, Debug, Args)]
pub struct Which {
    /// Name of the lab [default: the one that is up].
    #[arg(long = "lab", value_name = "NAME")]
    pub name: Option<String>,
}

/// What a fault is done to.
#[derive(Clone, Debug, Args)]
pub struct Target {
    /// Which lab.
    #[command(flatten)]
    pub which: Which,
    /// A node, one of its interfaces (paris:eth0) or programs (core:bgpd); for cut and heal also
    /// two nodes that lose each other alone (paris:zurich).
    #[arg(value_name = "WHAT")]
    pub target: String,
}

/// Faults and their ends.
#[derive(Clone, Debug, Subcommand)]
pub enum FaultCommand {
    /// Nothing passes the cables of a node, or the one at an interface.
    Cut(Target),
    /// They carry again.
    Heal(Target),
    /// Packets take this long, each way, where a switch is in the cable.
    Delay {
        /// What it is done to.
        #[command(flatten)]
        target: Target,
        /// For example 20ms.
        #[arg(value_parser = duration)]
        time: Duration,
    },
    /// This share of packets is lost, where a switch is in the cable.
    Loss {
        /// What it is done to.
        #[command(flatten)]
        target: Target,
        /// For example 5%.
        #[arg(value_parser = parse_share)]
        share: f64,
    },
    /// All processes of a node, or one of its programs, stand still.
    Freeze(Target),
    /// They go on.
    Thaw(Target),
    /// One program of a node is killed.
    Kill(Target),
    /// Everything of a node ends at once.
    PowerOff(Target),
    /// It boots.
    PowerOn(Target),
}

/// What is built, and who keeps it.
#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    /// The lab's file [default: a built-in one; `tierce lab graph --file` prints it].
    pub file: Option<PathBuf>,
    /// Return when it is up; `tierce lab down` ends it.
    #[arg(short, long)]
    pub detach: bool,
}

const DRILL_HELP: &str = "\
The lab is built for it and ends with it. A file of your own needs two sites, an arbitrator and a \
                          client.

Exit codes: 0 passed; 1 failed: a move was later than predicted, or the service ran twice.";

/// What is done, and how.
#[derive(Clone, Debug, Args)]
pub struct DrillArgs {
    /// The lab's file [default: the built-in one].
    pub file: Option<PathBuf>,
    /// What is done, in this order; may be repeated [default: all four].
    #[arg(long = "do", value_name = "WHAT", value_enum)]
    pub acts: Vec<Act>,
    /// Writes report.json, report.html and junit.xml there.
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// How many milliseconds a phase may be beyond its prediction: the lab shares this machine, and
    /// routers take their time.
    #[arg(long, value_name = "MS", default_value_t = ALLOWANCE_MS)]
    pub allowance: u64,
}

/// What happens to the site that holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Act {
    /// A planned move to the other site.
    Move,
    /// It loses its power.
    PowerOff,
    /// It loses the arbitrator, and nobody else.
    ArbitratorLost,
    /// It loses everybody.
    Isolated,
}
