//! The intervals of SBD, and the timeouts that derive from the watchdog timeout.

use std::time::Duration;

pub const RECEIVER_POLL_INTERVAL: Duration = Duration::from_millis(200);
pub const SENDER_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// After reading a pill, a receiver waits at most this long for its acknowledgement to reach the
/// disks. Then it resets the node.
pub const PILL_ACK_TIMEOUT: Duration = Duration::from_millis(100);
/// After a report that its ring has quorum, a node may pet its watchdog for this long.
pub const QUORUM_REPORT_VALIDITY: Duration = Duration::from_millis(750);
/// A receiver takes the slot of another boot only after that boot's heartbeat has stopped for this
/// long.
pub const SLOT_TAKEOVER_DELAY: Duration = Duration::from_secs(2);
/// With a shorter timeout, the pause during an ordinary change of the ring's membership could reset
/// a node.
pub const MIN_WATCHDOG_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SbdTimeouts {
    /// The watchdog fires this long after the last pet.
    pub watchdog: Duration,
    /// The node may keep petting its watchdog for at most this long after it has lost both its
    /// disks and its quorum.
    pub petting_grace: Duration,
}

impl SbdTimeouts {
    /// `stale_quorum` is how long a node can still believe that it has quorum after the others have
    /// excluded it. Pass zero if quorum alone does not let the node pet its watchdog.
    pub fn new(watchdog: Duration, stale_quorum: Duration) -> Self {
        let stale_quorum = if stale_quorum.is_zero() {
            stale_quorum
        } else {
            stale_quorum + QUORUM_REPORT_VALIDITY
        };
        Self { watchdog, petting_grace: stale_quorum.max(Self::mailbox_read_validity(watchdog)) }
    }

    /// After reading an empty mailbox, a node may pet its watchdog for this long, counted from the
    /// start of the read.
    pub fn mailbox_read_validity(watchdog: Duration) -> Duration {
        (watchdog / 5).max(Duration::from_secs(1))
    }

    /// The time from the victim's acknowledgement until its reset counts as proved.
    pub fn post_acknowledgement_wait(self) -> Duration {
        with_safety_margin(self.watchdog)
    }

    /// The time until the reset of a silent victim counts as proved, from the delivery of the pill
    /// or the victim's loss from the ring.
    pub fn silent_victim_wait(self) -> Duration {
        with_safety_margin(self.watchdog + self.petting_grace)
    }
}

/// Adds 10 %, because watchdogs are coarse and clocks run at different rates.
fn with_safety_margin(time: Duration) -> Duration {
    time + time / 10
}
