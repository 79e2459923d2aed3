//! A resource's entry in the registry of `tierce-containment`, and the observations behind it.
//!
//! Both are stored on tmpfs, because the guard's stop command and a restarted daemon must come to
//! the same result. The guard does not reset the machine if all registry members of a ticket are
//! contained and have empty cgroups. So every resource that may run must be a member, even if it
//! has no cgroup.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_containment::{Cgroup, EnrolledResource, Error, Registry, ReplicaContainment};
use tierce_sys::clock::boottime;
use tierce_sys::fs::AtomicWrite;

use crate::containment::{
    CgroupEscape, Containment, ContainmentObservation, UncontainedReason, classify_containment,
    is_self_protected,
};
use crate::limits::KILL_PROOF_LIFETIME;
use crate::settings::Settings;
use crate::spec::{AgentClass, ResourceSpec};

/// Relative to `HA_RSCTMP`.
const OBSERVATION_DIR: &str = "tierce-observed";
/// These built-in agents are not enrolled, because they never require a machine reset: their
/// effects expire with the lease, or the next holder supersedes them.
const ENDPOINT_AGENT_TYPES: [&str; 6] = ["bgp", "dns", "drain", "gate", "ospf", "vip"];

static KERNEL_SUPPORT: KernelSupport = KernelSupport { is_confirmed: AtomicBool::new(false) };

/// Caches only a success, because a probe also fails while memory or file descriptors are short.
#[derive(Default)]
struct KernelSupport {
    is_confirmed: AtomicBool,
}

impl KernelSupport {
    fn find_obstacle(&self, probe: fn() -> Result<(), Error>) -> Option<UncontainedReason> {
        if self.is_confirmed.load(Ordering::Relaxed) {
            return None;
        }
        let obstacle = match probe() {
            Ok(()) => None,
            Err(Error::Bpf(_)) => {
                (!tierce_containment::lacks_bpf()).then_some(UncontainedReason::NoEgressRule)
            }
            Err(_) => Some(UncontainedReason::NoCgroups),
        };
        self.is_confirmed.store(obstacle.is_none(), Ordering::Relaxed);
        obstacle
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ContainmentEvidence {
    Observed(ContainmentObservation),
    /// The `CLOCK_BOOTTIME` at which the empty cgroup proved the stop.
    Killed(Duration),
}

#[derive(Clone, Copy)]
pub(crate) struct RegistryMembership<'a> {
    settings: &'a Settings,
    spec: &'a ResourceSpec,
    pub(crate) registry: Registry,
}

impl<'a> RegistryMembership<'a> {
    pub(crate) fn new(settings: &'a Settings, spec: &'a ResourceSpec) -> Self {
        Self { settings, spec, registry: Registry::new(&settings.process_owner_id) }
    }

    /// Enrollment needs root, and the built-in endpoint agents are exempt.
    pub(crate) fn can_enroll(self) -> bool {
        let agent = &self.spec.agent;
        Registry::is_available()
            && !(is_self_protected(agent) && ENDPOINT_AGENT_TYPES.contains(&&*agent.agent_type))
    }

    /// An unreadable entry also gives `None`. That is safe, because a resource without an entry is
    /// stopped by its stop action, not by a cgroup kill.
    pub(crate) fn load_registry_entry(self) -> Option<EnrolledResource> {
        self.registry.load_enrolled_resource(&self.spec.id).ok().flatten()
    }

    /// Returns `true` if the lease of one of the resource's tickets requires its stop now.
    pub(crate) fn is_lease_ending(self) -> bool {
        let tickets = self.load_registry_entry().into_iter().flat_map(|entry| entry.tickets);
        let mut leases = tickets.filter_map(|name| self.registry.ticket_dir(&name).read_lease());
        leases.any(|lease| lease.stop_at <= boottime())
    }

    /// Returns `true` if each of the resource's tickets has a published lease, even an expired one.
    pub(crate) fn has_leases(self) -> bool {
        self.load_registry_entry().is_some_and(|entry| {
            entry.tickets.iter().all(|name| self.registry.ticket_dir(name).read_lease().is_some())
        })
    }

    pub(crate) fn is_declared_contained(self) -> bool {
        self.spec.declared_contained == Some(true)
    }

