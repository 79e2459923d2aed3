//! Runs the stop commands that systemd has skipped (C3).
//!
//! systemd skips `ExecStop=` after a crash, and after a start that has failed or was interrupted.
//! A reload also makes it forget that a stop command has failed. An uncontained unit may then still
//! have its mount or its container. No call runs these commands later, so Tierce starts a copy of
//! the unit that has them as its start commands.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::libc::CLD_KILLED;
use tierce_sys::fs::AtomicWrite;

use super::escape::{self, Snapshot};
use super::group::Group;
use super::manager::Manager;
use super::unit::{Unit, encode_name, split_name};
use super::{UnitError, blocking, drop_in, permit, running_resources};
use crate::containment::{Containment, Escape, Reason};
use crate::settings::Settings;
use crate::spec::ResourceSpec;

/// It has the machine's state before each start whose stop is not proven yet.
const BASELINES: &str = "/run/tierce/baselines";

/// The prefixes of the settings that concern only the start or the main process.
const OMITTED_SETTINGS: [&str; 12] = [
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
    Path::new(BASELINES).join(encode_name(root))
}

/// Keeps an older baseline, because the effects of that start may still exist.
pub(super) fn save_baseline(root: &str, baseline: &Snapshot) -> Result<(), UnitError> {
    let path = baseline_path(root);
    let write = || {
        fs::create_dir_all(BASELINES)?;
        AtomicWrite::volatile().write(&path, serde_json::to_vec(baseline)?)
    };
    if path.exists() { Ok(()) } else { write().map_err(UnitError::at(&path)) }
}

fn copy_name(unit: &str) -> String {
    format!("tierce-stop-{unit}")
}

fn copy_path(unit: &str) -> PathBuf {
    Path::new(drop_in::RUNTIME).join(copy_name(unit))
}

/// Whether a stop has interrupted the unit's start, and its stop commands are still due.
pub(super) fn is_prepared(unit: &str) -> bool {
    copy_path(unit).exists()
}

/// The skipped stop commands of one resource.
#[derive(Clone, Copy)]
pub(super) struct Cleanup<'a> {
    pub(super) settings: &'a Settings,
    pub(super) root: &'a str,
    pub(super) containment: Containment,
}

impl Cleanup<'_> {
    /// Must precede the stop jobs. An interrupted start can end as `inactive`, without any trace.
    pub(super) async fn prepare(self, group: &Group) -> Result<(), UnitError> {
        for unit in group.units() {
            if unit.state() == "activating" && self.needs_stop_commands(unit).await {
                write_copy(unit).await?;
            }
        }
        Ok(())
    }

    /// Whether a unit that is down still needs its stop commands.
    pub(super) async fn is_due(self, unit: &Unit) -> bool {
        is_prepared(&unit.name) || unit.state() == "failed" && self.needs_stop_commands(unit).await
    }

    /// Runs the stop commands of a unit that is down, if they are due. A success clears the
    /// state `failed`. Returns the reason if the unit may still have effects.
    pub(super) async fn run(self, manager: &Manager, unit: &Unit) -> zbus::Result<Option<String>> {
        if !self.is_due(unit).await {
            return Ok(None);
        }
        let (name, copy, path) = (&unit.name, copy_name(&unit.name), copy_path(&unit.name));
        if let Err(error) = write_copy(unit).await {
            return Ok(Some(format!("cannot run the stop commands of {name}: {error}")));
        }
        tracing::info!(unit = name, "running the stop commands that systemd has skipped");
        let has_ended = if manager.start(&copy).await? == "done" {
            manager.reset_failed(name).await?;
            true
        } else {
            let has_exited = manager.load(&copy).await?.exec.result == "exit-code";
            manager.reset_failed(&copy).await?;
            has_exited && self.had_nothing_to_undo(unit).await
        };
        let remedy = if has_ended || unit.state() == "failed" {
            let _ = permit::remove_file(&path); // at worst, the commands run again
            format!("systemctl reset-failed {name}")
        } else {
            format!("rm {}", path.display())
        };
        Ok((!has_ended).then(|| {
            format!("a stop command of {name} has failed; stop the service by hand, then: {remedy}")
        }))
    }

    async fn needs_stop_commands(self, unit: &Unit) -> bool {
        let was_skipped = unit.stop_commands().next().is_some_and(|command| command.code == 0);
        if !was_skipped || !unit.is_worker() || !baseline_path(self.root).exists() {
            return false;
        }
        match self.containment {
            Containment::Declared => false,
            Containment::Uncontained(Reason::Declared | Reason::Unit(_)) => true,
            _ if escape::from_unit(unit).is_some() => true,
            // An adopted unit's baseline is younger than its start, so it shows only others' work.
            Containment::Assumed | Containment::Uncontained(Reason::Adopted)
                if unit.has_completed_start() =>
            {
                false
            }
            _ => self.has_visible_effects(unit).await,
        }
    }

    /// Whether the stop commands have failed only because the service was gone already. Tierce can
    /// tell that for the effects that it sees, and for a client that has ended with its container.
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
        match escape::from_unit(unit).map(Reason::Unit).or(reason) {
            _ if unit.has_completed_start() && !has_crashed => false,
            _ if only_unmounts => !self.has_visible_effects(unit).await,
            _ if exec.remain_after_exit || reason == Some(Reason::Declared) => false,
            Some(Reason::Unit(Escape::ManagerClient)) => {
                unit.state() == "failed" && exec.exec_main_code != CLD_KILLED
            }
            _ => !self.has_visible_effects(unit).await,
        }
    }

    /// Whether a mount, an address or a session has appeared since the start, and still exists.
    async fn has_visible_effects(self, unit: &Unit) -> bool {
        let content = fs::read(baseline_path(self.root)).unwrap_or_default();
        let Ok(baseline) = serde_json::from_slice::<Snapshot>(&content) else { return true };
        let mut others = running_resources(self.settings);
        // The stop commands do not undo the unit's dependencies.
        let as_resource = |name| ResourceSpec::new("dependency", &format!("systemd:{name}"));
        others.extend(unit.dependencies().flat_map(as_resource));
        blocking(Snapshot::take).await.escape_since(&baseline, &others).is_some()
    }
}

