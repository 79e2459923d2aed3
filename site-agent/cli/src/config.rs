//! `tierce config`: checks, shows and reloads agent.toml.

mod diff;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use tierce_config::{
    Config, ConfigError, Diagnostic, DiagnosticLevel, check_config, check_referenced_files,
};
use tierce_remedy::{Tierce, remedy};

use crate::CliContext;
use crate::advise;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::import;
use crate::local::default_config_path;
use crate::protection::{check_overlap_protection, fail_on_protection_error};
use crate::table::Tone;

/// The commands for agent.toml.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Checks agent.toml and its databases for mistakes, and shows the longest takeover time.
    Check(ConfigFileArgs),
    /// Prints agent.toml with its defaults filled in.
    ///
    /// The output has the file's passwords and webhook keys. To share it, use `tierce report`.
    Show(ConfigFileArgs),
    /// Prints the digest of the settings that must be the same at all sites.
    Digest(ConfigFileArgs),
    /// Names the keys and resources that differ between the sites, their nodes and the ledger.
    Diff(ConfigFileArgs),
    /// Puts agent.toml in force on this machine, and on the other nodes of its site.
    Reload,
    /// Converts a booth, corosync, sbd or Pacemaker configuration, and reports on each setting.
    #[command(subcommand, flatten_help = true, disable_help_subcommand = true)]
    Import(import::ImportCommand),
    /// Converts agent.toml for another program.
    #[command(subcommand, flatten_help = true, disable_help_subcommand = true)]
    Export(ExportCommand),
    /// Measures the links and disks of the running cluster, and recommends a profile.
    ///
    /// Before the cluster exists, pass what ping has measured with --rtt.
    Advise(advise::AdviseArgs),
}

/// The formats of `config export`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ExportCommand {
    /// Prints the settings as a booth.conf, to go back to booth.
    Booth {
        #[command(flatten)]
        file: ConfigFileArgs,
        /// Write the booth.conf to this file, which must not exist yet.
        #[arg(long, value_name = "PATH")]
        to: Option<PathBuf>,
    },
}

/// Selects the configuration file.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConfigFileArgs {
    /// The configuration file [default: /etc/tierce/agent.toml].
    #[arg(value_name = "PATH", conflicts_with = "config")]
    path: Option<PathBuf>,
    /// The same as PATH. The daemons take the file in this form.
    #[arg(long, value_name = "PATH")]
    config: Option<PathBuf>,
}

impl ConfigFileArgs {
    fn path(&self) -> PathBuf {
        self.path.clone().or(self.config.clone()).unwrap_or_else(default_config_path)
    }
}

pub(crate) fn run(ctx: &CliContext, command: ConfigCommand) -> Result<Exit, Failure> {
    match command {
        ConfigCommand::Check(file) => run_config_check(ctx, &file.path()),
        ConfigCommand::Show(file) => print_config(ctx, &file.path()),
        ConfigCommand::Digest(file) => print_digest(ctx, &file.path()),
        ConfigCommand::Diff(file) => diff::diff(ctx, &file.path()),
        ConfigCommand::Export(ExportCommand::Booth { file, to }) => {
            import::export(ctx, &load_config(&file.path())?, to.as_deref())
        }
        ConfigCommand::Reload => diff::reload(ctx),
        ConfigCommand::Import(command) => import::import(ctx, &command),
        ConfigCommand::Advise(args) => advise::run(ctx, &args),
    }
}

pub(crate) fn load_config(path: &Path) -> Result<Config, Failure> {
    Config::load(path).map_err(|e| {
        let mut failure = failure_from_config_error(path, &e);
        if let ConfigError::Invalid { diagnostics, .. } = &e
            && let Some(first) = diagnostics.iter().find(|d| d.level == DiagnosticLevel::Error)
        {
            failure.view.error = format!("{}; {first}", failure.view.error);
        }
        failure
    })
}

