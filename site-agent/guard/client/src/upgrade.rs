//! Asks a guard whose program was replaced to execute the new one (S6).

use nix::sys::signal::{Signal, kill};
use tierce_guard::BootTime;

use crate::GuardLink;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UpgradeState {
    Unchecked,
    /// Until this time, a closed connection does not mean that the guard is lost.
    Requested(BootTime),
    Done,
}

impl GuardLink {
    /// Returns true if the connected guard still runs the program from before an upgrade.
    pub fn runs_replaced_program(&self) -> bool {
        self.upgrade_state == UpgradeState::Done && self.is_program_replaced()
    }

    fn is_program_replaced(&self) -> bool {
        self.peer_pid()
            .is_some_and(|pid| tierce_sys::program::is_replaced(pid.as_raw().cast_unsigned()))
    }

    pub(crate) fn is_upgrading(&self) -> bool {
        matches!(self.upgrade_state, UpgradeState::Requested(_))
    }

    /// Asks once, after this process has armed all inherited tickets. It would then stop their
    /// services itself if the new guard failed.
    pub(crate) fn advance_upgrade(&mut self, now: BootTime) {
        let has_taken_over = self.connection.as_ref().is_some_and(|open| open.has_ticket_list)
            && self.inherited_terms.is_empty()
            && self.is_idle();
        match self.upgrade_state {
            UpgradeState::Unchecked if has_taken_over => {
                let is_requested = self.is_program_replaced()
                    && self.peer_pid().is_some_and(|pid| kill(pid, Signal::SIGHUP).is_ok());
                self.upgrade_state = if is_requested {
                    UpgradeState::Requested(now.saturating_add(self.timing.response_timeout))
                } else {
                    UpgradeState::Done
                };
            }
            UpgradeState::Requested(deadline) if now >= deadline => {
                self.upgrade_state = UpgradeState::Done;
            }
            _ => {}
        }
    }
}
