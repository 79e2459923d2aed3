//! Keeps a typo in the operator's configuration from blocking a change of role.
//!
//! Each such change needs a reload, and PostgreSQL ignores a whole reload for one syntax error,
//! unknown name or unreadable file. So the driver disables that line, and keeps the running values.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use tierce_driver_api::tools::write_file;
use tierce_driver_api::{Result, bail, ensure};
use tokio::time::sleep;

use crate::conf_file::{self, AUTO_CONF, Configuration, format_line, parse_line};
use crate::server::LocalServer;
use crate::session::Session;

/// Precedes a disabled line. Unlike a comment, it shows in `pg_file_settings`.
const DISABLED_MARK: &str = "tierce.disabled_line = on # ";
const PINNED_MARK: &str = " # the running value, kept by Tierce";
/// Patroni and some editors rewrite a file in place.
const REWRITE_TIME: Duration = Duration::from_millis(200);
const MAX_REPAIRS: usize = 20;
/// These must not move to another file, which more users may be able to read.
const SECRET_SETTINGS: [&str; 2] = ["primary_conninfo", "ssl_passphrase_command"];

/// An invalid value does not prevent a reload, nor does an unknown name with an extension's prefix.
/// The server never translates this message.
const FIND_ERROR: &str = "select sourcefile file, sourceline line, error message
    from pg_file_settings
    where error is not null and sourcefile is not null
    and (name is null or error = 'unrecognized configuration parameter') order by seqno limit 1";
const FIND_DISABLED_LINE: &str = "select min('Tierce has disabled a faulty line; correct '
        || sourcefile || ', line ' || sourceline)
    from pg_file_settings where name = 'tierce.disabled_line'";

#[derive(Debug, Deserialize)]
struct ConfigError {
    file: PathBuf,
    /// Counts from 1.
    line: usize,
    message: String,
}

#[derive(Debug, Deserialize)]
struct RunningSetting {
    name: String,
    /// The column `setting` is for display: over a Unix socket, it has 0 for each TCP option.
    reset_val: Option<String>,
    sourcefile: Option<PathBuf>,
    /// The configuration no longer includes `sourcefile`.
    #[serde(skip)]
    is_orphaned: bool,
}

async fn query_error(session: &Session) -> Result<Option<ConfigError>> {
    Ok(session.records(FIND_ERROR).await?.pop())
}

/// Describes the first error that prevents a reload.
///
/// # Errors
///
/// Fails if the server gives no valid answer.
pub async fn find_error(session: &Session) -> Result<Option<String>> {
    Ok(query_error(session).await?.map(|ConfigError { file, line, .. }| {
        format!("{}, line {line} has an error, so the server cannot restart", file.display())
    }))
}

/// Describes a line that `repair` has disabled.
///
/// # Errors
///
/// Fails if the server gives no valid answer.
pub async fn find_disabled_line(session: &Session) -> Result<Option<String>> {
    Ok(Some(session.value::<String>(FIND_DISABLED_LINE).await?).filter(|text| !text.is_empty()))
}

/// The caller may need no reload, so only a reload that fails on `session` reports a failure.
pub async fn repair(server: &LocalServer, session: &Session) {
    let result = try_repair(server, session).await;
    session.repair_error.replace(result.err().map(|error| format!("{error:#}")));
}

async fn try_repair(server: &LocalServer, session: &Session) -> Result<()> {
    // `ALTER SYSTEM` reports the file if it stays locked.
    let _ = conf_file::unlock_auto_conf(&server.directory.join(AUTO_CONF)).await;
    if query_error(session).await?.is_none() {
        return Ok(());
    }
    sleep(REWRITE_TIME).await;
    // The options of an ordinary session hide the values that the files give to its settings.
    let reader = Session::connect_without_options(server).await.unwrap_or_else(|_| session.clone());
    let json: String =
        reader.value("select pg_catalog.json_agg(s) from pg_catalog.pg_settings s").await?;
    let mut running: Vec<RunningSetting> = serde_json::from_str(&json)?;
    let main_file: PathBuf = session.value("show config_file").await?;
    if let Ok(configuration) = Configuration::read(&main_file, &server.directory) {
        mark_orphans(&mut running, &configuration);
    }
    for _ in 0..MAX_REPAIRS {
        let Some(error) = query_error(session).await? else { break };
        if let Some(directory) = existing_path(&error.message, "directory") {
            bail!("{} is unreadable, and its settings would be lost", directory.display());
        }
        // Disabling the `include_dir` of an unreadable file would also disable its neighbours.
        if let Some(file) = existing_path(&error.message, "file") {
            let saved = file.with_extension("conf.unreadable");
            let note = format!("see {}\n", saved.display());
            ensure!(fs::symlink_metadata(&saved).is_err(), "{} is in the way", saved.display());
            tierce_sys::fs::rename_durably(&file, &saved)?;
            let written =
                write_file(&file, disable_line(note.as_bytes(), 1, &file, &running)).await;
            if written.is_err() {
                // Otherwise the next reload would drop the file's settings without a warning.
                tierce_sys::fs::rename_durably(&saved, &file)?;
            }
            written?;
        } else {
            let change = |text: &[u8]| disable_line(text, error.line, &error.file, &running);
            let is_changed = conf_file::edit(&error.file, change).await?;
            ensure!(is_changed, "{} has no line {}", error.file.display(), error.line);
        }
    }
    Ok(())
}

