//! Confines the units that another cluster manager starts.
//!
//! That manager announces no start. So a unit gets its permit, slice and egress rule beforehand, on
//! each node that may run it, and is observed afterwards. The ordinary stop takes all that back.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use tierce_containment::{Cgroup, Member};

use super::Executor;
use crate::Result;
use crate::containment::{Escape, Observation, Reason};
use crate::limits::{FOREIGN_MONITOR, SYSTEMD_ANSWER};
use crate::membership::Membership;
use crate::outcome::Status;
use crate::record::ResourceRecord;
use crate::spec::{Action, Context, ResourceSpec};
use crate::systemd::{IdleMarker, grant_permit, revoke_permit};

impl Executor {
    /// Whether systemd runs the resource.
    pub fn is_unit(&self, record: &ResourceRecord) -> bool {
        self.unit_of(record).is_some()
    }

    fn unit_of(&self, record: &ResourceRecord) -> Option<String> {
        self.settings().unit(&record.agent.parse().ok()?)
    }

    /// Lets a unit start while the leases of its tickets last. It does not wait for systemd.
    pub fn permit_unit(&self, record: &ResourceRecord) -> Result<()> {
        let Some(unit) = self.unit_of(record) else { return Ok(()) };
        Ok(grant_permit(&unit, &self.settings().owner, &record.tickets)?)
    }

    /// Ends the permit of a unit, and returns whether that is its whole stop. A busy systemd must
    /// not cost a reset on a node where the unit does not run.
    pub(super) async fn release_idle_unit(&self, spec: &ResourceSpec) -> bool {
        let Some(unit) = self.settings().unit(&spec.agent) else { return false };
        revoke_permit(&unit);
        if !IdleMarker::is_set(&unit) {
            return false;
        }
        let membership = Membership::new(self.settings(), spec);
        let Some(member) = membership.member() else { return true };
        member.cgroup.as_ref().is_some_and(|cgroup| matches!(cgroup.is_populated(), Ok(false)))
            && super::stop::close_connections(&member, Duration::ZERO).await.is_ok()
            && membership.withdraw(false).is_ok()
    }

    /// Observes a unit, and prepares its next start if `may_start`. That function must return false
    /// before a stop begins. After an error, the guard may not know the unit.
    pub async fn supervise_unit(
        &self,
        record: &ResourceRecord,
        may_start: impl Fn() -> bool,
    ) -> Result<()> {
        let (spec, Some(unit)) = (&record.spec()?, self.unit_of(record)) else { return Ok(()) };
        let membership = Membership::new(self.settings(), spec);
        let observe = async {
            let escape = self.observe_unit(spec, SYSTEMD_ANSWER).await.and_then(|unit| unit.1);
            Observation { escape, ..membership.blank_observation() }
        };
        if !may_start() {
            let observation = observe.await;
            if membership.member().is_none() && !membership.has_kill_proof() {
                membership.remember(observation);
            }
            return Ok(());
        }
        self.permit_unit(record)?;
        let cgroup = self.parent_cgroup(spec, &record.tickets).await.ok();
        let context = Context { timeout: Some(FOREIGN_MONITOR), ..Context::default() };
        let monitor =
            async { self.run_agent(spec, Action::Monitor, &context, pin!(pending())).await };
        let marker = IdleMarker::open(&unit);
        let status = self.0.systemd.track_baseline(&unit, Box::pin(monitor)).await;
        marker.set(status == Status::NotRunning && cgroup.is_some());
        if status == Status::NotRunning || membership.member().is_none() {
            let observation = observe.await;
            if may_start() {
                enroll_unobserved(membership, record, cgroup, observation)?;
            }
        } else if may_start() {
            membership.set_tickets(&record.tickets)?;
        }
        if status.is_running() && may_start() {
            self.reclassify(spec, true, SYSTEMD_ANSWER).await?;
        }
        Ok(())
    }
}

/// The unit gets its egress rule at once, but counts as contained only when it is seen running.
fn enroll_unobserved(
    membership: Membership<'_>,
    record: &ResourceRecord,
    cgroup: Option<Cgroup>,
    mut observation: Observation,
) -> Result<()> {
    // An idle unit has not caused these.
    observation
        .escape
        .take_if(|escape| matches!(escape, Escape::Mount | Escape::Address | Escape::NewSession));
    observation.obstacle = cgroup.is_none().then_some(Reason::NoCgroups);
    let member = membership.describe(&record.tickets, cgroup, observation);
    let contained = member.contained && record.contained.is_some();
    let confined = member.confined || membership.tolerates_rule(observation);
    Ok(membership.enroll(&Member { confined, contained, ..member }, observation)?)
}
