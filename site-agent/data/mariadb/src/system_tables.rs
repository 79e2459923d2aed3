//! Finds system tables that `mariadb-upgrade` has not brought to the server's major version.

use std::fs;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use tierce_driver_api::Result;
use tierce_driver_api::tools::blocking;
use tierce_sys::fs::AtomicWrite;
use tierce_ticket::data::{CopyRole, StoreObservation, WarningKind};

const PRIMARY_WARNING: &str = "its system tables are outdated: run `mariadb-upgrade --force`";
const STANDBY_WARNING: &str = "its system tables are outdated: pause the copy, run \
    `mariadb -e 'set global tx_read_only=0' && runuser -u mysql -- mariadb-upgrade -u mysql \
    --force`, and resume it";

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

/// Root may have created the file, but a standby's upgrade runs as the store's user.
pub(crate) async fn own_version_file(directory: &Path) -> Result<()> {
    let directory = directory.to_owned();
    blocking(move || {
        if let Some(file) = version_file(&directory)
            && access(&file, AccessFlags::W_OK).is_err()
        {
            AtomicWrite::durable().write(&file, fs::read(&file)?)?;
        }
        Ok(())
    })
    .await
}

pub(crate) async fn annotate(
    directory: &Path,
    version: String,
    observation: &mut StoreObservation,
) -> Result<()> {
    let directory = directory.to_owned();
    if blocking(move || Ok(is_outdated(&directory, &version))).await? {
        let (kind, text) = if observation.role == CopyRole::Primary {
            (WarningKind::Other, PRIMARY_WARNING)
        } else {
            (WarningKind::Promotion, STANDBY_WARNING)
        };
        observation.warnings.entry(kind).or_insert_with(|| text.to_owned());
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
