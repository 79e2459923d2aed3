//! Decides until when a node may answer clients, and when its daemons must end. It does no I/O.
//!
//! docs/how-to/ctdb.md explains why the deadlines computed here are safe.

use std::time::Duration;

use tierce_lock::wire::{LockHolder, LockStatus};

const LEADER_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ShutdownReason {
    #[error("ctdbd did not answer in time")]
    CtdbdUnresponsive,
    #[error("this node lost its quorum")]
    NoQuorum,
    #[error("this node lost contact with CTDB's leader")]
    LeaderContactLost,
    #[error("ctdbd held the cluster lock but did not lead")]
    LockHeldWithoutLeading,
}

/// The keeper's observations, timed on `CLOCK_BOOTTIME`. Each response is dated at the time when
/// its request was sent.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    local_pnn: u32,
    /// CTDB declares a silent node dead after this time at the earliest.
    dead_time: Duration,
    lock_status: LockStatus,
    last_quorate_at: Duration,
    ctdbd_responded_at: Duration,
    lock_holder_changed_at: Duration,
    own_leadership_announced_at: Duration,
    /// The last time at which a leader listed this node as connected.
    confirmed_by_leader_at: Option<Duration>,
    /// The current leader has listed this node as disconnected after an earlier confirmation.
    is_dropped_by_leader: bool,
    is_election_due: bool,
}

impl Watchdog {
    pub(super) fn new(local_pnn: u32, dead_time: Duration, now: Duration) -> Self {
        Self {
            local_pnn,
            dead_time,
            last_quorate_at: now,
            ctdbd_responded_at: now,
            ..Self::default()
        }
    }

    /// How long one response counts as proof that its sender works. It is shorter than `dead_time`,
    /// so that the gate shuts before CTDB reassigns this node's addresses.
    pub(super) fn response_validity_period(&self) -> Duration {
        self.dead_time * 3 / 4
    }

    pub(super) fn lock_holder(&self) -> Option<LockHolder> {
        self.lock_status.holder
    }

    pub(super) fn handle_lock_status(&mut self, sent_at: Duration, lock_status: LockStatus) {
        if lock_status.quorum_deadline.is_none() {
            self.lock_status.ticket_deadline = lock_status.ticket_deadline;
            return;
        }
        if lock_status.holder != self.lock_holder() {
            (self.lock_holder_changed_at, self.is_election_due) =
                (sent_at, lock_status.holder.is_none());
            self.is_dropped_by_leader = false;
        }
        (self.lock_status, self.last_quorate_at) = (lock_status, sent_at);
    }

    pub(super) fn handle_ctdbd_response(&mut self, sent_at: Duration, leader: Option<u32>) {
        self.ctdbd_responded_at = sent_at;
        if leader == Some(self.local_pnn) {
            self.own_leadership_announced_at = sent_at;
        }
    }

    pub(super) fn handle_leader_response(
        &mut self,
        sent_at: Duration,
        leader: LockHolder,
        connected: bool,
    ) {
        if Some(leader) != self.lock_holder() {
            return;
        }
        // Once the leader has listed this node as disconnected, ignore its later confirmations.
        // CTDB may have recovered without this node and forgotten its open files, so its SMB
        // sessions must end.
        self.is_dropped_by_leader |= !connected && self.confirmed_by_leader_at.is_some();
        if connected && !self.is_dropped_by_leader {
            self.confirmed_by_leader_at = Some(sent_at);
        }
    }

    /// Returns `true` once after each release of the cluster lock. The caller then triggers an
    /// election.
    pub(super) fn take_election_due(&mut self) -> bool {
        std::mem::take(&mut self.is_election_due)
    }

