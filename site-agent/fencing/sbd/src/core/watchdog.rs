//! Decides whether a node may pet its watchdog, and when it resets itself.
//!
//! Invariants:
//! * A pet needs a fresh read of an empty mailbox on enough disks, or a fresh report of quorum.
//!   Only a diskless node that is not in a ring pets without either.
//! * No pet follows the state [`WatchdogState::Resetting`].
//! * The watchdog stops only after enough disks say [`WatchdogState::Stopped`].

use std::time::Duration;

use super::format::{DiskFault, Heartbeat, MailboxCommand, SlotName, Uuid, WatchdogState};
use super::receiver::MailboxReadOutcome;
use super::timeouts::{PILL_ACK_TIMEOUT, QUORUM_REPORT_VALIDITY, SbdTimeouts};
use super::{MAX_DISKS, read_quorum, write_quorum};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SelfFenceCause {
    /// The node has read a pill from the named sender.
    Pill(MailboxCommand, SlotName),
    /// The node's own ring has requested the reset.
    RingRequest,
    /// The node has had neither disks nor quorum for a whole watchdog timeout.
    DisksAndQuorumLost,
}

#[derive(Clone, Copy, Debug)]
struct PendingReset {
    cause: SelfFenceCause,
    /// The node resets at this instant even if its acknowledgement has not reached the disks.
    deadline: Duration,
}

#[derive(Clone, Copy, Debug)]
struct DiskStatus {
    last_read_result: Result<Uuid, DiskFault>,
    /// Until this instant, the last read of an empty mailbox on this disk counts towards the read
    /// quorum.
    read_valid_until: Duration,
    /// The state last written to the slot, or the error of that write.
    published_state: Result<WatchdogState, DiskFault>,
}

#[derive(Clone, Debug)]
pub struct WatchdogPolicy {
    heartbeat: Heartbeat,
    disks: [DiskStatus; MAX_DISKS],
    /// The instant at which the last quorum report expires. `None` while the node is not a member
    /// of a ring.
    ring_quorum_valid_until: Option<Duration>,
    last_pet_at: Duration,
    pending_reset: Option<PendingReset>,
    is_exit_requested: bool,
}

impl WatchdogPolicy {
    /// With `pets_on_ring_quorum`, the node may pet its watchdog while its ring has quorum, even if
    /// its disks are unreadable.
    pub fn new(timeouts: SbdTimeouts, disk_count: usize, pets_on_quorum: bool) -> Self {
        assert!(disk_count <= MAX_DISKS, "the disk count is validated with the options");
        let (last_read, published_state) =
            (Err(DiskFault::Unresponsive), Err(DiskFault::Unresponsive));
        let disk = DiskStatus {
            last_read_result: last_read,
            read_valid_until: Duration::ZERO,
            published_state,
        };
        Self {
            heartbeat: Heartbeat {
                timeouts,
                disk_count: disk_count as u8,
                pets_on_ring_quorum: pets_on_quorum,
                ..Heartbeat::default()
            },
            disks: [disk; MAX_DISKS],
            ring_quorum_valid_until: None,
            last_pet_at: Duration::ZERO,
            pending_reset: None,
            is_exit_requested: false,
        }
    }

    fn configured_disks(&self) -> &[DiskStatus] {
        &self.disks[..usize::from(self.heartbeat.disk_count)]
    }

    fn count_disks_in_state(&self, state: WatchdogState) -> usize {
        let counts = |disk: &&DiskStatus| {
            disk.published_state == Ok(state)
                && disk.last_read_result != Err(DiskFault::DuplicateUuid)
        };
        self.configured_disks().iter().filter(counts).count()
    }

    fn has_read_quorum(&self, now: Duration) -> bool {
        let fresh =
            self.configured_disks().iter().filter(|disk| now < disk.read_valid_until).count();
        fresh >= read_quorum(self.configured_disks().len()).max(1)
    }

    /// Returns the error of the disk's last write, or else of its last read. A duplicate UUID takes
    /// precedence over both.
    pub fn disk_fault(&self, disk: usize) -> Option<DiskFault> {
        let DiskStatus { last_read_result: last_read, published_state, .. } = self.disks[disk];
        let write_fault = published_state.err().filter(|fault| *fault != DiskFault::Unresponsive);
        write_fault.filter(|_| last_read != Err(DiskFault::DuplicateUuid)).or(last_read.err())
    }

    /// Returns the heartbeat to publish at `now`. Its boot ids and site are zero, because each
    /// disk's `MailboxReceiver` fills them in.
    pub fn heartbeat(&self, now: Duration) -> Heartbeat {
        Heartbeat { uptime_ns: now.as_nanos() as u64, ..self.heartbeat }
    }

    /// Records a mailbox read that lasted from `started_at` to `now`. The read's validity counts
    /// from `started_at`, because a pill may have arrived while the read was in flight.
    pub fn handle_mailbox_read(
        &mut self,
        disk: usize,
        started_at: Duration,
        now: Duration,
        outcome: &MailboxReadOutcome,
    ) {
        let index_of = |uuid| {
            self.configured_disks().iter().position(|other| other.last_read_result == Ok(uuid))
        };
        let is_duplicate =
            outcome.disk_health.is_ok_and(|uuid| index_of(uuid).is_some_and(|other| other != disk));
        let status = &mut self.disks[disk];
        status.last_read_result =
            if is_duplicate { Err(DiskFault::DuplicateUuid) } else { outcome.disk_health };
        if status.last_read_result.is_ok() {
            status.read_valid_until =
                started_at + SbdTimeouts::mailbox_read_validity(self.heartbeat.timeouts.watchdog);
        }
        match outcome.message_to_obey {
            Some(pill) if pill.command.is_pill() => {
                self.schedule_reset(now, SelfFenceCause::Pill(pill.command, pill.sender));
            }
            Some(message) => self.is_exit_requested |= message.command == MailboxCommand::Exit,
            None => {}
        }
    }

