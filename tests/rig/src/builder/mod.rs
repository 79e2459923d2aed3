//! Builds a cluster for a test: its configuration files, its identities and its daemons' commands.
//!
//! A fixture describes the members and tickets, and chooses a [`DaemonPlacement`]. It then calls
//! [`ClusterBuilder::provision`], and runs each member's [`ClusterBuilder::daemon_command`] itself.
//! The daemons found the cluster once they are all connected.
//!
//! In any configuration value, `{site}` is replaced by the name of the site being configured, and
//! `{dir}` by the cluster's directory.

mod provision;
mod render;

use std::net::{SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

pub use provision::{free_loopback_addresses, write_secret_key};
use render::{toml_line, toml_table};

/// The UDP port on which members listen by default.
pub const DEFAULT_MEMBER_PORT: u16 = 9930;

/// The address of a member on machine `n` of the rig's network.
pub fn machine_address(n: usize) -> SocketAddrV4 {
    SocketAddrV4::new(crate::net::VirtualNetwork::address(n), DEFAULT_MEMBER_PORT)
}

/// Determines the daemons' paths and listen addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DaemonPlacement {
    /// All daemons run directly on this host, on loopback addresses. Root is not needed.
    Loopback,
    /// Each daemon runs on a rig machine, with its own network namespace and `/run`.
    Machines,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberKind {
    SingleMachine,
    /// A site whose nodes run Tierce's own cluster manager.
    NativeCluster(Vec<Node>),
    /// A site whose nodes run Pacemaker. The first node's agent votes and holds tickets for the
    /// site.
    Pacemaker(Vec<Node>),
    Arbitrator,
}

/// One of several machines of a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Unique across all sites of the cluster.
    pub name: String,
    /// The node ID in the site's ring, counted from 1.
    pub id: usize,
    pub ring_address: SocketAddrV4,
    pub votes: u32,
    /// The BMC through which other sites fence this node.
    pub bmc_address: Option<SocketAddrV4>,
}

#[derive(Clone, Debug)]
struct Member {
    name: String,
    kind: MemberKind,
    addresses: Vec<SocketAddr>,
}

#[derive(Clone, Debug)]
#[must_use]
pub struct TicketBuilder {
    ticket_keys_toml: String,
    resources_toml: String,
}

impl TicketBuilder {
    /// A ticket with the default policy.
    pub fn new(name: &str) -> Self {
        Self { ticket_keys_toml: toml_line("name", name), resources_toml: String::new() }
    }

    /// Fails over automatically, with no limit on the rate of moves.
    pub fn automatic(name: &str) -> Self {
        Self::new(name)
            .with_setting("mode", "auto")
            .with_setting("one-move-per", "0s")
            .accept_uncontained()
    }

    /// Allows resources whose effects can outlive their cgroup. They normally require a reset of
    /// the machine as the guard's last resort, which a test cannot do.
    pub fn accept_uncontained(mut self) -> Self {
        self.ticket_keys_toml += &toml_line("accept-uncontained", vec!["*"]);
        self
    }

    /// Adds a key to the `[[ticket]]` table.
    pub fn with_setting(mut self, key: &str, value: &str) -> Self {
        self.ticket_keys_toml += &toml_line(key, value);
        self
    }

    /// Adds a resource, which is monitored every second.
    pub fn resource(mut self, id: &str, agent: &str, params: &[(&str, &str)]) -> Self {
        self.resources_toml.extend([
            "[[ticket.resource]]\n",
            &toml_line("id", id),
            &toml_line("agent", agent),
        ]);
        self.resources_toml
            .extend([toml_line("params", toml_table(params)), toml_line("monitor-interval", "1s")]);
        self
    }
}

#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ClusterBuilder {
    tenant: String,
    placement: Option<DaemonPlacement>,
    dir: PathBuf,
    members: Vec<Member>,
    ca_sites: &'static [&'static str],
    is_two_node: bool,
    fence_agent_dir: Option<&'static str>,
    token_ms: Option<u32>,
    /// Top-level lines that all sites share.
    top_level_toml: String,
    /// TOML tables, such as tickets, that are rendered after the `[[member]]` tables.
    trailing_toml: String,
}

