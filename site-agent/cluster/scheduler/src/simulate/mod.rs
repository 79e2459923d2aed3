//! Simulation of a transition and of the resulting cluster state.
//!
//! `simulate_xml` takes a CIB and produces the output of `crm_simulate`. On request, it pretends to
//! execute the graph, writes the results into the status section, and unpacks the CIB again to
//! report the new state.

mod crm_mon;
mod execute;
pub mod inject;
mod optional_sections;
pub mod options;
mod resources;
mod snapshot;
mod status;
pub(crate) mod summary;

use tierce_cib::time::Moment;
use tierce_cib::values;
use tierce_cib::xml::{Document, NodeId};

use crate::Error;
use crate::plan::{compute_plan, normalize_cib};
use crate::reasons::ActionExplanation;
use crate::steps::Step;
pub use crm_mon::crm_mon_xml;
pub use options::{SimulationRequest, UsageError};
pub use snapshot::{ClusterSnapshot, ResourceSnapshot};
pub use summary::{ChangeKind, PlannedChange};

#[derive(Debug, Default, Clone)]
pub struct SimulationOutput {
    pub stdout: String,
    /// Empty unless `graph_file` is set in the request.
    pub graph_xml: String,
    /// Empty unless `dot_file` is set in the request.
    pub graph_dot: String,
    /// The CIB with the injected events, before the transition. Empty unless `return_input_cib` is
    /// set in the request.
    pub input_cib: String,
    /// The CIB after the transition. Empty unless `return_output_cib` and `execute_transition` are
    /// set in the request.
    pub output_cib: String,
    /// An action failed, which ended the simulated transition.
    pub transition_failed: bool,
    /// The requested operation failures that did not occur in the simulated transition.
    pub unmatched_failure_specs: Vec<String>,
    /// Empty unless `render_svg` is set in the request.
    pub graph_svg: String,
    /// One sentence per event. This and the following fields are filled only if
    /// `return_structured_plan` is set in the request.
    pub injected_events: Vec<String>,
    pub changes: Vec<PlannedChange>,
    /// Each step comes after all of its prerequisites.
    pub steps: Vec<Step>,
    pub blocked_actions: Vec<ActionExplanation>,
    /// The latest time for the next scheduler run, in seconds since the Unix epoch.
    pub recheck_at: Option<i64>,
    pub state_before: ClusterSnapshot,
    /// Empty unless `execute_transition` is set in the request.
    pub state_after: ClusterSnapshot,
}

/// Parses `text` as a CIB and passes it to `simulate_document`.
///
/// # Errors
///
/// Fails if `text` is not well-formed XML, or if `simulate_document` fails.
pub fn simulate_xml(
    text: String,
    request: &SimulationRequest,
    clock: Moment,
) -> Result<SimulationOutput, Error> {
    let doc = Document::parse(text).map_err(|e| Error::MalformedXml(e.to_string()))?;
    simulate_document(doc, request, clock)
}

/// Runs a simulation. `clock` is the current time, unless the request or the CIB sets another.
/// Dates without a UTC offset are read in the time zone of `clock`.
///
/// # Errors
///
/// Fails if the requested date or an injected event is invalid, or if the CIB cannot be scheduled
/// (see `schedule`).
pub fn simulate_document(
    mut doc: Document,
    request: &SimulationRequest,
    clock: Moment,
) -> Result<SimulationOutput, Error> {
    if doc.root().name() != "cib" {
        return Err(Error::NotACib(doc.root().name().to_owned()));
    }
    let mut out = SimulationOutput::default();
    let now = effective_time(&doc, request.time_override.as_deref(), clock)?;
    let heading = format_time_heading(&doc, request, clock);
    if !request.quiet {
        out.stdout.push_str(&heading);
    }
    let injected = inject::inject_requested_events(&mut doc, request)?;
    let modified = !injected.is_empty();
    if request.return_input_cib {
        out.input_cib = doc.to_xml();
    }
    normalize_cib(&mut doc)?;
    let simulated;
    {
        let cluster = crate::unpack::unpack(&doc, now)?;
        let current = status::render_cluster_status(&cluster, "Current cluster status:", request);
        let capacity = request.show_utilization.then(|| {
            optional_sections::format_node_capacities(&cluster, "Original", |n| {
                &cluster.nodes[n].utilization
            })
        });
        if request.return_structured_plan {
            // Take the snapshot first: planning marks guests as online that are only about to
            // start.
            out.state_before = snapshot::capture(&cluster);
        }
        let plan = compute_plan(cluster)?;
        if !request.quiet {
            out.stdout.push_str(&current);
        }
        if modified && !request.quiet {
            out.stdout.push_str("\nPerforming Requested Modifications:\n");
            out.stdout.push_str(&injected);
        }
        if request.show_scores {
            if !request.quiet {
                out.stdout.push_str("\nAssignment Scores:\n");
            }
            out.stdout.push_str(&plan.format_scores());
        }
        if let Some(capacity) = capacity {
            if !request.quiet {
                out.stdout.push_str("\nUtilization Information:\n");
            }
            out.stdout.push_str(&capacity);
            let t = &plan.transition;
            out.stdout.push_str(&optional_sections::format_node_capacities(t, "Remaining", |n| {
                &t.placement[n].free_capacity
            }));
        }
        if !request.quiet && (request.show_transition || request.execute_transition) {
            out.stdout.push_str(&summary::render_transition_summary(&plan));
        }
        if request.graph_file.is_some() {
            out.graph_xml = plan.graph_xml();
        }
        if request.render_svg {
            out.graph_svg = plan.graph_svg();
        }
        if request.return_structured_plan {
            out.injected_events =
                injected.lines().map(|l| l.trim_start_matches([' ', '*']).to_owned()).collect();
            out.changes = plan.changes();
            out.steps = plan.steps();
            out.blocked_actions = plan.blocked_actions();
            out.recheck_at = plan.recheck_at();
        }
        if request.dot_file.is_some() {
            out.graph_dot = plan.graph_dot(request.include_optional_actions);
        }
        simulated = request.execute_transition.then(|| execute::execute_graph(&plan, request));
    }
    let Some(execution) = simulated else { return Ok(out) };
    if !request.quiet {
        out.stdout.push_str("\nExecuting Cluster Transition:\n");
        out.stdout.push_str(&execution.action_log);
        if request.time_override.is_some() {
            out.stdout.push_str(&heading);
        }
    }
    record_revised_state(doc, &execution, request, now, &mut out)?;
    Ok(out)
}

