//! The command line: the daemon and the commands for its tenants.
//!
//! stdout is data, stderr messages. Nothing returns 0 for what was not done.

use std::ffi::OsString;
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use tierce_link::JoinString;
use tierce_store::secret;

use crate::admin::{Admin, Source};
use crate::daemon::RunArgs;
use crate::layout::{Quota, read_member};
use crate::limits::MAX_REQUEST_BYTES;
use crate::trouble::{Code, Trouble};
use crate::{daemon, listing};

/// The arbitrator votes for one or more clusters (tenants), and never holds a ticket.
#[derive(Debug, Parser)]
#[command(name = "tierce-arbitrator", version)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub verb: Verb,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Runs the daemon. It serves all tenants in the data directory on one UDP port.
    Run(RunArgs),
    /// Manages tenants. These commands work whether or not the daemon is running.
    #[command(subcommand)]
    Tenant(TenantVerb),
}

/// The tenant commands.
#[derive(Debug, Subcommand)]
pub enum TenantVerb {
    /// Adds a tenant.
    Add {
        /// The tenant's name, as in its certificates.
        name: String,
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::PACKAGE_DATA)]
        data: PathBuf,
        /// The invitation from `tierce invite`. Use - to read it from standard input, because every
        /// user of this machine can see a command line.
        #[arg(
            long,
            value_name = "STRING",
            required_unless_present_any = ["join_file", "member_dir"]
        )]
        join: Option<String>,
        /// Read the invitation from this file. Other users must not be able to read the file.
        #[arg(long, value_name = "FILE", conflicts_with = "join")]
        join_file: Option<PathBuf>,
        /// Copy ca.pem, cert.pem and key.pem from this folder, instead of using an invitation.
        #[arg(long, value_name = "DIR", conflicts_with_all = ["join", "join_file"])]
        member_dir: Option<PathBuf>,
        /// What the tenant may use.
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Lists the tenants and their states.
    List {
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::PACKAGE_DATA)]
        data: PathBuf,
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputAs,
    },
    /// Removes a tenant, and moves its data to removed/ in the data directory.
    Remove {
        /// The tenant's name.
        name: String,
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::PACKAGE_DATA)]
        data: PathBuf,
        /// Delete the tenant's data, including what earlier removals kept. To vote for this tenant
        /// again, the arbitrator must be admitted again.
        #[arg(long)]
        purge: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
    /// Changes the quotas of a tenant. Other quotas stay as they are.
    Quota {
        /// The tenant's name.
        name: String,
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::PACKAGE_DATA)]
        data: PathBuf,
        /// What the tenant may use.
        #[command(flatten)]
        quota: QuotaArgs,
    },
}

/// What a tenant may use.
#[derive(Debug, Clone, Default, Args)]
pub struct QuotaArgs {
    /// The most connections that the tenant may have at once.
    #[arg(long, value_name = "N")]
    pub max_connections: Option<usize>,
    /// The most datagrams per second on one connection. Excess datagrams are dropped and counted.
    #[arg(long, value_name = "N")]
    pub datagrams_per_second: Option<u32>,
    /// The most frames per second on all connections together. Above this rate, senders have to
    /// wait.
    #[arg(long, value_name = "N")]
    pub frames_per_second: Option<u32>,
    /// The most tickets. An excess is only reported, because a voter cannot refuse what its cluster
    /// decides.
    #[arg(long, value_name = "N")]
    pub max_tickets: Option<u32>,
    /// The largest size of the tenant's store, in bytes. An excess is reported. At twice this size,
    /// the arbitrator stops voting for the tenant.
    #[arg(long, value_name = "N")]
    pub store_bytes: Option<u64>,
    /// The most memory, in bytes. Above this limit, the tenant's voter stops, and restarts after a
    /// pause.
    #[arg(long, value_name = "N")]
    pub memory_bytes: Option<usize>,
}

