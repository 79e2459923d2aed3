//! Generates large, deterministic CIBs for timing the scheduler.
//!
//! Half of the primitives are in groups of five. Of the others, a quarter is colocated with a
//! group, a quarter is ordered after one, and the rest only prefers a node. Every group prefers a
//! node, and every fourth depends on one of four tickets. All resources are probed everywhere and
//! run on their preferred nodes, so no action is needed without an event.

use std::fmt::Write as _;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// All nodes have just come up: nothing is probed, nothing runs.
    ColdStart,
    /// The cluster is stable and needs no actions.
    Settled,
    /// The last node has left without a clean shutdown.
    NodeLost,
    /// Ticket T0 is revoked, with `loss-policy="stop"`.
    TicketLossStop,
    /// Ticket T0 is revoked, with `loss-policy="fence"`.
    TicketLossFence,
}

impl ClusterEvent {
    /// Ordered by scheduling time, fastest first.
    pub(crate) const ALL: [Self; 5] = [
        Self::Settled,
        Self::TicketLossStop,
        Self::TicketLossFence,
        Self::NodeLost,
        Self::ColdStart,
    ];

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::ColdStart => "start",
            Self::Settled => "settled",
            Self::NodeLost => "node-lost",
            Self::TicketLossStop => "ticket-revoked",
            Self::TicketLossFence => "ticket-fence",
        }
    }
}

const GROUP_SIZE: usize = 5;
/// The MD5 `op-digest` of an operation without parameters.
const NO_PARAMETERS_OP_DIGEST: &str = "f2317cad3d54cec5d7d7aa7d0bf35cf8";
/// The MD5 `op-digest` of an operation that has only a timeout of 20 seconds.
const TIMEOUT_ONLY_OP_DIGEST: &str = "4811cef7f7f94e3a35a70be7916cb2fd";
const DUMMY_AGENT_ATTRIBUTES: &str = r#"class="ocf" provider="pacemaker" type="Dummy""#;
const FENCE_AGENT_ATTRIBUTES: &str = r#"class="stonith" type="fence_dummy""#;

