//! `tierce nodes`: which nodes are in the ring, why others are not, and which links work.

use std::fmt::Write as _;

use tierce_cluster::control::ControlError;
use tierce_cluster::view::{MembershipView, NodeView, PathCondition, PathView};
use tierce_remedy::Tierce;

use crate::CliContext;
use crate::codes::{self, Exit};
use crate::failure::Failure;
use crate::format::escape_controls;
use crate::node::failure_from_control_error;
use crate::table::{Cell, Table, Tone};

/// Prints the nodes of the ring. Without quorum, the exit code is `NO_QUORUM`.
pub(super) fn show_membership(
    ctx: &CliContext,
    response: Result<MembershipView, ControlError>,
) -> Result<Exit, Failure> {
    let view = response.map_err(|e| failure_from_control_error(&e))?;
    if ctx.out.is_machine_readable() {
        ctx.out.print_serialized(&view)?;
    } else {
        ctx.out.print(&format_membership(&view, ctx.out.uses_colour()))?;
    }
    Ok(if view.quorate { Exit::Ok } else { Exit::Unhealthy(codes::NO_QUORUM) })
}

fn format_membership(view: &MembershipView, colour: bool) -> String {
    let (label, tone) =
        if view.quorate { ("quorate", Tone::Good) } else { ("without quorum", Tone::Bad) };
    let mut text = format!(
        "{} is {}: {} ({} of {} votes, {} suffice), ring {}, key {}\n\n",
        escape_controls(&view.node),
        tone.colourize(label, colour),
        escape_controls(&view.quorum_reason),
        view.present_votes,
        view.expected_votes,
        view.required_votes,
        view.ring.as_deref().map_or_else(|| "-".to_owned(), escape_controls),
        escape_controls(&view.active_key),
    );
    let mut table = Table::new(&["NODE", "ID", "VOTES", "IN THE RING", "PATHS"]);
    for node in &view.nodes {
        table.push_row(vec![
            Cell::from(&node.name),
            Cell::from(node.id.to_string()),
            Cell::from(node.votes.to_string()),
            ring_presence_cell(node),
            Cell::from(node.paths.iter().map(format_network_path).collect::<Vec<_>>().join(", ")),
        ]);
    }
    text += &table.render(colour);
    for node in view.nodes.iter().filter(|n| view.awaits_proof && n.absence_reason.is_some()) {
        let name = escape_controls(&node.name);
        let command = Tierce::NodesConfirmOff(&name);
        let _ = writeln!(text, "\nnext: start {name}; or, if you see that it is off: {command}");
    }
    if !view.findings.is_empty() {
        text += "\nConnectivity problems:\n";
    }
    for finding in &view.findings {
        let _ = writeln!(text, "  {}", escape_controls(finding));
    }
    text
}

fn ring_presence_cell(node: &NodeView) -> Cell {
    match &node.absence_reason {
        None => Cell::with_tone("yes", Tone::Good),
        Some(reason) => Cell::with_tone(&format!("no: {reason}"), Tone::Bad),
    }
}

fn format_network_path(path: &PathView) -> String {
    let marker = if path.in_use { "*" } else { "" };
    match path.round_trip_us {
        Some(us) if path.condition == PathCondition::Up => {
            format!("{}{marker} {}.{:03} ms", path.remote_address, us / 1000, us % 1000)
        }
        _ => format!("{}{marker} {}", path.remote_address, path.condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_shows_quorum_paths_and_absence_reason() {
        let path = PathView {
            remote_address: "10.0.0.2:5411".to_owned(),
            condition: PathCondition::Up,
            in_use: true,
            round_trip_us: Some(312),
        };
        let node = |name: &str, id, absent: Option<&str>, paths| NodeView {
            name: name.to_owned(),
            id,
            votes: 1,
            absence_reason: absent.map(str::to_owned),
            paths,
        };
        let view = MembershipView {
            node: "n1".to_owned(),
            ring: Some("1.8".to_owned()),
            quorate: true,
            awaits_proof: false,
            quorum_reason: "a majority of the votes".to_owned(),
            present_votes: 2,
            required_votes: 2,
            expected_votes: 3,
            nodes: vec![
                node("n1", 1, None, vec![]),
                node("n2", 2, None, vec![path]),
                node("n3", 3, Some("unreachable from this ring"), vec![]),
            ],
            active_key: "5fe1".to_owned(),
            findings: vec![],
        };
        let text = format_membership(&view, false);
        assert!(text.starts_with("n1 is quorate: a majority of the votes (2 of 3 votes"), "{text}");
        assert!(text.contains("10.0.0.2:5411* 0.312 ms"), "{text}");
        assert!(text.contains("no: unreachable from this ring"), "{text}");
    }
}
