//! Pacemaker's and corosync's programs on a site of Tierce's own nodes, for pcs and crmsh.
//!
//! The package `tierce-pacemaker-compat` moves these programs to [`ORIGINALS`], and puts a script
//! in their place that calls `tierce pacemaker-compat NAME ...`. See docs/pcs-crmsh.md.
//!
//! | module | what it does |
//! |---|---|
//! | `route` | decides who answers a command line |
//! | `snapshot` | runs the original on a copy of the CIB, and submits what it has changed |
//! | `live` | waits, restarts and fences, which no copy can do |
//! | `ring` | shows the ring as corosync's programs do |

mod live;
mod ring;
mod route;
mod snapshot;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Parser;
use tierce_cluster::commands::{CommandError, call};
use tierce_output::args::Globals;
use tierce_remedy::{Diagnose, Remedy, Tierce, Verb, remedy};

use crate::failure::Failure;
use crate::{Ctx, codes, node};
use route::Route;

/// The first word of the command line that leads here.
pub(crate) const WORD: &str = "pacemaker-compat";
/// Where the package keeps the programs that it replaces.
const ORIGINALS: &str = "/usr/libexec/tierce/pacemaker";

/// The options that the environment can set.
#[derive(Debug, Parser)]
struct Environment {
    #[command(flatten)]
    globals: Globals,
}

/// Acts as the program with this name.
pub(crate) fn run(name: &str, words: &[OsString]) -> ExitCode {
    let ctx = Ctx::new(Environment::parse_from([name]).globals);
    answer(&ctx, name, words).unwrap_or_else(|failure| ctx.out.fail(&failure))
}

fn answer(ctx: &Ctx, name: &str, raw: &[OsString]) -> Result<ExitCode, Failure> {
    let mut original = Command::new(Path::new(ORIGINALS).join(name));
    original.args(raw);
    let words: &Vec<String> = &raw.iter().map(|word| word.to_string_lossy().into()).collect();
    let socket = &node::socket(ctx);
    let set = |variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty());
    let other_cib = set("CIB_file") || set("CIB_port") || set("CIB_shadow") && name != "crm_shadow";
    // A node that is down must not pass commands on to a Pacemaker that happens to run.
    let ours = socket.exists() || node::is_configured();
    let route = if ours { route::of(name, words, other_cib) } else { Route::Original };
    let text = match route {
        Route::Original => return Err(missing(name, &original.exec())),
        Route::Snapshot(status) => return snapshot::run(socket, name, original, status),
        Route::Refused(instead) => return Err(unsupported(name, words, instead)),
        Route::Node => call(name, words, socket).map_err(|e| match e {
            CommandError::Usage(_) => unsupported(name, words, Tierce::ClusterHelp),
            e => Failure::diagnosed(e.code(), e.diagnose(), Tierce::Cluster),
        })?,
        Route::Resource => live::resource(socket, &parse(name, words, Verb::ClusterRestart)?)?,
        Route::Controller => live::controller(socket, &parse(name, words, Tierce::Cluster)?)?,
        Route::Fencing => live::fencing(socket, parse(name, words, Verb::NodesFence)?)?,
        Route::Quorum => return ring::quorum(ctx, socket, &parse(name, words, Tierce::Nodes)?),
        Route::Links => ring::links(socket)?,
    };
    ctx.out.text(&text)?;
    Ok(ExitCode::SUCCESS)
}

fn parse<P: Parser>(
    name: &str,
    words: &[String],
    instead: impl Into<Remedy>,
) -> Result<P, Failure> {
    let line = std::iter::once(name).chain(words.iter().map(String::as_str));
    P::try_parse_from(line).map_err(|_| unsupported(name, words, instead))
}

fn unsupported(name: &str, words: &[String], instead: impl Into<Remedy>) -> Failure {
    let what = format!("Tierce runs this site, and does not support: {name} {}", words.join(" "));
    let page = remedy!("/usr/share/doc/tierce/pcs-crmsh.md");
    Failure::new(codes::USAGE, what, "nothing was done", page, instead)
}

fn missing(name: &str, error: &std::io::Error) -> Failure {
    Failure::new(
        codes::UNAVAILABLE,
        format!("the original {name} cannot run: {error}"),
        "nothing was done",
        remedy!("ls -l {ORIGINALS}"),
        remedy!("install the package that has {name}"),
    )
}
