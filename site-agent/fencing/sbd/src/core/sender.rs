//! One fencing operation: writes a pill to all disks, and watches them until the victim's boot has
//! ended.
//!
//! The sender trusts only what it reads back, never the success of a write. Each disk has its own
//! driver, which repeats these steps: read `sectors_to_read` sectors, call `handle_read`, and write
//! the sector that it returns.

use std::time::Duration;

use thiserror::Error;

use super::format::{
    DiskFault, DiskImage, Header, Heartbeat, MailboxCommand, MailboxMessage, SectorWrite, Slot,
    SlotName, Uuid, WatchdogState, sectors_through_mailbox,
};
use super::timeouts::SbdTimeouts;
use super::{MAX_DISKS, write_quorum};

/// The pill to send, and the facts about the victim that the proof may rely on.
#[derive(Clone, Copy, Debug)]
pub struct PillRequest {
    pub victim: SlotName,
    pub sender_name: SlotName,
    /// Must satisfy `is_pill`.
    pub command: MailboxCommand,
    /// The victim's boot that has to end. `None` accepts whichever boot the disks show.
    pub victim_boot_id: Option<Uuid>,
    /// The caller guarantees that the victim stays outside the quorate ring while the sender runs.
    /// The victim then cannot keep petting its watchdog on the strength of quorum.
    pub is_victim_isolated: bool,
    /// The operator guarantees that the victim has a watchdog which fires in time.
    pub assume_watchdog: bool,
    /// Marks each disk that may be a copy, on which a running node would appear silent.
    pub unverified_disks: [bool; MAX_DISKS],
}

/// How the sender knows that the victim's boot has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PillEvidence {
    /// The victim has acknowledged the pill, and its watchdog timeout has passed since.
    Acknowledged,
    /// The victim's watchdog was running, and the pill stayed in the mailbox for longer than the
    /// victim can survive without reading an empty mailbox.
    SilenceElapsed,
    /// A later boot has the victim's slot.
    Rebooted,
    /// The victim runs sbd, and the pill stayed in its mailbox for `msgwait`.
    MsgwaitElapsed,
}

/// Why the victim's reset is not proved. Only `Undelivered`, `UnverifiedDisks` and `Unacknowledged`
/// can occur after a pill was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NoProofReason {
    #[error("too few disks have a usable slot for the node")]
    TooFewDisks,
    /// The receiver has shut down cleanly, or has not started its watchdog yet.
    #[error("the node's receiver is {}, so no watchdog would reset the node", .0.as_str())]
    Unarmed(WatchdogState),
    #[error("the disks show an earlier boot of the node; it does not use these disks now")]
    BootMismatch,
    /// The slot has no Tierce heartbeat, so it does not show whether a watchdog is running.
    #[error(
        "the node's slot does not say whether a receiver runs; if the node runs sbd with a \
         watchdog, set assume_watchdog=1"
    )]
    NoHeartbeat,
    /// A software or virtual watchdog pauses together with its machine, so it might not fire in
    /// time.
    #[error(
        "the node has a software watchdog or is a virtual machine, so it could pause and go on; \
         if you rule that out, set assume_watchdog=1"
    )]
    UntrustedWatchdog,
    #[error(
        "the disks have a msgwait of {} s, and sbd needs twice the watchdog's {} s",
        .msgwait.as_secs(), .watchdog.as_secs()
    )]
    MsgwaitTooShort {
        /// The largest value among the disks' headers.
        msgwait: Duration,
        /// The largest value among the disks' headers.
        watchdog: Duration,
    },
    #[error("the poison pill could not be read back from enough disks")]
    Undelivered,
    /// The victim is silent only on disks that may be copies.
    #[error("the node is silent, but it was not seen writing to these disks while it was a member")]
    UnverifiedDisks,
    /// The pill is delivered, but the victim has not acknowledged it. Its silence proves nothing,
    /// because it was too short or the victim may still have quorum.
    #[error("the node has not answered the pill, and it may still be running")]
    Unacknowledged,
}

/// The SBD implementation that the victim runs, as shown by a write quorum of its disks.
#[derive(Clone, Copy, Debug)]
enum VictimReceiver {
    Tierce(Heartbeat),
    UpstreamSbd { msgwait: Duration },
}

