//! A resource's entry in the registry of `tierce-containment`, and the observations behind it.
//!
//! Both are on tmpfs, because the guard's stop command and the next process must come to the same
//! result. The guard spares the machine if all members of a ticket are contained and empty. So each
//! resource that may run is a member, also one without a cgroup.

use std::fs;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tierce_containment::{Cgroup, Error, Member, Registry, Replica};
use tierce_sys::clock::boottime;
use tierce_sys::fs::AtomicWrite;

use crate::containment::{Containment, Escape, Observation, Reason, classify, is_self_protected};
use crate::limits::KILL_PROOF_LIFETIME;
use crate::settings::Settings;
use crate::spec::{Class, ResourceSpec};

/// Beneath the folder for the agents' state.
const FOLDER: &str = "tierce-observed";
/// Tierce's own agents whose effects need no reset, because they end or lose with the lease.
const ENDPOINT_AGENTS: [&str; 6] = ["bgp", "dns", "drain", "gate", "ospf", "vip"];

static MACHINE_OBSTACLE: LazyLock<Option<Reason>> =
    LazyLock::new(|| match tierce_containment::probe() {
        Ok(()) => None,
        Err(Error::Bpf(_)) => (!tierce_containment::lacks_bpf()).then_some(Reason::NoRule),
        Err(_) => Some(Reason::NoCgroups),
    });

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    Observed(Observation),
    /// Its empty cgroup has proved its stop at this time since the boot.
    Killed(Duration),
}

#[derive(Clone, Copy)]
pub(crate) struct Membership<'a> {
    settings: &'a Settings,
    spec: &'a ResourceSpec,
    pub(crate) registry: Registry,
}

impl<'a> Membership<'a> {
    pub(crate) fn new(settings: &'a Settings, spec: &'a ResourceSpec) -> Self {
        Self { settings, spec, registry: Registry::new(&settings.owner) }
    }

    /// Whether the resource becomes a member when it runs under a ticket.
    pub(crate) fn is_eligible(self) -> bool {
        let agent = &self.spec.agent;
        Registry::is_available()
            && !(is_self_protected(agent) && ENDPOINT_AGENTS.contains(&&*agent.agent_type))
    }

    /// An unreadable entry gives `None`, so only a successful stop action proves the stop.
    pub(crate) fn member(self) -> Option<Member> {
        self.registry.member(&self.spec.id).ok().flatten()
    }

    /// An observation without any finding.
    pub(crate) fn blank_observation(self) -> Observation {
        let is_unit = self.settings.unit(&self.spec.agent).is_some();
        Observation { is_unit, ..Observation::default() }
    }

    /// What is known of a resource that may run.
    pub(crate) fn observation(self) -> Observation {
        match self.state() {
            Some(State::Observed(observation)) if self.member().is_some() => observation,
            _ => Observation { obstacle: Some(Reason::Adopted), ..self.blank_observation() },
        }
    }

    pub(crate) fn containment(self) -> Containment {
        let mut observation = self.blank_observation();
        match (self.member(), self.state()) {
            (Some(member), _) => {
                observation = self.observation();
                if member.contained && !self.registry.is_contained(&member.resource) {
                    observation.obstacle = Some(Reason::NoRule);
                }
            }
            (None, Some(State::Observed(last))) => observation.escape = last.escape,
            (None, _) => {}
        }
        observation.obstacle = MACHINE_OBSTACLE.or(observation.obstacle);
        classify(&self.spec.agent, self.spec.contained, &observation)
    }

    /// Whether nothing shows that a late stop of this uncontained resource needs the network.
    pub(crate) fn tolerates_rule(self, observation: Observation) -> bool {
        self.spec.contained != Some(false)
            && self.spec.agent.agent_type != "Filesystem"
            && observation.escape != Some(Escape::Mount)
    }

