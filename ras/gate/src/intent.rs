//! The intended state of each guarded address, in files that the processes of a machine share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tierce_sys::fs::AtomicWrite;

use crate::clock::Deadline;
use crate::gate::ShutPolicy;

const DIRECTORY_NAME: &str = "tierce-gate";
/// Holds the runtime directory of each agent.
const AGENTS_DIR: &str = "/run/tierce";
const DEFAULT_RSCTMP: &str = "/run/resource-agents";
/// Holds a link to each runtime directory with intents that is in neither of the usual places.
const STORE_LINKS_DIR: &str = "/run/tierce/gates.d";
const REPAIR_MARKER_SUFFIX: &str = ".repaired";
/// The `open_until` of an address that was shut on purpose. Any other past deadline may lag behind
/// the kernel's, so only this one lets a repair shut the address.
pub(crate) const SHUT: Deadline = Deadline(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressIntent {
    pub(crate) open_until: Deadline,
    pub(crate) shut_policy: ShutPolicy,
}

/// Records the intended state of each guarded address, so that any process can repair the gate.
/// Each address has a file with the line `BOOT_ID DEADLINE_NS POLICY`. Files from an earlier boot
/// are ignored.
#[derive(Clone, Debug)]
pub struct IntentStore {
    directory: PathBuf,
    boot_id: String,
}

impl IntentStore {
    /// Uses the directory `tierce-gate` below `runtime_dir`, which is created on the first write.
    pub fn new(runtime_dir: &Path) -> Self {
        let boot_id = tierce_sys::boot_id().unwrap_or_default();
        Self { directory: runtime_dir.join(DIRECTORY_NAME), boot_id }
    }

    /// Excludes `address` from future repairs. The kernel's rules are not changed.
    pub fn remove(&self, address: IpAddr) {
        let _ = fs::remove_file(self.file_path(address, ""));
    }

    pub(crate) fn read_all(&self) -> BTreeMap<IpAddr, AddressIntent> {
        self.list_addresses("").filter_map(|address| Some((address, self.read(address)?))).collect()
    }

    /// Returns true if any store on this machine has an intent for `address`.
    pub(crate) fn is_claimed_on_machine(&self, address: IpAddr) -> bool {
        self.file_path(address, "").exists() || {
            let listings = [AGENTS_DIR, STORE_LINKS_DIR].into_iter().flat_map(fs::read_dir);
            let dirs = listings.flatten().flatten().map(|entry| entry.path());
            let mut others = dirs.chain([PathBuf::from(DEFAULT_RSCTMP)]);
            others.any(|dir| dir.join(DIRECTORY_NAME).join(address.to_string()).exists())
        }
    }

    /// Lets other processes find this store, because they cannot know a custom `HA_RSCTMP`.
    fn link_custom_directory(&self) -> io::Result<()> {
        let mut dir = std::path::absolute(&self.directory)?;
        dir.pop();
        if dir == Path::new(DEFAULT_RSCTMP) || dir.parent() == Some(Path::new(AGENTS_DIR)) {
            return Ok(());
        }
        let link = Path::new(STORE_LINKS_DIR).join(dir.to_string_lossy().replace('/', "%"));
        if link.is_symlink() {
            return Ok(());
        }
        fs::create_dir_all(STORE_LINKS_DIR)?;
        std::os::unix::fs::symlink(dir, link)
    }

    /// Returns whether the intent has changed.
    pub(crate) fn update(&self, address: IpAddr, change: impl Fn(&mut AddressIntent)) -> bool {
        // Only a report needs the link, so a failure must not keep the gate from changing.
        let _ = self.link_custom_directory();
        let previous = self.read(address);
        let mut intent = previous.unwrap_or_default();
        change(&mut intent);
        if previous == Some(intent) {
            return false;
        }
        // If the write fails, remove the old file. A stale intent could make a repair reopen the
        // gate, whereas a missing one only prevents the repair.
        if self.write(address, intent).is_err() {
            self.remove(address);
        }
        true
    }

    /// Leaves a marker file, so that the daemon can report repairs that other processes have made.
    pub(crate) fn mark_repaired(&self, address: IpAddr) {
        let _ = fs::write(self.file_path(address, REPAIR_MARKER_SUFFIX), "");
    }

    /// Returns the addresses that any process has repaired since the last call.
    pub fn take_repaired_addresses(&self) -> Vec<IpAddr> {
        let take = |address: &IpAddr| {
            fs::remove_file(self.file_path(*address, REPAIR_MARKER_SUFFIX)).is_ok()
        };
        self.list_addresses(REPAIR_MARKER_SUFFIX).filter(take).collect()
    }

    fn read(&self, address: IpAddr) -> Option<AddressIntent> {
        let text = fs::read_to_string(self.file_path(address, "")).ok()?;
        let (deadline, policy) = text.strip_prefix(&self.boot_id)?.trim().split_once(' ')?;
        Some(AddressIntent {
            open_until: Deadline(deadline.parse().ok()?),
            shut_policy: ShutPolicy::ALL.into_iter().find(|known| known.as_str() == policy)?,
        })
    }

    fn write(&self, address: IpAddr, intent: AddressIntent) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let text =
            format!("{} {} {}\n", self.boot_id, intent.open_until.0, intent.shut_policy.as_str());
        AtomicWrite::volatile().write(&self.file_path(address, ""), text)
    }

    fn list_addresses(&self, suffix: &'static str) -> impl Iterator<Item = IpAddr> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        entries.filter_map(move |e| e.file_name().to_str()?.strip_suffix(suffix)?.parse().ok())
    }

    fn file_path(&self, address: IpAddr, suffix: &str) -> PathBuf {
        self.directory.join(format!("{address}{suffix}"))
    }
}