fn failure_from_config_error(path: &Path, e: &ConfigError) -> Failure {
    let (code, message) = match e {
        ConfigError::Read { source, .. } => {
            (codes::INVALID_FILE, format!("{} cannot be read: {source}", path.display()))
        }
        ConfigError::Syntax { line, column, message, .. } => (
            codes::INVALID_FILE,
            format!("{}: line {line}, column {column}: {message}", path.display()),
        ),
        ConfigError::Invalid { diagnostics: findings, .. } => {
            let errors = findings.iter().filter(|f| f.level == DiagnosticLevel::Error).count();
            (
                codes::INVALID_FILE,
                format!("{}: {errors} error{} found", path.display(), plural_suffix(errors)),
            )
        }
    };
    Failure::new(
        code,
        message,
        "no agent starts or reloads with this file; a running agent keeps its current \
         configuration",
        Tierce::ConfigCheckFile(&path.display()),
        remedy!("correct the file, then: systemctl reload-or-restart tierce-agent"),
    )
}

/// The failure for an agent.toml that is valid itself, but refers to unusable keys or certificates.
fn unusable_credentials_failure(path: &Path) -> Failure {
    Failure::new(
        codes::INVALID_FILE,
        "the agent would not start again with the current keys and certificates",
        "a running agent is not affected",
        Tierce::ConfigCheckFile(&path.display()),
        remedy!("do what each finding says, then check again"),
    )
}

fn unfit_database_failure(path: &Path) -> Failure {
    Failure::new(
        codes::INVALID_FILE,
        "a database on this machine cannot follow its ticket as it is set up",
        "it keeps running, but a failover, a move or a seed can fail",
        Tierce::ConfigCheckFile(&path.display()),
        remedy!("do what each finding says, then check again"),
    )
}

fn plural_suffix(n: usize) -> &'static str {
    if n == 1 { "" } else { "s" }
}

fn run_config_check(ctx: &CliContext, path: &Path) -> Result<Exit, Failure> {
    let (diagnostics, config, failure) = match Config::load(path) {
        Ok(config) => {
            let mut diagnostics = check_config(&config);
            diagnostics.extend(check_referenced_files(&config, path));
            let failure = diagnostics
                .iter()
                .any(|f| f.level == DiagnosticLevel::Error)
                .then(|| unusable_credentials_failure(path));
            diagnostics.extend(check_overlap_protection(&config));
            let failure = failure.or_else(|| fail_on_protection_error(&diagnostics).err());
            diagnostics.extend(tierce_agent::check_data_stores(&config));
            let has_error = diagnostics.iter().any(|f| f.level == DiagnosticLevel::Error);
            let failure = failure.or_else(|| has_error.then(|| unfit_database_failure(path)));
            diagnostics.sort_by_key(|f| f.level);
            (diagnostics, Some(config), failure)
        }
        Err(e) => {
            let failure = failure_from_config_error(path, &e);
            match e {
                ConfigError::Invalid { diagnostics: findings, .. } => {
                    // The file is well formed, so its timing can still be explained.
                    let text = std::fs::read_to_string(path).unwrap_or_default();
                    let config = Config::parse_lenient(&text, path).ok();
                    (findings, config.map(|(config, _)| config), Some(failure))
                }
                _ => return Err(failure),
            }
        }
    };
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<Option<usize>> = diagnostics
        .iter()
        .map(|f| f.line.or_else(|| find_line_number(&text, &f.location)))
        .collect();
    if ctx.out.is_machine_readable() {
        // Embed the error in the report, so that stdout carries a single JSON document.
        let view =
            check_report_to_json(path, &diagnostics, &lines, config.as_ref(), failure.as_ref());
        ctx.out.print_serialized(&view)?;
    } else {
        let report =
            format_check_report(path, &diagnostics, &lines, config.as_ref(), ctx.out.uses_colour());
        ctx.out.print(&report)?;
    }
    match failure {
        None => Ok(Exit::Ok),
        Some(failure) if ctx.out.is_machine_readable() => {
            eprint!("{}", failure.to_text());
            Ok(Exit::Unhealthy(failure.view.exit_code))
        }
        Some(failure) => Err(failure),
    }
}