    /// The entry that follows from an observation.
    pub(crate) fn describe(
        self,
        tickets: &[String],
        cgroup: Option<Cgroup>,
        observation: Observation,
    ) -> Member {
        let ResourceSpec { id, agent, contained: declared, .. } = self.spec;
        let contained = cgroup.is_some() && classify(agent, *declared, &observation).is_contained();
        // The connections of a socket unit stay in its cgroup, whichever resource serves them.
        let is_socket =
            observation.is_unit && agent.agent_type.rsplit('.').next() == Some("socket");
        // The sockets of a mount or of DRBD inherit the cgroup, and a late stop needs them. So an
        // uncontained resource gets the egress rule only if it looks like a daemon.
        let is_daemon = self.tolerates_rule(observation)
            && cgroup
                .as_ref()
                .is_some_and(|cgroup| is_socket || cgroup.is_populated().unwrap_or(false));
        let (resource, confined) = (id.clone(), contained || is_daemon);
        // systemd never repeats a killed stop command, such as `docker stop`.
        let needs_stop_commands = match observation.escape {
            // The cgroup of an init script has its daemon.
            None | Some(Escape::NoMainProcess) if agent.class != Class::Systemd => false,
            escape => escape.is_some(),
        };
        let spared = observation.is_unit && declared.map_or(needs_stop_commands, |is| !is);
        Member { resource, tickets: tickets.to_vec(), cgroup, confined, contained, spared }
    }

    pub(crate) fn enroll(self, member: &Member, observation: Observation) -> Result<(), Error> {
        self.remember(observation);
        if let Some(error) = self.registry.enroll(member)?.unconfined {
            tracing::warn!(resource = member.resource, %error, "its packets may outlast the lease");
        }
        Ok(())
    }

    /// Puts a running resource under `tickets`.
    pub(crate) fn set_tickets(self, tickets: &[String]) -> Result<(), Error> {
        let observation = self.observation();
        match self.member() {
            Some(old) => self.enroll(&Member { tickets: tickets.to_vec(), ..old }, observation),
            None if tickets.is_empty() => Ok(()),
            None => self.enroll(&self.describe(tickets, None, observation), observation),
        }
    }

    pub(crate) fn replica(self) -> Replica {
        Replica::new(self.registry, &self.spec.id)
    }

    /// Whether it is an instance of a promotable clone that gets a cgroup without a ticket.
    pub(crate) fn is_replica(self) -> bool {
        self.spec.params.contains_key("CRM_meta_promoted_max")
            && self.spec.contained != Some(false)
            && self.settings.unit(&self.spec.agent).is_none()
            && self.member().is_none()
    }

    /// Sets the tickets that cover only the promotion.
    pub(crate) fn set_promotion_tickets(self, tickets: &[String]) -> Result<(), Error> {
        let (replica, member) = (self.replica(), self.member());
        let covered = member.as_ref().map_or(&[][..], |member| &member.tickets);
        let tickets: Vec<_> = tickets.iter().filter(|t| !covered.contains(t)).cloned().collect();
        if tickets.is_empty() {
            return replica.disarm();
        }
        // A cgroup has the rules of only one member. DRBD has no process, so it gets none.
        replica.arm(&tickets, replica.locate(&[]).filter(|_| member.is_none())).map(drop)
    }

    /// Ends the membership after the proof of a stop.
    pub(crate) fn withdraw(self, was_killed: bool) -> Result<(), Error> {
        // These follow from the unit's file, so they hold for a stopped unit too.
        let escape = self
            .observation()
            .escape
            .filter(|escape| matches!(escape, Escape::NotAService | Escape::NoMainProcess));
        // Another process must find the member or this proof.
        if was_killed {
            self.store(State::Killed(boottime()));
        }
        self.registry.withdraw(&self.spec.id)?;
        self.finish_start();
        let _ = fs::remove_file(self.daemons_path()); // only contained scripts have one
        if !self.has_kill_proof() {
            self.remember(Observation { escape, ..self.blank_observation() });
        }
        Ok(())
    }