/// The victim's slot and mailbox on one disk, and the period in which they were seen unchanged.
#[derive(Clone, Copy, Debug)]
struct DiskObservation {
    header: Header,
    was_victim_seen_writing: bool,
    slot_index: usize,
    slot: Slot,
    message: Option<MailboxMessage>,
    /// The end of the first read that showed this content.
    unchanged_since: Duration,
    /// The start of the latest read that showed this content.
    unchanged_until: Duration,
}

#[derive(Clone, Debug)]
pub struct PillSender {
    request: PillRequest,
    observations: Vec<Option<DiskObservation>>,
    disk_faults: Vec<Option<DiskFault>>,
    victim_receiver: Option<VictimReceiver>,
    /// The start of the wait for the victim's watchdog. It is set when a heartbeat shows
    /// `Resetting`, and moves forward with each later heartbeat of the same boot.
    acknowledged_at: Option<Duration>,
    has_victim_rebooted: bool,
    last_nonce: Uuid,
}

impl PillSender {
    /// The pills' nonces count up from `nonce_seed`, which must be random.
    pub fn new(request: PillRequest, disk_count: usize, nonce_seed: Uuid) -> Self {
        assert!(request.command.is_pill(), "other messages prove nothing");
        let (observations, faults) =
            (vec![None; disk_count], vec![Some(DiskFault::Unresponsive); disk_count]);
        Self {
            request,
            observations,
            disk_faults: faults,
            victim_receiver: None,
            acknowledged_at: None,
            has_victim_rebooted: false,
            last_nonce: nonce_seed,
        }
    }

    /// Returns enough sectors for all slots until the victim's slot is found, and from then on only
    /// enough to include its mailbox.
    pub fn sectors_to_read(&self, disk: usize) -> usize {
        sectors_through_mailbox(self.observations[disk].map(|observation| observation.slot_index))
    }

    /// One entry per disk: the error of its last read or write, if any.
    pub fn disk_faults(&self) -> &[Option<DiskFault>] {
        &self.disk_faults
    }

    /// The fault only appears in error messages, and does not affect the proof.
    pub fn record_write_fault(&mut self, disk: usize, fault: DiskFault) {
        self.disk_faults[disk] = Some(fault);
    }

    /// Processes a read that lasted from `started_at` to `now`. Returns a pill if the disk needs
    /// one.
    pub fn handle_read(
        &mut self,
        disk: usize,
        started_at: Duration,
        now: Duration,
        image: Result<DiskImage<'_>, DiskFault>,
    ) -> Option<SectorWrite> {
        let observation = image.and_then(|image| self.observe_disk(disk, started_at, now, &image));
        self.disk_faults[disk] = observation.err();
        self.observations[disk] = observation.ok();
        let observation = observation.ok()?;
        if self.victim_receiver.is_none() {
            self.victim_receiver = self.identify_victim_receiver().ok();
        }
        if let (Some(heartbeat), Some(boot_id)) =
            (observation.slot.heartbeat, self.victim_boot_id())
        {
            // A new boot in the slot could also be another machine with the same name. So it proves
            // a reboot only if the victim cannot stay alive through its ring's quorum.
            self.has_victim_rebooted |= heartbeat.previous_boot_id == boot_id
                && (self.request.is_victim_isolated || !heartbeat.pets_on_ring_quorum);
            // A machine that still writes has not been reset, so each new heartbeat restarts the
            // wait.
            if heartbeat.boot_id == boot_id
                && (heartbeat.watchdog_state == WatchdogState::Resetting
                    || self.acknowledged_at.is_some())
            {
                self.acknowledged_at = self.acknowledged_at.max(Some(observation.unchanged_since));
            }
        }
        let needs_no_pill = self.has_victim_rebooted
            || self.acknowledged_at.is_some()
            || self.has_pill(&observation);
        if needs_no_pill || !self.shows_victim_receiver(&observation) {
            return None;
        }
        self.last_nonce.0 = self.last_nonce.0.wrapping_add(1).max(1);
        let boot_id = observation.slot.heartbeat.map(|heartbeat| heartbeat.boot_id);
        let PillRequest { command, sender_name: from, .. } = self.request;
        let pill = MailboxMessage {
            command,
            sender: from,
            nonce: Some(self.last_nonce),
            target_boot_id: boot_id,
        };
        Some(SectorWrite::for_mailbox(observation.slot_index, Some(&pill)))
    }

