//! Distinguishes a node's real SBD disks from copies of them.
//!
//! On a copy, a running node looks as silent as a dead one. The difference shows only before a
//! failure, when a ring member keeps writing to the real disk. So each node watches each disk
//! continuously. The reads run in an agent process, because a disk can hang its reader.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use tierce_sbd::Disk;
use tierce_sbd::core::format::{SBD_AREA_SECTORS, sectors_through_mailbox};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{SBD_AGENT_PATH, configured_disks, proof_delay_for_silent_node};
use crate::device::Device;
use crate::fencer::FencerSettings;
use crate::members::{NodeRingState, NodeRingStates};

/// Twice the interval of the SBD heartbeat, so that a running node's slot changes between any two
/// reads.
const DISK_POLL_INTERVAL: Duration = Duration::from_millis(400);
const AGENT_RESTART_DELAY: Duration = Duration::from_secs(2);

/// Holds one watcher task for each SBD disk path. The tasks keep
/// [`NodeRingState::verified_sbd_disks`] up to date, and end when this value is dropped.
#[derive(Debug, Default)]
pub struct DiskWatchers(BTreeMap<String, JoinSet<()>>);

impl DiskWatchers {
    /// Watches the disks of these devices, and no others. Needs a tokio runtime.
    pub fn set_devices(&mut self, settings: &FencerSettings, devices: &[Device]) {
        let wanted: BTreeSet<_> =
            devices.iter().filter(|d| d.is_sbd()).flat_map(configured_disks).collect();
        self.0.retain(|disk, _| wanted.contains(disk));
        for node in settings.members.snapshot().keys() {
            settings.members.update(node, |member| {
                member.verified_sbd_disks = &member.verified_sbd_disks & &wanted;
            });
        }
        for disk in wanted {
            self.0.entry(disk.clone()).or_insert_with(|| {
                let watcher = DiskWatcher {
                    disk,
                    members: settings.members.clone(),
                    last_write_by_node: [].into(),
                };
                JoinSet::from_iter([
                    watcher.run(settings.agent_dirs.fence_agents.join(SBD_AGENT_PATH))
                ])
            });
        }
    }
}

struct DiskWatcher {
    disk: String,
    members: NodeRingStates,
    last_write_by_node: BTreeMap<String, Instant>,
}

impl DiskWatcher {
    async fn run(mut self, agent: PathBuf) {
        loop {
            let ended = self.follow_agent_output(&agent).await;
            tracing::debug!(disk = self.disk, ?ended, "the watcher of an SBD disk has ended");
            self.update_written_disks(Instant::now(), "");
            sleep(AGENT_RESTART_DELAY).await;
        }
    }

    #[expect(clippy::disallowed_methods, reason = "follows the output line by line")]
    async fn follow_agent_output(&mut self, agent: &Path) -> io::Result<()> {
        let mut command = Command::new(agent);
        command.arg("--action=watch").arg(format!("--devices={}", self.disk));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn()?;
        let Some(output) = child.stdout.take() else { return Ok(()) };
        let mut lines = BufReader::new(output).lines();
        let no_writers = |_| Ok(Some(String::new()));
        while let Some(line) =
            timeout(2 * DISK_POLL_INTERVAL, lines.next_line()).await.unwrap_or_else(no_writers)?
        {
            self.update_written_disks(Instant::now(), &line);
        }
        Ok(())
    }

    /// `writers` holds the tab-separated names of the nodes that are writing to the disk, as
    /// `print_writing_nodes_until_closed` prints them.
    fn update_written_disks(&mut self, now: Instant, writers: &str) {
        for (node, member) in self.members.snapshot() {
            if writers.split('\t').any(|writer| writer.eq_ignore_ascii_case(&node)) {
                self.members
                    .update(&node, |member| member.verified_sbd_disks.extend([self.disk.clone()]));
                self.last_write_by_node.insert(node, now);
            } else if self
                .last_write_by_node
                .get(&node)
                .is_some_and(|last| has_outlived_watchdog(&member, now - *last))
            {
                self.members
                    .update(&node, |member| member.verified_sbd_disks.retain(|d| *d != self.disk));
            }
        }
    }
}

/// True if the member is still in the ring although it has not written to the disk for longer than
/// its watchdog allows. Had its guard died, the watchdog would have reset it by now, so the member
/// cannot be using this disk.
fn has_outlived_watchdog(member: &NodeRingState, silence: Duration) -> bool {
    member.is_in_ring
        && member.watchdog().is_some_and(|watchdog| {
            silence > proof_delay_for_silent_node(watchdog) + DISK_POLL_INTERVAL
        })
}

/// Runs in the agent process. After each read, prints a line of tab-separated nodes that are
/// writing. Returns when stdout is closed.
pub(super) fn print_writing_nodes_until_closed(path: &Path) {
    let (mut previous, mut sectors) = (BTreeMap::new(), SBD_AREA_SECTORS);
    let mut disk = Disk::new(path);
    loop {
        // Close the disk so that the next read reopens the path, as the sender of a poison pill
        // would. The path may lead to another disk by now.
        disk.close();
        let slots = disk.read_image(sectors).into_iter().flat_map(|image| image.slots());
        let (mut current, mut writers) = (BTreeMap::new(), Vec::new());
        for (index, slot) in slots.filter_map(|(index, slot)| Some((index, slot?))) {
            let changed = previous.get(&index).filter(|(old, _)| *old != slot);
            // Require a change in two consecutive reads. A single change could also mean that the
            // path now leads to a copy of the disk.
            if changed.is_some_and(|(_, changed_before)| *changed_before) {
                writers.push(slot.node_name.to_string());
            }
            current.insert(index, (slot, changed.is_some()));
        }
        // Read one slot beyond the last used one, because that is where a new node will appear.
        sectors = sectors_through_mailbox(current.keys().next_back().map(|last| last + 1))
            .min(SBD_AREA_SECTORS);
        previous = current;
        if writeln!(io::stdout(), "{}", writers.join("\t")).is_err() {
            return;
        }
        std::thread::sleep(DISK_POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{BootInfo, SbdWatchdogInfo};

    #[test]
    fn disk_becomes_unverified_if_silent_member_outlives_watchdog() {
        let (members, started_at) = (NodeRingStates::default(), Instant::now());
        let watchdog =
            Some(SbdWatchdogInfo { timeout: Duration::from_secs(5), ..SbdWatchdogInfo::default() });
        let boot = Some(BootInfo { watchdog, ..BootInfo::default() });
        members.update("n1", |member| (member.boot, member.is_in_ring) = (boot, true));
        let mut watcher = DiskWatcher {
            disk: "d".into(),
            members: members.clone(),
            last_write_by_node: [].into(),
        };
        let mut is_verified = |second, writers| {
            watcher.update_written_disks(started_at + Duration::from_secs(second), writers);
            members.get("n1").verified_sbd_disks.contains("d")
        };
        assert!(!is_verified(0, "n2") && is_verified(1, "n2\tN1"));
        assert!(is_verified(6, ""), "its guard may have died");
        assert!(!is_verified(8, "") && is_verified(9, "n1"));
        members.update("n1", |member| member.is_in_ring = false);
        assert!(is_verified(99, ""), "it was lost when it fell silent");
    }
}
