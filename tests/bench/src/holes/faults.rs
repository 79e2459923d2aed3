//! Holes 1, 4 and 5: scenarios that reuse the faults of `bench failover`.

use std::time::Duration;

use tierce_rig::tierce::MEMBER_NAMES;

use super::runner::{BoothLab, TICKET, TierceLab};
use crate::fault::{LEASE_DURATION, LeaseFault};

/// 1.6 lease times, so that the lease expires during the freeze.
const FREEZE_DURATION: Duration = Duration::from_millis(LEASE_DURATION.as_millis() as u64 * 8 / 5);

fn run_tierce_fault(
    lab: &mut TierceLab,
    holder: usize,
    fault: LeaseFault,
) -> anyhow::Result<String> {
    fault.inject_into_tierce(&mut lab.cluster, TICKET, holder, &mut lab.random)?;
    Ok(format!("{} lost the ticket", MEMBER_NAMES[holder]))
}

fn run_booth_fault(lab: &mut BoothLab, fault: LeaseFault) -> anyhow::Result<Duration> {
    lab.reset_and_grant()?;
    fault.inject_into_booth(&mut lab.booth)?;
    Ok(lab.grant_overlap())
}

pub(crate) fn drop_renewal_responses(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    let lost = |lab: &TierceLab| {
        let switch = lab.cluster.net().switch();
        (0..3).map(|from| switch.traffic(from, holder).dropped_packets).sum::<u64>()
    };
    let before = lost(lab);
    run_tierce_fault(lab, holder, LeaseFault::LostUpdates)?;
    let lost = lost(lab) - before;
    anyhow::ensure!(lost > 0, "no answer to the holder was lost");
    Ok(format!("{lost} packets to the holder were lost"))
}

pub(crate) fn booth_drop_updates(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    run_booth_fault(lab, LeaseFault::LostUpdates)
}

pub(crate) fn kill_holder(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    run_tierce_fault(lab, holder, LeaseFault::Kill)
}

pub(crate) fn booth_kill_holder(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    run_booth_fault(lab, LeaseFault::Kill)
}

pub(crate) fn freeze_holder(lab: &mut TierceLab, holder: usize) -> anyhow::Result<String> {
    run_tierce_fault(lab, holder, LeaseFault::Freeze(FREEZE_DURATION))
}

pub(crate) fn booth_freeze_holder(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    run_booth_fault(lab, LeaseFault::Freeze(FREEZE_DURATION))
}

pub(crate) fn restart_isolated_holder(
    lab: &mut TierceLab,
    holder: usize,
) -> anyhow::Result<String> {
    run_tierce_fault(lab, holder, LeaseFault::Restart)
}

pub(crate) fn booth_restart_isolated_holder(lab: &mut BoothLab) -> anyhow::Result<Duration> {
    run_booth_fault(lab, LeaseFault::Restart)
}
