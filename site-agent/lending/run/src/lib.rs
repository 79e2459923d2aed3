//! `tierce run`: runs a command while its site holds a ticket (L1 to L8 in
//! docs/explanation/protocol.md).
//!
//! It needs no privilege, and no process has to be awake when the lease ends:
//!
//! ```text
//! supervisor    talks to the agent, and forwards signals
//!   keeper      has a kernel timer that kills it at the lease's end
//!     reaper    dies with the keeper, and takes all of the command's processes along
//!       command
//! ```
//!
//! | module | what it does |
//! |---|---|
//! | `supervisor` | waits for a seat, renews it, and returns it |
//! | `client` | the requests to the site's agents |
//! | `child` | starts a keeper, and proves that a run has ended |
//! | `keeper` | the keeper and the reaper |
//! | `tether` | ends a container with its keeper |
//! | `log` | messages that never block the lease |

#![warn(clippy::disallowed_methods)]

mod child;
mod client;
mod error;
mod keeper;
mod log;
mod supervisor;
mod tether;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser};
use tierce_ticket::time::HolderTime;

const HELP: &str = "\
The command gets SIGTERM when the ticket moves or the lease runs low, and SIGKILL when the lease
ends. Then the wait begins again. Each run has TIERCE_TICKET, TIERCE_SITE and TIERCE_TERM in its
environment. If the command ends by itself or by your signal, its exit code is passed on.

Exit codes of its own: 64 usage, 78 malformed credential, 105 no such ticket or file, 107 cannot
contain the command, 113 refused by the agent, 126 cannot be run, 127 no such program. With
--if-held also: 0 not held here, 75 busy, not ready or cut short, 102 no agent.";

/// Arguments of `tierce run`.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
pub struct RunArgs {
    /// The ticket. It needs `lend` in agent.toml.
    ticket: String,
    /// Run the command once if this site holds the ticket, and otherwise do nothing. For cron.
    #[arg(long)]
    if_held: bool,
    /// The file from `tierce invite --ticket` [default: /etc/tierce/TICKET.credential].
    #[arg(long, value_name = "FILE", env = "TIERCE_CREDENTIAL")]
    credential: Option<PathBuf>,
    /// Use no namespace, and kill only the command's process group. A daemon can outlive that.
    #[arg(long)]
    group_only: bool,
    /// The program and its arguments. It must stay in the foreground.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl RunArgs {
    /// Returns the arguments with which `tierce-run` does the same.
    pub fn into_command_line(self) -> Vec<OsString> {
        let mut line = vec![self.ticket.into()];
        line.extend(self.if_held.then(|| "--if-held".into()));
        line.extend(self.group_only.then(|| "--group-only".into()));
        line.extend(
            self.credential.into_iter().flat_map(|file| ["--credential".into(), file.into()]),
        );
        line.push("--".into());
        line.extend(self.command);
        line
    }
}

/// Runs a command while this site holds a ticket.
#[derive(Debug, Parser)]
#[command(name = "tierce-run", version)]
pub struct Cli {
    #[command(flatten)]
    args: RunArgs,
}

/// Runs as the supervisor, or as a keeper if the supervisor has started this process.
pub fn main() -> ExitCode {
    let mut args = std::env::args_os();
    if args.next().is_some_and(|name| name == keeper::PROGRAM_NAME) {
        return ExitCode::from(keeper::main(&args.collect::<Vec<_>>()));
    }
    let args = match Cli::try_parse() {
        Ok(cli) => cli.args,
        Err(usage) => {
            let _ = usage.print();
            return ExitCode::from(if usage.use_stderr() { error::USAGE } else { 0 });
        }
    };
    ExitCode::from(supervisor::run(&args).unwrap_or_else(|error| {
        eprintln!("error: {error}");
        error.exit_code()
    }))
}

fn now() -> HolderTime {
    HolderTime::default() + tierce_sys::clock::boottime()
}
