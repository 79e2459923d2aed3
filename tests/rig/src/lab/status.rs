//! The status report of a lab, which is also its JSON output.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LabStatus {
    pub name: String,
    /// Holds config files and logs, in one subdirectory per node.
    pub directory: String,
    pub nodes: Vec<NodeView>,
    pub links: Vec<LinkView>,
    #[serde(rename = "apart")]
    pub partitions: Vec<[String; 2]>,
    pub service: ServiceView,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NodeView {
    pub name: String,
    pub kind: String,
    /// One of `on`, `off` and `frozen`.
    pub state: String,
    /// Each entry has the form `interface address`.
    pub addresses: Vec<String>,
    /// Lets other processes enter the machine's namespaces. `None` while powered off.
    #[serde(rename = "first")]
    pub init_pid: Option<i32>,
    #[serde(rename = "running")]
    pub running_daemons: Vec<String>,
    #[serde(rename = "ended")]
    pub exited_daemons: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LinkView {
    /// Each has the form `node:interface`.
    pub endpoints: [String; 2],
    /// Also true while either end is powered off.
    pub cut: bool,
    pub switched: bool,
    /// One-way delay.
    pub delay_ms: f64,
    /// Upper bound of a random extra delay.
    pub jitter_ms: f64,
    pub loss_percent: f64,
    /// Packets sent in both directions, including dropped ones. `None` for a link without a switch,
    /// because only the switch counts packets.
    pub packets: Option<u64>,
    /// Packets that the switch discarded. `None` for a link without a switch.
    pub dropped: Option<u64>,
}

/// The service as the client sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceView {
    pub address: String,
    /// The sender of the latest reply.
    pub site: Option<String>,
    pub term: Option<u64>,
    #[serde(rename = "silentMs")]
    pub last_reply_age_ms: Option<f64>,
    #[serde(rename = "asked")]
    pub requests_sent: u64,
    /// Oldest first.
    pub handovers: Vec<HandoverView>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HandoverView {
    pub from: String,
    pub to: String,
    pub term: u64,
    pub ago_ms: f64,
    /// Time between the old holder's last reply and the new holder's first.
    pub loss_ms: f64,
    /// Replies that an old holder sent after the new holder's first.
    pub overlap: usize,
}

impl LabStatus {
    /// Renders a Graphviz graph. Cut links are dashed, and nodes that are off or frozen are grey.
    pub fn to_dot(&self) -> String {
        let mut text = format!("graph \"{}\" {{\n  node [shape=box];\n", self.name);
        for node in &self.nodes {
            let colour = if node.state == "on" { "black" } else { "grey" };
            let _ = writeln!(
                text,
                "  \"{}\" [label=\"{}\\n{}\", color={colour}, fontcolor={colour}];",
                node.name, node.name, node.kind
            );
        }
        for link in &self.links {
            let [a, b] = link.endpoints.each_ref().map(|e| e.split_once(':').unwrap_or((e, "")));
            let style = if link.cut { "dashed" } else { "solid" };
            let label =
                if link.delay_ms > 0.0 { format!("{} ms", link.delay_ms) } else { String::new() };
            let _ = writeln!(
                text,
                "  \"{}\" -- \"{}\" [taillabel=\"{}\", headlabel=\"{}\", label=\"{label}\", \
                 style={style}];",
                a.0, b.0, a.1, b.1
            );
        }
        text + "}\n"
    }
}
