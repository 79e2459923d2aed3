//! Assesses whether each ticket's resources are certain to stop when the lease ends (C5), and keeps
//! the inputs of that [`ProtectionAssessment`] up to date.

use std::collections::{BTreeMap, HashMap};

use tierce_api::finding::{Cause, Finding};
use tierce_config::TicketConfig;
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::inventory::{Resource, expected_containment};
use tierce_executor::protection::ProtectionAssessment;
use tierce_ticket::ids::TicketId;

use super::TakeoverPolicy;
use super::event_loop::{ManagedTicket, RunnerTask};
use super::settings::ServiceComponent;

#[derive(Default)]
pub(super) struct ProtectionInputs {
    /// The ticket configurations from the latest reload. They are kept apart from the ticket's
    /// settings, because `accept-uncontained` takes effect at once and not at the next start.
    pub(super) ticket_configs: HashMap<String, TicketConfig>,
    /// The tickets' policies in the ledger. They override those in agent.toml, because takeovers
    /// are decided by the ledger's policy.
    pub(super) ledger_policies: BTreeMap<TicketId, TakeoverPolicy>,
    /// The containment of each ticket's resources as of their last action, by ticket name.
    containment_by_ticket: HashMap<String, Vec<Resource>>,
}

impl RunnerTask {
    /// Queries the executor for the containment of a ticket's resources. Returns true if it
    /// changed.
    pub(super) fn refresh_containment(&mut self, index: usize) -> bool {
        let settings = &self.tickets[index].settings;
        let classify = |component: &ServiceComponent| {
            let ServiceComponent::Resource(spec) = component else { return None };
            let expected = expected_containment(&spec.agent.to_string(), spec.declared_contained);
            let mut resource = Resource::new(&spec.id, expected);
            resource.downgrade_containment(self.executor.containment(spec));
            Some(resource)
        };
        let resources: Vec<_> = settings.components.iter().filter_map(classify).collect();
        self.protection_inputs
            .containment_by_ticket
            .insert(settings.name.clone(), resources.clone())
            != Some(resources)
    }

    pub(super) fn assess_protection(&self, entry: &ManagedTicket) -> ProtectionAssessment {
        let (inputs, name) = (&self.protection_inputs, &entry.settings.name);
        let Some(ticket) = inputs.ticket_configs.get(name) else {
            return ProtectionAssessment::default();
        };
        let mut policy = self.options.config.protection_policy(ticket);
        if let Some(ledger_policy) = entry.id.and_then(|id| inputs.ledger_policies.get(&id)) {
            policy.mode = ledger_policy.mode;
            policy.regrant = ledger_policy.regrant_condition;
        }
        let cluster = self.site_monitor.resource_inventory(name);
        let local = inputs.containment_by_ticket.get(name).into_iter().flatten();
        let resources = local.chain(cluster.into_iter().flat_map(|cluster| &cluster.resources));
        let mut inventory = ticket.build_resource_inventory(resources.cloned());
        inventory.lacks_bpf =
            tierce_containment::lacks_bpf() || cluster.is_some_and(|cluster| cluster.lacks_bpf);
        if let Some(cluster) = cluster.filter(|_| !ticket.has_freeze_policy()) {
            inventory.stop_chain_duration = cluster.stop_chain_duration;
            inventory.unmonitored_units.clone_from(&cluster.unmonitored_units);
        }
        inventory.drbd_resources.extend(cluster.into_iter().flat_map(|c| c.drbd_resources.clone()));
        ProtectionAssessment { policy, inventory }
    }

    /// Reports a changed readiness. Never sends the first report, because that must wait until the
    /// ledger's tickets are known.
    pub(super) fn update_reported_readiness(&mut self) {
        if self.reported_readiness.is_some() {
            self.report_readiness();
        }
    }

    /// Adds a finding for each ticket with uncontained resources for which the operator has neither
    /// configured a safeguard nor accepted the risk (C5). That finding replaces the nodes' own
    /// configuration findings for the ticket.
    pub(super) fn add_uncontained_findings(&self, findings: &mut Vec<Finding>) {
        for entry in &self.tickets {
            let mut assessment = self.assess_protection(entry);
            // At a standby, ignore resources that were started outside Tierce, because the runner
            // stops them anyway. The finding would advise a revoke, which would only stop the
            // holder's service.
            if !entry.state_machine.should_run() {
                let adopted = Containment::Uncontained(UncontainedReason::Adopted);
                assessment.inventory.resources.retain(|resource| resource.containment != adopted);
            }
            let Some(mut finding) = assessment.missing_safeguard_finding() else { continue };
            if assessment.grant_refusal_reason().is_some() {
                finding.text.insert_str(0, "it refuses new grants, because ");
            }
            findings.retain(|other| other.cause != Cause::Config || other.ticket != finding.ticket);
            findings.push(finding);
        }
    }
}
