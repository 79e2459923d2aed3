//! Tells the reconciler which systemd units are configured, so that it can restore their drop-ins,
//! forwards its repairs to the history, and brings its checks forward for a planned move.

use tierce_cluster::repairs::RepairEvent;
use tierce_executor::{Executor, ManagedUnit};
use tierce_reconciler::{Reconciler, Repair, RepairSubject};
use tokio::sync::oneshot;

use super::RunnerEvent;
use super::event_loop::RunnerTask;
use super::settings::ServiceComponent;
use crate::backend::{AgentRole, SiteBackend};

pub(super) fn build_reconciler(executor: &Executor, backend: &dyn SiteBackend) -> Reconciler {
    let mut reconciler = Reconciler::new(executor);
    backend.add_reconciler_targets(&mut reconciler);
    // At a site of many nodes, each node reports its own gates.
    if !matches!(backend.agent_role(), AgentRole::Elected(_)) {
        reconciler.spawn_gate_scans(executor);
    }
    reconciler
}

impl RunnerTask {
    pub(super) fn sync_reconciler_units(&mut self) {
        if !std::mem::take(&mut self.are_reconciler_units_stale) {
            return;
        }
        let mut units = Vec::new();
        for setting in self.tickets.iter().map(|entry| &entry.settings) {
            for component in &setting.components {
                if let ServiceComponent::Resource(spec) = component {
                    let tickets = vec![setting.name.clone()];
                    units.push(ManagedUnit { agent: spec.agent.clone(), tickets, device: None });
                }
            }
        }
        self.reconciler.set_managed_units(units);
        let settings = self.tickets.iter().map(|entry| &entry.settings);
        self.endpoints.publish_gate_coverage(&self.reconciler, settings);
    }

    /// Drops `reply` at once for an unknown ticket. The checks end if the requester gives up.
    pub(super) fn spawn_move_checks(&self, ticket: &str, mut reply: oneshot::Sender<()>) {
        let Some(&index) = self.index_by_name.get(ticket) else { return };
        let mut checks = self.dns_names.spawn_move_checks(index);
        let routes = self.tickets[index].settings.routes.iter();
        for check in routes.filter_map(|r| self.endpoints.route_announcers.refresh_route_status(r))
        {
            checks.spawn(check);
        }
        tokio::spawn(async move {
            tokio::select! {
                _ = checks.join_all() => {
                    let _ = reply.send(());
                }
                () = reply.closed() => {}
            }
        });
    }

    pub(super) fn report_repairs(&mut self, mut repairs: Vec<Repair>) {
        for repair in &mut repairs {
            let (RepairSubject::Gate(ip) | RepairSubject::Address(ip)) = repair.subject else {
                continue;
            };
            let settings = self.tickets.iter().map(|entry| &entry.settings);
            let owners = settings.filter(|s| s.addresses.iter().any(|a| a.ip == ip));
            repair.tickets.extend(owners.map(|setting| setting.name.clone()));
        }
        let site = &self.options.config.site;
        let events = repairs.iter().map(|repair| RepairEvent::new(site, repair)).collect();
        self.queue_event(RunnerEvent::ReconcilerReported(events));
    }
}