/// Writes the simulated results into the CIB and adds the revised cluster state to `out`.
fn record_revised_state(
    mut doc: Document,
    execution: &execute::SimulatedExecution,
    request: &SimulationRequest,
    now: Moment,
    out: &mut SimulationOutput,
) -> Result<(), Error> {
    out.transition_failed = execution.has_failed_action;
    let unmatched = request
        .failing_operations
        .iter()
        .filter(|spec| !execution.matched_failure_specs.contains(spec));
    out.unmatched_failure_specs = unmatched.cloned().collect();
    let fenced =
        if request.return_structured_plan { Vec::new() } else { node_fenced_attributes(&doc) };
    execution.write_status_changes(&mut doc);
    for (state, value) in fenced.into_iter().filter(|(_, value)| value != "1") {
        doc.set_attr(state, "node_fenced", &value);
    }
    if request.return_output_cib {
        let mut output = doc.clone();
        crate::implied::remove_implied_resources(&mut output);
        out.output_cib = output.to_xml();
    }
    if !request.quiet || request.return_structured_plan {
        let mut after = crate::unpack::unpack(&doc, now)?;
        for rsc in after.rscs.keys() {
            // No operation is pending after a completed transition.
            after.rscs[rsc].pending_op_label = None;
        }
        if !request.quiet {
            out.stdout.push_str(&status::render_cluster_status(
                &after,
                "\nRevised Cluster Status:",
                request,
            ));
        }
        if request.return_structured_plan {
            out.state_after = snapshot::capture(&after);
        }
    }
    Ok(())
}

/// Returns `node_fenced` of each remote node, so that the caller can restore it after a simulated
/// fencing.
///
/// Pacemaker's `crm_simulate` does not update this attribute, and therefore shows a fenced remote
/// node as unclean during `reconnect_interval`. Restoring the value reproduces that output.
/// Requests with `return_structured_plan` skip this and behave like a real cluster.
fn node_fenced_attributes(doc: &Document) -> Vec<(NodeId, String)> {
    let status = doc.root().child("status");
    let states = status.iter().flat_map(|s| s.children_named("node_state"));
    let remote = states.filter(|s| s.attr("remote_node").is_some());
    remote.map(|s| (s.node_id(), s.attr("node_fenced").unwrap_or("0").to_owned())).collect()
}

/// Returns `date` if given, else the CIB's `execution-date`, else `clock`.
///
/// # Errors
///
/// Fails if `date` is not an ISO 8601 time.
pub fn effective_time(doc: &Document, date: Option<&str>, clock: Moment) -> Result<Moment, Error> {
    if let Some(date) = date {
        return Moment::parse(date, clock).ok_or_else(|| Error::InvalidConfig {
            reason: "not a time in ISO 8601".into(),
            location: format!("set-datetime {date}"),
        });
    }
    Ok(execution_date(doc, clock).unwrap_or(clock))
}

/// Returns the `execution-date` attribute of the CIB, in the time zone of `clock`.
fn execution_date(doc: &Document, clock: Moment) -> Option<Moment> {
    clock.with_epoch_seconds(
        doc.root().attr("execution-date").and_then(values::parse_leading_integer)?,
    )
}

fn format_time_heading(doc: &Document, request: &SimulationRequest, clock: Moment) -> String {
    if let Some(date) = &request.time_override {
        return format!("Setting effective cluster time: {date}\n");
    }
    execution_date(doc, clock).map_or_else(String::new, |moment| {
        format!("Using the original execution date of: {}\n", moment.to_utc())
    })
}
