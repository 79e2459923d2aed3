//! The intended state of each guarded address, in files that the processes of a machine share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tierce_sys::fs::AtomicWrite;

use crate::clock::Deadline;

const REPAIRED: &str = ".repaired";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intent {
    pub(crate) open_until: Deadline,
    pub(crate) rejects: bool,
}

/// A directory with one file for each guarded address: `BOOT_ID DEADLINE_NS REJECTS`.
#[derive(Clone, Debug)]
pub struct Intents {
    directory: PathBuf,
    boot_id: String,
}

impl Intents {
    /// Names the directory `tierce-gate` below `runtime_dir`. The first address creates it.
    pub fn new(runtime_dir: &Path) -> Self {
        let boot_id = tierce_sys::boot_id().unwrap_or_default();
        Self { directory: runtime_dir.join("tierce-gate"), boot_id }
    }

    /// Ends the repairs of an address. It does not change the kernel's rules.
    pub fn remove(&self, address: IpAddr) {
        let _ = fs::remove_file(self.path(address, ""));
    }

    pub(crate) fn all(&self) -> BTreeMap<IpAddr, Intent> {
        self.list("").filter_map(|address| Some((address, self.get(address)?))).collect()
    }

    /// Returns whether the intent has changed.
    pub(crate) fn update(&self, address: IpAddr, change: impl Fn(&mut Intent)) -> bool {
        let previous = self.get(address);
        let mut intent = previous.unwrap_or_default();
        change(&mut intent);
        if previous == Some(intent) {
            return false;
        }
        // A stale intent could reopen the gate, whereas a missing one only costs its repair.
        if self.write(address, intent).is_err() {
            self.remove(address);
        }
        true
    }

    /// Any process may repair the gate. The marker lets the daemon report that.
    pub(crate) fn mark_repaired(&self, address: IpAddr) {
        let _ = fs::write(self.path(address, REPAIRED), "");
    }

    /// Returns the addresses that any process has repaired since the last call.
    pub fn take_repaired(&self) -> Vec<IpAddr> {
        let take = |address: &IpAddr| fs::remove_file(self.path(*address, REPAIRED)).is_ok();
        self.list(REPAIRED).filter(take).collect()
    }

    fn get(&self, address: IpAddr) -> Option<Intent> {
        let text = fs::read_to_string(self.path(address, "")).ok()?;
        let (deadline, rejects) = text.strip_prefix(&self.boot_id)?.trim().split_once(' ')?;
        Some(Intent {
            open_until: Deadline(deadline.parse().ok()?),
            rejects: rejects.parse().ok()?,
        })
    }

    fn write(&self, address: IpAddr, intent: Intent) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let text = format!("{} {} {}\n", self.boot_id, intent.open_until.0, intent.rejects);
        AtomicWrite::volatile().write(&self.path(address, ""), text)
    }

    fn list(&self, suffix: &'static str) -> impl Iterator<Item = IpAddr> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(move |e| e.file_name().to_str()?.strip_suffix(suffix)?.parse().ok())
    }

    fn path(&self, address: IpAddr, suffix: &str) -> PathBuf {
        self.directory.join(format!("{address}{suffix}"))
    }
}
