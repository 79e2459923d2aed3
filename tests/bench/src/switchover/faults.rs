//! Faults at random while the real product holds: does an old holder ever answer after a new one?
//!
//! The rig's built-in lab with its agents, arbitrator, routers and gates. One fault at a time is
//! done to the site that holds; the client sees it through; then all is mended, and the next one
//! waits until the cluster calls itself well. The bar of a release is none in 1,000
//! (`--faults 1000`).

use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tierce_rig::lab::{Fault, FaultKind, Lab, Topology, handovers};
use tierce_rig::{Mono, Programs, Random, until};

use super::field::PATIENCE;
use crate::row::{Table, ms, quantile};

/// What is done to the holder, and what mends it.
const FAULTS: [(&str, FaultKind, FaultKind, &str); 6] = [
    ("cut", FaultKind::Cut, FaultKind::Heal, ""),
    ("power-off", FaultKind::PowerOff, FaultKind::PowerOn, ""),
    ("freeze", FaultKind::Freeze, FaultKind::Thaw, ""),
    ("agent-killed", FaultKind::Kill, FaultKind::Heal, ":agent"),
    ("agent-frozen", FaultKind::Freeze, FaultKind::Thaw, ":agent"),
    ("loss", FaultKind::Loss(0.5), FaultKind::Loss(0.0), ""),
];
/// A fault lasts for two leases, so that the old holder is there again while the new one answers.
const LASTS: Duration = Duration::from_secs(2);

pub(super) fn run(faults: usize, seed: u64, table: &mut Table) -> anyhow::Result<()> {
    let mut random = Random::new(seed);
    let mut lab = Lab::build(&Topology::built_in()?, &mut |_| {})?;
    let (mut overlap, mut losses) = (0, Vec::new());
    for n in 0..faults {
        well(&lab)?;
        let from = Mono::now();
        let holder = lab.probe()?.first_of("paris", from, LASTS / 10).map_or("rome", |_| "paris");
        let which = usize::try_from(random.next_u64() % FAULTS.len() as u64)?;
        let (word, broken, mended, part) = FAULTS[which];
        let target = format!("{holder}{part}");
        std::thread::sleep(random.up_to(Duration::from_millis(300)));
        lab.fault(&Fault { kind: broken, target: target.clone() })?;
        std::thread::sleep(LASTS);
        lab.fault(&Fault { kind: mended, target })?;
        let back = Mono::now();
        let answered = until(PATIENCE, || lab.probe().ok()?.last().filter(|r| r.came > back));
        answered.with_context(|| {
            format!("nobody answers after {word}; files in {}", lab.directory().display())
        })?;
        std::thread::sleep(LASTS / 4);
        let changes = handovers(&lab.probe()?.since(from));
        overlap += changes.iter().map(|c| c.overlap).sum::<usize>();
        losses.extend(changes.iter().map(|c| ms(c.loss)));
        let moves = changes.len();
        eprintln!(
            "   {n}: {word} at {holder}; {moves} moves, {overlap} answers of old holders so far"
        );
    }
    table
        .row("faults.overlap", "answers", overlap as f64, None)
        .bar(0.0)
        .note(format!("{faults} faults, {} moves", losses.len()));
    table.row("faults.loss.median", "ms", quantile(&losses, 0.5), None).note("lease T = 1 s");
    table.row("faults.loss.max", "ms", quantile(&losses, 1.0), None);
    Ok(())
}

/// Waits until both sites say that all is well.
fn well(lab: &Lab) -> anyhow::Result<()> {
    let tierce = Programs::folder()?.path("tierce")?;
    let says = |site: &str| {
        let mut status = Command::new(&tierce);
        status.args(["status", "--check"]);
        lab.machine(site).is_ok_and(|machine| machine.run(status).is_ok())
    };
    let well = until(PATIENCE, || (says("paris") && says("rome")).then_some(()));
    well.with_context(|| format!("not well; files in {}", lab.directory().display()))
}
