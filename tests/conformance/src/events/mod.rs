//! Scenarios: realistic clusters that go through a sequence of random events.
//!
//! Unlike random CIBs, these states result from actual transitions. Both schedulers plan each
//! state. Pacemaker's simulation then executes its plan, sometimes with a failing action, and the
//! next event is applied to the result.
//!
//! `cluster` builds the initial state, `inject` applies the events, and `status` adds the updates
//! that a simulation omits.

mod cluster;
mod edit;
mod inject;
mod status;

use anyhow::Result;
use tierce_cib::xml::Document;
use tierce_tests::random::Random;

use edit::elements_named;

pub(crate) const STATES_PER_SCENARIO: u64 = 10;
/// Seconds since the Unix epoch.
const SCENARIO_START_TIME: u64 = 1_700_000_000;

pub(crate) struct EventScenario {
    rng: Random,
    now_secs: u64,
    cib: Document,
    /// Whether operation histories and remote node states are updated as in a real cluster. If
    /// `false`, they stay as `crm_simulate` leaves them. That is tested too, because users feed the
    /// output of one simulation into the next.
    has_realistic_status: bool,
    pub(crate) cluster_name: &'static str,
    /// Describes, for the report, the event that led to the current state.
    pub(crate) last_event: String,
}

impl EventScenario {
    /// The seed selects the cluster and determines all later events.
    pub(crate) fn from_seed(seed: u64) -> Self {
        let mut rng = crate::seeded_rng(seed);
        let (cluster, text) = cluster::CLUSTER_CONFIGURATIONS
            [(seed % cluster::CLUSTER_CONFIGURATIONS.len() as u64) as usize];
        let doc = cluster::initial_cib(&mut rng, text, SCENARIO_START_TIME);
        let has_realistic_status = rng.chance_percent(70);
        Self {
            rng,
            now_secs: SCENARIO_START_TIME,
            cib: doc,
            has_realistic_status,
            cluster_name: cluster,
            last_event: "initial state".to_owned(),
        }
    }

    pub(crate) fn cib_xml(&self) -> String {
        self.cib.to_xml()
    }

    /// Picks an action of `graph` to fail, in 22 % of the calls. The format is that of
    /// `crm_simulate -F`.
    pub(crate) fn maybe_pick_failing_action(&mut self, graph: &str) -> Result<Option<String>> {
        if !self.rng.chance_percent(22) {
            return Ok(None);
        }
        let graph = Document::parse(graph.to_owned())?;
        let can_fail = ["start", "stop", "promote", "demote", "migrate_to", "migrate_from"];
        let candidates: Vec<String> = elements_named(&graph, "rsc_op")
            .filter(|a| a.attr("operation").is_some_and(|o| can_fail.contains(&o)))
            .filter_map(|a| {
                let resource = a.child("primitive")?.id()?;
                Some(format!("{resource}_{}_0@{}", a.attr("operation")?, a.attr("on_node")?))
            })
            .collect();
        if candidates.is_empty() {
            return Ok(None);
        }
        let action = &candidates[self.rng.index(candidates.len())];
        Ok(Some(format!("{action}={}", self.rng.pick(&[1, 1, 5, 7]))))
    }

    /// Continues from `simulated_cib`, the result of the last transition: updates its status,
    /// advances the clock and applies a random event. `failure` is the action that failed in that
    /// transition, if any.
    pub(crate) fn advance_to_next_state(
        &mut self,
        simulated_cib: &str,
        failure: Option<String>,
    ) -> Result<()> {
        self.cib = Document::parse(simulated_cib.to_owned())?;
        status::clamp_timestamps(&mut self.cib, self.now_secs);
        status::mark_nodes_unfenced(&mut self.cib, self.now_secs);
        if self.has_realistic_status {
            status::prune_operation_histories(&mut self.cib);
            status::update_remote_node_states(&mut self.cib);
        }
        status::update_promotion_scores(&mut self.rng, &mut self.cib);
        self.now_secs += self.rng.pick(&[20, 90, 900]);
        let root = self.cib.root().node_id();
        self.cib.set_attr(root, "execution-date", &self.now_secs.to_string());
        // A failed action already counts as an event, so another one follows in only 30 % of the
        // cases.
        self.last_event = failure.map_or_else(String::new, |m| format!("failed {m}"));
        if self.last_event.is_empty() || self.rng.chance_percent(30) {
            let event = inject::apply_random_event(&mut self.rng, &mut self.cib, self.now_secs);
            let events = [std::mem::take(&mut self.last_event), event];
            self.last_event =
                events.into_iter().filter(|e| !e.is_empty()).collect::<Vec<_>>().join(", ");
        }
        Ok(())
    }
}
