//! The Pacemaker commands that resource agents call, under their original names.
//!
//! A resource agent stores facts about its service in the cluster, such as how current a database
//! replica is or who was promoted last. Existing agents do that by calling `crm_attribute` and
//! similar commands. Here these names are links to this program, in a directory that agents find
//! through `HA_SBIN_DIR` and `PATH`. Output and exit codes match Pacemaker's own commands. An
//! unsupported option is refused, never ignored.
//!
//! A command reads the node's copy of the CIB, submits its changes, and waits until the copy has
//! them. So the next command sees what this one wrote.
//!
//! | module | commands |
//! |---|---|
//! | `attribute` | `crm_attribute`, `crm_master`, `attrd_updater` |
//! | `resource` | `crm_resource` |
//! | `ticket` | `crm_ticket` |
//! | `query` | `crm_mon`, `crm_node`, `crm_simulate`, `cibadmin`, `pacemakerd --version` |
//! | `status_file` | `crm_mon --daemonize`, for the agent `ClusterMon` |
//! | `edit` | the changes that `tierce cluster` makes |
//! | `nvpairs` | shared access to `nvpair` sets |

mod attribute;
mod edit;
mod nvpairs;
mod query;
mod resource;
mod status_file;
mod ticket;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use jiff::Timestamp;
use tierce_cib::patch::diff;
use tierce_cib::time::Moment;
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::Document;
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{Job, schedule};

use crate::control::{ControlError, DEFAULT_CONTROL_SOCKET, call_node, query_node_state};
use crate::limits::MAX_PATCH_ATTEMPTS;
use crate::request::NodeState;
use crate::request::{GetCib, PatchCib, UpdateStatus};

pub use edit::{CibEdit, MaintenanceScope, replace_ticket, submit_edit};
pub use resource::{ban_from_last_failed_node, clean_up_resource};

/// The environment variable in which resource agents, and the commands that they call, get the path
/// of the node's control socket.
pub const CONTROL_SOCKET_ENV_VAR: &str = "TIERCE_SITE_SOCKET";

#[derive(Clone, Copy, Debug)]
pub struct PacemakerCommand {
    name: &'static str,
    run: fn(&CommandContext, Vec<String>) -> Result<CommandOutput, CommandError>,
}

const PACEMAKER_COMMANDS: [PacemakerCommand; 10] = [
    PacemakerCommand { name: "crm_attribute", run: attribute::crm_attribute },
    PacemakerCommand { name: "crm_master", run: attribute::crm_master },
    PacemakerCommand { name: "attrd_updater", run: attribute::attrd_updater },
    PacemakerCommand { name: "crm_resource", run: resource::crm_resource },
    PacemakerCommand { name: "crm_ticket", run: ticket::crm_ticket },
    PacemakerCommand { name: "crm_mon", run: query::crm_mon },
    PacemakerCommand { name: "crm_node", run: query::crm_node },
    PacemakerCommand { name: "crm_simulate", run: query::crm_simulate },
    PacemakerCommand { name: "cibadmin", run: query::cibadmin },
    PacemakerCommand { name: "pacemakerd", run: query::pacemakerd },
];

impl PacemakerCommand {
    /// Returns the command that is named by the last path component of `program`, which is usually
    /// `argv[0]`.
    pub fn from_program_name(program: &str) -> Option<Self> {
        let name = program.rsplit('/').next()?;
        PACEMAKER_COMMANDS.into_iter().find(|command| command.name == name)
    }
}

/// A snapshot of the cluster, taken anew for each attempt of a command.
#[derive(Debug)]
pub(crate) struct CommandContext {
    pub(crate) cib: Document,
    pub(crate) node_state: NodeState,
    /// The id of the resource whose agent runs the command, read from `OCF_RESOURCE_INSTANCE`.
    /// `None` if that variable is not set.
    pub(crate) calling_resource: Option<String>,
    pub(crate) now_unix_secs: i64,
}

