//! `tierce cib ldap`: exports, imports and compares a CIB in an LDAP directory. None of these
//! commands changes a site.

mod client;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use tierce_cib::version::Version;
use tierce_cib::xml::Document;
use tierce_ldap::review::{
    cib_version, find_import_objections, is_config_version_older, without_status,
};
use tierce_ldap::{SiteTree, secrets};
use tierce_remedy::{Tierce, Verb, remedy};
use tierce_sys::fs::AtomicWrite;
use tierce_trace::is_secret_key;

use self::client::LdapDirectory;
use super::CibSource;
use super::change::{configuration_diff, ensure_valid, join_escaped_lines};
use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;

/// The subcommands of `tierce cib ldap`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LdapCommand {
    /// Stores a CIB in the directory, without its status and its secrets.
    Export(ExportArgs),
    /// Checks the directory's CIB against the site's, and writes a file for `tierce cluster push`.
    Import(ImportArgs),
    /// Shows what the directory's CIB would change. Exits with 1 if the two differ.
    Diff(DirectoryAndCibArgs),
}

/// The LDAP entry and the local CIB, which every subcommand takes.
#[derive(Clone, Debug, Args)]
pub(crate) struct DirectoryAndCibArgs {
    #[command(flatten)]
    directory: LdapDirectory,
    #[command(flatten)]
    source: CibSource,
}

/// The arguments of `tierce cib ldap export`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    common: DirectoryAndCibArgs,
    /// Store every byte unchecked, including the status and all passwords.
    #[arg(long)]
    verbatim: bool,
    /// Print the changes as LDIF, and do not apply them.
    #[arg(long)]
    dry_run: bool,
    /// Replace a CIB that has a newer version.
    #[arg(long)]
    force: bool,
}

/// The arguments of `tierce cib ldap import`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    common: DirectoryAndCibArgs,
    /// Write the CIB to this new file, which only you can read.
    #[arg(long, value_name = "PATH")]
    to: PathBuf,
    /// Accept only the CIB for which an export printed this digest.
    #[arg(long, value_name = "SHA256")]
    digest: Option<String>,
    /// Write the CIB as it is stored, and check only its digests. This needs no site.
    #[arg(long, conflicts_with_all = ["file", "store", "force"])]
    verbatim: bool,
    /// Accept a CIB that is older, or that lacks nodes, fence devices or many resources.
    #[arg(long)]
    force: bool,
}

pub(super) fn run(ctx: &CliContext, command: &LdapCommand) -> Result<Exit, Failure> {
    match command {
        LdapCommand::Export(args) => run_export(ctx, args),
        LdapCommand::Import(args) => run_import(ctx, args),
        LdapCommand::Diff(common) => run_diff(ctx, common),
    }
}

/// Fails if the stored CIB is missing or incomplete, or if its digest differs from `expected`.
fn fetch_cib_from_directory(
    ctx: &CliContext,
    directory: &LdapDirectory,
    expected: Option<&str>,
) -> Result<Document, Failure> {
    let tree = directory.read_tree(ctx)?.ok_or_else(|| {
        let next = remedy!("check the URL and --bind, or create it: {}", Verb::CibLdapExport);
        directory.failure_with_search_hint(
            codes::NOT_FOUND,
            "the entry does not exist or is hidden",
            next,
        )
    })?;
    let doc = tree.to_cib().map_err(|e| directory.invalid_tree_failure(&e))?;
    if let Some(expected) = expected.filter(|digest| *digest != tree.digest()) {
        let message = format!("the CIB has the digest {}, not {expected}", tree.digest());
        return Err(directory.failure_with_search_hint(
            codes::INVALID_STATE,
            &message,
            remedy!("compare: {}", Verb::CibLdapDiff),
        ));
    }
    Ok(doc)
}

fn eprint_list_unless_empty(label: &str, names: &[String]) {
    if !names.is_empty() {
        eprintln!("{label}: {}", escape_controls(&names.join(", ")));
    }
}

fn run_export(ctx: &CliContext, args: &ExportArgs) -> Result<Exit, Failure> {
    let DirectoryAndCibArgs { directory, source } = &args.common;
    let (mut doc, mut withheld) = (source.load_without_upgrade(ctx)?.0, Vec::new());
    if !args.verbatim {
        ensure_valid(source.file.as_deref(), &doc)?;
        doc = without_status(doc);
        withheld = secrets::redact(&mut doc, is_secret_key);
    }
    let (old, new, local_version) =
        (directory.read_tree(ctx)?, SiteTree::from_cib(&doc), cib_version(&doc));
    if let Some(stored) = old.as_ref().and_then(SiteTree::cib_version)
        && is_config_version_older(local_version, stored)
        && !args.force
    {
        let message =
            format!("the directory has version {stored}, which is newer than {local_version}");
        let next = remedy!("compare: {}; --force replaces it", Verb::CibLdapDiff);
        return Err(directory.failure_with_search_hint(
            codes::UNSAFE_WITHOUT_FORCE,
            &message,
            next,
        ));
    }
    eprint_list_unless_empty("withheld as secret", &withheld);
    let (records, digest) =
        (new.changes_from(old.as_ref(), directory.dn()).into_records(), new.digest());
    if !args.dry_run && !records.is_empty() {
        let written = directory.apply_ldif_records(ctx, &records);
        written.and_then(|()| fetch_cib_from_directory(ctx, directory, Some(digest))).map_err(
            |mut failure| {
                "the export may be incomplete; an import rejects a partial export"
                    .clone_into(&mut failure.view.effect);
                failure
            },
        )?;
    }
    let (count, ldif) = (records.len(), args.dry_run.then(|| records.concat()));
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "version": local_version.to_string(), "digest": digest, "changedEntries": count,
            "withheld": withheld, "ldif": ldif,
        }))?;
    } else if let Some(ldif) = ldif {
        ctx.out.print(&ldif)?;
    } else {
        ctx.out
            .print_line(&format!("exported version {local_version}; entries changed: {count}"))?;
        ctx.out.print_line(&format!("digest {digest}"))?;
    }
    Ok(Exit::Ok)
}

