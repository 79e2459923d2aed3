//! Checks under random faults that an old holder never responds after the new one.
//!
//! Uses the rig's built-in lab with real agents, arbitrator, routers and gates. Each fault hits the
//! holder and is then reverted. The next one waits until the cluster reports itself healthy. A
//! release requires no overlap in 1,000 faults (`--faults 1000`).

use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::lab::{Fault, FaultKind, Lab, Topology, find_handovers};
use tierce_rig::{MonoTime, Programs, Random, poll_until};

use super::fixture::CONVERGENCE_TIMEOUT;
use crate::table::{Table, quantile, to_ms};

/// Each entry is (label, fault, repair, target suffix). The suffix is appended to the holder's site
/// name: `:agent` limits the fault to the agent's process.
const FAULTS_WITH_REPAIRS: [(&str, FaultKind, FaultKind, &str); 6] = [
    ("cut", FaultKind::Cut, FaultKind::Heal, ""),
    ("power-off", FaultKind::PowerOff, FaultKind::PowerOn, ""),
    ("freeze", FaultKind::Freeze, FaultKind::Thaw, ""),
    ("agent-killed", FaultKind::Kill, FaultKind::Heal, ":agent"),
    ("agent-frozen", FaultKind::Freeze, FaultKind::Thaw, ":agent"),
    ("loss", FaultKind::Loss(0.5), FaultKind::Loss(0.0), ""),
];
/// Two lease times, so that the old holder returns while the new one is serving.
const FAULT_DURATION: Duration = Duration::from_secs(2);

pub(super) fn run(faults: usize, seed: u64, table: &mut Table) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let mut lab = Lab::build(&Topology::built_in()?, &mut |_| {})?;
    let (mut overlap, mut outages_ms) = (0, Vec::new());
    for n in 0..faults {
        wait_until_healthy(&lab)?;
        let from = MonoTime::now();
        let holder = lab
            .udp_probe()?
            .wait_for_reply_from("paris", from, FAULT_DURATION / 10)
            .map_or("rome", |_| "paris");
        let index = usize::try_from(random.next_u64() % FAULTS_WITH_REPAIRS.len() as u64)?;
        let (label, fault, repair, suffix) = FAULTS_WITH_REPAIRS[index];
        let target = format!("{holder}{suffix}");
        std::thread::sleep(random.duration_up_to(Duration::from_millis(300)));
        lab.apply_fault(&Fault { kind: fault, target: target.clone() })?;
        std::thread::sleep(FAULT_DURATION);
        lab.apply_fault(&Fault { kind: repair, target })?;
        let repaired_at = MonoTime::now();
        let answered = poll_until(CONVERGENCE_TIMEOUT, || {
            lab.udp_probe().ok()?.last_reply().filter(|r| r.received_at > repaired_at)
        });
        answered.with_context(|| {
            format!("nobody answers after {label}; files in {}", lab.directory().display())
        })?;
        std::thread::sleep(FAULT_DURATION / 4);
        let handovers = find_handovers(&lab.udp_probe()?.replies_since(from));
        overlap += handovers.iter().map(|c| c.overlapping_reply_count).sum::<usize>();
        outages_ms.extend(handovers.iter().map(|c| to_ms(c.outage)));
        let moves = handovers.len();
        eprintln!(
            "   {n}: {label} at {holder}; {moves} moves, {overlap} answers of old holders so far"
        );
    }
    table
        .add_row("faults.overlap", "answers", overlap as f64, None)
        .set_limit(0.0)
        .set_note(format!("{faults} faults, {} moves", outages_ms.len()));
    table
        .add_row("faults.loss.median", "ms", quantile(&outages_ms, 0.5), None)
        .set_note("lease T = 1 s");
    table.add_row("faults.loss.max", "ms", quantile(&outages_ms, 1.0), None);
    Ok(())
}

/// Healthy means that `tierce status --check` succeeds at both sites.
fn wait_until_healthy(lab: &Lab) -> anyhow::Result<()> {
    let tierce = Programs::locate()?.path("tierce")?;
    let is_healthy = |site: &str| {
        let mut status = Command::new(&tierce);
        status.args(["status", "--check"]);
        lab.machine(site).is_ok_and(|machine| machine.run(status).is_ok())
    };
    let healthy = poll_until(CONVERGENCE_TIMEOUT, || {
        (is_healthy("paris") && is_healthy("rome")).then_some(())
    });
    healthy.with_context(|| format!("cluster unhealthy; files in {}", lab.directory().display()))
}
