//! The model of a random cluster: its nodes and resources.

use tierce_tests::random::Random;

use super::FeatureTier;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NodeState {
    Online,
    Standby,
    ShuttingDown,
    /// Still a corosync member, but its Pacemaker controller is offline.
    ControllerDown,
    /// Left the membership without a clean shutdown.
    Lost,
    LeftCleanly,
    /// Has no `node_state` element at all.
    NeverJoined,
    Maintenance,
}

impl NodeState {
    pub(super) fn has_running_controller(self) -> bool {
        !matches!(
            self,
            NodeState::ControllerDown
                | NodeState::Lost
                | NodeState::LeftCleanly
                | NodeState::NeverJoined
        )
    }
}

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: NodeState,
    pub(super) attributes: Vec<(&'static str, String)>,
    pub(super) cpu_capacity: Option<usize>,
}

#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub(super) id: String,
    pub(super) meta_attributes: Vec<(&'static str, String)>,
    pub(super) variant: ResourceVariant,
}

#[derive(Clone, Debug)]
pub(super) enum ResourceVariant {
    Primitive(Primitive),
    Group(Vec<Resource>),
    Clone(Box<Resource>),
}

#[derive(Clone, Debug)]
pub(super) struct Primitive {
    pub(super) is_fence_device: bool,
    pub(super) uses_stateful_agent: bool,
    pub(super) template_id: Option<String>,
    pub(super) cpu_utilization: Option<usize>,
    pub(super) operations: Vec<Operation>,
}

#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) name: &'static str,
    pub(super) interval_secs: usize,
    pub(super) extra_attributes: Vec<(&'static str, &'static str)>,
}

impl Operation {
    pub(super) fn format_interval(&self) -> String {
        if self.interval_secs == 0 { "0".to_owned() } else { format!("{}s", self.interval_secs) }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    pub(super) resources: Vec<Resource>,
    pub(super) template_ids: Vec<String>,
    pub(super) tags: Vec<(String, Vec<String>)>,
}

impl Resource {
    pub(super) fn is_fence_device(&self) -> bool {
        matches!(&self.variant, ResourceVariant::Primitive(p) if p.is_fence_device)
    }
    pub(super) fn is_promotable(&self) -> bool {
        self.is_meta_true("promotable")
    }
    pub(super) fn is_globally_unique(&self) -> bool {
        self.is_meta_true("globally-unique")
    }
    fn is_meta_true(&self, meta: &str) -> bool {
        self.meta_attributes.iter().any(|(n, v)| *n == meta && v == "true")
    }
    pub(super) fn meta_value(&self, name: &str) -> Option<&str> {
        self.meta_attributes.iter().find(|(n, _)| *n == name).map(|(_, v)| v.as_str())
    }
    /// Descends into groups and clones. A primitive returns itself.
    pub(super) fn primitives(&self) -> Vec<(&str, &Primitive)> {
        match &self.variant {
            ResourceVariant::Primitive(p) => vec![(&self.id, p)],
            ResourceVariant::Group(members) => {
                members.iter().flat_map(Resource::primitives).collect()
            }
            ResourceVariant::Clone(inner) => inner.primitives(),
        }
    }
}

pub(super) fn random_cluster(rng: &mut Random, tier: FeatureTier) -> Cluster {
    let nodes = random_nodes(rng, tier);
    let mut generator = ResourceGenerator {
        rng,
        tier,
        last_id_number: 0,
        template_ids: Vec::new(),
        node_count: nodes.len(),
    };
    let mut resources = Vec::new();
    if generator.rng.chance_percent(93) {
        resources.push(generator.random_fence_device());
    }
    for _ in 0..generator.rng.range_inclusive(1, 6) {
        resources.push(generator.random_resource());
    }
    let templates = generator.template_ids;
    let mut tags = Vec::new();
    if tier.0 >= 3 && rng.chance_percent(10) {
        let tagged = resources.iter().filter(|r| !r.is_fence_device() && rng.chance_percent(50));
        let tagged: Vec<String> = tagged.map(|r| r.id.clone()).collect();
        if !tagged.is_empty() {
            tags.push(("tag1".to_owned(), tagged));
        }
    }
    Cluster { nodes, resources, template_ids: templates, tags }
}

fn random_nodes(rng: &mut Random, tier: FeatureTier) -> Vec<Node> {
    let states = [
        (70, NodeState::Online),
        (6, NodeState::Standby),
        (4, NodeState::ShuttingDown),
        (3, NodeState::ControllerDown),
        (8, NodeState::Lost),
        (5, NodeState::LeftCleanly),
        (2, NodeState::NeverJoined),
        (if tier.0 >= 3 { 2 } else { 0 }, NodeState::Maintenance),
    ];
    let capacities = tier.0 >= 3 && rng.chance_percent(15);
    let count = rng.range_inclusive(1, 5);
    (1..=count)
        .map(|n| {
            // The first node is the coordinator (DC), so it must be online.
            let state = if n == 1 { NodeState::Online } else { rng.pick_weighted(&states) };
            let mut attributes = Vec::new();
            if rng.chance_percent(30) {
                attributes.push(("zone", rng.pick(&["east", "west"]).to_owned()));
            }
            if rng.chance_percent(10) {
                attributes.push(("load", rng.range_inclusive(0, 20).to_string()));
            }
            if tier.0 >= 3 && rng.chance_percent(8) {
                let health = rng.pick(&["red", "yellow", "green", "-10"]);
                attributes.push(("#health-disk", health.to_owned()));
            }
            match state {
                NodeState::Standby => attributes.push(("standby", "on".to_owned())),
                NodeState::Maintenance => attributes.push(("maintenance", "true".to_owned())),
                _ => {}
            }
            let capacity = capacities.then(|| rng.range_inclusive(1, 6));
            Node {
                id: n.to_string(),
                name: format!("node{n}"),
                state,
                attributes,
                cpu_capacity: capacity,
            }
        })
        .collect()
}

struct ResourceGenerator<'a> {
    rng: &'a mut Random,
    tier: FeatureTier,
    last_id_number: usize,
    template_ids: Vec<String>,
    node_count: usize,
}

