//! The operator's command: looks at the cluster, changes it, and makes its certificates.
//!
//! An operator at three in the morning reads one sentence and types one command. So every answer
//! begins with what matters, every error has four parts (what happened, what follows, how to look
//! into it, the safer way), and the exit code tells a script the truth: a grant that is decided but
//! not running yet, or whose outcome nobody knows, is never 0.
//!
//! The command decides nothing about tickets. It asks a daemon over its control socket
//! (`tierce_wire::control`) and shows the answer; certificates, files and recordings it handles
//! itself, because that must work where no daemon runs.
//!
//! Data is on stdout, messages are on stderr; with `-o json` errors are data too.
//!
//! | module | what it does |
//! |---|---|
//! | `args` | the words of the command line |
//! | `local` | the agent of this machine |
//! | `status`, `tickets`, `sites`, `attributes` | what a daemon is asked |
//! | `import` | files of booth and Pacemaker as ours, and the way back |
//! | `config`, `pki`, `trace`, `advise`, `cib` | what works without a daemon |
//! | `plan`, `simulate` | what a cluster would do: in words, and as `crm_simulate` |
//! | `dns` | who holds a name, and whether a switch can write it |
//! | `doctor` | what would only show on a bad day |
//! | `cluster` | the nodes of a site and what runs on them |
//! | `membership` | who is in a site's ring, and who is not |
//! | `report` | what all members can tell of what happened |
//! | `route` | whom a route reaches, and whether a switch would bring it out |
//! | `daemons` | this program as one of the daemons |
//! | `drill` | what the demo shows, with the cluster and the tickets that are there |
//! | `lab` | demo and lab, which are a program of their own |
//! | `board` | what the cluster is like, for those who watch it |
//! | `top`, `web` | the board on a terminal and as a page |
//! | `shell` | completions and man pages |
//! | `approve` | questions before a change |
//! | `limits` | every bound |
//!
//! How answers, errors and evidence look is in `tierce_console`, which `tierce-lab` shares.
//!
//! Invariants:
//! - exit code 0 only after a final `Done` or a shown answer; an error's code is never 0;
//! - nothing that comes from a daemon or a file reaches the terminal with control characters in it.

mod advise;
mod approve;
mod args;
mod attributes;
mod board;
mod cib;
mod cluster;
mod config;
mod daemons;
mod dns;
mod doctor;
mod drill;
mod import;
mod lab;
mod limits;
mod local;
mod local_time;
mod membership;
mod pki;
mod plan;
mod report;
mod resource;
mod route;
mod shell;
mod simulate;
mod sites;
mod status;
mod tickets;
mod top;
mod trace;
mod web;

use std::ffi::OsString;
use std::process::ExitCode;

// Under these names in all modules: they are what `tierce-lab` uses, too.
pub(crate) use tierce_console::{Ctx, client, codes, evidence, failure, format, out, table};

use crate::args::{Cli, Command};
use crate::codes::Exit;
use crate::failure::Failure;
use crate::out::Format;

/// Reads a command line (its first word is the program's name) and does what it says.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    if let Some(code) = daemons::act_as(&args) {
        return code;
    }
    let cli: Cli = match tierce_console::parse(&args) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let ctx = Ctx::new(cli.globals);
    let is_report = matches!(cli.command, Command::Drill(drill::DrillCommand::Report { .. }));
    if matches!(ctx.out.format(), Format::Junit | Format::Html) && !is_report {
        return ctx.out.fail(&Failure::new(
            codes::USAGE,
            "junit and html are forms of drill reports only",
            "nothing was done",
            "tierce drill report --help",
            "-o table or -o json; a drill's --report DIR writes all forms",
        ));
    }
    match dispatch(&ctx, cli.command, &args) {
        Ok(exit) => exit.into(),
        Err(failure) => ctx.out.fail(&failure),
    }
}

fn dispatch(ctx: &Ctx, command: Command, args: &[OsString]) -> Result<Exit, Failure> {
    match command {
        Command::Status(args) => status::run(ctx, &args),
        Command::Doctor(args) => doctor::run(ctx, &args),
        Command::Top(args) => top::run(ctx, &args),
        Command::Web(args) => web::run(ctx, &args),
        Command::Tickets(command) => tickets::run(ctx, command),
        Command::Sites(command) => sites::run(ctx, command),
        Command::Membership(args) => membership::run(ctx, &args),
        Command::Cluster(args) => cluster::run(ctx, &args),
        Command::Resource(command) => resource::run(ctx, &command),
        Command::Fence(command) => sites::fence(ctx, command),
        Command::Attributes(command) => attributes::run(ctx, command),
        Command::Config(command) => config::run(ctx, command),
        Command::Cib(command) => cib::run(ctx, command),
        Command::Plan(args) => plan::plan(ctx, &args),
        Command::Simulate(args) => plan::simulate(ctx, &args),
        Command::CrmSimulate(rest) => simulate::run(ctx, rest.args),
        Command::Pki(command) => pki::run(ctx, command),
        Command::Dns(command) => dns::run(ctx, &command),
        Command::Route(command) => route::run(ctx, &command),
        Command::Trace(command) => trace::run(ctx, command),
        Command::Report(args) => report::run(ctx, &args),
        Command::Advise(command) => advise::run(ctx, &command),
        Command::Drill(command) => drill::run(ctx, command),
        Command::Demo(_) | Command::Lab(_) => Err(lab::instead(args)),
        Command::Completion { shell } => shell::completion(ctx, shell),
        Command::Man { dir } => shell::man(ctx, dir.as_deref()),
        Command::Agent(rest) => Ok(Exit::Daemon(daemons::agent(rest.args))),
        Command::Arbitrator(rest) => Ok(Exit::Daemon(daemons::arbitrator(rest.args))),
        Command::Guard(rest) => Ok(Exit::Daemon(daemons::guard(rest.args))),
    }
}
