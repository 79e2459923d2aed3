//! Runs the model checker or the simulator against a mutant, and reports the first violation.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tierce_enforcement::mutants as site_mutants;
use tierce_model::catalog::AnyModelScope;
use tierce_model::check::{SearchOptions, SearchOrder};
use tierce_model::mutant::Mutant;
use tierce_sim::plan::{SimConfig, generate_plan};
use tierce_sim::rule_tests::{self, RuleTest};
use tierce_sim::{simulation, site};
use tierce_ticket::mutants::{Bug, activate};

/// A mutant that is not detected within this time counts as a survivor.
pub(crate) const DETECTION_TIMEOUT: Duration = Duration::from_mins(10);
const FAULTS_PER_PLAN: usize = 100;
pub(crate) const SITE_SIM_DETECTOR_NAME: &str = "simulator, one machine";
const MAX_SITE_SIM_SEEDS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MutantDetector {
    /// Holds a name that `AnyModelScope::find_by_name` accepts.
    ModelScope(&'static str),
    /// Holds the name of one of the simulator's `RULE_TESTS`.
    ScriptedTest(&'static str),
    /// Simulates the fault plans of seeds 1, 2, 3 and so on, until one fails or time runs out.
    RandomFaults,
}

#[derive(Clone, Debug)]
pub(crate) struct MutantDetection {
    pub(crate) detector_name: String,
    pub(crate) violation: String,
    /// Text for the report, such as "1200 states" or "seed 7".
    pub(crate) search_effort: String,
    pub(crate) elapsed: Duration,
}

/// Global, because the panic may happen on a worker thread.
static FIRST_PANIC_MESSAGE: Mutex<Option<String>> = Mutex::new(None);

/// A panic means that a mutant was detected, so the hook stores the message and prints nothing.
pub(crate) fn install_panic_hook() {
    std::panic::set_hook(Box::new(|info| {
        let message = info.payload_as_str().unwrap_or("panic without a message").to_owned();
        if let Ok(mut first) = FIRST_PANIC_MESSAGE.lock() {
            first.get_or_insert(message);
        }
    }));
}

fn take_panic_message() -> Option<String> {
    FIRST_PANIC_MESSAGE.lock().ok().and_then(|mut w| w.take())
}

/// Returns the panic message as the error if any thread panics while `work` runs.
fn catch_panic<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    take_panic_message();
    let result = catch_unwind(AssertUnwindSafe(work));
    match (take_panic_message(), result) {
        (Some(message), _) => Err(message),
        (None, Ok(t)) => Ok(t),
        (None, Err(_)) => Err("panic without a message".to_owned()),
    }
}

impl MutantDetector {
    /// Enables `bug` process-wide for the run. Returns `None` if no violation is found.
    pub(crate) fn detect(self, bug: Bug, timeout: Duration) -> Option<MutantDetection> {
        activate(Some(bug));
        let found = match self {
            Self::ModelScope(name) => {
                let scope = AnyModelScope::find_by_name(name);
                detect_with_model(&scope.expect("the assigned scope exists"), None, timeout)
            }
            Self::ScriptedTest(name) => {
                let test = rule_tests::RULE_TESTS.iter().find(|d| d.name == name);
                detect_with_rule_test(test.expect("the assigned rule test exists"))
            }
            Self::RandomFaults => detect_with_random_faults(timeout),
        };
        activate(None);
        found
    }
}

/// Searches `scope` for a violation. To test a mutant of `tierce_ticket`, the caller activates it
/// first and passes `None` as `driver_mutant`.
pub(crate) fn detect_with_model(
    scope: &AnyModelScope,
    driver_mutant: Option<Mutant>,
    timeout: Duration,
) -> Option<MutantDetection> {
    let started_at = Instant::now();
    let detector_name = format!("model, scope {}", scope.name());
    let options = SearchOptions {
        order: SearchOrder::Breadth,
        threads: thread_count(),
        timeout,
        max_states: None,
    };
    let report = match catch_panic(|| scope.run_model_check(driver_mutant, options)) {
        Ok(report) => report,
        Err(message) => {
            let options = "an assertion during the search".to_owned();
            return Some(MutantDetection {
                detector_name,
                violation: truncated_first_line(&message),
                search_effort: options,
                elapsed: started_at.elapsed(),
            });
        }
    };
    // The report also lists missing coverage and an unfinished search as failures. Those have no
    // counterexample trace, and do not count as detecting the mutant.
    let (violation, _) = report.failures.iter().find(|(_, trace)| !trace.is_empty())?;
    let options = format!("{} states", report.generated_states);
    Some(MutantDetection {
        detector_name,
        violation: violation.clone(),
        search_effort: options,
        elapsed: started_at.elapsed(),
    })
}

/// Runs seeds with `bug` enabled until one fails. Returns `None` if none fails, or if that seed
/// also fails without the bug.
pub(crate) fn detect_with_site_sim(bug: site_mutants::Bug) -> Option<MutantDetection> {
    let started_at = Instant::now();
    let failure = |seed| catch_panic(|| site::run_seed(seed, false)).err();
    site_mutants::activate(Some(bug));
    let found = (1..=MAX_SITE_SIM_SEEDS).find_map(|seed| Some((seed, failure(seed)?)));
    site_mutants::activate(None);
    let (seed, message) = found.filter(|(seed, _)| failure(*seed).is_none())?;
    let (violation, effort) = (truncated_first_line(&message), format!("seed {seed}"));
    Some(MutantDetection {
        detector_name: SITE_SIM_DETECTOR_NAME.to_owned(),
        violation,
        search_effort: effort,
        elapsed: started_at.elapsed(),
    })
}

fn detect_with_rule_test(test: &RuleTest) -> Option<MutantDetection> {
    let started_at = Instant::now();
    let message = catch_panic(test.run).err()?;
    let (violation, effort) = (truncated_first_line(&message), "one scripted test".to_owned());
    Some(MutantDetection {
        detector_name: format!("simulator, {}", test.name),
        violation,
        search_effort: effort,
        elapsed: started_at.elapsed(),
    })
}

fn detect_with_random_faults(timeout: Duration) -> Option<MutantDetection> {
    let started_at = Instant::now();
    let next_seed = AtomicU64::new(1);
    let found: Mutex<Option<(u64, simulation::RunFailure)>> = Mutex::new(None);
    std::thread::scope(|s| {
        for _ in 0..thread_count() {
            s.spawn(|| {
                while started_at.elapsed() < timeout && found.lock().is_ok_and(|f| f.is_none()) {
                    let n = next_seed.fetch_add(1, Ordering::Relaxed);
                    let plan = generate_plan(n, &SimConfig::from_seed(n), FAULTS_PER_PLAN);
                    if let Err(failure) = simulation::run_plan(n, &plan, false)
                        && let Ok(mut first) = found.lock()
                    {
                        first.get_or_insert((n, failure));
                    }
                }
            });
        }
    });
    take_panic_message();
    let (seed, failure) = found.into_inner().ok().flatten()?;
    let effort = format!("seed {seed}, {} s of virtual time", failure.failed_at_ns / 1_000_000_000);
    let (detector_name, violation) =
        ("simulator, random faults".to_owned(), truncated_first_line(&failure.message));
    Some(MutantDetection {
        detector_name,
        violation,
        search_effort: effort,
        elapsed: started_at.elapsed(),
    })
}

fn thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn truncated_first_line(message: &str) -> String {
    let line = message.lines().next().unwrap_or_default();
    if line.chars().count() <= 90 {
        return line.to_owned();
    }
    format!("{} …", line.chars().take(88).collect::<String>())
}
