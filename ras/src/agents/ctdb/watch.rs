//! Decides until when a node may answer clients, and when its daemons must end. It does no I/O.
//!
//! docs/ctdb.md has the argument for these times.

use std::time::Duration;

use tierce_lock::wire::{Holder, Standing};

/// The pause between two announcements of CTDB's leader.
const ANNOUNCEMENT: Duration = Duration::from_secs(1);

/// Why the daemons must end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum End {
    #[error("ctdbd did not answer in time")]
    Silent,
    #[error("this node lost its quorum")]
    NoQuorum,
    #[error("this node lost contact with CTDB's leader")]
    Excluded,
    #[error("ctdbd held the cluster lock but did not lead")]
    NotLeading,
}

/// What the keeper knows. An answer counts from the time of its question.
#[derive(Debug, Default)]
pub(super) struct Watch {
    me: u32,
    /// CTDB gives a silent node up after this time at the earliest.
    dead: Duration,
    standing: Standing,
    quorate: Duration,
    answered: Duration,
    /// When the lock last changed hands.
    elected: Duration,
    announced: Duration,
    /// When a leader last counted this node as connected.
    confirmed: Option<Duration>,
    /// The present leader has counted it as disconnected since then.
    dropped: bool,
    election_due: bool,
}

impl Watch {
    pub(super) fn new(me: u32, dead: Duration, now: Duration) -> Self {
        Self { me, dead, quorate: now, answered: now, ..Self::default() }
    }

    /// How long an answer counts.
    pub(super) fn lease(&self) -> Duration {
        self.dead * 3 / 4
    }

    pub(super) fn holder(&self) -> Option<Holder> {
        self.standing.holder
    }

    pub(super) fn node_said(&mut self, asked: Duration, standing: Standing) {
        if standing.quorum.is_none() {
            self.standing.ticket = standing.ticket;
            return;
        }
        if standing.holder != self.holder() {
            (self.elected, self.election_due) = (asked, standing.holder.is_none());
            self.dropped = false;
        }
        (self.standing, self.quorate) = (standing, asked);
    }

    pub(super) fn ctdbd_said(&mut self, asked: Duration, leader: Option<u32>) {
        self.answered = asked;
        if leader == Some(self.me) {
            self.announced = asked;
        }
    }

    pub(super) fn leader_said(&mut self, asked: Duration, leader: Holder, connected: bool) {
        if Some(leader) != self.holder() {
            return;
        }
        // A recovery without this node forgets its open files, so its sessions must not go on.
        self.dropped |= !connected && self.confirmed.is_some();
        if connected && !self.dropped {
            self.confirmed = Some(asked);
        }
    }

    /// True once each time that the lock becomes free.
    pub(super) fn poll_election(&mut self) -> bool {
        std::mem::take(&mut self.election_due)
    }

    /// Until when the gate is open. Call it before each input too, which could hide a gap.
    pub(super) fn judge(&self, now: Duration) -> Result<Duration, End> {
        if now >= self.answered + self.lease() {
            return Err(End::Silent);
        }
        if now >= self.quorate + self.lease() {
            return Err(End::NoQuorum);
        }
        if let Some(holder) = self.holder() {
            if self.confirmed.is_some_and(|at| now >= at.max(self.elected) + self.dead) {
                return Err(End::Excluded);
            }
            let due = self.announced.max(self.elected) + ANNOUNCEMENT + self.lease();
            if holder.number == Some(self.me) && now >= due {
                return Err(End::NotLeading);
            }
        }
        let leader = self.confirmed.filter(|_| !self.dropped).map(|at| at + self.lease());
        let ticket = self.standing.ticket.unwrap_or(Duration::MAX);
        Ok(leader.min(self.standing.quorum).unwrap_or_default().min(ticket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn holder(node: u32) -> Holder {
        Holder { node, claim: 1, number: Some(node) }
    }

    /// The node and the local ctdbd answer.
    fn round(watch: &mut Watch, at: u64, leader: Option<u32>) -> Result<Duration, End> {
        let (quorum, holder) = (Some(ms(at + 700)), leader.map(holder));
        watch.node_said(ms(at), Standing { quorum, holder, ..watch.standing });
        watch.ctdbd_said(ms(at), None);
        watch.judge(ms(at))
    }

    fn serving(leader: u32) -> Watch {
        let mut watch = Watch::new(0, ms(2000), ms(0));
        assert_eq!(round(&mut watch, 0, Some(leader)), Ok(ms(0)));
        watch.leader_said(ms(0), holder(leader), true);
        watch
    }

    #[test]
    fn the_gate_shuts_with_the_first_of_quorum_leader_and_ticket() {
        let mut watch = serving(1);
        assert_eq!(watch.judge(ms(0)), Ok(ms(700)));
        assert_eq!(round(&mut watch, 1000, Some(1)), Ok(ms(1500)));
        watch.node_said(ms(1100), Standing { ticket: Some(ms(1200)), ..Standing::default() });
        assert_eq!(watch.judge(ms(1100)), Ok(ms(1200)));
    }

    #[test]
    fn a_node_that_the_leader_has_dropped_never_serves_its_sessions_again() {
        let mut watch = serving(1);
        watch.leader_said(ms(100), holder(1), false);
        watch.leader_said(ms(900), holder(1), true);
        assert_eq!(round(&mut watch, 1000, Some(1)), Ok(ms(0)));
        assert_eq!(round(&mut watch, 2000, Some(1)), Err(End::Excluded));
    }

    #[test]
    fn a_node_outlives_its_leader_and_calls_one_election() {
        let mut watch = serving(1);
        watch.leader_said(ms(100), holder(1), false);
        assert!(round(&mut watch, 1600, None).is_ok() && watch.poll_election());
        assert!(round(&mut watch, 2600, None).is_ok() && !watch.poll_election());
        watch.leader_said(ms(2600), holder(1), true);
        assert!(round(&mut watch, 2700, Some(2)).is_ok_and(|until| until < ms(2700)));
        watch.leader_said(ms(2700), holder(2), true);
        assert_eq!(watch.judge(ms(2700)), Ok(ms(3400)));
    }

    #[test]
    fn silence_ends_the_daemons() {
        let mut watch = serving(0);
        assert_eq!(watch.judge(ms(1500)), Err(End::Silent));
        watch.ctdbd_said(ms(1400), None);
        assert_eq!(watch.judge(ms(1500)), Err(End::NoQuorum));
        watch.leader_said(ms(1400), holder(0), true);
        assert_eq!(round(&mut watch, 2500, Some(0)), Err(End::NotLeading));
    }
}
