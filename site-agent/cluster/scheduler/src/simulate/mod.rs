//! Simulation of a transition and of the resulting cluster state.
//!
//! `run` takes a CIB and produces the output of `crm_simulate`. It pretends to execute the graph,
//! writes the results into the status section, and unpacks the CIB again to report the new state.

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
    /// The CIB after injections, before the transition.
    pub input_cib: String,
    /// The CIB after the transition.
    pub output_cib: String,
    /// A transition stopped because an action failed.
    pub failed: bool,
    /// The requested operation failures that did not occur in the simulated transition.
    pub unmatched_failures: Vec<String>,
    /// Empty unless `render_svg` is set in the request.
    pub graph_svg: String,
    /// One sentence per event. This and the following fields are filled only if `details` is set in
    /// the request.
    pub injected_events: Vec<String>,
    pub changes: Vec<PlannedChange>,
    /// In topological order.
    pub steps: Vec<Step>,
    pub blocked_actions: Vec<ActionExplanation>,
    /// The latest time for the next scheduler run, in seconds since the Unix epoch.
    pub recheck_at: Option<i64>,
    pub state_before: ClusterSnapshot,
    /// Empty unless `simulate` is set in the request.
    pub state_after: ClusterSnapshot,
}

/// Parses `text` as a CIB and passes it to `run_document`.
///
/// # Errors
///
/// Fails if `text` is not well-formed XML, or if `run_document` fails.
pub fn run(
    text: String,
    request: &SimulationRequest,
    clock: Moment,
) -> Result<SimulationOutput, Error> {
    let doc = Document::parse(text).map_err(|e| Error::MalformedXml(e.to_string()))?;
    run_document(doc, request, clock)
}

/// Runs a simulation. `clock` is used if neither the request nor the CIB sets a time. Dates without
/// an offset use its local time.
///
/// # Errors
///
/// Fails if the requested date or an injected event is invalid, or if the CIB cannot be scheduled
/// (see `schedule`).
pub fn run_document(
    mut doc: Document,
    request: &SimulationRequest,
    clock: Moment,
) -> Result<SimulationOutput, Error> {
    if doc.root().name() != "cib" {
        return Err(Error::NotACib(doc.root().name().to_owned()));
    }
    let mut out = SimulationOutput::default();
    let now = effective_time(&doc, request.date.as_deref(), clock)?;
    let heading = format_time_heading(&doc, request, clock);
    if !request.quiet {
        out.stdout.push_str(&heading);
    }
    let injected = inject::apply_events(&mut doc, request)?;
    let modified = !injected.is_empty();
    if request.save_input {
        out.input_cib = doc.to_xml();
    }
    normalize_cib(&mut doc)?;
    let simulated;
    {
        let cluster = crate::unpack::unpack(&doc, now)?;
        let current = status::render(&cluster, "Current cluster status:", request);
        let capacity = request.show_utilization.then(|| {
            optional_sections::format_capacity(&cluster, "Original", |n| {
                &cluster.nodes[n].utilization
            })
        });
        if request.details {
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
            out.stdout.push_str(&optional_sections::format_capacity(t, "Remaining", |n| {
                &t.placement[n].free_capacity
            }));
        }
        if !request.quiet && (request.show_transition || request.simulate) {
            out.stdout.push_str(&summary::render(&plan));
        }
        if request.graph_file.is_some() {
            out.graph_xml = plan.graph_xml();
        }
        if request.render_svg {
            out.graph_svg = plan.graph_svg();
        }
        if request.details {
            out.injected_events =
                injected.lines().map(|l| l.trim_start_matches([' ', '*']).to_owned()).collect();
            out.changes = plan.changes();
            out.steps = plan.steps();
            out.blocked_actions = plan.blocked_actions();
            out.recheck_at = plan.recheck_at();
        }
        if request.dot_file.is_some() {
            out.graph_dot = plan.graph_dot(request.all_actions);
        }
        simulated = request.simulate.then(|| execute::execute_graph(&plan, request));
    }
    let Some(execution) = simulated else { return Ok(out) };
    if !request.quiet {
        out.stdout.push_str("\nExecuting Cluster Transition:\n");
        out.stdout.push_str(&execution.log);
        if request.date.is_some() {
            out.stdout.push_str(&heading);
        }
    }
    apply_execution(doc, &execution, request, now, &mut out)?;
    Ok(out)
}

/// Writes the simulated results into the CIB and adds the revised cluster state to `out`.
fn apply_execution(
    mut doc: Document,
    execution: &execute::SimulatedExecution,
    request: &SimulationRequest,
    now: Moment,
    out: &mut SimulationOutput,
) -> Result<(), Error> {
    out.failed = execution.failed;
    let unmet =
        request.failing_operations.iter().filter(|spec| !execution.matched_failures.contains(spec));
    out.unmatched_failures = unmet.cloned().collect();
    let fenced = if request.details { Vec::new() } else { node_fenced_attributes(&doc) };
    execution.write_status(&mut doc);
    for (state, value) in fenced.into_iter().filter(|(_, value)| value != "1") {
        doc.set_attr(state, "node_fenced", &value);
    }
    if request.save_output {
        let mut output = doc.clone();
        crate::implied::remove_resources(&mut output);
        out.output_cib = output.to_xml();
    }
    if !request.quiet || request.details {
        let mut after = crate::unpack::unpack(&doc, now)?;
        for rsc in after.rscs.keys() {
            // No operation is pending after a completed transition.
            after.rscs[rsc].pending_label = None;
        }
        if !request.quiet {
            out.stdout.push_str(&status::render(&after, "\nRevised Cluster Status:", request));
        }
        if request.details {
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
/// Requests with `details` skip this and behave like a real cluster.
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

/// The result uses the local time of `clock`.
fn execution_date(doc: &Document, clock: Moment) -> Option<Moment> {
    clock.with_epoch_seconds(
        doc.root().attr("execution-date").and_then(values::parse_leading_integer)?,
    )
}

fn format_time_heading(doc: &Document, request: &SimulationRequest, clock: Moment) -> String {
    if let Some(date) = &request.date {
        return format!("Setting effective cluster time: {date}\n");
    }
    execution_date(doc, clock).map_or_else(String::new, |moment| {
        format!("Using the original execution date of: {}\n", moment.to_utc())
    })
}
