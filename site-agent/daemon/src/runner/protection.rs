//! Keeps the inputs of each ticket's [`ProtectionAssessment`] up to date (C5).

use std::collections::{BTreeMap, HashMap};

use tierce_api::finding::{Cause, Finding};
use tierce_config::TicketConfig;
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::inventory::{Resource, expected_containment};
use tierce_executor::protection::ProtectionAssessment;
use tierce_ticket::ids::TicketId;

use super::TakeoverPolicy;
use super::event_loop::{ManagedTicket, RunnerTask};
use super::settings::PartSpec;

#[derive(Default)]
pub(super) struct ProtectionInputs {
    /// From the latest reload. Unlike other settings, an accepted risk takes effect while the
    /// ticket runs.
    pub(super) ticket_configs: HashMap<String, TicketConfig>,
    /// The ledger decides takeovers, so its policies override those of the file.
    pub(super) ledger_policies: BTreeMap<TicketId, TakeoverPolicy>,
    /// The resources in force under each ticket, as of their last action.
    resources: HashMap<String, Vec<Resource>>,
}

impl RunnerTask {
    /// Queries the executor for the containment of a ticket's resources. Returns true if it
    /// changed.
    pub(super) fn refresh_containment(&mut self, index: usize) -> bool {
        let settings = &self.tickets[index].settings;
        let classify = |kind: &PartSpec| {
            let PartSpec::Resource(spec) = kind else { return None };
            let expected = expected_containment(&spec.agent.to_string(), spec.contained);
            let mut resource = Resource::new(&spec.id, expected);
            resource.apply_observation(self.executor.containment(spec));
            Some(resource)
        };
        let resources: Vec<_> = settings.part_specs.iter().filter_map(classify).collect();
        self.protection_inputs.resources.insert(settings.name.clone(), resources.clone())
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
            policy.regrant = ledger_policy.regrant;
        }
        let cluster = self.site_monitor.inventory(name);
        let local = inputs.resources.get(name).into_iter().flatten();
        let resources = local.chain(cluster.into_iter().flat_map(|cluster| &cluster.resources));
        let mut inventory = ticket.build_inventory(resources.cloned());
        inventory.lacks_bpf =
            tierce_containment::lacks_bpf() || cluster.is_some_and(|cluster| cluster.lacks_bpf);
        if let Some(cluster) = cluster.filter(|_| !ticket.has_freeze_policy()) {
            inventory.stop_chain_duration = cluster.stop_chain_duration;
            inventory.unmonitored_units.clone_from(&cluster.unmonitored_units);
        }
        ProtectionAssessment { policy, inventory }
    }

    /// Does nothing before the first readiness report, which must wait for the ledger's tickets.
    pub(super) fn refresh_readiness(&mut self) {
        if self.reported_readiness.is_some() {
            self.report_readiness();
        }
    }

    /// Adds a finding for each ticket whose uncontained resources need a choice by the operator
    /// (C5). It replaces the configuration findings of individual nodes for that ticket.
    pub(super) fn add_uncontained_findings(&self, findings: &mut Vec<Finding>) {
        for entry in &self.tickets {
            let mut assessment = self.assess_protection(entry);
            // A standby stops adopted resources itself. Advising a revoke would only stop the
            // holder's service.
            if !entry.machine.should_run() {
                let adopted = Containment::Uncontained(UncontainedReason::Adopted);
                assessment.inventory.resources.retain(|resource| resource.containment != adopted);
            }
            let Some(mut finding) = assessment.missing_safeguard_finding() else { continue };
            if assessment.grant_refusal().is_some() {
                finding.text.insert_str(0, "it refuses new grants, because ");
            }
            findings.retain(|other| other.cause != Cause::Config || other.ticket != finding.ticket);
            findings.push(finding);
        }
    }
}
