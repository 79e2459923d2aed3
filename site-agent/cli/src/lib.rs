//! The operator's command: looks at the cluster, changes it, and makes its certificates.
//!
//! An operator at three in the morning reads one sentence and types one command. So every answer
//! begins with what matters, every error has four parts (what happened, what follows, how to look
//! into it, the safer way), and the exit code tells a script the truth: a grant that is decided but
//! not running yet, or whose outcome nobody knows, is never 0.
//!
//! The command decides nothing about tickets. It asks a daemon over its control socket
//! (`tierce_api::control`) and shows the answer; certificates, files and recordings it handles
//! itself, because that must work where no daemon runs.
//!
//! Data is on stdout, messages are on stderr; with `-o json` errors are data too.
//!
//! | module | what it does |
//! |---|---|
//! | `args` | the top level of the command line |
//! | `local`, `node` | the agent and the node process of this machine |
//! | `setup` | `init`, `invite` and `join`: from empty machines to a cluster |
//! | `status`, `doctor`, `tickets`, `sites` | what the agent is asked |
//! | `evacuate` | many moves in their order, with one plan and one report |
//! | `nodes`, `cluster`, `resource` | the nodes of a site, and what runs on them |
//! | `alerts` | the programs that are told of changes |
//! | `compat` | Pacemaker's programs on such a site, for pcs and crmsh |
//! | `fence` | tests and recordings of fence devices, and past fencings |
//! | `sbd` | the shared disks over which nodes fence each other |
//! | `config`, `import`, `advise` | agent.toml, and the files of booth and corosync |
//! | `cib`, `plan`, `simulate` | CIBs, and what the scheduler would do with them |
//! | `pki` | the authority and certificates |
//! | `dns`, `route` | names and routes that follow tickets |
//! | `trace`, `report` | what has happened |
//! | `drill` | rehearsals of a failover |
//! | `board`, `top`, `web` | one model of the cluster, drawn in a terminal or as a page |
//! | `programs` | the daemons and `tierce-lab`, which are programs of their own |
//! | `shell` | completions, manual pages and docs/commands.md |
//! | `approve` | questions before a change |
//! | `limits` | every bound |
//!
//! How answers, errors and evidence look is in `tierce_output`, which `tierce-lab` shares.
//!
//! Invariants:
//! - exit code 0 only after a final `Done` or a shown answer; an error's code is never 0;
//! - nothing that comes from a daemon or a file reaches the terminal with control characters in it.

#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod advise;
mod alerts;
mod approve;
mod args;
mod board;
mod cib;
mod cluster;
mod compat;
mod config;
mod dns;
mod doctor;
mod drill;
mod evacuate;
mod fence;
mod import;
mod limits;
mod local;
mod local_time;
mod node;
mod nodes;
mod pki;
mod plan;
mod programs;
mod protection;
#[cfg(test)]
mod remedy_tests;
mod report;
mod resource;
mod route;
mod sbd;
mod setup;
mod shell;
mod simulate;
mod sites;
mod status;
mod tickets;
mod top;
mod trace;
mod web;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use tierce_remedy::{Tierce, remedy};

// Under these names in all modules: they are what `tierce-lab` uses, too.
pub(crate) use tierce_output::{Ctx, client, codes, evidence, failure, format, out, table};

use crate::args::{CibCommand, Cli, Command};
use crate::codes::Exit;
use crate::failure::Failure;
use crate::out::Format;

/// Reads a command line (its first word is the program's name) and does what it says.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.first().is_some_and(|name| name == drill::rehearse::PROGRAM) {
        return drill::rehearse::main();
    }
    if args.first().is_some_and(|name| Path::new(name).ends_with("crm_simulate")) {
        args.insert(1, "crm-simulate".into());
    }
    let words = args.get(1..).unwrap_or_default();
    if let [first, name, rest @ ..] = words
        && first == compat::WORD
    {
        return compat::run(&name.to_string_lossy(), rest);
    }
    let cli: Cli = match tierce_output::parse(&args) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let ctx = Ctx::new(cli.globals);
    let is_report = matches!(&cli.command, Command::Drill(args) if args.is_report());
    if matches!(ctx.out.format(), Format::Junit | Format::Html) && !is_report {
        return ctx.out.fail(&Failure::new(
            codes::USAGE,
            "junit and html are forms of drill reports only",
            "nothing was done",
            Tierce::DrillReportHelp,
            remedy!("-o table or -o json; a drill's --report DIR writes all forms"),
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
        Command::Alerts(args) => alerts::run(ctx, &args),
        Command::Init(args) => setup::init(ctx, &args),
        Command::Invite(args) => setup::invite(ctx, &args),
        Command::Join(args) => setup::join(ctx, &args),
        Command::Tickets(args) => tickets::run(ctx, args),
        Command::Sites(args) => sites::run(ctx, args),
        Command::Nodes(args) => nodes::run(ctx, &args),
        Command::Fence(command) => fence::run(ctx, &command),
        Command::Sbd(args) => sbd::run(ctx, &args),
        Command::Cluster(args) => cluster::run(ctx, &args),
        Command::Config(command) => config::run(ctx, command),
        Command::Cib(CibCommand::Explain(args)) => plan::explain(ctx, &args),
        Command::Cib(CibCommand::Document(command)) => cib::run(ctx, command),
        Command::Plan(args) => plan::run(ctx, &args),
        Command::Pki(args) => pki::run(ctx, args),
        Command::Dns(args) => dns::run(ctx, args),
        Command::Route(args) => route::run(ctx, args),
        Command::Trace(args) => trace::run(ctx, args),
        Command::Report(args) => report::run(ctx, &args),
        Command::Drill(args) => drill::run(ctx, args),
        Command::Demo(_) | Command::Lab(_) => Err(programs::exec(programs::LAB, &args[1..])),
        Command::CrmSimulate(rest) => simulate::run(ctx, rest.args),
        Command::Completion { shell } => shell::completion(ctx, Cli::command(), shell),
        Command::Man { dir } => shell::man(ctx, Cli::command(), dir.as_deref()),
    }
}
