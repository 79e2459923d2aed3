//! Derives from the configuration what [`tierce_executor::protection`] needs to judge whether a
//! ticket's resources could keep running after its lease has ended.

use std::time::Duration;

use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::inventory::{
    DATA_STORE_RESOURCE_ID, Inventory, Resource, expected_containment, is_systemd_unit,
};
use tierce_executor::protection::{
    ALL_RESOURCES_WILDCARD, ProtectionAssessment, ProtectionPolicy, needs_stop_action,
};

use crate::check::ConfigChecker;
use crate::{Config, DataDriver, ResourceConfig, Span, TicketConfig};

impl Config {
    /// Uses the configured `mode` and `regrant`, which may differ from the values in the ledger.
    pub fn protection_policy(&self, ticket: &TicketConfig) -> ProtectionPolicy {
        ProtectionPolicy {
            ticket: ticket.name.clone(),
            mode: ticket.mode,
            regrant: ticket.regrant,
            has_reset_last_resort: self.effective_last_resort().resets_machine(),
            accepted_uncontained: ticket.accept_uncontained.clone(),
            stop_budget: ticket.stop_budget.unwrap_or(Span(self.timing().stop_budget)),
        }
    }

    pub fn protection_policies(&self) -> Vec<ProtectionPolicy> {
        self.tickets.iter().map(|ticket| self.protection_policy(ticket)).collect()
    }

    /// Covers only the resources in the config file. Those of a multi-node site are in its CIB.
    pub fn assess_protection(&self, ticket: &TicketConfig) -> ProtectionAssessment {
        let classify =
            |r: &ResourceConfig| Resource::new(&r.id, expected_containment(&r.agent, r.contained));
        let inventory = ticket.build_resource_inventory(ticket.resources.iter().map(classify));
        ProtectionAssessment { policy: self.protection_policy(ticket), inventory }
    }
}

impl TicketConfig {
    /// Builds the ticket's inventory from `resources`, whose containment the caller has determined.
    /// Adds the ticket's database as a resource, and sums up the stop timeouts. With the `freeze`
    /// policy, every resource counts as uncontained.
    pub fn build_resource_inventory(&self, resources: impl Iterator<Item = Resource>) -> Inventory {
        let primary = self.data.iter().map(|data| match data.driver {
            _ if data.is_drbd() => Containment::Uncontained(UncontainedReason::BlockDevice),
            DataDriver::Builtin(..) => Containment::SelfProtected,
            DataDriver::Custom(_) => Containment::Uncontained(UncontainedReason::PromotionOnly),
        });
        let primary = primary.map(|containment| Resource::new(DATA_STORE_RESOURCE_ID, containment));
        let mut resources: Vec<_> = primary.chain(resources).collect();
        if self.has_freeze_policy() {
            for resource in &mut resources {
                resource.containment = Containment::Uncontained(UncontainedReason::FreezePolicy);
            }
        }
        let timeouts = resources.iter().filter(|r| needs_stop_action(r)).filter_map(|resource| {
            Some(self.resources.iter().find(|r| r.id == resource.id)?.stop_timeout?.0)
        });
        let is_unmonitored = |r: &&ResourceConfig| {
            r.monitor_interval == Some(Span(Duration::ZERO)) && is_systemd_unit(&r.agent)
        };
        let unmonitored_units =
            self.resources.iter().filter(is_unmonitored).map(|r| r.id.clone()).collect();
        Inventory {
            lacks_bpf: false,
            unmonitored_units,
            drbd_resources: Vec::new(),
            stop_chain_duration: timeouts.fold(Duration::ZERO, Duration::saturating_add),
            resources,
        }
    }
}

impl ConfigChecker {
    /// Warns of resources that could outlive the ticket's lease, and of unknown names in
    /// `accept-uncontained`. Neither is an error, because an error would prevent a restarted agent
    /// from loading its configuration.
    pub(crate) fn warn_of_resources_outliving_lease(
        &mut self,
        config: &Config,
        ticket: &TicketConfig,
        location: &str,
    ) {
        let assessment = config.assess_protection(ticket);
        if let Some(finding) = assessment.most_severe_warning() {
            self.report_warning(location, finding.text, finding.remedy);
        }
        for name in &ticket.accept_uncontained {
            let is_known = assessment.inventory.resources.iter().any(|r| r.id == *name);
            if !is_known && name != ALL_RESOURCES_WILDCARD && !self.is_multi_node {
                let message = format!("`{name}` is not a resource of this ticket");
                self.report_warning(
                    &format!("{location}, accept-uncontained"),
                    message,
                    "correct or remove it",
                );
            }
        }
    }
}
