//! Clustered Samba on three machines, each with a BMC and an unmodified ctdbd and smbd.
//!
//! CTDB runs by itself with a lock file, or as a resource of three Tierce nodes. The nodes talk
//! over the rig's switch. Clients connect over a separate Ethernet bridge, because moving CTDB's
//! public addresses relies on ARP.

mod client;
mod file_servers;
mod ping;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use tierce_tests::wait::Wait;

pub use client::{SmbClient, SmbFileId};
pub use file_servers::FileServers;
pub use ping::AddressPinger;

use crate::bmc::Bmc;
use crate::cluster::{BmcCluster, node_settings};
use crate::files::log_tail;
pub use crate::sites::NODES_PER_SITE;
use crate::{Machine, Programs, Result, RigError, sites};

pub const REQUIRED_PROGRAMS: &[&str] = &["/usr/sbin/ctdbd", "/usr/sbin/smbd", "/usr/sbin/ethtool"];
/// A CIB resource with the id `files`, which runs CTDB on all nodes of a site.
pub const CTDB_CLONE_XML: &str = r#"<clone id="files">
<primitive id="ctdb" class="ocf" provider="tierce" type="ctdb"><meta_attributes id="ctdb-meta">
<nvpair id="ctdb-again" name="failure-timeout" value="60s"/></meta_attributes><operations>
<op id="ctdb-start" name="start" interval="0" timeout="120s"/>
<op id="ctdb-stop" name="stop" interval="0" timeout="60s"/>
<op id="ctdb-monitor" name="monitor" interval="2s" timeout="60s"/>
</operations></primitive></clone>"#;
/// A cluster becomes healthy within this time, even on a busy machine.
pub const BECOME_HEALTHY_TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CtdbSetup {
    /// CTDB alone, with a lock file and its default timeouts.
    Stock,
    /// Like `Stock`, with `KeepaliveInterval=1`, `KeepaliveLimit=3` and `leader timeout = 2`.
    Tuned,
    /// CTDB runs as the resource `ocf:tierce:ctdb` in a Tierce site that has fence devices.
    Tierce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalTarget {
    /// ctdbd and its recovery daemon.
    Ctdbd,
    /// All of CTDB, and smbd.
    Samba,
    TierceNode,
    /// Every process except init, including Tierce's guard. The machine's kernel keeps responding.
    All,
}

/// There is one public address per node, starting at 10.8.0.1.
pub fn public_address(index: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 8, 0, 1 + index as u8)
}

/// Dropping the cluster powers off its machines.
#[derive(Debug)]
pub struct SambaCluster {
    cluster: BmcCluster,
    file_servers: Arc<FileServers>,
}

impl SambaCluster {
    /// Starts a cluster, and waits until it is healthy.
    pub fn start(setup: CtdbSetup) -> Result<Self> {
        let samba = Self::boot(setup, None)?;
        if setup == CtdbSetup::Tierce {
            samba.add_cib_resources(CTDB_CLONE_XML)?;
        }
        samba.wait_until_healthy()?;
        Ok(samba)
    }

    /// Boots the machines without waiting for CTDB. With `CtdbSetup::Tierce`, the nodes have no
    /// resources yet, and `token_ms` overrides the ring's default token timeout.
    pub fn boot(setup: CtdbSetup, token_ms: Option<u64>) -> Result<Self> {
        let file_servers = Arc::new(FileServers::new(setup, NODES_PER_SITE)?);
        let mut daemon = "exec ctdbd".to_owned();
        if setup == CtdbSetup::Tierce {
            let node = Programs::locate()?.path("tierce-site-node")?;
            daemon = format!("while :; do '{}' run node.toml; sleep 0.2; done", node.display());
            write_tierce_node_files(&file_servers, token_ms)?;
        }
        let shared = Arc::clone(&file_servers);
        let cluster = BmcCluster::new(NODES_PER_SITE, move |n, machine: &Machine| {
            let mut start = Command::new("sh");
            start.args(["-c", &format!("cd \"$0\" && {daemon}")]).arg(shared.node_dir(n));
            start.env("RUNTIME_DIRECTORY", "/run/tierce").env("TIERCE_LOG", "info");
            let log = shared.node_dir(n).join("node.log");
            match shared
                .prepare_machine(n, machine)
                .and_then(|()| machine.start_process("boot", start, &log))
            {
                Ok(started) => std::mem::forget(started), // runs until power-off
                Err(e) => eprintln!("{e}"),
            }
        })?;
        for node in &cluster.nodes {
            FileServers::set_interfaces_down_when_off(&mut node.lock_machine());
        }
        Ok(Self { cluster, file_servers })
    }

    /// Waits for all nodes to appear in the CIB, then adds the fence devices and `resources`.
    pub fn add_cib_resources(&self, resources: &str) -> Result<()> {
        let devices = self.cluster.fence_devices_xml("fence_tierce_ipmi");
        let resources = format!("<resources>{devices}{resources}</resources>");
        let tierce = Programs::locate()?.path("tierce")?;
        let push = format!("'{}' cluster push --yes new.xml >>node.log 2>&1", tierce.display());
        self.wait_for("the site takes its resources", || {
            let cib = self.run_shell(0, "cibadmin -Q").ok()?;
            let known = |n| cib.contains(&format!("uname=\"{}\"", BmcCluster::node_name(n)));
            (0..NODES_PER_SITE).all(known).then_some(())?;
            let new = cib.replacen("<resources/>", &resources, 1);
            std::fs::write(self.file_servers.node_dir(0).join("new.xml"), new).ok()?;
            self.run_shell(0, &push).ok().map(drop)
        })
    }

