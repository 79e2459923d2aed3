//! Proves that Patroni cannot restart a demoted server as a primary (D3).

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::path::Path;

use tierce_driver_api::{RestartBarrier, Result};
use tierce_postgresql::server::LocalServer;
use tierce_ticket::data::CopyRole;

pub(crate) const RESTART_BARRIER: RestartBarrier =
    RestartBarrier { standby_marker: "standby.signal", control_file: "global/pg_control" };

/// Remembers `standby.signal`, because a primary whose disk has failed must hand the ticket over.
#[derive(Debug, Default)]
pub(crate) struct BarrierTracker {
    /// The marker was there after the last promotion, and has not been found missing since.
    was_marked: Cell<bool>,
}

impl BarrierTracker {
    /// A promotion removes the marker, so call this before one.
    pub(crate) fn reset(&self) {
        self.was_marked.set(false);
    }

    /// `role` must have been observed before this call. A standby's marker proves nothing, because
    /// its promotion may be under way.
    pub(crate) fn update(&self, directory: &Path, role: CopyRole) {
        match directory.join(RESTART_BARRIER.standby_marker).try_exists() {
            Ok(true) if role == CopyRole::Primary => self.was_marked.set(true),
            Ok(false) => self.reset(),
            _ => {}
        }
    }

    /// Fails if the stopped server could start as a primary, now or when its disk returns.
    pub(crate) async fn verify(&self, server: &LocalServer) -> Result<()> {
        // The error below could be that of the control file, after a missing marker.
        self.update(&server.directory, CopyRole::Unknown);
        let Err(error) = RESTART_BARRIER.verify(&server.directory) else { return Ok(()) };
        match error.downcast_ref().map(io::Error::kind) {
            Some(ErrorKind::PermissionDenied) => server.helper.verify_restart_barrier().await,
            // Nobody can remove a file from a directory that cannot be read.
            Some(_) if self.was_marked.get() => Ok(()),
            _ => Err(error),
        }
    }
}
