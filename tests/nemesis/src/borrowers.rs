//! Injects random faults into `tierce run`, or into `etcdctl lock` for comparison.
//!
//! Each site has two borrowers for one seat, and one of them runs a daemon that escapes its
//! session. A round fails if two commands ran at once, or if none runs at its end.

use std::collections::BTreeMap;
use std::time::Duration;

use tierce_rig::lending::{BorrowerFault, LendingRig, Workload};
use tierce_rig::tierce::LeasePreset;
use tierce_rig::{MonoTime, Random};

const LEND: &str = "{ seats = 1, stop-timeout = '1s' }";

/// Returns true if no round had an overlap.
pub(crate) fn run(
    rounds: u32,
    seed: u64,
    has_nodes: bool,
    uses_etcd: bool,
) -> anyhow::Result<bool> {
    let mut rig = if has_nodes {
        LendingRig::with_nodes(LEND)?
    } else {
        LendingRig::with_machines(LeasePreset::METRO_FAST, LEND, "")?
    };
    let (mut faults, mut workloads) =
        (&BorrowerFault::ALL[..], &[Workload::Plain, Workload::Daemon][..]);
    if uses_etcd {
        rig.start_etcd()?;
        (faults, workloads) = (&BorrowerFault::GENERIC, &[Workload::Plain]);
    }
    for site in 0..2 {
        workloads.iter().try_for_each(|workload| rig.add_borrower(site, *workload))?;
    }
    if !uses_etcd {
        rig.grant(0)?;
    }
    let (mut random, mut tally) = (Random::new(seed), BTreeMap::<_, [u32; 3]>::new());
    for round in 0..rounds {
        let fault = random.pick(faults);
        let duration = rig.lease_duration * (random.below(200) as u32 + 20) / 100;
        let also_moves = !uses_etcd && random.one_in(3);
        let started_at = MonoTime::now();
        let result = rig.play_fault(fault, duration, also_moves);
        let overlap = rig.overlap_since(started_at);
        println!("{round:>4} {fault:?} for {duration:?}, move: {also_moves}, overlap: {overlap:?}");
        if !uses_etcd && (result.is_err() || !overlap.is_zero()) {
            println!("FAILED: files are kept in {:?}", rig.keep_files());
        }
        result?;
        let [count, restarts, overlaps] = tally.entry(fault).or_default();
        *count += 1;
        *restarts += u32::from(rig.runs().last().is_some_and(|run| run.started_at > started_at));
        *overlaps += u32::from(overlap > Duration::ZERO);
        rig.borrowers.iter().for_each(|b| b.witness.prune_runs_ended_before(started_at));
    }
    println!("\n{:<20} rounds  with a new command  with an overlap", "fault");
    for (fault, [count, restarts, overlaps]) in &tally {
        println!("{:<20} {count:>6} {restarts:>19} {overlaps:>16}", format!("{fault:?}"));
    }
    Ok(tally.values().all(|[.., overlaps]| *overlaps == 0))
}
