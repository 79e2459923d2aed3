//! Options, output and error handling shared by the commands `tierce` and `tierce-lab`.
//!
//! Output starts with the most important fact. Every error has four parts: what happened, the
//! consequence, how to investigate, and the safer next step. Exit codes are reliable for scripts.
//!
//! | module | what it does |
//! |---|---|
//! | `args` | the options that every command has |
//! | `lab` | the arguments of `tierce demo` and `tierce lab` |
//! | `lab_run` | the steps of a demo or of a drill's lab |
//! | `client` | one request to a daemon, with every wait bounded |
//! | `evidence` | evaluation and reports of demos and drills |
//! | `failure`, `codes` | errors and exit codes |
//! | `out`, `table`, `format`, `yaml` | output formatting |
//! | `html` | the frame, the style sheet and the timeline of all web pages |
//! | `overview` | the nodes, copies, routes, names and headroom in screens and reports |
//! | `limits` | timeouts and progress intervals |

#![warn(clippy::disallowed_methods)]

pub mod args;
pub mod client;
pub mod codes;
pub mod evidence;
pub mod failure;
pub mod format;
pub mod html;
pub mod lab;
pub mod lab_run;
pub mod limits;
pub mod out;
pub mod overview;
pub mod table;
mod yaml;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Parser;

use crate::args::GlobalOptions;
use crate::failure::Failure;
use crate::out::Printer;

#[derive(Clone, Debug)]
pub struct CliContext {
    pub out: Printer,
    pub globals: GlobalOptions,
}

impl CliContext {
    pub fn new(globals: GlobalOptions) -> Self {
        Self { out: Printer::new(globals.output), globals }
    }
}

/// Parses `args`, whose first element is the program name.
///
/// # Errors
///
/// Returns the code with which to exit, after printing the help, the version or a usage error.
pub fn parse_command_line<C: Parser>(args: &[OsString]) -> Result<C, ExitCode> {
    C::try_parse_from(args).map_err(|e| {
        if e.use_stderr() {
            return Printer::new(out::find_output_format_in_args(args))
                .report_failure(&Failure::from_clap_error::<C>(&e, args));
        }
        // `--help` and `--version` go to stdout, and are not errors.
        let _ = e.print();
        ExitCode::SUCCESS
    })
}
