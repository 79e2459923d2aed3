//! Detects and repairs drift in the protections that Tierce has set up on this machine.
//!
//! Each `RepairTarget` handles one kind of setting and runs in its own task, so a slow target
//! delays neither the others nor the lease. The `Reconciler` logs and counts repairs, and keeps a
//! finding while a repair fails. The daemon's loop wakes only if there is something to report.

#![forbid(unsafe_code)]
#![warn(clippy::disallowed_methods)]

mod protections;
mod source_selection;
mod unclaimed_gates;

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_executor::{Executor, ManagedUnit};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use protections::CgroupRepairTarget;
pub use protections::{DropInRepairTarget, GateRepairTarget};
use source_selection::SourceSelectionRepairTarget;
pub use source_selection::preferred_source_finding;
use unclaimed_gates::UnclaimedGateScan;

/// Leaves 600 ms for the repair itself, so that drift is repaired within one second.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(400);

/// One kind of setting that an operator or another program may remove.
pub trait RepairTarget: Send + 'static {
    /// The value of the label `kind` in the metric that counts repairs.
    const KIND: &'static str;

    /// Checks the settings once and repairs any drift. Must neither block the thread nor undo a
    /// concurrent change.
    fn reconcile(&mut self) -> impl Future<Output = ReconcileReport> + Send;
}

#[derive(Debug, Default)]
pub struct ReconcileReport {
    pub repairs: Vec<Repair>,
    /// Problems that this pass could not repair.
    pub unrepaired_faults: Vec<Finding>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    pub subject: RepairSubject,
    /// The tickets that the setting protects. Empty if the target does not know them.
    pub tickets: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepairSubject {
    Gate(IpAddr),
    Address(IpAddr),
    /// Holds the DNS name.
    Name(String),
    /// A routing daemon had lost or changed the route for this prefix.
    Route(String),
    /// A routing daemon announced this prefix without the ticket.
    StrayRoute(String),
    /// The announcer of this prefix has started after a failure.
    Announcer(String),
    /// The announcer of this prefix has got a new key.
    RoutingKey(String),
    /// Holds the unit name.
    DropIn(String),
    /// Holds the resource id, and the part of its containment that was restored.
    Cgroup(String, tierce_containment::RepairedItem),
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            RepairSubject::Gate(address) => write!(f, "the gate of {address}"),
            RepairSubject::Address(address) => write!(f, "the service address {address}"),
            RepairSubject::Name(name) => write!(f, "the DNS name {name}"),
            RepairSubject::Route(prefix) => write!(f, "the route for {prefix}"),
            RepairSubject::StrayRoute(prefix) => {
                return write!(f, "the route for {prefix} had returned, and has been withdrawn");
            }
            RepairSubject::Announcer(prefix) => {
                return write!(f, "the announcer of {prefix} has started after a failure");
            }
            RepairSubject::RoutingKey(prefix) => {
                return write!(f, "the announcer of {prefix} has read a changed key file");
            }
            RepairSubject::DropIn(unit) => write!(f, "the drop-in of {unit}"),
            RepairSubject::Cgroup(resource, part) => write!(f, "the {part} of {resource}"),
        }?;
        f.write_str(" was removed or changed, and has been restored")
    }
}

/// The number of repairs since the start, by [`RepairTarget::KIND`].
pub type RepairCounts = std::collections::BTreeMap<&'static str, usize>;

#[derive(Debug)]
struct RepairTargetStatus {
    kind: &'static str,
    faults: Vec<Finding>,
}

/// Dropping the reconciler aborts the tasks of all targets.
#[derive(Debug)]
pub struct Reconciler {
    tasks: JoinSet<()>,
    report_tx: mpsc::Sender<(usize, ReconcileReport)>,
    report_rx: mpsc::Receiver<(usize, ReconcileReport)>,
    targets: Vec<RepairTargetStatus>,
    repair_counts: RepairCounts,
    managed_units: watch::Sender<Option<Vec<ManagedUnit>>>,
    gated_addresses: watch::Sender<BTreeSet<IpAddr>>,
}

