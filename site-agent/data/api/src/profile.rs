//! What root knows about a store. It comes from the configuration alone.

use std::path::{Path, PathBuf};

use crate::{Result, ensure};

/// Describes a store, and bounds what its driver can ask of root.
#[derive(Clone, Debug, Default)]
pub struct Profile {
    /// The Unix user of the driver and the server.
    pub user: String,
    /// The absolute path of the data directory, without a trailing slash.
    pub directory: PathBuf,
    /// Directories on other volumes that commits need, such as `pg_wal`. Links are followed.
    pub extra_storage: Vec<PathBuf>,
    /// A directory with links to further volumes. One of them that is merely full is no fault,
    /// because it may hold only a query's temporary files.
    pub tablespace_links: Option<PathBuf>,
    /// The names of the server's processes, as in `/proc/PID/comm`. Empty if the kernel serves the
    /// store.
    pub process_names: &'static [&'static str],
    /// The text before the data directory in the server's arguments, such as `--datadir=`.
    pub directory_option: &'static str,
    /// The files that `HelperClient::read_secret` may read as root.
    pub secret_files: Vec<PathBuf>,
    /// What root may create besides `directory` and `directory.*`, such as a log.
    pub creatable_paths: Vec<PathBuf>,
    /// The distribution's unit, if it serves this very data directory.
    pub unit: Option<ServiceUnit>,
    /// Other units that the server needs, and that a shutdown must stop only after the handover.
    pub supporting_units: &'static [&'static str],
    /// The signal that stops the server without waiting for its clients. Default: SIGTERM.
    pub stop_signal: Option<nix::sys::signal::Signal>,
    /// Set if another program restarts a server that has ended.
    pub restart_barrier: Option<RestartBarrier>,
}

#[derive(Clone, Debug)]
pub struct ServiceUnit {
    /// The full name, such as `mariadb.service`.
    pub name: String,
    /// Further lines for the section `[Service]` of Tierce's drop-in, which lasts until a reboot.
    pub overrides: Vec<String>,
    /// This outlasts a reboot, because an enabled unit can start before the agent (D3).
    pub standby_start: Option<StandbyStart>,
}

/// How a unit starts its server as a standby, whatever the server's own files say.
#[derive(Clone, Debug)]
pub enum StandbyStart {
    /// Replaces the unit's command with this program and its arguments.
    Command(Vec<String>),
    /// Sets an environment variable that the unit's command passes to the server.
    Variable {
        name: &'static str,
        options: String,
        /// The options name this file, so the unit creates it if a restore has left it out.
        required_file: PathBuf,
    },
}

/// Files in the data directory that decide whether a restarted server accepts writes (D3).
#[derive(Clone, Copy, Debug)]
pub struct RestartBarrier {
    /// With this file, the server starts as a standby.
    pub standby_marker: &'static str,
    /// Without this file, the server does not start.
    pub control_file: &'static str,
}

impl RestartBarrier {
    /// # Errors
    ///
    /// Fails if a server in `directory` could start as a primary.
    pub fn verify(&self, directory: &Path) -> Result<()> {
        let has_file = |name| directory.join(name).try_exists();
        ensure!(
            has_file(self.standby_marker)? || !has_file(self.control_file)?,
            "{} is missing, so the server may restart as a primary",
            self.standby_marker
        );
        Ok(())
    }
}