impl QuotaArgs {
    fn change(&self, quota: &mut Quota) {
        fn set<T: Copy>(to: &mut T, from: Option<T>) {
            if let Some(value) = from {
                *to = value;
            }
        }
        set(&mut quota.max_connections, self.max_connections);
        set(&mut quota.datagrams_per_second, self.datagrams_per_second);
        set(&mut quota.frames_per_second, self.frames_per_second);
        set(&mut quota.max_tickets, self.max_tickets);
        set(&mut quota.store_bytes, self.store_bytes);
        set(&mut quota.memory_bytes, self.memory_bytes);
    }
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputAs {
    /// A table.
    Table,
    /// JSON, for scripts.
    Json,
}

/// Parses a command line (its first word is the program) and does what it says.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match Cli::try_parse_from(args) {
        Ok(cli) => execute(cli.verb),
        Err(e) => {
            // Help and version go to stdout and are no error.
            let _ = e.print();
            if e.use_stderr() { ExitCode::from(Code::Usage as u8) } else { ExitCode::SUCCESS }
        }
    }
}

/// Does what was asked.
pub fn execute(verb: Verb) -> ExitCode {
    let done = match verb {
        Verb::Run(args) => return daemon::serve(&args),
        Verb::Tenant(verb) => tenant(verb),
    };
    match done {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(trouble) => trouble.report(),
    }
}

fn tenant(verb: TenantVerb) -> Result<String, Trouble> {
    let line = |text: String| text + "\n";
    match verb {
        TenantVerb::Add { name, data, join, join_file, member_dir, quota: wanted } => {
            let source = match (join, join_file, member_dir) {
                (Some(string), ..) if string == "-" => invited(&pasted()?)?,
                (Some(string), ..) => {
                    eprintln!(
                        "warning: the process list showed this join string to every user of this \
                         machine; next time write --join - and paste it"
                    );
                    invited(&string)?
                }
                (_, Some(file), _) => {
                    let bytes = secret::read(&file).map_err(Trouble::io("reading", &file))?;
                    invited(&String::from_utf8_lossy(&bytes))?
                }
                (.., dir) => Source::Member(read_member(&dir.unwrap_or_default(), &name)?),
            };
            let mut quota = Quota::default();
            wanted.change(&mut quota);
            quota.check().map_err(Trouble::Quota)?;
            Admin::open(&data, true)?.add(&name, &source, &quota).map(line)
        }
        TenantVerb::List { data, output } => {
            let tenants = Admin::open(&data, false)?.list()?;
            Ok(match output {
                OutputAs::Table => listing::table(&tenants),
                OutputAs::Json => line(listing::json(&tenants)),
            })
        }
        TenantVerb::Remove { name, data, purge, yes } => {
            if !yes && !confirmed(&name, purge) {
                return Err(Trouble::NotConfirmed(name));
            }
            Admin::open(&data, false)?.remove(&name, purge).map(line)
        }
        TenantVerb::Quota { name, data, quota } => {
            Admin::open(&data, false)?.set_quota(&name, |q| quota.change(q)).map(line)
        }
    }
}

fn invited(string: &str) -> Result<Source, Trouble> {
    Ok(Source::Join(Box::new(string.trim().parse::<JoinString>()?)))
}

/// A line from stdin.
fn pasted() -> Result<String, Trouble> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        eprintln!("paste the join string:");
    }
    let mut line = String::new();
    let read = stdin.lock().take(MAX_REQUEST_BYTES).read_line(&mut line);
    read.map_err(Trouble::io("reading", Path::new("stdin")))?;
    Ok(line)
}

/// Asks for the tenant's name on a terminal.
fn confirmed(name: &str, purge: bool) -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    let fate = if purge { "deleted for good" } else { "set aside" };
    eprintln!(
        "tenant {name} loses this vote, and its data here is {fate}; type its name to go on:"
    );
    let mut typed = String::new();
    std::io::stdin().read_line(&mut typed).is_ok() && typed.trim() == name
}
