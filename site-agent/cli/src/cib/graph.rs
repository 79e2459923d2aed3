//! `tierce cib show --graph`: resources and constraints for Graphviz.
//!
//! Boxes are primitives, and frames are their containers. An arrow is an ordering, dotted if
//! optional. A dashed line is a colocation, red if its score is negative. Diamonds are tickets, and
//! ellipses are the nodes of location constraints.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::json;
use tierce_cib::ids::IdIndex;
use tierce_cib::values::parse_bool;
use tierce_cib::views::constraints::{
    ConstraintOperands, ConstraintSpec, ConstraintTarget, ResourceRef, ResourceSet,
    parse_constraints, tag_members,
};
use tierce_cib::views::resources::{Resource, ResourceKind, top_level_resources};
use tierce_cib::xml::Document;

use super::CibSource;
use crate::CliContext;
use crate::codes::Exit;
use crate::failure::Failure;

pub(super) fn run(ctx: &CliContext, source: &CibSource) -> Result<Exit, Failure> {
    let (doc, _) = source.load(ctx)?;
    let dot = render_dot(&doc);
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&json!({ "dot": dot }))?;
    } else {
        ctx.out.print(&dot)?;
    }
    Ok(Exit::Ok)
}

fn render_dot(doc: &Document) -> String {
    let ids = IdIndex::new(doc);
    let mut graph = DotWriter { ids: &ids, out: String::new(), declared_vertices: BTreeSet::new() };
    graph.write_line("digraph cib {");
    graph.write_line("  compound=true; rankdir=LR; node [shape=box];");
    for resource in top_level_resources(doc, &ids) {
        graph.write_resource(&resource, 1);
    }
    for constraint in parse_constraints(doc, &ids) {
        let id = constraint.element.id().unwrap_or("");
        graph.write_constraint(id, &constraint.spec);
    }
    graph.write_line("}");
    graph.out
}

struct DotWriter<'g, 'a> {
    ids: &'g IdIndex<'a>,
    out: String,
    /// The cluster nodes and tickets written so far, so that each is declared only once.
    declared_vertices: BTreeSet<String>,
}

fn quote_dot_string(text: &str) -> String {
    format!("\"{}\"", escape_dot_string(text))
}

fn escape_dot_string(text: &str) -> String {
    crate::format::escape_controls(text).replace('\\', "\\\\").replace('"', "\\\"")
}