fn check_report_to_json(
    path: &Path,
    diagnostics: &[Diagnostic],
    lines: &[Option<usize>],
    config: Option<&Config>,
    failure: Option<&Failure>,
) -> Value {
    let findings: Vec<Value> = diagnostics
        .iter()
        .zip(lines)
        .map(|(f, line)| {
            json!({
                "level": f.level,
                "line": line,
                "where": f.location,
                "what": f.message,
                "next": f.hint,
            })
        })
        .collect();
    json!({
        "path": path,
        "sound": failure.is_none(),
        "findings": findings,
        "timing": config.map(Config::explain_timing),
        "digest": config
            .filter(|_| failure.is_none())
            .map(|c| encode_hex(&c.shared_settings_digest())),
        "error": failure.map(|f| &*f.view),
    })
}

fn format_check_report(
    path: &Path,
    diagnostics: &[Diagnostic],
    lines: &[Option<usize>],
    config: Option<&Config>,
    colour: bool,
) -> String {
    let mut out = String::new();
    for (f, line) in diagnostics.iter().zip(lines) {
        let location =
            line.map_or_else(|| path.display().to_string(), |l| format!("{}:{l}", path.display()));
        let tone = match f.level {
            DiagnosticLevel::Error => Tone::Bad,
            DiagnosticLevel::Warning => Tone::Warn,
            DiagnosticLevel::Info => Tone::Plain,
        };
        let level = tone.colourize(&f.level.to_string(), colour);
        let rest = escape_controls(&format!("{}: {}; {}", f.location, f.message, f.hint));
        let _ = writeln!(out, "{location}: {level}: {rest}");
    }
    if !diagnostics.is_empty() {
        out.push('\n');
    }
    if let Some(config) = config {
        let _ = writeln!(out, "{}", config.explain_timing());
    }
    let count = |level| diagnostics.iter().filter(|f| f.level == level).count();
    let (errors, warnings) = (count(DiagnosticLevel::Error), count(DiagnosticLevel::Warning));
    let _ = write!(
        out,
        "{errors} error{}, {warnings} warning{}",
        plural_suffix(errors),
        plural_suffix(warnings)
    );
    match config.filter(|_| errors == 0) {
        Some(config) => {
            let _ = writeln!(out, "; digest {}", encode_hex(&config.shared_settings_digest()));
        }
        None => out.push('\n'),
    }
    out
}

/// Returns the 1-based number of the line that a diagnostic's `place` refers to. A place is a key,
/// `[table] key` or `[[table]] NAME`, optionally followed by a comma and a nested key or `resource
/// ID`. If the file lacks a key of a table, returns the line of that table. If it lacks the table
/// or the top-level key, returns `None`.
pub(crate) fn find_line_number(text: &str, place: &str) -> Option<usize> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let mut parts = place.split(", ");
    let first = parts.next()?;
    let (mut index, mut end) = match first.split_once("]] ") {
        Some((kind, name)) => {
            let header = format!("{kind}]]");
            let starts = lines.iter().enumerate().filter(|(_, l)| **l == header).map(|(n, _)| n);
            let sections = starts.map(|n| (n, section_end(&lines, n, &header)));
            sections.into_iter().find(|&(from, to)| {
                lines[from..to].iter().any(|l| string_assigned_to_key(l, "name") == Some(name))
            })?
        }
        None if first.starts_with('[') => {
            let (header, key) = first.split_once("] ").unwrap_or((first, ""));
            let header = if key.is_empty() { header.to_owned() } else { format!("{header}]") };
            if let Some(from) = lines.iter().position(|l| *l == header) {
                let to = section_end(&lines, from, &header);
                let inner = (from..to).find(|&n| !key.is_empty() && assigns_key(lines[n], key));
                (inner.unwrap_or(from), to)
            } else {
                // Fall back to an inline table, such as `guard = { last-resort = … }`.
                let bare = header.trim_matches(|c| c == '[' || c == ']');
                (lines.iter().position(|l| assigns_key(l, bare))?, lines.len())
            }
        }
        None => {
            let key = first.split('.').next().unwrap_or(first);
            let header = format!("[{key}]");
            (lines.iter().position(|l| assigns_key(l, key) || *l == header)?, lines.len())
        }
    };
    for part in parts {
        let inner = match part.strip_prefix("resource ") {
            Some(id) => (index..end).find(|&n| string_assigned_to_key(lines[n], "id") == Some(id)),
            None => (index..end).find(|&n| assigns_key(lines[n], part)),
        };
        let Some(inner) = inner else { break };
        index = inner;
        end = end.max(index);
    }
    Some(index + 1)
}