    /// Returns the time until which the gate may stay open, or the reason to shut the daemons down.
    /// Call this before each `handle_*` method too, because recording a fresh response would hide a
    /// timeout that has already occurred.
    pub(super) fn evaluate_gate_deadline(&self, now: Duration) -> Result<Duration, ShutdownReason> {
        if now >= self.ctdbd_responded_at + self.response_validity_period() {
            return Err(ShutdownReason::CtdbdUnresponsive);
        }
        if now >= self.last_quorate_at + self.response_validity_period() {
            return Err(ShutdownReason::NoQuorum);
        }
        if let Some(holder) = self.lock_holder() {
            if self
                .confirmed_by_leader_at
                .is_some_and(|at| now >= at.max(self.lock_holder_changed_at) + self.dead_time)
            {
                return Err(ShutdownReason::LeaderContactLost);
            }
            let due = self.own_leadership_announced_at.max(self.lock_holder_changed_at)
                + LEADER_ANNOUNCE_INTERVAL
                + self.response_validity_period();
            if holder.published_number == Some(self.local_pnn) && now >= due {
                return Err(ShutdownReason::LockHeldWithoutLeading);
            }
        }
        let leader = self
            .confirmed_by_leader_at
            .filter(|_| !self.is_dropped_by_leader)
            .map(|at| at + self.response_validity_period());
        let ticket = self.lock_status.ticket_deadline.unwrap_or(Duration::MAX);
        Ok(leader.min(self.lock_status.quorum_deadline).unwrap_or_default().min(ticket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn lock_holder_for_node(node: u32) -> LockHolder {
        LockHolder { node, claim_id: 1, published_number: Some(node) }
    }

    /// Feeds in responses of the lock service and the local ctdbd, but none of the leader.
    fn simulate_poll(
        watchdog: &mut Watchdog,
        at: u64,
        leader: Option<u32>,
    ) -> Result<Duration, ShutdownReason> {
        let (quorum, holder) = (Some(ms(at + 700)), leader.map(lock_holder_for_node));
        watchdog.handle_lock_status(
            ms(at),
            LockStatus { quorum_deadline: quorum, holder, ..watchdog.lock_status },
        );
        watchdog.handle_ctdbd_response(ms(at), None);
        watchdog.evaluate_gate_deadline(ms(at))
    }

    fn serving_watchdog(leader: u32) -> Watchdog {
        let mut watchdog = Watchdog::new(0, ms(2000), ms(0));
        assert_eq!(simulate_poll(&mut watchdog, 0, Some(leader)), Ok(ms(0)));
        watchdog.handle_leader_response(ms(0), lock_holder_for_node(leader), true);
        watchdog
    }

    #[test]
    fn gate_deadline_is_earliest_of_quorum_leader_and_ticket() {
        let mut watchdog = serving_watchdog(1);
        assert_eq!(watchdog.evaluate_gate_deadline(ms(0)), Ok(ms(700)));
        assert_eq!(simulate_poll(&mut watchdog, 1000, Some(1)), Ok(ms(1500)));
        watchdog.handle_lock_status(
            ms(1100),
            LockStatus { ticket_deadline: Some(ms(1200)), ..LockStatus::default() },
        );
        assert_eq!(watchdog.evaluate_gate_deadline(ms(1100)), Ok(ms(1200)));
    }

    #[test]
    fn node_dropped_by_leader_stays_shut_and_shuts_down() {
        let mut watchdog = serving_watchdog(1);
        watchdog.handle_leader_response(ms(100), lock_holder_for_node(1), false);
        watchdog.handle_leader_response(ms(900), lock_holder_for_node(1), true);
        assert_eq!(simulate_poll(&mut watchdog, 1000, Some(1)), Ok(ms(0)));
        assert_eq!(
            simulate_poll(&mut watchdog, 2000, Some(1)),
            Err(ShutdownReason::LeaderContactLost)
        );
    }

    #[test]
    fn node_survives_leader_loss_and_triggers_one_election() {
        let mut watchdog = serving_watchdog(1);
        watchdog.handle_leader_response(ms(100), lock_holder_for_node(1), false);
        assert!(simulate_poll(&mut watchdog, 1600, None).is_ok() && watchdog.take_election_due());
        assert!(simulate_poll(&mut watchdog, 2600, None).is_ok() && !watchdog.take_election_due());
        watchdog.handle_leader_response(ms(2600), lock_holder_for_node(1), true);
        assert!(simulate_poll(&mut watchdog, 2700, Some(2)).is_ok_and(|until| until < ms(2700)));
        watchdog.handle_leader_response(ms(2700), lock_holder_for_node(2), true);
        assert_eq!(watchdog.evaluate_gate_deadline(ms(2700)), Ok(ms(3400)));
    }

    #[test]
    fn each_timeout_yields_its_shutdown_reason() {
        let mut watchdog = serving_watchdog(0);
        assert_eq!(
            watchdog.evaluate_gate_deadline(ms(1500)),
            Err(ShutdownReason::CtdbdUnresponsive)
        );
        watchdog.handle_ctdbd_response(ms(1400), None);
        assert_eq!(watchdog.evaluate_gate_deadline(ms(1500)), Err(ShutdownReason::NoQuorum));
        watchdog.handle_leader_response(ms(1400), lock_holder_for_node(0), true);
        assert_eq!(
            simulate_poll(&mut watchdog, 2500, Some(0)),
            Err(ShutdownReason::LockHeldWithoutLeading)
        );
    }
}
