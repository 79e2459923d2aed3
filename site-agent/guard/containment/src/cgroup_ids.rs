//! Identifies a resource's sockets by cgroup id, on machines without BPF, where no egress rule
//! marks them.
//!
//! A socket keeps the id of the cgroup in which it was created. systemd removes that cgroup with
//! its last process, so each enrollment and each repair records the ids on tmpfs.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use tierce_sys::fs::AtomicWrite;

use crate::{Cgroup, RUNTIME_DIRECTORY, ignore_not_found, stable_hash};

/// A systemd socket unit can create one cgroup per connection, so only the newest ids are kept.
const MAX_RECORDED_CGROUP_IDS: usize = 4096;

fn ids_file_path(cgroup: &Cgroup) -> PathBuf {
    let key = stable_hash(0, cgroup.path().as_os_str().as_bytes());
    format!("{RUNTIME_DIRECTORY}/{key:016x}.cgroups").into()
}

/// The recorded ids of `cgroup` and its descendants, in ascending order.
pub(crate) fn load_recorded_ids(cgroup: &Cgroup) -> Vec<u64> {
    let text = fs::read_to_string(ids_file_path(cgroup)).unwrap_or_default();
    text.lines().flat_map(str::parse).collect()
}

/// Adds the ids of `cgroup` and its descendants to the record. Ids of removed cgroups stay, because
/// their sockets may still exist.
pub(crate) fn record_current_ids(cgroup: &Cgroup) -> io::Result<()> {
    let previous_ids = load_recorded_ids(cgroup);
    let (mut ids, mut pending) = (previous_ids.clone(), vec![cgroup.clone()]);
    while let Some(next) = pending.pop() {
        ids.extend(ignore_not_found(fs::metadata(next.path()))?.map(|directory| directory.ino()));
        pending.extend(next.children()?);
    }
    ids.sort_unstable();
    ids.dedup();
    ids.drain(..ids.len().saturating_sub(MAX_RECORDED_CGROUP_IDS));
    if ids == previous_ids {
        return Ok(());
    }
    let lines: Vec<_> = ids.iter().map(u64::to_string).collect();
    AtomicWrite::volatile().write(&ids_file_path(cgroup), lines.join("\n"))
}
