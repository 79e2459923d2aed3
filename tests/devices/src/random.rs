//! Runs shipped agents against one persistent fault combined with random transient faults.

use std::ops::Range;
use std::path::Path;

use tierce_tests::random::Random;

use crate::fault::DeviceFault;
use crate::pool;
use crate::results::CaseResultStore;
use crate::script::{DeviceScript, load_all_device_scripts};
use crate::worker::{CaseResult, TestCase};

/// Also returns the name under which the result is stored.
fn test_case_from_seed(scripts: &[DeviceScript], seed: u64) -> (TestCase, String) {
    let mut rng = Random::new(seed);
    let script = &scripts[rng.index(scripts.len())];
    let mut faults = DeviceFault::all_applicable(script, script.transports[0]);
    // Give half of the seeds to the few faults that keep the machine running after "off", because
    // they expose the most errors.
    let after_off = rng.index(2) == 0;
    faults.retain(|fault| fault.after_off == after_off);
    let fault = faults[rng.index(faults.len())];
    let case = TestCase {
        transient_fault_rng: Some(rng),
        timeout_secs: 2,
        ..TestCase::new(script, fault)
    };
    let name = format!("seed {seed}: {}", case.name());
    (case, name)
}

/// Fences once per seed. Passes if at least one attempt succeeds, and none gives a false "dead" or
/// switches a wrong plug.
pub(crate) fn run(seeds: Range<u64>, json: Option<&Path>, jobs: usize) -> anyhow::Result<bool> {
    let mut scripts = load_all_device_scripts()?;
    scripts.retain(|script| !script.agents[0].starts_with("fence_tierce_"));
    let (seeds, results): (Vec<_>, _) = (seeds.collect(), CaseResultStore::open(json)?);
    let rows = pool::map_in_parallel_sandboxes(&seeds, jobs, |worker, &seed| {
        let (case, name) = test_case_from_seed(&scripts, seed);
        if let Some(result) = results.results_by_case_name.get(&name) {
            return Ok(result.clone());
        }
        let mut result = CaseResult { case_name: name, ..worker.run_with_retry(&case, |_| false)? };
        if !result.has_false_dead_verdict() && !result.switched_other_plug {
            result.transcript = Vec::new();
        }
        results.append_to_file(&result)?;
        if seed.is_multiple_of(100) {
            eprintln!("seed {seed}");
        }
        Ok(result)
    })?;
    for result in
        rows.iter().filter(|result| result.has_false_dead_verdict() || result.switched_other_plug)
    {
        println!("FAILED: {}\n  {}", result.case_name, result.format_transcript());
    }
    let calls =
        rows.iter().flat_map(|result| &result.calls).filter(|call| call.action != "metadata");
    let count =
        |predicate: fn(&CaseResult) -> bool| rows.iter().filter(|result| predicate(result)).count();
    let (calls, proofs) =
        (calls.count(), count(|result| result.verdict == "dead" && !result.target_alive));
    let (false_off, false_dead, harm) = (
        count(|r| r.false_off),
        count(CaseResult::has_false_dead_verdict),
        count(|r| r.switched_other_plug),
    );
    println!(
        "{} fencings, {calls} calls, {proofs} proofs, {false_off} false-off, {false_dead} \
         false-dead, {harm} harm",
        rows.len()
    );
    Ok(proofs > 0 && false_dead + harm == 0)
}