    pub(crate) fn default_observation(self) -> ContainmentObservation {
        let is_unit = self.settings.agent_unit_name(&self.spec.agent).is_some();
        ContainmentObservation { is_unit, ..ContainmentObservation::default() }
    }

    /// A resource that lacks a registry entry or a stored observation counts as found running
    /// outside its cgroup (`Adopted`).
    pub(crate) fn load_observation(self) -> ContainmentObservation {
        match self.load_containment_evidence() {
            Some(ContainmentEvidence::Observed(observation))
                if self.load_registry_entry().is_some() =>
            {
                observation
            }
            _ => ContainmentObservation {
                obstacle: Some(UncontainedReason::Adopted),
                ..self.default_observation()
            },
        }
    }

    pub(crate) fn containment(self) -> Containment {
        let mut observation = self.default_observation();
        match (self.load_registry_entry(), self.load_containment_evidence()) {
            (Some(member), _) => {
                observation = self.load_observation();
                if member.is_contained && !self.registry.is_contained(&member.resource_id) {
                    observation.obstacle = Some(UncontainedReason::NoEgressRule);
                }
            }
            (None, Some(ContainmentEvidence::Observed(last))) => observation.escape = last.escape,
            (None, _) => {}
        }
        observation.obstacle = KERNEL_SUPPORT
            .find_obstacle(tierce_containment::check_kernel_support)
            .or(observation.obstacle);
        classify_containment(&self.spec.agent, self.spec.declared_contained, &observation)
    }

    /// Returns `false` if this uncontained resource may need the network to stop after the lease
    /// has expired, as an NFS mount does.
    pub(crate) fn tolerates_egress_rule(self, observation: ContainmentObservation) -> bool {
        self.spec.declared_contained != Some(false)
            && self.spec.agent.agent_type != "Filesystem"
            && observation.escape != Some(CgroupEscape::Mount)
    }

    pub(crate) fn build_registry_entry(
        self,
        tickets: &[String],
        cgroup: Option<Cgroup>,
        observation: ContainmentObservation,
    ) -> EnrolledResource {
        let ResourceSpec { id, agent, declared_contained: declared, .. } = self.spec;
        let is_contained =
            cgroup.is_some() && classify_containment(agent, *declared, &observation).is_contained();
        // A socket unit needs the egress rule even without processes, because its connections
        // belong to its cgroup, whichever resource serves them.
        let is_socket =
            observation.is_unit && agent.agent_type.rsplit('.').next() == Some("socket");
        // An uncontained resource gets the egress rule only if it looks like a daemon. The kernel
        // sockets of a mount or of DRBD also belong to the cgroup, and a stop after the lease still
        // needs them.
        let is_daemon = self.tolerates_egress_rule(observation)
            && cgroup
                .as_ref()
                .is_some_and(|cgroup| is_socket || cgroup.is_populated().unwrap_or(false));
        let (resource, needs_egress_rule) = (id.clone(), is_contained || is_daemon);
        // A unit that relies on stop commands, such as `docker stop`, is exempt from the kill,
        // because systemd never repeats a killed stop command.
        let needs_stop_commands = match observation.escape {
            // The cgroup of an init script holds the daemon itself, so the kill is effective.
            None | Some(CgroupEscape::NoMainProcess) if agent.class != AgentClass::Systemd => false,
            escape => escape.is_some(),
        };
        let is_kill_exempt = observation.is_unit
            && declared.map_or(needs_stop_commands, |declared_contained| !declared_contained);
        EnrolledResource {
            resource_id: resource,
            tickets: tickets.to_vec(),
            cgroup,
            needs_egress_rule,
            is_contained,
            is_kill_exempt,
        }
    }

    pub(crate) fn enroll(
        self,
        member: &EnrolledResource,
        observation: ContainmentObservation,
    ) -> Result<(), Error> {
        self.save_observation(observation);
        if let Some(error) = self.registry.enroll(member)?.egress_rule_error {
            tracing::warn!(
                resource = member.resource_id,
                %error,
                "cannot confine the resource; it may send packets after the lease expires"
            );
        }
        Ok(())
    }