/// Returns the index of the next header that is not a subtable of `header`, or the line count.
fn section_end(lines: &[&str], from: usize, header: &str) -> usize {
    let subtable_prefix = format!("{}.", header.trim_end_matches(']'));
    let next = lines.iter().enumerate().skip(from + 1).find(|(_, l)| {
        l.starts_with('[')
            && l.ends_with(']')
            && !l.contains('"')
            && !l.starts_with(&subtable_prefix)
    });
    next.map_or(lines.len(), |(n, _)| n)
}

fn assigns_key(line: &str, key: &str) -> bool {
    line.strip_prefix(key).is_some_and(|rest| rest.trim_start().starts_with('='))
}

fn string_assigned_to_key<'a>(line: &'a str, key: &str) -> Option<&'a str> {
    let rest = line.strip_prefix(key)?.trim_start().strip_prefix('=')?.trim_start();
    rest.strip_prefix('"')?.split('"').next()
}

fn print_config(ctx: &CliContext, path: &Path) -> Result<Exit, Failure> {
    let config = load_config(path)?.with_last_resort_restored();
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&config)?;
        return Ok(Exit::Ok);
    }
    let text = toml::to_string(&config).map_err(|e| {
        Failure::new(
            codes::ERROR,
            format!("the configuration cannot be written as TOML: {e}"),
            "nothing was shown",
            remedy!("the same command with -o json"),
            remedy!("report this as a defect"),
        )
    })?;
    ctx.out.print(&text)?;
    Ok(Exit::Ok)
}

fn print_digest(ctx: &CliContext, path: &Path) -> Result<Exit, Failure> {
    let digest = encode_hex(&load_config(path)?.shared_settings_digest());
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "path": path, "digest": digest }))?;
    } else {
        ctx.out.print_line(&digest)?;
    }
    Ok(Exit::Ok)
}

fn encode_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut out, b| {
        let _ = write!(out, "{b:02x}");
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE_CONFIG: &str = "tenant = \"shop\"
profile = \"fast\"
guard = { last-resort = \"off\" }

[timing]
promise = \"1s\"

[[member]]
name = \"web\"
role = \"site\"

[[ticket]]
name = \"web\"
mode = \"atuo\"
prefer = [
  \"paris\",
]

[[ticket.resource]]
id = \"db\"
agent = \"x\"

[[ticket]]
name = \"mail\"
mode = \"manual\"
";

    #[test]
    fn diagnostic_place_resolves_to_line_number() {
        for (place, line) in [
            ("profile", Some(2)),
            ("timing", Some(5)),
            ("[guard] last-resort", Some(3)),
            ("[[member]] web", Some(8)),
            ("[[member]] web, role", Some(10)),
            ("[[member]]", Some(8)),
            ("[[ticket]] web", Some(12)),
            ("[[ticket]] web, mode", Some(14)),
            ("[[ticket]] web, resource db", Some(20)),
            ("[[ticket]] mail, mode", Some(25)),
            ("[[ticket]] mail, stop-budget", Some(23)),
            ("[[ticket]] none", None),
            ("listen", None),
        ] {
            assert_eq!(find_line_number(SAMPLE_CONFIG, place), line, "{place}");
        }
    }
}
