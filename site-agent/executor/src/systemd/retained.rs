//! Keeps the definition of a unit that is masked or deleted before its stop is proven (C3).
//!
//! At its next reload, systemd would forget the stop commands and the relations of such a unit, and
//! then report a clean stop. So Tierce saves a copy of each managed unit's file. During that same
//! reload, `tierce-unit-generator` puts the copy in the file's place. The unit is then *retained*:
//! it stops as usual, whoever stops it, but it cannot start.

use std::path::{Path, PathBuf};
use std::{fs, io};

use tierce_sys::fs::AtomicWrite;

use super::cleanup::baseline_path;
use super::escape::find_escape_in_group;
use super::group::{MemberRole, UnitGroup, UnitGroupMember};
use super::unit::{Unit, hex_escape_unit_name};
use crate::containment::Containment;
use crate::outcome::{Outcome, Status};

const SAVED_UNIT_DIR: &str = "/run/tierce/unit-files";
/// Makes the generator ignore the copies in the same directory.
const CONTAINED_MARKER: &str = ".contained";
/// No such unit exists, so systemd refuses a restart before it stops anything, as with a mask.
const START_BLOCKER_UNIT: &str = "tierce-masked-or-deleted.target";

pub(super) fn is_retained(unit: &Unit) -> bool {
    unit.properties.requires.iter().any(|name| name == START_BLOCKER_UNIT)
}

pub(super) fn not_installed_outcome(unit: &str) -> Outcome {
    let reason = format!("{unit} is masked or deleted; restore it, then: systemctl daemon-reload");
    Outcome::with_reason(Status::NotInstalled, reason)
}

fn saved_dir(root: &str) -> PathBuf {
    Path::new(SAVED_UNIT_DIR).join(hex_escape_unit_name(root))
}

fn saved_name(member: &UnitGroupMember) -> String {
    match (member.role, member.unit.name.split_once('@')) {
        (MemberRole::Connection, Some((prefix, _))) => format!("{prefix}@.service"),
        _ => member.unit.name.clone(),
    }
}

/// Returns `true` if the member runs, but was masked or deleted before Tierce could retain it.
/// Nothing then shows whether it has stop commands, further members or effects outside its cgroup.
pub(super) fn has_unknown_definition(root: &str, member: &UnitGroupMember) -> bool {
    let unit = &member.unit;
    let is_known =
        || baseline_path(root).exists() && saved_dir(root).join(saved_name(member)).exists();
    matches!(unit.unit_type(), "service" | "target")
        && unit.is_active()
        && !unit.is_loaded()
        && !is_known()
}

/// A contained group needs no stop commands, so its masks stay visible to package scripts. It keeps
/// its copies, because an escape may be found later.
pub(super) fn record_containment(root: &str, group: &UnitGroup, containment: Containment) {
    let dir = saved_dir(root);
    let marker = dir.join(CONTAINED_MARKER);
    let is_contained = containment == Containment::Declared
        || containment == Containment::Assumed && find_escape_in_group(group).is_none();
    // The next action repeats a failed update.
    let _ = if is_contained {
        fs::create_dir_all(dir).and_then(|()| fs::write(marker, ""))
    } else {
        fs::remove_file(marker)
    };
}

/// The group must be stopped. Its start saves the files that still exist.
pub(super) fn remove_unit_files(root: &str) {
    let _ = fs::remove_dir_all(saved_dir(root)); // absent for a unit without a ticket
}

/// The group must be stopped. Intact members keep their copies, because Pacemaker may start them
/// at any time.
pub(super) fn prune_unit_files(root: &str, group: &UnitGroup) {
    prune_dir(&saved_dir(root), group);
}

fn prune_dir(dir: &Path, group: &UnitGroup) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_intact = group.members.iter().any(|member| {
            saved_name(member) == name && member.unit.is_loaded() && !is_retained(&member.unit)
        });
        if !is_intact && !name.starts_with('.') {
            let _ = fs::remove_file(entry.path()); // the next monitor tries again
        }
    }
}

/// Does blocking I/O. After a failure, `cleanup` still defers the stop commands of a masked unit.
pub(super) fn save_unit_files(root: &str, group: &UnitGroup) {
    let dir = saved_dir(root);
    for member in &group.members {
        let name = saved_name(member);
        if let Err(error) = save_unit_file(&dir, &name, &member.unit) {
            tracing::warn!(
                unit = name.as_str(),
                %error,
                "cannot save the unit's file; a mask would skip its stop commands"
            );
        }
    }
}

