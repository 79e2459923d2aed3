//! Follows the processes that leave a unit through `su` or `systemd-run --scope`.
//!
//! systemd's stop does not reach them, and their link to the unit ends with their parent. So each
//! observation records their scopes on tmpfs, and the stop ends with these scopes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tierce_sys::fs::AtomicWrite;
use tokio::sync::Semaphore;

use super::group::Group;
use super::manager::Manager;
use super::unit::{ExecCommand, Unit, encode_name, split_name};
use super::{UnitError, blocking};
use crate::limits::UNIT_STARTUP;

const DIRECTORY: &str = "/run/tierce/scopes";
const MAX_SCRIPT_BYTES: u64 = 64 << 10;
const TRANSIENT_UNITS: &str = "/run/systemd/transient";
/// The prefixes of transient units that do not come from `systemd-run`.
const OTHER_CREATORS: [&str; 9] =
    ["cri-", "crio-", "docker-", "init.", "libpod-", "machine-", "nerdctl-", "session-", "tierce-"];

/// Without this bound, a script on a dead file server would cost a thread at each monitor.
static SCRIPT_READERS: Semaphore = Semaphore::const_new(32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Ownership {
    /// It has appeared since the unit's start. Tierce does not stop it, but waits for its end.
    Likely,
    /// It had a child of the unit.
    Certain,
}

fn path(root: &str) -> PathBuf {
    Path::new(DIRECTORY).join(encode_name(root))
}

/// Whether the resource may have processes in other units.
pub(crate) fn has_scopes(root: &str) -> bool {
    path(root).exists()
}

fn read(root: &str) -> io::Result<BTreeMap<String, Ownership>> {
    read_file(&path(root))
}

fn read_file(path: &Path) -> io::Result<BTreeMap<String, Ownership>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        content => Ok(serde_json::from_slice(&content?)?),
    }
}

fn has_certain_owner(scope: &str) -> bool {
    let files = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let mut records = files.filter_map(|file| read_file(&file.path()).ok());
    records.any(|scopes| scopes.get(scope) == Some(&Ownership::Certain))
}

/// Adds scopes to the record of a resource, and drops those that have ended.
pub(super) async fn record(
    manager: &Manager,
    root: &str,
    names: Vec<String>,
    ownership: Ownership,
) -> Result<(), UnitError> {
    if names.is_empty() {
        return Ok(());
    }
    let mut scopes: BTreeMap<_, _> = names.into_iter().map(|name| (name, ownership)).collect();
    for (name, earlier) in read(root).map_err(UnitError::at(&path(root)))? {
        if let Some(ownership) = scopes.get_mut(&name) {
            *ownership = earlier.max(*ownership);
        } else if manager.has_processes(&name).await? {
            scopes.insert(name, earlier);
        }
    }
    let write = || {
        fs::create_dir_all(DIRECTORY)?;
        AtomicWrite::volatile().write(&path(root), serde_json::to_vec(&scopes)?)
    };
    write().map_err(UnitError::at(&path(root)))
}

