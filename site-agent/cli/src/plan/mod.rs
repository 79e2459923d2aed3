//! `tierce plan`: what a cluster would do with a CIB, now or after events.
//!
//! Uses the same engine as `crm_simulate` (`tierce_scheduler::simulate`). With events, it executes
//! the plan on a copy of the CIB and shows the resulting state.

mod event;
mod explain;
mod render;

use std::path::{Path, PathBuf};

use clap::Args;
use tierce_cib::xml::Document;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_scheduler::history::{self, NodePresence, StatusChange};
use tierce_scheduler::simulate::{self, SimulationOutput, SimulationRequest};

use crate::CliContext;

use crate::cib::{CibSource, missing_fencing_warning};
use crate::codes::{self, Exit};
use crate::failure::Failure;
use event::WhatIfEvent;
pub(crate) use explain::{ExplainArgs, explain_placement};

/// Arguments of `tierce plan`.
#[derive(Clone, Debug, Args)]
#[command(after_help = event::WHAT_IF_HELP)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    source: CibSource,
    /// Assume an event, such as 'node n1 fails'. May be repeated. Implies --simulate.
    #[arg(long, value_name = "EVENT", value_parser = event::parse)]
    what_if: Vec<WhatIfEvent>,
    /// Simulate the plan, and show the resulting state.
    #[arg(long)]
    simulate: bool,
    /// Exit with 1 if there is anything to do, or if something cannot be done.
    #[arg(long, conflicts_with_all = ["what_if", "simulate"])]
    check: bool,
    #[command(flatten)]
    options: PlanOptions,
}

/// The time of the plan, and how it is shown.
#[derive(Clone, Debug, Args)]
struct PlanOptions {
    /// Plan for this date and time, in ISO 8601 [default: the time recorded in the CIB, or else
    /// now].
    #[arg(long, value_name = "TIME")]
    at: Option<String>,
    /// Write the plan's graph to this file, for Graphviz.
    #[arg(long, value_name = "FILE")]
    dot: Option<PathBuf>,
    /// Write the plan's graph to this file, as SVG.
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Also show the steps that only order other steps (pseudo-actions).
    #[arg(long)]
    all: bool,
}

impl PlanOptions {
    fn to_simulation_request(&self) -> SimulationRequest {
        let name = |path: &PathBuf| path.display().to_string();
        SimulationRequest {
            time_override: self.at.clone(),
            dot_file: self.dot.as_ref().map(name),
            render_svg: self.svg.is_some(),
            return_structured_plan: true,
            quiet: true,
            ..SimulationRequest::default()
        }
    }

    fn write_graph_files(&self, outcome: &SimulationOutput) -> Result<(), Failure> {
        for (path, text) in [(&self.dot, &outcome.graph_dot), (&self.svg, &outcome.graph_svg)] {
            if let Some(path) = path {
                std::fs::write(path, text).map_err(|e| graph_write_error(path, &e))?;
            }
        }
        Ok(())
    }
}

fn graph_write_error(path: &Path, e: &std::io::Error) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("{} can not be written: {e}", path.display()),
        "the graph was not saved; nothing else was changed",
        remedy!("ls -ld {}", path.parent().unwrap_or(path).display()),
        remedy!("name a file in a folder that exists"),
    )
}

pub(crate) fn run(ctx: &CliContext, args: &PlanArgs) -> Result<Exit, Failure> {
    if args.simulate || !args.what_if.is_empty() {
        show_simulation(ctx, args)
    } else {
        show_plan(ctx, args)
    }
}

fn show_plan(ctx: &CliContext, args: &PlanArgs) -> Result<Exit, Failure> {
    let (doc, name) = args.source.load(ctx)?;
    let (preamble, outcome) = run_scheduler(doc, &name, &args.options.to_simulation_request())?;
    let has_fencing_warning = !preamble.is_empty();
    args.options.write_graph_files(&outcome)?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&render::plan_json(&outcome))?;
    } else {
        ctx.out.print(&(preamble + &render::format_plan(&outcome, args.options.all)))?;
    }
    let has_work =
        has_fencing_warning || !outcome.changes.is_empty() || !outcome.blocked_actions.is_empty();
    Ok(if args.check && has_work { Exit::Unhealthy(codes::ERROR) } else { Exit::Ok })
}

/// Injects the `--what-if` events, then simulates the resulting plan.
fn show_simulation(ctx: &CliContext, args: &PlanArgs) -> Result<Exit, Failure> {
    let mut request = args.options.to_simulation_request();
    request.execute_transition = true;
    for event in &args.what_if {
        event.add_to_request(&mut request);
    }
    let (doc, name) = args.source.load(ctx)?;
    if let Some(reason) = args.what_if.iter().find_map(|event| event.describe_invalid_target(&doc))
    {
        let hint = Tierce::CibShowFileResources(&"FILE");
        return Err(Failure::from_diagnosis(
            codes::NOT_FOUND,
            Diagnosis::new(reason).with_subject(name),
            hint,
        ));
    }
    let (preamble, mut outcome) = run_scheduler(doc, &name, &request)?;
    let missed = args.what_if.iter().filter_map(|event| event.untriggered_failure_note(&outcome));
    let missed: Vec<String> = missed.collect();
    outcome.injected_events.extend(missed);
    args.options.write_graph_files(&outcome)?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&render::simulation_json(&outcome))?;
    } else {
        ctx.out.print(&(preamble + &render::format_simulation(&outcome, args.options.all)))?;
    }
    Ok(if outcome.transition_failed { Exit::Unhealthy(codes::ERROR) } else { Exit::Ok })
}

/// Validates the CIB against its schema and runs the scheduler. Returns a warning about missing
/// fencing, which is empty if there is none, and the scheduler's output.
fn run_scheduler(
    mut doc: Document,
    name: &str,
    request: &SimulationRequest,
) -> Result<(String, SimulationOutput), Failure> {
    crate::simulate::validate_cib_schema(name, &doc)?;
    if add_status_if_missing(&mut doc) {
        eprintln!(
            "note: this CIB has no status; assuming that all nodes are up and empty, and that all \
             tickets are granted"
        );
    }
    let preamble = missing_fencing_warning(&doc);
    let outcome = simulate::simulate_document(doc, request, crate::simulate::current_local_time()?)
        .map_err(|e| {
            Failure::from_diagnosis(
                codes::INVALID_FILE,
                e.diagnose().with_subject(name),
                Tierce::CibVerifyFile(&"FILE"),
            )
        })?;
    Ok((preamble, outcome))
}

/// If the CIB has no status, adds one in which all nodes are up, there is quorum, and all tickets
/// are granted. The scheduler would otherwise treat every node as lost. Returns true if it added a
/// status.
fn add_status_if_missing(doc: &mut Document) -> bool {
    let root = doc.root();
    let status = root.child("status");
    if status.is_some_and(|status| status.children().any(|part| part.name() != "fencings")) {
        return false;
    }
    let changes = root.descendants().filter_map(|e| match e.name() {
        "node" if e.attr("type") != Some("remote") => Some(StatusChange::NodePresence {
            node: e.attr("uname")?.to_owned(),
            presence: NodePresence::Member,
        }),
        "rsc_ticket" => Some(StatusChange::TicketAttribute {
            ticket: e.attr("ticket")?.to_owned(),
            attribute: "granted".to_owned(),
            value: Some("true".to_owned()),
        }),
        _ => None,
    });
    let changes: Vec<StatusChange> = changes.chain([StatusChange::Quorum(true)]).collect();
    history::apply_status_changes(doc, &changes);
    true
}
