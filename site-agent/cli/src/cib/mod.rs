//! `tierce cib`: shows, compares, checks and converts configurations in Pacemaker's format.
//!
//! A CIB comes from the running node, or from a file: a saved `cibadmin --query`, an export of
//! crmsh or pcs, or a scheduler input such as `pe-input-7.bz2`. Only `patch --write` modifies an
//! existing file.

pub(crate) mod agents;
pub(crate) mod change;
pub(crate) mod file;
mod graph;
mod inspect;
mod ldap;
mod patch_summary;
mod show;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use tierce_cib::schema::{SchemaError, SchemaVersion, upgrade_ignoring_warnings};
use tierce_cib::xml::Document;
use tierce_cluster::store::{StoreError, read_cib_without_lock};
use tierce_remedy::{Diagnose, remedy};

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node;

/// The subcommands of `tierce cib` that work on the XML document alone.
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
        source: CibSource,
        /// The schema to convert to, such as pacemaker-3.9 [default: the oldest supported schema
        /// that fits].
        #[arg(long, value_name = "SCHEMA")]
        to: Option<String>,
    },
    /// Checks a CIB's schema, references, orderings and values, and its agents on this machine.
    Verify(inspect::VerifyArgs),
    /// Exports a CIB to an LDAP directory, imports it from there, or compares the two.
    #[command(subcommand, flatten_help = true, disable_help_subcommand = true)]
    Ldap(ldap::LdapCommand),
}

/// Selects a CIB: a file, the store of a stopped node, or by default the running node.
#[derive(Clone, Debug, Args)]
pub(crate) struct CibSource {
    /// A CIB file, which may be compressed (cib.xml, pe-input-7.bz2), or - for standard input
    /// [default: the CIB of the running node].
    #[arg(value_name = "FILE", conflicts_with = "store")]
    file: Option<PathBuf>,
    /// Read the CIB from the directory of a stopped node, such as /var/lib/tierce/site.
    #[arg(long, value_name = "DIR")]
    store: Option<PathBuf>,
}

impl CibSource {
    /// Returns the CIB, upgraded if its schema is too old, and a name for it in messages.
    pub(crate) fn load(&self, ctx: &CliContext) -> Result<(Document, String), Failure> {
        let (doc, name) = self.load_without_upgrade(ctx)?;
        Ok((upgrade_if_outdated(doc), name))
    }

    fn load_without_upgrade(&self, ctx: &CliContext) -> Result<(Document, String), Failure> {
        match (&self.file, &self.store) {
            (Some(path), _) => Ok((load_file_without_upgrade(path)?, path_or_stdin_label(path))),
            (_, Some(dir)) => Ok((load_from_store(dir)?, dir.display().to_string())),
            _ => fetch_live_cib(ctx),
        }
    }
}

fn fetch_live_cib(ctx: &CliContext) -> Result<(Document, String), Failure> {
    let socket = node::require_node_socket(ctx, "cibadmin --query > cib.xml, then name that file")?;
    let doc = node::fetch_cib(&socket).map_err(|mut failure| {
        failure.view.safer_alternative = remedy!("start tierce-agent, or name a FILE with a CIB");
        failure
    })?;
    Ok((doc, "the CIB of this site".to_owned()))
}

/// Returns a warning line if no resource can start because the CIB lacks a fence device. Otherwise
/// returns an empty string.
pub(crate) fn missing_fencing_warning(doc: &Document) -> String {
    let missing = tierce_cib::fencing::check_fencing_is_possible(doc);
    missing.map_or_else(String::new, |problem| escape_controls(&problem.to_string()) + "\n")
}

/// Returns the running node's CIB, and a name for it in messages. If the environment variable
/// `CIB_file` is set, reads that file instead, as Pacemaker's tools do.
pub(crate) fn load_from_env_or_node(ctx: &CliContext) -> Result<(Document, String), Failure> {
    match std::env::var_os("CIB_file").filter(|path| !path.is_empty()).map(PathBuf::from) {
        Some(path) => Ok((load_file(&path)?, path_or_stdin_label(&path))),
        None => fetch_live_cib(ctx),
    }
}

pub(crate) fn run(ctx: &CliContext, command: DocumentCommand) -> Result<Exit, Failure> {
    match command {
        DocumentCommand::Show(args) => show::run(ctx, &args),
        DocumentCommand::Diff(args) => change::run_diff(ctx, &args),
        DocumentCommand::Patch { cib, patch, write } => change::run_patch(ctx, &cib, &patch, write),
        DocumentCommand::Upgrade { source, to } => {
            inspect::run_upgrade(ctx, &source, to.as_deref())
        }
        DocumentCommand::Ldap(command) => ldap::run(ctx, &command),
        DocumentCommand::Verify(args) => inspect::run_verify(ctx, &args),
    }
}

fn path_or_stdin_label(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

/// Upgrades an outdated schema while reading, as Pacemaker does.
pub(crate) fn load_file(path: &Path) -> Result<Document, Failure> {
    load_file_without_upgrade(path).map(upgrade_if_outdated)
}

/// A document that cannot be upgraded is returned unchanged. Schema validation reports its errors
/// later.
fn upgrade_if_outdated(doc: Document) -> Document {
    match SchemaVersion::from_document(&doc) {
        Err(SchemaError::TooOld(_)) => upgrade_ignoring_warnings(&doc).unwrap_or(doc),
        _ => doc,
    }
}

fn load_file_without_upgrade(path: &Path) -> Result<Document, Failure> {
    let name = path_or_stdin_label(path);
    let text = file::read_text(path);
    let text = text.map_err(|e| {
        let code = if e.kind() == std::io::ErrorKind::NotFound {
            codes::NOT_FOUND
        } else {
            codes::INVALID_FILE
        };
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
            codes::INVALID_FILE,
            format!("{name}: {e}"),
            "nothing was done",
            remedy!("xmllint --noout {name}"),
            remedy!("correct the line, or export the CIB again: cibadmin --query > FILE"),
        )
    })
}

fn load_from_store(dir: &Path) -> Result<Document, Failure> {
    let not_found = || {
        Failure::new(
            codes::NOT_FOUND,
            format!("there is no CIB in {}", dir.display()),
            "nothing was shown",
            remedy!("ls -l {}", dir.display()),
            remedy!("name a file, or the directory of a node"),
        )
    };
    // Read without the store's lock, which a running agent may hold.
    read_cib_without_lock(dir).map_err(|e| store_failure(dir, &e))?.ok_or_else(not_found)
}

fn store_failure(dir: &Path, error: &StoreError) -> Failure {
    let code = match error {
        StoreError::Locked(_) | StoreError::NotNewer { .. } => codes::INVALID_STATE,
        StoreError::Io { .. } => codes::ERROR,
        _ => codes::INVALID_FILE,
    };
    Failure::from_diagnosis(code, error.diagnose(), remedy!("ls -l {}", dir.display()))
}