/// Why a resource whose units are down may still run, with the command that helps.
pub(super) async fn remains(manager: &Manager, root: &str) -> zbus::Result<Option<String>> {
    let path = path(root);
    let Ok(scopes) = read(root) else {
        return Ok(Some(format!("stop the scopes of {root} by hand, then: rm {}", path.display())));
    };
    for (name, ownership) in &scopes {
        let is_foreign = *ownership == Ownership::Likely && has_certain_owner(name);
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

/// Stops the scopes that are certainly the resource's.
pub(super) async fn stop(manager: &Manager, root: &str) -> zbus::Result<()> {
    for (name, ownership) in read(root).unwrap_or_default() {
        if ownership == Ownership::Certain && manager.has_processes(&name).await? {
            super::actions::tolerate_refusal(&name, manager.stop(&name).await)?;
        }
    }
    Ok(())
}

/// Whether one of the unit's commands or their scripts calls `su`. It blocks.
pub(super) fn opens_session(unit: &Unit) -> bool {
    unit.commands().map(source_text).any(|text| has_word(&text, "su") || has_word(&text, "runuser"))
}

/// The transient units that are younger than a member that calls `systemd-run`, and have processes
/// outside Tierce's slices. systemd does not record who has asked for them.
pub(super) async fn detached_units(manager: &Manager, group: &Group) -> zbus::Result<Vec<String>> {
    let files = fs::read_dir(TRANSIENT_UNITS).into_iter().flatten().flatten();
    let mut names: Vec<_> = files.filter_map(|file| file.file_name().into_string().ok()).collect();
    names.retain(|name| {
        matches!(split_name(name).1, "service" | "scope")
            && !OTHER_CREATORS.iter().any(|prefix| name.starts_with(prefix))
            && !group.contains(name)
    });
    if names.is_empty() {
        return Ok(names);
    }
    let reader = SCRIPT_READERS.acquire().await;
    let units: Vec<_> = group.units().filter(|unit| start_time(unit) != 0).cloned().collect();
    let launchers: Vec<_> = blocking(move || {
        let _reader = reader;
        units.iter().flat_map(launchers).collect()
    })
    .await;
    let mut detached = Vec::new();
    for name in names {
        for (period, text) in &launchers {
            if may_launch(text, &name)
                && manager.processes(&name).await?.iter().any(|(at, ..)| !at.contains("tierce_"))
                && period.contains(&start_time(&manager.load(&name).await?))
            {
                detached.push(name.clone());
            }
        }
    }
    Ok(detached)
}

fn start_time(unit: &Unit) -> u64 {
    unit.properties.inactive_exit_timestamp_monotonic
}

/// The text of each command, with the monotonic microseconds in which it can run. It blocks.
fn launchers(unit: &Unit) -> Vec<(RangeInclusive<u64>, String)> {
    let (exec, began) = (&unit.exec, start_time(unit));
    let ready = unit.properties.active_enter_timestamp_monotonic;
    // A command can leave `systemd-run` in the background.
    let margin = UNIT_STARTUP.start.as_micros() as u64;
    let ready = if unit.has_completed_start() { ready + margin } else { u64::MAX };
    let early = exec.exec_start_pre.iter().chain(&exec.exec_start_post).map(|c| (ready, c));
    let others = exec.exec_start.iter().chain(unit.stop_commands()).map(|c| (u64::MAX, c));
    early.chain(others).map(|(end, command)| (began..=end, source_text(command))).collect()
}

/// Whether a call of `systemd-run` in `text` can create the unit `name` outside the caller's slice.
fn may_launch(text: &str, name: &str) -> bool {
    let text = text.replace("\\\n", " ");
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let mut calls = lines.filter(|l| has_word(l, "systemd-run") && !has_word(l, "--slice-inherit"));
    calls.any(|call| {
        let words = call.split([' ', '\t', '=', '"', '\'']).filter(|word| !word.is_empty());
        let prefix_after = |option| {
            let value = words.clone().skip_while(|word| *word != option).nth(1)?;
            value.split(['$', '`']).next()
        };
        match prefix_after("--unit") {
            Some(prefix) => name.starts_with(prefix),
            // `-u` can belong to the child, and a variable can hide an option.
            None => {
                name.starts_with("run-")
                    || prefix_after("-u").is_some_and(|prefix| name.starts_with(prefix))
                    || text.contains(split_name(name).0)
            }
        }
    })
}

fn has_word(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c)).any(|found| found == word)
}

/// The command line, and the scripts that it names. It blocks.
fn source_text(command: &ExecCommand) -> String {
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
    fn a_call_claims_only_the_names_that_it_can_create() {
        for (text, expected) in [
            ("systemd-run work", [true, false]),
            (" # systemd-run work", [false, false]),
            ("systemd-run \\\n --slice-inherit work", [false, false]),
            ("systemd-run --unit=\"job-$n\" work", [false, true]),
            ("systemd-run --unit $name work", [true, true]),
        ] {
            let names = ["run-p7.scope", "job-1.service"];
            assert_eq!(names.map(|name| may_launch(text, name)), expected, "{text}");
        }
    }
}
