//! Runs the alert agents of the CIB with Pacemaker's environment. See docs/alerts.md.
//!
//! `agents` reads `<alerts>`, and `notice` has the variables of each kind of event. This file finds
//! out what is new. Every node reports members and fencings, and its own resources and attributes.

mod agents;
mod notice;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::Zoned;
use tierce_cib::xml::Document;
use tierce_hooks::Hooks;
use tierce_scheduler::{Ending, Operation, Task};

use crate::concerns::{ALERT_FAULT, BOOT, FAULT, LAST_RESORT, attributes};
use crate::settings::One;
use crate::view::FencingView;
use agents::Agent;
use notice::{Kind, Notice};

/// The alerts of one node.
#[derive(Default)]
pub(crate) struct Alerts {
    pub(crate) hooks: Hooks,
    node: String,
    id: u32,
    agents: Vec<Agent>,
    /// The agents that cannot run as they are configured, and why.
    refused: Vec<(String, String)>,
    sequence: u64,
    /// The operations under way, by the number of their order.
    ordered: BTreeMap<u64, Arc<Operation>>,
    members: BTreeSet<u32>,
    /// `None`: the next CIB only shows what was there before.
    fencings: Option<Vec<FencingView>>,
    attributes: Option<BTreeMap<String, String>>,
}

impl Alerts {
    pub(crate) fn new(node: &str, id: u32, cib: &Document) -> Self {
        let mut alerts = Self { node: node.to_owned(), id, ..Self::default() };
        alerts.stored(cib);
        alerts
    }

    /// The configuration or the list of fencings has changed.
    pub(crate) fn stored(&mut self, cib: &Document) {
        (self.agents, self.refused) = agents::of(cib);
        self.hooks.configure(self.agents.iter().map(|agent| agent.hook.clone()));
        let all = FencingView::all(cib);
        if let Some(known) = self.fencings.replace(all.clone()) {
            for one in all.iter().filter(|one| one.has_ended() && !known.contains(one)) {
                self.send(&Notice::fencing(one));
            }
        }
    }

    /// This node takes the CIB of others, who have reported what is in it.
    pub(crate) fn reset(&mut self) {
        (self.fencings, self.attributes) = (None, None);
    }

    pub(crate) fn viewed(&mut self, members: BTreeSet<u32>, nodes: &[One]) {
        for One { name, id, .. } in nodes {
            if members.contains(id) != self.members.contains(id) {
                self.send(&Notice::node(name, *id, members.contains(id)));
            }
        }
        self.members = members;
    }

    /// Reports changes of this node's transient attributes. Tierce's own are left out, because a
    /// failing agent sets one.
    pub(crate) fn look_at_attributes(&mut self, cib: &Document) {
        if !self.agents.iter().any(|agent| agent.kinds.contains(&Kind::Attribute)) {
            return self.attributes = None;
        }
        let mut now = attributes(cib, &self.node);
        now.retain(|name, _| !name.starts_with(FAULT) && ![BOOT, LAST_RESORT].contains(name));
        let now: BTreeMap<String, String> =
            now.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let Some(before) = self.attributes.replace(now.clone()) else { return };
        let names: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
        for name in names.into_iter().filter(|name| before.get(*name) != now.get(*name)) {
            let value = now.get(name).map_or("", String::as_str);
            self.send(&Notice::attribute(&self.node, self.id, name, value));
        }
    }

    pub(crate) fn ordered(&mut self, call: u64, operation: &Arc<Operation>) {
        self.ordered.insert(call, operation.clone());
    }

    /// An order is over. Without an ending, it has never begun.
    pub(crate) fn ended(&mut self, call: u64, ending: Option<&Ending>) {
        if let Some((operation, ending)) = self.ordered.remove(&call).zip(ending) {
            self.ran(&operation, ending);
        }
    }

    /// A probe that finds what was expected is no news.
    pub(crate) fn ran(&mut self, operation: &Operation, ending: &Ending) {
        let record = &operation.record;
        if record.task != Task::Monitor || record.interval > 0 || ending.rc != record.target_rc {
            self.send(&Notice::resource(operation, ending));
        }
    }

    /// Tells every agent something true and harmless: this node is a member.
    pub(crate) fn test(&mut self) {
        self.send_if(&Notice::node(&self.node, self.id, true), |_| true);
    }

    /// The state of each agent, including those that were refused.
    pub(crate) fn views(&self) -> Vec<tierce_hooks::HookView> {
        let refused = self.refused.iter().cloned().map(|(name, why)| tierce_hooks::HookView {
            name,
            failure: Some(why),
            ..Default::default()
        });
        self.hooks.views().into_iter().chain(refused).collect()
    }

    /// The node attributes that report failing agents.
    pub(crate) fn faults(&self) -> impl Iterator<Item = (String, String)> {
        let all = self.views().into_iter();
        all.filter_map(|view| Some((format!("{ALERT_FAULT}{}", view.name), view.failure?)))
    }

    fn send(&mut self, notice: &Notice) {
        self.send_if(notice, |agent| agent.wants(notice));
    }

    fn send_if(&mut self, notice: &Notice, wants: impl Fn(&Agent) -> bool) {
        for agent in self.agents.iter().filter(|agent| wants(agent)) {
            self.sequence += 1;
            let all = notice.variables(&self.node, self.sequence, &Zoned::now(), &agent.format);
            self.hooks.send(&agent.hook.name, Arc::new(all));
        }
    }
}
