//! Derives from the file what [`tierce_executor::protection`] judges.

use std::time::Duration;

use tierce_executor::containment::{Containment, Reason};
use tierce_executor::inventory::{Inventory, PRIMARY, Resource, expected_containment, is_unit};
use tierce_executor::protection::{ACCEPT_ALL, Assessment, ProtectionPolicy, needs_stop_action};

use crate::check::Checker;
use crate::{Config, DataDriver, ResourceConfig, Span, TicketConfig};

impl Config {
    /// The file's choices for a ticket. The ledger's mode and regrant may differ from them.
    pub fn protection_policy(&self, ticket: &TicketConfig) -> ProtectionPolicy {
        ProtectionPolicy {
            ticket: ticket.name.clone(),
            mode: ticket.mode,
            regrant: ticket.regrant,
            resets: self.last_resort().resets_machine(),
            accepted: ticket.accept_uncontained.clone(),
            stop_budget: ticket.stop_budget.unwrap_or(Span(self.timing().stop_budget)),
        }
    }

    /// The [`Self::protection_policy`] of each ticket.
    pub fn protection_policies(&self) -> Vec<ProtectionPolicy> {
        self.tickets.iter().map(|ticket| self.protection_policy(ticket)).collect()
    }

    /// Judges the resources that the file lists under a ticket. A cluster's are in its CIB.
    pub fn assess(&self, ticket: &TicketConfig) -> Assessment {
        let expected =
            |r: &ResourceConfig| Resource::new(&r.id, expected_containment(&r.agent, r.contained));
        let inventory = ticket.inventory(ticket.resources.iter().map(expected));
        Assessment { policy: self.protection_policy(ticket), inventory }
    }
}

impl TicketConfig {
    /// Completes classified `resources` with the ticket's data, loss policy and stop timeouts.
    pub fn inventory(&self, resources: impl Iterator<Item = Resource>) -> Inventory {
        let primary = self.data.iter().map(|data| match data.driver {
            DataDriver::Shipped(..) => Containment::SelfProtected,
            DataDriver::Custom(_) => Containment::Uncontained(Reason::Promotion),
        });
        let primary = primary.map(|containment| Resource::new(PRIMARY, containment));
        let mut resources: Vec<_> = primary.chain(resources).collect();
        if self.freezes() {
            for resource in &mut resources {
                resource.containment = Containment::Uncontained(Reason::FreezePolicy);
            }
        }
        let timeouts = resources.iter().filter(|r| needs_stop_action(r)).filter_map(|resource| {
            Some(self.resources.iter().find(|r| r.id == resource.id)?.stop_timeout?.0)
        });
        let is_unmonitored = |r: &&ResourceConfig| {
            r.monitor_interval == Some(Span(Duration::ZERO)) && is_unit(&r.agent)
        };
        let unmonitored_units =
            self.resources.iter().filter(is_unmonitored).map(|r| r.id.clone()).collect();
        Inventory {
            lacks_bpf: false,
            unmonitored_units,
            stop_chain: timeouts.fold(Duration::ZERO, Duration::saturating_add),
            resources,
        }
    }
}

impl Checker {
    /// A missing choice is no error here, because a restarted agent must still load its file.
    pub(crate) fn protection(&mut self, config: &Config, ticket: &TicketConfig, place: &str) {
        let assessment = config.assess(ticket);
        if let Some(finding) = assessment.warning() {
            self.warn(place, finding.text, finding.next);
        }
        for name in &ticket.accept_uncontained {
            let is_known = assessment.inventory.resources.iter().any(|r| r.id == *name);
            if !is_known && name != ACCEPT_ALL && !self.cluster {
                let what = format!("`{name}` is no resource of this ticket");
                self.warn(&format!("{place}, accept-uncontained"), what, "correct or remove it");
            }
        }
    }
}
