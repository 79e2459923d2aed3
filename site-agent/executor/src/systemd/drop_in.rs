//! The drop-ins that bind a group of units to its permit and its slice. All functions block.
//!
//! They are in /etc, because systemd starts enabled units before the agent. They are also the only
//! record of the units that Tierce has to give back.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use tierce_sys::fs::AtomicWrite;
use tierce_sys::process::Runner;

use super::group::{Group, Member, Role};
use super::unit::{Unit, encode_name, split_name};
use super::{RESOURCES_TARGET, UnitError, permit};
use crate::limits::UNIT_RELEASE;

pub(super) const PERSISTENT: &str = "/etc/systemd/system";
pub(super) const RUNTIME: &str = "/run/systemd/system";
/// It sorts after the `override.conf` of `systemctl edit`.
pub(super) const FILE_NAME: &str = "zz-tierce.conf";
/// A unit without a ticket gets only this file.
const ORDER_FILE_NAME: &str = "50-tierce.conf";
const STAMP_UNIT: &str = "tierce-stamp@%n.service";
const DEFAULT_SLICE: &str = "system.slice";

/// The drop-ins of one resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DropIns {
    pub(super) slice: String,
    /// The text for each unit.
    pub(super) texts: BTreeMap<String, String>,
    /// The values of `Restart=` that the texts override, by unit.
    pub(super) restart_policies: BTreeMap<String, String>,
    /// The root's main name, if it wants a restart after an exit without an error.
    pub(super) exit_watch: Option<String>,
}

impl DropIns {
    /// The resource's slice nests in the slice of its service, whose limits therefore still apply.
    /// Spaces separate the names in `tickets`.
    pub(super) fn new(owner: &str, root: &str, tickets: &str, group: &Group) -> Self {
        let workers: Vec<_> = group.units().filter(|unit| unit.is_worker()).collect();
        let leaf = slice_leaf(root);
        let parent = parent_slice(&workers, &leaf);
        let current = group.units().map(|unit| &unit.exec.slice).find(|s| s.ends_with(&leaf));
        let slice = match (current, split_name(&parent).0) {
            // The egress rule of a running resource hangs on its present slice.
            (Some(current), _) if permit::path(root).exists() => current.clone(),
            (_, "-") => leaf.clone(),
            (_, parent) => format!("{parent}-{leaf}"),
        };
        let header = format!(
            "# Tierce manages this unit, and restores this file. To get the unit back, remove its\n\
             # resource, or stop the agent and run: tierce-agent release-units\n\
             [Unit]\nX-TierceOwner={owner}\nX-TierceRoot={root}\nX-TierceTickets={tickets}\n"
        );
        let shares = workers.first().map(|unit| shares(unit)).unwrap_or_default();
        let restart = configured_value(group.root(), "Restart");
        let exit_watch = matches!(restart.as_deref(), Some("always" | "on-success"))
            .then(|| group.root().name.clone());
        // Without a reference, systemd would unload the inactive unit, and forget its exit.
        let reference =
            exit_watch.as_ref().map(|name| format!("Before={name}\n")).unwrap_or_default();
        let mut texts =
            BTreeMap::from([(slice.clone(), format!("{header}{reference}[Slice]\n{shares}"))]);
        for member in &group.members {
            let name = match (member.role, member.unit.name.split_once('@')) {
                (Role::Connection, Some((prefix, _))) => format!("{prefix}@.service"),
                _ => member.unit.name.clone(),
            };
            let joins = configured_slice(&member.unit, &leaf).is_none_or(|own| own == parent);
            let own = settings(root, group, member, joins.then_some(&slice));
            texts.insert(name, format!("{header}{own}"));
            if let Some(template) = owned_template(group, member) {
                let instance = Member { role: Role::Auxiliary, ..member.clone() };
                let common = settings(root, group, &instance, joins.then_some(&slice));
                texts.insert(template, format!("{header}{common}"));
            }
        }
        let policy = |unit: &Unit| Some((unit.name.clone(), configured_value(unit, "Restart")?));
        Self {
            slice,
            texts,
            exit_watch,
            restart_policies: group.units().filter_map(policy).collect(),
        }
    }
}

/// The member's template, if that makes each future instance a part of the group.
fn owned_template(group: &Group, Member { unit, role }: &Member) -> Option<String> {
    let (prefix, _) = unit.name.split_once('@').filter(|_| *role != Role::Root)?;
    let template = format!("{prefix}@.{}", unit.kind());
    let files = own_files(unit).rev().filter(|path| path.contains(&template));
    let owners = files.flat_map(fs::read_to_string).find_map(|text| last_value(&text, "PartOf"))?;
    owners.split(' ').all(|owner| group.contains(owner)).then_some(template)
}

/// The last part of the name of a resource's slice.
pub(crate) fn slice_leaf(root: &str) -> String {
    format!("tierce_{}.slice", encode_name(root))
}

