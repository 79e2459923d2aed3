//! Tracks stops that have started but not succeeded.
//!
//! Many agents report "not running" while their service is still shutting down. So after a stop has
//! begun, that answer counts as an error until a stop succeeds. The marker is a file, because the
//! guard's stop command and a restarted daemon must come to the same result.

use std::path::PathBuf;
use std::{fs, io};

use tierce_enforcement::stop::is_probe_trustworthy;

use crate::outcome::{Outcome, Status};
use crate::settings::Settings;
use crate::spec::Action;

/// Relative to `HA_RSCTMP`. A marker that survives a reboot only costs one extra stop.
const PENDING_STOP_MARKER_DIR: &str = "tierce-stopping";

pub(crate) struct PendingStopMarker {
    path: PathBuf,
    action: Action,
    may_be_running: bool,
}

impl PendingStopMarker {
    /// Sets the marker before the stop of a resource that has run, in case this process dies.
    pub(crate) fn set_if_stop_begins(
        settings: &Settings,
        resource: &str,
        action: Action,
        may_be_running: bool,
    ) -> Self {
        let dir = settings
            .agent_state_dir
            .join(PENDING_STOP_MARKER_DIR)
            .join(settings.node_name.replace('/', "%"));
        let marker = Self { path: dir.join(resource), action, may_be_running };
        if action == Action::Stop && may_be_running {
            marker.set();
        }
        marker
    }

    /// Updates the marker, and turns an unconfirmed "not running" into an error.
    pub(crate) fn update_and_vet_outcome(self, mut outcome: Outcome) -> Outcome {
        match (self.action, outcome.status) {
            (Action::Stop, Status::Ok | Status::NotRunning) | (Action::Start, Status::Ok) => {
                self.clear();
            }
            (Action::Stop, Status::NotInstalled | Status::NotConfigured) => {}
            // Set the marker only if `set_if_stop_begins` has not. Setting it twice could restore a
            // marker that a successful stop in another process has cleared.
            (Action::Stop, _) if !self.may_be_running => self.set(),
            (Action::Monitor, Status::NotRunning)
                if !is_probe_trustworthy(self.path.try_exists().ok()) =>
            {
                outcome.status = Status::Error;
                "its last stop has not succeeded, so it may still run"
                    .clone_into(&mut outcome.reason);
            }
            _ => {}
        }
        outcome
    }

    fn set(&self) {
        let created = self.path.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = created.and_then(|()| fs::write(&self.path, "")) {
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