pub(crate) fn generate_cib(nodes: usize, primitives: usize, event: ClusterEvent) -> String {
    let mut xml = String::from(concat!(
        r#"<cib crm_feature_set="3.16.1" validate-with="pacemaker-3.9" epoch="10" "#,
        r#"num_updates="1" admin_epoch="0" have-quorum="1" dc-uuid="1" "#,
        r#"execution-date="1700000000"><configuration><crm_config><cluster_property_set id="o">
<nvpair id="o-fencing" name="stonith-enabled" value="true"/>"#,
        r#"<nvpair id="o-quorum" name="no-quorum-policy" value="stop"/>
</cluster_property_set></crm_config><nodes>"#,
    ));
    for n in 1..=nodes {
        write_line(&mut xml, format_args!(r#"<node id="{n}" uname="n{n}"/>"#));
    }
    xml.push_str("</nodes><resources>");
    let placements = write_resources_and_constraints(&mut xml, nodes, primitives, event);
    xml.push_str(concat!(
        r#"<rsc_defaults><meta_attributes id="d"><nvpair id="d-s" name="resource-stickiness" "#,
        r#"value="1"/></meta_attributes></rsc_defaults></configuration><status>
"#,
    ));
    for n in 1..=nodes {
        write_node_state(&mut xml, n, n == nodes, &placements, event);
    }
    xml.push_str("<tickets>");
    for t in 0..4 {
        let granted =
            t > 0 || !matches!(event, ClusterEvent::TicketLossStop | ClusterEvent::TicketLossFence);
        write_line(
            &mut xml,
            format_args!(
                r#"<ticket_state id="T{t}" granted="{granted}" last-granted="1690000000"/>"#
            ),
        );
    }
    xml.push_str("</tickets></status></cib>\n");
    xml
}

fn write_line(xml: &mut String, args: std::fmt::Arguments<'_>) {
    xml.write_fmt(args).expect("writing to a String cannot fail");
    xml.push('\n');
}

/// Appends the resources and their constraints. Returns the ID of the node on which each primitive
/// runs.
fn write_resources_and_constraints(
    xml: &mut String,
    nodes: usize,
    primitives: usize,
    event: ClusterEvent,
) -> Vec<usize> {
    let half = primitives / 2;
    let groups = half.div_ceil(GROUP_SIZE);
    let mut placements: Vec<usize> = (0..half).map(|i| 1 + (i / GROUP_SIZE) % nodes).collect();
    let mut constraints = String::new();
    write_line(xml, format_args!(r#"<primitive id="fencer" {FENCE_AGENT_ATTRIBUTES}/>"#));
    for group in 0..groups {
        write_line(xml, format_args!(r#"<group id="g{group}">"#));
        for i in (group * GROUP_SIZE)..half.min((group + 1) * GROUP_SIZE) {
            write_primitive(xml, i);
        }
        write_line(xml, format_args!("</group>"));
    }
    for i in half..primitives {
        write_primitive(xml, i);
        let group = i % groups.max(1);
        let is_colocated = i % 4 == 0 && groups > 0;
        let node_id = 1 + if is_colocated { group } else { i } % nodes;
        placements.push(node_id);
        let out = &mut constraints;
        if is_colocated {
            write_line(
                out,
                format_args!(
                    r#"<rsc_colocation id="c{i}" rsc="r{i}" with-rsc="g{group}" score="INFINITY"/>"#
                ),
            );
        }
        if i % 4 == 1 && groups > 0 {
            write_line(
                out,
                format_args!(
                    r#"<rsc_order id="x{i}" first="g{group}" then="r{i}" kind="Mandatory"/>"#
                ),
            );
        } else {
            write_line(
                out,
                format_args!(
                    r#"<rsc_location id="p{i}" rsc="r{i}" node="n{node_id}" score="50"/>"#
                ),
            );
        }
    }
    for group in 0..groups {
        let node_id = 1 + group % nodes;
        let out = &mut constraints;
        write_line(
            out,
            format_args!(
                r#"<rsc_location id="l{group}" rsc="g{group}" node="n{node_id}" score="100"/>"#
            ),
        );
        if group % 4 == 0 {
            let policy = if event == ClusterEvent::TicketLossFence { "fence" } else { "stop" };
            let ticket = (group / 4) % 4;
            write_line(
                out,
                format_args!(
                    "<rsc_ticket id=\"t{group}\" rsc=\"g{group}\" ticket=\"T{ticket}\" \
                     loss-policy=\"{policy}\"/>"
                ),
            );
        }
    }
    write_line(xml, format_args!("</resources><constraints>{constraints}</constraints>"));
    placements
}

fn write_primitive(xml: &mut String, i: usize) {
    write_line(
        xml,
        format_args!(
            "<primitive id=\"r{i}\" {DUMMY_AGENT_ATTRIBUTES}><operations>\
             <op id=\"r{i}-m\" name=\"monitor\" interval=\"10s\" timeout=\"20s\"/></operations>\
             </primitive>"
        ),
    );
}

fn write_node_state(
    xml: &mut String,
    node: usize,
    is_last: bool,
    placements: &[usize],
    event: ClusterEvent,
) {
    let lost = is_last && event == ClusterEvent::NodeLost;
    let (member, process, join) =
        if lost { ("false", "offline", "down") } else { ("true", "online", "member") };
    write_line(
        xml,
        format_args!(
            "<node_state id=\"{node}\" uname=\"n{node}\" in_ccm=\"{member}\" crmd=\"{process}\" \
             join=\"{join}\" expected=\"member\">"
        ),
    );
    if event != ClusterEvent::ColdStart {
        write_line(xml, format_args!(r#"<lrm id="{node}"><lrm_resources>"#));
        let mut history = OperationHistoryWriter { xml, node, last_call_id: 0 };
        history.write_resource_history("fencer", FENCE_AGENT_ATTRIBUTES, node == 1, false);
        for (i, active_node) in placements.iter().enumerate() {
            history.write_resource_history(
                &format!("r{i}"),
                DUMMY_AGENT_ATTRIBUTES,
                *active_node == node,
                true,
            );
        }
        xml.push_str("</lrm_resources></lrm>");
    }
    write_line(xml, format_args!("</node_state>"));
}

struct OperationHistoryWriter<'a> {
    xml: &'a mut String,
    node: usize,
    last_call_id: u32,
}

impl OperationHistoryWriter<'_> {
    fn write_resource_history(&mut self, id: &str, agent: &str, is_running: bool, monitored: bool) {
        write_line(self.xml, format_args!(r#"<lrm_resource id="{id}" {agent}>"#));
        self.write_operation(id, "monitor", 0, 7);
        if is_running {
            self.write_operation(id, "start", 0, 0);
            if monitored {
                self.write_operation(id, "monitor", 10_000, 0);
            }
        }
        write_line(self.xml, format_args!("</lrm_resource>"));
    }

    fn write_operation(&mut self, id: &str, task: &str, interval: u32, rc: i32) {
        self.last_call_id += 1;
        let (call, node) = (self.last_call_id, self.node);
        let digest = if interval > 0 { TIMEOUT_ONLY_OP_DIGEST } else { NO_PARAMETERS_OP_DIGEST };
        let key = format!("{call}:1:{rc}:00000000-0000-0000-0000-000000000000");
        write_line(
            self.xml,
            format_args!(
                "<lrm_rsc_op id=\"{id}_{task}_{interval}\" \
                 operation_key=\"{id}_{task}_{interval}\" operation=\"{task}\" \
                 crm_feature_set=\"3.16.1\" transition-key=\"{key}\" \
                 transition-magic=\"0:{rc};{key}\" call-id=\"{call}\" rc-code=\"{rc}\" \
                 op-status=\"0\" interval=\"{interval}\" op-digest=\"{digest}\" \
                 on_node=\"n{node}\"/>"
            ),
        );
    }
}