    pub fn file_servers(&self) -> &FileServers {
        &self.file_servers
    }

    pub fn bmc(&self, n: usize) -> &Bmc {
        &self.cluster.nodes[n]
    }

    /// Runs `line` in the directory of node `n`, with its `commands` subdirectory in `PATH`, and
    /// returns stdout. The call holds the machine's lock, so the BMC cannot switch the power
    /// meanwhile.
    pub fn run_shell(&self, n: usize, line: &str) -> Result<String> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("cd \"$0\"; PATH=$0/commands:$PATH; {line}")]);
        shell.arg(self.file_servers.node_dir(n)).env("TIERCE_SITE_SOCKET", "/run/tierce/site.sock");
        let out = self.bmc(n).lock_machine().run(shell)?;
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    pub fn signal_processes(&self, n: usize, target: SignalTarget, signal: Signal) {
        let is_target = |name: &str| match target {
            SignalTarget::Ctdbd => name == "ctdbd" || name.ends_with("recoverd"),
            SignalTarget::Samba => {
                name.contains("ctdb") || name.starts_with("smbd") || name == "cleanupd"
            }
            SignalTarget::TierceNode => name.starts_with("tierce-site"),
            SignalTarget::All => true,
        };
        // Signal the processes twice, because the first pass misses children that are forked while
        // it runs.
        for _ in 0..2 {
            let processes = self.bmc(n).lock_machine().processes();
            for (pid, _) in processes.iter().filter(|(_, name)| is_target(name)) {
                let _ = kill(*pid, signal);
            }
        }
    }

    /// CTDB's leader, if node `n` sees three healthy nodes and no recovery.
    pub fn leader_if_healthy(&self, n: usize) -> Option<usize> {
        let status = self.run_shell(n, "timeout 3 ctdb status").ok()?;
        (status.matches(" OK").count() == NODES_PER_SITE && status.contains("NORMAL"))
            .then_some(())?;
        status.split_once("Leader:")?.1.trim().parse().ok()
    }

    /// Waits until all nodes are healthy and each serves one address. Returns CTDB's leader.
    pub fn wait_until_healthy(&self) -> Result<usize> {
        let pinger = AddressPinger::new(&self.file_servers, NODES_PER_SITE)?;
        let serves = |a| SmbClient::connect(public_address(a), Duration::from_secs(2)).is_ok();
        self.wait_for("CTDB is healthy", || {
            let mut holders = pinger.find_responders().concat();
            holders.sort_unstable();
            holders.into_iter().eq(0..NODES_PER_SITE).then_some(())?;
            self.file_servers
                .client_namespace()
                .run_inside(|| (0..NODES_PER_SITE).all(serves))
                .ok()?
                .then_some(())?;
            self.leader_if_healthy(0)
        })
    }

    /// Polls every 200 ms. The timeout error includes the log tails.
    pub fn wait_for<T>(&self, description: &str, poll: impl FnMut() -> Option<T>) -> Result<T> {
        let timed_out = |_| RigError::TimedOut {
            condition: description.into(),
            timeout: BECOME_HEALTHY_TIMEOUT,
            log_tails: self.log_tails(),
        };
        Wait::new(description, BECOME_HEALTHY_TIMEOUT)
            .with_interval(Duration::from_millis(200))
            .try_until(poll)
            .map_err(timed_out)
    }

    /// Copies all logs to a directory that outlives the test, and returns its path.
    pub fn preserve_logs(&self) -> Result<PathBuf> {
        let dir = tempfile::Builder::new().prefix("tierce-samba-logs-").tempdir();
        let dir = dir.map_err(RigError::io("creating a log directory"))?.keep();
        for n in 0..NODES_PER_SITE {
            for (name, log) in self.log_paths(n) {
                let _ = std::fs::copy(log, dir.join(format!("{name}-{n}.log")));
            }
        }
        Ok(dir)
    }

    fn log_paths(&self, n: usize) -> [(&str, PathBuf); 3] {
        let keeper = self
            .bmc(n)
            .lock_machine()
            .path_seen_from_host("/run/resource-agents/tierce-ctdb-ctdb.log");
        [
            ("node", self.file_servers.node_dir(n).join("node.log")),
            ("ctdb", self.file_servers.node_dir(n).join("var/log/samba/ctdb.log")),
            ("keeper", keeper.unwrap_or_default()),
        ]
    }

    pub fn log_tails(&self) -> String {
        (0..NODES_PER_SITE).flat_map(|n| self.log_paths(n)).map(|(_, log)| log_tail(&log)).collect()
    }
}

fn write_tierce_node_files(file_servers: &FileServers, token_ms: Option<u64>) -> Result<()> {
    let map_error = || RigError::io("writing the files of a site");
    let (programs, root) = (Programs::locate()?, file_servers.shared_dir());
    let (key, fence) = (root.join("key"), programs.path("fence_tierce_ipmi")?);
    sites::write_secret_key(&key, [7; 32]).map_err(map_error())?;
    programs.link_resource_agents(root)?;
    std::os::unix::fs::symlink(fence, root.join("fence_tierce_ipmi")).map_err(map_error())?;
    (0..NODES_PER_SITE).try_for_each(|n| {
        let mut settings = node_settings(n, 0..NODES_PER_SITE, &file_servers.node_dir(n), &key);
        settings.ocf_root = Some(root.join("ocf"));
        settings.fence_agent_dir = Some(root.to_owned());
        settings.token_ms = token_ms;
        settings.write(&file_servers.node_dir(n).join("node.toml")).map_err(map_error())
    })
}
