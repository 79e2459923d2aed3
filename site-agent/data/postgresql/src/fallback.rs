//! The value of `synchronous_standby_names` that `ALTER SYSTEM RESET` uncovers.
//!
//! With it, commits wait until the agent names the standby again. PostgreSQL's default would
//! acknowledge them without the standby.

use std::path::Path;

use tierce_driver_api::{Context as _, Result, ensure};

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
/// nothing unless commits wait for a standby.
///
/// # Errors
///
/// Fails if `base_file` cannot be written, or if `main_file` overrides the fallback.
pub async fn install(server: &LocalServer, main_file: &Path, base_file: &Path) -> Result<()> {
    let all = Configuration::read(main_file, &server.directory)?;
    // Patroni preserves the original `postgresql.conf` only if the base file does not exist yet.
    if !awaits_standby(&all) || !base_file.exists() {
        return Ok(());
    }
    let file = server.helper.runtime_dir().await?.join(FALLBACK_FILE);
    let include = format_line("include_if_exists", &file.to_string_lossy());
    conf_file::edit(base_file, |text| {
        // A seed brings the line of another copy.
        let mut kept = conf_file::without(text, |_, line| line.contains(FALLBACK_FILE));
        kept.extend(include.bytes());
        kept
    })
    .await
    .with_context(|| format!("end {} with: {}", base_file.display(), include.trim_end()))?;
    let is_overridden =
        all.0.iter().any(|entry| entry.name == SYNCHRONOUS_STANDBYS && entry.file == main_file);
    ensure!(
        !is_overridden,
        "remove synchronous_standby_names from Patroni's parameters: a reset would apply it"
    );
    Ok(())
}
