//! `tierce plan`: what a cluster would do with a CIB, now or after events.
//!
//! It asks the same engine as `crm_simulate` (`tierce_scheduler::simulate`). With events it plays
//! the plan on a copy, and shows the state afterwards.

mod event;
mod explain;
mod show;

use std::path::{Path, PathBuf};

use clap::Args;
use tierce_cib::xml::Document;
use tierce_remedy::{Diagnose, Diagnosis, Tierce, remedy};
use tierce_scheduler::history::{self, Change, Presence};
use tierce_scheduler::simulate::{self, Outcome, Request};

use crate::Ctx;

use crate::cib::{Source, first_of_all};
use crate::codes::{self, Exit};
use crate::failure::Failure;
use event::Event;
pub(crate) use explain::{ExplainArgs, explain};

/// What is planned.
#[derive(Clone, Debug, Args)]
#[command(after_help = event::HELP)]
pub(crate) struct PlanArgs {
    #[command(flatten)]
    source: Source,
    /// Assume an event, such as 'node n1 fails'. May be repeated. Implies --simulate.
    #[arg(long, value_name = "EVENT", value_parser = event::parse)]
    what_if: Vec<Event>,
    /// Simulate the plan, and show the resulting state.
    #[arg(long)]
    simulate: bool,
    /// Exit with 1 if there is anything to do, or if something cannot be done.
    #[arg(long, conflicts_with_all = ["what_if", "simulate"])]
    check: bool,
    #[command(flatten)]
    picture: Picture,
}

/// The time of the plan, and how it is shown.
#[derive(Clone, Debug, Args)]
struct Picture {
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

impl Picture {
    fn request(&self) -> Request {
        let name = |path: &PathBuf| path.display().to_string();
        Request {
            date: self.at.clone(),
            dot_file: self.dot.as_ref().map(name),
            svg: self.svg.is_some(),
            details: true,
            quiet: true,
            ..Request::default()
        }
    }

    fn draw(&self, outcome: &Outcome) -> Result<(), Failure> {
        for (path, text) in [(&self.dot, &outcome.dot), (&self.svg, &outcome.svg)] {
            if let Some(path) = path {
                std::fs::write(path, text).map_err(|e| not_written(path, &e))?;
            }
        }
        Ok(())
    }
}

fn not_written(path: &Path, e: &std::io::Error) -> Failure {
    Failure::new(
        codes::ERROR,
        format!("{} can not be written: {e}", path.display()),
        "the picture is missing; nothing else was changed",
        remedy!("ls -ld {}", path.parent().unwrap_or(path).display()),
        remedy!("name a file in a folder that exists"),
    )
}

/// Does what was asked.
pub(crate) fn run(ctx: &Ctx, args: &PlanArgs) -> Result<Exit, Failure> {
    if args.simulate || !args.what_if.is_empty() { simulate(ctx, args) } else { plan(ctx, args) }
}

fn plan(ctx: &Ctx, args: &PlanArgs) -> Result<Exit, Failure> {
    let (doc, name) = args.source.load(ctx)?;
    let (first, outcome) = ask(doc, &name, &args.picture.request())?;
    let held = !first.is_empty();
    args.picture.draw(&outcome)?;
    if ctx.out.is_json() {
        ctx.out.json(&show::plan_view(&outcome))?;
    } else {
        ctx.out.text(&(first + &show::plan_text(&outcome, args.picture.all)))?;
    }
    let anything = held || !outcome.changes.is_empty() || !outcome.blocked.is_empty();
    Ok(if args.check && anything { Exit::Unwell(codes::ERROR) } else { Exit::Ok })
}

/// Plans after events, and plays the plan.
fn simulate(ctx: &Ctx, args: &PlanArgs) -> Result<Exit, Failure> {
    let mut request = args.picture.request();
    request.simulate = true;
    for event in &args.what_if {
        event.put_into(&mut request);
    }
    let (doc, name) = args.source.load(ctx)?;
    if let Some(why) = args.what_if.iter().find_map(|event| event.unknown(&doc)) {
        let next = Tierce::CibShowFileResources(&"FILE");
        return Err(Failure::diagnosed(codes::NO_SUCH, Diagnosis::new(why).context(name), next));
    }
    let (first, mut outcome) = ask(doc, &name, &request)?;
    let missed = args.what_if.iter().filter_map(|event| event.missed(&outcome));
    let missed: Vec<String> = missed.collect();
    outcome.events.extend(missed);
    args.picture.draw(&outcome)?;
    if ctx.out.is_json() {
        ctx.out.json(&show::simulation_view(&outcome))?;
    } else {
        ctx.out.text(&(first + &show::simulation_text(&outcome, args.picture.all)))?;
    }
    Ok(if outcome.failed { Exit::Unwell(codes::ERROR) } else { Exit::Ok })
}

/// The answer, and what is to be said before it.
fn ask(mut doc: Document, name: &str, request: &Request) -> Result<(String, Outcome), Failure> {
    crate::simulate::valid(name, &doc)?;
    if assume_status(&mut doc) {
        eprintln!(
            "note: this CIB has no status; assuming that all nodes are up and empty, and that all \
             tickets are granted"
        );
    }
    let first = first_of_all(&doc);
    let outcome = simulate::run_document(doc, request, crate::simulate::clock()?).map_err(|e| {
        Failure::diagnosed(
            codes::CONFIG,
            e.diagnose().context(name),
            Tierce::CibVerifyFile(&"FILE"),
        )
    })?;
    Ok((first, outcome))
}

/// Gives a bare configuration the status of a fresh cluster. Without one,
/// every node counts as lost.
fn assume_status(doc: &mut Document) -> bool {
    let root = doc.root();
    let status = root.child("status");
    if status.is_some_and(|status| status.children().any(|part| part.name() != "fencings")) {
        return false;
    }
    let changes = root.descendants().filter_map(|e| match e.name() {
        "node" if e.attr("type") != Some("remote") => {
            Some(Change::Node { node: e.attr("uname")?.to_owned(), presence: Presence::Member })
        }
        "rsc_ticket" => Some(Change::Ticket {
            ticket: e.attr("ticket")?.to_owned(),
            attribute: "granted".to_owned(),
            value: Some("true".to_owned()),
        }),
        _ => None,
    });
    let changes: Vec<Change> = changes.chain([Change::Quorum(true)]).collect();
    history::write(doc, &changes);
    true
}