    fn observe_disk(
        &self,
        disk: usize,
        started_at: Duration,
        now: Duration,
        image: &DiskImage<'_>,
    ) -> Result<DiskObservation, DiskFault> {
        let header = image.header;
        let same_disk = |observation: &Option<DiskObservation>| {
            observation.is_some_and(|previous| previous.header.uuid == header.uuid)
        };
        if self.observations.iter().position(same_disk).is_some_and(|other| other != disk) {
            return Err(DiskFault::DuplicateUuid);
        }
        // An unverified disk may belong to another site. A pill that names no boot id would then
        // reset that site's node of the same name.
        let is_verified = !self.request.unverified_disks[disk];
        if !is_verified && self.request.victim_boot_id.is_none() {
            return Err(DiskFault::Unverified);
        }
        let (index, slot) = image.find_slot(self.request.victim)?;
        let message = image.mailbox_message(index);
        let is_unchanged = |previous: &DiskObservation| {
            (previous.header, previous.slot_index, previous.slot, previous.message)
                == (header, index, slot, message)
        };
        let since = self.observations[disk]
            .filter(is_unchanged)
            .map_or(now, |observation| observation.unchanged_since);
        Ok(DiskObservation {
            header,
            was_victim_seen_writing: is_verified,
            slot_index: index,
            slot,
            message,
            unchanged_since: since,
            unchanged_until: started_at,
        })
    }

    fn victim_boot_id(&self) -> Option<Uuid> {
        match self.victim_receiver {
            Some(VictimReceiver::Tierce(heartbeat)) => Some(heartbeat.boot_id),
            _ => self.request.victim_boot_id,
        }
    }

    fn observations(&self) -> impl Iterator<Item = &DiskObservation> {
        self.observations.iter().flatten()
    }

    /// Determines from a write quorum of disks which receiver the victim runs. Fails if that
    /// receiver's watchdog cannot be relied on.
    fn identify_victim_receiver(&self) -> Result<VictimReceiver, NoProofReason> {
        let heartbeats =
            || self.observations().filter_map(|observation| observation.slot.heartbeat);
        let is_requested_boot = |heartbeat: &Heartbeat| {
            self.request.victim_boot_id.is_none_or(|boot_id| boot_id == heartbeat.boot_id)
        };
        let has_quorum = |heartbeat: &Heartbeat| {
            let same =
                heartbeats().filter(|other| is_armed(other) && other.boot_id == heartbeat.boot_id);
            is_armed(heartbeat) && same.count() >= write_quorum(heartbeat.disk_count.into())
        };
        if let Some(heartbeat) = heartbeats().filter(is_requested_boot).find(has_quorum) {
            let trusted = heartbeat.has_hardware_watchdog || self.request.assume_watchdog;
            return if trusted {
                Ok(VictimReceiver::Tierce(heartbeat))
            } else {
                Err(NoProofReason::UntrustedWatchdog)
            };
        }
        if let Some(heartbeat) = heartbeats().find(|heartbeat| !is_armed(heartbeat)) {
            return Err(NoProofReason::Unarmed(heartbeat.watchdog_state));
        }
        if heartbeats().any(|heartbeat| !is_requested_boot(&heartbeat)) {
            return Err(NoProofReason::BootMismatch);
        }
        if heartbeats().next().is_some()
            || self.observations().count() < write_quorum(self.observations.len())
        {
            return Err(NoProofReason::TooFewDisks);
        }
        let longest = |time: fn(&Header) -> Duration| {
            self.observations()
                .map(|observation| time(&observation.header))
                .max()
                .unwrap_or_default()
        };
        let (msgwait, watchdog) = (longest(|h| h.msgwait), longest(|h| h.watchdog_timeout));
        if !self.request.assume_watchdog || self.request.victim_boot_id.is_some() {
            Err(NoProofReason::NoHeartbeat)
        } else if msgwait < 2 * watchdog || watchdog.is_zero() {
            Err(NoProofReason::MsgwaitTooShort { msgwait, watchdog })
        } else {
            Ok(VictimReceiver::UpstreamSbd { msgwait })
        }
    }

