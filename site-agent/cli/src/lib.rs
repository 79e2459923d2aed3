//! The `tierce` command: inspects and changes the cluster, and issues its certificates.
//!
//! The output is written for an operator in an incident. The most important fact comes first, and
//! every error has four parts: what happened, its effect, how to inspect it, and a safer way.
//! Scripts can rely on the exit code: it is never 0 for a grant that is decided but not yet
//! running, or whose outcome is unknown.
//!
//! The command takes no decisions about tickets. It sends requests to a daemon's control socket
//! (`tierce_api::control`) and prints the response. Certificates, files and recordings are handled
//! locally, because that must work without a daemon.
//!
//! Data goes to stdout and messages to stderr. With `-o json`, errors are also printed as data.
//!
//! | module | what it does |
//! |---|---|
//! | `args` | the top level of the command line |
//! | `local`, `node` | the agent and the node process of this machine |
//! | `setup` | `init`, `invite` and `join`: from empty machines to a cluster |
//! | `status`, `doctor`, `tickets`, `sites` | requests to the agent |
//! | `data` | the set-up of a database, and routine work on its copies |
//! | `evacuate` | many moves in their order, with one plan and one report |
//! | `nodes`, `cluster`, `resource` | the nodes of a site, and what runs on them |
//! | `alerts` | the programs that are notified of changes |
//! | `compat` | Pacemaker's programs on such a site, for pcs and crmsh |
//! | `fence` | tests and recordings of fence devices, and past fencings |
//! | `sbd` | the shared disks over which nodes fence each other |
//! | `config`, `import`, `advise` | agent.toml, and the files of booth and corosync |
//! | `cib`, `plan`, `simulate` | CIBs, and what the scheduler would do with them |
//! | `credential` | the credentials of programs that borrow a ticket |
//! | `pki` | the authority and certificates |
//! | `dns`, `route` | names and routes that follow tickets |
//! | `trace`, `report` | past events |
//! | `drill` | rehearsals of a failover |
//! | `dashboard`, `top`, `web` | one model of the cluster, drawn in a terminal or as a page |
//! | `programs` | the daemons, `tierce-run` and `tierce-lab`, which are programs of their own |
//! | `shell` | completions, manual pages and docs/reference/commands.md |
//! | `confirm` | confirmation prompts before a change |
//! | `limits` | timeouts and size limits |
//!
//! Output, errors and drill evidence are formatted by `tierce_output`, which `tierce-lab` shares.
//!
//! Invariants:
//! - The exit code is 0 only after the daemon's final `CommandSuccess` or a printed response. An
//!   error's code is never 0.
//! - Control characters in text from a daemon or a file are escaped before it reaches the terminal.

#![warn(clippy::disallowed_methods)]

mod advise;
mod alerts;
mod args;
mod cib;
mod cluster;
mod compat;
mod config;
mod confirm;
mod credential;
mod dashboard;
mod data;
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
mod trail;
mod web;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use clap::CommandFactory as _;
use tierce_remedy::{Tierce, remedy};

// These modules live in `tierce_output` because `tierce-lab` uses them too.
pub(crate) use tierce_output::{CliContext, client, codes, evidence, failure, format, out, table};

use crate::args::{CibCommand, Cli, Command};
use crate::codes::Exit;
use crate::failure::Failure;
use crate::out::Format;

/// Parses and executes a command line. The first element of `args` is the program name.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if args.first().is_some_and(|name| name == drill::rehearse::TRIAL_PROGRAM_NAME) {
        return drill::rehearse::main();
    }
    if args.first().is_some_and(|name| Path::new(name).ends_with("crm_simulate")) {
        args.insert(1, "crm-simulate".into());
    }
    let operands = args.get(1..).unwrap_or_default();
    if let [first, name, rest @ ..] = operands
        && first == compat::COMPAT_SUBCOMMAND
    {
        return compat::run(&name.to_string_lossy(), rest);
    }
    let cli: Cli = match tierce_output::parse_command_line(&args) {
        Ok(cli) => cli,
        Err(code) => return code,
    };
    let ctx = CliContext::new(cli.globals);
    let is_report = matches!(&cli.command, Command::Drill(args) if args.is_report_command());
    if matches!(ctx.out.output_format(), Format::Junit | Format::Html) && !is_report {
        return ctx.out.report_failure(&Failure::new(
            codes::USAGE,
            "the junit and html formats are for drill reports only",
            "nothing was done",
            Tierce::DrillReportHelp,
            remedy!("-o table or -o json; a drill's --report DIR writes all formats"),
        ));
    }
    let local_action = trail::local_action(&cli.command);
    match dispatch(&ctx, cli.command, &args) {
        Ok(exit) => {
            if let (Exit::Ok, Some(action)) = (&exit, local_action) {
                trail::record(action);
            }
            exit.into()
        }
        Err(failure) => ctx.out.report_failure(&failure),
    }
}

fn dispatch(ctx: &CliContext, command: Command, args: &[OsString]) -> Result<Exit, Failure> {
    match command {
        Command::Status(args) => status::run(ctx, &args),
        Command::Doctor(args) => doctor::run(ctx, &args),
        Command::Top(args) => top::run(ctx, &args),
        Command::Web(args) => web::run(ctx, &args),
        Command::Alerts(args) => alerts::run(ctx, &args),
        Command::Init(args) => setup::init_first_machine(ctx, &args),
        Command::Invite(args) => setup::invite(ctx, &args),
        Command::Join(args) => setup::join(ctx, &args),
        Command::Tickets(args) => tickets::run(ctx, args),
        Command::Run(args) => Err(programs::exec(programs::RUN_PROGRAM, &args.into_command_line())),
        Command::Data(command) => data::run(ctx, command),
        Command::Sites(args) => sites::run(ctx, args),
        Command::Nodes(args) => nodes::run(ctx, &args),
        Command::Fence(command) => fence::run(ctx, &command),
        Command::Sbd(args) => sbd::run(ctx, &args),
        Command::Cluster(args) => cluster::run(ctx, &args),
        Command::Config(command) => config::run(ctx, command),
        Command::Cib(CibCommand::Explain(args)) => plan::explain_placement(ctx, &args),
        Command::Cib(CibCommand::Document(command)) => cib::run(ctx, command),
        Command::Plan(args) => plan::run(ctx, &args),
        Command::Pki(args) => pki::run(ctx, args),
        Command::Dns(args) => dns::run(ctx, args),
        Command::Route(args) => route::run(ctx, args),
        Command::Trace(args) => trace::run(ctx, args),
        Command::Report(args) => report::run(ctx, &args),
        Command::Drill(args) => drill::run(ctx, args),
        Command::Demo(_) | Command::Lab(_) => {
            Err(programs::exec(programs::LAB_PROGRAM, &args[1..]))
        }
        Command::CrmSimulate(rest) => simulate::run(ctx, rest.args),
        Command::Completion { shell } => shell::print_completion(ctx, Cli::command(), shell),
        Command::Man { dir } => shell::generate_man_pages(ctx, Cli::command(), dir.as_deref()),
    }
}
