//! The targets that keep a service from running at two sites.

use std::collections::BTreeMap;
use std::path::Path;

use tierce_api::finding::Finding;
use tierce_containment::Registry;
use tierce_executor::{Executor, ManagedUnit, UnitError};
use tierce_gate::{Intents, Repairer};
use tierce_remedy::{Tierce, remedy};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::{Repair, Report, Subject, Target};

/// Lends `state` to another thread for one pass. It is lost only when the runtime shuts down.
async fn blocking<S: Send + 'static>(state: &mut Option<S>, pass: fn(&mut S) -> Report) -> Report {
    let Some(mut lent) = state.take() else { return Report::default() };
    let result = spawn_blocking(move || (pass(&mut lent), Some(lent))).await;
    let (report, returned) = result.unwrap_or_default();
    *state = returned;
    report
}

/// The gates of the agent and of the resource agents that share one runtime directory.
#[derive(Debug)]
pub struct Gates(Option<(Repairer, Intents)>);

impl Gates {
    /// `runtime_dir` is the `HA_RSCTMP` of the resource agents.
    pub fn new(runtime_dir: &Path) -> Self {
        let intents = Intents::new(runtime_dir);
        Self(Some((Repairer::new(intents.clone()), intents)))
    }
}

impl Target for Gates {
    const KIND: &'static str = "gate";

    async fn reconcile(&mut self) -> Report {
        blocking(&mut self.0, |(repairer, intents)| {
            let fault = repairer.repair().err().map(|error| {
                Finding::site(
                    format!("a gate cannot be restored: {error}"),
                    remedy!("nft list table inet tierce"),
                )
            });
            let repair = |address| Repair { subject: Subject::Gate(address), tickets: Vec::new() };
            let repairs = intents.take_repaired().into_iter().map(repair).collect();
            Report { repairs, faults: fault.into_iter().collect() }
        })
        .await
    }
}

/// The resources' cgroups and egress rules. The map has the resources that have lost their rule,
/// because the registry reports that only once.
pub(crate) struct Cgroups(Option<(Registry, BTreeMap<String, Finding>)>);

impl Cgroups {
    pub(crate) fn new(owner: &str) -> Self {
        Self(Registry::is_available().then(|| (Registry::new(owner), BTreeMap::new())))
    }
}

impl Target for Cgroups {
    const KIND: &'static str = "cgroup";

    async fn reconcile(&mut self) -> Report {
        blocking(&mut self.0, |(registry, unconfined)| repair_cgroups(*registry, unconfined)).await
    }
}

fn repair_cgroups(registry: Registry, unconfined: &mut BTreeMap<String, Finding>) -> Report {
    let mut report = Report::default();
    let member = |resource: &str| registry.member(resource).ok().flatten();
    for (resource, result) in registry.repair() {
        let name = if resource.is_empty() { "a resource" } else { &resource };
        let finding = |error: tierce_containment::Error| {
            Finding::site(
                format!("the containment of {name} cannot be restored: {error}"),
                Tierce::Doctor,
            )
        };
        match result {
            Ok(enrollment) => {
                report.repairs.extend(enrollment.repairs.into_iter().map(|part| Repair {
                    subject: Subject::Cgroup(resource.clone(), part),
                    tickets: member(&resource).map(|m| m.tickets).unwrap_or_default(),
                }));
                unconfined.extend(enrollment.unconfined.map(|e| (resource.clone(), finding(e))));
            }
            Err(error) => report.faults.push(finding(error)),
        }
    }
    unconfined
        .retain(|id, _| member(id).is_some_and(|m| m.contained) && !registry.is_contained(id));
    report.faults.extend(unconfined.values().cloned());
    report
}

/// The drop-ins that bind units to their tickets.
#[derive(Debug)]
pub struct DropIns {
    /// The executor that stops the units.
    pub executor: Executor,
    /// `None` until the configuration is known.
    pub wanted: watch::Receiver<Option<Vec<ManagedUnit>>>,
}

impl Target for DropIns {
    const KIND: &'static str = "drop-in";

    async fn reconcile(&mut self) -> Report {
        let wanted = self.wanted.wait_for(Option::is_some).await.ok().and_then(|w| w.clone());
        let Some(units) = wanted else { return Report::default() };
        let report = self.executor.reconcile_units(&units).await;
        let repairs = report.repairs.into_iter();
        let repairs =
            repairs.map(|r| Repair { subject: Subject::DropIn(r.unit), tickets: r.tickets });
        let faults = report.faults.iter().map(|(unit, error)| {
            if matches!(**error, UnitError::Bus(_) | UnitError::Timeout) {
                return Finding::site(
                    format!("{unit} cannot be monitored or controlled: {error}"),
                    remedy!("systemctl start dbus"),
                );
            }
            let next = if let UnitError::UnmanagedMount(mount) = &**error {
                remedy!(
                    "add the resource systemd:{mount}; if all sites may have it, mount it at boot"
                )
            } else {
                remedy!("systemctl cat {unit}")
            };
            Finding::site(format!("{unit} is not bound to its ticket: {error}"), next)
        });
        Report { repairs: repairs.collect(), faults: faults.collect() }
    }
}
