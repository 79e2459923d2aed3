//! Runs shipped agents against one persistent fault combined with random transient faults.

use std::ops::Range;
use std::path::Path;

use tierce_tests::random::Random;

use crate::fault::Fault;
use crate::pool;
use crate::results::ResultStore;
use crate::script::{DeviceScript, load_device_library};
use crate::worker::{CaseResult, TestCase};

/// Also returns the name under which the result is stored.
fn cell_from_seed(scripts: &[DeviceScript], seed: u64) -> (TestCase, String) {
    let mut rng = Random::new(seed);
    let script = &scripts[rng.index(scripts.len())];
    let mut faults = Fault::all_applicable(script, script.transports[0]);
    // Favour faults that keep the machine running after "off", as they expose the most errors.
    let after_off = rng.index(2) == 0;
    faults.retain(|fault| fault.after_off == after_off);
    let fault = faults[rng.index(faults.len())];
    let cell = TestCase {
        transient_fault_rng: Some(rng),
        timeout_secs: 2,
        ..TestCase::new(script, fault)
    };
    let name = format!("seed {seed}: {}", cell.name());
    (cell, name)
}

/// Fences once per seed. Passes if at least one attempt succeeds, and none gives a false "dead" or
/// switches a wrong plug.
pub(crate) fn run(seeds: Range<u64>, json: Option<&Path>, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = load_device_library()?;
    scripts.retain(|script| !script.agents[0].starts_with("fence_tierce_"));
    let (seeds, results): (Vec<_>, _) = (seeds.collect(), ResultStore::open(json)?);
    let rows = pool::map_parallel(&seeds, jobs, |worker, &seed| {
        let (cell, name) = cell_from_seed(&scripts, seed);
        if let Some(row) = results.by_cell_name.get(&name) {
            return Ok(row.clone());
        }
        let mut row = CaseResult { case_name: name, ..worker.run_with_retry(&cell, |_| false)? };
        if !row.is_false_dead() && !row.switched_other_plug {
            row.transcript = Vec::new();
        }
        results.append(&row)?;
        if seed.is_multiple_of(100) {
            eprintln!("seed {seed}");
        }
        Ok(row)
    })?;
    for row in rows.iter().filter(|row| row.is_false_dead() || row.switched_other_plug) {
        println!("FAILED: {}\n  {}", row.case_name, row.format_transcript());
    }
    let calls = rows.iter().flat_map(|row| &row.calls).filter(|call| call.action != "metadata");
    let count =
        |predicate: fn(&CaseResult) -> bool| rows.iter().filter(|row| predicate(row)).count();
    let (calls, proofs) = (calls.count(), count(|row| row.verdict == "dead" && !row.target_alive));
    let (false_off, false_dead, harm) = (
        count(|r| r.false_off),
        count(CaseResult::is_false_dead),
        count(|r| r.switched_other_plug),
    );
    println!(
        "{} fencings, {calls} calls, {proofs} proofs, {false_off} false-off, {false_dead} \
         false-dead, {harm} harm",
        rows.len()
    );
    Ok(proofs > 0 && false_dead + harm == 0)
}
