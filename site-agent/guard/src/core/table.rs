//! Fixed-capacity table of tickets with a sorted index.
//!
//! A disarmed ticket keeps its slot, so that the guard remembers its newest term and can reject
//! older ones. An idle slot is reused only when the table is full. Slots are assigned in order, so
//! a large table touches and locks only the memory that its tickets need.

use super::{BootTime, Lease, Term, Ticket};
use tierce_containment::TicketDirectory;

/// An index into the ticket table, and into the daemon's parallel tables of stop commands and
/// process groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SlotId(u16);

impl SlotId {
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotPhase {
    /// Not guarded; only its term is remembered.
    Idle,
    /// Guarded, with no stop in progress.
    Armed,
    Stopping,
    /// The ticket's services have ended, but the guard's stop command still runs. Killing the
    /// command would not end the actions that it has begun, so the ticket cannot be armed again
    /// until the command exits.
    Disarming,
    StopFailed {
        retry_at: BootTime,
    },
    ResetRequested,
}

impl SlotPhase {
    /// True in the phases in which the guard watches the lease deadline, because the ticket's
    /// services may still run and no reset has been requested yet.
    pub fn is_guarded(self) -> bool {
        matches!(self, Self::Armed | Self::Stopping | Self::StopFailed { .. })
    }

    pub fn wire_code(self) -> u8 {
        match self {
            Self::Idle | Self::Disarming => 0,
            Self::Armed => 1,
            Self::Stopping => 2,
            Self::StopFailed { .. } => 3,
            Self::ResetRequested => 4,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Armed => "armed",
            Self::Stopping | Self::Disarming => "stopping",
            Self::StopFailed { .. } => "stop-failed",
            Self::ResetRequested => "reset",
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub struct TicketSlot {
    pub ticket: Ticket,
    /// The highest term seen. Inputs with a lower term are ignored.
    pub term: Term,
    pub phase: SlotPhase,
    /// The lease without the site-wide renewals since arming. `GuardStateMachine::effective_lease`
    /// adds those.
    pub(super) own_lease: Lease,
    /// `false` after `PinLease`, which excludes the ticket from `RenewAll`, for example for a
    /// forced revoke.
    pub(super) follows_site_renewals: bool,
    /// The guard's `renewal_count` when the ticket was armed, or when the shared lease was last
    /// copied into `own_lease`. Only later renewals extend this ticket.
    pub(super) renewal_count_at_arming: u64,
    /// The guard, not the agent, ended the ticket's services. Cleared when the ticket is armed
    /// again.
    pub(super) stopped_by_guard: bool,
    pub(super) ticket_dir: Option<TicketDirectory>,
    pub(super) next_cgroup_kill_at: BootTime,
}

#[derive(Debug)]
pub(super) struct TicketTable {
    slots: Vec<TicketSlot>,
    /// Sorted by ticket, for binary search. A plain vector suffices, because an insertion moves at
    /// most 128 KiB.
    sorted_index: Vec<(Ticket, SlotId)>,
    capacity: usize,
}

impl TicketTable {
    pub(super) fn new(capacity: usize) -> Self {
        assert!(capacity <= crate::limits::MAX_TICKETS, "capacity exceeds MAX_TICKETS");
        Self {
            slots: Vec::with_capacity(capacity),
            sorted_index: Vec::with_capacity(capacity),
            capacity,
        }
    }

    pub(super) fn find(&self, ticket: Ticket) -> Option<SlotId> {
        let position = self.sorted_index.binary_search_by_key(&ticket, |entry| entry.0).ok()?;
        Some(self.sorted_index[position].1)
    }

    pub(super) fn get(&self, id: SlotId) -> &TicketSlot {
        &self.slots[id.index()]
    }

    pub(super) fn get_mut(&mut self, id: SlotId) -> &mut TicketSlot {
        &mut self.slots[id.index()]
    }

    pub(super) fn slot_ids(&self) -> impl Iterator<Item = SlotId> + use<> {
        (0..self.slots.len()).map(|index| SlotId(index as u16))
    }

    pub(super) fn iter_from(&self, ticket: Ticket) -> impl Iterator<Item = &TicketSlot> + '_ {
        let start = self.sorted_index.partition_point(|entry| entry.0 < ticket);
        self.sorted_index[start..].iter().map(|entry| self.get(entry.1))
    }

    pub(super) fn allocate_slot(&mut self, ticket: Ticket) -> Option<(SlotId, bool)> {
        if let Some(id) = self.find(ticket) {
            return Some((id, false));
        }
        let id = if self.slots.len() < self.capacity {
            self.slots.push(idle_slot(ticket));
            SlotId((self.slots.len() - 1) as u16)
        } else {
            let idle = self.slots.iter().position(|slot| slot.phase == SlotPhase::Idle)?;
            let evicted = self.slots[idle].ticket;
            self.sorted_index.retain(|entry| entry.0 != evicted);
            self.slots[idle] = idle_slot(ticket);
            SlotId(idle as u16)
        };
        let position = self.sorted_index.partition_point(|entry| entry.0 < ticket);
        self.sorted_index.insert(position, (ticket, id));
        Some((id, true))
    }
}

fn idle_slot(ticket: Ticket) -> TicketSlot {
    TicketSlot {
        ticket,
        term: Term(0),
        phase: SlotPhase::Idle,
        own_lease: Lease::default(),
        follows_site_renewals: true,
        renewal_count_at_arming: 0,
        stopped_by_guard: false,
        ticket_dir: None,
        next_cgroup_kill_at: BootTime(0),
    }
}
