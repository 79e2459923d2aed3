//! Renders the transition graph as Graphviz dot and as SVG.
//!
//! Scheduled actions are green. Required but blocked actions are dashed red, and optional ones
//! dashed blue.

use std::collections::{BTreeMap, BTreeSet};

use maud::html;

use crate::action::Task;
use crate::actions::Transition;
use crate::arena::ActIx;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ActionStyle {
    Scheduled,
    Blocked,
    Optional,
}

impl ActionStyle {
    fn dot_attributes(self) -> &'static str {
        match self {
            Self::Scheduled => "style=bold color=\"green\"",
            Self::Blocked => "style=dashed color=\"red\"",
            Self::Optional => "style=dashed color=\"blue\"",
        }
    }
}

/// Does not add the surrounding quotes.
fn escape_dot(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"")
}

impl Transition<'_> {
    /// For example `db_start_0 node1`.
    fn action_label(&self, ix: ActIx) -> String {
        let a = &self.actions[ix];
        let node = match a.node {
            Some(n) => format!(" {}", self.nodes[n].name),
            None if a.rsc.is_some() && !a.pseudo => " <none>".to_owned(),
            None => String::new(),
        };
        match a.task {
            Task::Fence => {
                let op =
                    a.meta.iter().find(|(k, _)| k == "stonith_action").map_or("reboot", |(_, v)| v);
                format!("stonith '{op}'{node}")
            }
            Task::Cancel => format!("Cancel {}{node}", a.key),
            Task::Shutdown => format!("do_shutdown{node}"),
            _ => format!("{}{node}", a.key),
        }
    }

    fn action_style(&self, ix: ActIx, include_optional: bool) -> Option<ActionStyle> {
        let a = &self.actions[ix];
        if self.is_in_graph(ix) {
            return Some(ActionStyle::Scheduled);
        }
        let managed =
            a.rsc.is_none_or(|r| self.status[r].managed || !self.rscs[r].children.is_empty());
        if !a.optional && managed {
            return Some(ActionStyle::Blocked);
        }
        include_optional.then_some(ActionStyle::Optional)
    }

    pub(crate) fn render_dot(&self, include_optional: bool) -> String {
        let mut lines = BTreeSet::new();
        for ix in self.actions.keys() {
            let Some(appearance) = self.action_style(ix, include_optional) else { continue };
            let a = &self.actions[ix];
            let font = if a.pseudo { "orange" } else { "black" };
            let then = escape_dot(&self.action_label(ix));
            lines.insert(format!(
                "\"{then}\" [ {} fontcolor=\"{font}\"]",
                appearance.dot_attributes()
            ));
            for edge in &a.predecessors {
                if edge.flags == 0 || self.action_style(edge.first, include_optional).is_none() {
                    continue;
                }
                let both = self.is_in_graph(ix) && self.is_in_graph(edge.first);
                let style = if both { "bold" } else { "dashed" };
                let first = escape_dot(&self.action_label(edge.first));
                lines.insert(format!("\"{first}\" -> \"{then}\" [ style = {style}]"));
            }
        }
        let mut out = String::from(" digraph \"g\" {\n");
        for line in lines {
            out.push_str(&line);
            out.push('\n');
        }
        out.push_str("}\n");
        out
    }

    /// Earlier actions are on the left. Each action's reason is its tooltip.
    pub(crate) fn render_svg(&self) -> String {
        let visible: Vec<ActIx> =
            self.actions.keys().filter(|ix| self.action_style(*ix, false).is_some()).collect();
        let box_index: BTreeMap<ActIx, usize> =
            visible.iter().enumerate().map(|(i, ix)| (*ix, i)).collect();
        let mut predecessors: Vec<Vec<usize>> = vec![Vec::new(); visible.len()];
        for (i, ix) in visible.iter().enumerate() {
            let edges = self.actions[*ix].predecessors.iter().filter(|e| e.flags != 0);
            predecessors[i].extend(edges.filter_map(|e| box_index.get(&e.first).copied()));
            predecessors[i].sort_unstable();
            predecessors[i].dedup();
        }
        let boxes: Vec<SvgBox> = visible.iter().map(|ix| self.svg_box(*ix)).collect();
        draw_svg(&boxes, &predecessors)
    }

    fn svg_box(&self, ix: ActIx) -> SvgBox {
        let a = &self.actions[ix];
        let appearance = self.action_style(ix, false).unwrap_or(ActionStyle::Optional);
        let class = match appearance {
            ActionStyle::Scheduled if a.pseudo => "pseudo",
            ActionStyle::Scheduled => "real",
            _ => "blocked",
        };
        SvgBox {
            label: self.action_label(ix),
            class,
            tooltip: a.reason.clone().unwrap_or_default(),
        }
    }
}

struct SvgBox {
    label: String,
    class: &'static str,
    tooltip: String,
}

const CHAR_WIDTH_PX: usize = 7;
const BOX_HEIGHT_PX: usize = 24;
const ROW_HEIGHT_PX: usize = 36;
const COLUMN_GAP_PX: usize = 60;
const SVG_STYLESHEET: &str = "text{font:12px monospace;fill:#111}rect{fill:#fff;stroke-width:1.5}\
.real rect{stroke:#1a7f37}.pseudo rect{stroke:#bf8700;stroke-dasharray:2 2}\
.blocked rect{stroke:#cf222e;stroke-dasharray:5 3}path{fill:none;stroke:#6e7781}";

