//! Remembers a stop that has begun and has not succeeded.
//!
//! Many agents report "not running" while their service is still shutting down. So such a monitor
//! counts as failed until a stop succeeds. The marker is a file, because the guard's stop command
//! and the next process must come to the same result.

use std::path::PathBuf;
use std::{fs, io};

use tierce_enforcement::stop::trusts_probe;

use crate::outcome::{Outcome, Status};
use crate::settings::Settings;
use crate::spec::Action;

/// Beneath the folder for the agents' state. A marker that survives a reboot costs one more stop.
const FOLDER: &str = "tierce-stopping";

/// The marker of one resource, during one action.
pub(crate) struct PendingStop {
    path: PathBuf,
    action: Action,
    has_run: bool,
}

impl PendingStop {
    /// Sets the marker before the stop of a resource that has run, in case this process dies.
    pub(crate) fn begin(
        settings: &Settings,
        resource: &str,
        action: Action,
        has_run: bool,
    ) -> Self {
        let folder = settings.rsctmp.join(FOLDER).join(settings.node.replace('/', "%"));
        let marker = Self { path: folder.join(resource), action, has_run };
        if action == Action::Stop && has_run {
            marker.set();
        }
        marker
    }

    /// Updates the marker, and turns an unconfirmed "not running" into an error.
    pub(crate) fn finish(self, mut outcome: Outcome) -> Outcome {
        match (self.action, outcome.status) {
            (Action::Stop, Status::Ok | Status::NotRunning) | (Action::Start, Status::Ok) => {
                self.clear();
            }
            (Action::Stop, Status::NotInstalled | Status::NotConfigured) => {}
            // Otherwise `begin` has set it, and another process's successful stop may clear it.
            (Action::Stop, _) if !self.has_run => self.set(),
            (Action::Monitor, Status::NotRunning) if !trusts_probe(self.path.try_exists().ok()) => {
                outcome.status = Status::Error;
                "its last stop has not succeeded, so it may still run"
                    .clone_into(&mut outcome.reason);
            }
            _ => {}
        }
        outcome
    }

    fn set(&self) {
        let folder = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = folder.and_then(|()| fs::write(&self.path, "")) {
            tracing::warn!(%error, path = %self.path.display(), "cannot record a pending stop");
        }
    }

    fn clear(&self) {
        if let Err(error) = fs::remove_file(&self.path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, path = %self.path.display(), "cannot record a successful stop");
        }
    }
}
