//! Remembers that a unit has ended without undoing its effects.
//!
//! systemd's state `failed` is not enough, because a `systemctl reset-failed` that is meant for
//! other units clears it too. The unit's failure target keeps each failure until a stop has
//! judged it. If effects may remain, that stop leaves a cleanup unit or a marker.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::libc::CLD_KILLED;

use super::actions::ignore_job_refusal;
use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::unit::{
    Unit, failure_target_name, hex_escape_unit_name, hex_unescape_unit_name, split_stem_and_type,
};
use crate::settings::Settings;

/// An empty file, which lasts until the unit starts again, its stop commands succeed, the operator
/// removes it, or the machine reboots.
pub(super) struct UncleanStopMarker<'a> {
    unit: &'a str,
    /// `None` unless systemd has booted this machine.
    path: Option<PathBuf>,
}

impl<'a> UncleanStopMarker<'a> {
    pub(super) fn new(settings: &Settings, unit: &'a str) -> Self {
        let name = format!("tierce-stop-{}.unclean", hex_escape_unit_name(unit));
        Self { unit, path: settings.drop_in_dir().map(|dir| dir.join(name)) }
    }

    pub(super) fn is_set(&self) -> bool {
        self.path.as_ref().is_some_and(|path| path.try_exists().unwrap_or(true))
    }

    pub(super) fn set(&self) {
        if let Some(Err(error)) = self.path.as_ref().map(File::create) {
            tracing::warn!(unit = self.unit, %error, "cannot record the unclean stop of a unit");
        }
    }

    pub(super) fn clear(&self) {
        if let Some(path) = &self.path {
            let _ = fs::remove_file(path); // usually absent; status names one that remains
        }
    }

    /// Includes the commands with which the operator declares the unit stopped.
    pub(super) fn reason(&self) -> String {
        let removal = self.path.as_ref().map(|path| format!("; rm -f {}", path.display()));
        format!(
            "no stop command has ended {0}; stop the service by hand, then: systemctl \
             reset-failed {0}{1}",
            self.unit,
            removal.unwrap_or_default()
        )
    }
}

fn configured_failure_target(unit: &Unit) -> Option<String> {
    let target = failure_target_name(&unit.name);
    unit.properties.on_failure.contains(&target).then_some(target)
}

/// Undoes a `systemctl reset-failed` in the snapshot, unless a stop has judged that failure.
pub(super) async fn restore_failed_state(
    manager: &ManagerProxy,
    unit: &mut Unit,
) -> zbus::Result<()> {
    // The target may date from an earlier run. After a clean end, these two times are equal.
    let was_reset = unit.active_state() == "inactive"
        && unit.properties.inactive_enter_timestamp_monotonic
            < unit.properties.state_change_timestamp_monotonic;
    let Some(name) = configured_failure_target(unit).filter(|_| was_reset) else { return Ok(()) };
    let target = Box::pin(manager.load_unit(&name)).await?;
    if target.is_active() || target.has_job() {
        "failed".clone_into(&mut unit.properties.active_state);
        if unit.exec.exec_main_code == CLD_KILLED {
            "signal".clone_into(&mut unit.exec.result);
        }
    }
    Ok(())
}

/// Call this only once the failure has proved harmless, or has a cleanup unit or a marker.
pub(super) async fn stop_failure_target(manager: &ManagerProxy, unit: &Unit) -> zbus::Result<()> {
    let Some(name) = configured_failure_target(unit) else { return Ok(()) };
    ignore_job_refusal(&name, Box::pin(manager.stop_unit(&name)).await)
}

/// Forgets the earlier stops of a group that runs again.
pub(super) fn clear_markers(settings: &Settings, group: &UnitGroup) {
    for unit in group.units() {
        for name in unit.properties.consists_of.iter().chain([&unit.name]) {
            UncleanStopMarker::new(settings, name).clear();
        }
    }
}

/// Names the instances of `template@.service` that have a marker or a cleanup unit in `dir`.
pub(super) fn list_unproven_instances(dir: &Path, template: &str) -> io::Result<Vec<String>> {
    let (prefix, mut units) = (format!("{template}@"), Vec::new());
    for entry in fs::read_dir(dir)? {
        let file = entry?.file_name();
        let Some(name) = file.to_str().and_then(|f| f.strip_prefix("tierce-stop-")) else {
            continue;
        };
        let unit = match split_stem_and_type(name) {
            (escaped, "unclean") => hex_unescape_unit_name(escaped),
            (_, "service") => Some(name.to_owned()),
            _ => None,
        };
        units.extend(unit.filter(|unit| unit.starts_with(&prefix)));
    }
    Ok(units)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_are_found_by_marker_and_by_cleanup_unit() {
        let dir = tempfile::tempdir().unwrap();
        let instances = ["a_b@0-::1:80.service", "a_b@1-10.0.0.1:80.service"];
        let marker = format!("{}.unclean", hex_escape_unit_name(instances[0]));
        for name in [marker.as_str(), instances[1], "a_b.service", "a_bc@2.service"] {
            File::create(dir.path().join(format!("tierce-stop-{name}"))).unwrap();
        }
        let mut found = list_unproven_instances(dir.path(), "a_b").unwrap();
        found.sort();
        assert_eq!(found, instances);
    }
}
