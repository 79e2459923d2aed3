//! A rig of two three-node sites and an arbitrator. Each site machine has a BMC, and starts a
//! cluster node and an agent on every power-on.

mod cib;
mod status;

use std::net::SocketAddrV4;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::{Signal, kill};

use tempfile::TempDir;
use tierce_tests::wait::poll_until;

use crate::bmc::Bmc;
use crate::builder::{
    ClusterBuilder, DaemonPlacement, MemberKind, Node, TicketBuilder, machine_address,
};
use crate::cluster::{BmcCluster, bmc_address};
use crate::disk::Disk;
use crate::error::{Result, RigError};
use crate::files::{create_temp_dir, log_tail};
use crate::limits::CLUSTER_FORMATION_TIMEOUT;
use crate::machine::Machine;
use crate::net::{LinkRule, VirtualNetwork};
use crate::pacemaker;
use crate::proc::ChildProcess;
use crate::programs::Programs;
pub use crate::{builder::write_secret_key, tierce::MEMBER_NAMES};

pub const NODES_PER_SITE: usize = 3;
/// The arbitrator's index in the virtual network, which comes after those of the machines of both
/// sites.
pub const ARBITRATOR_INDEX: usize = 2 * NODES_PER_SITE;
/// All BMCs listen in the namespace of this one network host.
const BMC_HOST_INDEX: usize = ARBITRATOR_INDEX + 1;

