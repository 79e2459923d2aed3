//! Differential tests against the reference tools, on randomly mutated documents.
//!
//! The tools are `xmllint` with Pacemaker's installed schemas, and `crm_diff`, `cibadmin`,
//! `crm_simulate` and `iso8601` of Pacemaker 2.1. A test reports a skip if its tools are missing.
//! `CIB_ORACLE_SEED` and `CIB_ORACLE_ROUNDS` set the seed and the number of inputs.

mod mutator;
mod patch;
mod rules;
mod schema;
mod upgrade;

use tierce_tests::scheduler_cases;

fn env_u64_or(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Returns (name, XML) pairs: `rich.xml` first, then the scheduler cases if they are available.
fn seed_documents() -> Vec<(String, String)> {
    let mut seeds = vec![("rich".to_owned(), include_str!("../data/rich.xml").to_owned())];
    for path in scheduler_cases::input_cib_paths() {
        if let Ok(text) = std::fs::read_to_string(&path) {
            seeds.push((path.display().to_string(), text));
        }
    }
    seeds
}