    /// Puts a running resource under `tickets`.
    pub(crate) fn set_tickets(self, tickets: &[String]) -> Result<(), Error> {
        let observation = self.load_observation();
        match self.load_registry_entry() {
            Some(old) => {
                self.enroll(&EnrolledResource { tickets: tickets.to_vec(), ..old }, observation)
            }
            None if tickets.is_empty() => Ok(()),
            None => {
                self.enroll(&self.build_registry_entry(tickets, None, observation), observation)
            }
        }
    }

    pub(crate) fn replica(self) -> ReplicaContainment {
        ReplicaContainment::new(self.registry, &self.spec.id)
    }

    /// A replica is an instance of a promotable clone, and gets a cgroup even without a ticket. The
    /// exceptions are systemd units, resources with `contained = false`, and resources that are
    /// already enrolled.
    pub(crate) fn needs_replica_cgroup(self) -> bool {
        self.spec.params.contains_key("CRM_meta_promoted_max")
            && self.spec.declared_contained != Some(false)
            && self.settings.agent_unit_name(&self.spec.agent).is_none()
            && self.load_registry_entry().is_none()
    }

    /// Enforces the leases of the `tickets` that the resource needs only while it is promoted.
    /// Tickets that it already needs in order to run are skipped. If none remain, the enforcement
    /// is lifted.
    pub(crate) fn set_promotion_tickets(self, tickets: &[String]) -> Result<(), Error> {
        let (replica, member) = (self.replica(), self.load_registry_entry());
        let covered = member.as_ref().map_or(&[][..], |member| &member.tickets);
        let tickets: Vec<_> = tickets.iter().filter(|t| !covered.contains(t)).cloned().collect();
        if tickets.is_empty() {
            return replica.lift_enforcement();
        }
        // Pass no cgroup if the resource is itself enrolled, because a cgroup can carry the rules
        // of only one member. For a resource without processes, such as DRBD, none is found.
        replica
            .enforce_lease(&tickets, replica.find_server_cgroup(&[]).filter(|_| member.is_none()))
            .map(drop)
    }

    /// Removes the resource from the registry. Must only be called once the stop is proven.
    pub(crate) fn withdraw(self, was_killed: bool) -> Result<(), Error> {
        // These escapes follow from the unit file, so they also hold for a stopped unit.
        let escape = self.load_observation().escape.filter(|escape| {
            matches!(escape, CgroupEscape::NotAService | CgroupEscape::NoMainProcess)
        });
        // Store the proof first: another process must always find either the member or the proof.
        if was_killed {
            self.save_containment_evidence(ContainmentEvidence::Killed(boottime()));
        }
        self.registry.withdraw(&self.spec.id)?;
        self.mark_start_finished();
        let _ = fs::remove_file(self.daemon_pids_path()); // only scripts have one
        if !self.has_kill_proof() {
            self.save_observation(ContainmentObservation { escape, ..self.default_observation() });
        }
        Ok(())
    }

    /// Returns `true` if a cgroup kill has recently proven the resource's stop.
    ///
    /// At the end of a lease, both the daemon and the guard's stop command stop each resource.
    /// Whichever comes second no longer finds the cgroup, and relies on this proof instead of
    /// waiting for the slow stop action again.
    pub(crate) fn has_kill_proof(self) -> bool {
        let is_recent = |at| (at..at + KILL_PROOF_LIFETIME).contains(&boottime());
        let evidence = self.load_containment_evidence();
        matches!(evidence, Some(ContainmentEvidence::Killed(at)) if is_recent(at))
    }

    /// The marker warns a stop in another process that a script's start may still take effect.
    pub(crate) fn mark_start_unfinished(self) {
        if let Err(error) = fs::write(self.unfinished_start_marker_path(), "") {
            tracing::warn!(%error, resource = self.spec.id, "cannot record that a start has begun");
        }
    }

    pub(crate) fn mark_start_finished(self) {
        // An error is safe to ignore, because a stale marker only causes one extra stop action.
        let _ = fs::remove_file(self.unfinished_start_marker_path());
    }

    pub(crate) fn has_unfinished_start(self) -> bool {
        self.unfinished_start_marker_path().try_exists().unwrap_or(true)
    }

    fn unfinished_start_marker_path(self) -> PathBuf {
        self.containment_evidence_path().with_file_name(format!("{}:starting", self.spec.id))
    }

