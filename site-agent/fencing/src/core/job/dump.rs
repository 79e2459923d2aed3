//! Before the first level, a fencing gives a crash kernel the time to announce itself.
//!
//! Cutting the power would destroy the dump. So the job first only asks the first level for the
//! power state. It goes on to the levels at once if there is no power, and else after `grace`.
//!
//! An NMI follows only after a silent `grace`, because it could stop a crash kernel that is still
//! starting. A node that is in the ring has not crashed, so it gets its NMI at once.

use std::time::Instant;

use super::{Described, Job, Phase, works};
use crate::core::work::{End, Goal, Work};
use crate::dump::Dump;
use crate::limits::AFTER_GRACE;
use crate::request::Action;
use crate::verdict::{Proof, Verdict, Why};

/// What a job waits for, and what the ring knew when it began to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    dump: Dump,
    /// The devices have been asked for an NMI.
    nmi: bool,
    joins: u32,
    lost: Option<Instant>,
}

impl Job {
    /// The delay is over.
    pub(super) fn begin(&mut self, now: Instant, described: &Described) {
        match self.member.dump().filter(|_| self.spares_a_dump()) {
            Some(dump) if self.member.lost.is_some() => self.listen(now, dump, false, described),
            Some(dump) if dump.nmi => self.listen(now, dump, true, described),
            _ => self.enter(now, 0, described),
        }
    }

    fn spares_a_dump(&self) -> bool {
        matches!(self.action, Action::Off | Action::Reboot) && !self.after_dump
    }

    /// Whether the node's crash kernel has proved that its old kernel writes no more.
    pub(super) fn has_crashed(&self) -> bool {
        let drained = self.member.crashed().is_some_and(|crash| crash.uptime >= crash.dump.drain);
        drained && self.spares_a_dump()
    }

    pub(super) fn conclude_crashed(&mut self, now: Instant, described: &Described) {
        let boot = self.member.boot.as_ref().map(|boot| boot.id.clone()).unwrap_or_default();
        let after_ms = now.saturating_duration_since(self.begun).as_millis() as u64;
        self.conclude(Verdict::Dead(Proof::Crashed { boot, after_ms }), described, now);
    }

    fn listen(&mut self, now: Instant, dump: Dump, nmi: bool, described: &Described) {
        let (joins, lost) = (self.member.joins, self.member.lost);
        self.clear(Phase::Dump(Wait { dump, nmi, joins, lost }));
        let left = self.deadline.saturating_duration_since(now);
        self.until = now + dump.grace.min(left.saturating_sub(AFTER_GRACE.min(left / 2)));
        let goal = if nmi { Goal::Interrupt } else { Goal::Look };
        self.works = works(self.levels[0].clone(), goal, described);
    }

    /// Leaves [`Phase::Dump`] if no announcement is to be expected. Returns whether it has left.
    pub(super) fn stop_listening(
        &mut self,
        now: Instant,
        Wait { dump, nmi, joins, lost }: Wait,
        described: &Described,
    ) -> bool {
        let devices = || self.works.iter().filter(|work| work.proves());
        let in_vain = |work: &Work| match &work.end {
            Some(End::Off | End::Unproven(_)) => true,
            Some(End::Failed(_)) => nmi && !work.may_have_obeyed(),
            _ => false,
        };
        let hopeless = devices().next().is_some() && devices().all(in_vain);
        if self.member.joins != joins || lost.is_some_and(|_| self.member.lost != lost) {
            // The node may be running resources again by now.
            self.conclude(Verdict::Unknown(Why::RingChanged), described, now);
        } else if hopeless || self.member.dump() != Some(dump) {
            self.enter(now, 0, described);
        } else if now < self.until {
            return false;
        } else if dump.nmi && !nmi && self.member.crashed().is_none() {
            self.listen(now, dump, true, described);
        } else {
            self.enter(now, 0, described);
        }
        true
    }
}
