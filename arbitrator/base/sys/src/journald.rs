//! Detects systemd's journal.

/// Returns true if `JOURNAL_STREAM` names the device and inode of standard error (systemd.exec(5)).
/// The mere presence of the variable proves nothing, because a child inherits it even if its output
/// is redirected. This function allocates.
pub fn stderr_goes_to_journal() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        nix::sys::stat::fstat(std::io::stderr())
            .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
    })
}
