//! The drop-ins of the server's unit. The documentation of the data drivers lists them.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use tierce_driver_api::{ServiceUnit, StandbyStart};
use tierce_sys::fs::AtomicWrite;

use super::launch::{systemctl, systemctl_within};

pub(super) const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";
const PERSISTENT_UNIT_DIR: &str = "/etc/systemd/system";

/// The helper answers nothing else meanwhile, and a demotion may need it.
const RECONCILE_CALL_TIMEOUT: Duration = Duration::from_millis(500);

const BOOT_FILE: &str = "tierce-boot.conf";
const BLOCK_FILE: &str = "tierce-boot-block.conf";
/// This sorts after `BOOT_FILE`, and so wins.
const RUNTIME_FILE: &str = "tierce-data.conf";

/// Conditions add up, so the drop-in that has replaced Tierce's options does not undo this one.
const BLOCK_CONTENT: &str = "\
# This unit would start a writable server, so Tierce runs the server without it.
[Unit]
ConditionPathExists=!/
";

fn drop_in_path(root: &str, unit_name: &str, file: &str) -> Result<PathBuf> {
    ensure!(!unit_name.contains('/'), "{unit_name} is not the name of a unit");
    Ok(Path::new(root).join(format!("{unit_name}.d")).join(file))
}

/// Returns lines for the section `[Service]`.
pub(super) fn format_standby_start(start: &StandbyStart) -> String {
    match start {
        StandbyStart::Command(words) => {
            format!("ExecStart=\nExecStart=\"{}\"\n", words.join("\" \""))
        }
        StandbyStart::Variable { name, options, required_file } => format!(
            "Environment=\"{name}={options}\"\nExecStartPre=-touch \"{}\"\n",
            required_file.display()
        ),
    }
}

/// `content` lasts until a reboot.
pub(super) fn install_runtime_settings(unit: &ServiceUnit, content: &str) -> Result<()> {
    let path = drop_in_path(RUNTIME_UNIT_DIR, &unit.name, RUNTIME_FILE)?;
    if write_if_missing(&path, content)? {
        // The file's presence must prove that systemd has loaded it.
        systemctl(&["daemon-reload"]).inspect_err(|_| drop(fs::remove_file(path)))?;
    }
    Ok(())
}

/// Like `install_runtime_settings`, but does not wait for a busy systemd.
pub(super) fn reconcile_runtime_settings(unit_name: &str, content: &str) -> Result<()> {
    if write_if_missing(&drop_in_path(RUNTIME_UNIT_DIR, unit_name, RUNTIME_FILE)?, content)? {
        request_daemon_reload();
    }
    Ok(())
}

pub(super) fn is_blocked(unit: &ServiceUnit) -> Result<bool> {
    Ok(drop_in_path(RUNTIME_UNIT_DIR, &unit.name, BLOCK_FILE)?.exists())
}

/// Blocks the unit while neither its options nor the server's own files start a standby. Sets
/// `is_unverified` while systemd does not say which options it has.
pub(super) fn reconcile_boot(
    unit: &ServiceUnit,
    is_config_safe: bool,
    is_unverified: &AtomicBool,
) -> Result<()> {
    let Some(start) = &unit.standby_start else { return Ok(()) };
    let lines = format_standby_start(start);
    let content = format!("# Tierce starts this server as a standby.\n[Service]\n{lines}");
    let written =
        write_if_missing(&drop_in_path(PERSISTENT_UNIT_DIR, &unit.name, BOOT_FILE)?, &content);
    if matches!(written, Ok(true)) {
        request_daemon_reload();
    }
    let properties = (!is_config_safe).then(|| show_start(unit)).transpose();
    is_unverified.store(properties.is_err(), Ordering::Relaxed);
    let is_safe = match properties {
        Ok(properties) => properties.is_none_or(|text| applies_standby_start(&text, start)),
        // A busy systemd changes nothing, and the next call asks again.
        Err(_) => !is_blocked(unit)?,
    };
    let changes = [PERSISTENT_UNIT_DIR, RUNTIME_UNIT_DIR].map(|root| {
        let path = drop_in_path(root, &unit.name, BLOCK_FILE)?;
        if is_safe {
            Ok(path.exists() && fs::remove_file(path).map(|()| true)?)
        } else {
            write_if_missing(&path, BLOCK_CONTENT)
        }
    });
    if changes.iter().any(|change| matches!(change, Ok(true))) {
        request_daemon_reload();
    }
    changes.into_iter().try_for_each(|change| change.map(drop))?;
    ensure!(
        is_safe,
        "its unit is blocked, because it would start a writable server; see: systemctl cat {}",
        unit.name
    );
    // A read-only `/etc` is no fault while the server's own files start a standby.
    if is_config_safe { Ok(()) } else { written.map(drop) }
}