impl CommandContext {
    fn current_moment(&self) -> Result<Moment, CommandError> {
        let out_of_range = || CommandError::failed("this node's clock is out of range".to_owned());
        Moment::from_epoch_seconds(self.now_unix_secs, 0).ok_or_else(out_of_range)
    }

    /// Runs the scheduler on `cib` without executing the plan.
    fn preview_scheduler_jobs(&self, mut cib: Document) -> Result<Vec<Job>, CommandError> {
        let plan = schedule(&mut cib, self.current_moment()?);
        Ok(plan.map_err(|e| CommandError::Failed(e.diagnose()))?.jobs())
    }
}

/// The text that a command prints and the changes that it wants made. A command has no side effects
/// itself; `run_and_submit_changes` sends its changes to the node.
#[derive(Debug, Default)]
pub(crate) struct CommandOutput {
    pub(crate) stdout: String,
    pub(crate) status_changes: Vec<StatusChange>,
    /// The edited CIB, if the command changes the configuration. It is submitted as a patch against
    /// the CIB that the command read.
    pub(crate) new_cib: Option<Document>,
}

impl CommandOutput {
    pub(crate) fn from_stdout(stdout: impl Into<String>) -> Self {
        Self { stdout: stdout.into(), ..Self::default() }
    }

    pub(crate) fn from_status_changes(status: Vec<StatusChange>) -> Self {
        Self { status_changes: status, ..Self::default() }
    }

    pub(crate) fn from_new_cib(doc: Document) -> Self {
        Self { new_cib: Some(doc), ..Self::default() }
    }
}

/// Ends every line with a newline, including the last.
fn join_lines<S: AsRef<str>>(items: impl IntoIterator<Item = S>) -> String {
    let mut text = String::new();
    for line in items {
        text.push_str(line.as_ref());
        text.push('\n');
    }
    text
}

/// Each variant maps to one of Pacemaker's exit codes, which resource agents distinguish.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum CommandError {
    /// Invalid arguments, or a request for help.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    NotFound(String),
    /// The request is well formed, but unsafe or not allowed through this command.
    Forbidden(Diagnosis),
    Failed(Diagnosis),
}

impl Diagnose for CommandError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Usage(error) => Diagnosis::new(error.to_string()),
            Self::NotFound(reason) => Diagnosis::new(reason),
            Self::Forbidden(reason) | Self::Failed(reason) => reason.clone(),
        }
    }
}

impl CommandError {
    fn failed(cause: String) -> Self {
        Self::Failed(Diagnosis::new(cause))
    }

    /// Returns the exit code that Pacemaker's commands use for this kind of error (`crm_exit_t`).
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(e) if !e.use_stderr() => 0,
            Self::Usage(_) => 64,
            Self::NotFound(_) => 105,
            Self::Forbidden(_) => 4,
            Self::Failed(_) => 1,
        }
    }
}

/// Parses an option's value to milliseconds. A number without a unit means seconds.
fn parse_duration_option(text: &str) -> Result<u64, &'static str> {
    tierce_cib::values::parse_duration_ms(text).ok_or("write a duration, such as 30s")
}

fn parse_args<P: Parser>(name: &str, argv: Vec<String>) -> Result<P, CommandError> {
    Ok(P::try_parse_from(std::iter::once(name.to_owned()).chain(argv))?)
}

/// Runs a Pacemaker command against the node at `socket`, and returns its standard output.
///
/// # Errors
///
/// Fails if the name or the arguments are invalid, the command itself fails, or the node is
/// unreachable or refuses the change.
pub fn run_pacemaker_command(
    name: &str,
    argv: &[String],
    socket: &Path,
) -> Result<String, CommandError> {
    let command = PacemakerCommand::from_program_name(name)
        .ok_or_else(|| CommandError::failed(format!("there is no command {name}")))?;
    run_command_against_node(command, argv, socket)
}

