//! Tells the reconciler what is configured, and passes its repairs on to the history.

use tierce_cluster::repairs::RepairEvent;
use tierce_executor::{Executor, ManagedUnit};
use tierce_reconciler::{Reconciler, Repair, Subject};

use super::RunnerEvent;
use super::service::Service;
use super::settings::Work;
use crate::backend::SiteBackend;

pub(super) fn start(executor: &Executor, backend: &dyn SiteBackend) -> Reconciler {
    let mut reconciler = Reconciler::new(executor);
    backend.add_targets(&mut reconciler);
    reconciler
}

impl Service {
    pub(super) fn update_units(&mut self) {
        if !std::mem::take(&mut self.units_changed) {
            return;
        }
        let mut units = Vec::new();
        for setting in self.full.iter().map(|full| &full.setting) {
            for work in &setting.specs {
                if let Work::Resource(spec) = work {
                    let tickets = vec![setting.name.clone()];
                    units.push(ManagedUnit { agent: spec.agent.clone(), tickets });
                }
            }
        }
        self.reconciler.set_units(units);
    }

    pub(super) fn reconciled(&mut self, mut repairs: Vec<Repair>) {
        for repair in &mut repairs {
            let Subject::Gate(ip) = repair.subject else { continue };
            let settings = self.full.iter().map(|full| &full.setting);
            let owners = settings.filter(|s| s.address.as_ref().is_some_and(|a| a.ip == ip));
            repair.tickets.extend(owners.map(|setting| setting.name.clone()));
        }
        let site = &self.options.config.site;
        let events = repairs.iter().map(|repair| RepairEvent::new(site, repair)).collect();
        self.tell(RunnerEvent::Reconciled(events));
    }
}
