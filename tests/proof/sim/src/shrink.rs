//! Minimizes a failing fault plan by removing ever smaller chunks of it.

use crate::plan::FaultPlan;
use crate::simulation::{RunFailure, run_plan};

const MAX_SHRINK_RUNS: usize = 400;

/// Returns the smallest plan found within `MAX_SHRINK_RUNS` that violates the same invariant.
pub fn shrink_plan(seed: u64, plan: &FaultPlan, failure: &RunFailure) -> (FaultPlan, RunFailure) {
    let mut best = (plan.clone(), failure.clone());
    let mut runs = 0;
    let mut chunk_len = plan.len().div_ceil(2);
    while chunk_len > 0 {
        let mut start = 0;
        while start < best.0.len() && runs < MAX_SHRINK_RUNS {
            runs += 1;
            let mut candidate = best.0.clone();
            candidate.drain(start..(start + chunk_len).min(candidate.len()));
            match run_plan(seed, &candidate, false) {
                Err(f) if invariant_name(&f.message) == invariant_name(&failure.message) => {
                    best = (candidate, f);
                }
                _ => start += chunk_len,
            }
        }
        chunk_len /= 2;
    }
    best
}

/// Violation messages start with a label and a colon, such as `EXCL:`.
fn invariant_name(message: &str) -> &str {
    message.split(':').next().unwrap_or_default()
}
