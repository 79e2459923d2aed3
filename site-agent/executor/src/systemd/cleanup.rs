//! Runs the stop commands that systemd has skipped, and repeats those that have failed (C3).
//!
//! systemd skips `ExecStop=` after a crash, and after a start that has failed or was interrupted. A
//! reload also makes systemd forget that a stop command has failed. An uncontained unit may then
//! still have its mount or its container. systemd has no API to run the stop commands later, so
//! Tierce starts a copy of the unit, the *cleanup unit*, whose start commands are those stop
//! commands.

use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{fs, io};

use nix::libc::{CLD_EXITED, CLD_KILLED};
use tierce_sys::fs::AtomicWrite;
use tokio::time::sleep;

use super::escape::{self, HostSnapshot};
use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::unclean_stop::stop_failure_target;
use super::unit::{ExecCommand, Unit, hex_escape_unit_name, split_stem_and_type};
use super::{UnitError, drop_in, permit, possibly_running_resources, retained, run_blocking};
use crate::containment::{CgroupEscape, Containment, UncontainedReason};
use crate::limits::{UNIT_POLL_INTERVAL, UNIT_RELOAD_GRACE_PERIOD};
use crate::membership::RegistryMembership;
use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// Holds a snapshot of the machine from before each start, until the unit is proven stopped.
const START_BASELINE_DIR: &str = "/run/tierce/baselines";

/// The cleanup unit omits these settings, which apply only to the start or to the main process.
const START_ONLY_SETTING_PREFIXES: [&str; 12] = [
    "BusName",
    "ExecCondition",
    "ExecReload",
    "ExecStart",
    "ExitType",
    "PIDFile",
    "RemainAfterExit",
    "Restart",
    "Slice",
    "Sockets",
    "StandardInput",
    "WatchdogSec",
];

pub(super) fn baseline_path(root: &str) -> PathBuf {
    Path::new(START_BASELINE_DIR).join(hex_escape_unit_name(root))
}

/// Never overwrites an older baseline, because the effects of the earlier start may still exist.
pub(super) fn save_baseline_if_absent(
    root: &str,
    baseline: &HostSnapshot,
) -> Result<(), UnitError> {
    let path = baseline_path(root);
    let write = || {
        fs::create_dir_all(START_BASELINE_DIR)?;
        AtomicWrite::volatile().write(&path, serde_json::to_vec(baseline)?)
    };
    if path.exists() { Ok(()) } else { write().map_err(UnitError::for_path(&path)) }
}

fn cleanup_unit_name(unit: &str) -> String {
    format!("tierce-stop-{unit}")
}

fn cleanup_unit_path(unit: &str) -> PathBuf {
    Path::new(drop_in::RUNTIME_UNIT_DIR).join(cleanup_unit_name(unit))
}

/// A cleanup unit exists until the stop commands of `unit` have succeeded. Unlike systemd's state,
/// it outlasts a reload and a `systemctl reset-failed` that was meant for other units.
pub(super) fn has_cleanup_unit(unit: &str) -> bool {
    cleanup_unit_path(unit).exists()
}

/// Creates an empty cleanup unit. A later stop fills it, once the files of `unit` are back,
/// unless the commands need `$MAINPID`.
pub(super) fn defer_stop_commands(unit: &str) -> io::Result<()> {
    fs::write(cleanup_unit_path(unit), "")
}

fn has_deferred_stop_commands(unit: &str) -> bool {
    fs::metadata(cleanup_unit_path(unit)).is_ok_and(|file| file.len() == 0)
}

/// Defers the stop commands of members with an unknown definition while they still run, because
/// their end leaves no trace.
pub(super) fn defer_unknown_stop_commands(
    root: &str,
    group: &UnitGroup,
    is_declared_contained: bool,
) -> io::Result<()> {
    for member in &group.members {
        let unit = &member.unit;
        if unit.is_loaded() || is_declared_contained {
            let is_steady = unit.active_state() == "active" && !unit.has_job();
            if is_steady && has_deferred_stop_commands(&unit.name) {
                let _ = fs::remove_file(cleanup_unit_path(&unit.name)); // the next action retries
            }
        } else if retained::has_unknown_definition(root, member) && !has_cleanup_unit(&unit.name) {
            defer_stop_commands(&unit.name)?;
        }
    }
    Ok(())
}

pub(super) fn failed_stop_reason(unit: &str) -> String {
    format!(
        "a stop command of {unit} has failed; fix it, or stop the service by hand and type: \
         systemctl reset-failed {unit}; rm {}",
        cleanup_unit_path(unit).display()
    )
}

/// Runs the skipped or failed stop commands of one resource.
#[derive(Clone, Copy)]
pub(super) struct PendingStopCommands<'a> {
    pub(super) settings: &'a Settings,
    pub(super) root: &'a str,
    pub(super) containment: Containment,
}