impl Reconciler {
    /// Starts with targets for the executor's gates, cgroups and drop-ins. Requires a Tokio
    /// runtime.
    pub fn new(executor: &Executor) -> Self {
        let ((sender, reports), (units, units_rx)) = (mpsc::channel(1), watch::channel(None));
        let mut reconciler = Self {
            tasks: JoinSet::new(),
            report_tx: sender,
            report_rx: reports,
            targets: Vec::new(),
            repair_counts: RepairCounts::new(),
            managed_units: units,
            gated_addresses: watch::channel(BTreeSet::new()).0,
        };
        reconciler.spawn_repair_task(GateRepairTarget::new(&executor.settings().agent_state_dir));
        reconciler
            .spawn_repair_task(CgroupRepairTarget::new(&executor.settings().process_owner_id));
        reconciler.spawn_repair_task(DropInRepairTarget {
            executor: executor.clone(),
            managed_units: units_rx,
        });
        reconciler
    }

    /// The target's first pass starts immediately.
    pub fn spawn_repair_task<T: RepairTarget>(&mut self, mut target: T) {
        let (index, sender) = (self.targets.len(), self.report_tx.clone());
        self.targets.push(RepairTargetStatus { kind: T::KIND, faults: Vec::new() });
        self.repair_counts.entry(T::KIND).or_default();
        self.tasks.spawn(async move {
            let (mut has_failed, mut reported) = (false, Vec::new());
            loop {
                let mut report = target.reconcile().await;
                // Report faults only from the second failing pass in a row, because a single
                // failure can come from a concurrent change.
                if !std::mem::replace(&mut has_failed, !report.unrepaired_faults.is_empty()) {
                    report.unrepaired_faults.clear();
                }
                if !report.repairs.is_empty() || report.unrepaired_faults != reported {
                    reported.clone_from(&report.unrepaired_faults);
                    let _ = sender.send((index, report)).await;
                }
                tokio::time::sleep(RECONCILE_INTERVAL).await;
            }
        });
    }

    /// Looks for gates that have no owner, or that drop the host's own traffic. One process on each
    /// machine should call this.
    pub fn spawn_gate_scans(&mut self, executor: &Executor) {
        let gated = self.gated_addresses.subscribe();
        let runtime_dir = &executor.settings().agent_state_dir;
        self.spawn_repair_task(UnclaimedGateScan::new(runtime_dir, gated));
        self.spawn_repair_task(SourceSelectionRepairTarget::new(runtime_dir));
    }

    /// The gates of `addresses` count as owned even if their intents cannot be written.
    pub fn set_gated_addresses(&self, addresses: BTreeSet<IpAddr>) {
        self.gated_addresses.send_replace(addresses);
    }

    /// The list must be complete, because a unit that is missing from it loses its drop-in.
    pub fn set_managed_units(&self, units: Vec<ManagedUnit>) {
        self.managed_units.send_replace(Some(units));
    }

    /// Returns the new repairs, or an empty list if only `failed_repair_findings` has changed.
    /// Cancel-safe.
    pub async fn wait_for_repairs_or_fault_change(&mut self) -> Vec<Repair> {
        let (index, report) = self.report_rx.recv().await.expect("the reconciler holds a sender");
        let RepairTargetStatus { kind, faults } = &mut self.targets[index];
        for repair in &report.repairs {
            tracing::warn!("{repair}");
        }
        for fault in report.unrepaired_faults.iter().filter(|fault| !faults.contains(fault)) {
            tracing::error!("{fault}");
        }
        *faults = report.unrepaired_faults;
        *self.repair_counts.entry(*kind).or_default() += report.repairs.len();
        report.repairs
    }

    /// One finding for each repair that is currently failing.
    pub fn failed_repair_findings(&self) -> impl Iterator<Item = &Finding> {
        self.targets.iter().flat_map(|target| &target.faults)
    }

    pub fn repair_counts(&self) -> RepairCounts {
        self.repair_counts.clone()
    }
}
