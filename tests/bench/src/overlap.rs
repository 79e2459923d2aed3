//! Measures how long two sites run the service at once under faults that attack the lease.
//!
//! Tierce's overlap comes from the witness. booth's comes from the grants that its sites wrote, on
//! which a cluster manager would act. Both get the same faults for the same time. An overlap that
//! booth never ends is counted up to the end of the observation.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::booth::{self, BoothCluster};
use tierce_rig::tierce::TwoSiteRig;
use tierce_rig::{MonoTime, Random};

use crate::FailoverContext;
use crate::fault::{
    LEASE_DURATION, LeaseFault, POST_FAULT_OBSERVATION_TIME, restore_network, sleep_ms,
};
use crate::table::{Table, to_ms};

const TICKET: &str = "web";
const RUNS_PER_FAULT: usize = 3;

/// Each label becomes part of a row name.
const FAULTS: [(LeaseFault, &str); 7] = [
    (LeaseFault::Isolate, "cut"),
    (LeaseFault::Kill, "kill-9"),
    (LeaseFault::Freeze(LEASE_DURATION.saturating_mul(3)), "sigstop-3-leases"),
    (LeaseFault::Restart, "restart-in-minority"),
    (LeaseFault::LostUpdates, "lost-updates"),
    (LeaseFault::PacketLoss, "loss-30-percent"),
    (LeaseFault::Reordering, "duplicated-reordered"),
];

pub(crate) fn run(context: &FailoverContext, table: &mut Table) -> anyhow::Result<()> {
    eprintln!("== overlap: {} faults, {RUNS_PER_FAULT} runs each", FAULTS.len());
    // The runs mostly sleep, so both products run in parallel on separate machines.
    let (ours, peer) = std::thread::scope(|scope| {
        let peer = scope.spawn(|| {
            if context.is_booth_enabled() {
                measure_booth_overlaps(context)
            } else {
                Ok(MaxOverlapByFault::new())
            }
        });
        let ours = measure_tierce_overlaps(context);
        (ours, peer.join())
    });
    let ours = ours?;
    let peer = peer.map_err(|_| anyhow::anyhow!("booth's lab panicked"))??;
    for (fault, label) in FAULTS {
        let overlap_ms = |overlaps: &MaxOverlapByFault| overlaps.get(label).copied().map(to_ms);
        let row = table
            .add_row(format!("overlap.{label}"), "ms", overlap_ms(&ours), overlap_ms(&peer))
            .set_limit(0.0);
        row.set_note(format!("greatest of {RUNS_PER_FAULT} runs"));
        if fault == LeaseFault::Kill {
            row.set_note(format!(
                "greatest of {RUNS_PER_FAULT} runs; booth's does not end, watched \
                 {POST_FAULT_OBSERVATION_TIME:?}"
            ));
        }
    }
    Ok(())
}

type MaxOverlapByFault = BTreeMap<&'static str, Duration>;

fn record_max_overlap(
    worst: &mut MaxOverlapByFault,
    product: &str,
    label: &'static str,
    n: usize,
    overlap: Duration,
) {
    eprintln!("   {product} {label} {n}: overlap {:.1} ms", to_ms(overlap));
    let longest = worst.entry(label).or_default();
    *longest = (*longest).max(overlap);
}

fn measure_tierce_overlaps(context: &FailoverContext) -> anyhow::Result<MaxOverlapByFault> {
    let mut cluster = TwoSiteRig::start(context.one_ticket_options(TICKET))?;
    cluster.grant(TICKET, 0)?;
    let (mut random, mut worst) = (context.seeded_rng(48), MaxOverlapByFault::new());
    for (fault, label) in FAULTS {
        for n in 0..RUNS_PER_FAULT {
            let overlap = tierce_overlap_under_fault(&mut cluster, fault, &mut random)
                .with_context(|| {
                    format!("{label} {n}; files in {}", cluster.keep_files().display())
                })?;
            record_max_overlap(&mut worst, "tierce", label, n, overlap);
            if !overlap.is_zero() {
                eprintln!("   OVERLAP; files are kept in {}", cluster.keep_files().display());
            }
        }
    }
    Ok(worst)
}

fn tierce_overlap_under_fault(
    cluster: &mut TwoSiteRig,
    fault: LeaseFault,
    random: &mut Random,
) -> anyhow::Result<Duration> {
    let holder = cluster.wait_for_stable_holder(TICKET)?;
    std::thread::sleep(random.duration_up_to(LEASE_DURATION / 4));
    let from = MonoTime::now();
    fault.inject_into_tierce(cluster, TICKET, holder, random)?;
    restore_network(cluster);
    cluster.wait_for_stable_holder(TICKET)?;
    Ok(cluster.overlap_since(TICKET, from))
}

fn measure_booth_overlaps(context: &FailoverContext) -> anyhow::Result<MaxOverlapByFault> {
    let mut booth = BoothCluster::new(
        context.with_link_delay(booth::BoothOptions::with_1s_lease(context.seed)),
    )?;
    let (mut random, mut worst) = (context.seeded_rng(49), MaxOverlapByFault::new());
    for (fault, label) in FAULTS {
        for n in 0..RUNS_PER_FAULT {
            let overlap = booth_overlap_under_fault(&mut booth, fault, &mut random);
            let overlap = overlap.with_context(|| format!("booth {label} {n}"))?;
            record_max_overlap(&mut worst, "booth", label, n, overlap);
        }
    }
    Ok(worst)
}

fn booth_overlap_under_fault(
    booth: &mut BoothCluster,
    fault: LeaseFault,
    random: &mut Random,
) -> anyhow::Result<Duration> {
    booth.reset_and_start()?;
    booth.grant(0, "t0")?;
    sleep_ms(300);
    std::thread::sleep(random.duration_up_to(LEASE_DURATION / 2));
    fault.inject_into_booth(booth)?;
    Ok(booth.grant_overlap("t0", MonoTime::now()))
}
