//! The properties of the ticket model, and the checker driver that all models share.

use std::fmt::Debug;
use std::hash::Hash;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model, Property};
use tierce_ticket::entry::FenceTarget;
use tierce_ticket::quorum;

use crate::action::{self, Action};
use crate::clock::holder_time;
use crate::liveness;
use crate::mutant::Mutant;
use crate::scope::Scope;
use crate::trace;
use crate::world::{CoverageEvent, World};

/// Liveness is expensive to check, so only one state in this many is tested.
const STATES_PER_LIVENESS_CHECK: u64 = 97;

#[derive(Clone, Debug)]
pub struct TicketModel {
    pub scope: Scope,
    pub mutant: Option<Mutant>,
}

impl Model for TicketModel {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        self.scope.initial_states(self.mutant)
    }
    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        action::collect_enabled_actions(&self.scope, world, self.mutant, actions);
    }
    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        action::apply_action(&self.scope, world, &action, self.mutant)
    }
    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always("EXCL: at most one site runs", |_, world| {
                world.running_site_count() <= 1
            }),
            Property::<Self>::always("EPOCH: terms strictly grow", |_, world| {
                !world.log.has_term_regressed
            }),
            Property::<Self>::always("R3: no promise after a vote", |_, world| {
                world.violation.is_none()
            }),
            Property::<Self>::always("FENCE: no majority against a live deadline", |_, world| {
                !is_live_session_fenced(world)
            }),
        ];
        if self.scope.uses_real_ledgers {
            properties.push(Property::<Self>::always(
                "HIST: what is final is the same everywhere",
                |_, world| world.ledgers.as_ref().is_none_or(|c| c.violation.is_none()),
            ));
        }
        if self.scope.checks_liveness && self.mutant.is_none() {
            properties.push(Property::<Self>::always(
                "LIVE: it finds a holder again",
                |m, world| {
                    world.digest() % STATES_PER_LIVENESS_CHECK != 0
                        || liveness::can_regain_holder(&m.scope, world)
                },
            ));
        }
        if self.mutant.is_none() {
            properties.extend(self.scope.required_coverage.iter().map(|s| coverage_property(*s)));
        }
        properties
    }
}

/// True if a majority of the latest configuration has voted to fence a session whose holder's lease
/// is still valid. Votes on a fence device's proof do not count, because they need not wait for the
/// lease.
fn is_live_session_fenced(world: &World) -> bool {
    let voters = world.log.latest_registry().configuration().voter_ids();
    world.members.iter().filter(|m| m.is_up).any(|m| {
        let Some(s) = &m.site else { return false };
        let Some(session) = s.holder.session() else { return false };
        let target = FenceTarget::Session(session);
        let by_time =
            world.fence_votes.iter().filter(|v| v.target == target && !v.has_device_proof);
        let fencing_voters: Vec<_> = by_time.map(|v| v.voter).collect();
        quorum::has_majority(&voters, &fencing_voters)
            && s.holder.lease_deadline().is_some_and(|d| holder_time(m.clock) < d)
    })
}

macro_rules! match_coverage_property {
    ($sign:expr, $($variant:ident),+) => {
        match $sign {
            $(CoverageEvent::$variant => Property::<TicketModel>::sometimes(
                CoverageEvent::$variant.property_name(),
                |_, w| w.has_coverage(CoverageEvent::$variant),
            ),)+
        }
    };
}

/// Properties are function pointers and cannot capture `event`, so a macro generates one per
/// variant.
fn coverage_property(event: CoverageEvent) -> Property<TicketModel> {
    match_coverage_property!(
        event,
        GrantedAfterLapse,
        OldHolderRanUntilLastTick,
        QuarantineDelayedVote,
        GuardStoppedFrozenSite,
        RefusedByRegistry,
        HandedOver,
        RevokedByForce,
        ReleasedOnForcedRevoke,
        SessionSuperseded,
        FencedByMinority,
        GrantedOnDeviceProof,
        PromiseGrew,
        VotersChangedTwice,
        DeadlineHeldByNewerConfiguration,
        NodeRanWithoutCoordinator,
        OldDiskRefused,
        WipedVoterReadmitted,
        FirstSiteRegainedTicket,
        RetrySent,
        ConcurrentLeaders
    )
}

/// Both orders reach the same states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum SearchOrder {
    /// Breadth-first: finds the shortest counterexample, but keeps the whole frontier in memory.
    Breadth,
    /// Depth-first: needs less memory, because its frontier stays small, but gives longer
    /// counterexamples.
    Depth,
}

