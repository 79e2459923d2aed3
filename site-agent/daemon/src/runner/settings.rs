//! A ticket's settings at this site, with every default filled in.

use std::path::PathBuf;
use std::time::Duration;

use tierce_config::{
    AddressConfig, DataConfig, DnsConfig, GateConfig, ResourceConfig, RouteConfig, Span,
    TicketConfig,
};
use tierce_containment::Registry;
use tierce_enforcement::limits::STOP_TIMEOUT;
use tierce_enforcement::runner::{PartPlan, Plan};
use tierce_executor::{ResourceSpec, Settings as ExecutorSettings};
use tierce_ticket::entry::LossPolicy;
use tierce_ticket::ids::CopyName;
use tierce_ticket::timing::Timing;

use super::limits;
use super::removed::Removed;
use crate::backend::SiteBackend;

/// What happens with the dependents when the lease ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Loss {
    #[default]
    Stop,
    Fence,
    Freeze,
}

/// What a part of a ticket is.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Work {
    /// This site's copy of the ticket's data, in the role of the primary.
    Data(Box<DataConfig>),
    /// A resource on this node.
    Resource(ResourceSpec),
    /// All that the resource manager of this name runs under the ticket.
    Cluster(String),
    /// This machine's root file system.
    Root,
    /// A resource that has left the file, and has not stopped.
    Removed(Removed),
}

impl Work {
    pub(crate) fn id(&self) -> &str {
        match self {
            Self::Data(_) => "primary",
            Self::Resource(spec) => &spec.id,
            Self::Cluster(_) => "cluster",
            Self::Root => "root",
            Self::Removed(removed) => removed.id(),
        }
    }

    /// The agent, as an operator writes it.
    pub(crate) fn agent(&self) -> String {
        match self {
            Self::Data(data) => data.driver.to_string(),
            Self::Resource(spec) => spec.agent.to_string(),
            Self::Cluster(manager) => manager.clone(),
            Self::Root => "initramfs".to_owned(),
            Self::Removed(_) => "removed".to_owned(),
        }
    }
}

/// One ticket at this site.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Setting {
    pub(crate) name: String,
    pub(crate) plan: Plan,
    pub(crate) specs: Vec<Work>,
    /// The ids of the resources whose start timeout the operator has set.
    pub(crate) explicit_start_timeouts: Vec<String>,
    /// The copies of its data, at all sites.
    pub(crate) copies: Vec<CopyName>,
    pub(crate) loss: Loss,
    pub(crate) gates: Vec<GateConfig>,
    pub(crate) address: Option<AddressConfig>,
    pub(crate) dns: Option<DnsConfig>,
    pub(crate) routes: Vec<RouteConfig>,
}

impl Setting {
    /// Whether the runner has anything to do for it; most of many tickets have not.
    pub(crate) fn has_work(ticket: &TicketConfig) -> bool {
        !ticket.resources.is_empty()
            || ticket.is_root()
            || ticket.data.is_some()
            || !ticket.gates.is_empty()
            || ticket.address.is_some()
            || ticket.dns.is_some()
            || !ticket.routes().is_empty()
    }

    /// Whether clients need the DNS update. They do not if the name has only the service address.
    pub(crate) fn name_moves(&self) -> bool {
        let floating = self.address.as_ref().map(|address| address.ip);
        self.dns.iter().flat_map(|dns| &dns.addresses).any(|ip| Some(*ip) != floating)
    }

    /// Whether an earlier resource mounts a file system. A standby may lack this one's files then.
    pub(crate) fn is_behind_mount(&self, part: usize) -> bool {
        let mounts =
            |agent: String| [":Filesystem", ".mount"].iter().any(|end| agent.ends_with(end));
        self.specs[..part].iter().map(Work::agent).any(mounts)
    }

