//! The command line: the daemon and the commands for its tenants.
//!
//! Data goes to stdout and messages to stderr. Exit code 0 always means that the command took
//! effect.

use std::ffi::OsString;
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand, ValueEnum};
use tierce_link::JoinString;
use tierce_store::secret;

use crate::admin::{CertificateSource, TenantAdmin};
use crate::daemon::RunArgs;
use crate::data_dir::{Quota, read_credential_files};
use crate::fault_isolation::{ArbitratorError, FailureExitCode};
use crate::limits::MAX_REQUEST_BYTES;
use crate::{daemon, listing};

/// The arbitrator votes for one or more clusters (tenants), and never holds a ticket.
#[derive(Debug, Parser)]
#[command(name = "tierce-arbitrator", version)]
pub struct Cli {
    /// The command to run.
    #[command(subcommand)]
    pub command: ArbitratorCommand,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum ArbitratorCommand {
    /// Runs the daemon. It serves all tenants in the data directory on one UDP port.
    Run(RunArgs),
    /// Checks that this program can read all stores, and that a restart of the daemon would leave
    /// each tenant a majority.
    CheckRestart {
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::DEFAULT_DATA_DIR)]
        data: PathBuf,
    },
    /// Manages tenants. These commands work whether or not the daemon is running.
    #[command(subcommand)]
    Tenant(TenantCommand),
}

/// The tenant commands.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// Adds a tenant.
    Add {
        /// The tenant's name, as in its certificates.
        name: String,
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::DEFAULT_DATA_DIR)]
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
        /// Copy ca.pem, cert.pem and key.pem from this directory, instead of using an invitation.
        #[arg(long, value_name = "DIR", conflicts_with_all = ["join", "join_file"])]
        member_dir: Option<PathBuf>,
        /// The tenant's resource limits.
        #[command(flatten)]
        quota: QuotaArgs,
    },
    /// Lists the tenants and their states.
    List {
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::DEFAULT_DATA_DIR)]
        data: PathBuf,
        /// The output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
    },
    /// Removes a tenant, and moves its data to removed/ in the data directory.
    Remove {
        /// The tenant's name.
        name: String,
        /// The data directory of the arbitrator.
        #[arg(long, value_name = "DIR", default_value = crate::DEFAULT_DATA_DIR)]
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
        #[arg(long, value_name = "DIR", default_value = crate::DEFAULT_DATA_DIR)]
        data: PathBuf,
        /// The tenant's resource limits.
        #[command(flatten)]
        quota: QuotaArgs,
    },
}

/// The tenant's resource limits.
#[derive(Debug, Clone, Default, Args)]
pub struct QuotaArgs {
    /// The maximum number of concurrent connections.
    #[arg(long, value_name = "N")]
    pub max_connections: Option<usize>,
    /// The maximum number of datagrams per second on one connection. Excess datagrams are dropped
    /// and counted.
    #[arg(long, value_name = "N")]
    pub datagrams_per_second: Option<u32>,
    /// The maximum number of frames per second over all connections. Above this rate, senders have
    /// to wait.
    #[arg(long, value_name = "N")]
    pub frames_per_second: Option<u32>,
    /// The maximum number of tickets. An excess is only reported, because a voter cannot refuse
    /// what its cluster decides.
    #[arg(long, value_name = "N")]
    pub max_tickets: Option<u32>,
    /// The maximum size of the tenant's store, in bytes. An excess is reported. At twice this size,
    /// the arbitrator stops voting for the tenant.
    #[arg(long, value_name = "N")]
    pub store_bytes: Option<u64>,
    /// The maximum memory use, in bytes. Above this limit, the tenant's voter stops, and restarts
    /// after a delay.
    #[arg(long, value_name = "N")]
    pub memory_bytes: Option<usize>,
}

impl QuotaArgs {
    fn apply_to(&self, quota: &mut Quota) {
        fn set_if_some<T: Copy>(to: &mut T, from: Option<T>) {
            if let Some(value) = from {
                *to = value;
            }
        }
        set_if_some(&mut quota.max_connections, self.max_connections);
        set_if_some(&mut quota.datagrams_per_second, self.datagrams_per_second);
        set_if_some(&mut quota.frames_per_second, self.frames_per_second);
        set_if_some(&mut quota.max_tickets, self.max_tickets);
        set_if_some(&mut quota.store_bytes, self.store_bytes);
        set_if_some(&mut quota.memory_bytes, self.memory_bytes);
    }
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// A table.
    Table,
    /// JSON, for scripts.
    Json,
}