/// Restarts the agent in a loop, like a service manager. Every boot after the first is delayed.
///
/// Linux divides the CPU among sessions, and each resource action has its own. Without `setsid`,
/// the daemons and fence agents of all machines together would get the share of one such action.
const BOOT_SCRIPT: &str = "cd \"$1\" || exit 1
mkdir -p data; ln -sfn \"$1/data\" /run/data
# Emulate the guard's sysrq reset: kill all processes, but do not reboot.
: > /run/tierce/sysrq
tail -f -s 0.05 /run/tierce/sysrq | ([ -n \"$(head -c 1)\" ] && \
    echo \"the guard resets this machine\" && kill -9 -1) >> node.log 2>&1 &
[ -e booted ] && sleep \"$2\"; touch booted
while :; do
    setsid \"$0/tierce-agent\" run --config agent.toml; sleep 0.2
done >> agent.log 2>&1";

/// The name of the symlink, in each machine's directory, to the binaries that the machine runs. An
/// upgrade replaces the link.
const PROGRAMS_SYMLINK_NAME: &str = "programs";

/// Dropping the rig stops all its processes.
#[derive(Debug)]
pub struct MultiNodeRig {
    // Field order is drop order: machines, then the network, then the files.
    bmcs: Vec<Bmc>,
    arbitrator: Option<ChildProcess>,
    arbitrator_machine: Machine,
    net: VirtualNetwork,
    disks: Vec<Disk>,
    dir: TempDir,
    programs: Programs,
    cluster_builder: ClusterBuilder,
    options: MultiNodeOptions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterStack {
    #[default]
    Tierce,
    /// Debian's Pacemaker and corosync, on the first two machines of a site. The first machine runs
    /// the active agent.
    Pacemaker,
}

impl ClusterStack {
    /// Under Pacemaker, the last machine of a site is a spare and is excluded.
    pub fn node_indices(self, site: usize) -> Range<usize> {
        let all = site_machine_indices(site);
        let is_spare = usize::from(self == Self::Pacemaker);
        all.start..all.end - is_spare
    }
}

#[derive(Clone, Debug, Default)]
pub struct MultiNodeOptions {
    pub cluster_stack: ClusterStack,
    /// Leaves the last machine of each site unused, and fences with `fence_tierce_ipmi`.
    pub has_two_nodes: bool,
    /// Sets `two-node`, so that fencing alone decides a tie. Needs `has_two_nodes`.
    pub ignores_arbitrator: bool,
    pub tickets: Vec<String>,
    /// Gives the first node of each site two votes, as many as the other two together, so that a
    /// partition can split the votes evenly. The arbitrator then breaks the tie.
    pub allows_even_split: bool,
    /// If true, a takeover needs proof that the lost site's machines are off. Each site gets fence
    /// devices for the other site's machines.
    pub takeover_requires_fencing: bool,
    /// Gives each machine a disk that a test can fill. Requires a private mount namespace.
    pub has_private_disks: bool,
    /// If true, no arbitrator runs, and the tickets are manual with the loss policy `freeze`.
    pub omits_arbitrator: bool,
    pub timing_profile: String,
    /// If false, the ring's token timeout is 600 ms, so that tests do not wait long for dead nodes.
    pub uses_profile_token: bool,
    /// How long a rebooted machine waits before it starts the agent. The first boot has no delay.
    pub boot_delay_secs: u32,
    pub network_seed: u64,
    /// If set, all members start with the binaries in this directory.
    pub previous_release_dir: Option<PathBuf>,
    /// Further tables for the file of each node, such as a ticket.
    pub extra_toml: String,
    /// The port of each site's HTTP API.
    pub api_port: Option<u16>,
}

impl MultiNodeOptions {
    fn node_indices(&self, site: usize) -> Range<usize> {
        let nodes = self.cluster_stack.node_indices(site);
        if self.has_two_nodes { nodes.start..nodes.start + 2 } else { nodes }
    }

    /// The machines that get a configuration. Pacemaker's spare is among them.
    fn provisioned_indices(&self, site: usize) -> Range<usize> {
        if self.has_two_nodes { self.node_indices(site) } else { site_machine_indices(site) }
    }

    fn cluster_builder(&self) -> ClusterBuilder {
        let mut builder = ClusterBuilder::new(crate::tierce::TENANT, &self.timing_profile)
            .with_setting("control", "/run/tierce/agent.sock")
            .token_ms((!self.uses_profile_token).then_some(600))
            .fence_agent_dir(self.has_two_nodes.then_some("{dir}/{machine}/programs"))
            .two_node(self.ignores_arbitrator)
            .with_api(self.api_port)
            .append_toml(&self.extra_toml);
        let node = |n: usize| Node {
            name: BmcCluster::node_name(n),
            id: n + 1,
            ring_address: SocketAddrV4::new(VirtualNetwork::address(n), 5411),
            votes: if self.allows_even_split && n.is_multiple_of(NODES_PER_SITE) { 2 } else { 1 },
            bmc_address: self.takeover_requires_fencing.then(|| bmc_address(BMC_HOST_INDEX, n)),
        };
        let kind = if self.cluster_stack == ClusterStack::Tierce {
            builder = builder.private_ocf_root();
            MemberKind::NativeCluster
        } else {
            builder = builder.with_guard_settings("sysrq:/run/tierce/sysrq", &[]);
            MemberKind::Pacemaker
        };
        for (site, name) in MEMBER_NAMES.iter().enumerate().take(2) {
            let addresses: Vec<_> = self.node_indices(site).map(machine_address).collect();
            builder = builder.member(
                name,
                kind(self.provisioned_indices(site).map(node).collect()),
                &addresses,
            );
        }
        if !self.omits_arbitrator {
            builder = builder.member(
                MEMBER_NAMES[2],
                MemberKind::Arbitrator,
                &[machine_address(ARBITRATOR_INDEX)],
            );
        }
        let (key, value) =
            if self.omits_arbitrator { ("loss-policy", "freeze") } else { ("mode", "auto") };
        self.tickets.iter().fold(builder, |builder, name| {
            let ticket = TicketBuilder::new(name)
                .with_setting(key, value)
                .with_setting("one-move-per", "0s")
                .accept_uncontained();
            builder.ticket(&ticket.with_setting(
                "regrant",
                if self.takeover_requires_fencing { "fenced" } else { "lapse" },
            ))
        })
    }
}

pub fn site_machine_indices(site: usize) -> Range<usize> {
    site * NODES_PER_SITE..(site + 1) * NODES_PER_SITE
}

impl MultiNodeRig {
    /// Provisions and boots all members, but does not wait for the cluster to form.
    pub fn start(options: &MultiNodeOptions) -> Result<Self> {
        let programs = Programs::locate_with_required_binaries()?;
        let initial_programs = match &options.previous_release_dir {
            Some(directory_path) => Programs::from_dir(directory_path.clone())?,
            None => programs.clone(),
        };
        initial_programs.path("tierce-site-node")?;
        let net =
            VirtualNetwork::new(BMC_HOST_INDEX + 1, &LinkRule::default(), options.network_seed)?;
        let dir = create_temp_dir("sites-")?;
        let tool = programs.rig_tool_path()?;
        let arbitrator_machine =
            Machine::new(MEMBER_NAMES[2], &tool, net.namespace(ARBITRATOR_INDEX))?;
        let disk = |n: usize| Disk::new(&dir.path().join(BmcCluster::node_name(n)));
        let disks = (0..ARBITRATOR_INDEX)
            .filter(|_| options.has_private_disks)
            .map(disk)
            .collect::<Result<_>>()?;
        let builder = options.cluster_builder().placement(DaemonPlacement::Machines, dir.path());
        builder.provision(&initial_programs)?;
        programs.link_resource_agents(dir.path())?;
        (0..2).flat_map(|site| options.provisioned_indices(site)).try_for_each(|n| {
            link_programs(&initial_programs, &dir.path().join(BmcCluster::node_name(n)))
        })?;
        let (command, log) = (
            || builder.daemon_command(&initial_programs, MEMBER_NAMES[2]),
            dir.path().join("zurich.log"),
        );
        let arbitrator = (!options.omits_arbitrator)
            .then(|| arbitrator_machine.start_process("arbitrator", command()?, &log));
        let arbitrator = arbitrator.transpose()?;
        if options.cluster_stack == ClusterStack::Pacemaker {
            for (site, name) in MEMBER_NAMES.iter().enumerate().take(2) {
                let directory_path = dir.path().join(format!("corosync-{name}"));
                pacemaker::write_corosync_config(
                    &directory_path,
                    options.cluster_stack.node_indices(site),
                )?;
                pacemaker::install_witness_agent(&directory_path, &tool)?;
            }
        }
        let node = |n: usize| {
            let machine = Machine::new(&BmcCluster::node_name(n), &tool, net.namespace(n))?;
            let (directory_path, boot_delay_secs) =
                (dir.path().join(BmcCluster::node_name(n)), options.boot_delay_secs);
            let corosync =
                dir.path().join(format!("corosync-{}", MEMBER_NAMES[n / NODES_PER_SITE]));
            let is_tierce = options.cluster_stack == ClusterStack::Tierce;
            let is_spare = !options.node_indices(n / NODES_PER_SITE).contains(&n);
            Bmc::new(
                machine,
                net.namespace(BMC_HOST_INDEX),
                bmc_address(BMC_HOST_INDEX, n),
                move |machine| {
                    if is_spare {
                        return;
                    }
                    // Start the agent before Pacemaker, so that it has to wait for its cluster.
                    start_boot_script(machine, &directory_path, boot_delay_secs);
                    if !is_tierce {
                        pacemaker::start(machine, &corosync, &directory_path.join("node.log"));
                    }
                },
            )
        };
        let nodes = (0..ARBITRATOR_INDEX).map(node).collect::<Result<_>>()?;
        Ok(Self {
            bmcs: nodes,
            arbitrator,
            arbitrator_machine,
            net,
            disks,
            dir,
            programs,
            cluster_builder: builder,
            options: options.clone(),
        })
    }

    /// The machines that are nodes of the site.
    pub fn node_indices(&self, site: usize) -> Range<usize> {
        self.options.node_indices(site)
    }

    /// Cuts or restores the link between two machines. Both still reach all others.
    pub fn set_link_cut(&self, a: usize, b: usize, is_cut: bool) {
        self.net.switch().update_rules(|from, to, rule| {
            if [(a, b), (b, a)].contains(&(from, to)) {
                rule.is_cut = is_cut;
            }
        });
    }

    pub fn bmc(&self, n: usize) -> &Bmc {
        &self.bmcs[n]
    }

    /// Hosts are indexed in this order: site machines, arbitrator, BMC host.
    pub fn net(&self) -> &VirtualNetwork {
        &self.net
    }

    /// Installs the current build and sends SIGTERM to the agent, as a package upgrade does.
    /// Returns once the old daemons have exited. The boot script starts the new ones.
    pub fn upgrade_node(&self, n: usize) -> Result<()> {
        link_programs(&self.programs, &self.shared_path(&BmcCluster::node_name(n)))?;
        let machine = self.bmc(n).lock_machine();
        let mut old = machine.processes();
        old.retain(|(_, name)| name.starts_with("tierce-agent") || name.starts_with("tierce-site"));
        for (pid, _) in old.iter().filter(|(_, name)| name.starts_with("tierce-agent")) {
            // The process may already have exited along with another one.
            let _ = kill(*pid, Signal::SIGTERM);
        }
        let have_exited = || !machine.processes().iter().any(|process| old.contains(process));
        let ended = poll_until(CLUSTER_FORMATION_TIMEOUT, || have_exited().then_some(()));
        ended.ok_or_else(|| RigError::UnexpectedResponse {
            request: format!("ending the daemons of machine {n}"),
            response: format!("they still run: {old:?}"),
        })
    }

    /// Restarts the arbitrator with the current build.
    pub fn upgrade_arbitrator(&mut self) -> Result<()> {
        let mut old = self
            .arbitrator
            .take()
            .ok_or_else(|| RigError::MachineOff(MEMBER_NAMES[2].to_owned()))?;
        old.signal(Signal::SIGTERM)?;
        let _ = poll_until(CLUSTER_FORMATION_TIMEOUT, || old.exit_status());
        old.kill(); // if it has not ended
        let new = self.cluster_builder.daemon_command(&self.programs, MEMBER_NAMES[2])?;
        self.arbitrator = Some(self.arbitrator_machine.start_process(
            "arbitrator",
            new,
            &self.shared_path("zurich.log"),
        )?);
        Ok(())
    }

    /// Affects traffic to the other site and the arbitrator. The site's machines still reach each
    /// other and all BMCs.
    pub fn set_site_isolated(&self, site: usize, is_isolated: bool) {
        let inside = site_machine_indices(site);
        self.net.switch().update_rules(|a, b, rule| {
            if inside.contains(&a) != inside.contains(&b) && a.max(b) <= ARBITRATOR_INDEX {
                rule.is_cut = is_isolated;
            }
        });
    }

    /// # Panics
    /// If the rig was started with `omits_arbitrator`.
    pub fn arbitrator(&self) -> (&ChildProcess, &Machine) {
        (self.arbitrator.as_ref().expect("a pair has no arbitrator"), &self.arbitrator_machine)
    }

    /// `None` unless `has_private_disks` is set.
    pub fn disk(&self, n: usize) -> Option<&Disk> {
        self.disks.get(n)
    }

    pub fn machine_file_path(&self, n: usize, name: &str) -> String {
        self.shared_path(&BmcCluster::node_name(n)).join(name).display().to_string()
    }

    /// The node's config file, which `tierce-site-node ask` takes as its first argument.
    pub fn node_config_path(&self, n: usize) -> String {
        self.machine_file_path(n, "agent/node.toml")
    }

    pub fn shared_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs a workspace binary on machine `n`. Returns its stdout, or `None` on failure.
    pub fn run_program(&self, n: usize, program: &str, args: &[&str]) -> Option<String> {
        let mut command = Command::new(self.programs.path(program).ok()?);
        command.args(args);
        let out = self.bmcs[n].lock_machine().run(command).ok()?;
        Some(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    /// Returns the command's stdout, or `None` on failure.
    pub fn run_shell(&self, n: usize, line: &str) -> Option<String> {
        let mut command = Command::new("sh");
        command.args(["-c", line]);
        let out = self.bmcs[n].lock_machine().run(command).ok()?;
        Some(String::from_utf8_lossy(&out.stdout).into_owned())
    }

    pub fn power_on(&self, n: usize) -> Result<()> {
        self.bmcs[n].power_on()
    }

    pub fn log_tails(&self) -> String {
        let node_tails = |n: usize| {
            let dir = self.shared_path(&BmcCluster::node_name(n));
            log_tail(&dir.join("node.log")) + &log_tail(&dir.join("agent.log"))
        };
        (0..ARBITRATOR_INDEX).map(node_tails).collect::<String>()
            + &log_tail(&self.shared_path("zurich.log"))
    }

    /// Disables the cleanup of the rig's directory, and returns its path.
    pub fn keep_files(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }
}

/// Atomically points the `programs` symlink in `dir` at the given binaries. Running processes keep
/// their old binaries.
fn link_programs(programs: &Programs, dir: &Path) -> Result<()> {
    let (new, map_error) = (dir.join("programs.new"), || RigError::io("installing programs"));
    std::os::unix::fs::symlink(&programs.dir, &new).map_err(map_error())?;
    std::fs::rename(new, dir.join(PROGRAMS_SYMLINK_NAME)).map_err(map_error())
}

fn start_boot_script(machine: &Machine, dir: &Path, boot_delay_secs: u32) {
    let created = machine.path_seen_from_host("/run/tierce").map(std::fs::create_dir_all);
    let mut daemons = Command::new("sh");
    daemons
        .args(["-c", BOOT_SCRIPT])
        .arg(dir.join(PROGRAMS_SYMLINK_NAME))
        .arg(dir)
        .arg(boot_delay_secs.to_string());
    daemons.env("RUNTIME_DIRECTORY", "/run/tierce").env("TIERCE_LOG", "info");
    if let (Some(Ok(())), Ok(started)) =
        (created, machine.start_process("boot", daemons, &dir.join("boot.log")))
    {
        std::mem::forget(started); // runs until power-off
    }
}
