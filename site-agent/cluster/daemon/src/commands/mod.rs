//! The Pacemaker commands that resource agents call, under their original names.
//!
//! A resource agent stores facts about its service in the cluster, such as how current a database
//! replica is or who was promoted last. Existing agents do that by calling `crm_attribute` and
//! similar commands. Here these names are links to this program, in a folder that agents find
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
//! | `look` | `crm_mon`, `crm_node`, `cibadmin`, `pacemakerd --version` |
//! | `edit` | the changes that `tierce cluster` makes |
//! | `pairs` | sets of names and values in a configuration |

mod attribute;
mod edit;
mod look;
mod pairs;
mod resource;
mod ticket;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use jiff::Timestamp;
use tierce_cib::patch::make;
use tierce_cib::time::Moment;
use tierce_cib::version::{Change as Part, Version};
use tierce_cib::xml::Document;
use tierce_remedy::{Diagnose, Diagnosis};
use tierce_scheduler::history::Change;
use tierce_scheduler::{Job, schedule};

use crate::control::{ControlError, USUAL_SOCKET, call_node, state};
use crate::limits::ATTEMPTS;
use crate::request::State;
use crate::request::{GetCib, PatchCib, UpdateStatus};

pub use edit::{Edit, Scope, edit};
pub use resource::clean_up;

/// Where agents find the node's control socket.
pub const SOCKET: &str = "TIERCE_SITE_SOCKET";

/// One of the commands.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    name: &'static str,
    run: fn(&World, Vec<String>) -> Result<Said, CommandError>,
}

const ALL: [Command; 9] = [
    Command { name: "crm_attribute", run: attribute::crm_attribute },
    Command { name: "crm_master", run: attribute::crm_master },
    Command { name: "attrd_updater", run: attribute::attrd_updater },
    Command { name: "crm_resource", run: resource::crm_resource },
    Command { name: "crm_ticket", run: ticket::crm_ticket },
    Command { name: "crm_mon", run: look::crm_mon },
    Command { name: "crm_node", run: look::crm_node },
    Command { name: "cibadmin", run: look::cibadmin },
    Command { name: "pacemakerd", run: look::pacemakerd },
];

impl Command {
    /// The one that a program was called as.
    pub fn named(program: &str) -> Option<Self> {
        let name = program.rsplit('/').next()?;
        ALL.into_iter().find(|command| command.name == name)
    }
}

/// What a command looks at.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) cib: Document,
    pub(crate) state: State,
    /// The resource whose agent has called.
    pub(crate) resource: Option<String>,
    /// Seconds since 1970.
    pub(crate) now: i64,
}

impl World {
    fn moment(&self) -> Result<Moment, CommandError> {
        let wrong = || CommandError::failed("this node's clock is out of range".to_owned());
        Moment::from_epoch(self.now, 0).ok_or_else(wrong)
    }

    /// What the site would do now if it had this CIB.
    fn jobs(&self, mut cib: Document) -> Result<Vec<Job>, CommandError> {
        let plan = schedule(&mut cib, self.moment()?);
        Ok(plan.map_err(|e| CommandError::Failed(e.diagnose()))?.jobs())
    }
}

/// What a command prints, and wants changed.
#[derive(Debug, Default)]
pub(crate) struct Said {
    /// For standard output.
    pub(crate) out: String,
    /// Changes of the status.
    pub(crate) status: Vec<Change>,
    /// Another configuration.
    pub(crate) configuration: Option<Document>,
}

impl Said {
    pub(crate) fn out(out: impl Into<String>) -> Self {
        Self { out: out.into(), ..Self::default() }
    }

    pub(crate) fn status(status: Vec<Change>) -> Self {
        Self { status, ..Self::default() }
    }

    pub(crate) fn configuration(doc: Document) -> Self {
        Self { configuration: Some(doc), ..Self::default() }
    }
}

/// Each on a line of its own.
fn lines<S: AsRef<str>>(all: impl IntoIterator<Item = S>) -> String {
    let mut text = String::new();
    for line in all {
        text.push_str(line.as_ref());
        text.push('\n');
    }
    text
}