    /// Records the daemons of a script: the processes whose parent is outside `cgroup`.
    pub(crate) fn record_daemon_pids(self, cgroup: &Cgroup) {
        let processes = cgroup.list_pids().unwrap_or_default();
        let is_daemon = |pid: &&i32| parent_pid(**pid).is_some_and(|p| !processes.contains(&p));
        let daemons: Vec<_> = processes.iter().filter(is_daemon).collect();
        let write = || {
            AtomicWrite::volatile().write(&self.daemon_pids_path(), serde_json::to_vec(&daemons)?)
        };
        if let Err(error) = write() {
            tracing::warn!(
                %error,
                resource = self.spec.id,
                "cannot record the resource's processes"
            );
        }
    }

    /// If a recorded daemon has exited while other processes remain, somebody may have restarted
    /// the daemon outside the cgroup. A cgroup kill then proves the stop only together with a
    /// probe.
    pub(crate) fn require_probe_if_daemon_exited(self, cgroup: &Cgroup) -> Result<(), Error> {
        if self.is_contained_script()
            && let Some(daemons) = self.load_daemon_pids()
            && let Ok(processes) = cgroup.list_pids()
            && !processes.is_empty()
            && !daemons.iter().all(|pid| processes.contains(pid))
        {
            self.registry.require_probe_for_stop_proof(&self.spec.id)?;
        }
        Ok(())
    }

    /// Returns `true` for an OCF agent or init script with `contained = true`. Such a resource
    /// needs extra checks, because anybody with a shell can start it outside its cgroup.
    pub(crate) fn is_contained_script(self) -> bool {
        let Self {
            settings, spec: ResourceSpec { agent, declared_contained: contained, .. }, ..
        } = self;
        *contained == Some(true)
            && settings
                .agent_unit_name(agent)
                .is_none_or(|unit| settings.wraps_init_script(agent, &unit))
    }

    /// Returns `true` if the start has left daemons, and their cgroup is now empty.
    pub(crate) fn have_daemons_exited(self) -> bool {
        let cgroup = self.load_registry_entry().and_then(|entry| entry.cgroup);
        self.load_daemon_pids().is_some_and(|daemons| !daemons.is_empty())
            && cgroup.is_some_and(|cgroup| matches!(cgroup.is_populated(), Ok(false)))
    }

    fn load_daemon_pids(self) -> Option<Vec<i32>> {
        serde_json::from_slice(&fs::read(self.daemon_pids_path()).ok()?).ok()
    }

    fn daemon_pids_path(self) -> PathBuf {
        self.containment_evidence_path().with_file_name(format!("{}:daemons", self.spec.id))
    }

    pub(crate) fn save_observation(self, observation: ContainmentObservation) {
        self.save_containment_evidence(ContainmentEvidence::Observed(observation));
    }

    pub(crate) fn clear_containment_evidence(self) {
        // Most resources have no such file.
        let _ = fs::remove_file(self.containment_evidence_path());
    }

    fn containment_evidence_path(self) -> PathBuf {
        let node = self.settings.node_name.replace('/', "%");
        self.settings.agent_state_dir.join(OBSERVATION_DIR).join(node).join(&self.spec.id)
    }

    fn load_containment_evidence(self) -> Option<ContainmentEvidence> {
        serde_json::from_slice(&fs::read(self.containment_evidence_path()).ok()?).ok()
    }

    fn save_containment_evidence(self, state: ContainmentEvidence) {
        let path = self.containment_evidence_path();
        let write = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            AtomicWrite::volatile().write(&path, serde_json::to_vec(&state)?)
        };
        if self.load_containment_evidence() != Some(state)
            && let Err(error) = write()
        {
            tracing::warn!(
                %error,
                path = %path.display(),
                "cannot record containment; treating the resource as uncontained"
            );
            self.clear_containment_evidence();
        }
    }
}

fn parent_pid(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_kernel_probe_is_repeated() {
        let support = KernelSupport::default();
        let obstacle = support.find_obstacle(|| Err(Error::NoCgroupHierarchy));
        assert_eq!(obstacle, Some(UncontainedReason::NoCgroups));
        assert_eq!(support.find_obstacle(|| Ok(())), None);
        assert_eq!(support.find_obstacle(|| panic!("a success must be cached")), None);
    }
}