/// systemd loads a new unit without a reload.
async fn write_copy(unit: &Unit) -> Result<(), UnitError> {
    let unit = unit.clone();
    blocking(move || {
        let path = copy_path(&unit.name);
        let files = drop_in::own_files(&unit).map(fs::read_to_string);
        let files = files.collect::<io::Result<Vec<_>>>().map_err(UnitError::at(&path))?;
        // Only root may read it, because the original may hide a password.
        let text = copy_text(&unit, &files.join("\n"));
        AtomicWrite::volatile().write(&path, text).map_err(UnitError::at(&path))
    })
    .await
}

/// The copy keeps the user, the environment and the sandbox that `files` give the unit.
fn copy_text(unit: &Unit, files: &str) -> String {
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
                key if OMITTED_SETTINGS.iter().any(|prefix| key.starts_with(prefix)) => continue,
                key => key,
            };
            settings.push(format!("{key}={}\n", expand_name(value, &unit.name)));
        }
    }
    let timeout = match unit.exec.timeout_stop_usec {
        u64::MAX => "infinity".to_owned(),
        microseconds => format!("{microseconds}us"),
    };
    // With default dependencies or in another slice, it could not start during a shutdown.
    format!(
        "[Unit]\nDefaultDependencies=no\nStartLimitIntervalSec=0\n[Service]\n{}Type=oneshot\n\
         ExecStart=-/bin/true\nSlice=system.slice\nTimeoutStartSec={timeout}\n",
        settings.concat()
    )
}

/// Such a command fails once the main process is gone, and has nothing left to do.
fn only_signals_main_process(command: &str) -> bool {
    let words: Vec<_> = command.split_whitespace().collect();
    matches!(words[..], [program, .., "$MAINPID" | "${MAINPID}"]
        if Path::new(program).ends_with("kill") && !words.contains(&";"))
}

/// Expands the specifiers that would have other values in the copy.
fn expand_name(value: &str, name: &str) -> String {
    let stem = split_name(name).0;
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
    fn the_copy_has_the_stop_commands_and_their_context_but_starts_nothing() {
        let unit = Unit { name: "web@1.service".to_owned(), ..Unit::default() };
        let files = "[Unit]\nWants=x\n[Service]\nUser=%p\nExecStart=run \\\n# a\n A=b\n\
                     ExecStartPre=mount\nRestart=always\nExecStop = -stop %n %i %%n\n\
                     [Install]\nAlias=y\n[Service]\nExecStopPost=+umount /%N";
        let expected = "=0\n[Service]\nUser=web\nExecStartPre= -stop web@1.service %i %%n\n\
                        ExecStartPost=+umount /web@1\nType=oneshot\n";
        let text = copy_text(&unit, files);
        assert!(text.contains(expected), "{text}");
    }
}