impl<'a> DotWriter<'_, 'a> {
    fn write_line(&mut self, line: &str) {
        // Writing to a String cannot fail.
        let _ = writeln!(self.out, "{line}");
    }

    fn write_resource(&mut self, resource: &Resource<'a>, depth: usize) {
        let indent = "  ".repeat(depth);
        let id = resource.id();
        if resource.kind == ResourceKind::Primitive {
            let agent = resource.full_agent_name().unwrap_or_default();
            let label = format!("\"{}\\n{}\"", escape_dot_string(id), escape_dot_string(&agent));
            return self.write_line(&format!("{indent}{} [label={label}];", quote_dot_string(id)));
        }
        let frame = quote_dot_string(&format!("cluster_{id}"));
        self.write_line(&format!("{indent}subgraph {frame} {{ label={};", quote_dot_string(id)));
        let children = resource.children(self.ids);
        if children.is_empty() {
            self.write_line(&format!(
                "{indent}  {} [label={}];",
                quote_dot_string(id),
                quote_dot_string("(empty)")
            ));
        }
        for child in &children {
            self.write_resource(child, depth + 1);
        }
        self.write_line(&format!("{indent}}}"));
    }

    /// Returns the vertices that represent a resource, template or tag: its primitives or tagged
    /// members.
    fn vertex_ids_for(&self, id: &'a str) -> Vec<&'a str> {
        if let Some(members) = tag_members(id, self.ids) {
            return members;
        }
        let element =
            self.ids.get_all(id).iter().find_map(|e| Resource::from_element(*e, self.ids));
        let Some(resource) = element else {
            return vec![id];
        };
        let mut leaves = Vec::new();
        let mut stack = vec![resource];
        while let Some(resource) = stack.pop() {
            let children = resource.children(self.ids);
            if children.is_empty() {
                leaves.push(resource.id());
            }
            stack.extend(children.into_iter().rev());
        }
        leaves
    }

    fn write_edge(&mut self, from: &str, to: &str, style: &str) {
        self.write_line(&format!(
            "  {} -> {} [{style}];",
            quote_dot_string(from),
            quote_dot_string(to)
        ));
    }

    fn write_constraint(&mut self, id: &str, spec: &ConstraintSpec<'a>) {
        let label = format!("label={}", quote_dot_string(id));
        match spec {
            ConstraintSpec::Order { operands, kind } => {
                let dotted = if *kind == Some("Optional") { " style=dotted" } else { "" };
                self.write_operand_edges(operands, &format!("{label}{dotted}"), true);
            }
            ConstraintSpec::Colocation { operands, score } => {
                let is_negative = score.is_some_and(|score| score.starts_with('-'));
                let colour = if is_negative { " color=red" } else { "" };
                self.write_operand_edges(
                    operands,
                    &format!("{label} style=dashed dir=none{colour}"),
                    false,
                );
            }
            ConstraintSpec::Location { target: operands, node: Some(node), score, .. } => {
                let vertex = format!("node {node}");
                if self.declared_vertices.insert(vertex.clone()) {
                    let (vertex, node) = (quote_dot_string(&vertex), quote_dot_string(node));
                    self.write_line(&format!("  {vertex} [shape=ellipse label={node}];"));
                }
                let score = quote_dot_string(score.unwrap_or(""));
                self.write_edges_to_vertex(
                    operands,
                    &vertex,
                    &format!("label={score} color=gray constraint=false"),
                );
            }
            ConstraintSpec::Location { .. } => {}
            ConstraintSpec::Ticket { target: operands, ticket, .. } => {
                let vertex = format!("ticket {ticket}");
                if self.declared_vertices.insert(vertex.clone()) {
                    let (vertex, ticket) = (quote_dot_string(&vertex), quote_dot_string(ticket));
                    self.write_line(&format!("  {vertex} [shape=diamond label={ticket}];"));
                }
                self.write_edges_to_vertex(
                    operands,
                    &vertex,
                    &format!("{label} style=bold dir=back"),
                );
            }
        }
    }

    fn write_edges_to_vertex(
        &mut self,
        operands: &ConstraintTarget<'a>,
        vertex: &str,
        style: &str,
    ) {
        let members: Vec<&'a str> = match operands {
            ConstraintTarget::Single(ResourceRef { id, .. }) => self.vertex_ids_for(id),
            ConstraintTarget::Pattern(_) => Vec::new(),
            ConstraintTarget::Sets(sets) => sets
                .iter()
                .flat_map(|set| &set.member_ids)
                .flat_map(|id| self.vertex_ids_for(id))
                .collect(),
        };
        for member in members {
            self.write_edge(member, vertex, style);
        }
    }

    fn write_operand_edges(
        &mut self,
        operands: &ConstraintOperands<'a>,
        style: &str,
        ordered: bool,
    ) {
        match operands {
            ConstraintOperands::Pair(first, second) => {
                self.write_edge_between_resources(first.id, second.id, style);
            }
            ConstraintOperands::Sets(sets) => self.write_set_edges(sets, style, ordered),
        }
    }

    /// Writes a single edge, from the last primitive of `first` to the first primitive of `second`.
    fn write_edge_between_resources(&mut self, first: &'a str, second: &'a str, style: &str) {
        let (from, to) = (self.vertex_ids_for(first), self.vertex_ids_for(second));
        if let (Some(from), Some(to)) = (from.last(), to.first()) {
            self.write_edge(from, to, style);
        }
    }

    /// Chains the members of each sequential set, and links each set to the next.
    fn write_set_edges(&mut self, sets: &[ResourceSet<'a>], style: &str, ordered: bool) {
        let mut predecessors: Vec<&'a str> = Vec::new();
        for set in sets {
            let sequential = set.element.attr("sequential").and_then(parse_bool) != Some(false);
            if sequential {
                for pair in set.member_ids.windows(2) {
                    self.write_edge_between_resources(pair[0], pair[1], style);
                }
            }
            let firsts = if sequential { set.member_ids.get(..1) } else { set.member_ids.get(..) };
            for from in predecessors {
                for to in firsts.unwrap_or_default() {
                    self.write_edge_between_resources(from, to, style);
                }
            }
            predecessors = match set.member_ids.last() {
                Some(last) if sequential && ordered => vec![*last],
                _ => set.member_ids.clone(),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_output_has_resource_vertices_and_constraint_edges() {
        let doc = Document::parse(
            "<cib><configuration><resources>
<primitive id='ip' class='ocf' provider='heartbeat' type='IPaddr2'/>
<group id='web'><primitive id='fs' class='lsb' type='f'/><primitive id='www' class='lsb' \
             type='w'/></group>
</resources><constraints>
<rsc_order id='o' first='ip' then='web'/>
<rsc_colocation id='c' rsc='web' with-rsc='ip' score='-INFINITY'/>
<rsc_ticket id='t' rsc='web' ticket='T'/>
<rsc_location id='l' rsc='ip' node='n&quot;1' score='5'/>
</constraints></configuration></cib>",
        )
        .expect("it is well formed");
        let dot = render_dot(&doc);
        for part in [
            "subgraph \"cluster_web\"",
            "\"ip\" [label=\"ip\\nocf:heartbeat:IPaddr2\"];",
            "\"ip\" -> \"fs\" [label=\"o\"];",
            "\"www\" -> \"ip\" [label=\"c\" style=dashed dir=none color=red];",
            "\"fs\" -> \"ticket T\"",
            "\"node n\\\"1\" [shape=ellipse label=\"n\\\"1\"];",
        ] {
            assert!(dot.contains(part), "{part}\n{dot}");
        }
        assert_eq!(dot.matches('{').count(), dot.matches('}').count());
    }
}