fn run_import(ctx: &CliContext, args: &ImportArgs) -> Result<Exit, Failure> {
    let mut doc = fetch_cib_from_directory(ctx, &args.common.directory, args.digest.as_deref())?;
    let (stored, withheld) = (cib_version(&doc), secrets::redacted_element_ids(&doc));
    if args.verbatim {
        eprint_list_unless_empty(
            &format!("fill in these values, and delete their {}", secrets::REDACTION_MARKER_ATTR),
            &withheld,
        );
    } else {
        doc = restore_secrets_and_validate(
            doc,
            &args.common.source.load_without_upgrade(ctx)?.0,
            args,
        )?;
        eprint_list_unless_empty("these secrets keep the site's values", &withheld);
    }
    let to = args.to.display().to_string();
    AtomicWrite::durable().create_new().write(&args.to, doc.to_xml()).map_err(|e| {
        let (message, next) =
            (format!("{to} cannot be created: {e}"), remedy!("name a new file with --to"));
        Failure::new(codes::ERROR, message, "nothing was changed", remedy!("ls -l {to}"), next)
    })?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(
            &json!({ "file": to, "version": stored.to_string(), "withheld": withheld }),
        )?;
    } else {
        let next = Tierce::ClusterPushDryRun(&to).to_string();
        ctx.out.print_line(&escape_controls(&format!(
            "{to} has the directory's version {stored}; next: {next}"
        )))?;
    }
    Ok(Exit::Ok)
}

/// Fills the redacted secrets of `stored` with their values in `current`, and validates the result.
/// `--force` overrides `find_import_objections`, but not a missing secret or an invalid
/// CIB.
fn restore_secrets_and_validate(
    stored: Document,
    current: &Document,
    args: &ImportArgs,
) -> Result<Document, Failure> {
    let (directory, mut doc) = (&args.common.directory, without_status(stored));
    secrets::restore(&mut doc, current);
    let problems: Vec<String> =
        find_import_objections(&doc, current).iter().map(ToString::to_string).collect();
    if !problems.is_empty() && !args.force {
        let next =
            remedy!("compare: {}; then export again, or import with --force", Verb::CibLdapDiff);
        return Err(directory.failure_with_search_hint(
            codes::UNSAFE_WITHOUT_FORCE,
            &problems.join("; "),
            next,
        ));
    }
    eprint_list_unless_empty("forced", &problems);
    let missing = secrets::redacted_element_ids(&doc);
    if !missing.is_empty() {
        let message = format!("the site has no value for these secrets: {}", missing.join(", "));
        let next = remedy!("import with --verbatim, and fill them in");
        return Err(directory.failure_with_search_hint(codes::INVALID_FILE, &message, next));
    }
    ensure_valid(None, &doc)?;
    // Give the file the site's current version, so that `tierce cluster push` refuses it if the
    // site's configuration changes in the meantime.
    Version { num_updates: 0, ..cib_version(current) }.write_to(&mut doc);
    Ok(doc)
}

/// Keeps only the schema name and the configuration, without secrets.
fn normalize_for_diff(doc: &Document) -> Document {
    let mut normalized = Document::new("cib");
    let root = normalized.root().node_id();
    Version::default().write_to(&mut normalized);
    normalized.set_attr(
        root,
        "validate-with",
        doc.root().attr("validate-with").unwrap_or_default(),
    );
    if let Some(configuration) = doc.root().child("configuration") {
        normalized.insert_copy(root, None, configuration);
    }
    secrets::redact(&mut normalized, is_secret_key);
    normalized
}

fn run_diff(
    ctx: &CliContext,
    DirectoryAndCibArgs { directory, source }: &DirectoryAndCibArgs,
) -> Result<Exit, Failure> {
    let (stored, (current, name)) =
        (fetch_cib_from_directory(ctx, directory, None)?, source.load_without_upgrade(ctx)?);
    let (old, new) = (normalize_for_diff(&current), normalize_for_diff(&stored));
    let (lines, withheld) = (configuration_diff(&old, &new)?, secrets::redacted_element_ids(&new));
    let [stored, current] = [&stored, &current].map(|doc| cib_version(doc).to_string());
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({
            "equal": lines.is_empty(), "changes": lines, "withheld": withheld,
            "directoryVersion": stored, "siteVersion": current,
        }))?;
    } else {
        let name = escape_controls(&name);
        if lines.is_empty() {
            eprintln!("{name} and the directory have the same configuration");
        } else {
            eprintln!("from {name} (version {current}) to the directory (version {stored}):");
        }
        eprint_list_unless_empty("these secrets are not compared", &withheld);
        ctx.out.print(&join_escaped_lines(&lines))?;
    }
    Ok(if lines.is_empty() { Exit::Ok } else { Exit::Unhealthy(codes::ERROR) })
}