/// Waits only briefly. A slow `systemctl` goes on, because it may not have sent its request yet.
fn request_daemon_reload() {
    let (sender, result) = mpsc::channel();
    let _ =
        thread::Builder::new().spawn(move || sender.send(systemctl(&["daemon-reload"])).is_ok());
    let _ = result.recv_timeout(RECONCILE_CALL_TIMEOUT);
}

fn show_start(unit: &ServiceUnit) -> Result<String> {
    let properties = "ExecStart,Environment,EnvironmentFiles,NeedDaemonReload";
    systemctl_within(RECONCILE_CALL_TIMEOUT, &["show", "-p", properties, "--", &unit.name])
}

/// `properties` is the output of `show_start`.
fn applies_standby_start(properties: &str, start: &StandbyStart) -> bool {
    let values = |key| properties.lines().filter_map(move |line| line.strip_prefix(key));
    let has_text = |key, text: String| values(key).any(|value| value.contains(&text));
    // An edit that systemd has not loaded yet applies at the next boot.
    properties.contains("NeedDaemonReload=no")
        && match start {
            StandbyStart::Command(words) => has_text("ExecStart=", words.join(" ")),
            StandbyStart::Variable { name, options, .. } => {
                let mut files =
                    values("EnvironmentFiles=").filter_map(|value| value.rsplit_once(" ("));
                has_text("ExecStart=", format!("${name}"))
                    && has_text("Environment=", format!("{name}={options}"))
                    && !files.any(|(pattern, _)| may_define(pattern, name))
            }
        }
}

/// `pattern` is a value of `EnvironmentFile=`.
fn may_define(pattern: &str, variable: &str) -> bool {
    match fs::read_to_string(pattern) {
        Ok(text) => text.contains(&format!("{variable}=")),
        Err(error) => error.kind() != ErrorKind::NotFound || pattern.contains(['*', '?', '[']),
    }
}

/// Returns false, and leaves the file alone, if it begins with `content`.
fn write_if_missing(path: &Path, content: &str) -> Result<bool> {
    let is_missing = !fs::read_to_string(path).is_ok_and(|present| present.starts_with(content));
    if is_missing {
        fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| AtomicWrite::durable().keep_permissions().write(path, content))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(is_missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_override_the_options_is_found() {
        let start = StandbyStart::Variable {
            name: "OPTS",
            options: "--read-only".to_owned(),
            required_file: PathBuf::new(),
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let properties = format!(
            "ExecStart={{ argv[]=/bin/db $OPTS ; }}\nEnvironment=A=1 OPTS=--read-only\n\
             EnvironmentFiles={} (ignore_errors=yes)\nNeedDaemonReload=no",
            file.path().display()
        );
        assert!(applies_standby_start(&properties, &start));
        for overridden in
            ["$OPTS", "--read-only", "Reload=no"].map(|text| properties.replace(text, ""))
        {
            assert!(!applies_standby_start(&overridden, &start), "{overridden}");
        }
        assert!(may_define("/etc/default/db-*", "OPTS") && !may_define("/nonexistent", "OPTS"));
        fs::write(&file, "OPTS=--verbose").unwrap();
        assert!(!applies_standby_start(&properties, &start));
    }
}
