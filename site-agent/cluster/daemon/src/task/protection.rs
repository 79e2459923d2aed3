//! Checks that each resource in the CIB is contained, or has another safeguard against outliving
//! its lease (C5). The check uses this node's settings and what it observes of the running
//! resources.

use tierce_cib::patch::apply;
use tierce_cib::version::Version;
use tierce_cib::views::teardown::{DEFAULT_SERVICE_TIMEOUT, TIMEOUT_NODE_ATTRIBUTE_PREFIX};
use tierce_cib::xml::Document;
use tierce_containment::Registry;
use tierce_coordinator::{ChangeError, Consequence};
use tierce_executor::containment::{Containment, UncontainedReason};
use tierce_executor::protection::ProtectionAssessment;
use tierce_executor::{Action, ResourceSpec};

use super::NodeTask;
use crate::findings::{
    BPF_UNAVAILABLE_ATTR, ClusterManager, LAST_RESORT_ATTR, UNCONTAINED_RESOURCE_ATTR_PREFIX,
    UNPROTECTED_RESOURCE_ATTR,
};
use crate::inventory::{
    assess_protection_policies, resources_expected_to_be_contained, systemd_resources,
};

/// The inputs of the periodic protection check that depend only on the CIB's configuration and the
/// node's settings. They are recomputed when either changes.
#[derive(Default)]
pub(super) struct ProtectionCache {
    /// The `admin_epoch` and `epoch` of the cached configuration.
    cib_epochs: Option<(u64, u64)>,
    assessments: Vec<ProtectionAssessment>,
    resources_expected_to_be_contained: Vec<ResourceSpec>,
    systemd_units: Vec<ResourceSpec>,
}

impl NodeTask {
    fn assess_protection(&self, cib: &Document) -> Vec<ProtectionAssessment> {
        assess_protection_policies(cib, ClusterManager::Tierce, &self.settings.ticket_policies)
    }

    /// Lists the resources that would lose their protection, and the warnings that would arise, if
    /// `new` replaced the current configuration.
    pub(super) fn predict_protection_losses(&self, new: &Document) -> Vec<Consequence> {
        let mut consequences = Vec::new();
        for (old, new) in
            self.assess_protection(self.node.cib()).iter().zip(self.assess_protection(new))
        {
            consequences.extend(new.newly_unprotected_finding(old).map(Consequence::Uncontained));
            consequences.extend(
                new.most_severe_warning().filter(|_| new != *old).map(Consequence::Warning),
            );
        }
        consequences
    }

    /// Refuses a configuration that leaves an additional resource unprotected, even with `force`.
    pub(super) fn refuse_cib_losing_protection(&self, new: &Document) -> Result<(), ChangeError> {
        let mut consequences = self.predict_protection_losses(new);
        consequences.retain(Consequence::blocks_forced_push);
        if consequences.is_empty() {
            Ok(())
        } else {
            Err(ChangeError::BlockingConsequences(consequences))
        }
    }

    /// Runs `refuse_cib_losing_protection` on the CIB that the patchset in `text` would produce.
    /// Returns `Ok` if the patchset does not apply, because the coordinator rejects it later
    /// anyway.
    pub(super) fn refuse_patch_losing_protection(&self, text: &str) -> Result<(), ChangeError> {
        let new = Document::parse(text).ok().and_then(|patch| apply(self.node.cib(), &patch).ok());
        new.map_or(Ok(()), |new| self.refuse_cib_losing_protection(&new))
    }

    /// Returns the node attributes that tell the scheduler which systemd units need longer than the
    /// default timeout to start or stop. Values are in milliseconds.
    pub(super) fn systemd_unit_timeout_attributes(&self) -> Vec<(String, String)> {
        let attribute = |spec: &ResourceSpec, action: Action| {
            let timeout = self.action_executor.executor.unit_action_timeout(spec, action)?;
            let name = format!("{TIMEOUT_NODE_ATTRIBUTE_PREFIX}{action}-{}", spec.id);
            (timeout > DEFAULT_SERVICE_TIMEOUT).then(|| (name, timeout.as_millis().to_string()))
        };
        let start_and_stop = |spec| [attribute(spec, Action::Start), attribute(spec, Action::Stop)];
        self.health
            .protection_cache
            .systemd_units
            .iter()
            .flat_map(start_and_stop)
            .flatten()
            .collect()
    }

    /// Returns the node attributes through which the active agent learns of this node's uncontained
    /// resources, its guard's last resort and missing BPF support.
    pub(super) fn protection_attributes(&mut self) -> Vec<(String, String)> {
        let cib = self.node.cib();
        let epochs = Version::from_element(cib.root())
            .ok()
            .map(|version| (version.admin_epoch, version.epoch));
        if self.health.protection_cache.cib_epochs != epochs
            && !self.settings.ticket_policies.is_empty()
        {
            let (assessments, contained) =
                (self.assess_protection(cib), resources_expected_to_be_contained(cib));
            self.health.protection_cache = ProtectionCache {
                cib_epochs: epochs,
                assessments,
                resources_expected_to_be_contained: contained,
                systemd_units: systemd_resources(cib),
            };
        }
        let cache = &self.health.protection_cache;
        let registry = Registry::new(&self.action_executor.executor.settings().process_owner_id);
        // The registry lists a resource as uncontained if systemd did not answer the containment
        // check after the resource's start. The guard relies on the registry, so such a resource is
        // reported as uncontained here too.
        let is_unverified = |id: &str| {
            !self.in_flight_operations.is_activating_resource(id)
                && matches!(
                    registry.load_enrolled_resource(id),
                    Ok(Some(member)) if !member.is_contained
                )
        };
        let escaped = cache.resources_expected_to_be_contained.iter().filter_map(|spec| {
            // For a running resource, use its definition from the time of its start rather than the
            // current one in the CIB, because the guard does the same.
            let started = self
                .running_resources
                .find_record(&spec.id)
                .and_then(|record| record.to_spec().ok());
            let observed =
                self.action_executor.executor.containment(started.as_ref().unwrap_or(spec));
            let reason = match observed {
                Containment::Uncontained(reason) => reason,
                Containment::Assumed if is_unverified(&spec.id) => UncontainedReason::Adopted,
                _ => return None,
            };
            Some((
                format!("{UNCONTAINED_RESOURCE_ATTR_PREFIX}{}", spec.id),
                serde_json::to_string(&reason).ok()?,
            ))
        });
        let missing =
            cache.assessments.iter().find_map(ProtectionAssessment::missing_safeguard_finding);
        let missing = missing.and_then(|finding| serde_json::to_string(&finding).ok());
        let bpf = tierce_containment::lacks_bpf().then(|| "refused".to_owned());
        let has_guard = self.guard.is_some()
            && !self.settings.ticket_policies.is_empty()
            && !self.may_have_unguarded_resources();
        let last_resort = has_guard.then(|| self.settings.guard.last_resort.to_string());
        let others = [
            (LAST_RESORT_ATTR, last_resort),
            (UNPROTECTED_RESOURCE_ATTR, missing),
            (BPF_UNAVAILABLE_ATTR, bpf),
        ]
        .into_iter();
        escaped.chain(others.filter_map(|(name, value)| Some((name.to_owned(), value?)))).collect()
    }
}
