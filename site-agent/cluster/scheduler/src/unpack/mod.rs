//! The scheduler's first stage, which reads the CIB into `Facts` and `Status`.
//!
//! The order matters. Options determine how node states are evaluated. Nodes come before clones,
//! because their number is the default `clone-max`. Resources come before the status section, which
//! refers to them.

mod activity;
mod connection;
pub(crate) mod entry;
pub(crate) mod fail_count;
mod health;
pub(crate) mod history;
mod migration;
pub(crate) mod nodes;
pub(crate) mod operation;
pub(crate) mod resources;
pub(crate) mod status;

use std::cell::Cell;
use std::collections::HashMap;
use std::ops::{Deref, DerefMut};

use tierce_cib::ids::IdIndex;
use tierce_cib::nvset::NvPairs;
use tierce_cib::rules::RuleContext;
use tierce_cib::time::Moment;
use tierce_cib::values::{self, INFINITY};
use tierce_cib::xml::{Document, Element};

use crate::Error;
use crate::arena::{Arena, NodeIx, RscIx};
use crate::facts::{Facts, FrozenFacts};
use crate::feedback::Sealed;
use crate::model::Location;
use crate::options::ClusterOptions;
use crate::status::Status;

/// The cluster as the CIB describes it, before any decision. Only this type can write the facts.
#[derive(Clone)]
pub(crate) struct UnpackedCluster<'a> {
    facts: Facts<'a>,
    /// The state that later stages may revise.
    pub status: Status,
    /// Each container in which a resource has failed, with the node on which it failed.
    containers_to_recover: Vec<(RscIx, NodeIx)>,
}

impl<'a> Deref for UnpackedCluster<'a> {
    type Target = Facts<'a>;

    fn deref(&self) -> &Facts<'a> {
        &self.facts
    }
}

impl DerefMut for UnpackedCluster<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.facts
    }
}

/// Reads everything but the constraints.
pub(crate) fn unpack(doc: &Document, now: Moment) -> Result<UnpackedCluster<'_>, Error> {
    let root = doc.root();
    if root.name() != "cib" {
        return Err(Error::NotACib(root.name().to_owned()));
    }
    let configuration = root.child("configuration");
    let ids = IdIndex::new(doc);
    let next_change = Cell::new(None);
    let context = RuleContext {
        now: Some(now),
        next_result_change_at: Some(&next_change),
        ..RuleContext::default()
    };
    let raw =
        configuration.and_then(|c| c.child("crm_config")).map_or_else(NvPairs::default, |config| {
            NvPairs::from_element(config, "cluster_property_set", &ids, &context)
        });
    let options = ClusterOptions::new(raw);
    let facts = Facts {
        doc,
        id_index: ids,
        now,
        recheck_at: next_change,
        ticket_dependencies: std::cell::OnceCell::new(),
        has_fence_device: options.have_watchdog,
        options,
        quorate: values::is_true(root.attr("have-quorum")),
        nodes: Arena::default(),
        node_by_name: HashMap::new(),
        node_by_id: HashMap::new(),
        rscs: Arena::default(),
        top_level_rscs: Vec::new(),
        rsc_by_id: HashMap::new(),
        clone_by_member_id: HashMap::new(),
        template_users: HashMap::new(),
        tag_members: HashMap::new(),
        tickets: HashMap::new(),
        rsc_defaults: configuration.and_then(|c| c.child("rsc_defaults")),
        op_defaults: configuration.and_then(|c| c.child("op_defaults")),
        unfencing_enabled: false,
        expired_shutdown_locks: Vec::new(),
        active_recurring_ops: Vec::new(),
        fail_count_resets: Vec::new(),
        failed_ops: Vec::new(),
        blocking_failures: Vec::new(),
        expired_monitor_failures: Vec::new(),
        locations_from_history: Vec::new(),
        stray_containers: Vec::new(),
        coordinator: None,
    };
    let mut cluster =
        UnpackedCluster { facts, status: Status::default(), containers_to_recover: Vec::new() };
    cluster.unpack_nodes(configuration)?;
    cluster.unpack_tags(configuration);
    cluster.unpack_resources(configuration)?;
    cluster.unpack_status(root.child("status"))?;
    Ok(cluster)
}

impl<'a> UnpackedCluster<'a> {
    fn unpack_tags(&mut self, configuration: Option<Element<'a>>) {
        for tag in
            configuration.and_then(|c| c.child("tags")).iter().flat_map(|t| t.children_named("tag"))
        {
            let Some(id) = tag.id() else { continue };
            let names = tag.children_named("obj_ref").filter_map(|o| o.attr("id")).collect();
            self.tag_members.insert(id, names);
        }
    }

    /// Hands the result to the later stages. The facts become immutable, and only `feedback` can
    /// still change the status.
    pub(crate) fn into_sealed_parts(self) -> (FrozenFacts<'a>, Sealed<Status>) {
        (self.facts.freeze(), Sealed::new(self.status))
    }

    fn mark_for_fencing(&mut self, node: NodeIx, reason: &str) {
        self.status.mark_for_fencing(&self.facts, node, reason);
    }

    fn ban_from_node(&mut self, rsc: RscIx, node: NodeIx, reason: &'a str) {
        self.add_location_score(rsc, node, -INFINITY, reason);
    }

    fn ban_everywhere(&mut self, rsc: RscIx, reason: &'a str) {
        let nodes = self.nodes.keys().map(|n| (n, -INFINITY)).collect();
        self.locations_from_history.push((rsc, Location::from_status(reason, nodes)));
    }

    fn add_location_score(&mut self, rsc: RscIx, node: NodeIx, score: i32, reason: &'a str) {
        self.locations_from_history.push((rsc, Location::from_status(reason, vec![(node, score)])));
    }
}