/// Parses and executes a command line. The first element of `args` is the program name.
pub fn run_command_line(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    match Cli::try_parse_from(args) {
        Ok(cli) => execute_command(cli.command),
        Err(e) => {
            // clap reports `--help` and `--version` as errors, but they must exit with 0.
            let _ = e.print();
            if e.use_stderr() {
                ExitCode::from(FailureExitCode::Usage as u8)
            } else {
                ExitCode::SUCCESS
            }
        }
    }
}

pub fn execute_command(command: ArbitratorCommand) -> ExitCode {
    let result = match command {
        ArbitratorCommand::Run(args) => return daemon::run_daemon(&args),
        ArbitratorCommand::CheckRestart { data } => TenantAdmin::open(&data, false)
            .and_then(|admin| admin.check_restart())
            .map(|()| "a restart would stop no service\n".to_owned()),
        ArbitratorCommand::Tenant(command) => execute_tenant_command(command),
    };
    match result {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => error.print_to_stderr(),
    }
}

fn execute_tenant_command(command: TenantCommand) -> Result<String, ArbitratorError> {
    let line = |text: String| text + "\n";
    match command {
        TenantCommand::Add { name, data, join, join_file, member_dir, quota: quota_args } => {
            let source = match (join, join_file, member_dir) {
                (Some(invitation), ..) if invitation == "-" => {
                    parse_invitation(&read_invitation_from_stdin()?)?
                }
                (Some(invitation), ..) => {
                    eprintln!(
                        "warning: the process list showed this join string to every user of this \
                         machine; next time write --join - and paste it"
                    );
                    parse_invitation(&invitation)?
                }
                (_, Some(file), _) => {
                    let bytes =
                        secret::read(&file).map_err(ArbitratorError::io("reading", &file))?;
                    parse_invitation(&String::from_utf8_lossy(&bytes))?
                }
                (.., dir) => CertificateSource::CredentialFiles(read_credential_files(
                    &dir.unwrap_or_default(),
                    &name,
                )?),
            };
            let mut quota = Quota::default();
            quota_args.apply_to(&mut quota);
            quota.validate().map_err(ArbitratorError::InvalidQuota)?;
            TenantAdmin::open(&data, true)?.add(&name, &source, &quota).map(line)
        }
        TenantCommand::List { data, output } => {
            let tenants = TenantAdmin::open(&data, false)?.list()?;
            Ok(match output {
                OutputFormat::Table => listing::format_table(&tenants),
                OutputFormat::Json => line(listing::format_json(&tenants)),
            })
        }
        TenantCommand::Remove { name, data, purge, yes } => {
            if !yes && !confirm_removal(&name, purge) {
                return Err(ArbitratorError::RemovalNotConfirmed(name));
            }
            TenantAdmin::open(&data, false)?.remove(&name, purge).map(line)
        }
        TenantCommand::Quota { name, data, quota } => {
            TenantAdmin::open(&data, false)?.update_quota(&name, |q| quota.apply_to(q)).map(line)
        }
    }
}

fn parse_invitation(invitation: &str) -> Result<CertificateSource, ArbitratorError> {
    Ok(CertificateSource::Invitation(Box::new(invitation.trim().parse::<JoinString>()?)))
}

fn read_invitation_from_stdin() -> Result<String, ArbitratorError> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        eprintln!("paste the join string:");
    }
    let mut line = String::new();
    let read = stdin.lock().take(MAX_REQUEST_BYTES).read_line(&mut line);
    read.map_err(ArbitratorError::io("reading", Path::new("stdin")))?;
    Ok(line)
}

/// The operator must type the tenant's name. Returns `false` if stdin is not a terminal.
fn confirm_removal(name: &str, purge: bool) -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    let data_outcome = if purge { "deleted permanently" } else { "archived" };
    eprintln!(
        "tenant {name} loses this vote, and its data here is {data_outcome}; type its name to \
         confirm:"
    );
    let mut input = String::new();
    std::io::stdin().read_line(&mut input).is_ok() && input.trim() == name
}
