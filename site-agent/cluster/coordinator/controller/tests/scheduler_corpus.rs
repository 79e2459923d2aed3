//! Executes the scheduler's regression cases. In whatever order the nodes respond, a transition
//! must reach the state that the scheduler's own simulation predicts.
//!
//! The cases are not part of this repository. `TIERCE_SCHEDULER_CASES` names their directory, which
//! is next to the repository by default. The tests report a missing directory.

use crate::site::{PendingCommand, SimulatedSite, random_index_picker};
use tierce_cib::time::Moment;
use tierce_cib::xml::Document;
use tierce_controller::limits::SLOW_OPERATION_THRESHOLD;
use tierce_controller::{ControllerEvent, Input};
use tierce_scheduler::simulate::{
    ClusterSnapshot, SimulationRequest, effective_time, simulate_document,
};
use tierce_scheduler::{Job, JobKind, Operation, Task, schedule};
use tierce_tests::scheduler_cases;

fn cluster_snapshot_and_step_count(
    doc: &Document,
    clock: Moment,
    simulate: bool,
) -> Option<(ClusterSnapshot, usize)> {
    let request = SimulationRequest {
        quiet: true,
        return_structured_plan: true,
        execute_transition: simulate,
        ..SimulationRequest::default()
    };
    let out = simulate_document(doc.clone(), &request, clock);
    let out = out.inspect_err(|e| eprintln!("{e}")).ok()?;
    Some((if simulate { out.state_after } else { out.state_before }, out.steps.len()))
}

#[test]
fn transition_reaches_simulated_state_in_any_response_order() {
    let clock = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
    let (mut case_count, mut mismatches) = (0, Vec::new());
    for path in scheduler_cases::input_cib_paths() {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let Ok(doc) = Document::parse(std::fs::read_to_string(&path).unwrap()) else { continue };
        let Some((predicted, steps)) = cluster_snapshot_and_step_count(&doc, clock, true) else {
            continue;
        };
        let now = effective_time(&doc, None, clock).unwrap();
        let mut site = SimulatedSite::new(doc, now);
        site.run_until_settled(random_index_picker(case_count));
        case_count += 1;
        let Some((actual, _)) = cluster_snapshot_and_step_count(&site.cib, clock, false) else {
            // The final state of this one case cannot be planned, because its ordering constraints
            // form a cycle.
            assert_eq!(name, "bug-rh-1097457");
            continue;
        };
        if !site.controller_events.contains(&ControllerEvent::TransitionComplete)
            || actual != predicted
        {
            let differ = actual.resources.iter().zip(&predicted.resources).find(|(a, b)| a != b);
            let nodes = actual.node_states.iter().zip(&predicted.node_states).find(|(a, b)| a != b);
            mismatches.push(format!(
                "{name} ({steps} steps): {:?} {differ:?} {nodes:?}",
                site.controller_events
            ));
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} of {case_count}:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    eprintln!("{case_count} cases");
}

fn operation_key(operation: &Operation) -> String {
    let r = &operation.record;
    format!("{} {} {} on {}", r.task, r.interval_ms, r.rsc, r.node)
}

/// While one operation hangs, later plans must not start anything that the first plan ordered after
/// it.
#[test]
fn replanning_preserves_ordering_behind_slow_operation() {
    let clock = Moment::from_epoch_seconds(1_700_000_000, 0).unwrap();
    let rounds = std::env::var("TIERCE_ROUNDS").map_or(1, |n| n.parse().unwrap());
    let (mut random, mut violations) = (random_index_picker(0), Vec::new());
    let name = |job: &Job| match &job.kind {
        JobKind::Operation(o) if o.record.task != Task::Notify => Some(operation_key(o)),
        _ => None,
    };
    // The case `bug-rh-1097457` is skipped, because its ordering constraints form a cycle when it
    // is replanned midway.
    for path in scheduler_cases::input_cib_paths()
        .into_iter()
        .filter(|path| !path.ends_with("bug-rh-1097457.xml"))
    {
        let Ok(doc) = Document::parse(std::fs::read_to_string(&path).unwrap()) else { continue };
        let Ok(now) = effective_time(&doc, None, clock) else { continue };
        let Ok(jobs) = schedule(&mut doc.clone(), now).map(|plan| plan.jobs()) else { continue };
        let mut names: Vec<String> = jobs.iter().filter_map(name).collect();
        for _ in 0..names.len().min(rounds) {
            let hung = names.swap_remove(random(names.len()));
            let mut waits = Vec::new();
            for job in &jobs {
                let depends_on_hung =
                    |index: &usize| waits[*index] || name(&jobs[*index]).as_ref() == Some(&hung);
                waits.push(job.prerequisites.iter().any(depends_on_hung));
            }
            let dependents = jobs.iter().zip(waits).filter(|(_, waits)| *waits);
            let dependents: Vec<String> = dependents.filter_map(|(job, _)| name(job)).collect();
            let completes = |command: &PendingCommand| match command {
                PendingCommand::Operation(o) => operation_key(o) != hung,
                _ => true,
            };
            let mut site = SimulatedSite::new(doc.clone(), now);
            for replanned in [false, true] {
                if replanned {
                    site.monotonic_now += SLOW_OPERATION_THRESHOLD;
                    site.step(Input::ClusterChanged { reason: "a grant".to_owned() });
                }
                while let Some((&call, command)) =
                    site.pending_commands.iter().find(|(_, o)| completes(o))
                {
                    if let PendingCommand::Operation(o) = command
                        && replanned
                        && dependents.contains(&operation_key(o))
                    {
                        violations.push(format!(
                            "{}: {} overtakes {hung}",
                            path.display(),
                            operation_key(o)
                        ));
                        break;
                    }
                    site.complete_command(call);
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
