//! A ticket's settings at this site, with every default filled in.

use std::path::PathBuf;
use std::time::Duration;

use tierce_config::{
    AddressConfig, DataConfig, DnsConfig, GateConfig, LendConfig, ResourceConfig, RouteConfig,
    Span, TicketConfig,
};
use tierce_containment::Registry;
use tierce_enforcement::limits::DEFAULT_STOP_TIMEOUT;
use tierce_enforcement::runner::{ResourceKind, ResourceRunPlan, TicketRunPlan};
use tierce_executor::{ResourceSpec, Settings as ExecutorSettings};
use tierce_ticket::entry::LossPolicy;
use tierce_ticket::ids::CopyName;
use tierce_ticket::timing::Timing;

use super::limits;
use super::removed::RemovedResource;
use crate::backend::SiteBackend;

/// The effective loss policy on this node. With a cluster backend, `freeze` becomes `Stop`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LeaseLossAction {
    #[default]
    Stop,
    Fence,
    Freeze,
}

/// Something that the ticket's state machine starts, monitors and stops as one resource.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ServiceComponent {
    /// This site's copy of the ticket's data, in the role of the primary.
    DataPrimary(Box<DataConfig>),
    Resource(ResourceSpec),
    /// All resources that the named resource manager runs under the ticket.
    ClusterResources(String),
    RootFs,
    /// The programs that borrow the ticket. Always the last component.
    Borrowers(LendConfig),
    /// A resource that is no longer configured, but has not stopped yet.
    Removed(RemovedResource),
}

impl ServiceComponent {
    pub(crate) fn id(&self) -> &str {
        match self {
            Self::DataPrimary(_) => "primary",
            Self::Resource(spec) => &spec.id,
            Self::ClusterResources(_) => "cluster",
            Self::RootFs => "root",
            Self::Borrowers(_) => "borrowers",
            Self::Removed(removed) => removed.id(),
        }
    }