impl PendingStopCommands<'_> {
    /// Writes cleanup units for members that are starting or reloading. Must precede the stop jobs,
    /// because such a member can end as `inactive`, with no sign that stop commands were skipped.
    pub(super) async fn update_cleanup_units(
        self,
        manager: &ManagerProxy,
        group: &UnitGroup,
        membership: RegistryMembership<'_>,
        wait_deadline: Instant,
    ) -> Result<(), UnitError> {
        let deadline = Instant::now() + UNIT_RELOAD_GRACE_PERIOD;
        for mut unit in group.units().cloned() {
            // Only systemd can supply `$MAINPID`, so the reload gets a part of the stop's time.
            while unit.active_state() == "reloading"
                && has_unrepeatable_stop(&unit)
                && Instant::now() < wait_deadline
                && !membership.is_lease_ending()
                && self.needs_stop_commands(&unit).await
            {
                sleep(UNIT_POLL_INTERVAL).await;
                unit = manager.load_unit(&unit.name).await?;
            }
            // If the reload ended just before the stop job, the commands would run twice.
            while unit.active_state() == "reloading" && Instant::now() < deadline {
                sleep(UNIT_POLL_INTERVAL).await;
                unit = manager.load_unit(&unit.name).await?;
            }
            let is_busy = matches!(unit.active_state(), "activating" | "reloading" | "refreshing");
            if is_busy && self.needs_stop_commands(&unit).await {
                if unit.is_active() && has_unrepeatable_stop(&unit) {
                    let path = cleanup_unit_path(&unit.name);
                    defer_stop_commands(&unit.name).map_err(UnitError::for_path(&path))?;
                } else {
                    write_cleanup_unit(&unit).await?;
                }
            } else if unit.active_state() == "active" && unit.is_loaded() {
                // The unit has started again since, and systemd is about to run the commands.
                let _ = permit::remove_if_exists(&cleanup_unit_path(&unit.name));
            }
        }
        Ok(())
    }

    /// Makes the next stop repeat the commands that have failed, and returns the reason. Returns
    /// `None` if they cannot be repeated.
    pub(super) async fn record_failed_stop(self, unit: &Unit) -> Option<String> {
        let can_repeat = !unit.stop_commands().any(needs_main_pid)
            && self.settings.drop_in_dir().is_some()
            && !self.settings.is_pacemaker_managed
            && unit.is_worker_service()
            && unit
                .stop_commands()
                .any(|command| command.code == CLD_EXITED && command.status != 0);
        (can_repeat && write_cleanup_unit(unit).await.is_ok())
            .then(|| failed_stop_reason(&unit.name))
    }

    /// Explains why a stop proves nothing while the unit is masked or its file is missing: systemd
    /// reports success without a stop command.
    pub(super) fn missing_commands_reason(self, unit: &Unit) -> Option<String> {
        let (name, state) = (&unit.name, &unit.properties.load_state);
        let may_have_effects = || {
            unit.unit_type() == "service"
                && unit.active_state() != "inactive"
                && self.has_known_escape()
                && baseline_path(self.root).exists()
        };
        (!unit.is_loaded() && (has_cleanup_unit(name) || may_have_effects())).then(|| {
            format!(
                "{name} is {state}, so its stop commands cannot run; restore it, or stop the \
                 service by hand and type: rm -f {} {}",
                baseline_path(self.root).display(),
                cleanup_unit_path(name).display()
            )
        })
    }

    /// Makes the stop commands due if the root has ended and is masked. Such a unit has neither
    /// stop commands nor a failure target, so even the state `inactive` proves nothing.
    pub(super) fn defer_if_masked(self, root: &Unit) -> io::Result<()> {
        // Under Pacemaker, an idle unit has a baseline too.
        let has_run = || {
            (!self.settings.is_pacemaker_managed || root.active_state() == "failed")
                && baseline_path(self.root).exists()
        };
        let is_due = root.properties.load_state == "masked"
            && root.unit_type() == "service"
            && root.is_down()
            && self.has_known_escape()
            && has_run()
            && !has_cleanup_unit(&root.name);
        if is_due { defer_stop_commands(&root.name) } else { Ok(()) }
    }

    fn has_known_escape(self) -> bool {
        matches!(
            self.containment,
            Containment::Uncontained(
                UncontainedReason::Declared | UncontainedReason::UnitEscape(_)
            )
        )
    }

    /// Returns `true` if `unit`, which must be down, still needs its stop commands.
    pub(super) async fn are_due(self, unit: &Unit) -> bool {
        has_cleanup_unit(&unit.name)
            || unit.active_state() == "failed" && self.needs_stop_commands(unit).await
    }

    /// Runs the stop commands that are due. A success clears the state `failed`. Returns the reason
    /// if the unit may still have effects.
    pub(super) async fn run(
        self,
        manager: &ManagerProxy,
        unit: &Unit,
    ) -> zbus::Result<Option<String>> {
        let (name, cleanup_unit, path) =
            (&unit.name, cleanup_unit_name(&unit.name), cleanup_unit_path(&unit.name));
        if has_deferred_stop_commands(name) && has_unrepeatable_stop(unit) {
            stop_failure_target(manager, unit).await?;
            return Ok(Some(format!(
                "{name} has ended without its stop command, which needs $MAINPID; stop the \
                 service by hand and type: systemctl reset-failed {name}; rm {}",
                path.display()
            )));
        }
        if let Err(error) = write_cleanup_unit(unit).await {
            return Ok(Some(format!("cannot run the stop commands of {name}: {error}")));
        }
        // The operator's remedy must work even if the commands hang.
        stop_failure_target(manager, unit).await?;
        tracing::info!(unit = name, "running stop commands that were skipped or have failed");
        let has_ended = if manager.start_unit(&cleanup_unit).await? == "done" {
            manager.reset_failed(name).await?;
            true
        } else {
            let has_exited = manager.load_unit(&cleanup_unit).await?.exec.result == "exit-code";
            manager.reset_failed(&cleanup_unit).await?;
            has_exited && self.had_nothing_to_undo(unit).await
        };
        if has_ended {
            let _ = permit::remove_if_exists(&path); // at worst, the commands run again
        }
        Ok((!has_ended).then(|| failed_stop_reason(name)))
    }

    async fn needs_stop_commands(self, unit: &Unit) -> bool {
        let was_skipped = unit.stop_commands().next().is_some_and(|command| command.code == 0);
        if !was_skipped || !unit.is_worker_service() || !baseline_path(self.root).exists() {
            return false;
        }
        match self.containment {
            Containment::Declared => false,
            Containment::Uncontained(_)
                if unit.exec.remain_after_exit && unit.has_completed_start() =>
            {
                true
            }
            _ if self.has_known_escape() || escape::find_escape_in_unit(unit).is_some() => true,
            // A unit that was found running had its baseline taken after its start, so any new
            // mount or address comes from another service.
            Containment::Assumed | Containment::Uncontained(UncontainedReason::Adopted)
                if unit.has_completed_start() =>
            {
                false
            }
            _ => self.has_effects_since_baseline(unit).await,
        }
    }

    /// Returns `true` if the stop commands failed only because the service was already gone. Tierce
    /// can tell in two cases: the unit's effects (mounts, addresses, login sessions) are visibly
    /// gone, or the unit runs a container client that has exited along with its container.
    async fn had_nothing_to_undo(self, unit: &Unit) -> bool {
        let exec = &unit.exec;
        let only_unmounts = unit.stop_commands().all(|c| Path::new(&c.program).ends_with("umount"));
        let has_crashed = exec.exec_main_status != 0
            && exec.exec_main_exit_timestamp_monotonic
                <= unit.properties.active_exit_timestamp_monotonic;
        let reason = match self.containment {
            Containment::Uncontained(reason) => Some(reason),
            _ => None,
        };
        match escape::find_escape_in_unit(unit).map(UncontainedReason::UnitEscape).or(reason) {
            _ if unit.has_completed_start() && !has_crashed => false,
            _ if only_unmounts => !self.has_effects_since_baseline(unit).await,
            _ if exec.remain_after_exit || reason == Some(UncontainedReason::Declared) => false,
            Some(UncontainedReason::UnitEscape(CgroupEscape::ManagerClient)) => {
                unit.active_state() == "failed" && exec.exec_main_code != CLD_KILLED
            }
            _ => !self.has_effects_since_baseline(unit).await,
        }
    }

    /// Returns `true` if a mount, an address or a session has appeared since the start and still
    /// exists, or if the baseline is unreadable.
    async fn has_effects_since_baseline(self, unit: &Unit) -> bool {
        let content = fs::read(baseline_path(self.root)).unwrap_or_default();
        let Ok(baseline) = serde_json::from_slice::<HostSnapshot>(&content) else { return true };
        let mut others = possibly_running_resources(self.settings);
        // Ignore the mounts among the unit's dependencies, which its stop commands do not undo.
        let as_resource = |name| ResourceSpec::new("dependency", &format!("systemd:{name}"));
        others.extend(unit.dependencies().flat_map(as_resource));
        run_blocking(HostSnapshot::capture).await.escape_since(&baseline, &others).is_some()
    }
}