/// Keeps the previous copy if the file is already masked or gone.
fn save_unit_file(dir: &Path, name: &str, unit: &Unit) -> io::Result<()> {
    // The kernel shows whether a mount or a swap area has stopped.
    if !unit.is_loaded() || is_retained(unit) || matches!(unit.unit_type(), "mount" | "swap") {
        return Ok(());
    }
    let (fragment, source) = (&unit.properties.fragment_path, &unit.properties.source_path);
    let original = match fs::read(fragment) {
        Ok(content) if !content.is_empty() => content,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => return Ok(()),
    };
    // The generator reads the two paths. A start through `Wants=` can ignore the missing
    // requirement, but not the condition.
    let header = format!(
        "# {fragment}\n# {source}\n[Unit]\nRequires={START_BLOCKER_UNIT}\nConditionPathExists=!/\n"
    );
    let (path, copy) = (dir.join(name), [header.into_bytes(), original].concat());
    if fs::read(&path).is_ok_and(|previous| previous == copy) {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    AtomicWrite::volatile().write(&path, copy)?;
    // A unit may contain a password, but systemd warns at each load of a private file.
    fs::set_permissions(&path, fs::metadata(fragment)?.permissions())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_unit_without_file_or_copy_has_unknown_definition() {
        for (name, load_state, active_state, expected) in [
            ("unseen.service", "masked", "active", true),
            ("unseen.service", "masked", "inactive", false),
            ("unseen.service", "loaded", "active", false),
            ("unseen.mount", "masked", "active", false),
        ] {
            let mut unit = Unit { name: name.to_owned(), ..Unit::default() };
            unit.properties.load_state = load_state.into();
            unit.properties.active_state = active_state.into();
            let group = UnitGroup::from_root(unit);
            assert_eq!(has_unknown_definition(name, &group.members[0]), expected);
        }
    }

    #[test]
    fn masked_or_deleted_unit_is_retained_until_restored_or_stopped() {
        let temp = tempfile::tempdir().unwrap();
        let path = |name: &str| temp.path().join(name);
        let write = |name: &str, text: &str| {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        };
        let remove = |name: &str| fs::remove_file(path(name)).unwrap();
        let (file, mask) = ("vendor/a.service", "etc/systemd/system/a.service");
        let baseline = "run/tierce/baselines/a.service";
        for name in [file, baseline, "etc/systemd/system/a.service.d/zz-tierce.conf"] {
            write(name, "[Service]\nExecStop=halt\n");
        }
        let mut unit = Unit { name: "a.service".to_owned(), ..Unit::default() };
        unit.properties.load_state = "loaded".to_owned();
        unit.properties.fragment_path = path(file).display().to_string();
        let generator = include_str!("../../../../deploy/tierce-unit-generator");
        let generator = generator.replace("/run", "run").replace("/etc", "etc");
        let script = format!("mkdir early late\n{generator}grep -rl halt $2 $3; rm -r early late");
        let reload = || {
            save_unit_file(&path("run/tierce/unit-files/a.service"), &unit.name, &unit).unwrap();
            let mut command = std::process::Command::new("sh");
            command.args(["-c", script.as_str(), "sh", "normal", "early", "late"]);
            command.current_dir(temp.path());
            let runner =
                tierce_sys::process::ProgramRunner::new(crate::limits::UNIT_RELEASE_TIMEOUT);
            String::from_utf8(runner.blocking_output(&mut command).unwrap().stdout).unwrap()
        };
        write(mask, "");
        assert_eq!(reload(), "early/a.service\n");
        let marker = format!("run/tierce/unit-files/a.service/{CONTAINED_MARKER}");
        write(&marker, "");
        assert_eq!(reload(), "");
        remove(&marker);
        remove(mask);
        assert_eq!(reload(), "");
        remove(file);
        assert_eq!(reload(), "late/a.service\n");
        remove(baseline);
        assert_eq!(reload(), "");
        write(baseline, "");
        let dir = path("run/tierce/unit-files/a.service");
        prune_dir(&dir, &UnitGroup::from_root(unit.clone()));
        assert_eq!(reload(), "late/a.service\n");
        prune_dir(&dir, &UnitGroup::from_root(Unit::default()));
        assert_eq!(reload(), "");
    }
}
