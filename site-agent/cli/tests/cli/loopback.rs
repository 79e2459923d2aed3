//! Two sites and an arbitrator on loopback.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use tierce_rig::builder::{
    ClusterBuilder, DEFAULT_MEMBER_PORT, DaemonPlacement, MemberKind, TicketBuilder,
    free_loopback_addresses,
};
use tierce_rig::{ChildProcess, Programs};
use tierce_tests::wait::{Wait, ok_if, wait_for};

use super::support::{CommandOutput, run_tierce_at};

pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const SITES: [&str; 2] = ["paris", "rome"];

pub(crate) fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Dropping the cluster ends its daemons.
pub(crate) struct LoopbackCluster {
    /// In the order paris, rome, zurich.
    pub(crate) member_ports: [u16; 3],
    pub(crate) paris_socket: PathBuf,
    pub(crate) rome_socket: PathBuf,
    /// Paris, then rome. Setting an entry to `None` kills that agent.
    pub(crate) site_agents: [Option<ChildProcess>; 2],
    pub(crate) arbitrator: Option<ChildProcess>,
    builder: ClusterBuilder,
    /// Declared last, so that the directory outlives the daemons.
    dir: TempDir,
}

impl LoopbackCluster {
    /// Starts all three members and waits until paris reaches the others. `tickets` is appended to
    /// both sites' configuration, with `{site}` and `{dir}` substituted. `prepare` creates the
    /// files that the tickets need.
    pub(crate) fn start(tickets: &str, prepare: impl FnOnce(&Path)) -> Self {
        let cluster = Self::start_with_members(3, tickets, prepare);
        retry_until_success("the cluster", || {
            run_tierce_at(&cluster.paris_socket, &["status", "--linear"])
        });
        // Two members are a majority, so paris may not have reached the third one yet.
        let is_reached = |m: &serde_json::Value| m["name"] == "paris" || m["connected"] == true;
        wait_for("paris reaches every member", WAIT_TIMEOUT, || {
            cluster.run_json_at_paris(&["status"])["members"]
                .as_array()
                .unwrap()
                .iter()
                .all(is_reached)
        });
        cluster
    }

    /// Starts the first `member_count` of paris, rome and zurich. Waits only until paris knows the
    /// ticket `web`.
    pub(crate) fn start_with_members(
        member_count: usize,
        tickets: &str,
        prepare: impl FnOnce(&Path),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        prepare(dir.path());
        let path = |name: &str| dir.path().join(name);
        let addresses = free_loopback_addresses(3).unwrap();
        let ports = [0, 1, 2].map(|n| addresses[n].port());
        // Top-level keys must come before the builder's own tables.
        let (keys, tickets) = tickets.split_at(tickets.find("[[").unwrap_or(0));
        let builder = (toml::from_str::<toml::Table>(keys).unwrap().into_iter())
            .fold(ClusterBuilder::new("shop", "metro-fast"), |builder, (key, value)| {
                builder.with_setting(&key, value)
            })
            .placement(DaemonPlacement::Loopback, dir.path())
            .standard_members(&addresses[..member_count])
            .ca_sites(&SITES)
            .with_guard_settings("off", &[])
            .private_ocf_root()
            .append_toml(tickets);
        builder.provision(&Programs::locate().unwrap()).unwrap();
        let (paris, rome) = (path("paris/control.sock"), path("rome/control.sock"));
        let mut cluster = Self {
            member_ports: ports,
            paris_socket: paris,
            rome_socket: rome,
            site_agents: [None, None],
            arbitrator: None,
            builder,
            dir,
        };
        (0..member_count.min(2)).for_each(|n| cluster.start_site(n));
        if member_count == 3 {
            cluster.start_arbitrator();
        }
        retry_until_success("the ticket", || {
            run_tierce_at(&cluster.paris_socket, &["tickets", "show", "web"])
        });
        cluster
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn spawn_member(&self, member: &str) -> ChildProcess {
        let mut command =
            self.builder.daemon_command(&Programs::locate().unwrap(), member).unwrap();
        ChildProcess::spawn(&mut command, &self.path(&format!("{member}.log"))).unwrap()
    }

    pub(crate) fn start_site(&mut self, index: usize) {
        self.site_agents[index] = Some(self.spawn_member(SITES[index]));
    }

    /// Starts the arbitrator on `member_ports[2]`. A test changes that port to give it a new
    /// address.
    pub(crate) fn start_arbitrator(&mut self) {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, self.member_ports[2]);
        self.builder = self.builder.clone().member("zurich", MemberKind::Arbitrator, &[address]);
        self.arbitrator = Some(self.spawn_member("zurich"));
    }

    /// Runs a command against paris with `-o json`. Panics if it fails.
    pub(crate) fn run_json_at_paris(&self, args: &[&str]) -> serde_json::Value {
        run_tierce_at(&self.paris_socket, &[&["-o", "json"], args].concat())
            .assert_success()
            .parse_json()
    }
}

/// Returns the agent.toml of a cluster whose only member is paris, with the tickets mail and web.
/// `tables` is appended to the ticket web.
pub(crate) fn lone_site_config(dir: &Path, tables: &str) -> String {
    let builder = ClusterBuilder::new("shop", "lan").with_setting("data", path_str(dir));
    let builder =
        builder.standard_members(&[SocketAddrV4::new(Ipv4Addr::LOCALHOST, DEFAULT_MEMBER_PORT)]);
    builder
        .ticket(&TicketBuilder::new("mail"))
        .ticket(&TicketBuilder::new("web"))
        .append_toml(tables)
        .render_agent_config("paris")
}

/// Panics with the last output after `WAIT_TIMEOUT`.
pub(crate) fn retry_until_success(
    description: &str,
    mut run: impl FnMut() -> CommandOutput,
) -> CommandOutput {
    Wait::new(description, WAIT_TIMEOUT)
        .with_interval(Duration::from_millis(100))
        .until(|| ok_if(run(), |run| run.exit_code == 0).map_err(|run| format!("{run:#?}")))
}
