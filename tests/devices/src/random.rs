//! Shipped agents against two faults at once: one of the list, and others that hit single answers.

use std::ops::Range;

use crate::fault::{Dice, Fault};
use crate::pool;
use crate::script::library;
use crate::worker::Cell;

/// Each seed is one fencing. Returns whether all of them are free of a false "dead" and of harm.
pub(crate) fn run(seeds: Range<u64>, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = library()?;
    scripts.retain(|script| !script.agents[0].starts_with("fence_tierce_"));
    let seeds: Vec<_> = seeds.collect();
    let rows = pool::each(&seeds, jobs, |worker, &seed| {
        let mut dice = Dice(seed);
        let script = &scripts[dice.below(scripts.len())];
        let mut faults = Fault::all(script, script.speaks[0]);
        // A machine that goes on running after "off" gives an agent the most chances to err.
        let after_off = dice.below(2) == 0;
        faults.retain(|fault| fault.after_off == after_off);
        let fault = faults[dice.below(faults.len())];
        let cell = Cell { passing: Some(dice), timeout: 2, ..Cell::new(script, fault) };
        let row = worker.run(&cell, |_| false)?;
        if row.false_dead() || row.harmed {
            let calls = row.calls.iter().map(|call| format!("{}: {}", call.action, call.said));
            let lines: Vec<_> = row.transcript.iter().cloned().chain(calls).collect();
            println!("FAILED: seed {seed}: {}\n  {}", row.cell, lines.join("\n  "));
        }
        if seed.is_multiple_of(100) {
            eprintln!("seed {seed}");
        }
        let calls = row.calls.iter().filter(|call| call.action != "metadata").count();
        let proof = row.verdict == "dead" && !row.alive;
        let [proof, off, dead, harm] =
            [proof, row.false_off, row.false_dead(), row.harmed].map(usize::from);
        Ok([calls, proof, off, dead, harm])
    })?;
    let [calls, proofs, off, dead, harm] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column]).sum::<usize>());
    println!(
        "{} fencings, {calls} calls, {proofs} proofs, {off} false-off, {dead} false-dead, \
         {harm} harm",
        rows.len()
    );
    Ok(proofs > 0 && dead + harm == 0)
}
