//! The command lines of `tierce demo` and `tierce lab`.
//!
//! `tierce` uses them for its help, manual pages and completions. `tierce-lab` parses them and runs
//! the commands.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use tierce_api::units::parse_percentage;
use tierce_ticket::timing::Profile;

use crate::args::{OptionValueError, parse_duration};
use crate::lab_run::DataStore;

/// By default a phase's outage may exceed its predicted maximum by this much, because the lab's
/// processes compete with other workloads for one machine.
pub const DEFAULT_ALLOWED_OVERRUN_MS: u64 = 500;

const DEMO_HELP: &str = "\
The demo runs two sites of one machine each and an arbitrator, as real processes on loopback. It
needs no root and no network, and it cleans up afterwards. A client writes a numbered record to the
service every 10 ms, and both sites are checked throughout. After each scenario, the demo reads the
records back, and counts the acknowledged ones that are lost.

The scenarios: healthy, blip (nothing moves), cut (failover), heal, planned move, arbitrator lost,
agent killed, agent frozen. The last one, node fenced, starts a separate site of three nodes with a
CIB. One node hangs, and the others switch it off and take its service over.

The exit code is 0 if no service ever ran twice, and every scenario stayed within its limits for the
outage and for lost records. Otherwise it is 1, and the demo keeps its directory. It is 130 if you
interrupt a scenario.";

/// Runs a test cluster on this machine through nine scenarios, and checks each result.
#[derive(Args, Clone, Debug)]
#[command(after_help = DEMO_HELP)]
pub struct DemoArgs {
    /// The random seed, which decides the timing of all faults and the order of the last three.
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// The lease times: metro-fast, lan, wan or cautious. With any but metro-fast, the demo takes
    /// more than a minute. With --data postgresql, the default is lan.
    #[arg(long, default_value = "metro-fast", value_parser = parse_profile)]
    #[arg(default_value_if("data", "postgresql", "lan"))]
    pub profile: Profile,
    /// Where the service keeps its records.
    #[arg(long, value_name = "STORE", value_enum, default_value_t)]
    pub data: DataStore,
    /// Write report.html, report.json and timeline.svg into this directory [default: a new
    /// temporary one].
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// Leave the cluster running until Ctrl-C, and print commands to try. Its directory stays, with
    /// the configuration, logs, stores and recordings.
    #[arg(long)]
    pub keep: bool,
    /// Print every event, and the formula of each prediction.
    #[arg(short, long)]
    pub verbose: bool,
    /// Serve the page of `tierce web` while the demo runs.
    #[arg(long)]
    pub web: bool,
    /// Print the events and the report as JSON, one object per line.
    #[arg(long)]
    pub json: bool,
    /// How many milliseconds longer than predicted a phase may take. With --data postgresql, the
    /// default is 2000.
    #[arg(long, value_name = "MS", default_value_t = DEFAULT_ALLOWED_OVERRUN_MS)]
    #[arg(default_value_if("data", "postgresql", "2000"))]
    pub allowance: u64,
}

/// Parses the name of a timing profile, such as `lan`.
///
/// # Errors
///
/// Returns `OptionValueError::UnknownProfile` if no profile has this name.
pub fn parse_profile(name: &str) -> Result<Profile, OptionValueError> {
    Profile::GENERAL_PURPOSE
        .into_iter()
        .find(|p| p.as_str() == name)
        .ok_or(OptionValueError::UnknownProfile)
}

const LAB_HELP: &str = "\
You need root, and the Debian packages of the lab's daemons: frr, bird2, bind9, knot, unbound.

Examples:
  tierce lab up --detach               start the built-in lab in the background
  tierce lab status                    show which site answers, and how long each failover took
  tierce lab exec paris tierce status  run any command on any node
  tierce lab exec paris tierce tickets move web --to rome
  tierce lab exec client curl http://192.0.2.10/
  tierce lab fault cut paris           cut a site off
  tierce lab fault heal paris          reconnect it
  tierce lab down                      shut the lab down
  tierce lab drill                     try four cases in a separate lab, and print a report";