    fn shows_victim_receiver(&self, observation: &DiskObservation) -> bool {
        match (self.victim_receiver, observation.slot.heartbeat) {
            (Some(VictimReceiver::Tierce(target)), Some(heartbeat)) => {
                heartbeat.boot_id == target.boot_id && is_armed(&heartbeat)
            }
            (Some(VictimReceiver::UpstreamSbd { .. }), None) => true,
            _ => false,
        }
    }

    /// Also accepts a pill from another sender, because two senders would otherwise keep
    /// overwriting each other's pills.
    fn has_pill(&self, observation: &DiskObservation) -> bool {
        let boot_id = observation.slot.heartbeat.map(|heartbeat| heartbeat.boot_id);
        let counts = |m: MailboxMessage| {
            m.command.is_pill() && m.nonce.is_some() && m.target_boot_id == boot_id
        };
        self.shows_victim_receiver(observation) && observation.message.is_some_and(counts)
    }

    /// True if a write quorum of verified disks showed a pill and an unchanged slot throughout one
    /// common `period`.
    fn has_pill_persisted(&self, disk_count: usize, period: Duration) -> bool {
        let pills = || {
            self.observations().filter(|observation| {
                observation.was_victim_seen_writing && self.has_pill(observation)
            })
        };
        pills().any(|last| {
            let covers = |observation: &&DiskObservation| {
                observation.unchanged_since <= last.unchanged_since
                    && observation.unchanged_until >= last.unchanged_since + period
            };
            pills().filter(covers).count() >= write_quorum(disk_count)
        })
    }

    /// Returns `None` until the victim's boot has certainly ended.
    pub fn reset_evidence(&self, now: Duration) -> Option<PillEvidence> {
        if self.has_victim_rebooted {
            return Some(PillEvidence::Rebooted);
        }
        match self.victim_receiver? {
            VictimReceiver::Tierce(heartbeat) => match self.acknowledged_at {
                Some(at) => (now >= at + heartbeat.timeouts.post_acknowledgement_wait())
                    .then_some(PillEvidence::Acknowledged),
                // Silence proves nothing here: the victim may still have quorum, and then pets its
                // watchdog even if it cannot read its disks.
                None if heartbeat.pets_on_ring_quorum && !self.request.is_victim_isolated => None,
                None => {
                    let silent = self.has_pill_persisted(
                        heartbeat.disk_count.into(),
                        heartbeat.timeouts.silent_victim_wait(),
                    );
                    silent.then_some(PillEvidence::SilenceElapsed)
                }
            },
            VictimReceiver::UpstreamSbd { msgwait } => self
                .has_pill_persisted(self.observations.len(), msgwait)
                .then_some(PillEvidence::MsgwaitElapsed),
        }
    }

    /// For a victim that runs sbd, the timeouts are derived from the header's `msgwait`.
    ///
    /// # Errors
    ///
    /// Fails if the disks read so far show no receiver whose reset could be proved.
    pub fn victim_timeouts(&self) -> Result<SbdTimeouts, NoProofReason> {
        Ok(match self.victim_receiver.map_or_else(|| self.identify_victim_receiver(), Ok)? {
            VictimReceiver::Tierce(heartbeat) => heartbeat.timeouts,
            VictimReceiver::UpstreamSbd { msgwait } => {
                SbdTimeouts { watchdog: msgwait / 2, petting_grace: msgwait / 2 }
            }
        })
    }

    /// Meaningful only while `reset_evidence` returns `None`.
    pub fn no_proof_reason(&self) -> NoProofReason {
        let pills = self.observations().filter(|observation| self.has_pill(observation)).count();
        let verified =
            self.observations().filter(|observation| observation.was_victim_seen_writing).count();
        match self.victim_timeouts() {
            Err(reason) => reason,
            Ok(_) if pills < write_quorum(self.observations.len()) => NoProofReason::Undelivered,
            Ok(_) if verified < write_quorum(self.observations.len()) => {
                NoProofReason::UnverifiedDisks
            }
            Ok(_) => NoProofReason::Unacknowledged,
        }
    }
}

fn is_armed(heartbeat: &Heartbeat) -> bool {
    matches!(heartbeat.watchdog_state, WatchdogState::Armed | WatchdogState::Resetting)
}