    /// At the end of a lease, both the manager and the guard's stop command stop each resource.
    /// The second one no longer finds the cgroup, and must not wait for the same slow action.
    pub(crate) fn has_kill_proof(self) -> bool {
        let is_recent = |at| (at..at + KILL_PROOF_LIFETIME).contains(&boottime());
        matches!(self.state(), Some(State::Killed(at)) if is_recent(at))
    }

    /// Tells a stop in another process that a script's start may still take effect.
    pub(crate) fn begin_start(self) {
        if let Err(error) = fs::write(self.start_marker(), "") {
            tracing::warn!(%error, resource = self.spec.id, "cannot record that a start has begun");
        }
    }

    pub(crate) fn finish_start(self) {
        let _ = fs::remove_file(self.start_marker()); // a leftover costs one more stop action
    }

    pub(crate) fn has_unfinished_start(self) -> bool {
        self.start_marker().try_exists().unwrap_or(true)
    }

    fn start_marker(self) -> PathBuf {
        self.path().with_file_name(format!("{}:starting", self.spec.id))
    }

    /// Records the daemons of a contained script: the processes whose parent is outside `cgroup`.
    pub(crate) fn record_daemons(self, cgroup: &Cgroup) {
        let processes = cgroup.processes().unwrap_or_default();
        let is_daemon = |pid: &&i32| parent_of(**pid).is_some_and(|p| !processes.contains(&p));
        let daemons: Vec<_> = processes.iter().filter(is_daemon).collect();
        let write =
            || AtomicWrite::volatile().write(&self.daemons_path(), serde_json::to_vec(&daemons)?);
        if let Err(error) = write() {
            tracing::warn!(%error, resource = self.spec.id, "cannot record its daemons");
        }
    }

    /// Notes a daemon that has ended while other processes remain. Somebody may have restarted it
    /// outside the cgroup.
    pub(crate) fn check_daemons(self, cgroup: &Cgroup) -> Result<(), Error> {
        if let Some(daemons) = self.daemons()
            && let Ok(processes) = cgroup.processes()
            && !processes.is_empty()
            && !daemons.iter().all(|pid| processes.contains(pid))
        {
            self.registry.require_probe(&self.spec.id)?;
        }
        Ok(())
    }

    /// Whether it is declared contained, and a shell can start it outside its cgroup.
    pub(crate) fn is_contained_script(self) -> bool {
        let Self { settings, spec: ResourceSpec { agent, contained, .. }, .. } = self;
        *contained == Some(true)
            && settings.unit(agent).is_none_or(|unit| settings.wraps_init_script(agent, &unit))
    }

    fn daemons(self) -> Option<Vec<i32>> {
        serde_json::from_slice(&fs::read(self.daemons_path()).ok()?).ok()
    }

    fn daemons_path(self) -> PathBuf {
        self.path().with_file_name(format!("{}:daemons", self.spec.id))
    }

    pub(crate) fn remember(self, observation: Observation) {
        self.store(State::Observed(observation));
    }

    pub(crate) fn forget(self) {
        let _ = fs::remove_file(self.path()); // most resources have no such file
    }

    fn path(self) -> PathBuf {
        let node = self.settings.node.replace('/', "%");
        self.settings.rsctmp.join(FOLDER).join(node).join(&self.spec.id)
    }

    fn state(self) -> Option<State> {
        serde_json::from_slice(&fs::read(self.path()).ok()?).ok()
    }

    fn store(self, state: State) {
        let path = self.path();
        let write = || {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            AtomicWrite::volatile().write(&path, serde_json::to_vec(&state)?)
        };
        if self.state() != Some(state)
            && let Err(error) = write()
        {
            tracing::warn!(%error, path = %path.display(), "the resource counts as uncontained");
            self.forget();
        }
    }
}

fn parent_of(pid: i32) -> Option<i32> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}
