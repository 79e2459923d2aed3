//! Checks the server's private key. A reload only logs a refused key, but the next start fails.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::conf_file::Configuration;

/// Describes an owner or a mode that PostgreSQL refuses. The caller must run as the server's user.
/// A missing key is no problem, because the first seed may bring it.
pub fn find_problem(main_file: &Path, data_dir: &Path) -> Option<String> {
    let settings = Configuration::read(main_file, data_dir).ok()?;
    settings.flag("ssl")?.then_some(())?;
    let key = data_dir.join(settings.get("ssl_key_file").unwrap_or("server.key"));
    let (metadata, user) = (key.metadata().ok()?, nix::unistd::geteuid().as_raw());
    let command = match metadata.uid() {
        0 => (metadata.mode() & 0o037 != 0).then(|| "chmod 640".to_owned())?,
        owner if owner == user => (metadata.mode() & 0o077 != 0).then(|| "chmod 600".to_owned())?,
        _ => format!("chown {user}"),
    };
    Some(format!("the next start would refuse the TLS key; type: {command} {}", key.display()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn world_readable_key_is_a_problem_only_with_tls() {
        let folder = tempfile::tempdir().unwrap();
        let (file, key) = (folder.path().join("postgresql.conf"), folder.path().join("server.key"));
        fs::write(&key, "").unwrap();
        for (ssl, mode, expected) in
            [("on", 0o600, false), ("on", 0o644, true), ("off", 0o644, false)]
        {
            fs::write(&file, format!("ssl = {ssl}")).unwrap();
            fs::set_permissions(&key, Permissions::from_mode(mode)).unwrap();
            assert_eq!(find_problem(&file, folder.path()).is_some(), expected);
        }
    }
}
