//! The receiver of one node on one disk: finds or claims the slot, reads the mailbox, and writes
//! the heartbeat.
//!
//! The caller repeats these steps: read `sectors_to_read` sectors, call `handle_read`, pass the
//! outcome to the `WatchdogPolicy`, then write the outcome's `required_write` and the result of
//! `prepare_heartbeat_write`.

use std::time::Duration;

use super::format::{
    DiskFault, DiskImage, Heartbeat, MailboxMessage, SectorWrite, SiteHash, Slot, SlotName, Uuid,
    WatchdogState, sectors_through_mailbox,
};
use super::timeouts::SLOT_TAKEOVER_DELAY;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MailboxReadOutcome {
    /// `Ok` with the disk's UUID if the mailbox was read and certainly had no pill for this boot.
    /// Only such a read counts towards petting the watchdog.
    pub disk_health: Result<Uuid, DiskFault>,
    /// The message in the mailbox, but only if it is certainly meant for the current boot.
    pub message_to_obey: Option<MailboxMessage>,
    /// A sector that the caller must write, either to claim a slot or to clear the mailbox.
    pub required_write: Option<SectorWrite>,
}

#[derive(Clone, Copy, Debug)]
struct ObservedHeartbeat {
    heartbeat: Heartbeat,
    unchanged_since: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotLocation {
    Unknown,
    /// Two nodes may have claimed the same slot. The last write wins, so each checks again later.
    Claimed {
        recheck_at: Duration,
    },
    Found {
        disk_uuid: Uuid,
        index: usize,
    },
}

#[derive(Clone, Debug)]
pub struct MailboxReceiver {
    node_name: SlotName,
    site: SiteHash,
    boot_id: Uuid,
    previous_boot_id: Uuid,
    slot_location: SlotLocation,
    /// Set while the node's slot holds the heartbeat of another boot that did not stop cleanly.
    foreign_heartbeat: Option<ObservedHeartbeat>,
    /// A message without a boot id is obeyed only once this is set, because until then it could be
    /// left over from an earlier boot.
    has_seen_empty_mailbox: bool,
    /// Whether the last read showed this node's slot. If not, no heartbeat is written, because the
    /// disk may hold other data by now.
    is_slot_confirmed: bool,
}

impl MailboxReceiver {
    pub fn new(name: SlotName, site: SiteHash, boot_id: Uuid) -> Self {
        let (location, previous_boot_id) = (SlotLocation::Unknown, Uuid::default());
        Self {
            node_name: name,
            site,
            boot_id,
            previous_boot_id,
            slot_location: location,
            foreign_heartbeat: None,
            has_seen_empty_mailbox: false,
            is_slot_confirmed: false,
        }
    }

    /// Returns enough sectors for all slots until the node's own slot is found, and from then on
    /// only enough to include its mailbox.
    pub fn sectors_to_read(&self) -> usize {
        sectors_through_mailbox(self.slot_index())
    }

    fn slot_index(&self) -> Option<usize> {
        match self.slot_location {
            SlotLocation::Found { index, .. } => Some(index),
            SlotLocation::Unknown | SlotLocation::Claimed { .. } => None,
        }
    }

    pub fn handle_read(
        &mut self,
        now: Duration,
        image: Result<DiskImage<'_>, DiskFault>,
    ) -> MailboxReadOutcome {
        self.is_slot_confirmed = false;
        let failed = |fault| MailboxReadOutcome {
            disk_health: Err(fault),
            message_to_obey: None,
            required_write: None,
        };
        let image = match (image, self.slot_location) {
            (Err(fault), _) => return failed(fault),
            (_, SlotLocation::Claimed { recheck_at }) if now < recheck_at => {
                return failed(DiskFault::NoSlot);
            }
            (Ok(image), _) => image,
        };
        match image.check_unused_by_other_site(self.site).and(image.find_slot(self.node_name)) {
            Ok((_, slot)) if self.detect_slot_conflict(now, &slot) => failed(DiskFault::SlotInUse),
            Ok((index, slot)) => self.evaluate_own_mailbox(&image, index, &slot),
            // This read covered the disk only up to the remembered slot. Forget that slot, so that
            // the next read searches all slots before a new one is claimed.
            Err(fault) if self.slot_index().is_some() => {
                self.slot_location = SlotLocation::Unknown;
                failed(fault)
            }
            Err(DiskFault::NoSlot) => match image.slots().find(|(_, slot)| slot.is_none()) {
                Some((index, _)) => {
                    self.slot_location =
                        SlotLocation::Claimed { recheck_at: now + image.header.allocate_timeout };
                    let write = Some(SectorWrite::for_slot(
                        index,
                        &Slot { node_name: self.node_name, heartbeat: None },
                    ));
                    MailboxReadOutcome { required_write: write, ..failed(DiskFault::NoSlot) }
                }
                None => failed(DiskFault::NoFreeSlot),
            },
            Err(fault) => failed(fault),
        }
    }

