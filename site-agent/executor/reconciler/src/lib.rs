//! Reads back what Tierce has set on this machine, and repairs it.
//!
//! A [`Target`] knows one kind of setting. The [`Reconciler`] runs each target in its own task, so
//! a slow one delays neither the others nor the lease. It logs and counts the repairs, and keeps a
//! finding while a repair fails. The daemon's loop wakes only if there is something to report.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod protections;

use std::fmt;
use std::time::Duration;

use tierce_api::finding::Finding;
use tierce_executor::{Executor, ManagedUnit};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use protections::Cgroups;
pub use protections::{DropIns, Gates};

/// The pause between two passes. It leaves over half of a second for the repair itself.
const INTERVAL: Duration = Duration::from_millis(400);

/// One kind of setting that somebody else may remove.
pub trait Target: Send + 'static {
    /// The value of the metric's label `kind`.
    const KIND: &'static str;

    /// Compares and repairs once. It must neither block the thread nor undo a concurrent change.
    fn reconcile(&mut self) -> impl Future<Output = Report> + Send;
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct Report {
    /// What this pass has restored.
    pub repairs: Vec<Repair>,
    /// Everything that is still wrong.
    pub faults: Vec<Finding>,
}

/// A setting that was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The setting.
    pub subject: Subject,
    /// The tickets that it protects, if the target knows them.
    pub tickets: Vec<String>,
}

/// A setting that the reconciler can restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// The gate of this address.
    Gate(std::net::IpAddr),
    /// The drop-in of this unit.
    DropIn(String),
    /// A part of this resource's containment.
    Cgroup(String, tierce_containment::Repair),
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Subject::Gate(address) => write!(f, "the gate of {address}"),
            Subject::DropIn(unit) => write!(f, "the drop-in of {unit}"),
            Subject::Cgroup(resource, part) => write!(f, "the {part} of {resource}"),
        }?;
        f.write_str(" was removed or changed, and is restored")
    }
}

/// The number of repairs since the start, by [`Target::KIND`].
pub type RepairCounts = std::collections::BTreeMap<&'static str, usize>;

/// Runs its targets until it is dropped.
#[derive(Debug)]
pub struct Reconciler {
    tasks: JoinSet<()>,
    sender: mpsc::Sender<(usize, Report)>,
    reports: mpsc::Receiver<(usize, Report)>,
    /// The kind and the faults of each target.
    targets: Vec<(&'static str, Vec<Finding>)>,
    counts: RepairCounts,
    units: watch::Sender<Option<Vec<ManagedUnit>>>,
}

impl Reconciler {
    /// Begins with the gates, cgroups and drop-ins of this executor. It needs a tokio runtime.
    pub fn new(executor: &Executor) -> Self {
        let ((sender, reports), (units, wanted)) = (mpsc::channel(1), watch::channel(None));
        let mut reconciler = Self {
            tasks: JoinSet::new(),
            sender,
            reports,
            targets: Vec::new(),
            counts: RepairCounts::new(),
            units,
        };
        reconciler.add(Gates::new(&executor.settings().rsctmp));
        reconciler.add(Cgroups::new(&executor.settings().owner));
        reconciler.add(DropIns { executor: executor.clone(), wanted });
        reconciler
    }

    /// Starts a target. Its first pass begins at once.
    pub fn add<T: Target>(&mut self, mut target: T) {
        let (index, sender) = (self.targets.len(), self.sender.clone());
        self.targets.push((T::KIND, Vec::new()));
        self.counts.entry(T::KIND).or_default();
        self.tasks.spawn(async move {
            let (mut has_failed, mut reported) = (false, Vec::new());
            loop {
                let mut report = target.reconcile().await;
                // A single failure can come from a concurrent change.
                if !std::mem::replace(&mut has_failed, !report.faults.is_empty()) {
                    report.faults.clear();
                }
                if !report.repairs.is_empty() || report.faults != reported {
                    reported.clone_from(&report.faults);
                    let _ = sender.send((index, report)).await;
                }
                tokio::time::sleep(INTERVAL).await;
            }
        });
    }

    /// Sets all configured resources. A managed unit that is not in the list is given back.
    pub fn set_units(&self, units: Vec<ManagedUnit>) {
        self.units.send_replace(Some(units));
    }

    /// Waits for repairs, or for a change of the findings. It is safe to cancel.
    pub async fn changed(&mut self) -> Vec<Repair> {
        let (index, report) = self.reports.recv().await.expect("this holds a sender");
        let (kind, faults) = &mut self.targets[index];
        for repair in &report.repairs {
            tracing::warn!("{repair}");
        }
        for fault in report.faults.iter().filter(|fault| !faults.contains(fault)) {
            tracing::error!("{fault}");
        }
        *faults = report.faults;
        *self.counts.entry(*kind).or_default() += report.repairs.len();
        report.repairs
    }

    /// The repairs that fail at present.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.targets.iter().flat_map(|(_, faults)| faults)
    }

    /// The repairs so far.
    pub fn counts(&self) -> RepairCounts {
        self.counts.clone()
    }
}