impl ClusterBuilder {
    /// Creates a cluster without members. Unless `placement` is called, the configuration keeps the
    /// default paths and listen address of an installed package.
    pub fn new(tenant: &str, profile: &str) -> Self {
        Self { tenant: tenant.to_owned(), ..Self::default() }.with_setting("profile", profile)
    }

    /// Keeps all files in `dir`, with one subdirectory for each member and each node.
    pub fn placement(self, placement: DaemonPlacement, dir: &Path) -> Self {
        Self { placement: Some(placement), dir: dir.to_owned(), ..self }
    }

    /// Adds a member, or replaces the one of this name. The others reach it at `addresses`.
    pub fn member(
        mut self,
        name: &str,
        kind: MemberKind,
        addresses: &[impl Copy + Into<SocketAddr>],
    ) -> Self {
        self.members.retain(|member| member.name != name);
        let addresses = addresses.iter().map(|address| (*address).into()).collect();
        self.members.push(Member { name: name.to_owned(), kind, addresses });
        self
    }

    /// Adds one member per address: the single machines paris and rome, then the arbitrator zurich.
    pub fn standard_members(self, addresses: &[SocketAddrV4]) -> Self {
        let kinds = [MemberKind::SingleMachine, MemberKind::SingleMachine, MemberKind::Arbitrator];
        let members = crate::tierce::MEMBER_NAMES.into_iter().zip(kinds).zip(addresses);
        members
            .fold(self, |builder, ((name, kind), address)| builder.member(name, kind, &[*address]))
    }

    /// Sets the `ca` key at these sites, so that they can issue certificates.
    pub fn ca_sites(self, ca_sites: &'static [&'static str]) -> Self {
        Self { ca_sites, ..self }
    }

    /// The folder in which nodes look for fence agents. It may contain placeholders.
    pub fn fence_agent_dir(self, fence_agent_dir: Option<&'static str>) -> Self {
        Self { fence_agent_dir, ..self }
    }

    /// Sets `two-node` at each site of nodes.
    pub fn two_node(self, is_two_node: bool) -> Self {
        Self { is_two_node, ..self }
    }

    /// With `None`, the ring's token timeout follows the profile.
    pub fn token_ms(self, token_ms: Option<u32>) -> Self {
        Self { token_ms, ..self }
    }

    /// Sets the guard's last resort and command line. An empty `command` keeps the default.
    pub fn with_guard_settings(self, last_resort: &str, command: &[&str]) -> Self {
        let mut guard = toml::toml! { last-resort = last_resort };
        guard.extend((!command.is_empty()).then(|| ("program".into(), command.to_vec().into())));
        self.with_setting("guard", guard)
    }

    /// Overrides lease times of the profile, such as `("promise", "3s")`.
    pub fn with_timing_overrides(self, times: &[(&str, &str)]) -> Self {
        if times.is_empty() { self } else { self.with_setting("timing", toml_table(times)) }
    }

    /// Takes resource agents from `{dir}/ocf`, instead of the system's.
    pub fn with_api(self, port: Option<u16>) -> Self {
        port.into_iter()
            .fold(self, |this, port| this.with_setting("api", format!("0.0.0.0:{port}")))
    }

    pub fn private_ocf_root(self) -> Self {
        self.with_setting("ocf-root", "{dir}/ocf")
    }

    /// Adds any top-level key to `agent.toml`. Use it for keys without a dedicated builder method.
    pub fn with_setting(mut self, key: &str, value: impl Into<toml::Value>) -> Self {
        self.top_level_toml += &toml_line(key, value);
        self
    }

    pub fn ticket(self, ticket: &TicketBuilder) -> Self {
        self.append_toml(&ticket.to_string())
    }

    /// A subtable such as `[ticket.dns]` attaches to the ticket that was added last.
    pub fn append_toml(mut self, tables: &str) -> Self {
        self.trailing_toml += tables;
        self
    }
}