fn settings(root: &str, group: &Group, member: &Member, slice: Option<&str>) -> String {
    let Member { unit, role } = member;
    let slice = slice.map(|slice| format!("Slice={slice}\n")).unwrap_or_default();
    // A mount stays outside the slice, because it may need the network to unmount.
    let section = match unit.kind() {
        "service" => format!("[Service]\n{slice}Restart=no\nRestartForceExitStatus=\n"),
        "socket" => format!("[Socket]\n{slice}"),
        // Without a fresh stamp, systemd catches up on all that was due since this machine last ran
        // or started the timer, so a new holder would repeat a job.
        "timer" if needs_stamp(unit) => {
            format!("Requires={STAMP_UNIT}\nAfter={STAMP_UNIT}\n[Timer]\nPersistent=yes\n")
        }
        "timer" => "[Timer]\nPersistent=no\n".to_owned(),
        _ => String::new(),
    };
    let on_failure = member.failure_marker().map(|marker| format!("OnFailure={marker}\n"));
    let section = on_failure.unwrap_or_default() + &section;
    // Disabling any other member would take it out of its target.
    let disable = *role == Role::Root || group.is_enabled(unit);
    // With one shared check, a slow stop of any unit would delay the starts of all others.
    format!(
        "X-TierceDisable={disable}\nConditionPathExists={}\nRequires=tierce-lease@%n.service\n\
         After=tierce-lease@%n.service\nBefore={RESOURCES_TARGET}\nRefuseManualStart=no\n\
         RefuseManualStop=no\n{section}",
        permit::path(root).display()
    )
}

/// A stamp would cancel a run that counts from the boot, and the intervals that follow that run.
fn needs_stamp(timer: &Unit) -> bool {
    let has = |key| configured_value(timer, key).is_some_and(|value| !value.is_empty());
    has("OnCalendar") && !has("OnBootSec") && !has("OnStartupSec")
}

/// These settings count only among siblings, so the slice must repeat them.
fn shares(Unit { exec, .. }: &Unit) -> String {
    let shares = [
        ("CPUWeight", exec.cpu_weight),
        ("IOWeight", exec.io_weight),
        ("MemoryMin", exec.memory_min),
        ("MemoryLow", exec.memory_low),
    ];
    let set = shares.iter().filter(|(_, value)| !matches!(*value, 0 | u64::MAX));
    set.map(|(key, value)| format!("{key}={value}\n")).collect::<Vec<_>>().concat()
}

/// The slice in which the first service would run without Tierce.
fn parent_slice(workers: &[&Unit], leaf: &str) -> String {
    let common_template = || {
        let (prefix, _) = workers.first()?.name.split_once('@')?;
        let is_common = workers.iter().all(|unit| unit.name.split('@').next() == Some(prefix));
        is_common.then(|| format!("system-{}.slice", prefix.replace('-', "\\x2d")))
    };
    let configured = workers.first().and_then(|unit| configured_slice(unit, leaf));
    configured.or_else(common_template).unwrap_or_else(|| DEFAULT_SLICE.to_owned())
}

/// Reads a setting from the unit's files, because Tierce's drop-in hides it from the property.
fn configured_value(unit: &Unit, key: &str) -> Option<String> {
    own_files(unit).rev().find_map(|path| last_value(&fs::read_to_string(path).ok()?, key))
}

/// The paths of the unit's files without Tierce's drop-in. A later one overrides an earlier one.
pub(super) fn own_files(unit: &Unit) -> impl DoubleEndedIterator<Item = &String> {
    let paths = [&unit.properties.fragment_path].into_iter().chain(&unit.properties.drop_in_paths);
    paths.filter(|path| !path.ends_with(FILE_NAME))
}

fn configured_slice(unit: &Unit, leaf: &str) -> Option<String> {
    let slice = configured_value(unit, "Slice")?;
    if slice.contains('%') {
        // Only systemd can expand specifiers.
        return Some(unit.exec.slice.replace(&format!("-{leaf}"), ".slice"));
    }
    (split_name(&slice).1 == "slice").then_some(slice)
}

fn last_value(text: &str, key: &str) -> Option<String> {
    let mut settings = text.lines().rev().filter_map(|line| line.split_once('='));
    settings.find(|(name, _)| name.trim() == key).map(|(_, value)| value.trim().to_owned())
}

/// Whether systemd has loaded the unit's drop-in, but a later one has undone it.
pub(super) fn is_overridden(unit: &Unit) -> bool {
    let mut paths = unit.properties.drop_in_paths.iter();
    let has_later_file = paths.any(|path| path.ends_with(FILE_NAME)) && paths.next().is_some();
    let restarts = !matches!(unit.exec.restart.as_str(), "" | "no");
    unit.is_loaded() && has_later_file && (restarts || permit::required_by(unit).is_none())
}

