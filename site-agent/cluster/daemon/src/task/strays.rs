//! Finds resources that somebody has started by hand.
//!
//! The cluster probes a resource once, and then monitors it only where it runs. A copy that starts
//! later on another node would run without a ticket. So each node repeats the probes of the
//! resources that need a ticket and should not run there. If one runs, the node drops its history.
//! The cluster then probes it, and stops it or puts it under the guard.
//!
//! The same probes notice that a resource agent or its program has been removed or installed.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tierce_cib::time::Moment;
use tierce_cib::xml::{Document, Element};
use tierce_coordinator::Role;
use tierce_scheduler::history::StatusChange;
use tierce_scheduler::{
    JobKind, Operation, PreparedCluster, Task as OperationTask, strip_instance_number,
};
use tierce_sys::task::spawn_blocking;
use tokio::task::AbortHandle;

use super::{BackgroundTaskOutcome, NodeTask, read_clock};
use crate::actions;
use crate::findings::{config_section_descendants, find_node_state};
use crate::limits::STRAY_RESOURCE_SCAN_INTERVAL;

/// The OCF exit codes with which a probe reports an active resource: running (0), promoted (8), and
/// the degraded forms of both (190 and 191).
const RUNNING_EXIT_CODES: [i32; 4] = [0, 8, 190, 191];
const OCF_NOT_INSTALLED: i32 = 5;
const OCF_NOT_RUNNING: i32 = 7;

#[derive(Default)]
pub(super) struct StrayResourceSearch {
    running_task: Option<AbortHandle>,
    next_run_at: Duration,
    /// The manually started resources that have raised an alarm and have not been seen stopped
    /// since. A resource agent that always returns "running" is thus reported only once.
    reported_strays: BTreeSet<String>,
}

impl StrayResourceSearch {
    /// Makes the next search due at once. Called after a configuration change, because that may end
    /// a maintenance in which somebody started resources by hand.
    pub(super) fn schedule_now(&mut self) {
        self.next_run_at = Duration::ZERO;
    }

    /// Aborts a running search. Called before each operation, so that the operation does not queue
    /// behind the search's probes.
    pub(super) fn abort(&mut self) {
        self.running_task.take().iter().for_each(AbortHandle::abort);
    }
}

impl NodeTask {
    pub(super) fn start_stray_search_if_due(&mut self) {
        let now = read_clock();
        let is_inactive = self.shutdown.is_some() || self.node.role() == Role::Joining;
        if is_inactive
            || self.stray_search.running_task.is_some()
            || now.monotonic < self.stray_search.next_run_at
        {
            return;
        }
        // This shorter delay applies only if the search is aborted, because a finished search
        // sets `next_run_at` again.
        self.stray_search.next_run_at = now.monotonic + STRAY_RESOURCE_SCAN_INTERVAL / 5;
        let (doc, node) = (self.node.cib().clone(), self.settings.node.clone());
        let (action_executor, known) =
            (self.action_executor.clone(), self.running_resources.resource_ids());
        self.stray_search.running_task = Some(self.background_tasks.spawn(async move {
            let (started_at, mut probe_results) = (Instant::now(), Vec::new());
            let probes =
                spawn_blocking(move || plan_ticket_resource_probes(doc, &node, now.wall)).await;
            for probe in probes.ok().flatten().unwrap_or_default() {
                if !known.contains(&probe.record.rsc) {
                    probe_results
                        .push((actions::run_operation(&action_executor, &probe).await.rc, probe));
                }
            }
            BackgroundTaskOutcome::StraySearchFinished {
                probe_results,
                elapsed: started_at.elapsed(),
            }
        }));
    }

    pub(super) fn report_and_reprobe_strays(
        &mut self,
        probe_results: Vec<(i32, Operation)>,
        elapsed: Duration,
    ) {
        // Pausing for nine times the search's duration keeps a node with many resources from
        // spending more than a tenth of its time on searches.
        self.stray_search.next_run_at =
            read_clock().monotonic + STRAY_RESOURCE_SCAN_INTERVAL.max(elapsed * 9);
        self.stray_search.running_task = None;
        let (known, mut changes) = (self.running_resources.resource_ids(), Vec::new());
        for (rc, Operation { record, .. }) in probe_results {
            let rsc = record.rsc;
            let search = &mut self.stray_search;
            if rc == OCF_NOT_RUNNING {
                search.reported_strays.remove(&rsc);
            }
            if known.contains(&rsc) || self.in_flight_operations.has_non_monitor_operation(&rsc) {
                continue;
            }
            let is_outdated = has_installation_changed(self.node.cib(), &record.node, &rsc, rc);
            let is_new_stray =
                RUNNING_EXIT_CODES.contains(&rc) && search.reported_strays.insert(rsc.clone());
            if is_new_stray {
                self.raise_alarm(format!(
                    "{rsc} runs on this node, and the cluster has not started it"
                ));
            }
            if is_outdated || is_new_stray {
                changes.push(StatusChange::DeleteHistory {
                    node: record.node,
                    rsc,
                    instance: record.instance,
                });
            }
        }
        if !changes.is_empty() {
            self.submit_status_changes(changes);
        }
    }

