//! Plans and runs one round: injects its faults, reverts them and waits for recovery.

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES, TwoSiteRig, other_site};
use tierce_rig::{FakeWallClock, MonoTime, Random, TermFencedStore};

use crate::TICKET;
use crate::fault::{Fault, FaultKind, UndoAction};
use crate::verdict::{FreezeInterval, RoundVerdict, evaluate_safety, longest_outage};

const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(20);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct FaultRig {
    pub(crate) cluster: TwoSiteRig,
    pub(crate) shared_store: TermFencedStore,
    pub(crate) wall_clocks: Vec<FakeWallClock>,
    pub(crate) random: Random,
}

#[derive(Clone, Debug)]
pub(crate) struct RoundPlan {
    pub(crate) holder: usize,
    pub(crate) faults: Vec<Fault>,
}

impl fmt::Display for RoundPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "held by {}", MEMBER_NAMES[self.holder])?;
        self.faults.iter().try_for_each(|fault| write!(f, "; {fault}"))
    }
}

impl FaultRig {
    /// Waits for a healthy cluster, then picks a fault of `kind` and up to two more from `kinds`.
    pub(crate) fn plan_round(
        &mut self,
        kind: FaultKind,
        kinds: &[FaultKind],
    ) -> anyhow::Result<RoundPlan> {
        let holder = self.wait_until_healthy()?;
        let promise = self.cluster.options().lease.promise;
        let mut faults = kind.generate_faults(&mut self.random, holder, promise);
        for chance in [0.4, 0.3] {
            if self.random.chance(chance) {
                let kind = kinds[(self.random.fraction() * kinds.len() as f64) as usize];
                faults.extend(kind.generate_faults(&mut self.random, holder, promise));
            }
        }
        // Allow at most one non-network fault per member.
        let mut machines = BTreeSet::new();
        faults.retain(|f| f.kind.is_network_fault() || machines.insert(f.member));
        faults.sort_by_key(|f| f.start_offset);
        Ok(RoundPlan { holder, faults })
    }

    pub(crate) fn run_round(&mut self, plan: &RoundPlan) -> anyhow::Result<RoundVerdict> {
        let (from, earlier_write_count) = (MonoTime::now(), self.shared_store.write_count());
        let started_at = Instant::now();
        let mut injected = Vec::new();
        let mut active: Vec<(Fault, UndoAction)> = Vec::new();
        let mut pending = plan.faults.iter().cloned().peekable();
        let mut freezes: Vec<FreezeInterval> = Vec::new();
        // Set once a fault has taken down the holder, so that a takeover is under way.
        let mut holder_lost = false;
        loop {
            let next_end = active.iter().map(|(f, _)| f.end_offset).min();
            let next_start = pending.peek().map(|f| f.start_offset);
            let Some(next) = next_end.into_iter().chain(next_start).min() else { break };
            std::thread::sleep(next.saturating_sub(started_at.elapsed()));
            let ended = active.extract_if(.., |(f, _)| f.end_offset <= next).collect::<Vec<_>>();
            for (fault, undo) in ended {
                if fault.kind.freezes_machine() {
                    let freeze = freezes.iter_mut().find(|f| f.site == fault.member);
                    if let Some(freeze) = freeze {
                        freeze.thawed_at = MonoTime::now();
                    }
                }
                fault.revert(&mut self.cluster, &self.wall_clocks, undo)?;
            }
            while let Some(fault) = pending.next_if(|f| f.start_offset <= next) {
                let is_running = |site| self.cluster.witness(site, TICKET).is_running();
                let counts_for_coverage = match fault.kind {
                    FaultKind::UpgradeInTakeover => {
                        holder_lost && !is_running(other_site(plan.holder))
                    }
                    _ => is_running(0) || is_running(1),
                };
                if let Some(undo) = fault.inject(&mut self.cluster, &self.wall_clocks)? {
                    let holder = fault.member == plan.holder;
                    holder_lost |= counts_for_coverage && holder && fault.kind.causes_takeover();
                    if fault.kind.freezes_machine() {
                        freezes.push(FreezeInterval::starting_now(fault.member));
                    }
                    injected.push((fault.kind, counts_for_coverage));
                    active.push((fault, undo));
                }
            }
            self.apply_network_faults(&active);
        }
        let recovery_started_at = Instant::now();
        let holder = self.wait_until_healthy()?;
        let recovery_time = recovery_started_at.elapsed();
        let findings = evaluate_safety(
            self.cluster.witness_runs(TICKET),
            &self.shared_store.writes_after(earlier_write_count),
            from,
            &freezes,
        );
        let outage = longest_outage(self.cluster.witness_runs(TICKET), from, &freezes);
        for site in [0, 1] {
            self.cluster.witness(site, TICKET).prune_runs_ended_before(from);
        }
        Ok(RoundVerdict {
            injected_faults: injected,
            findings,
            outage,
            holder_changed: holder != plan.holder,
            recovery_time,
        })
    }

    /// Rebuilds all switch rules from the active faults. Powered-off machines are disconnected.
    fn apply_network_faults(&self, active: &[(Fault, UndoAction)]) {
        let base = self.cluster.options().link_rule.clone();
        let powered_off: Vec<usize> =
            (0..3).filter(|m| !self.cluster.machine(*m).is_on()).collect();
        self.cluster.net().switch().update_rules(|from, to, rule| {
            *rule = base.clone();
            rule.is_cut = powered_off.contains(&from) || powered_off.contains(&to);
            for (fault, _) in active {
                fault.apply_to_link(from, to, rule);
            }
        });
    }

    /// Returns the holder. Restarts daemons throughout the wait, because a daemon may exit some
    /// time after its fault has ended.
    pub(crate) fn wait_until_healthy(&mut self) -> anyhow::Result<usize> {
        let started_at = Instant::now();
        self.restart_exited_daemons()?;
        while started_at.elapsed() < RECOVERY_TIMEOUT
            && !(0..ARBITRATOR).all(|site| self.cluster.is_healthy_at(site))
        {
            std::thread::sleep(RECOVERY_POLL_INTERVAL);
            self.restart_exited_daemons()?;
        }
        Ok(self.cluster.wait_for_stable_holder(TICKET)?)
    }

    /// Stands in for the service manager.
    fn restart_exited_daemons(&mut self) -> anyhow::Result<()> {
        for member in 0..3 {
            if !self.cluster.is_daemon_running(member) {
                self.cluster.start_daemon(member)?;
            }
        }
        Ok(())
    }
}
