//! After a boot, the holder leaves the tickets that it inherits alone until the lease of the
//! previous session has ended, because this machine may be a copy of one that still runs (R5e).

use std::time::Duration;

use super::{Holder, ServicePhase};
use crate::time::HolderTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreviousLease {
    EndsAt(HolderTime),
    /// Too few voters have told their timers. The lease ends this long after the new session opens.
    EndsAfterSupersession(Duration),
}

impl Holder {
    pub(crate) fn set_previous_lease(&mut self, lease: PreviousLease) {
        self.previous_lease = Some(lease);
    }

    /// While this is true, inherited tickets neither start nor are released.
    pub fn awaits_previous_lease(&self) -> bool {
        self.previous_lease.is_some()
    }

    pub(super) fn previous_lease_end(&self) -> Option<HolderTime> {
        match self.previous_lease? {
            PreviousLease::EndsAt(end) => Some(end),
            PreviousLease::EndsAfterSupersession(_) => None,
        }
    }

    pub(super) fn update_previous_lease(&mut self, now: HolderTime) {
        let Some(lease) = self.previous_lease else { return };
        let has_session = self.session.is_some();
        let inherits = self.held_tickets.values().any(|held| held.phase == ServicePhase::Inherited);
        self.previous_lease = match lease {
            _ if has_session && !inherits => None,
            PreviousLease::EndsAt(end) if now >= end => None,
            PreviousLease::EndsAfterSupersession(wait) if has_session => {
                Some(PreviousLease::EndsAt(now + wait))
            }
            _ => Some(lease),
        };
    }
}
