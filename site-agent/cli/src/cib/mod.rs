//! `tierce cib`: configurations in Pacemaker's format.
//!
//! A CIB comes from the running node, or from a file: a saved `cibadmin --query`, an export of
//! crmsh or pcs, or one of Pacemaker's `pe-input-7.bz2`.
//! Only `patch --write` changes a file.

pub(crate) mod agents;
pub(crate) mod change;
pub(crate) mod file;
mod graph;
mod ldap;
mod lines;
mod look;
mod show;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use tierce_cib::schema::{Schema, SchemaError, upgrade};
use tierce_cib::xml::Document;
use tierce_cluster::store::{StoreError, peek};
use tierce_remedy::{Diagnose, remedy};

use crate::Ctx;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::plain;
use crate::node;

/// Commands on configurations.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DocumentCommand {
    /// Prints a CIB, a part of it, its resources, or its graph.
    Show(show::ShowArgs),
    /// Shows the differences between two CIBs.
    Diff(change::DiffArgs),
    /// Applies a patch to a CIB, and prints the result.
    Patch {
        /// The file with the CIB.
        cib: PathBuf,
        /// The file with the patch, as `tierce cib diff --patch` prints it.
        patch: PathBuf,
        /// Write the result back to the CIB's file.
        #[arg(long)]
        write: bool,
    },
    /// Converts a CIB from an old schema, and prints the result.
    Upgrade {
        #[command(flatten)]
        source: Source,
        /// The schema to convert to, such as pacemaker-3.9 [default: the oldest supported schema
        /// that fits].
        #[arg(long, value_name = "SCHEMA")]
        to: Option<String>,
    },
    /// Checks a CIB's schema, references, orderings and values, and its agents on this machine.
    Verify(look::VerifyArgs),
    /// Exports a CIB to an LDAP directory, imports it from there, or compares the two.
    #[command(subcommand, flatten_help = true, disable_help_subcommand = true)]
    Ldap(ldap::LdapCommand),
}

/// Which CIB.
#[derive(Clone, Debug, Args)]
pub(crate) struct Source {
    /// A CIB file, which may be compressed (cib.xml, pe-input-7.bz2), or - for standard input
    /// [default: the CIB of the running node].
    #[arg(value_name = "FILE", conflicts_with = "store")]
    file: Option<PathBuf>,
    /// Read the CIB from the folder of a stopped node, such as /var/lib/tierce/site.
    #[arg(long, value_name = "DIR")]
    store: Option<PathBuf>,
}

impl Source {
    /// The CIB in a present schema, and its name for messages.
    pub(crate) fn load(&self, ctx: &Ctx) -> Result<(Document, String), Failure> {
        let (doc, name) = self.load_as_is(ctx)?;
        Ok((of_today(doc), name))
    }

    /// The same with its own schema.
    fn load_as_is(&self, ctx: &Ctx) -> Result<(Document, String), Failure> {
        match (&self.file, &self.store) {
            (Some(path), _) => Ok((load_as_is(path)?, name_of(path))),
            (_, Some(folder)) => Ok((stored(folder)?, folder.display().to_string())),
            _ => running(ctx),
        }
    }
}

fn running(ctx: &Ctx) -> Result<(Document, String), Failure> {
    let socket = node::own(ctx, "cibadmin --query > cib.xml, then name that file")?;
    let doc = node::cib(&socket).map_err(|mut failure| {
        failure.view.safer = remedy!("start tierce-agent, or name a FILE with a CIB");
        failure
    })?;
    Ok((doc, "the CIB of this site".to_owned()))
}

/// The first line of an answer about a CIB, if something keeps all of it from starting.
pub(crate) fn first_of_all(doc: &Document) -> String {
    let missing = tierce_cib::fencing::missing(doc);
    missing.map_or_else(String::new, |problem| plain(&problem.to_string()) + "\n")
}

/// The CIB of this node, and what to call it; a file where `CIB_file` names one, as for Pacemaker's
/// own tools.
pub(crate) fn of_this_node(ctx: &Ctx) -> Result<(Document, String), Failure> {
    match std::env::var_os("CIB_file").filter(|path| !path.is_empty()).map(PathBuf::from) {
        Some(path) => Ok((load(&path)?, name_of(&path))),
        None => running(ctx),
    }
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, command: DocumentCommand) -> Result<Exit, Failure> {
    match command {
        DocumentCommand::Show(args) => show::show(ctx, &args),
        DocumentCommand::Diff(args) => change::diff(ctx, &args),
        DocumentCommand::Patch { cib, patch, write } => change::apply(ctx, &cib, &patch, write),
        DocumentCommand::Upgrade { source, to } => look::upgrade(ctx, &source, to.as_deref()),
        DocumentCommand::Ldap(command) => ldap::run(ctx, &command),
        DocumentCommand::Verify(args) => look::verify(ctx, &args),
    }
}

fn name_of(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Reads a CIB as one of today: Pacemaker, too, translates older schemas while it reads.
pub(crate) fn load(path: &Path) -> Result<Document, Failure> {
    load_as_is(path).map(of_today)
}

/// What can not be translated stays as it is: whoever holds it to a schema will say what is wrong.
fn of_today(doc: Document) -> Document {
    match Schema::declared(&doc) {
        Err(SchemaError::TooOld(_)) => upgrade(&doc).unwrap_or(doc),
        _ => doc,
    }
}

/// Reads a document.
fn load_as_is(path: &Path) -> Result<Document, Failure> {
    let name = name_of(path);
    let text = file::read(path);
    let text = text.map_err(|e| {
        let code =
            if e.kind() == std::io::ErrorKind::NotFound { codes::NO_SUCH } else { codes::CONFIG };
        Failure::new(
            code,
            format!("{name} cannot be read: {e}"),
            "nothing was done",
            remedy!("ls -l {name}"),
            remedy!("name a file with a CIB in UTF-8, or - for standard input"),
        )
    })?;
    Document::parse(text).map_err(|e| {
        Failure::new(
            codes::CONFIG,
            format!("{name}: {e}"),
            "nothing was done",
            remedy!("xmllint --noout {name}"),
            remedy!("correct the line, or take the CIB again: cibadmin --query > FILE"),
        )
    })
}

/// The CIB of a store.
fn stored(folder: &Path) -> Result<Document, Failure> {
    let none = || {
        Failure::new(
            codes::NO_SUCH,
            format!("there is no CIB in {}", folder.display()),
            "nothing was shown",
            remedy!("ls -l {}", folder.display()),
            remedy!("name a file, or the folder of a node"),
        )
    };
    // Without its lock: what is shown may be held by an agent that runs.
    peek(folder).map_err(|e| store_failure(folder, &e))?.ok_or_else(none)
}

fn store_failure(folder: &Path, error: &StoreError) -> Failure {
    let code = match error {
        StoreError::Locked(_) | StoreError::NotNewer { .. } => codes::NOT_NOW,
        StoreError::Io { .. } => codes::ERROR,
        _ => codes::CONFIG,
    };
    Failure::diagnosed(code, error.diagnose(), remedy!("ls -l {}", folder.display()))
}
