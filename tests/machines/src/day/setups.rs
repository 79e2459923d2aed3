//! The cluster setups on which the events run.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tierce_tests::wait::Wait;

use super::product::Product;
use super::service::ServiceKind;
use crate::machine::Machine;
use crate::testbed::Testbed;

pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
const SERVICE_ADDRESS: Option<Ipv4Addr> = Some(Ipv4Addr::new(10, 0, 0, 100));

struct SiteLayout {
    name: &'static str,
    machines: &'static [&'static str],
}

impl SiteLayout {
    const fn new(name: &'static str, machines: &'static [&'static str]) -> Self {
        Self { name, machines }
    }
}

pub(super) struct ClusterSetup {
    pub(super) name: &'static str,
    /// The Markdown pages whose commands build the cluster.
    pub(super) page_paths: &'static [&'static str],
    pub(super) service: ServiceKind,
    pub(super) ticket: &'static str,
    sites: [SiteLayout; 2],
    /// The address that moves with the ticket. If it is `None`, the client tries each server in
    /// turn.
    pub(super) service_address: Option<Ipv4Addr>,
    pub(super) product: Product,
    /// The last machine is a router and name server. The client uses it, and no event touches it.
    pub(super) is_routed: bool,
    /// Whether the witness compares `tierce status` with what the client sees.
    pub(super) samples_status: bool,
}

const SINGLE_NODE_SETUP: ClusterSetup = ClusterSetup {
    name: "single",
    page_paths: &["docs/tutorials/first-failover.md"],
    service: ServiceKind::Nginx,
    ticket: "web",
    sites: [SiteLayout::new("paris", &["paris"]), SiteLayout::new("london", &["london"])],
    service_address: SERVICE_ADDRESS,
    product: Product::Tierce,
    is_routed: false,
    samples_status: true,
};

const DATABASE_SETUP: ClusterSetup = ClusterSetup {
    name: "database",
    page_paths: &["docs/how-to/postgresql.md"],
    service: ServiceKind::Postgresql,
    ticket: "orders",
    sites: [SiteLayout::new("paris", &["paris"]), SiteLayout::new("rome", &["rome"])],
    service_address: None,
    ..SINGLE_NODE_SETUP
};

/// Valkey needs an image of its own.
pub(super) const STORE_SETUPS: &[ClusterSetup] = &[
    DATABASE_SETUP,
    ClusterSetup {
        name: "patroni",
        page_paths: &["docs/how-to/patroni.md", "tests/machines/pages/patroni-day.md"],
        service: ServiceKind::Patroni,
        ..DATABASE_SETUP
    },
    ClusterSetup {
        name: "mariadb",
        page_paths: &["docs/how-to/mariadb.md", "tests/machines/pages/mariadb-day.md"],
        service: ServiceKind::Mariadb,
        ..DATABASE_SETUP
    },
    ClusterSetup {
        name: "valkey",
        page_paths: &["tests/machines/pages/valkey-day.md"],
        service: ServiceKind::Valkey,
        ..DATABASE_SETUP
    },
];

/// These set-ups run only if they are named.
pub(super) const OPT_IN_SETUPS: &[&str] = &["stack", "nodes", "two-nodes"];

pub(super) const CLUSTER_SETUPS: &[ClusterSetup] = &[
    ClusterSetup {
        name: "nodes",
        page_paths: &["docs/tutorials/nodes.md"],
        sites: [
            SiteLayout::new("paris", &["p1", "p2", "p3"]),
            SiteLayout::new("london", &["l1", "l2", "l3"]),
        ],
        ..SINGLE_NODE_SETUP
    },
    ClusterSetup {
        name: "two-nodes",
        page_paths: &["tests/machines/pages/two-nodes.md"],
        sites: [SiteLayout::new("paris", &["p1", "p2"]), SiteLayout::new("london", &["l1", "l2"])],
        ..SINGLE_NODE_SETUP
    },
    DATABASE_SETUP,
    SINGLE_NODE_SETUP,
    ClusterSetup {
        name: "stack",
        page_paths: &["tests/machines/pages/stack.md"],
        ..SINGLE_NODE_SETUP
    },
];

