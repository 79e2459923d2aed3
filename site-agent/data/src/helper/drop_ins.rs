//! The drop-ins of the server's unit. The documentation of the data drivers lists them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use tierce_driver_api::{ServiceUnit, StandbyStart};
use tierce_sys::fs::AtomicWrite;

use super::launch::systemctl;

pub(super) const RUNTIME_UNIT_DIR: &str = "/run/systemd/system";
const PERSISTENT_UNIT_DIR: &str = "/etc/systemd/system";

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

fn drop_in_path(root: &str, unit: &ServiceUnit, file: &str) -> Result<PathBuf> {
    ensure!(!unit.name.contains('/'), "{} is not the name of a unit", unit.name);
    Ok(Path::new(root).join(format!("{}.d", unit.name)).join(file))
}

/// Returns lines for the section `[Service]`.
pub(super) fn format_standby_start(start: &StandbyStart) -> String {
    match start {
        StandbyStart::Command(words) => {
            format!("ExecStart=\nExecStart=\"{}\"\n", words.join("\" \""))
        }
        StandbyStart::Variable { name, options } => format!("Environment=\"{name}={options}\"\n"),
    }
}

/// `content` lasts until a reboot.
pub(super) fn install_runtime_settings(unit: &ServiceUnit, content: &str) -> Result<()> {
    install(&drop_in_path(RUNTIME_UNIT_DIR, unit, RUNTIME_FILE)?, content)
}

pub(super) fn is_blocked(unit: &ServiceUnit) -> Result<bool> {
    Ok(drop_in_path(RUNTIME_UNIT_DIR, unit, BLOCK_FILE)?.exists())
}

/// Blocks the unit while neither its options nor the server's own files start a standby.
pub(super) fn reconcile_boot(unit: &ServiceUnit, has_boot_rule: bool) -> Result<()> {
    let Some(start) = &unit.standby_start else { return Ok(()) };
    let lines = format_standby_start(start);
    let content = format!("# Tierce starts this server as a standby.\n[Service]\n{lines}");
    let installed = install(&drop_in_path(PERSISTENT_UNIT_DIR, unit, BOOT_FILE)?, &content);
    let is_safe = has_boot_rule || applies_standby_start(&show_start(unit)?, start);
    for root in [RUNTIME_UNIT_DIR, PERSISTENT_UNIT_DIR] {
        let path = drop_in_path(root, unit, BLOCK_FILE)?;
        if !is_safe {
            install(&path, BLOCK_CONTENT)?;
        } else if path.exists() {
            fs::remove_file(path)?;
            systemctl(&["daemon-reload"])?;
        }
    }
    // A read-only `/etc` is no fault while the server's own files have the rule.
    if has_boot_rule { Ok(()) } else { installed }
}

fn show_start(unit: &ServiceUnit) -> Result<String> {
    systemctl(&["show", "-p", "ExecStart,Environment,EnvironmentFiles", "--", &unit.name])
}

/// `properties` is the output of `show_start`.
fn applies_standby_start(properties: &str, start: &StandbyStart) -> bool {
    let values = |key| properties.lines().filter_map(move |line| line.strip_prefix(key));
    let has_text = |key, text: String| values(key).any(|value| value.contains(&text));
    match start {
        StandbyStart::Command(words) => has_text("ExecStart=", words.join(" ")),
        StandbyStart::Variable { name, options } => {
            let files = values("EnvironmentFiles=").filter_map(|value| value.rsplit_once(" ("));
            let mut contents = files.filter_map(|(path, _)| fs::read_to_string(path).ok());
            has_text("ExecStart=", format!("${name}"))
                && has_text("Environment=", format!("{name}={options}"))
                && !contents.any(|text| text.contains(&format!("{name}=")))
        }
    }
}

/// Leaves a drop-in alone if it begins with `content`.
fn install(path: &Path, content: &str) -> Result<()> {
    if !fs::read_to_string(path).is_ok_and(|present| present.starts_with(content)) {
        fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| AtomicWrite::durable().keep_permissions().write(path, content))
            .with_context(|| format!("cannot write {}", path.display()))?;
        systemctl(&["daemon-reload"]).inspect_err(|_| drop(fs::remove_file(path)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_to_override_the_options_is_found() {
        let start = StandbyStart::Variable { name: "OPTS", options: "--read-only" };
        let file = tempfile::NamedTempFile::new().unwrap();
        let properties = format!(
            "ExecStart={{ argv[]=/bin/db $OPTS ; }}\nEnvironment=A=1 OPTS=--read-only\n\
             EnvironmentFiles={} (ignore_errors=yes)",
            file.path().display()
        );
        assert!(applies_standby_start(&properties, &start));
        for overridden in ["$OPTS", "--read-only"].map(|text| properties.replace(text, "")) {
            assert!(!applies_standby_start(&overridden, &start), "{overridden}");
        }
        fs::write(&file, "OPTS=--verbose").unwrap();
        assert!(!applies_standby_start(&properties, &start));
    }
}