/// Why a command has done nothing. The codes are Pacemaker's, which agents tell apart.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.diagnose())]
pub enum CommandError {
    /// The words are none that it knows.
    #[error(transparent)]
    Usage(#[from] clap::Error),
    /// Something is not there.
    Missing(String),
    /// It may not be done this way.
    Forbidden(Diagnosis),
    /// Anything else.
    Failed(Diagnosis),
}

impl Diagnose for CommandError {
    fn diagnose(&self) -> Diagnosis {
        match self {
            Self::Usage(error) => Diagnosis::new(error.to_string()),
            Self::Missing(reason) => Diagnosis::new(reason),
            Self::Forbidden(reason) | Self::Failed(reason) => reason.clone(),
        }
    }
}

impl CommandError {
    fn failed(cause: String) -> Self {
        Self::Failed(Diagnosis::new(cause))
    }

    /// The exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::Usage(e) if !e.use_stderr() => 0,
            Self::Usage(_) => 64,
            Self::Missing(_) => 105,
            Self::Forbidden(_) => 4,
            Self::Failed(_) => 1,
        }
    }
}

/// Reads a command's words.
fn words<P: Parser>(name: &str, words: Vec<String>) -> Result<P, CommandError> {
    Ok(P::try_parse_from(std::iter::once(name.to_owned()).chain(words))?)
}

/// Runs a command against the node at this socket. Returns its output, or why it did nothing.
pub fn call(name: &str, words: &[String], socket: &Path) -> Result<String, CommandError> {
    let command = Command::named(name)
        .ok_or_else(|| CommandError::failed(format!("there is no command {name}")))?;
    carried_out(command, words, socket)
}

/// Runs a command with the words that it was called with.
pub fn called(command: Command, words: impl Iterator<Item = String>) -> ExitCode {
    let socket = std::env::var_os(SOCKET).map_or_else(|| USUAL_SOCKET.into(), PathBuf::from);
    let words: Vec<String> = words.collect();
    match carried_out(command, &words, &socket) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(CommandError::Usage(e)) => {
            let _ = e.print();
            ExitCode::from(CommandError::Usage(e).code())
        }
        Err(why) => {
            eprintln!("{}: {why}", command.name);
            ExitCode::from(why.code())
        }
    }
}

fn carried_out(command: Command, words: &[String], socket: &Path) -> Result<String, CommandError> {
    changed(socket, |world| (command.run)(world, words.to_vec()))
}

/// Runs a command, and retries it if a concurrent change of the configuration breaks its patch.
fn changed(
    socket: &Path,
    run: impl Fn(&World) -> Result<Said, CommandError>,
) -> Result<String, CommandError> {
    let failed = |e: ControlError| CommandError::Failed(e.diagnose());
    let mut refused = Diagnosis::new("");
    for _ in 0..ATTEMPTS {
        let world = World {
            cib: read(call_node(socket, GetCib).map_err(failed)?)?,
            state: state(socket).map_err(failed)?,
            resource: std::env::var("OCF_RESOURCE_INSTANCE").ok(),
            now: Timestamp::now().as_second(),
        };
        let said = run(&world)?;
        if !said.status.is_empty() {
            call_node(socket, UpdateStatus(said.status)).map_err(failed)?;
        }
        let Some(new) = said.configuration else { return Ok(said.out) };
        match call_node(socket, PatchCib(patch(&world.cib, new)?)) {
            Ok(()) => return Ok(said.out),
            Err(ControlError::Refused(why)) => refused = why.diagnose(),
            Err(e) => return Err(failed(e)),
        }
        if read(call_node(socket, GetCib).map_err(failed)?)?.write() == world.cib.write() {
            break; // it was not for the others
        }
    }
    Err(CommandError::Failed(refused))
}

fn read(text: String) -> Result<Document, CommandError> {
    Document::parse(text).map_err(|e| CommandError::failed(format!("the node's CIB: {e}")))
}

fn patch(old: &Document, mut new: Document) -> Result<String, CommandError> {
    let version = Version::of(old.root()).map_err(|e| CommandError::failed(e.to_string()))?;
    version.bumped(Part::Configuration).set(&mut new);
    Ok(make(old, &new).map_err(|e| CommandError::failed(e.to_string()))?.write())
}

/// Makes the links in a folder; what is there under other names stays.
pub(crate) fn link(folder: &Path) -> std::io::Result<()> {
    let program = std::env::current_exe()?;
    std::fs::create_dir_all(folder)?;
    for name in ALL.iter().map(|command| command.name).chain([tierce_lock::wire::HELPER]) {
        tierce_sys::fs::replace_symlink(&program, &folder.join(name))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
