//! Finds system tables that `mariadb-upgrade` has not brought to the server's major version.

use std::fs;
use std::path::{Path, PathBuf};

use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};

use crate::settings::Settings;

const PRIMARY_WARNING: &str = "its system tables are outdated: run `mariadb-upgrade --force`";

/// A standby's root cannot write, but may own the version file.
fn standby_warning(Settings { user, directory, .. }: &Settings) -> String {
    format!(
        "its system tables are outdated: pause the copy, run `chown -h {user} {}/*_info && \
        mariadb -e 'set global tx_read_only=0' && \
        runuser -u {user} -- mariadb-upgrade -u {user} --force`, and resume it",
        directory.display()
    )
}

/// MariaDB's own record of the tables' version. Its name changed in version 11.
fn version_file(directory: &Path) -> Option<PathBuf> {
    let files = ["mariadb_upgrade_info", "mysql_upgrade_info"].map(|name| directory.join(name));
    files.into_iter().find(|file| file.exists())
}

/// A major version has two numbers, such as 10.11.
fn parse_major(version: &str) -> Option<(u32, u32)> {
    let (first, rest) = version.split_once('.')?;
    Some((first.parse().ok()?, rest.split_once('.')?.0.parse().ok()?))
}

fn is_older(version: &str, other: &str) -> bool {
    parse_major(version).zip(parse_major(other)).is_some_and(|(left, right)| left < right)
}

fn is_outdated(directory: &Path, server_version: &str) -> bool {
    let recorded = version_file(directory).and_then(|file| fs::read_to_string(file).ok());
    recorded.is_some_and(|version| is_older(&version, server_version))
}

/// A dump replaces the new system tables with those of its source, which may be older.
pub(crate) fn record_source_version(directory: &Path, version: &str) -> Result<()> {
    if let Some(file) = version_file(directory)
        && is_older(version, &fs::read_to_string(&file)?)
    {
        fs::write(file, version.trim())?;
    }
    Ok(())
}

pub(crate) async fn annotate(
    settings: &Settings,
    version: String,
    observation: &mut StoreObservation,
) -> Result<()> {
    let directory = settings.directory.clone();
    if blocking(move || Ok(is_outdated(&directory, &version))).await? {
        let (kind, text) = if observation.role == CopyRole::Primary {
            (WarningKind::Other, PRIMARY_WARNING.to_owned())
        } else {
            (WarningKind::Promotion, standby_warning(settings))
        };
        observation.warnings.entry(kind).or_insert(text);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_major_version_is_outdated() {
        let root = tempfile::tempdir().unwrap();
        let (directory, server) = (root.path(), "10.11.9-MariaDB-log");
        assert!(!is_outdated(directory, server));
        for name in ["mysql_upgrade_info", "mariadb_upgrade_info"] {
            fs::write(directory.join(name), "10.11.2-MariaDB").unwrap();
            record_source_version(directory, "unknown").unwrap();
            for (source, expected) in [("10.11.1", false), ("11.4.1", false), ("10.6.20\n", true)] {
                record_source_version(directory, source).unwrap();
                assert_eq!(is_outdated(directory, server), expected, "{source}");
            }
        }
    }
}
