//! Generates the status section: node states and the operation history of each resource.

use std::fmt::Write as _;

use tierce_tests::random::Random;

use super::model::{Cluster, Node, NodeState, Primitive, Resource, ResourceVariant};

const CONTROLLER_UUID: &str = "11111111-2222-3333-4444-555555555555";
/// The MD5 `op-digest` of an operation without parameters. If a recorded digest does not match the
/// configuration, the scheduler assumes that the parameters have changed.
const NO_PARAMETERS_OP_DIGEST: &str = "f2317cad3d54cec5d7d7aa7d0bf35cf8";
const TIMEOUT_ONLY_OP_DIGEST: &str = "4811cef7f7f94e3a35a70be7916cb2fd";
const MISMATCHED_OP_DIGEST: &str = "0123456789abcdef0123456789abcdef";
/// One minute before the CIB's `execution-date`.
const OPERATION_TIMESTAMP: u64 = 1_699_999_940;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResourceState {
    Unprobed,
    ProbedStopped,
    Stopped,
    Started,
    Promoted,
    MonitorFailed,
    StartFailed,
    StopFailed,
    ProbedRunning,
    StartPending,
}

pub(super) fn write_random_node_states(rng: &mut Random, cluster: &Cluster, out: &mut String) {
    let placements = random_placements(rng, cluster);
    for (n, node) in cluster.nodes.iter().enumerate() {
        if node.state != NodeState::NeverJoined {
            let instances: Vec<_> = placements.iter().map(|p| (p, p.state_by_node[n])).collect();
            write_node_state(node, &instances, out);
        }
    }
}

/// One instance of a primitive. `state_by_node` is indexed like the cluster's nodes.
struct InstancePlacement<'a> {
    name: String,
    primitive: &'a Primitive,
    state_by_node: Vec<ResourceState>,
    parameters_changed: bool,
}

fn random_placements<'a>(rng: &mut Random, cluster: &'a Cluster) -> Vec<InstancePlacement<'a>> {
    let mut placements = Vec::new();
    // Choose between a freshly started, a settled and a half-started cluster.
    let running_percent = rng.pick_weighted(&[(25, 0), (60, 85), (15, 50)]);
    for r in &cluster.resources {
        place_resource_randomly(rng, &cluster.nodes, r, running_percent, &mut placements);
    }
    placements
}

fn place_resource_randomly<'a>(
    rng: &mut Random,
    nodes: &[Node],
    r: &'a Resource,
    running_percent: u64,
    placements: &mut Vec<InstancePlacement<'a>>,
) {
    let runs = |rng: &mut Random| rng.chance_percent(running_percent);
    if let ResourceVariant::Clone(inner) = &r.variant {
        if r.is_globally_unique() {
            let per_node = r.meta_value("clone-node-max").map_or(1, |m| m.parse().unwrap_or(1));
            let count = r.meta_value("clone-max").map_or(nodes.len(), |m| m.parse().unwrap_or(1));
            for instance in 0..count {
                for (name, primitive) in inner.primitives() {
                    let node_index = (instance / per_node) % nodes.len();
                    let states = {
                        let node_index = runs(rng).then_some(node_index);
                        random_states_by_node(rng, nodes, node_index, running_percent)
                    };
                    placements.push(InstancePlacement {
                        name: format!("{name}:{instance}"),
                        primitive,
                        state_by_node: states,
                        parameters_changed: rng.chance_percent(1),
                    });
                }
            }
            return;
        }
        let active: Vec<bool> = nodes.iter().map(|_| runs(rng)).collect();
        let mut promoted = r.is_promotable().then(|| rng.index(nodes.len()));
        for (name, primitive) in inner.primitives() {
            let mut states: Vec<ResourceState> = active
                .iter()
                .map(|active| {
                    if *active {
                        random_active_state(rng)
                    } else {
                        random_inactive_state(rng, running_percent)
                    }
                })
                .collect();
            if let Some(node_index) = promoted.take()
                && states[node_index] == ResourceState::Started
                && primitive.uses_stateful_agent
            {
                states[node_index] = ResourceState::Promoted;
            }
            placements.push(InstancePlacement {
                name: name.to_owned(),
                primitive,
                state_by_node: states,
                parameters_changed: rng.chance_percent(1),
            });
        }
        return;
    }
    let node_index = runs(rng).then(|| rng.index(nodes.len()));
    // The last members of a group may not have started yet.
    let mut is_lagging = false;
    for (name, primitive) in r.primitives() {
        is_lagging |= node_index.is_some() && rng.chance_percent(4);
        let mut states =
            random_states_by_node(rng, nodes, node_index.filter(|_| !is_lagging), running_percent);
        if rng.chance_percent(2) {
            // If the resource already runs on another node, it is now active on both.
            states[rng.index(nodes.len())] = ResourceState::Started;
        }
        placements.push(InstancePlacement {
            name: name.to_owned(),
            primitive,
            state_by_node: states,
            parameters_changed: rng.chance_percent(1),
        });
    }
}