    /// Of a ticket that left the file.
    pub(crate) fn nothing(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            plan: Plan::default(),
            specs: Vec::new(),
            explicit_start_timeouts: Vec::new(),
            copies: Vec::new(),
            loss: Loss::Stop,
            gates: Vec::new(),
            address: None,
            dns: None,
            routes: Vec::new(),
        }
    }

    /// Builds it from the file. `guard` says that this node has a guard. A resource with an invalid
    /// agent name forbids the whole start, with a reason.
    pub(crate) fn new(
        ticket: &TicketConfig,
        timing: &Timing,
        guard: bool,
        backend: &dyn SiteBackend,
    ) -> Self {
        let cluster = backend.manager_name();
        let own = ticket.stop_budget.map_or(timing.stop_budget, Duration::from);
        let stop_budget = own.min(timing.stop_budget);
        let loss = match ticket.loss_policy {
            // A cluster stays guarded: the agent renews its lease by itself.
            LossPolicy::Freeze if cluster.is_none() => Loss::Freeze,
            LossPolicy::Fence => Loss::Fence,
            _ => Loss::Stop,
        };
        let mut forbidden = None;
        let mut specs = Vec::new();
        for resource in &ticket.resources {
            match spec(resource) {
                Ok(spec) => specs.push(Work::Resource(spec)),
                Err(why) => forbidden = forbidden.or(Some(format!("{}: {why}", resource.id))),
            }
        }
        if forbidden.is_some() {
            specs.clear();
        }
        if loss == Loss::Fence && !guard {
            forbidden = Some("loss-policy fence needs the node guard, which is off".to_owned());
        }
        let routes = ticket.routes();
        let endpoints = ticket.has_endpoint();
        let dependents = !specs.is_empty() || ticket.data.is_some() || ticket.address.is_some();
        // Tierce's own nodes have guards of their own; Pacemaker would go on for ever.
        let unwatched = cluster.is_some() && !backend.enforces_leases();
        let parts = if specs.is_empty() { &[][..] } else { &ticket.resources[..] };
        let mut parts: Vec<PartPlan> = parts.iter().map(part).collect();
        // A cluster runs the primary as one of its resources.
        if let Some(data) = ticket.data.as_ref().filter(|_| cluster.is_none()) {
            specs.insert(0, Work::Data(data.clone()));
            let plan = PartPlan {
                name: "the primary".to_owned(),
                start_timeout: data.start_timeout.map_or(limits::PROMOTE_TIMEOUT, Duration::from),
                // Only the registry tells a slow demotion that its lease runs out.
                stop_timeout: if Registry::is_available() {
                    data.demote_timeout()
                } else {
                    stop_budget
                },
                monitor_timeout: limits::MONITOR_TIMEOUT,
                monitor_interval: Some(limits::PRIMARY_MONITOR),
                is_cluster: false,
                restarts: limits::RESTARTS,
            };
            parts.insert(0, plan);
        }
        if let Some(cluster) = cluster {
            specs.push(Work::Cluster(cluster));
            parts.push(PartPlan {
                name: "cluster".to_owned(),
                start_timeout: limits::CLUSTER_START,
                stop_timeout: STOP_TIMEOUT,
                is_cluster: true,
                monitor_timeout: limits::MONITOR_TIMEOUT,
                monitor_interval: None, // each renewal of the lease is told, and answered
                restarts: limits::RESTARTS,
            });
        }
        if ticket.is_root() {
            specs.push(Work::Root);
            parts.push(PartPlan {
                name: "the root file system".to_owned(),
                start_timeout: limits::START_TIMEOUT,
                stop_timeout: stop_budget,
                monitor_timeout: limits::MONITOR_TIMEOUT,
                monitor_interval: None,
                restarts: 0,
                is_cluster: false,
            });
        }
        let explicit = ticket.resources.iter().filter(|r| r.stop_timeout.is_some());
        let plan = Plan {
            explicit_stop_timeouts: explicit.map(|r| r.id.clone()).collect(),
            parts,
            endpoints,
            guarded: guard && (dependents || unwatched || ticket.is_root()) && loss != Loss::Freeze,
            forbidden,
            stop_budget,
        };
        Self {
            name: ticket.name.clone(),
            plan,
            specs,
            explicit_start_timeouts: ticket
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
            loss,
            gates: ticket.gates.clone(),
            address: ticket.address.clone(),
            dns: ticket.dns.as_deref().cloned(),
            routes,
        }
    }
}

fn spec(resource: &ResourceConfig) -> Result<ResourceSpec, tierce_executor::Error> {
    let mut spec = ResourceSpec::new(&resource.id, &resource.agent)?;
    spec.params.clone_from(&resource.params);
    spec.contained = resource.contained;
    spec.monitor_interval = interval(resource).unwrap_or(Duration::ZERO);
    spec.check()?;
    Ok(spec)
}

fn interval(resource: &ResourceConfig) -> Option<Duration> {
    let interval = resource.monitor_interval.map_or(limits::MONITOR_INTERVAL, Duration::from);
    (!interval.is_zero()).then_some(interval)
}

fn part(resource: &ResourceConfig) -> PartPlan {
    let span = |given: Option<Span>, default| given.map_or(default, Duration::from);
    PartPlan {
        name: resource.id.clone(),
        start_timeout: span(resource.start_timeout, limits::START_TIMEOUT),
        stop_timeout: span(resource.stop_timeout, STOP_TIMEOUT),
        monitor_timeout: span(resource.monitor_timeout, limits::MONITOR_TIMEOUT),
        monitor_interval: interval(resource),
        restarts: resource.restarts.unwrap_or(limits::RESTARTS),
        is_cluster: false,
    }
}

/// Path of the file that agent and `stop-ticket` lock while they act on a ticket. For root it
/// is in /run, because a stop must not wait for a frozen disk.
pub(crate) fn lock_path(settings: &ExecutorSettings, ticket: &str) -> PathBuf {
    settings.rsctmp.join(format!("tierce-{}.lock", ticket.replace('/', "%")))
}

/// The guard's stop command holds this lock while it runs, with or without [`lock_path`].
pub(crate) fn emergency_lock_path(settings: &ExecutorSettings, ticket: &str) -> PathBuf {
    lock_path(settings, ticket).with_added_extension("emergency")
}
