//! What root knows about a store. It comes from the configuration alone.

use std::path::PathBuf;

/// Describes a store, and bounds what its driver can ask of root.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    /// The Unix user of the driver and the server.
    pub user: String,
    /// The absolute path of the data directory, without a trailing slash.
    pub directory: PathBuf,
    /// Directories on other volumes that commits need, such as `pg_wal`. Links are followed.
    pub extra_storage: Vec<PathBuf>,
    /// The names of the server's processes, as in `/proc/PID/comm`.
    pub process_names: &'static [&'static str],
    /// The text before the data directory in the server's arguments, such as `--datadir=`.
    pub directory_option: &'static str,
    /// The files that `Host::read_secret` may read as root.
    pub secret_files: Vec<PathBuf>,
    /// What root may create besides `directory` and `directory.*`, such as a log.
    pub creatable_paths: Vec<PathBuf>,
    /// The distribution's unit, if it serves this very data directory.
    pub unit: Option<ServiceUnit>,
    /// The signal that stops the server without waiting for its clients. Default: SIGTERM.
    pub stop_signal: Option<nix::sys::signal::Signal>,
}

#[derive(Clone, Debug)]
pub struct ServiceUnit {
    /// The full name, such as `mariadb.service`.
    pub name: String,
    /// Further lines for the section `[Service]` of Tierce's drop-in, which lasts until a reboot.
    pub overrides: Vec<String>,
}
