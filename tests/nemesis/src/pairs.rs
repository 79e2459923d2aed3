//! Injects every ordered pair of faults, and checks that the service returns in time after each.
//!
//! An outage may last as long as the worst takeover time that `tierce status` showed before the
//! fault. Each fault hits the current holder, and lasts longer than that bound. The second fault
//! comes as soon as the cluster is healthy again, so a majority and a healthy site always exist. It
//! falls well within the ticket's `one-move-per` interval, which must not delay the second
//! takeover.
//!
//! Run this on an idle host, because a busy disk can stall all three machines for seconds.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde_json::{Value, json};
use tierce_rig::tierce::other_site;

use crate::fault::{Fault, FaultKind};
use crate::round::{FaultRig, RoundPlan};

/// The default kinds for `--pairs`. Omits the shorter freezes, the upgrade, and the faults that
/// only degrade the network.
pub(crate) const DEFAULT_PAIR_FAULTS: [FaultKind; 14] = [
    FaultKind::KillDaemon,
    FaultKind::KillGuard,
    FaultKind::FreezeDaemonThreeT,
    FaultKind::FreezeMachineThreeT,
    FaultKind::Cut,
    FaultKind::CutInward,
    FaultKind::CutOutward,
    FaultKind::CutPair,
    FaultKind::WallClockStep,
    FaultKind::FullDisk,
    FaultKind::PowerOff,
    FaultKind::PowerCut,
    FaultKind::Restart,
    FaultKind::Move,
];
/// An outage may exceed its bound by this much, to cover the start of the witness and the load of
/// the rig itself. The demo uses the same value.
const ALLOWED_OUTAGE_OVERRUN: Duration = Duration::from_millis(500);

/// Cycles through all pairs in a random order for `duration`. Returns `true` if all passed.
pub(crate) fn run(
    mut rig: FaultRig,
    kinds: &[FaultKind],
    duration: Duration,
    mut log_json: impl FnMut(Value) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let pairs = kinds.iter().flat_map(|first| kinds.iter().map(|second| [*first, *second]));
    let mut pairs: Vec<_> = pairs.collect();
    pairs.sort_by_cached_key(|_| rig.random.next_u64());
    let (started_at, mut rounds, mut failed, mut longest) = (Instant::now(), 0, 0, Duration::ZERO);
    for pair in pairs.iter().cycle().take_while(|_| started_at.elapsed() < duration) {
        let mut pair_passed = true;
        for kind in pair {
            let plan = plan_single_fault(&mut rig, *kind)?;
            let status = rig.cluster.status(other_site(plan.holder));
            let bound = status.context("the standby's status")?.worst_takeover_ms;
            let (bound, verdict) = (Duration::from_millis(bound), rig.run_round(&plan)?);
            let (outage, is_late) =
                (verdict.outage, verdict.outage > bound + ALLOWED_OUTAGE_OVERRUN);
            let passed = verdict.passed() && !is_late;
            let label = if passed { "ok" } else { "FAILED" };
            println!(
                "{rounds:>4} {plan}: down for {outage:.2?}, bound {bound:?}; {verdict}: {label}"
            );
            let faults = plan.faults;
            log_json(
                json!({ "round": rounds, "faults": faults, "verdict": verdict, "late": is_late }),
            )?;
            pair_passed &= passed;
            longest = longest.max(outage);
        }
        rounds += 1;
        failed += usize::from(!pair_passed);
    }
    let (pair_count, longest) = (pairs.len(), longest.as_millis());
    println!(
        "{rounds} rounds ({pair_count} orders of kinds), {failed} failed; longest outage \
         {longest} ms"
    );
    if failed > 0 {
        println!("files are kept in {}", rig.cluster.keep_files().display());
    }
    Ok(failed == 0)
}

fn plan_single_fault(rig: &mut FaultRig, kind: FaultKind) -> anyhow::Result<RoundPlan> {
    let holder = rig.wait_until_healthy()?;
    let promise = rig.cluster.options().lease.promise;
    let member = if kind == FaultKind::Move { other_site(holder) } else { holder };
    let (start_offset, intensity) = (rig.random.duration_up_to(promise / 4), rig.random.fraction());
    let fault =
        Fault { kind, member, start_offset, end_offset: start_offset + promise * 5 / 2, intensity };
    Ok(RoundPlan { holder, faults: vec![fault] })
}
