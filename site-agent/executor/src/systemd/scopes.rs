//! Follows the processes that leave a unit through `su` or `systemd-run --scope`.
//!
//! systemd's stop does not reach these processes, and they cannot be traced to the unit once their
//! parent has exited. Each observation therefore records their scopes on tmpfs, for the last step
//! of the stop.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tierce_sys::fs::AtomicWrite;
use tokio::sync::Semaphore;

use super::escape::find_escapes_in_processes;
use super::group::UnitGroup;
use super::manager::ManagerProxy;
use super::unit::{ExecCommand, Unit, hex_escape_unit_name, split_stem_and_type};
use super::{UnitError, run_blocking};
use crate::containment::CgroupEscape;
use crate::limits::UNIT_EFFECT_ATTRIBUTION_WINDOW;

const SCOPE_RECORD_DIR: &str = "/run/tierce/scopes";
const MAX_SCRIPT_BYTES: u64 = 64 << 10;
const TRANSIENT_UNIT_DIR: &str = "/run/systemd/transient";
/// The prefixes of transient units that do not come from `systemd-run`.
const IGNORED_TRANSIENT_UNIT_PREFIXES: [&str; 9] =
    ["cri-", "crio-", "docker-", "init.", "libpod-", "machine-", "nerdctl-", "session-", "tierce-"];

/// Limits the threads that read unit scripts. Without the limit, each monitor would leave one more
/// thread blocked on a script whose file server is down.
static SCRIPT_READ_SLOTS: Semaphore = Semaphore::const_new(32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum ScopeOwnership {
    /// The scope appeared after the unit's start. Tierce does not stop such a scope, but the
    /// resource does not count as stopped until the scope ends.
    Likely,
    /// The scope has contained a child process of the unit.
    Certain,
}

fn scope_record_path(root: &str) -> PathBuf {
    Path::new(SCOPE_RECORD_DIR).join(hex_escape_unit_name(root))
}

/// Returns `true` if the resource may have processes outside its own units.
pub(crate) fn has_recorded_scopes(root: &str) -> bool {
    scope_record_path(root).exists()
}

fn read_recorded_scopes(root: &str) -> io::Result<BTreeMap<String, ScopeOwnership>> {
    read_scope_record_file(&scope_record_path(root))
}

fn read_scope_record_file(path: &Path) -> io::Result<BTreeMap<String, ScopeOwnership>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        content => Ok(serde_json::from_slice(&content?)?),
    }
}

fn has_certain_owner(scope: &str) -> bool {
    let files = fs::read_dir(SCOPE_RECORD_DIR).into_iter().flatten().flatten();
    let mut records = files.filter_map(|file| read_scope_record_file(&file.path()).ok());
    records.any(|scopes| scopes.get(scope) == Some(&ScopeOwnership::Certain))
}

/// Records the scopes that hold children of the group's services. Returns the first sign that their
/// processes have effects outside their cgroups.
pub(super) async fn record_child_scopes(
    manager: &ManagerProxy,
    root: &str,
    group: &UnitGroup,
) -> Result<Option<CgroupEscape>, UnitError> {
    let mut escape = None;
    for unit in group.units() {
        let cgroup = unit.exec.control_group.clone();
        if cgroup.is_empty() || !unit.is_worker_service() {
            continue;
        }
        let processes = manager.list_processes(&unit.name).await?;
        let evidence = run_blocking(move || find_escapes_in_processes(&cgroup, &processes)).await;
        escape = escape.or(evidence.escape);
        record_scopes(manager, root, evidence.scopes, ScopeOwnership::Certain).await?;
    }
    Ok(escape)
}

/// Adds scopes to the record of a resource, and drops those that have ended.
pub(super) async fn record_scopes(
    manager: &ManagerProxy,
    root: &str,
    names: Vec<String>,
    ownership: ScopeOwnership,
) -> Result<(), UnitError> {
    if names.is_empty() {
        return Ok(());
    }
    let mut scopes: BTreeMap<_, _> = names.into_iter().map(|name| (name, ownership)).collect();
    for (name, earlier) in
        read_recorded_scopes(root).map_err(UnitError::for_path(&scope_record_path(root)))?
    {
        if let Some(ownership) = scopes.get_mut(&name) {
            *ownership = earlier.max(*ownership);
        } else if manager.has_processes(&name).await? {
            scopes.insert(name, earlier);
        }
    }
    let write = || {
        fs::create_dir_all(SCOPE_RECORD_DIR)?;
        AtomicWrite::volatile().write(&scope_record_path(root), serde_json::to_vec(&scopes)?)
    };
    write().map_err(UnitError::for_path(&scope_record_path(root)))
}

/// Explains why a resource whose units are down may still be running. Deletes the record if none of
/// its scopes is left.
pub(super) async fn leftover_scopes_reason(
    manager: &ManagerProxy,
    root: &str,
) -> zbus::Result<Option<String>> {
    let path = scope_record_path(root);
    let Ok(scopes) = read_recorded_scopes(root) else {
        return Ok(Some(format!("stop the scopes of {root} by hand, then: rm {}", path.display())));
    };
    for (name, ownership) in &scopes {
        let is_foreign = *ownership == ScopeOwnership::Likely && has_certain_owner(name);
        if !is_foreign && manager.has_processes(name).await? {
            return Ok(Some(format!(
                "{root} may have left processes; if they are its own: systemctl stop {name}; \
                 if not: rm {}",
                path.display()
            )));
        }
    }
    let _ = fs::remove_file(path); // most resources have no record
    Ok(None)
}

