//! Identifies a resource's sockets on a machine without BPF, where no rule stamps them.
//!
//! A socket keeps the id of the cgroup in which it was made. systemd removes that cgroup with its
//! last process, so each enrollment and each repair records the ids on tmpfs.

use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use tierce_sys::fs::AtomicWrite;

use crate::{Cgroup, RUNTIME_DIRECTORY, hash, if_present};

/// A socket unit can make a cgroup for each connection. The newest ids are kept.
const MAX_IDS: usize = 4096;

fn record_path(cgroup: &Cgroup) -> PathBuf {
    let key = hash(0, cgroup.path().as_os_str().as_bytes());
    format!("{RUNTIME_DIRECTORY}/{key:016x}.cgroups").into()
}

/// The recorded ids of `cgroup` and its descendants, in ascending order.
pub(crate) fn recorded(cgroup: &Cgroup) -> Vec<u64> {
    let text = fs::read_to_string(record_path(cgroup)).unwrap_or_default();
    text.lines().flat_map(str::parse).collect()
}

/// Adds the ids that exist now to the record.
pub(crate) fn record(cgroup: &Cgroup) -> io::Result<()> {
    let old = recorded(cgroup);
    let (mut ids, mut pending) = (old.clone(), vec![cgroup.clone()]);
    while let Some(next) = pending.pop() {
        ids.extend(if_present(fs::metadata(next.path()))?.map(|directory| directory.ino()));
        pending.extend(next.children()?);
    }
    ids.sort_unstable();
    ids.dedup();
    ids.drain(..ids.len().saturating_sub(MAX_IDS));
    if ids == old {
        return Ok(());
    }
    let lines: Vec<_> = ids.iter().map(u64::to_string).collect();
    AtomicWrite::volatile().write(&record_path(cgroup), lines.join("\n"))
}
