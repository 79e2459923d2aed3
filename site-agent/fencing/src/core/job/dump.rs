//! Delays a fencing until a node that may have crashed has had time to announce its crash.
//!
//! Cutting the power would destroy the dump, so the job first only queries the first level for the
//! power state. The levels start at once if the power is off, and otherwise after the grace period.
//!
//! An NMI is sent only after a grace period without announcement, because it could stop a crash
//! kernel that is still starting. A node in the ring has not crashed, so it gets its NMI at once.

use std::time::Instant;

use super::{FencingJob, JobPhase, MetadataCache, create_tasks};
use crate::core::outlet_task::{OutletGoal, OutletTask, TaskResult};
use crate::dump::KdumpParameters;
use crate::limits::TIME_RESERVED_AFTER_GRACE;
use crate::request::Action;
use crate::verdict::{Proof, UnknownReason, Verdict};

/// The state of a wait for a crash announcement. `join_count` and `lost_since` are copied from the
/// `Member` when the wait starts, so that a later ring change can be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CrashKernelWait {
    kdump: KdumpParameters,
    nmi_requested: bool,
    join_count: u32,
    lost_since: Option<Instant>,
}

impl FencingJob {
    pub(super) fn start_after_delay(&mut self, now: Instant, metadata: &MetadataCache) {
        match self.member.kdump().filter(|_| self.must_preserve_dump()) {
            Some(kdump) if self.member.lost_since.is_some() => {
                self.start_crash_wait(now, kdump, false, metadata);
            }
            Some(kdump) if kdump.send_nmi => self.start_crash_wait(now, kdump, true, metadata),
            _ => self.start_level(now, 0, metadata),
        }
    }

    fn must_preserve_dump(&self) -> bool {
        matches!(self.action, Action::Off | Action::Reboot) && !self.is_after_dump
    }

    /// An announced crash counts as a proof only once the crash kernel has run for `drain_time`,
    /// because until then a write of the old kernel may still reach the storage.
    pub(super) fn has_crash_proof(&self) -> bool {
        let drained =
            self.member.current_crash().is_some_and(|crash| crash.uptime >= crash.kdump.drain_time);
        drained && self.must_preserve_dump()
    }

    pub(super) fn conclude_crashed(&mut self, now: Instant, metadata: &MetadataCache) {
        let boot = self.member.boot.as_ref().map(|boot| boot.id.clone()).unwrap_or_default();
        let after_ms = now.saturating_duration_since(self.requested_at).as_millis() as u64;
        self.conclude(
            Verdict::Dead(Proof::Crashed { boot_id: boot, elapsed_ms: after_ms }),
            metadata,
            now,
        );
    }

    fn start_crash_wait(
        &mut self,
        now: Instant,
        kdump: KdumpParameters,
        nmi_requested: bool,
        metadata: &MetadataCache,
    ) {
        let (join_count, lost_since) = (self.member.join_count, self.member.lost_since);
        self.enter_phase(JobPhase::AwaitingCrashKernel(CrashKernelWait {
            kdump,
            nmi_requested,
            join_count,
            lost_since,
        }));
        let remaining = self.deadline.saturating_duration_since(now);
        self.phase_deadline = now
            + kdump
                .grace_period
                .min(remaining.saturating_sub(TIME_RESERVED_AFTER_GRACE.min(remaining / 2)));
        let goal = if nmi_requested { OutletGoal::SendNmi } else { OutletGoal::ReadStatus };
        self.tasks = create_tasks(self.levels[0].clone(), goal, metadata);
    }

    /// Ends the current wait if it has expired or no announcement can arrive any more. Returns
    /// `true` if the phase changed.
    pub(super) fn try_end_crash_wait(
        &mut self,
        now: Instant,
        CrashKernelWait { kdump, nmi_requested, join_count, lost_since }: CrashKernelWait,
        metadata: &MetadataCache,
    ) -> bool {
        let devices = || self.tasks.iter().filter(|task| task.can_prove_off());
        let rules_out_dump = |task: &OutletTask| match &task.result {
            Some(TaskResult::ConfirmedOff | TaskResult::Unproven(_)) => true,
            Some(TaskResult::Failed(_)) => nmi_requested && !task.may_have_taken_effect(),
            _ => false,
        };
        let no_dump_expected = devices().next().is_some() && devices().all(rules_out_dump);
        if self.member.join_count != join_count
            || lost_since.is_some_and(|_| self.member.lost_since != lost_since)
        {
            // The node may have rejoined and be running resources again, so do not cut its power.
            self.conclude(Verdict::Unknown(UnknownReason::RingChanged), metadata, now);
        } else if no_dump_expected || self.member.kdump() != Some(kdump) {
            self.start_level(now, 0, metadata);
        } else if now < self.phase_deadline {
            return false;
        } else if kdump.send_nmi && !nmi_requested && self.member.current_crash().is_none() {
            self.start_crash_wait(now, kdump, true, metadata);
        } else {
            self.start_level(now, 0, metadata);
        }
        true
    }
}
