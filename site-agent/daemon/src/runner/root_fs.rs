//! Treats the root file system as a resource of the root ticket. A start allows the mount, and only
//! a reboot can stop it.

use tierce_enforcement::runner::{Action, ResourceActionResult};

use crate::early;

pub(super) const STILL_MOUNTED_REASON: &str = "only a reboot unmounts it";

pub(super) fn run_action(action: Action) -> ResourceActionResult {
    let failed = |reason| ResourceActionResult::Failed { reason, is_fatal: true };
    match (action, early::is_root_mount_allowed()) {
        (Action::Start, false) => match early::allow_root_mount() {
            Ok(()) => ResourceActionResult::Ok,
            Err(e) => failed(format!("cannot notify the initramfs: {e}")),
        },
        (Action::Stop, true) => {
            early::request_reboot();
            failed(STILL_MOUNTED_REASON.to_owned())
        }
        (_, true) => ResourceActionResult::Ok,
        (_, false) => ResourceActionResult::NotRunning,
    }
}