/// Lays the boxes out in columns by dependency depth, each near the rows of its predecessors.
fn draw_svg(boxes: &[SvgBox], before: &[Vec<usize>]) -> String {
    let column = assign_columns(before);
    let count = column.iter().max().map_or(0, |c| c + 1);
    let mut members: Vec<Vec<usize>> = vec![Vec::new(); count];
    for (i, c) in column.iter().enumerate() {
        members[*c].push(i);
    }
    let mut row = vec![0_usize; boxes.len()];
    for list in &mut members {
        // Sort by the mean row of the predecessors, whose columns are already laid out.
        let middle = |i: &usize| {
            let sum: usize = before[*i].iter().map(|b| row[*b] * 16).sum();
            sum / before[*i].len().max(1)
        };
        list.sort_by_key(|i| (middle(i), boxes[*i].label.clone()));
        for (r, i) in list.iter().enumerate() {
            row[*i] = r;
        }
    }
    let width = |i: usize| boxes[i].label.chars().count() * CHAR_WIDTH_PX + 12;
    let mut left = vec![0_usize; count];
    let mut x = 10;
    for (c, list) in members.iter().enumerate() {
        left[c] = x;
        x += list.iter().map(|i| width(*i)).max().unwrap_or(0) + COLUMN_GAP_PX;
    }
    let height = members.iter().map(Vec::len).max().unwrap_or(0) * ROW_HEIGHT_PX + 20;
    let top = |i: usize| 10 + row[i] * ROW_HEIGHT_PX;
    let curve = |first: usize, then: usize| {
        let (x1, y1) = (left[column[first]] + width(first), top(first) + BOX_HEIGHT_PX / 2);
        let (x2, y2) = (left[column[then]], top(then) + BOX_HEIGHT_PX / 2);
        let (a, b) = (x1 + COLUMN_GAP_PX / 2, x2.saturating_sub(COLUMN_GAP_PX / 2));
        format!("M{x1} {y1}C{a} {y1} {b} {y2} {x2} {y2}")
    };
    let svg = html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(x) height=(height)
            viewBox={ "0 0 " (x) " " (height) } {
            style { (SVG_STYLESHEET) }
            rect width="100%" height="100%" stroke="none" {}
            @for (then, firsts) in before.iter().enumerate() {
                @for first in non_redundant_predecessors(firsts, before, &column) {
                    path d=(curve(first, then)) {}
                }
            }
            @for (i, drawn) in boxes.iter().enumerate() {
                g.(drawn.class) {
                    @if !drawn.tooltip.is_empty() { title { (drawn.tooltip) } }
                    rect x=(left[column[i]]) y=(top(i))
                        width=(width(i)) height=(BOX_HEIGHT_PX) rx="4" {}
                    text x=(left[column[i]] + 6) y=(top(i) + 16) { (drawn.label) }
                }
            }
        }
    };
    // XML has no notation for most control characters.
    svg.into_string().replace(char::is_control, " ") + "\n"
}

/// A box's column is the length of the longest path to it. Cycles, which blocked actions can form,
/// are broken at the first unplaced box.
fn assign_columns(predecessors: &[Vec<usize>]) -> Vec<usize> {
    let mut column = vec![0; predecessors.len()];
    let mut in_degree: Vec<usize> = predecessors.iter().map(Vec::len).collect();
    let mut successors: Vec<Vec<usize>> = vec![Vec::new(); predecessors.len()];
    for (i, firsts) in predecessors.iter().enumerate() {
        for first in firsts {
            successors[*first].push(i);
        }
    }
    let mut ready: Vec<usize> = (0..predecessors.len()).filter(|i| in_degree[*i] == 0).collect();
    let mut done = vec![false; predecessors.len()];
    let mut next_unplaced = 0;
    loop {
        while let Some(current) = ready.pop() {
            if std::mem::replace(&mut done[current], true) {
                continue;
            }
            for then in &successors[current] {
                if !done[*then] {
                    column[*then] = column[*then].max(column[current] + 1);
                    in_degree[*then] -= 1;
                    if in_degree[*then] == 0 {
                        ready.push(*then);
                    }
                }
            }
        }
        while next_unplaced < done.len() && done[next_unplaced] {
            next_unplaced += 1;
        }
        if next_unplaced == done.len() {
            return column;
        }
        ready.push(next_unplaced);
    }
}

/// Omits a predecessor that directly precedes another one, because its arrow would be redundant.
fn non_redundant_predecessors(
    firsts: &[usize],
    predecessors: &[Vec<usize>],
    column: &[usize],
) -> Vec<usize> {
    let is_redundant = |first: &usize| {
        firsts
            .iter()
            .any(|other| column[*other] > column[*first] && predecessors[*other].contains(first))
    };
    firsts.iter().copied().filter(|first| !is_redundant(first)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_follow_dependencies_and_tolerate_cycles() {
        assert_eq!(assign_columns(&[vec![], vec![0], vec![0, 1], vec![]]), [0, 1, 2, 0]);
        let looped = assign_columns(&[vec![1], vec![0], vec![1]]);
        assert_eq!(looped.len(), 3);
        assert_eq!(
            non_redundant_predecessors(&[0, 1], &[vec![], vec![0], vec![0, 1]], &[0, 1, 2]),
            [1]
        );
    }

    #[test]
    fn svg_escapes_markup_in_labels() {
        let new_box =
            |label: &str| SvgBox { label: label.into(), class: "real", tooltip: "<&>".into() };
        let svg = draw_svg(&[new_box("a\"<b>_start_0 n&1"), new_box("c")], &[vec![], vec![0]]);
        let doc = tierce_cib::xml::Document::parse(svg).expect("well-formed SVG");
        assert_eq!(doc.root().children_named("g").count(), 2);
        assert_eq!(doc.root().children_named("path").count(), 1);
    }
}