#[derive(Clone, Copy, Debug)]
pub struct SearchOptions {
    pub order: SearchOrder,
    pub threads: usize,
    /// Exceeding the timeout fails the scope as incomplete.
    pub timeout: Duration,
    /// Stops after this many generated states, which is not a failure.
    pub max_states: Option<NonZeroUsize>,
}

#[derive(Clone, Debug)]
pub struct ModelCheckReport {
    pub scope_name: &'static str,
    /// Counts a state again each time that it is reached.
    pub generated_states: usize,
    pub unique_states: usize,
    /// Length of the longest explored path.
    pub max_depth: usize,
    pub elapsed: Duration,
    pub passed_property_count: usize,
    /// Each failed property's name and its counterexample. The counterexample is empty for a
    /// timeout or for missing coverage.
    pub failures: Vec<(String, String)>,
    /// The search stopped at `max_states`, so the result covers only part of the state space.
    pub hit_state_limit: bool,
}

impl ModelCheckReport {
    pub fn format_summary(&self) -> String {
        let verdict = if self.failures.is_empty() {
            let so_far = if self.hit_state_limit { " so far; there is more" } else { "" };
            format!("{} properties hold{so_far}", self.passed_property_count)
        } else {
            let names: Vec<&str> = self.failures.iter().map(|(n, _)| n.as_str()).collect();
            format!("BROKEN: {}", names.join("; "))
        };
        format!(
            "{:<17} {:>11} generated {:>10} unique {:>4} deep {:>7.1} s  {verdict}",
            self.scope_name,
            self.generated_states,
            self.unique_states,
            self.max_depth,
            self.elapsed.as_secs_f64()
        )
    }
}

/// Stops at the first violation.
pub fn model_check_scope(
    scope: &Scope,
    mutant: Option<Mutant>,
    options: SearchOptions,
) -> ModelCheckReport {
    explore_state_space(
        scope.name,
        TicketModel { scope: scope.clone(), mutant },
        options,
        trace::format_trace,
    )
}

pub type TraceFormatter<M> = fn(&[(<M as Model>::State, Option<<M as Model>::Action>)]) -> String;

/// Explores `model` until it is exhausted, an invariant is violated, or a limit is reached.
pub fn explore_state_space<M>(
    name: &'static str,
    model: M,
    options: SearchOptions,
    format_trace: TraceFormatter<M>,
) -> ModelCheckReport
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq + Send + Sync,
{
    let started_at = Instant::now();
    let mut builder = model
        .checker()
        .threads(options.threads)
        .timeout(options.timeout)
        .finish_when(HasDiscoveries::AnyFailures);
    if let Some(max_states) = options.max_states {
        builder = builder.target_state_count(max_states.get());
    }
    let mut report = match options.order {
        SearchOrder::Breadth => build_report(name, &builder.spawn_bfs().join(), format_trace),
        SearchOrder::Depth => build_report(name, &builder.spawn_dfs().join(), format_trace),
    };
    report.elapsed = started_at.elapsed();
    if options.max_states.is_some_and(|max_states| report.generated_states >= max_states.get()) {
        report.hit_state_limit = true;
        // Missing coverage, which has no counterexample, is not a failure of a partial search: the
        // event may occur in the unexplored states.
        report.failures.retain(|(_, counterexample)| !counterexample.is_empty());
    }
    if report.elapsed >= options.timeout {
        report.failures.push((format!("not complete within {:?}", options.timeout), String::new()));
    }
    report
}

fn build_report<M>(
    name: &'static str,
    checker: &impl Checker<M>,
    format_trace: TraceFormatter<M>,
) -> ModelCheckReport
where
    M: Model,
    M::State: Clone + Debug + Hash + PartialEq,
    M::Action: Clone + Debug + PartialEq,
{
    let discoveries = checker.discoveries();
    let (mut failures, mut passed_properties) = (Vec::new(), 0);
    for property in checker.model().properties() {
        let discovery = discoveries.get(property.name);
        match (&property.expectation, discovery) {
            (stateright::Expectation::Sometimes, None) => {
                failures.push((format!("never seen, {}", property.name), String::new()));
            }
            (stateright::Expectation::Sometimes, Some(_)) | (_, None) => passed_properties += 1,
            (_, Some(path)) => {
                failures.push((property.name.to_owned(), format_trace(&path.clone().into_vec())));
            }
        }
    }
    ModelCheckReport {
        scope_name: name,
        generated_states: checker.state_count(),
        unique_states: checker.unique_state_count(),
        max_depth: checker.max_depth(),
        elapsed: Duration::ZERO,
        passed_property_count: passed_properties,
        failures,
        hit_state_limit: false,
    }
}