/// Skips scopes whose ownership is only `Likely`.
pub(super) async fn stop_owned_scopes(manager: &ManagerProxy, root: &str) -> zbus::Result<()> {
    for (name, ownership) in read_recorded_scopes(root).unwrap_or_default() {
        if ownership == ScopeOwnership::Certain && manager.has_processes(&name).await? {
            super::actions::ignore_job_refusal(&name, manager.stop_unit(&name).await)?;
        }
    }
    Ok(())
}

/// Also searches the scripts that the commands name, so it blocks on file reads.
pub(super) fn calls_su_or_runuser(unit: &Unit) -> bool {
    unit.commands()
        .map(read_command_and_scripts)
        .any(|text| has_word(&text, "su") || has_word(&text, "runuser"))
}

/// Lists the transient units that started after a member that calls `systemd-run`, and that have
/// processes outside Tierce's slices. This is a heuristic, because systemd does not record who
/// created a unit.
pub(super) async fn find_systemd_run_units(
    manager: &ManagerProxy,
    group: &UnitGroup,
) -> zbus::Result<Vec<String>> {
    let files = fs::read_dir(TRANSIENT_UNIT_DIR).into_iter().flatten().flatten();
    let mut names: Vec<_> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
    names.retain(|name| {
        matches!(split_stem_and_type(name).1, "service" | "scope")
            && !IGNORED_TRANSIENT_UNIT_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            && !group.contains(name)
    });
    if names.is_empty() {
        return Ok(names);
    }
    let reader = SCRIPT_READ_SLOTS.acquire().await;
    let units: Vec<_> = group.units().filter(|unit| start_time_usec(unit) != 0).cloned().collect();
    let launchers: Vec<_> = run_blocking(move || {
        let _reader = reader;
        units.iter().flat_map(possible_systemd_run_callers).collect()
    })
    .await;
    let mut detached = Vec::new();
    for name in names {
        for PossibleSystemdRunCaller { run_period_usec: period, command_and_scripts: text } in
            &launchers
        {
            if may_create_transient_unit(text, &name)
                && manager
                    .list_processes(&name)
                    .await?
                    .iter()
                    .any(|p| !p.cgroup.contains("tierce_"))
                && period.contains(&start_time_usec(&manager.load_unit(&name).await?))
            {
                detached.push(name.clone());
            }
        }
    }
    Ok(detached)
}

fn start_time_usec(unit: &Unit) -> u64 {
    unit.properties.inactive_exit_timestamp_monotonic
}

/// A command of a unit that might call `systemd-run`.
struct PossibleSystemdRunCaller {
    /// The time in which the command can run, in microseconds of the monotonic clock.
    run_period_usec: RangeInclusive<u64>,
    /// The command line, followed by the scripts that it names.
    command_and_scripts: String,
}

/// Blocks on file reads.
fn possible_systemd_run_callers(unit: &Unit) -> Vec<PossibleSystemdRunCaller> {
    let (exec, started_at) = (&unit.exec, start_time_usec(unit));
    let ready_at = unit.properties.active_enter_timestamp_monotonic;
    // Add a margin, because a command can leave `systemd-run` running in the background.
    let margin = UNIT_EFFECT_ATTRIBUTION_WINDOW.start.as_micros() as u64;
    let ready_at = if unit.has_completed_start() { ready_at + margin } else { u64::MAX };
    let early = exec.exec_start_pre.iter().chain(&exec.exec_start_post).map(|c| (ready_at, c));
    let others = exec.exec_start.iter().chain(unit.stop_commands()).map(|c| (u64::MAX, c));
    early
        .chain(others)
        .map(|(end, command)| PossibleSystemdRunCaller {
            run_period_usec: started_at..=end,
            command_and_scripts: read_command_and_scripts(command),
        })
        .collect()
}

/// Returns `true` if a `systemd-run` call in `text` could create the unit `name` outside the
/// caller's slice.
fn may_create_transient_unit(text: &str, name: &str) -> bool {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut calls = lines.filter(|l| has_word(l, "systemd-run") && !has_word(l, "--slice-inherit"));
    calls.any(|call| {
        let args = call.split([' ', '\t', '=', '"', '\'']).filter(|arg| !arg.is_empty());
        let prefix_after = |option| {
            let value = args.clone().skip_while(|arg| *arg != option).nth(1)?;
            value.split(['$', '`']).next()
        };
        match prefix_after("--unit") {
            Some(prefix) => name.starts_with(prefix),
            // Without `--unit`, guess generously: a `-u` may belong to the launched program, and a
            // shell variable may hide the option.
            None => {
                name.starts_with("run-")
                    || prefix_after("-u").is_some_and(|prefix| name.starts_with(prefix))
                    || text.contains(split_stem_and_type(name).0)
            }
        }
    })
}

fn has_word(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c)).any(|token| token == word)
}

/// Blocks on file reads. Each script is truncated to `MAX_SCRIPT_BYTES`.
fn read_command_and_scripts(command: &ExecCommand) -> String {
    let script = |program: &String| {
        let directories = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
        let paths = directories.map(|directory| Path::new(directory).join(program));
        let file = fs::File::open(paths.iter().find(|path| path.is_file())?).ok()?;
        io::read_to_string(file.take(MAX_SCRIPT_BYTES)).ok()
    };
    let mut texts = vec![command.argv.join(" ")];
    texts.extend(command.argv.iter().filter_map(script));
    texts.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_run_call_matches_only_names_it_can_create() {
        for (text, expected) in [
            ("systemd-run work", [true, false]),
            (" # systemd-run work", [false, false]),
            ("systemd-run \\\n --slice-inherit work", [false, false]),
            ("systemd-run --unit=\"job-$n\" work", [false, true]),
            ("systemd-run --unit $name work", [true, true]),
        ] {
            let names = ["run-p7.scope", "job-1.service"];
            assert_eq!(names.map(|name| may_create_transient_unit(text, name)), expected, "{text}");
        }
    }
}
