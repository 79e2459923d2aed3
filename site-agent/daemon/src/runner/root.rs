//! The root file system as a ticket's dependent. Only the end of the machine stops it.

use tierce_enforcement::runner::{Action, Verdict};

use crate::early;

/// Why a stop fails.
pub(super) const MOUNTED: &str = "only a reboot unmounts it";

pub(super) fn act(action: Action) -> Verdict {
    let failed = |why| Verdict::Failed { why, fatal: true };
    match (action, early::may_be_mounted()) {
        (Action::Start, false) => match early::allow_mount() {
            Ok(()) => Verdict::Ok,
            Err(e) => failed(format!("the initramfs was not told: {e}")),
        },
        (Action::Stop, true) => {
            early::request_reboot();
            failed(MOUNTED.to_owned())
        }
        (_, true) => Verdict::Ok,
        (_, false) => Verdict::NotRunning,
    }
}