fn random_states_by_node(
    rng: &mut Random,
    nodes: &[Node],
    active_node: Option<usize>,
    running_percent: u64,
) -> Vec<ResourceState> {
    let mut states: Vec<ResourceState> =
        nodes.iter().map(|_| random_inactive_state(rng, running_percent)).collect();
    if let Some(active_node) = active_node {
        states[active_node] = random_active_state(rng);
    }
    states
}

fn random_active_state(rng: &mut Random) -> ResourceState {
    rng.pick_weighted(&[
        (86, ResourceState::Started),
        (5, ResourceState::MonitorFailed),
        (2, ResourceState::StopFailed),
        (4, ResourceState::ProbedRunning),
        (3, ResourceState::StartPending),
    ])
}

fn random_inactive_state(rng: &mut Random, running_percent: u64) -> ResourceState {
    if running_percent == 0 && rng.chance_percent(60) {
        return ResourceState::Unprobed;
    }
    rng.pick_weighted(&[
        (8, ResourceState::Unprobed),
        (80, ResourceState::ProbedStopped),
        (9, ResourceState::Stopped),
        (3, ResourceState::StartFailed),
    ])
}

fn write_node_state(
    node: &Node,
    instances: &[(&InstancePlacement<'_>, ResourceState)],
    out: &mut String,
) {
    let Node { id, name, .. } = node;
    let (in_ccm, crmd, join, expected) = match node.state {
        NodeState::ControllerDown => ("true", "offline", "down", "member"),
        NodeState::Lost => ("false", "offline", "down", "member"),
        NodeState::LeftCleanly => ("false", "offline", "down", "down"),
        _ => ("true", "online", "member", "member"),
    };
    let _ = write!(
        out,
        "<node_state id=\"{id}\" uname=\"{name}\" in_ccm=\"{in_ccm}\" crmd=\"{crmd}\" \
         join=\"{join}\" expected=\"{expected}\">"
    );
    let mut call = 0;
    let mut transient = Vec::new();
    if node.state == NodeState::ShuttingDown {
        transient.push(("shutdown".to_owned(), "1699999990".to_owned()));
    }
    let _ = write!(out, r#"<lrm id="{id}"><lrm_resources>"#);
    for (InstancePlacement { name: resource, primitive, parameters_changed: changed, .. }, state) in
        instances
    {
        if *state == ResourceState::Unprobed
            || node.state == NodeState::LeftCleanly && *state != ResourceState::ProbedStopped
        {
            continue;
        }
        let kind = if primitive.is_fence_device {
            r#"class="stonith" type="fence_xvm""#
        } else if primitive.uses_stateful_agent {
            r#"class="ocf" provider="pacemaker" type="Stateful""#
        } else {
            r#"class="ocf" provider="pacemaker" type="Dummy""#
        };
        let _ = write!(out, r#"<lrm_resource id="{resource}" {kind}>"#);
        let (call, transient) = (&mut call, &mut transient);
        let mut writer = OperationHistoryWriter {
            resource,
            node: name,
            last_call_id: call,
            out,
            transient_attributes: transient,
            parameters_changed: *changed,
        };
        writer.write_history(primitive, *state);
        out.push_str("</lrm_resource>");
    }
    out.push_str("</lrm_resources></lrm>");
    if !transient.is_empty() {
        let _ = write!(
            out,
            r#"<transient_attributes id="{id}"><instance_attributes id="status-{id}">"#
        );
        for (n, v) in &transient {
            let suffix: String =
                n.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
            let _ = write!(out, r#"<nvpair id="status-{id}-{suffix}" name="{n}" value="{v}"/>"#);
        }
        out.push_str("</instance_attributes></transient_attributes>");
    }
    out.push_str("</node_state>");
}

/// Writes the `lrm_rsc_op` elements of one resource on one node.
struct OperationHistoryWriter<'a> {
    resource: &'a str,
    node: &'a str,
    last_call_id: &'a mut u32,
    out: &'a mut String,
    transient_attributes: &'a mut Vec<(String, String)>,
    /// If set, completed operations get a digest that does not match the configuration.
    parameters_changed: bool,
}

impl OperationHistoryWriter<'_> {
    fn write_history(&mut self, p: &Primitive, state: ResourceState) {
        if state == ResourceState::ProbedRunning {
            self.write_completed_op("monitor", 0, 0, 7);
        } else if !p.is_fence_device || state == ResourceState::ProbedStopped {
            self.write_completed_op("monitor", 0, 7, 7);
        }
        match state {
            ResourceState::Unprobed
            | ResourceState::ProbedStopped
            | ResourceState::ProbedRunning => return,
            ResourceState::StartFailed => {
                self.write_failed_op("start", 0, START_STOP_FAILURE_CODES);
                self.write_completed_op("stop", 0, 0, 0);
                return self.record_fail_count("start", 0, "INFINITY");
            }
            ResourceState::StartPending => return self.write_pending_op("start"),
            _ => self.write_completed_op("start", 0, 0, 0),
        }
        if state == ResourceState::Stopped {
            return self.write_completed_op("stop", 0, 0, 0);
        }
        let promoted = state == ResourceState::Promoted;
        if promoted {
            self.write_completed_op("promote", 0, 0, 0);
        }
        for m in p.operations.iter().filter(|o| o.name == "monitor") {
            let role = m.extra_attributes.iter().find(|(n, _)| *n == "role").map(|(_, v)| *v);
            let matches_role = match role {
                Some("Stopped") => false,
                Some("Promoted") => promoted,
                Some("Unpromoted") => !promoted,
                _ => true,
            };
            if matches_role {
                let rc = if promoted { 8 } else { 0 };
                self.write_completed_op("monitor", m.interval_secs as u64 * 1_000, rc, rc);
            }
        }
        let recurring = p.operations.iter().find(|o| o.name == "monitor");
        match (state, recurring) {
            (ResourceState::MonitorFailed, Some(m)) if !p.uses_stateful_agent => {
                let interval_ms = m.interval_secs as u64 * 1_000;
                self.write_failed_op("monitor", interval_ms, MONITOR_FAILURE_CODES);
                self.record_fail_count("monitor", interval_ms, "1");
            }
            (ResourceState::StopFailed, _) => {
                self.write_failed_op("stop", 0, START_STOP_FAILURE_CODES);
                self.record_fail_count("stop", 0, "INFINITY");
            }
            _ => {}
        }
    }

    fn write_completed_op(&mut self, task: &str, interval_ms: u64, rc: u8, expected_rc: u8) {
        self.write_op(&OperationRecord {
            task,
            interval_ms,
            rc,
            expected_rc,
            op_status: 0,
            is_last_failure: false,
        });
    }

    /// `outcomes` holds pairs of `rc-code` and `op-status`. The last call ID selects one, which
    /// varies the failures without a random number generator.
    fn write_failed_op(&mut self, task: &str, interval_ms: u64, outcomes: &[(u8, u8)]) {
        let (rc, op_status) = outcomes[*self.last_call_id as usize % outcomes.len()];
        let is_last_failure = task == "monitor";
        self.write_op(&OperationRecord {
            task,
            interval_ms,
            rc,
            expected_rc: 0,
            op_status,
            is_last_failure,
        });
    }

    fn write_pending_op(&mut self, task: &str) {
        *self.last_call_id += 1;
        let (resource, node) = (self.resource, self.node);
        let _ = write!(
            self.out,
            "<lrm_rsc_op id=\"{resource}_last_0\" operation_key=\"{resource}_{task}_0\" \
             operation=\"{task}\" crm_feature_set=\"3.16.1\" \
             transition-key=\"{}:1:0:{CONTROLLER_UUID}\" \
             transition-magic=\"-1:193;{}:1:0:{CONTROLLER_UUID}\" call-id=\"-1\" rc-code=\"193\" \
             op-status=\"-1\" interval=\"0\" last-rc-change=\"{OPERATION_TIMESTAMP}\" \
             op-digest=\"{NO_PARAMETERS_OP_DIGEST}\" on_node=\"{node}\"/>",
            self.last_call_id, self.last_call_id
        );
    }

    fn record_fail_count(&mut self, task: &str, interval_ms: u64, count: &str) {
        let base_id = self.resource.split(':').next().unwrap_or_default();
        self.transient_attributes
            .push((format!("fail-count-{base_id}#{task}_{interval_ms}"), count.to_owned()));
        self.transient_attributes.push((
            format!("last-failure-{base_id}#{task}_{interval_ms}"),
            OPERATION_TIMESTAMP.to_string(),
        ));
    }

    fn write_op(&mut self, e: &OperationRecord<'_>) {
        *self.last_call_id += 1;
        let OperationRecord { task, interval_ms, rc, expected_rc, op_status, is_last_failure } = *e;
        let digest = match (interval_ms, self.parameters_changed) {
            (0, false) => NO_PARAMETERS_OP_DIGEST,
            (_, false) => TIMEOUT_ONLY_OP_DIGEST,
            (_, true) => MISMATCHED_OP_DIGEST,
        };
        let (resource, node, call) = (self.resource, self.node, *self.last_call_id);
        let id = if is_last_failure {
            format!("{resource}_last_failure_0")
        } else {
            format!("{resource}_{task}_{interval_ms}")
        };
        let _ = write!(
            self.out,
            "<lrm_rsc_op id=\"{id}\" operation_key=\"{resource}_{task}_{interval_ms}\" \
             operation=\"{task}\" crm_feature_set=\"3.16.1\" \
             transition-key=\"{call}:1:{expected_rc}:{CONTROLLER_UUID}\" \
             transition-magic=\"{op_status}:{rc};{call}:1:{expected_rc}:{CONTROLLER_UUID}\" \
             call-id=\"{call}\" rc-code=\"{rc}\" op-status=\"{op_status}\" \
             interval=\"{interval_ms}\" last-rc-change=\"{OPERATION_TIMESTAMP}\" \
             op-digest=\"{digest}\" on_node=\"{node}\"/>"
        );
    }
}

struct OperationRecord<'a> {
    task: &'a str,
    interval_ms: u64,
    rc: u8,
    expected_rc: u8,
    /// The executor's result, as opposed to the agent's exit code in `rc`.
    op_status: u8,
    is_last_failure: bool,
}

/// Pairs of `rc-code` and `op-status` that cover agent errors, timeouts and executor errors.
const START_STOP_FAILURE_CODES: &[(u8, u8)] = &[
    (1, 0),
    (1, 4),
    (1, 2),
    (5, 0),
    (7, 0),
    (1, 3),
    (6, 0),
    (5, 7),
    (1, 5),
    (193, 9),
    (4, 0),
    (1, 8),
];

/// Pairs of `rc-code` and `op-status` for a failed recurring monitor.
const MONITOR_FAILURE_CODES: &[(u8, u8)] =
    &[(7, 0), (1, 0), (7, 0), (1, 2), (9, 0), (5, 0), (1, 4), (193, 9), (7, 0), (190, 0)];