    /// Uses the notation of the configuration file, such as `ocf:heartbeat:pgsql`.
    pub(crate) fn agent_name(&self) -> String {
        match self {
            Self::DataPrimary(data) => data.driver.to_string(),
            Self::Resource(spec) => spec.agent.to_string(),
            Self::ClusterResources(manager) => manager.clone(),
            Self::RootFs => "initramfs".to_owned(),
            Self::Borrowers(_) => "lend".to_owned(),
            Self::Removed(_) => "removed".to_owned(),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TicketSettings {
    pub(crate) name: String,
    pub(crate) plan: TicketRunPlan,
    /// In the same order as `plan.resources`.
    pub(crate) components: Vec<ServiceComponent>,
    /// These resources keep their configured start timeout. For the others, the default is raised
    /// to the timeout of the systemd unit.
    pub(crate) ids_with_explicit_start_timeout: Vec<String>,
    /// All configured copies of the ticket's data, including those at other sites.
    pub(crate) copies: Vec<CopyName>,
    pub(crate) lease_loss_action: LeaseLossAction,
    pub(crate) readiness_handlers: Vec<GateConfig>,
    pub(crate) addresses: Vec<AddressConfig>,
    pub(crate) dns: Vec<DnsConfig>,
    pub(crate) routes: Vec<RouteConfig>,
}

impl TicketSettings {
    /// Returns false for a bare ticket, which has nothing to run or check at this site.
    pub(crate) fn has_anything_to_run(ticket: &TicketConfig) -> bool {
        !ticket.resources.is_empty()
            || ticket.is_root_fs_ticket()
            || ticket.data.is_some()
            || ticket.lend.is_some()
            || !ticket.gates.is_empty()
            || ticket.has_endpoint()
    }

    pub(crate) fn lend(&self) -> Option<&LendConfig> {
        if let ServiceComponent::Borrowers(lend) = self.components.last()? {
            Some(lend)
        } else {
            None
        }
    }

    /// Compares what runs and how clients reach it, and ignores the times.
    pub(crate) fn has_same_components_and_endpoints(&self, other: &Self) -> bool {
        self.components == other.components
            && self.addresses == other.addresses
            && self.dns == other.dns
            && self.routes == other.routes
            && self.lease_loss_action == other.lease_loss_action
    }

    /// Returns true if a component that starts before `resource_index` mounts a file system. A
    /// standby does not have that mount, so it may lack the later resource's files.
    pub(crate) fn starts_after_mount(&self, resource_index: usize) -> bool {
        let mounts =
            |agent: String| [":Filesystem", ".mount"].iter().any(|end| agent.ends_with(end));
        self.components[..resource_index].iter().map(ServiceComponent::agent_name).any(mounts)
    }

    /// Stands in for a ticket that is no longer configured.
    pub(crate) fn empty(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            plan: TicketRunPlan::default(),
            components: Vec::new(),
            ids_with_explicit_start_timeout: Vec::new(),
            copies: Vec::new(),
            lease_loss_action: LeaseLossAction::Stop,
            readiness_handlers: Vec::new(),
            addresses: Vec::new(),
            dns: Vec::new(),
            routes: Vec::new(),
        }
    }

    /// Resolves the defaults. An invalid resource forbids the start of the whole ticket, and the
    /// plan records the reason.
    pub(crate) fn new(
        ticket: &TicketConfig,
        timing: &Timing,
        has_guard: bool,
        backend: &dyn SiteBackend,
    ) -> Self {
        let cluster = backend.resource_manager_name();
        let ticket_budget = ticket.stop_budget.map_or(timing.stop_budget, Duration::from);
        let stop_budget = ticket_budget.min(timing.stop_budget);
        let loss = match ticket.loss_policy {
            // With a cluster, `freeze` is treated as `Stop`. The agent implements the freeze by
            // renewing the cluster's lease without the voters.
            LossPolicy::Freeze if cluster.is_none() => LeaseLossAction::Freeze,
            LossPolicy::Fence => LeaseLossAction::Fence,
            _ => LeaseLossAction::Stop,
        };
        let mut start_blocker = None;
        let mut specs = Vec::new();
        for resource in &ticket.resources {
            match build_resource_spec(resource) {
                Ok(spec) => specs.push(ServiceComponent::Resource(spec)),
                Err(error) => {
                    start_blocker = start_blocker.or(Some(format!("{}: {error}", resource.id)));
                }
            }
        }
        if start_blocker.is_some() {
            specs.clear();
        }
        if loss == LeaseLossAction::Fence && !has_guard {
            start_blocker = Some("loss-policy fence needs the node guard, which is off".to_owned());
        }
        let routes = ticket.routes();
        let has_endpoints = ticket.has_endpoint();
        // Only the guard can withdraw a routing daemon's route for a dead agent.
        let has_dependents = !specs.is_empty()
            || !ticket.routers.is_empty()
            || ticket.data.is_some()
            || !ticket.addresses.is_empty();
        // Pacemaker needs this agent's guard, because it would keep resources running after the
        // lease has ended. Tierce's own nodes have their own guards.
        let cluster_needs_guard = cluster.is_some() && !backend.enforces_leases();
        let plans = if specs.is_empty() { &[][..] } else { &ticket.resources[..] };
        let mut plans: Vec<ResourceRunPlan> = plans.iter().map(resource_run_plan).collect();
        // Only a single machine promotes the data itself. A cluster runs the primary as one of its
        // resources.
        if let Some(data) = ticket.data.as_ref().filter(|_| cluster.is_none()) {
            specs.insert(0, ServiceComponent::DataPrimary(data.clone()));
            plans.insert(0, data_primary_run_plan(data, stop_budget));
        }
        if let Some(cluster) = cluster {
            specs.push(ServiceComponent::ClusterResources(cluster));
            plans.push(cluster_run_plan());
        }
        if ticket.is_root_fs_ticket() {
            specs.push(ServiceComponent::RootFs);
            plans.push(root_fs_run_plan(stop_budget));
        }
        if let Some(lend) = &ticket.lend {
            specs.push(ServiceComponent::Borrowers(lend.clone()));
            plans.push(borrowers_run_plan(lend));
        }
        let explicit = ticket.resources.iter().filter(|r| r.stop_timeout.is_some());
        let plan = TicketRunPlan {
            resources_with_explicit_stop_timeout: explicit.map(|r| r.id.clone()).collect(),
            resources: plans,
            has_endpoints,
            requires_guard: has_guard
                && (has_dependents || cluster_needs_guard || ticket.is_root_fs_ticket())
                && loss != LeaseLossAction::Freeze,
            start_refusal_reason: start_blocker,
            stop_budget,
        };
        Self {
            name: ticket.name.clone(),
            plan,
            components: specs,
            ids_with_explicit_start_timeout: ticket
                .resources
                .iter()
                .filter_map(|r| r.start_timeout.and(Some(r.id.clone())))
                .collect(),
            copies: ticket
                .data
                .iter()
                .flat_map(|d| d.sites.keys())
                .flat_map(|k| k.parse())
                .collect(),
            lease_loss_action: loss,
            readiness_handlers: ticket.gates.clone(),
            addresses: ticket
                .addresses
                .iter()
                .cloned()
                .map(|mut address| {
                    // An address's lifetime is at least one second, which outlasts such a lease.
                    if tierce_config::needs_kernel_enforcement(timing) {
                        address.gate = tierce_config::GateMode::Required;
                    }
                    address
                })
                .collect(),
            dns: ticket.dns.clone(),
            routes,
        }
    }
}

fn build_resource_spec(resource: &ResourceConfig) -> Result<ResourceSpec, tierce_executor::Error> {
    let mut spec = ResourceSpec::new(&resource.id, &resource.agent)?;
    spec.params.clone_from(&resource.params);
    spec.declared_contained = resource.contained;
    spec.monitor_interval = monitor_interval(resource).unwrap_or(Duration::ZERO);
    spec.validate()?;
    Ok(spec)
}

fn monitor_interval(resource: &ResourceConfig) -> Option<Duration> {
    let interval =
        resource.monitor_interval.map_or(limits::DEFAULT_MONITOR_INTERVAL, Duration::from);
    (!interval.is_zero()).then_some(interval)
}

fn resource_run_plan(resource: &ResourceConfig) -> ResourceRunPlan {
    let or_default = |configured: Option<Span>, default| configured.map_or(default, Duration::from);
    ResourceRunPlan {
        name: resource.id.clone(),
        start_timeout: or_default(resource.start_timeout, limits::DEFAULT_START_TIMEOUT),
        stop_timeout: or_default(resource.stop_timeout, DEFAULT_STOP_TIMEOUT),
        monitor_timeout: or_default(resource.monitor_timeout, limits::DEFAULT_MONITOR_TIMEOUT),
        monitor_interval: monitor_interval(resource),
        max_restarts: resource.max_restarts.unwrap_or(limits::DEFAULT_MAX_RESTARTS),
        kind: ResourceKind::Local,
    }
}

fn data_primary_run_plan(data: &DataConfig, stop_budget: Duration) -> ResourceRunPlan {
    ResourceRunPlan {
        name: "the primary".to_owned(),
        start_timeout: data.start_timeout.map_or(limits::DEFAULT_PROMOTE_TIMEOUT, Duration::from),
        // Without the containment registry, a slow demotion cannot see that its lease is expiring,
        // so it gets only the stop budget.
        stop_timeout: if Registry::is_available() { data.demote_timeout() } else { stop_budget },
        monitor_timeout: limits::DEFAULT_MONITOR_TIMEOUT,
        monitor_interval: Some(limits::PRIMARY_MONITOR_INTERVAL),
        max_restarts: limits::DEFAULT_MAX_RESTARTS,
        kind: ResourceKind::Local,
    }
}

fn cluster_run_plan() -> ResourceRunPlan {
    ResourceRunPlan {
        name: "cluster".to_owned(),
        start_timeout: limits::CLUSTER_SERVICE_START_TIMEOUT,
        stop_timeout: DEFAULT_STOP_TIMEOUT,
        monitor_timeout: limits::DEFAULT_MONITOR_TIMEOUT,
        monitor_interval: None, // `SiteSilenceMonitor` polls the cluster instead
        max_restarts: limits::DEFAULT_MAX_RESTARTS,
        kind: ResourceKind::SiteCluster,
    }
}

fn borrowers_run_plan(lend: &LendConfig) -> ResourceRunPlan {
    ResourceRunPlan {
        name: "the borrowers".to_owned(),
        start_timeout: lend.start_timeout(),
        stop_timeout: lend.stop_timeout(),
        monitor_timeout: limits::DEFAULT_MONITOR_TIMEOUT,
        monitor_interval: None, // the API reports each change
        max_restarts: 0,
        kind: ResourceKind::Borrowers,
    }
}

fn root_fs_run_plan(stop_budget: Duration) -> ResourceRunPlan {
    ResourceRunPlan {
        name: "the root file system".to_owned(),
        start_timeout: limits::DEFAULT_START_TIMEOUT,
        stop_timeout: stop_budget,
        monitor_timeout: limits::DEFAULT_MONITOR_TIMEOUT,
        monitor_interval: None,
        max_restarts: 0,
        kind: ResourceKind::Local,
    }
}

/// The agent and `stop-ticket` lock this file while they act on a ticket. For the root user it is
/// in `/run`, because a stop must not wait for a frozen disk.
pub(crate) fn ticket_lock_path(settings: &ExecutorSettings, ticket: &str) -> PathBuf {
    settings.agent_state_dir.join(format!("tierce-{}.lock", ticket.replace('/', "%")))
}

/// The guard's stop command locks this file for as long as it runs. The agent tests the lock to
/// learn whether a failed stop has collided with that command and should be retried.
pub(crate) fn emergency_stop_lock_path(settings: &ExecutorSettings, ticket: &str) -> PathBuf {
    ticket_lock_path(settings, ticket).with_added_extension("emergency")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_name_is_part_of_service() {
        let old = TicketSettings::empty("web");
        let dns = toml::from_str("zone = 'test'\nname = 'web.test'\naddresses = []").unwrap();
        assert!(
            !old.has_same_components_and_endpoints(&TicketSettings {
                dns: vec![dns],
                ..old.clone()
            })
        );
    }
}
