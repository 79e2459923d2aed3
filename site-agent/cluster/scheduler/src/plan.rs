//! The scheduler's entry point, which runs the stages in order.

use tierce_cib::time::Moment;
use tierce_cib::xml::Document;

use crate::Error;
use crate::actions::Transition;
use crate::assign;
use crate::constraints;
use crate::graph::TransitionGraph;
use crate::implied;
use crate::unpack::{self, UnpackedCluster};
use crate::upgrade;

/// The transition graph, with the intermediate results needed to explain it.
pub struct Plan<'a> {
    pub(crate) transition: Transition<'a>,
    pub(crate) graph: TransitionGraph,
}

/// Computes the plan for a CIB at `now`. Dates without an offset use the local time of `now`.
///
/// Modifies `doc`: an old schema is upgraded, and implied resources are added.
///
/// # Errors
///
/// Fails if `doc` is not a valid CIB, uses an unsupported feature or a schema that cannot be
/// upgraded, or has orderings that form a cycle or do not converge.
pub fn schedule(doc: &mut Document, now: Moment) -> Result<Plan<'_>, Error> {
    normalize_cib(doc)?;
    compute_plan(unpack::unpack(doc, now)?)
}

/// Upgrades an old schema and adds the implied resources.
pub(crate) fn normalize_cib(doc: &mut Document) -> Result<(), Error> {
    upgrade::upgrade_schema(doc)?;
    implied::add_implied_resources(doc)
}

/// Runs every stage after unpacking. Earlier results are passed as `&mut Sealed`, which only the
/// `feedback` module can modify.
pub(crate) fn compute_plan(cluster: UnpackedCluster<'_>) -> Result<Plan<'_>, Error> {
    let (facts, mut status) = cluster.into_sealed_parts();
    let constraints = constraints::evaluate_constraints(&facts, &mut status);
    let mut partial = Transition::before_placement(facts, constraints, status);
    let placement =
        assign::place_resources(&partial.facts, &mut partial.constraints, &mut partial.status);
    let transition = partial.schedule_actions(placement)?;
    let graph = transition.build_graph();
    let plan = Plan { transition, graph };
    plan.check_acyclic()?;
    Ok(plan)
}

impl Plan<'_> {
    /// Renders the graph in Pacemaker's transition graph format.
    pub fn graph_xml(&self) -> String {
        self.transition.render_graph_xml(&self.graph)
    }

    /// Renders the graph for Graphviz.
    pub fn graph_dot(&self, include_optional: bool) -> String {
        self.transition.render_dot(include_optional)
    }

    pub fn graph_svg(&self) -> String {
        self.transition.render_svg()
    }

    /// Uses the format of `crm_simulate --show-scores`.
    pub fn format_scores(&self) -> String {
        self.transition.format_scores()
    }

    pub fn action_count(&self) -> usize {
        self.graph.synapses.len()
    }
}