/// Without the main process, such a command could succeed and do nothing.
fn needs_main_pid(command: &ExecCommand) -> bool {
    command.argv.iter().any(|arg| arg.contains("MAINPID"))
}

/// Returns `true` if a stop command that cannot be repeated may have caused the unit's failure.
/// After a reload, only the main process's late exit shows that systemd has run the command.
pub(super) fn may_have_failed_unrepeatable_stop(unit: &Unit) -> bool {
    let stop_started_at = unit.properties.active_exit_timestamp_monotonic;
    unit.has_completed_start()
        && stop_started_at < unit.exec.exec_main_exit_timestamp_monotonic
        && has_unrepeatable_stop(unit)
}

fn has_unrepeatable_stop(unit: &Unit) -> bool {
    unit.stop_commands().any(|c| needs_main_pid(c) && !only_signals_main_process(&c.argv.join(" ")))
}

/// No reload is needed afterwards, because systemd loads a new unit file on demand.
async fn write_cleanup_unit(unit: &Unit) -> Result<(), UnitError> {
    let unit = unit.clone();
    run_blocking(move || {
        let path = cleanup_unit_path(&unit.name);
        let files = drop_in::original_unit_files(&unit).map(fs::read_to_string);
        let files = files.collect::<io::Result<Vec<_>>>().map_err(UnitError::for_path(&path))?;
        // The file is readable only by root, because the original unit may contain a password.
        let text = render_cleanup_unit(&unit, &files.join("\n"));
        AtomicWrite::volatile().write(&path, text).map_err(UnitError::for_path(&path))
    })
    .await
}

