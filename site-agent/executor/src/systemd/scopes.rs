//! Follows the processes that leave a unit through `su` or `systemd-run --scope`.
//!
//! systemd's stop does not reach them, and their link to the unit ends with their parent. So each
//! observation records their scopes on tmpfs, and the stop ends with these scopes.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tierce_sys::fs::AtomicWrite;
use tokio::sync::Semaphore;

use super::group::Group;
use super::manager::Manager;
use super::unit::{Unit, encode_name, split_name};
use super::{UnitError, blocking};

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
                "{root} has left processes: systemctl stop {name}; if they are not its own: rm {}",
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
    calls(unit, &["su", "runuser"])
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
    let Some(reader) = SCRIPT_READERS.try_acquire().ok().filter(|_| !names.is_empty()) else {
        return Ok(Vec::new());
    };
    let start_time = |unit: &Unit| unit.properties.inactive_exit_timestamp_monotonic;
    let units: Vec<_> = group.units().filter(|unit| start_time(unit) != 0).cloned().collect();
    let first_call = blocking(move || {
        let _reader = reader;
        units.iter().filter(|unit| calls(unit, &["systemd-run"])).map(start_time).min()
    });
    let Some(since) = first_call.await else { return Ok(Vec::new()) };
    let mut detached = Vec::new();
    for name in names {
        let processes = manager.processes(&name).await?;
        if processes.iter().any(|(cgroup, ..)| !cgroup.contains("tierce_"))
            && start_time(&manager.load(&name).await?) >= since
        {
            detached.push(name);
        }
    }
    Ok(detached)
}

fn calls(unit: &Unit, programs: &[&str]) -> bool {
    let has_call = |text: &str| {
        let mut words = text.split(|c: char| !c.is_alphanumeric() && !"_-.".contains(c));
        words.any(|word| programs.contains(&word))
    };
    let script = |program: &String| {
        let directories = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
        let paths = directories.map(|directory| Path::new(directory).join(program));
        let file = fs::File::open(paths.iter().find(|path| path.is_file())?).ok()?;
        io::read_to_string(file.take(MAX_SCRIPT_BYTES)).ok()
    };
    let mut words = unit.commands().flat_map(|command| &command.argv);
    words.any(|word| has_call(word) || script(word).is_some_and(|text| has_call(&text)))
}