    /// Returns `true` if another machine with the same node name may still write to the slot. This
    /// node must not take the slot then, because senders would conclude that the other machine has
    /// rebooted.
    fn detect_slot_conflict(&mut self, now: Duration, slot: &Slot) -> bool {
        let heartbeat = slot.heartbeat.filter(|heartbeat| {
            heartbeat.boot_id != self.boot_id && heartbeat.watchdog_state != WatchdogState::Stopped
        });
        let unchanged = self.foreign_heartbeat.filter(|last| Some(last.heartbeat) == heartbeat);
        self.foreign_heartbeat = unchanged
            .or(heartbeat.map(|heartbeat| ObservedHeartbeat { heartbeat, unchanged_since: now }));
        self.foreign_heartbeat.is_some_and(|last| now < last.unchanged_since + SLOT_TAKEOVER_DELAY)
    }

    fn evaluate_own_mailbox(
        &mut self,
        image: &DiskImage<'_>,
        index: usize,
        slot: &Slot,
    ) -> MailboxReadOutcome {
        let uuid = image.header.uuid;
        let location = SlotLocation::Found { disk_uuid: uuid, index };
        self.has_seen_empty_mailbox &=
            std::mem::replace(&mut self.slot_location, location) == location;
        self.is_slot_confirmed = true;
        if let Some(heartbeat) = &slot.heartbeat {
            self.previous_boot_id = if heartbeat.boot_id == self.boot_id {
                heartbeat.previous_boot_id
            } else {
                heartbeat.boot_id
            };
        }
        let Some(message) = image.mailbox_message(index) else {
            self.has_seen_empty_mailbox = true;
            return MailboxReadOutcome {
                disk_health: Ok(uuid),
                message_to_obey: None,
                required_write: None,
            };
        };
        let is_for_this_boot = message
            .target_boot_id
            .map_or(self.has_seen_empty_mailbox, |boot_id| boot_id == self.boot_id);
        let clear = Some(SectorWrite::for_mailbox(index, None));
        if is_for_this_boot && message.command.is_pill() {
            MailboxReadOutcome {
                disk_health: Err(DiskFault::StaleMessage),
                message_to_obey: Some(message),
                required_write: None,
            }
        } else if is_for_this_boot || message.target_boot_id.is_some() {
            MailboxReadOutcome {
                disk_health: Ok(uuid),
                message_to_obey: is_for_this_boot.then_some(message),
                required_write: clear,
            }
        } else {
            // The message has no boot id, so it may be a pill for the previous boot or for this
            // one. Clear it without obeying it, but do not let this read justify petting the
            // watchdog.
            MailboxReadOutcome {
                disk_health: Err(DiskFault::StaleMessage),
                message_to_obey: None,
                required_write: clear,
            }
        }
    }

    /// Returns the write that publishes `heartbeat`, with the boot ids and the site filled in.
    /// Returns `None` unless the last read confirmed the node's slot.
    pub fn prepare_heartbeat_write(&self, heartbeat: Heartbeat) -> Option<SectorWrite> {
        let heartbeat = Some(Heartbeat {
            boot_id: self.boot_id,
            previous_boot_id: self.previous_boot_id,
            site: self.site,
            ..heartbeat
        });
        let index = self.slot_index().filter(|_| self.is_slot_confirmed)?;
        Some(SectorWrite::for_slot(index, &Slot { node_name: self.node_name, heartbeat }))
    }
}