    /// `state` is the state that was written to the slot, or the error of the write.
    pub fn record_heartbeat_write(&mut self, disk: usize, state: Result<WatchdogState, DiskFault>) {
        self.disks[disk].published_state = state;
    }

    /// The watchdog may start once a read quorum of disks is readable and writable. A diskless node
    /// may start it at once.
    pub fn can_arm(&self, now: Duration) -> bool {
        let disk_count = self.configured_disks().len();
        disk_count == 0
            || self.has_read_quorum(now)
                && self.count_disks_in_state(WatchdogState::Starting) >= read_quorum(disk_count)
    }

    /// Call this right after starting the watchdog: `now` counts as the first pet.
    pub fn mark_armed(&mut self, now: Duration, is_hardware: bool) {
        (self.last_pet_at, self.heartbeat.has_hardware_watchdog) = (now, is_hardware);
        self.heartbeat.watchdog_state = if self.pending_reset.is_some() {
            WatchdogState::Resetting
        } else {
            WatchdogState::Armed
        };
    }

    /// Records that the ring had quorum at `at`. Unless the state is `Armed`, ignores the report
    /// and returns `false`.
    pub fn record_ring_quorum(&mut self, at: Duration) -> bool {
        let is_accepted = self.heartbeat.watchdog_state == WatchdogState::Armed;
        if is_accepted {
            self.ring_quorum_valid_until =
                self.ring_quorum_valid_until.max(Some(if self.heartbeat.pets_on_ring_quorum {
                    at + QUORUM_REPORT_VALIDITY
                } else {
                    at
                }));
        }
        is_accepted
    }

    /// Call this only after the node has stopped its resources, because it allows the watchdog to
    /// be disarmed.
    pub fn mark_left_ring(&mut self) {
        self.ring_quorum_valid_until = None;
    }

    /// Other nodes may rely on the watchdog if this node is in a ring, uses disks, or is about to
    /// reset.
    pub fn peers_may_rely_on_watchdog(&self) -> bool {
        self.ring_quorum_valid_until.is_some()
            || self.pending_reset.is_some()
            || !self.configured_disks().is_empty()
    }

    /// After this call, `authorize_pet` always refuses. Repeated calls keep the first cause and
    /// deadline.
    pub fn schedule_reset(&mut self, now: Duration, cause: SelfFenceCause) {
        self.pending_reset.get_or_insert(PendingReset { cause, deadline: now + PILL_ACK_TIMEOUT });
        if self.heartbeat.watchdog_state != WatchdogState::Starting {
            self.heartbeat.watchdog_state = WatchdogState::Resetting;
        }
    }

    /// If this returns `true`, the pet is recorded, and the caller must pet the watchdog at once.
    pub fn authorize_pet(&mut self, now: Duration) -> bool {
        let has_ring_quorum = self.heartbeat.pets_on_ring_quorum
            && self.ring_quorum_valid_until.is_some_and(|until| now < until);
        let is_allowed = self.pending_reset.is_none()
            && (has_ring_quorum || self.has_read_quorum(now) || !self.peers_may_rely_on_watchdog());
        if is_allowed {
            self.last_pet_at = now;
        }
        is_allowed
    }

    /// Returns the cause if the node must reset itself now. The node does not simply wait for its
    /// watchdog to fire, because the watchdog might be broken.
    pub fn poll_due_reset(&mut self, now: Duration) -> Option<SelfFenceCause> {
        if self.pending_reset.is_none()
            && now >= self.reset_deadline()
            && self.peers_may_rely_on_watchdog()
        {
            self.schedule_reset(now, SelfFenceCause::DisksAndQuorumLost);
        }
        let PendingReset { cause, deadline } = self.pending_reset?;
        let disk_count = self.configured_disks().len();
        let is_acknowledged = disk_count == 0
            || self.count_disks_in_state(WatchdogState::Resetting) >= write_quorum(disk_count);
        (is_acknowledged || now >= deadline).then_some(cause)
    }

    /// The latest instant at which to call `poll_due_reset`.
    pub fn reset_deadline(&self) -> Duration {
        self.pending_reset
            .map_or(self.last_pet_at + self.heartbeat.timeouts.watchdog, |reset| reset.deadline)
    }

    /// Returns `true` if an "exit" message has arrived since the last call.
    pub fn take_exit_request(&mut self) -> bool {
        std::mem::take(&mut self.is_exit_requested)
    }

    /// Returns `false`, and changes nothing, while the node is in a ring or is being fenced.
    pub fn try_start_shutdown(&mut self) -> bool {
        let is_allowed = self.ring_quorum_valid_until.is_none() && self.pending_reset.is_none();
        if is_allowed {
            self.heartbeat.watchdog_state = WatchdogState::Stopped;
        }
        is_allowed
    }

    /// True once this node's slot shows `Stopped` on so many disks that no sender can still find it
    /// armed on a write quorum of them.
    pub fn can_disarm(&self) -> bool {
        self.heartbeat.watchdog_state == WatchdogState::Stopped
            && self.count_disks_in_state(WatchdogState::Stopped)
                >= read_quorum(self.configured_disks().len())
    }
}
