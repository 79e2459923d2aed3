//! Checks the resources of the CIB against this node's file and its observations (C5).

use tierce_cib::patch::apply;
use tierce_cib::version::Version;
use tierce_cib::views::endings::{SERVICE_TIMEOUT, TIMEOUT_ATTRIBUTE};
use tierce_cib::xml::Document;
use tierce_containment::Registry;
use tierce_coordinator::{Consequence, Refused};
use tierce_executor::containment::{Containment, Reason};
use tierce_executor::protection::Assessment;
use tierce_executor::{Action, ResourceSpec};

use super::Task;
use crate::concerns::{BPF_FAULT, CHOICE_FAULT, LAST_RESORT, Manager, UNCONTAINED_FAULT};
use crate::inventory::{assess, contained_resources, units};

/// What follows from one configuration under this node's file.
#[derive(Default)]
pub(super) struct ProtectionCache {
    /// The `admin_epoch` and `epoch` of that configuration.
    epochs: Option<(u64, u64)>,
    assessments: Vec<Assessment>,
    contained: Vec<ResourceSpec>,
    units: Vec<ResourceSpec>,
}

impl Task {
    fn assess(&self, cib: &Document) -> Vec<Assessment> {
        assess(cib, Manager::Tierce, &self.file.tickets)
    }

    /// What an operator should know about the protection of a new configuration.
    pub(super) fn protection_consequences(&self, new: &Document) -> Vec<Consequence> {
        let mut found = Vec::new();
        for (old, new) in self.assess(self.node.cib()).iter().zip(self.assess(new)) {
            found.extend(new.regression_from(old).map(Consequence::Uncontained));
            found.extend(new.warning().filter(|_| new != *old).map(Consequence::Warning));
        }
        found
    }

    /// Refuses a configuration that leaves another resource unprotected.
    pub(super) fn check_push(&self, new: &Document) -> Result<(), Refused> {
        let mut found = self.protection_consequences(new);
        found.retain(Consequence::refuses_force);
        if found.is_empty() { Ok(()) } else { Err(Refused::Consequences(found)) }
    }

    /// The same for a patch. The coordinator refuses one that does not apply.
    pub(super) fn check_patch(&self, text: &str) -> Result<(), Refused> {
        let new = Document::parse(text).ok().and_then(|patch| apply(self.node.cib(), &patch).ok());
        new.map_or(Ok(()), |new| self.check_push(&new))
    }

    /// The node attributes that tell the scheduler which units need more than its default timeout.
    pub(super) fn unit_timeouts(&self) -> Vec<(String, String)> {
        let attribute = |spec: &ResourceSpec, action: Action| {
            let timeout = self.agents.executor.unit_action_timeout(spec, action)?;
            let name = format!("{TIMEOUT_ATTRIBUTE}{action}-{}", spec.id);
            (timeout > SERVICE_TIMEOUT).then(|| (name, timeout.as_millis().to_string()))
        };
        let both = |spec| [attribute(spec, Action::Start), attribute(spec, Action::Stop)];
        self.health.protection.units.iter().flat_map(both).flatten().collect()
    }

    /// The node attributes that tell the acting agent what only this node knows.
    pub(super) fn protection_faults(&mut self) -> Vec<(String, String)> {
        let cib = self.node.cib();
        let epochs = Version::of(cib.root()).ok().map(|now| (now.admin_epoch, now.epoch));
        if self.health.protection.epochs != epochs && !self.file.tickets.is_empty() {
            let (assessments, contained) = (self.assess(cib), contained_resources(cib));
            self.health.protection =
                ProtectionCache { epochs, assessments, contained, units: units(cib) };
        }
        let cache = &self.health.protection;
        let registry = Registry::new(&self.agents.executor.settings().owner);
        // If systemd has not answered after a start, the guard does not share the assumption.
        let is_unverified = |id: &str| {
            !self.underway.starts(id)
                && matches!(registry.member(id), Ok(Some(member)) if !member.contained)
        };
        let escaped = cache.contained.iter().filter_map(|spec| {
            // The guard knows the declaration with which the resource has started.
            let started = self.running.record(&spec.id).and_then(|record| record.spec().ok());
            let observed = self.agents.executor.containment(started.as_ref().unwrap_or(spec));
            let reason = match observed {
                Containment::Uncontained(reason) => reason,
                Containment::Assumed if is_unverified(&spec.id) => Reason::Adopted,
                _ => return None,
            };
            Some((format!("{UNCONTAINED_FAULT}{}", spec.id), serde_json::to_string(&reason).ok()?))
        });
        let missing = cache.assessments.iter().find_map(Assessment::missing_choice);
        let missing = missing.and_then(|finding| serde_json::to_string(&finding).ok());
        let bpf = tierce_containment::lacks_bpf().then(|| "refused".to_owned());
        let has_guard =
            self.guard.is_some() && !self.file.tickets.is_empty() && !self.has_unknown_resources();
        let last_resort = has_guard.then(|| self.file.guard.last_resort.to_string());
        let others =
            [(LAST_RESORT, last_resort), (CHOICE_FAULT, missing), (BPF_FAULT, bpf)].into_iter();
        escaped.chain(others.filter_map(|(name, value)| Some((name.to_owned(), value?)))).collect()
    }
}