const ROUTER_PAGE: &str = "tests/machines/pages/year-core.md";
const ROUTED_SETUP: ClusterSetup = ClusterSetup {
    name: "web",
    page_paths: &[ROUTER_PAGE, "tests/machines/pages/year-web.md"],
    sites: [SiteLayout::new("paris", &["p1", "p2"]), SiteLayout::new("london", &["l1", "l2"])],
    service_address: Some(Ipv4Addr::new(192, 0, 2, 10)),
    is_routed: true,
    samples_status: false,
    ..SINGLE_NODE_SETUP
};

pub(super) const YEAR_SETUPS: &[ClusterSetup; 3] = &[
    ROUTED_SETUP,
    ClusterSetup {
        name: "booth",
        page_paths: &[ROUTER_PAGE, "tests/machines/pages/year-booth.md"],
        product: Product::Booth,
        ..ROUTED_SETUP
    },
    ClusterSetup {
        page_paths: &[ROUTER_PAGE, "tests/machines/pages/year-database.md"],
        service_address: ROUTED_SETUP.service_address,
        is_routed: true,
        samples_status: false,
        ..DATABASE_SETUP
    },
];

/// A set-up on its running machines.
pub(super) struct Cluster<'a> {
    pub(super) setup: &'a ClusterSetup,
    pub(super) machines: &'a [Machine],
    /// The machines that can run the service.
    pub(super) servers: Vec<&'a Machine>,
}

impl<'a> Cluster<'a> {
    pub(super) fn new(setup: &'a ClusterSetup, testbed: &'a Testbed) -> Result<Self> {
        let servers =
            setup.sites.iter().flat_map(|site| site.machines).map(|name| testbed.machine(name));
        let machines = &testbed.machines[..testbed.machines.len() - usize::from(setup.is_routed)];
        Ok(Self { setup, machines, servers: servers.collect::<Result<_>>()? })
    }

    pub(super) fn addresses_for_clients(&self) -> Vec<Ipv4Addr> {
        match self.setup.service_address {
            Some(address) => vec![address],
            None => self.servers.iter().map(|server| server.address).collect(),
        }
    }

    pub(super) fn other_site(&self, machine: &Machine) -> Result<&'static str> {
        let other =
            self.setup.sites.iter().find(|site| !site.machines.contains(&machine.name.as_str()));
        Ok(other.context("the machine belongs to both sites")?.name)
    }

    /// Returns the servers at the site of `machine`, and those at the other site.
    pub(super) fn split_by_site(&self, machine: &Machine) -> (Vec<&'a Machine>, Vec<&'a Machine>) {
        let is_at_first = |m: &Machine| self.setup.sites[0].machines.contains(&m.name.as_str());
        self.servers.iter().partition(|server| is_at_first(server) == is_at_first(machine))
    }

    /// Returns the machine that renews the lease for the site of `holder`.
    pub(super) fn acting_node(&self, holder: &Machine) -> Result<&'a Machine> {
        let (nodes, test) = (self.split_by_site(holder).0, self.setup.product.acting_node_test());
        let acting = nodes.iter().find(|node| nodes.len() == 1 || node.run_shell(test).is_ok());
        acting.copied().context("no node acts for the site")
    }

    /// Inspects the standbys directly. The client would not notice a second machine with the
    /// service address, because its ARP cache keeps pointing at one machine.
    pub(super) fn verify_standbys_lack_address(&self, holder: &Machine) -> Result<()> {
        let Some(address) = self.setup.service_address else { return Ok(()) };
        for server in self.servers.iter().filter(|server| server.name != holder.name) {
            let found = server.run_shell(&format!("ip -oneline address show to {address}"))?;
            ensure!(found.is_empty(), "the standby {} has the address {address}", server.name);
        }
        Ok(())
    }

    /// Waits until the status of each server is `ok`.
    pub(super) fn wait_for_health(&self) -> Result<()> {
        let wait =
            Wait::new("the status ok", RECOVERY_TIMEOUT).with_interval(Duration::from_millis(500));
        let product = self.setup.product;
        let check = |server: &&Machine| server.run_shell(product.health_command()).map(drop);
        let status = || {
            self.servers[0].run_shell(product.status_command()).unwrap_or_else(|e| format!("{e:#}"))
        };
        Ok(wait.with_diagnostics(status).try_until(|| self.servers.iter().try_for_each(check))?)
    }
}