/// The subcommands of `tierce lab`.
#[derive(Clone, Debug, Subcommand)]
pub enum LabCommand {
    /// Builds a lab, and runs it until Ctrl-C or `tierce lab down`.
    #[command(after_help = LAB_HELP)]
    Up(UpArgs),
    /// Builds a separate lab, fails a web service over in it, and measures each step.
    #[command(after_help = DRILL_HELP)]
    Drill(DrillArgs),
    /// Shuts a lab down, and removes its processes, namespaces and files.
    Down(LabSelector),
    /// Runs a command on a node of the lab.
    Exec {
        #[command(flatten)]
        lab: LabSelector,
        /// The node on which the command runs.
        node: String,
        /// The command and its arguments.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<OsString>,
    },
    /// Shows the nodes, the links, and which site answers the client.
    Status(LabSelector),
    /// Injects a fault, or repairs one.
    #[command(subcommand)]
    Fault(FaultCommand),
    /// Prints the lab as a graph for Graphviz: tierce lab graph | dot -Tsvg.
    Graph(LabSelector),
    /// Prints the file of a built-in lab, as a template for your own.
    Template {
        /// two-sites, as-per-site, two-uplinks or ipv6-only.
        #[arg(default_value = "two-sites")]
        name: String,
    },
}

/// Selects the lab that a command applies to.
#[derive(Clone, Debug, Args)]
pub struct LabSelector {
    /// The name of the lab [default: the lab that is running].
    #[arg(long = "lab", value_name = "NAME")]
    pub name: Option<String>,
}

/// The node, interface or program that a fault affects.
#[derive(Clone, Debug, Args)]
pub struct FaultTarget {
    #[command(flatten)]
    pub lab: LabSelector,
    /// A node, one of its interfaces (paris:eth0), or one of its programs (core:bgpd). cut and heal
    /// also take two nodes (paris:zurich), and then affect only the traffic between them.
    #[arg(value_name = "WHAT")]
    pub target: String,
}

/// Faults and their repairs.
#[derive(Clone, Debug, Subcommand)]
pub enum FaultCommand {
    /// Cuts all links of a node, one link, or the traffic between two nodes.
    Cut(FaultTarget),
    /// Repairs a cut.
    Heal(FaultTarget),
    /// Delays packets in each direction. The link must have a switch.
    Delay {
        #[command(flatten)]
        target: FaultTarget,
        /// The delay, such as 20ms.
        #[arg(value_parser = parse_duration)]
        time: Duration,
    },
    /// Drops a share of the packets. The link must have a switch.
    Loss {
        #[command(flatten)]
        target: FaultTarget,
        /// The share to drop, such as 5%.
        #[arg(value_parser = parse_percentage)]
        share: f64,
    },
    /// Freezes all processes of a node, or one of its programs.
    Freeze(FaultTarget),
    /// Lets frozen processes continue.
    Thaw(FaultTarget),
    /// Kills one program of a node.
    Kill(FaultTarget),
    /// Switches a node off: all its processes end at once.
    PowerOff(FaultTarget),
    /// Switches a node on again.
    PowerOn(FaultTarget),
}

/// The options of `lab up`.
#[derive(Clone, Debug, Args)]
pub struct UpArgs {
    /// The file that describes the lab [default: the built-in lab, which `tierce lab template`
    /// prints].
    pub file: Option<PathBuf>,
    /// Run the lab in the background. Shut it down with `tierce lab down`.
    #[arg(short, long)]
    pub detach: bool,
}

const DRILL_HELP: &str = "\
The drill builds its own lab, and removes it afterwards. If you pass your own file, it must have two
sites, an arbitrator and a client.

The exit code is 0 if the drill passed. It is 1 if a move took longer than predicted, or if the
service ran at two sites.";

/// The options of `lab drill`.
#[derive(Clone, Debug, Args)]
pub struct DrillArgs {
    /// The file that describes the lab [default: the built-in lab].
    pub file: Option<PathBuf>,
    /// A case to try. Repeat the option to try several in order [default: all four].
    #[arg(long = "do", value_name = "WHAT", value_enum)]
    pub cases: Vec<DrillCase>,
    /// Write report.json, report.html and junit.xml into this directory.
    #[arg(long, value_name = "DIR")]
    pub report: Option<PathBuf>,
    /// How many milliseconds longer than predicted a phase may take.
    #[arg(long, value_name = "MS", default_value_t = DEFAULT_ALLOWED_OVERRUN_MS)]
    pub allowance: u64,
}

/// An event at the ticket's holder that `tierce lab drill` tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum DrillCase {
    /// The ticket moves to the other site on purpose.
    Move,
    /// The holder loses power.
    PowerOff,
    /// The holder is cut off from the arbitrator only.
    ArbitratorLost,
    /// The holder is cut off from all other members.
    Isolated,
}
