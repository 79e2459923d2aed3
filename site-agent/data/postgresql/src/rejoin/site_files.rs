//! Finds and copies what a site's configuration names in the data directory, such as certificates.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Component, Path, PathBuf};

use tierce_driver_api::helper::FileChange;
use tierce_driver_api::{Context as _, Result};
use tierce_sys::fs::{AtomicWrite, replace_symlink};

use super::{file_name, is_config_file, list_entries};
use crate::conf_file::{AUTO_CONF, parse_line};

const SAVED_FOLDER: &str = "site-files";
/// Ends a cycle of links.
const MAX_PATHS: usize = 10_000;
/// These must come from the primary, whatever the configuration names in them.
pub(super) const SERVER_FOLDERS: &str = "base global pg_commit_ts pg_dynshmem pg_logical \
    pg_multixact pg_notify pg_replslot pg_serial pg_snapshots pg_stat pg_stat_tmp pg_subtrans \
    pg_tblspc pg_twophase pg_wal pg_xact";

/// Lists the entries of `directory` that are or contain a named file, except for `*.conf`.
///
/// The configuration knows the directory as `home`. Unreadable files are skipped, because damage
/// must not prevent a seed.
pub(super) fn list(home: &Path, directory: &Path, config_file: &Path) -> Vec<PathBuf> {
    let real_home = home.canonicalize().unwrap_or_else(|_| home.to_owned());
    let mut pending = vec![config_file.to_owned()];
    pending.extend(["pg_hba.conf", "pg_ident.conf"].map(|name| config_file.with_file_name(name)));
    pending.extend([AUTO_CONF, "server.crt", "server.key"].map(|name| home.join(name)));
    let (mut visited, mut entries) = (BTreeSet::new(), BTreeSet::new());
    while let Some(path) = pending.pop() {
        let path = normalize(&path);
        let inner = path.strip_prefix(home).or_else(|_| path.strip_prefix(&real_home));
        let path = directory.join(inner.unwrap_or(&path));
        if visited.len() >= MAX_PATHS || !visited.insert(path.clone()) {
            continue;
        }
        for link in path.ancestors().take_while(|link| !directory.starts_with(link)) {
            if let (Ok(target), Ok(rest)) = (link.read_link(), path.strip_prefix(link)) {
                pending.push(link.with_file_name(target).join(rest));
            }
        }
        let top = path.ancestors().find(|entry| entry.parent() == Some(directory));
        entries.extend(top.map(Path::to_owned));
        if path.is_file() {
            let text = fs::read(&path).unwrap_or_default();
            for line in String::from_utf8_lossy(&text).lines() {
                pending.extend(named_paths(line, &path, directory));
            }
        }
    }
    entries.retain(|entry| {
        entry.symlink_metadata().is_ok()
            && !is_config_file(entry)
            && !SERVER_FOLDERS.split(' ').any(|name| name == file_name(entry))
    });
    entries.into_iter().collect()
}

fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(component);
        }
    }
    normal
}

/// Accepts the lines of `postgresql.conf`, `pg_hba.conf` and `pg_ident.conf`.
fn named_paths(line: &str, file: &Path, directory: &Path) -> Vec<PathBuf> {
    let Some((name, value)) = parse_line(line) else { return Vec::new() };
    let value = value.trim_matches('"');
    match name.as_str() {
        "include" | "include_if_exists" => vec![file.with_file_name(value)],
        "include_dir" => {
            let folder = file.with_file_name(value);
            let mut paths = list_entries(&folder).unwrap_or_default();
            paths.retain(|path| is_config_file(path));
            paths.push(folder);
            paths
        }
        "hba_file" | "ident_file" | "krb_server_keyfile" | "ssl_ca_file" | "ssl_cert_file"
        | "ssl_crl_dir" | "ssl_crl_file" | "ssl_dh_params_file" | "ssl_key_file" => {
            vec![directory.join(value.trim_start_matches("FILE:"))]
        }
        // The site's key is useless with the primary's passphrase.
        "ssl_passphrase_command" => {
            value.split([' ', '"', '\'', '<']).map(|word| directory.join(word)).collect()
        }
        _ => {
            let lists = value.split([' ', '\t', ',']).filter_map(|word| word.strip_prefix('@'));
            lists.map(|name| file.with_file_name(name)).collect()
        }
    }
}

pub(super) fn save(entries: &[PathBuf], saved: &Path) -> Result<()> {
    let folder = saved.join(SAVED_FOLDER);
    FileChange::Remove(folder.clone()).apply()?;
    if !entries.is_empty() {
        fs::create_dir(&folder)?;
    }
    mirror_entries(entries, &folder)
}

/// Can be repeated after an interruption. The caller flushes the file system.
pub(super) fn restore(saved: &Path, directory: &Path) -> Result<()> {
    mirror_entries(&list_entries(&saved.join(SAVED_FOLDER))?, directory)
}

fn mirror_entries(entries: &[PathBuf], folder: &Path) -> Result<()> {
    for entry in entries {
        let copy = folder.join(entry.file_name().unwrap_or_default());
        mirror(entry, &copy).with_context(|| format!("cannot copy {}", entry.display()))?;
    }
    Ok(())
}

fn mirror(from: &Path, to: &Path) -> Result<()> {
    let original = from.symlink_metadata()?;
    FileChange::Remove(to.to_owned()).apply()?;
    if original.is_symlink() {
        replace_symlink(&from.read_link()?, to)?;
    } else if original.is_dir() {
        fs::create_dir(to)?;
        mirror_entries(&list_entries(from)?, to)?;
        fs::set_permissions(to, Permissions::from_mode(original.mode() | 0o700))?;
    } else if original.is_file() {
        let content = fs::read(from).context("make it readable, or move it elsewhere")?;
        AtomicWrite::durable().write(to, content)?;
        // The server accepts a key that its group can read only while root owns it.
        let has_same_owner = to.metadata()?.uid() == original.uid();
        let mask = if has_same_owner { 0o777 } else { 0o700 };
        fs::set_permissions(to, Permissions::from_mode(original.mode() & mask))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_files_of_a_hidden_directory_are_restored() {
        let root = tempfile::tempdir().unwrap();
        let (home, data) = (root.path().join("home"), root.path().join("hidden"));
        let settings = format!("hba_file = '{}/rules'\nssl_ca_file = 'global/ca'", home.display());
        for (name, text) in [
            ("postgresql.conf", "include_dir 'conf.d'"),
            ("conf.d/own.conf", settings.as_str()),
            ("rules", "local all @admins peer"),
            ("admins", ""),
            ("global/ca", ""),
            ("tls/key", "own"),
            ("unnamed", ""),
        ] {
            fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
            fs::write(data.join(name), text).unwrap();
        }
        let key = data.join("server.key");
        std::os::unix::fs::symlink("tls/key", &key).unwrap();
        let entries = list(&home, &data, &home.join("postgresql.conf"));
        let names = ["admins", "conf.d", "rules", "server.key", "tls"];
        assert_eq!(entries, names.map(|name| data.join(name)));

        save(&entries, root.path()).unwrap();
        fs::write(&key, "foreign").unwrap();
        fs::write(data.join("conf.d/foreign.conf"), "").unwrap();
        restore(root.path(), &data).unwrap();
        assert_eq!(fs::read_to_string(&key).unwrap(), "own");
        assert!(key.is_symlink() && !data.join("conf.d/foreign.conf").exists());
    }
}
