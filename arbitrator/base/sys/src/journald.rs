//! Detects systemd's journal.

/// Whether standard error is connected to the journal. It allocates.
///
/// A child inherits `JOURNAL_STREAM` even if its output is redirected, so the variable must name
/// the device and inode of the descriptor (systemd.exec(5)).
pub fn is_stderr_connected() -> bool {
    std::env::var("JOURNAL_STREAM").is_ok_and(|stream| {
        nix::sys::stat::fstat(std::io::stderr())
            .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino))
    })
}