/// Whether the unit that the drop-ins require is installed.
pub(super) fn has_lease_check() -> bool {
    ["/usr/lib", "/lib", "/usr/local/lib", "/etc"]
        .iter()
        .any(|prefix| Path::new(prefix).join("systemd/system/tierce-lease@.service").exists())
}

/// Writes the drop-in unless it is intact, and returns whether it has written it.
pub(super) fn ensure(directory: &str, unit: &str, text: &str) -> Result<bool, UnitError> {
    let path = Path::new(directory).join(format!("{unit}.d/{FILE_NAME}"));
    if fs::read(&path).is_ok_and(|content| content == text.as_bytes()) {
        return Ok(false);
    }
    write(&path, text).map(|()| true)
}

pub(super) fn order_before_agent(directory: &Path, unit: &str) -> Result<(), UnitError> {
    let text =
        format!("# Tierce stops this unit at shutdown.\n[Unit]\nBefore={RESOURCES_TARGET}\n");
    write(&directory.join(format!("{unit}.d/{ORDER_FILE_NAME}")), &text)
}

fn write(path: &Path, text: &str) -> Result<(), UnitError> {
    // systemd warns of the modes that the agent's umask gives.
    let write = || {
        if let Some(directory) = path.parent().filter(|directory| !directory.exists()) {
            fs::create_dir_all(directory)?;
            fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        }
        AtomicWrite::durable().write(path, text)?;
        fs::set_permissions(path, Permissions::from_mode(0o644))
    };
    write().map_err(UnitError::at(path))
}

/// A drop-in on this machine.
#[derive(Clone, Debug)]
pub(super) struct Installed {
    path: PathBuf,
    pub(super) unit: String,
    pub(super) owner: String,
    pub(super) root: String,
    pub(super) tickets: Vec<String>,
    disable: bool,
}

impl Installed {
    pub(super) fn list() -> Vec<Self> {
        let entries = [PERSISTENT, RUNTIME].into_iter().flat_map(fs::read_dir).flatten().flatten();
        let parse = |entry: fs::DirEntry| {
            let unit = entry.file_name().to_str()?.strip_suffix(".d")?.to_owned();
            let path = entry.path().join(FILE_NAME);
            let text = fs::read_to_string(&path).ok()?;
            Some(Self {
                path,
                unit,
                owner: last_value(&text, "X-TierceOwner")?,
                root: last_value(&text, "X-TierceRoot")?,
                tickets: last_value(&text, "X-TierceTickets")?
                    .split(' ')
                    .map(String::from)
                    .collect(),
                disable: last_value(&text, "X-TierceDisable").is_some_and(|value| value == "true"),
            })
        };
        entries.filter_map(parse).collect()
    }

    pub(super) fn remove(&self) -> Result<(), UnitError> {
        permit::remove_file(&self.path)?;
        // The directory stays if it has the administrator's files.
        let _ = self.path.parent().map(fs::remove_dir);
        Ok(())
    }
}

/// Gives all managed units back, stopped and disabled. After an error, they remain unable to start.
pub fn release_units() -> Result<(), UnitError> {
    release(&Installed::list())
}

/// Uses systemctl, which also disables init scripts, and works without a running systemd.
pub(super) fn release(drop_ins: &[Installed]) -> Result<(), UnitError> {
    const NOT_LOADED: i32 = 5;
    let needs_systemd = !drop_ins.is_empty() && Path::new(RUNTIME).is_dir();
    let failure = |unit: &str, output: &Output| UnitError::Release {
        unit: unit.to_owned(),
        reason: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
    };
    for Installed { unit, root, disable, .. } in drop_ins {
        permit::revoke_permit(root);
        if needs_systemd {
            let output = systemctl(&["stop", "--", &unit.replace("@.", "@*.")])?;
            if !matches!(output.status.code(), Some(0 | NOT_LOADED)) {
                return Err(failure(unit, &output));
            }
        }
        // The command also fails for a unit that no longer exists.
        if *disable
            && let output = systemctl(&["disable", "--no-reload", "--", unit])?
            && !output.status.success()
            && systemctl(&["is-enabled", "--", unit])?.stdout == b"enabled\n"
        {
            return Err(failure(unit, &output));
        }
    }
    for drop_in in drop_ins {
        drop_in.remove()?;
        let order = format!("{RUNTIME}/{}.d/{ORDER_FILE_NAME}", drop_in.unit);
        permit::remove_file(Path::new(&order))?;
    }
    if needs_systemd {
        systemctl(&["daemon-reload"])?;
    }
    Ok(())
}

fn systemctl(arguments: &[&str]) -> Result<Output, UnitError> {
    let mut command = Command::new("systemctl");
    command.args(arguments).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    let output = Runner::new(UNIT_RELEASE).blocking_output(&mut command);
    output.map_err(UnitError::at(Path::new("systemctl")))
}
