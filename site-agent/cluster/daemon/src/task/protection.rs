//! Checks the resources of the CIB against this node's settings and observations (C5).

use tierce_cib::patch::apply;
use tierce_cib::version::Version;
use tierce_cib::views::teardown::{SERVICE_TIMEOUT, TIMEOUT_ATTRIBUTE_PREFIX};
use tierce_cib::xml::Document;
use tierce_containment::Registry;
use tierce_coordinator::{ChangeError, Consequence};
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::protection::ProtectionAssessment;
use tierce_executor::{Action, ResourceSpec};

use super::NodeTask;
use crate::findings::{
    BPF_FAULT_ATTR, ClusterManager, LAST_RESORT_ATTR, PROTECTION_FAULT_ATTR,
    UNCONTAINED_FAULT_PREFIX,
};
use crate::inventory::{assess_protection, contained_resources, systemd_resources};

/// Derived from the CIB and the node's settings, and recomputed when either changes.
#[derive(Default)]
pub(super) struct ProtectionCache {
    /// The `admin_epoch` and `epoch` of the cached configuration.
    epochs: Option<(u64, u64)>,
    assessments: Vec<ProtectionAssessment>,
    contained_resources: Vec<ResourceSpec>,
    systemd_units: Vec<ResourceSpec>,
}

impl NodeTask {
    fn assess_protection(&self, cib: &Document) -> Vec<ProtectionAssessment> {
        assess_protection(cib, ClusterManager::Tierce, &self.settings.ticket_policies)
    }

    /// Lists the protection regressions and new warnings of `new`, relative to the live
    /// configuration.
    pub(super) fn protection_consequences(&self, new: &Document) -> Vec<Consequence> {
        let mut consequences = Vec::new();
        for (old, new) in
            self.assess_protection(self.node.cib()).iter().zip(self.assess_protection(new))
        {
            consequences.extend(new.regression_from(old).map(Consequence::Uncontained));
            consequences.extend(
                new.most_severe_warning().filter(|_| new != *old).map(Consequence::Warning),
            );
        }
        consequences
    }

    /// Refuses a configuration that leaves an additional resource unprotected, even with `force`.
    pub(super) fn check_push(&self, new: &Document) -> Result<(), ChangeError> {
        let mut consequences = self.protection_consequences(new);
        consequences.retain(Consequence::blocks_forced_push);
        if consequences.is_empty() {
            Ok(())
        } else {
            Err(ChangeError::BlockingConsequences(consequences))
        }
    }

    /// Runs `check_push` on the patched CIB. A patch that does not apply passes, because the
    /// coordinator refuses it.
    pub(super) fn check_patch(&self, text: &str) -> Result<(), ChangeError> {
        let new = Document::parse(text).ok().and_then(|patch| apply(self.node.cib(), &patch).ok());
        new.map_or(Ok(()), |new| self.check_push(&new))
    }

    /// The node attributes that tell the scheduler which units need more than its default timeout.
    pub(super) fn unit_timeout_attributes(&self) -> Vec<(String, String)> {
        let attribute = |spec: &ResourceSpec, action: Action| {
            let timeout = self.resource_agents.executor.unit_action_timeout(spec, action)?;
            let name = format!("{TIMEOUT_ATTRIBUTE_PREFIX}{action}-{}", spec.id);
            (timeout > SERVICE_TIMEOUT).then(|| (name, timeout.as_millis().to_string()))
        };
        let start_and_stop = |spec| [attribute(spec, Action::Start), attribute(spec, Action::Stop)];
        self.health.protection.systemd_units.iter().flat_map(start_and_stop).flatten().collect()
    }

    /// Reports uncontained resources, the guard's last resort and missing BPF support to the active
    /// agent.
    pub(super) fn protection_attributes(&mut self) -> Vec<(String, String)> {
        let cib = self.node.cib();
        let epochs = Version::from_element(cib.root())
            .ok()
            .map(|version| (version.admin_epoch, version.epoch));
        if self.health.protection.epochs != epochs && !self.settings.ticket_policies.is_empty() {
            let (assessments, contained) = (self.assess_protection(cib), contained_resources(cib));
            self.health.protection = ProtectionCache {
                epochs,
                assessments,
                contained_resources: contained,
                systemd_units: systemd_resources(cib),
            };
        }
        let cache = &self.health.protection;
        let registry = Registry::new(&self.resource_agents.executor.settings().owner);
        // If systemd did not respond after the start, the guard does not assume that the resource
        // is contained.
        let is_unverified = |id: &str| {
            !self.in_flight.has_activation(id)
                && matches!(registry.load_member(id), Ok(Some(member)) if !member.is_contained)
        };
        let escaped = cache.contained_resources.iter().filter_map(|spec| {
            // Prefer the declaration with which the resource started, because the guard uses that
            // one.
            let started =
                self.running.find_record(&spec.id).and_then(|record| record.to_spec().ok());
            let observed =
                self.resource_agents.executor.containment(started.as_ref().unwrap_or(spec));
            let reason = match observed {
                Containment::Uncontained(reason) => reason,
                Containment::Assumed if is_unverified(&spec.id) => UncontainedReason::Adopted,
                _ => return None,
            };
            Some((
                format!("{UNCONTAINED_FAULT_PREFIX}{}", spec.id),
                serde_json::to_string(&reason).ok()?,
            ))
        });
        let missing =
            cache.assessments.iter().find_map(ProtectionAssessment::missing_safeguard_finding);
        let missing = missing.and_then(|finding| serde_json::to_string(&finding).ok());
        let bpf = tierce_containment::lacks_bpf().then(|| "refused".to_owned());
        let has_guard = self.guard.is_some()
            && !self.settings.ticket_policies.is_empty()
            && !self.has_unknown_resources();
        let last_resort = has_guard.then(|| self.settings.guard.last_resort.to_string());
        let others = [
            (LAST_RESORT_ATTR, last_resort),
            (PROTECTION_FAULT_ATTR, missing),
            (BPF_FAULT_ATTR, bpf),
        ]
        .into_iter();
        escaped.chain(others.filter_map(|(name, value)| Some((name.to_owned(), value?)))).collect()
    }
}