    /// A resource that is renamed during maintenance is found running under its new name. The stop
    /// of the old name then ends it, and only the next monitor would notice.
    pub(super) fn reprobe_renamed_resources(&mut self, stopped_rsc: &str) {
        let new_names = possible_new_names(self.node.cib(), &self.settings.node, stopped_rsc);
        if !new_names.is_empty() {
            self.reprobe_resources(new_names);
        }
    }
}

/// If `rsc` is no longer configured, returns the resources with its agent that were found running
/// on `node`, and not started there.
fn possible_new_names(cib: &Document, node: &str, rsc: &str) -> Vec<String> {
    let is_configured = |id: &str| {
        config_section_descendants(cib, "resources")
            .any(|e| e.id() == Some(strip_instance_number(id)))
    };
    if is_configured(rsc) {
        return Vec::new();
    }
    let elements = find_node_state(cib, node).into_iter().flat_map(Element::descendants);
    let histories: Vec<_> = elements.filter(|e| e.name() == "lrm_resource").collect();
    let Some(old) = histories.iter().find(|history| history.id() == Some(rsc)) else {
        return Vec::new();
    };
    let reports_running = |op: Element<'_>| {
        op.attr("rc-code")
            .and_then(|rc| rc.parse().ok())
            .is_some_and(|rc| RUNNING_EXIT_CODES.contains(&rc))
    };
    histories
        .iter()
        .filter(|new| {
            ["class", "provider", "type"].iter().all(|key| new.attr(key) == old.attr(key))
        })
        .filter(|new| new.children().any(reports_running))
        .filter(|new| new.children().all(|op| op.attr("operation") == Some("monitor")))
        .filter_map(|new| new.id().filter(|id| is_configured(id)).map(str::to_owned))
        .collect()
}

/// True if `probe_rc` and the history disagree on whether `rsc` is installed on `node`. False after
/// any other failure, which a new probe must not erase.
fn has_installation_changed(cib: &Document, node: &str, rsc: &str, probe_rc: i32) -> bool {
    let states = cib.root().child("status").into_iter().flat_map(Element::children);
    let histories = states
        .filter(|state| state.attr("uname") == Some(node))
        .flat_map(Element::descendants)
        .filter(|element| element.name() == "lrm_resource" && element.id() == Some(rsc));
    let mut was_missing = None;
    for entry in histories.flat_map(Element::children) {
        match (entry.attr("operation"), entry.attr("rc-code").and_then(|rc| rc.parse().ok())) {
            (Some("monitor"), Some(OCF_NOT_INSTALLED)) => was_missing = Some(true),
            (_, Some(0)) | (Some("monitor"), Some(OCF_NOT_RUNNING)) => {
                was_missing = was_missing.or(Some(false));
            }
            _ => return false,
        }
    }
    matches!(
        (was_missing, probe_rc),
        (Some(false), OCF_NOT_INSTALLED) | (Some(true), OCF_NOT_RUNNING)
    )
}

/// Returns a probe on `node` for each resource that needs a ticket. To obtain them, it runs the
/// scheduler on a CIB without the node's operation history.
fn plan_ticket_resource_probes(
    mut doc: Document,
    node: &str,
    now: Moment,
) -> Option<Vec<Operation>> {
    let state = doc.root().child("status")?.children().find(|s| s.attr("uname") == Some(node))?;
    doc.remove(state.child("lrm")?.node_id());
    let prepared = PreparedCluster::from_cib(&mut doc, now).ok()?;
    let (jobs, needs) = (prepared.plan().ok()?.jobs(), prepared.into_configured_resources());
    let probes = jobs.into_iter().filter_map(|job| {
        let JobKind::Operation(operation) = job.kind else { return None };
        let record = &operation.record;
        let is_probe =
            record.node == node && record.task == OperationTask::Monitor && record.interval_ms == 0;
        (is_probe && record.class != "stonith" && !needs.get(&record.rsc)?.start_tickets.is_empty())
            .then_some(*operation)
    });
    Some(probes.collect())
}