fn mark_orphans(running: &mut [RunningSetting], configuration: &Configuration) {
    let included: BTreeSet<_> =
        configuration.0.iter().filter_map(|entry| entry.file.canonicalize().ok()).collect();
    for setting in running {
        let Some(file) = &setting.sourcefile else { continue };
        let is_managed =
            file.ends_with(AUTO_CONF) || file.to_string_lossy().ends_with(".tierce.conf");
        // The replacement of such a file keeps its values.
        let is_unreadable = fs::symlink_metadata(file).is_ok() && fs::File::open(file).is_err();
        let is_included = file.canonicalize().is_ok_and(|file| included.contains(&file));
        let is_secret = SECRET_SETTINGS.contains(&setting.name.as_str());
        setting.is_orphaned = !(is_managed || is_unreadable || is_included || is_secret);
    }
}

/// Returns the path that follows the word `kind` in a message, if it exists.
fn existing_path(message: &str, kind: &str) -> Option<PathBuf> {
    let (_, quoted) = message.split_once(&format!(" {kind} \""))?;
    let path = Path::new(quoted.strip_suffix('"')?);
    fs::symlink_metadata(path).is_ok().then(|| path.to_owned())
}

/// Also sets the running values that the line may have set or included. They precede the line, so
/// that its correction overrides them.
fn disable_line(text: &[u8], number: usize, file: &Path, running: &[RunningSetting]) -> Vec<u8> {
    if !text.ends_with(b"\n") {
        // PostgreSQL can blame the previous line for an error at the very end, so it looks again.
        return [text, b"\n"].concat();
    }
    let mut lines: Vec<_> = text.split_inclusive(|byte| *byte == b'\n').collect();
    let Some(index) = number.checked_sub(1).filter(|index| *index < lines.len()) else {
        return text.to_owned();
    };
    let faulty = lines.remove(index);
    let entries = lines.iter().filter_map(|line| parse_line(&String::from_utf8_lossy(line)));
    let names: Vec<_> = entries.map(|(name, _)| name).collect();
    let faulty_text = String::from_utf8_lossy(faulty);
    let faulty_name = faulty_text.trim_start().split([' ', '\t', '=']).next().unwrap_or_default();
    let may_include = !running.iter().any(|known| known.name.eq_ignore_ascii_case(faulty_name));
    let mut prefix = String::new();
    for RunningSetting { name, reset_val, sourcefile, is_orphaned } in running {
        // The faulty line may have overridden an earlier one.
        let is_lost =
            name.eq_ignore_ascii_case(faulty_name) || !names.contains(&name.to_lowercase());
        if (sourcefile.as_deref() == Some(file) && is_lost) || (*is_orphaned && may_include) {
            prefix += format_line(name, reset_val.as_deref().unwrap_or_default()).trim_end();
            prefix.extend([PINNED_MARK, "\n"]);
        }
    }
    let replacement = [prefix.as_bytes(), DISABLED_MARK.as_bytes(), faulty].concat();
    lines.insert(index, &replacement);
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disabled_line_changes_no_running_value() {
        let settings = [("ssl", "on", "/a"), ("DateStyle", "ISO", "/a"), ("port", "1", "/b")];
        let running = settings.map(|(name, value, file)| RunningSetting {
            name: name.to_owned(),
            reset_val: Some(value.to_owned()),
            sourcefile: Some(file.into()),
            is_orphaned: false,
        });
        let disable = |text: &str, number| {
            String::from_utf8(disable_line(text.as_bytes(), number, Path::new("/a"), &running))
        };
        let expected = format!("ssl = 'on'{PINNED_MARK}\n{DISABLED_MARK}sls = on\ndatestyle = x\n");
        assert_eq!(disable("sls = on\ndatestyle = x\n", 1).unwrap(), expected);
        let expected = format!("ssl = off\nssl = 'on'{PINNED_MARK}\n{DISABLED_MARK}ssl = 'on\n");
        let actual = disable("datestyle = x\nssl = off\nssl = 'on\n", 3).unwrap();
        assert_eq!(actual, format!("datestyle = x\n{expected}"));
        assert_eq!(disable("port = 1\nssl =", 1).unwrap(), "port = 1\nssl =\n");
        for number in [0, 2] {
            assert_eq!(disable("ssl = on\n", number).unwrap(), "ssl = on\n");
        }
    }

    #[test]
    fn disabled_include_keeps_the_values_of_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let main_file = folder.path().join("postgresql.conf");
        fs::write(&main_file, "include 'kept.conf'\ninclude 'gone.conf'\n").unwrap();
        fs::write(folder.path().join("kept.conf"), "port = 1\n").unwrap();
        let mut running = [
            ("ssl", "gone.conf"),
            ("ssl_passphrase_command", "gone.conf"),
            ("port", "kept.conf"),
            ("work_mem", AUTO_CONF),
            ("synchronous_standby_names", "fallback.tierce.conf"),
        ]
        .map(|(name, file)| RunningSetting {
            name: name.to_owned(),
            reset_val: Some("1".to_owned()),
            sourcefile: Some(folder.path().join(file)),
            is_orphaned: false,
        });
        mark_orphans(&mut running, &Configuration::read(&main_file, folder.path()).unwrap());
        let pinned = format!("ssl = '1'{PINNED_MARK}\n");
        for (line, prefix) in [("include 'gone.conf'\n", pinned.as_str()), ("port = 1 1\n", "")] {
            let text = disable_line(line.as_bytes(), 1, &main_file, &running);
            assert_eq!(String::from_utf8(text).unwrap(), [prefix, DISABLED_MARK, line].concat());
        }
    }
}