impl ResourceGenerator<'_> {
    fn next_id(&mut self, kind: &str) -> String {
        self.last_id_number += 1;
        format!("{kind}{}", self.last_id_number)
    }

    fn random_fence_device(&mut self) -> Resource {
        let operations =
            if self.rng.chance_percent(60) { vec![monitor_op(30)] } else { Vec::new() };
        let primitive = Primitive {
            is_fence_device: true,
            uses_stateful_agent: false,
            template_id: None,
            cpu_utilization: None,
            operations,
        };
        Resource {
            id: "fencer".to_owned(),
            meta_attributes: Vec::new(),
            variant: ResourceVariant::Primitive(primitive),
        }
    }

    fn random_resource(&mut self) -> Resource {
        let kinds = match self.tier.0 {
            1 => [(1, 'p'), (0, 'g'), (0, 'c'), (0, 'C'), (0, 'm')],
            2 => [(45, 'p'), (22, 'g'), (22, 'c'), (11, 'C'), (0, 'm')],
            _ => [(40, 'p'), (17, 'g'), (15, 'c'), (8, 'C'), (20, 'm')],
        };
        match self.rng.pick_weighted(&kinds) {
            'p' => self.random_primitive(false),
            'g' => self.random_group(),
            'c' => self.random_clone(false, false),
            'C' => self.random_clone(true, false),
            _ => {
                let group = self.rng.chance_percent(15);
                self.random_clone(group, true)
            }
        }
    }

    fn random_primitive(&mut self, is_stateful: bool) -> Resource {
        let id = self.next_id(if is_stateful { "state" } else { "prim" });
        let mut template = None;
        if !is_stateful && self.tier.0 >= 3 && self.rng.chance_percent(6) {
            if self.template_ids.is_empty() {
                self.template_ids.push("template1".to_owned());
            }
            template = Some(self.template_ids[0].clone());
        }
        let operations =
            if template.is_some() { Vec::new() } else { self.random_operations(is_stateful) };
        let cpu = (self.tier.0 >= 3 && self.rng.chance_percent(12))
            .then(|| self.rng.range_inclusive(1, 4));
        let meta = self.random_meta_attributes(true);
        let primitive = Primitive {
            is_fence_device: false,
            uses_stateful_agent: is_stateful,
            template_id: template,
            cpu_utilization: cpu,
            operations,
        };
        Resource { id, meta_attributes: meta, variant: ResourceVariant::Primitive(primitive) }
    }

    fn random_operations(&mut self, is_stateful: bool) -> Vec<Operation> {
        let rng = &mut *self.rng;
        let mut operations = Vec::new();
        if rng.chance_percent(80) {
            let mut m = monitor_op(10);
            if rng.chance_percent(12) {
                let policy = rng.pick(&["ignore", "block", "stop", "restart", "standby", "fence"]);
                m.extra_attributes.push(("on-fail", policy));
            }
            if is_stateful {
                m.extra_attributes.push(("role", "Unpromoted"));
                let mut promoted = monitor_op(11);
                promoted.extra_attributes.push(("role", "Promoted"));
                if rng.chance_percent(10) {
                    promoted.extra_attributes.push(("on-fail", "demote"));
                }
                operations.push(promoted);
            }
            operations.push(m);
        }
        if rng.chance_percent(8) {
            let policy = rng.pick(&["block", "fence", "ignore"]);
            let extra_attributes = vec![("timeout", "30s"), ("on-fail", policy)];
            operations.push(Operation { name: "stop", interval_secs: 0, extra_attributes });
        }
        if rng.chance_percent(8) {
            let policy = rng.pick(&["block", "restart", "stop"]);
            let extra_attributes = vec![("timeout", "40s"), ("on-fail", policy)];
            operations.push(Operation { name: "start", interval_secs: 0, extra_attributes });
        }
        if rng.chance_percent(3) {
            let mut stopped = monitor_op(12);
            stopped.extra_attributes.push(("role", "Stopped"));
            operations.push(stopped);
        }
        operations
    }

    /// `is_primitive` enables the attributes that are not generated for groups and clones.
    fn random_meta_attributes(&mut self, is_primitive: bool) -> Vec<(&'static str, String)> {
        let rng = &mut *self.rng;
        let mut rare: Vec<(u64, &'static str, &[&str])> = vec![
            (8, "target-role", &["Stopped", "Started"]),
            (4, "is-managed", &["false"]),
            (12, "resource-stickiness", &["0", "1", "100", "INFINITY", "-1"]),
            (8, "priority", &["1", "10", "-1"]),
        ];
        if is_primitive {
            rare.push((8, "migration-threshold", &["1", "3"]));
            rare.push((4, "requires", &["nothing", "quorum", "fencing"]));
            rare.push((3, "multiple-active", &["block", "stop_only", "stop_start"]));
            rare.push((3, "critical", &["false"]));
            if self.tier.0 >= 3 {
                rare.push((12, "allow-migrate", &["true"]));
                rare.push((3, "maintenance", &["true"]));
            }
        }
        let drawn = |(percent, name, values): &(u64, &'static str, &[&str])| {
            rng.chance_percent(*percent).then(|| (*name, rng.pick(values).to_owned()))
        };
        rare.iter().filter_map(drawn).collect()
    }

    fn random_group(&mut self) -> Resource {
        let id = self.next_id("group");
        let members =
            (0..self.rng.range_inclusive(1, 4)).map(|_| self.random_primitive(false)).collect();
        let meta = self.random_meta_attributes(false);
        Resource { id, meta_attributes: meta, variant: ResourceVariant::Group(members) }
    }

    fn random_clone(&mut self, group: bool, promotable: bool) -> Resource {
        let id = self.next_id("clone");
        let inner = if group {
            let mut g = self.random_group();
            if promotable && let ResourceVariant::Group(members) = &mut g.variant {
                members.truncate(1);
                *members = vec![self.random_primitive(true)];
            }
            g
        } else {
            self.random_primitive(promotable)
        };
        let mut meta = self.random_meta_attributes(false);
        let rng = &mut *self.rng;
        if promotable {
            meta.push(("promotable", "true".to_owned()));
            if rng.chance_percent(10) {
                meta.push(("promoted-max", rng.range_inclusive(1, 2).to_string()));
            }
        }
        if rng.chance_percent(20) {
            meta.push(("clone-max", rng.range_inclusive(1, self.node_count + 1).to_string()));
        }
        if rng.chance_percent(35) {
            meta.push(("interleave", "true".to_owned()));
        }
        if rng.chance_percent(15) {
            meta.push(("ordered", "true".to_owned()));
        }
        if !promotable && !group && rng.chance_percent(12) {
            meta.push(("globally-unique", "true".to_owned()));
            if rng.chance_percent(50) {
                meta.push(("clone-node-max", "2".to_owned()));
            }
        }
        Resource { id, meta_attributes: meta, variant: ResourceVariant::Clone(Box::new(inner)) }
    }
}

fn monitor_op(interval_secs: usize) -> Operation {
    Operation { name: "monitor", interval_secs, extra_attributes: vec![("timeout", "20s")] }
}
