//! Reads CTDB's public addresses, and sets single keys in its files.

use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::Path;

use tierce_sys::fs::AtomicWrite;

use crate::call::{ActionError, OcfCode, Result};
use crate::files::io_failure;

/// A missing file is an empty one, as it is for CTDB. Each byte becomes one character, so that
/// comments in any encoding survive.
fn read_latin1(path: &Path) -> Result<String> {
    match fs::read(path).map(|bytes| bytes.into_iter().map(char::from).collect()) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(|error| io_failure(path, &error)),
    }
}

/// Parses the first field of each line. Comments and prefix lengths are ignored.
pub(super) fn read_address_file(path: &Path) -> Result<Vec<IpAddr>> {
    let text = read_latin1(path)?;
    let fields = text.lines().filter_map(|line| line.split_whitespace().next());
    let address = |field: &str| {
        field.split('/').next().unwrap_or(field).parse().map_err(|_| {
            let reason = format!("{}: {field:?} is not an address; correct it", path.display());
            ActionError::new(OcfCode::NotInstalled, reason)
        })
    };
    fields.filter(|field| !field.starts_with('#')).map(address).collect()
}

/// Rejects a node's own address, because the gate would cut the node off.
pub(super) fn read_public_addresses(dir: &Path) -> Result<Vec<IpAddr>> {
    let path = dir.join("public_addresses");
    let (pool, nodes) = (read_address_file(&path)?, read_address_file(&dir.join("nodes"))?);
    if let Some(node_address) =
        pool.iter().find(|address| nodes.contains(address) || address.is_loopback())
    {
        let reason =
            format!("{}: {node_address} is a node's own address; remove it", path.display());
        return Err(ActionError::new(OcfCode::NotInstalled, reason));
    }
    if pool.iter().copied().any(crate::agents::gate::is_link_local) {
        let reason = format!("{}: a link-local address cannot be gated; remove it", path.display());
        return Err(ActionError::new(OcfCode::NotInstalled, reason));
    }
    Ok(pool)
}

/// Each of `lines` has the form `key = value`. The rest of the file is preserved.
pub(super) fn upsert_settings_in_file(
    path: &Path,
    section: Option<&str>,
    lines: &[String],
) -> Result<()> {
    let old = read_latin1(path)?;
    let new = lines.iter().fold(old.clone(), |text, line| upsert_setting(&text, section, line));
    let write = || {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let bytes: Vec<_> = new.chars().map(|c| c as u8).collect();
        AtomicWrite::durable().keep_permissions().write(&path, bytes)
    };
    if new == old { Ok(()) } else { write().map_err(|error| io_failure(path, &error)) }
}

fn normalized_setting_key(line: &str) -> String {
    let key = line.split('=').next().unwrap_or(line).split_whitespace().collect::<String>();
    // CTDB still accepts the lock's old name.
    key.to_ascii_lowercase().replace("recoverylock", "clusterlock")
}

fn upsert_setting(text: &str, section: Option<&str>, setting: &str) -> String {
    let mut lines: Vec<&str> = text.lines().collect();
    let mut found = false;
    // Match the key in any section, because CTDB uses each of the keys that we set in only one.
    for line in lines
        .iter_mut()
        .filter(|line| normalized_setting_key(line) == normalized_setting_key(setting))
    {
        (*line, found) = (setting, true);
    }
    if !found {
        match lines.iter().position(|line| Some(line.trim()) == section) {
            Some(index) => lines.insert(index + 1, setting),
            None => lines.extend(section.into_iter().chain([setting])),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, fchown};

    use super::*;

    #[test]
    fn node_and_loopback_addresses_are_rejected_as_public() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("nodes"), "# 10.0.0.2\n10.0.0.1\n").unwrap();
        for (address, is_accepted) in [("10.0.0.2", true), ("10.0.0.1", false), ("::1", false)] {
            fs::write(dir.path().join("public_addresses"), format!("{address}/24 eth0")).unwrap();
            assert_eq!(read_public_addresses(dir.path()).is_ok(), is_accepted, "{address}");
        }
    }

    #[test]
    fn update_preserves_owner_and_non_utf8_comments() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, b"# B\xfcro B\xc3\xbcro\n").unwrap();
        let _ = fchown(&file, Some(1), None); // only root can
        let owner = fs::metadata(&file).unwrap().uid();
        upsert_settings_in_file(file.path(), None, &["A=1".to_owned()]).unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"# B\xfcro B\xc3\xbcro\nA=1\n");
        assert_eq!(fs::metadata(&file).unwrap().uid(), owner);
    }

    #[test]
    fn upsert_changes_only_the_given_key() {
        for (old, new) in [
            ("", "[cluster]\n@\n"),
            ("[cluster]\n# cluster lock = x\n[b]\n", "[cluster]\n@\n# cluster lock = x\n[b]\n"),
            ("[cluster]\n a = 1\n recovery lock=/x\n", "[cluster]\n a = 1\n@\n"),
        ] {
            let (line, section) = ("\tcluster lock = !h", Some("[cluster]"));
            let new = new.replace('@', line);
            assert_eq!(upsert_setting(old, section, line), new);
            assert_eq!(upsert_setting(&new, section, line), new);
        }
        assert_eq!(upsert_setting("A=1\nAB=1", None, "A=2"), "A=2\nAB=1\n");
    }
}
