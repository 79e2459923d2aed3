//! The value of `synchronous_standby_names` that `ALTER SYSTEM RESET` uncovers.
//!
//! With it, commits wait until the agent names the standby again. PostgreSQL's default would
//! acknowledge them without the standby.

use std::path::Path;

use tierce_driver_api::{Result, ensure};

use crate::conf_file::{self, AUTO_CONF, Configuration, format_line};
use crate::server::{LocalServer, NO_TICKET};
use crate::settings::{FALLBACK_FILE, SYNCHRONOUS_STANDBYS, write_runtime_file};

pub(crate) async fn write(server: &LocalServer, must_wait: bool) -> Result<()> {
    let file = server.helper.runtime_dir().await?.join(FALLBACK_FILE);
    let line = format_line(SYNCHRONOUS_STANDBYS, NO_TICKET);
    write_runtime_file(&file, if must_wait { line.as_str() } else { "" }).map(drop)
}

fn awaits_standby(all: &Configuration) -> bool {
    all.entry(SYNCHRONOUS_STANDBYS).is_some_and(|entry| {
        !entry.value.is_empty()
            && (entry.file.ends_with(AUTO_CONF) || entry.file.ends_with(FALLBACK_FILE))
    })
}

/// Keeps the fallback while the files that Tierce writes make commits wait for a standby.
///
/// # Errors
///
/// Fails if the configuration cannot be read, or if the file below `/run` cannot be written.
pub async fn reconcile(server: &LocalServer, main_file: &Path) -> Result<()> {
    let all = Configuration::read(main_file, &server.directory)?;
    write(server, awaits_standby(&all)).await
}

/// Includes the fallback at the end of `base_file`, for a `main_file` that Patroni owns. Does
/// nothing unless commits wait for a standby. Returns the remedy if a reset would not uncover it.
///
/// # Errors
///
/// Fails if the configuration cannot be read.
pub async fn install(
    server: &LocalServer,
    main_file: &Path,
    base_file: &Path,
) -> Result<Option<String>> {
    let all = Configuration::read(main_file, &server.directory)?;
    // Patroni preserves the original `postgresql.conf` only if the base file does not exist yet.
    if !awaits_standby(&all) || !base_file.exists() {
        return Ok(None);
    }
    let file = server.helper.runtime_dir().await?.join(FALLBACK_FILE);
    let include = format_line("include_if_exists", &file.to_string_lossy());
    // Only the effect counts, because the operator may have written the line.
    let _ = conf_file::edit(base_file, |text| {
        // A seed brings the line of another copy.
        let mut kept = conf_file::without(text, |_, line| line.contains(FALLBACK_FILE));
        kept.extend(include.bytes());
        kept
    })
    .await;
    let mut all = Configuration::read(main_file, &server.directory)?;
    all.0.retain(|entry| !entry.file.ends_with(AUTO_CONF));
    // Patroni rewrites its file in place.
    ensure!(!all.0.is_empty(), "{} is empty", main_file.display());
    Ok(match all.entry(SYNCHRONOUS_STANDBYS) {
        Some(entry) if entry.file == file => None,
        Some(entry) if entry.file == main_file => {
            Some("remove synchronous_standby_names from Patroni's parameters".to_owned())
        }
        _ if !file.metadata().is_ok_and(|metadata| metadata.len() > 0) => {
            Some(format!("make room for {}", file.display()))
        }
        _ => Some(format!("end {} with: {}", base_file.display(), include.trim_end())),
    })
}

/// True if a reset would uncover a line of `main_file`, where Patroni writes its parameters. Only
/// reads, so that each observation can call it. `install` reports an unreadable file.
pub fn is_overridden(main_file: &Path, data_dir: &Path) -> bool {
    let mut all = Configuration::read(main_file, data_dir).unwrap_or_default();
    all.0.retain(|entry| !entry.file.ends_with(AUTO_CONF));
    all.entry(SYNCHRONOUS_STANDBYS).is_some_and(|entry| entry.file == main_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_line_of_the_main_file_overrides_the_fallback() {
        let folder = tempfile::tempdir().unwrap();
        let main_file = folder.path().join("postgresql.conf");
        let line = format_line(SYNCHRONOUS_STANDBYS, "");
        std::fs::write(folder.path().join(AUTO_CONF), &line).unwrap();
        assert!(!is_overridden(&main_file, folder.path()));
        std::fs::write(&main_file, line).unwrap();
        assert!(is_overridden(&main_file, folder.path()));
    }
}
