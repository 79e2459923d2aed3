//! Keeps the inputs of each ticket's [`Assessment`] up to date (C5).

use std::collections::{BTreeMap, HashMap};

use tierce_api::finding::{Cause, Finding};
use tierce_config::TicketConfig;
use tierce_executor::containment::{Containment, Reason};
use tierce_executor::inventory::{Resource, expected_containment};
use tierce_executor::protection::Assessment;
use tierce_ticket::entry::{Mode, Regrant};
use tierce_ticket::ids::TicketId;

use super::service::{Full, Service};
use super::settings::Work;

#[derive(Default)]
pub(super) struct ProtectionInputs {
    /// The newest file. Unlike the other settings, an accepted risk counts while the ticket runs.
    pub(super) file: HashMap<String, TicketConfig>,
    /// The ledger decides takeovers, so its policies override those of the file.
    pub(super) ledger: BTreeMap<TicketId, (Mode, Regrant)>,
    /// The resources in force under each ticket, as of their last action.
    resources: HashMap<String, Vec<Resource>>,
}

impl Service {
    /// Asks the executor about a ticket's resources. Returns true if its answer has changed.
    pub(super) fn classify_resources(&mut self, index: usize) -> bool {
        let setting = &self.full[index].setting;
        let classify = |work: &Work| {
            let Work::Resource(spec) = work else { return None };
            let expected = expected_containment(&spec.agent.to_string(), spec.contained);
            let mut resource = Resource::new(&spec.id, expected);
            resource.observe(self.executor.containment(spec));
            Some(resource)
        };
        let new: Vec<_> = setting.specs.iter().filter_map(classify).collect();
        self.protection.resources.insert(setting.name.clone(), new.clone()) != Some(new)
    }

    pub(super) fn assess(&self, full: &Full) -> Assessment {
        let (inputs, name) = (&self.protection, &full.setting.name);
        let Some(ticket) = inputs.file.get(name) else { return Assessment::default() };
        let mut policy = self.options.config.protection_policy(ticket);
        if let Some(in_force) = full.id.and_then(|id| inputs.ledger.get(&id)) {
            (policy.mode, policy.regrant) = *in_force;
        }
        let cluster = self.monitor.inventory(name);
        let local = inputs.resources.get(name).into_iter().flatten();
        let resources = local.chain(cluster.into_iter().flat_map(|cluster| &cluster.resources));
        let mut inventory = ticket.inventory(resources.cloned());
        inventory.lacks_bpf =
            tierce_containment::lacks_bpf() || cluster.is_some_and(|cluster| cluster.lacks_bpf);
        if let Some(cluster) = cluster.filter(|_| !ticket.freezes()) {
            inventory.stop_chain = cluster.stop_chain;
            inventory.unmonitored_units.clone_from(&cluster.unmonitored_units);
        }
        Assessment { policy, inventory }
    }

    /// Updates a report that has gone out. The first one must wait for the ledger's tickets.
    pub(super) fn retell_readiness(&mut self) {
        if self.told.is_some() {
            self.tell_readiness();
        }
    }

    /// Adds the missing choices to the site's findings. They replace those of single nodes.
    pub(super) fn add_missing_choices(&self, findings: &mut Vec<Finding>) {
        for full in &self.full {
            let mut assessment = self.assess(full);
            // This site stops what it has found. A revoke would only stop the holder's service.
            if !full.machine.wanted_up() {
                let adopted = Containment::Uncontained(Reason::Adopted);
                assessment.inventory.resources.retain(|resource| resource.containment != adopted);
            }
            let Some(mut finding) = assessment.missing_choice() else { continue };
            if assessment.grant_refusal().is_some() {
                finding.text.insert_str(0, "it takes no new grant, because ");
            }
            findings.retain(|other| other.cause != Cause::Config || other.ticket != finding.ticket);
            findings.push(finding);
        }
    }
}
