//! Confines the systemd units that Pacemaker starts.
//!
//! Pacemaker does not announce a start. So a unit gets its start permit, slice and egress rule in
//! advance, on each node that may run it, and is observed afterwards. The executor's ordinary stop
//! action undoes these preparations.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tierce_containment::{Cgroup, EnrolledResource};

use super::Executor;
use crate::Result;
use crate::containment::{CgroupEscape, ContainmentObservation, UncontainedReason};
use crate::limits::{PACEMAKER_UNIT_MONITOR_TIMEOUT, SYSTEMD_RESPONSE_TIMEOUT};
use crate::membership::RegistryMembership;
use crate::outcome::Status;
use crate::record::ResourceRecord;
use crate::spec::{Action, ActionContext, ResourceSpec};
use crate::systemd::{IdleUnitMarker, grant_permit, revoke_permit};

impl Executor {
    pub fn is_systemd_unit(&self, record: &ResourceRecord) -> bool {
        self.unit_name_for_record(record).is_some()
    }

    fn unit_name_for_record(&self, record: &ResourceRecord) -> Option<String> {
        self.settings().agent_unit_name(&record.agent.parse().ok()?)
    }

    /// The permit holds while the leases of the record's tickets are valid. Does not wait for
    /// systemd.
    ///
    /// # Errors
    ///
    /// Fails if the permit cannot be written.
    pub fn permit_unit_start(&self, record: &ResourceRecord) -> Result<()> {
        let Some(unit) = self.unit_name_for_record(record) else { return Ok(()) };
        Ok(grant_permit(&unit, &self.settings().process_owner_id, &record.tickets)?)
    }

    /// Revokes the unit's permit, and returns `true` if the unit needs no further stop. Bypasses
    /// systemd, whose delays must not cause a reset on a node where the unit is not running.
    pub(super) async fn revoke_permit_and_withdraw_if_idle(&self, spec: &ResourceSpec) -> bool {
        let Some(unit) = self.settings().agent_unit_name(&spec.agent) else { return false };
        revoke_permit(&unit);
        if !IdleUnitMarker::is_set(&unit) {
            return false;
        }
        let membership = RegistryMembership::new(self.settings(), spec);
        let Some(member) = membership.load_registry_entry() else { return true };
        member.cgroup.as_ref().is_some_and(|cgroup| matches!(cgroup.is_populated(), Ok(false)))
            && super::stop::close_connections(&member, Duration::ZERO).await.is_ok()
            && membership.withdraw(false).is_ok()
    }

    /// Returns `true` if a probe finds the resource stopped. Unlike `run`, this keeps its record
    /// and its start permit, because Pacemaker may start it again.
    pub async fn probe_finds_stopped(&self, record: &ResourceRecord) -> bool {
        let Ok(spec) = record.to_spec() else { return false };
        let context = ActionContext {
            is_probe: true,
            timeout: Some(PACEMAKER_UNIT_MONITOR_TIMEOUT),
            ..ActionContext::default()
        };
        let probe = async {
            self.run_script_or_unit_action(&spec, Action::Monitor, &context, pin!(pending())).await
        };
        Box::pin(probe).await.status == Status::NotRunning
    }

    /// Observes a unit's containment. While `may_start` returns `true`, also prepares the unit's
    /// next start. The caller must make `may_start` return `false` before it begins any stop.
    ///
    /// # Errors
    ///
    /// Fails if the record is invalid, or the permit or the registry cannot be written. The guard
    /// may then be unaware of the unit.
    pub async fn observe_and_prepare_unit(
        &self,
        record: &ResourceRecord,
        may_start: impl Fn() -> bool,
    ) -> Result<()> {
        let (spec, Some(unit)) = (&record.to_spec()?, self.unit_name_for_record(record)) else {
            return Ok(());
        };
        let membership = RegistryMembership::new(self.settings(), spec);
        let observe = async {
            let escape = self
                .observe_unit_cgroup(spec, SYSTEMD_RESPONSE_TIMEOUT)
                .await
                .and_then(|unit| unit.escape);
            ContainmentObservation { escape, ..membership.default_observation() }
        };
        if !may_start() {
            let observation = observe.await;
            if membership.load_registry_entry().is_none() && !membership.has_kill_proof() {
                membership.save_observation(observation);
            }
            return Ok(());
        }
        self.permit_unit_start(record)?;
        let cgroup = self.prepare_parent_cgroup(spec, &record.tickets).await.ok();
        let context = ActionContext {
            timeout: Some(PACEMAKER_UNIT_MONITOR_TIMEOUT),
            ..ActionContext::default()
        };
        let monitor = async {
            self.run_script_or_unit_action(spec, Action::Monitor, &context, pin!(pending())).await
        };
        let marker = IdleUnitMarker::open(&unit);
        let status = self.0.systemd.monitor_and_update_baseline(&unit, Box::pin(monitor)).await;
        marker.set(status == Status::NotRunning && cgroup.is_some());
        if status == Status::NotRunning || membership.load_registry_entry().is_none() {
            let observation = observe.await;
            if may_start() {
                enroll_unobserved_unit(membership, record, cgroup, observation)?;
            }
        } else if may_start() {
            membership.set_tickets(&record.tickets)?;
        }
        if status.is_running() && may_start() {
            self.reclassify_containment(spec, true, SYSTEMD_RESPONSE_TIMEOUT).await?;
        }
        Ok(())
    }
}

/// The unit gets its egress rule at once. Unless it is declared contained, it counts as contained
/// only once it has been seen running.
fn enroll_unobserved_unit(
    membership: RegistryMembership<'_>,
    record: &ResourceRecord,
    cgroup: Option<Cgroup>,
    mut observation: ContainmentObservation,
) -> Result<()> {
    // An idle unit cannot have caused a new mount, address or session.
    observation.escape.take_if(|escape| {
        matches!(escape, CgroupEscape::Mount | CgroupEscape::Address | CgroupEscape::NewSession)
    });
    observation.obstacle = cgroup.is_none().then_some(UncontainedReason::NoCgroups);
    let member = membership.build_registry_entry(&record.tickets, cgroup, observation);
    let is_contained = member.is_contained && record.contained.is_some();
    let needs_egress_rule =
        member.needs_egress_rule || membership.tolerates_egress_rule(observation);
    Ok(membership
        .enroll(&EnrolledResource { needs_egress_rule, is_contained, ..member }, observation)?)
}
