//! The optional sections of `crm_simulate` output: node attributes, failures and utilization.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Write as _;

use tierce_cib::values;
use tierce_cib::xml::Element;

use super::options::SimulationRequest;
use crate::arena::{NodeIx, RscIx};
use crate::facts::Facts;
use crate::unpack::UnpackedCluster;
use crate::unpack::entry::HistoryEntry;

pub(super) fn write_requested_sections(
    cluster: &UnpackedCluster<'_>,
    request: &SimulationRequest,
    out: &mut String,
) {
    if request.show_attributes {
        write_node_attributes(cluster, out);
    }
    if request.show_fail_counts {
        write_fail_counts(cluster, out);
        write_failed_actions(cluster, out);
    }
}

/// Hides built-in attributes and those that appear elsewhere, as a node state or fail count.
fn is_displayed_attribute(name: &str) -> bool {
    !matches!(name, "shutdown" | "standby" | "terminate" | "maintenance")
        && !name.starts_with('#')
        && !name.starts_with("fail-count-")
        && !name.starts_with("last-failure-")
}

fn write_node_attributes(cluster: &UnpackedCluster<'_>, out: &mut String) {
    out.push_str("\n  * Node Attributes:\n");
    for node in cluster.nodes.keys() {
        let n = &cluster.nodes[node];
        let named: BTreeMap<&str, &str> = n
            .attributes
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .filter(|(name, _)| is_displayed_attribute(name))
            .collect();
        if !cluster.status[node].online || named.is_empty() {
            continue;
        }
        let _ = writeln!(out, "    * Node: {}:", n.name);
        for (name, value) in named {
            let _ = writeln!(out, "      * {name:<32}\t: {value:<10}");
        }
    }
}

/// Lists resources in the order of the status section, under the ids that the history uses.
fn write_fail_counts(cluster: &UnpackedCluster<'_>, out: &mut String) {
    if !cluster.nodes.keys().any(|node| cluster.status[node].online) {
        return;
    }
    out.push_str("\n  * Migration Summary:\n");
    let mut histories: Vec<(Element<'_>, NodeIx, RscIx)> = cluster
        .rscs
        .keys()
        .flat_map(|rsc| cluster.rscs[rsc].history.iter().map(move |(node, xml)| (*xml, *node, rsc)))
        .filter(|(_, node, _)| cluster.status[*node].online)
        .collect();
    histories.sort_by_key(|(xml, ..)| xml.node_id());
    let mut previous_node = None;
    for (xml, node, rsc) in histories {
        let (count, last) =
            (cluster.recorded_fail_count(rsc, node), cluster.last_failure_time(rsc, node));
        if count == 0 {
            continue;
        }
        if previous_node != Some(node) {
            let _ = writeln!(out, "    * Node: {}:", cluster.nodes[node].name);
            previous_node = Some(node);
        }
        let (name, threshold) =
            (xml.id().unwrap_or_default(), cluster.rscs[rsc].migration_threshold);
        let _ = write!(out, "      * {name}: migration-threshold={threshold} fail-count={count}");
        if last > 0 {
            let _ = write!(out, " last-failure='{}'", format_ctime(cluster, last));
        }
        out.push('\n');
    }
}

fn write_failed_actions(cluster: &UnpackedCluster<'_>, out: &mut String) {
    // A probe that finds the agent unavailable is not listed as a failure. In an opt-in cluster,
    // neither is any operation that returned "not installed" (5).
    let failed = |op: Element<'_>| {
        let entry = HistoryEntry::from_xml(op);
        entry.is_some_and(|e| {
            !e.probe_found_agent_unusable() && (cluster.options.symmetric_cluster || e.rc != 5)
        })
    };
    let mut reported = BTreeSet::new();
    for (node, _, op) in &cluster.failed_ops {
        if !cluster.status[*node].online || !failed(*op) {
            continue;
        }
        let number = |name| op.attr(name).and_then(values::parse_leading_integer);
        let key = op.attr("operation_key").or_else(|| op.attr("id")).unwrap_or_default();
        if !reported.insert((*node, key)) {
            continue;
        }
        if reported.len() == 1 {
            out.push_str("\n  * Failed Resource Actions:\n");
        }
        let code = number("rc-code").unwrap_or(-1);
        let _ = write!(
            out,
            "    * {key} on {} '{}' ({code}): call={}, status='{}'",
            cluster.nodes[*node].name,
            describe_exit_status(code),
            op.attr("call-id").unwrap_or("0"),
            describe_execution_status(number("op-status").unwrap_or(-1)),
        );
        if let Some(reason) = op.attr("exit-reason").filter(|r| !r.is_empty()) {
            let _ = write!(out, ", exitreason='{reason}'");
        }
        if let Some(changed) = number("last-rc-change") {
            let _ = write!(out, ", last-rc-change='{}'", format_ctime(cluster, changed));
            for (label, name) in [("queued", "queue-time"), ("exec", "exec-time")] {
                if let Some(millis) = op.attr(name) {
                    let _ = write!(out, ", {label}={millis}ms");
                }
            }
        }
        out.push('\n');
    }
}

