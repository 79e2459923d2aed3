//! Keeps a typo in the operator's configuration from blocking a change of role.
//!
//! Each such change needs a reload, and PostgreSQL ignores a whole reload for one syntax error,
//! unknown name or unreadable file. So the driver disables that line, and keeps the running values.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use tierce_driver_api::tools::write_file;
use tierce_driver_api::{Result, ensure};
use tokio::time::sleep;

use crate::conf_file::{self, format_line, parse_line};
use crate::server::LocalServer;
use crate::session::Session;

/// Precedes a disabled line. Unlike a comment, it shows in `pg_file_settings`.
const DISABLED_MARK: &str = "tierce.disabled_line = on # ";
const PINNED_MARK: &str = " # the running value, kept by Tierce";
/// Patroni and some editors rewrite a file in place.
const REWRITE_TIME: Duration = Duration::from_millis(200);
const MAX_REPAIRS: usize = 20;

/// An invalid value of a known setting does not prevent a reload.
const FIND_ERROR: &str = "select sourcefile file, sourceline line, error message
    from pg_file_settings
    where error is not null and sourcefile is not null
    and (name is null or current_setting(name, true) is null) order by seqno limit 1";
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
    setting: Option<String>,
    sourcefile: Option<PathBuf>,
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

/// Reports no failure, because the caller may need no reload, and otherwise fails by itself.
pub async fn repair(server: &LocalServer, session: &Session) {
    let _ = try_repair(server, session).await;
}

async fn try_repair(server: &LocalServer, session: &Session) -> Result<()> {
    if query_error(session).await?.is_none() {
        return Ok(());
    }
    sleep(REWRITE_TIME).await;
    // The options of an ordinary session hide the values that the files give to its settings.
    let reader = Session::connect_without_options(server).await.unwrap_or_else(|_| session.clone());
    let json: String =
        reader.value("select pg_catalog.json_agg(s) from pg_catalog.pg_settings s").await?;
    let running: Vec<RunningSetting> = serde_json::from_str(&json)?;
    for _ in 0..MAX_REPAIRS {
        let Some(error) = query_error(session).await? else { break };
        let has_hidden_files = existing_path(&error.message, "directory").is_some();
        ensure!(!has_hidden_files, "the settings in that directory would be lost");
        // Disabling the `include_dir` of an unreadable file would also disable its neighbours.
        if let Some(file) = existing_path(&error.message, "file") {
            let saved = file.with_extension("conf.unreadable");
            let note = format!("see {}\n", saved.display());
            ensure!(fs::symlink_metadata(&saved).is_err(), "an earlier file is in the way");
            tierce_sys::fs::rename_durably(&file, &saved)?;
            write_file(&file, disable_line(note.as_bytes(), 1, &file, &running)).await?;
        } else {
            let change = |text: &[u8]| disable_line(text, error.line, &error.file, &running);
            ensure!(conf_file::edit(&error.file, change).await?, "the line is gone");
        }
    }
    Ok(())
}

/// Returns the path that follows the word `kind` in a message, if it exists.
fn existing_path(message: &str, kind: &str) -> Option<PathBuf> {
    let (_, quoted) = message.split_once(&format!(" {kind} \""))?;
    let path = Path::new(quoted.strip_suffix('"')?);
    fs::symlink_metadata(path).is_ok().then(|| path.to_owned())
}

/// Also sets the running values that have come from `file`, and that it then no longer has. They
/// precede the line, so that its correction overrides them.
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
    let mut prefix = String::new();
    for RunningSetting { name, setting, sourcefile } in running {
        if sourcefile.as_deref() == Some(file) && !names.contains(&name.to_lowercase()) {
            prefix += format_line(name, setting.as_deref().unwrap_or_default()).trim_end();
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
            setting: Some(value.to_owned()),
            sourcefile: Some(file.into()),
        });
        let disable = |text: &str, number| {
            String::from_utf8(disable_line(text.as_bytes(), number, Path::new("/a"), &running))
        };
        let expected = format!("ssl = 'on'{PINNED_MARK}\n{DISABLED_MARK}sls = on\ndatestyle = x\n");
        assert_eq!(disable("sls = on\ndatestyle = x\n", 1).unwrap(), expected);
        assert_eq!(disable("port = 1\nssl =", 1).unwrap(), "port = 1\nssl =\n");
        for number in [0, 2] {
            assert_eq!(disable("ssl = on\n", number).unwrap(), "ssl = on\n");
        }
    }
}