/// Finds the socket in the environment, runs the command, and prints its output or error.
pub fn run_as_main(command: PacemakerCommand, argv: impl Iterator<Item = String>) -> ExitCode {
    let socket = std::env::var_os(CONTROL_SOCKET_ENV_VAR)
        .map_or_else(|| DEFAULT_CONTROL_SOCKET.into(), PathBuf::from);
    let argv: Vec<String> = argv.collect();
    let run = || run_command_against_node(command, &argv, &socket);
    let result = match status_file::StatusFile::from_command_line(command.name, &argv) {
        Some(file) => file.write(&argv, run).map(|()| String::new()),
        None => run(),
    };
    match result {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(CommandError::Usage(e)) => {
            let _ = e.print();
            ExitCode::from(CommandError::Usage(e).exit_code())
        }
        Err(error) => {
            eprintln!("{}: {error}", command.name);
            ExitCode::from(error.exit_code())
        }
    }
}

fn run_command_against_node(
    command: PacemakerCommand,
    argv: &[String],
    socket: &Path,
) -> Result<String, CommandError> {
    run_and_submit_changes(socket, |context| (command.run)(context, argv.to_vec()))
}

/// Calls `run` on a fresh snapshot of the cluster, submits the changes that it returns, and returns
/// its standard output. Starts over if the node refuses the patch and the CIB has changed
/// meanwhile, up to `MAX_PATCH_ATTEMPTS` attempts.
fn run_and_submit_changes(
    socket: &Path,
    run: impl Fn(&CommandContext) -> Result<CommandOutput, CommandError>,
) -> Result<String, CommandError> {
    let failed = |e: ControlError| CommandError::Failed(e.diagnose());
    let mut last_refusal = Diagnosis::new("");
    for _ in 0..MAX_PATCH_ATTEMPTS {
        let context = CommandContext {
            cib: parse_cib(call_node(socket, GetCib).map_err(failed)?)?,
            node_state: query_node_state(socket).map_err(failed)?,
            calling_resource: std::env::var("OCF_RESOURCE_INSTANCE").ok(),
            now_unix_secs: Timestamp::now().as_second(),
        };
        let output = run(&context)?;
        if !output.status_changes.is_empty() {
            call_node(socket, UpdateStatus(output.status_changes)).map_err(failed)?;
        }
        let Some(new) = output.new_cib else { return Ok(output.stdout) };
        match call_node(socket, PatchCib(build_patchset(&context.cib, new)?)) {
            Ok(()) => return Ok(output.stdout),
            Err(ControlError::Refused(error)) => last_refusal = error.diagnose(),
            Err(e) => return Err(failed(e)),
        }
        if parse_cib(call_node(socket, GetCib).map_err(failed)?)?.to_xml() == context.cib.to_xml() {
            break; // The CIB is unchanged, so a retry would be refused too.
        }
    }
    Err(CommandError::Failed(last_refusal))
}

fn parse_cib(text: String) -> Result<Document, CommandError> {
    Document::parse(text)
        .map_err(|e| CommandError::failed(format!("cannot parse the node's CIB: {e}")))
}

fn build_patchset(old: &Document, mut new: Document) -> Result<String, CommandError> {
    let version =
        Version::from_element(old.root()).map_err(|e| CommandError::failed(e.to_string()))?;
    version.bumped(ChangeScope::Configuration).write_to(&mut new);
    Ok(diff(old, &new).map_err(|e| CommandError::failed(e.to_string()))?.to_xml())
}

/// Links each command name in `dir` to the running executable. Other entries are left alone.
pub(crate) fn create_command_symlinks(dir: &Path) -> std::io::Result<()> {
    let program = std::env::current_exe()?;
    std::fs::create_dir_all(dir)?;
    for name in PACEMAKER_COMMANDS
        .iter()
        .map(|command| command.name)
        .chain([tierce_lock::wire::CTDB_HELPER_NAME])
    {
        tierce_sys::fs::replace_symlink(&program, &dir.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