/// The texts are those of crm_simulate 3.0.
fn describe_exit_status(code: i64) -> &'static str {
    match code {
        0 => "OK",
        1 | 255 => "Error occurred",
        2 => "Invalid parameter",
        3 => "Unimplemented",
        4 | 77 => "Insufficient privileges",
        5 => "Not installed",
        6 => "Not configured",
        7 => "Not running",
        8 => "Promoted",
        9 => "Failed in promoted role",
        64 => "Incorrect usage",
        65 => "Invalid data given",
        66 => "Input file not available",
        67 => "User does not exist",
        68 => "Host does not exist",
        69 => "Necessary service unavailable",
        70 => "Internal software bug",
        71 => "Operating system error occurred",
        72 => "System file not available",
        73 => "Cannot create output file",
        74 => "I/O error occurred",
        75 => "Temporary failure, try again",
        76 => "Protocol violated",
        78 => "Invalid configuration",
        100 => "Fatal error occurred, will not respawn",
        101 => "System panic required",
        102 => "Not connected",
        103 => "Update was older than existing configuration",
        104 => "Digest mismatch",
        105 => "No such object",
        106 => "Quorum required",
        107 => "Operation not safe",
        108 => "Requested item already exists",
        109 => "Multiple items match request",
        110 => "Requested item has expired",
        111 => "Requested item is not yet in effect",
        112 => "Could not determine status",
        113 => "Not applicable under current conditions",
        124 => "Timeout occurred",
        190 => "Service is active but might fail soon",
        191 => "Service is promoted but might fail soon",
        193 => "No exit status available",
        129..=254 => "Interrupted by signal",
        _ => "Unknown exit status",
    }
}

/// `code` is Pacemaker's `op-status`.
fn describe_execution_status(code: i64) -> &'static str {
    match code {
        -1 => "Pending",
        0 => "Done",
        1 => "Cancelled",
        2 => "Timed out",
        3 => "Unsupported",
        4 => "Error",
        5 => "Hard error",
        6 => "Fatal error",
        7 => "Not installed",
        8 => "Internal communication failure",
        9 => "Cannot execute now",
        10 => "No fence device",
        11 => "CIB secrets unavailable",
        _ => "Unknown",
    }
}

const WEEKDAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// Formats seconds since the Unix epoch like C's `ctime`, or as a plain number if out of range.
fn format_ctime(cluster: &UnpackedCluster<'_>, seconds: i64) -> String {
    let Some(time) = cluster.now.with_epoch_seconds(seconds) else { return seconds.to_string() };
    let f = time.calendar_fields();
    let name_at = |list: &[&'static str], n: i64| {
        usize::try_from(n - 1).ok().and_then(|n| list.get(n)).copied().unwrap_or("?")
    };
    let (day, month) = (name_at(&WEEKDAYS, f.week_day), name_at(&MONTHS, f.month));
    let (hour, minute, second) = (f.hour, f.minute, f.second);
    format!("{day} {month} {:>2} {hour:02}:{minute:02}:{second:02} {}", f.month_day, f.year)
}

/// Writes one line per node, each prefixed with `heading`.
pub(super) fn format_node_capacities<'c>(
    facts: &Facts<'_>,
    heading: &str,
    free: impl Fn(NodeIx) -> &'c HashMap<&'c str, i64>,
) -> String {
    let mut out = String::new();
    let mut line = |node: NodeIx| {
        let n = &facts.nodes[node];
        let kinds: BTreeMap<&str, i64> =
            free(node).iter().map(|(name, free)| (*name, *free)).collect();
        let _ = write!(out, "{heading}: {} capacity:", n.name);
        for (name, free) in kinds {
            let _ = write!(out, " {name}={free}");
        }
        out.push('\n');
    };
    facts.nodes.keys().for_each(&mut line);
    out
}
