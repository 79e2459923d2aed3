//! The ring's view of the site's nodes, shared with the fencer.
//!
//! Fencing through a power device does not need this view. SBD and kdump do, because they prove
//! that one *boot* of a node has ended. They must know which boot ran the node's resources, and its
//! watchdog and kdump parameters.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::dump::{CrashState, KdumpParameters};

/// Published by each node about its current boot, as space-separated `name=value` fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BootInfo {
    /// The kernel's `boot_id`.
    pub id: String,
    /// `None` if the crash kernel has no signing key.
    pub kdump: Option<KdumpParameters>,
    /// The watchdog with which the node fences itself, if it runs SBD.
    pub watchdog: Option<SbdWatchdogInfo>,
}

/// The watchdog of a node that runs SBD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SbdWatchdogInfo {
    /// The watchdog fires this long after the last pet.
    pub timeout: Duration,
    /// The node may keep petting the watchdog for this long after it has lost its quorum and its
    /// disks.
    pub petting_grace: Duration,
    /// 0 for diskless SBD.
    pub disk_count: u8,
    /// False for a software watchdog, and for any watchdog of a virtual machine.
    pub is_hardware: bool,
}

impl fmt::Display for BootInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "id={}", self.id)?;
        if let Some(kdump) = self.kdump {
            write!(f, " {kdump}")?;
        }
        if let Some(SbdWatchdogInfo {
            timeout,
            petting_grace: grace,
            disk_count: disks,
            is_hardware: hardware,
        }) = self.watchdog
        {
            let (timeout, grace) = (timeout.as_millis(), grace.as_millis());
            write!(f, " watchdog-ms={timeout} grace-ms={grace} disks={disks} hardware={hardware}")?;
        }
        Ok(())
    }
}

impl FromStr for BootInfo {
    type Err = ();

    /// Unknown fields from later releases are ignored. Incomplete watchdog or kdump fields yield
    /// `None` for that part.
    fn from_str(text: &str) -> Result<Self, ()> {
        let fields: BTreeMap<_, _> = text.split(' ').filter_map(|w| w.split_once('=')).collect();
        let duration =
            |name| Some(Duration::from_millis(fields.get(name)?.parse::<u32>().ok()?.into()));
        let watchdog = || {
            Some(SbdWatchdogInfo {
                timeout: duration("watchdog-ms")?,
                petting_grace: duration("grace-ms")?,
                disk_count: fields.get("disks")?.parse().ok()?,
                is_hardware: fields.get("hardware")?.parse().ok()?,
            })
        };
        let id = (*fields.get("id").ok_or(())?).to_owned();
        Ok(Self { id, kdump: KdumpParameters::from_fields(&fields), watchdog: watchdog() })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRingState {
    /// What the node has published about its boot since it last joined. `None` after the node has
    /// left or was fenced.
    pub boot: Option<BootInfo>,
    pub is_in_ring: bool,
    /// The SBD disks on which the local node saw this member's heartbeat advance until the member
    /// dropped out of the ring. Any other disk might be a stale copy.
    pub verified_sbd_disks: BTreeSet<String>,
    /// The start of the uninterrupted period in which the local node has been quorate without this
    /// member.
    pub lost_since: Option<Instant>,
    /// How often the node has joined the ring. If this changes during a fencing, the node may run
    /// resources again, so a proof about its earlier boot no longer counts.
    pub join_count: u32,
    pub crash: Option<CrashState>,
    /// Set by the fencer to the ID of a boot that is asked to reset itself (diskless SBD).
    pub boot_to_reset: Option<String>,
}

impl NodeRingState {
    /// Returns `None` if the node has not published its `BootInfo`, or does not use SBD.
    pub fn watchdog(&self) -> Option<SbdWatchdogInfo> {
        self.boot.as_ref()?.watchdog
    }
}

/// The ring's view of each node, by name. Clones share one table. The ring's driver keeps the
/// membership up to date, and the fencing code adds crashes and reset requests.
#[derive(Clone, Debug, Default)]
pub struct NodeRingStates(Arc<watch::Sender<BTreeMap<String, NodeRingState>>>);

impl NodeRingStates {
    /// Returns the default for an unknown node.
    pub fn get(&self, node: &str) -> NodeRingState {
        self.0.borrow().get(node).cloned().unwrap_or_default()
    }

    pub(crate) fn snapshot(&self) -> BTreeMap<String, NodeRingState> {
        self.0.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<String, NodeRingState>> {
        self.0.subscribe()
    }

    /// Inserts the node if it is unknown. Subscribers wake only if its entry has changed.
    pub fn update(&self, node: &str, change: impl FnOnce(&mut NodeRingState)) {
        self.0.send_if_modified(|members| {
            let member = members.entry(node.to_owned()).or_default();
            let before = member.clone();
            change(member);
            *member != before
        });
    }

    /// Returns as soon as the table's entry for `node` differs from `known`.
    pub async fn wait_for_change(&self, node: &str, known: &NodeRingState) {
        let differs = |members: &BTreeMap<String, NodeRingState>| {
            members.get(node).is_some_and(|m| m != known)
        };
        // Waiting fails only if the sender is dropped, and `self` owns the sender.
        drop(self.0.subscribe().wait_for(differs).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn boot_info_round_trips_and_ignores_incomplete_watchdog() {
        let (timeout, grace) = (Duration::from_secs(5), Duration::from_millis(1300));
        let watchdog = Some(SbdWatchdogInfo {
            timeout,
            petting_grace: grace,
            disk_count: 3,
            is_hardware: true,
        });
        let key = tierce_kdump::SecretKey([1; 32]).public_key();
        let kdump = Some(KdumpParameters {
            public_key: key,
            announcement_grace_period: grace,
            write_drain_time: timeout,
            stall_timeout: grace * 9,
            send_nmi: true,
        });
        let boot = BootInfo { id: "4f".to_owned(), kdump, watchdog };
        assert_eq!(format!("{boot} later=1").parse(), Ok(boot));
        assert_eq!("id=4f watchdog-ms=5000".parse::<BootInfo>().unwrap().watchdog, None);
        assert_eq!("".parse::<BootInfo>(), Err(()));
    }
}