/// The cleanup unit inherits user, environment and sandbox from `files`, the concatenated unit
/// files.
fn render_cleanup_unit(unit: &Unit, files: &str) -> String {
    let lines: Vec<_> = files.lines().filter(|l| !l.trim_start().starts_with(['#', ';'])).collect();
    let (mut settings, mut is_service) = (Vec::new(), false);
    for line in lines.join("\n").replace("\\\n", " ").lines().map(str::trim) {
        if line.starts_with('[') {
            is_service = line == "[Service]";
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_service) {
            let key = match key.trim() {
                "ExecStop" if only_signals_main_process(value) => continue,
                "ExecStop" => "ExecStartPre",
                "ExecStopPost" => "ExecStartPost",
                key if START_ONLY_SETTING_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) => {
                    continue;
                }
                key => key,
            };
            settings.push(format!("{key}={}\n", expand_name_specifiers(value, &unit.name)));
        }
    }
    let timeout = match unit.exec.timeout_stop_usec {
        u64::MAX => "infinity".to_owned(),
        microseconds => format!("{microseconds}us"),
    };
    // With default dependencies or in another slice, the unit could not start during a shutdown.
    format!(
        "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n[Service]\n{}Type=oneshot\n\
         ExecStart=-/bin/true\nSlice=system.slice\nTimeoutStartSec={timeout}\n",
        settings.concat()
    )
}

/// A `kill $MAINPID` command is pointless and fails once the main process is gone.
fn only_signals_main_process(command: &str) -> bool {
    let args: Vec<_> = command.split_whitespace().collect();
    matches!(args[..], [program, .., "$MAINPID" | "${MAINPID}"]
        if Path::new(program).ends_with("kill") && !args.contains(&";"))
}

/// Expands `%n`, `%N`, `%p` and `%P`, which would have different values in the cleanup unit.
fn expand_name_specifiers(value: &str, name: &str) -> String {
    let stem = split_stem_and_type(name).0;
    let prefix = stem.split('@').next().unwrap_or(stem);
    let unescaped = prefix.replace('-', "/");
    let specifiers = [("%n", name), ("%N", stem), ("%p", prefix), ("%P", unescaped.as_str())];
    let expand = |part: &str| {
        specifiers.iter().fold(part.to_owned(), |text, (from, to)| text.replace(from, to))
    };
    value.split("%%").map(expand).collect::<Vec<_>>().join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleanup_unit_keeps_stop_commands_and_drops_start_commands() {
        let unit = Unit { name: "web@1.service".to_owned(), ..Unit::default() };
        let files = "[Unit]\nWants=x\n[Service]\nUser=%p\nExecStart=run \\\n# a\n A=b\n\
                     ExecStartPre=mount\nRestart=always\nExecStop = -stop %n %i %%n\n\
                     [Install]\nAlias=y\n[Service]\nExecStopPost=+umount /%N";
        let expected = "=0\n[Service]\nUser=web\nExecStartPre= -stop web@1.service %i %%n\n\
                        ExecStartPost=+umount /web@1\nType=oneshot\n";
        let text = render_cleanup_unit(&unit, files);
        assert!(text.contains(expected), "{text}");
    }
}
