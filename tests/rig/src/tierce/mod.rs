//! A rig of two single-machine sites and an arbitrator.
//!
//! The daemons and guards are the real binaries with real config files. Faults are injected from
//! outside, into machines, processes and the switch.

mod control;
mod log_lines;
mod options;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tempfile::TempDir;
use tierce_tests::wait::poll_until;

pub use control::call_control_socket;
pub use log_lines::{GrantWatcher, StartStopWatcher};
pub use options::{LeasePreset, TwoSiteOptions};

use crate::builder::ClusterBuilder;
pub use crate::builder::DEFAULT_MEMBER_PORT;
use crate::clock::MonoTime;
use crate::disk::Disk;
use crate::error::{Result, RigError};
use crate::files::{LineFollower, create_temp_dir, log_tail};
use crate::limits::DAEMON_RESPONSE_TIMEOUT;
use crate::machine::Machine;
use crate::net::VirtualNetwork;
use crate::proc::ChildProcess;
use crate::programs::{MEMBER_PROGRAMS, Programs};
use crate::witness::{Witness, WitnessRun, total_overlap};

/// Indexed by member: the two sites, then the arbitrator.
pub const MEMBER_NAMES: [&str; 3] = ["paris", "rome", "zurich"];
pub const ARBITRATOR: usize = 2;
/// The network index of the host that is not a cluster member. That host exists only if
/// `has_outsider_host` is set.
pub const OUTSIDER_INDEX: usize = 3;
pub const TENANT: &str = "rig";

pub fn other_site(site: usize) -> usize {
    1 - site
}

/// Dropping the rig stops all its processes.
#[derive(Debug)]
pub struct TwoSiteRig {
    // Field order is drop order: processes, machines, the network, then the files.
    daemons: [Option<ChildProcess>; 3],
    machines: [Machine; 3],
    net: VirtualNetwork,
    disks: Vec<Disk>,
    dir: TempDir,
    programs: Programs,
    cluster_builder: ClusterBuilder,
    /// For each member, an index into `options.installable_builds`.
    installed_build_indices: [usize; 3],
    options: TwoSiteOptions,
    /// When any daemon was last started. `wait_for_stable_holder` needs it, because a voter may
    /// only vote to fence a session after it has been up for the promise duration T (rule R2).
    last_daemon_start: MonoTime,
    daemon_envs: [Vec<(String, OsString)>; 3],
}

impl TwoSiteRig {
    /// Provisions and starts all members, and waits until the cluster has formed.
    pub fn start(options: TwoSiteOptions) -> Result<Self> {
        let programs = Programs::locate_with_required_binaries()?;
        let tool = programs.path("tierce-rig-tool")?;
        let host_count = 3 + usize::from(options.has_outsider_host);
        let net = VirtualNetwork::new(host_count, &options.link_rule, options.network_seed)?;
        let dir = create_temp_dir("")?;
        // Mount the disks first, because a machine only sees the mounts that existed at its boot.
        let members_with_disk = MEMBER_NAMES.iter().filter(|_| options.has_private_disks);
        let disks = members_with_disk
            .map(|index| Disk::new(&dir.path().join(index)))
            .collect::<Result<_>>()?;
        let [a, b, c] = [0, 1, 2].map(|n| Machine::new(MEMBER_NAMES[n], &tool, net.namespace(n)));
        let machines = [a?, b?, c?];
        let started = MonoTime::now();
        let mut cluster = Self {
            daemons: [None, None, None],
            machines,
            net,
            disks,
            cluster_builder: options.cluster_builder(dir.path(), &programs),
            dir,
            programs,
            installed_build_indices: [0, 0, options.installable_builds.len().saturating_sub(1)],
            options,
            last_daemon_start: started,
            daemon_envs: Default::default(),
        };
        (0..3).try_for_each(|member| cluster.install_build(member))?;
        cluster.programs.link_resource_agents(cluster.dir.path())?;
        cluster.cluster_builder.provision(&cluster.programs)?;
        [0, ARBITRATOR, 1].into_iter().try_for_each(|member| cluster.start_daemon(member))?;
        cluster.wait_until_formed()?;
        Ok(cluster)
    }

    pub fn cli_command(&self) -> Result<Command> {
        Ok(Command::new(self.programs.path("tierce")?))
    }

    /// Resolves `name` in the rig's temporary directory, which all members share.
    pub fn shared_path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn config_path(&self, site: usize) -> PathBuf {
        self.shared_path(&format!("{}.toml", MEMBER_NAMES[site]))
    }

    pub fn log_path(&self, member: usize) -> PathBuf {
        self.shared_path(&format!("{}.log", MEMBER_NAMES[member]))
    }

    pub fn net(&self) -> &VirtualNetwork {
        &self.net
    }

    pub fn machine(&self, member: usize) -> &Machine {
        &self.machines[member]
    }

    pub fn options(&self) -> &TwoSiteOptions {
        &self.options
    }

    pub fn log_tails(&self) -> String {
        (0..3).map(|index| log_tail(&self.log_path(index))).collect()
    }

    fn timeout_error(&self, description: &str, timeout: Duration) -> RigError {
        RigError::TimedOut {
            condition: description.to_owned(),
            timeout,
            log_tails: self.log_tails(),
        }
    }

    /// Disables the cleanup of the rig's directory, and returns its path.
    pub fn keep_files(&mut self) -> PathBuf {
        self.dir.disable_cleanup(true);
        self.dir.path().to_owned()
    }

    pub fn start_daemon(&mut self, member: usize) -> Result<()> {
        let mut command = self
            .cluster_builder
            .daemon_command(&self.installed_programs(member)?, MEMBER_NAMES[member])?;
        command.env("TIERCE_LOG_FORMAT", "json");
        command.envs(self.daemon_envs[member].iter().map(|(k, v)| (k, v)));
        let started =
            self.machines[member].start_process("daemon", command, &self.log_path(member))?;
        self.daemons[member] = Some(started);
        self.last_daemon_start = MonoTime::now();
        Ok(())
    }

    pub fn daemon(&self, member: usize) -> Result<&ChildProcess> {
        self.daemons[member]
            .as_ref()
            .ok_or_else(|| RigError::MachineOff(MEMBER_NAMES[member].to_owned()))
    }

    /// Sends SIGKILL to the daemon only. Its guard and resources keep running.
    pub fn kill_daemon(&mut self, member: usize) {
        self.daemons[member] = None;
    }

    /// Takes effect at the daemon's next start.
    pub fn set_daemon_environment(&mut self, member: usize, environment: Vec<(String, OsString)>) {
        self.daemon_envs[member] = environment;
    }

    fn install_dir(&self, member: usize) -> PathBuf {
        self.shared_path(&format!("installed-{}", MEMBER_NAMES[member]))
    }

    fn installed_programs(&self, member: usize) -> Result<Programs> {
        if self.options.installable_builds.is_empty() {
            return Ok(self.programs.clone());
        }
        Programs::from_dir(self.install_dir(member))
    }

    /// Replaces the binaries by renaming, like a package manager, so running processes keep the old
    /// ones.
    fn install_build(&self, member: usize) -> Result<()> {
        let Some(build) = self.options.installable_builds.get(self.installed_build_indices[member])
        else {
            return Ok(());
        };
        let (dir, map_error) = (self.install_dir(member), || RigError::io("installing a build"));
        std::fs::create_dir_all(&dir).map_err(map_error())?;
        for name in MEMBER_PROGRAMS {
            let (from, new) = (build.path(name)?, dir.join("new"));
            // Remove a leftover of an earlier install. A rename between two hard links to the same
            // file leaves the source behind.
            let _ = std::fs::remove_file(&new);
            let linked = std::fs::hard_link(&from, &new);
            let placed = linked.or_else(|_| std::fs::copy(&from, &new).map(drop));
            placed.and_then(|()| std::fs::rename(&new, dir.join(name))).map_err(map_error())?;
        }
        Ok(())
    }

    /// Installs the next build, wrapping around, and restarts the daemon. An idle guard exits with
    /// its agent and is replaced too. A guard with running services keeps the old build, as in
    /// production.
    pub fn switch_to_next_build(&mut self, member: usize) -> Result<()> {
        if !self.options.installable_builds.is_empty() {
            self.installed_build_indices[member] =
                (self.installed_build_indices[member] + 1) % self.options.installable_builds.len();
        }
        self.install_build(member)?;
        self.restart_daemon(member)
    }

    /// Stops the daemon gracefully with SIGTERM before starting it again.
    pub fn restart_daemon(&mut self, member: usize) -> Result<()> {
        self.daemon(member)?.signal(Signal::SIGTERM)?;
        let daemon = &mut self.daemons[member];
        let ended = || daemon.as_mut().is_none_or(|d| d.exit_status().is_some()).then_some(());
        poll_until(DAEMON_RESPONSE_TIMEOUT, ended).ok_or_else(|| {
            self.timeout_error("a daemon ends on SIGTERM", DAEMON_RESPONSE_TIMEOUT)
        })?;
        self.start_daemon(member)
    }

    pub fn is_daemon_running(&mut self, member: usize) -> bool {
        self.daemons[member].as_mut().is_some_and(|d| d.exit_status().is_none())
    }

    /// Sends SIGKILL to the guard only. Returns false if none was running.
    pub fn kill_guard(&self, site: usize) -> bool {
        let guards = self.machines[site].processes().into_iter();
        let guards = guards.filter(|(_, name)| name.starts_with("tierce-guard"));
        guards.filter(|(pid, _)| nix::sys::signal::kill(*pid, Signal::SIGKILL).is_ok()).count() > 0
    }

    /// `None` unless `has_private_disks` is set.
    pub fn disk(&self, member: usize) -> Option<&Disk> {
        self.disks.get(member)
    }

    /// Sends SIGSTOP or SIGCONT to the daemon only, not to its guard or resources.
    pub fn set_daemon_frozen(&self, member: usize, frozen: bool) -> Result<()> {
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        self.daemon(member)?.signal(signal)
    }

    /// Isolates the member from the network, then kills all its processes.
    pub fn power_off(&mut self, member: usize) {
        self.net.isolate(member);
        self.machines[member].power_off();
        self.daemons[member] = None;
    }

    /// Without private disks, this is the same as `power_off`.
    pub fn power_off_losing_unsynced_writes(&mut self, member: usize) -> Result<()> {
        self.net.isolate(member);
        let disk = self.disks.get(member);
        disk.map_or(Ok(()), Disk::cut_power)?;
        self.machines[member].power_off();
        self.daemons[member] = None;
        disk.map_or(Ok(()), Disk::remount)
    }

    pub fn boot_without_daemon(&mut self, member: usize) -> Result<()> {
        self.machines[member].power_on()?;
        self.net.end_isolation(member);
        Ok(())
    }

    /// Boots and connects a member's machine, and starts its daemon.
    pub fn power_on(&mut self, member: usize) -> Result<()> {
        self.boot_without_daemon(member)?;
        self.start_daemon(member)
    }

    pub fn witness(&self, site: usize, ticket: &str) -> Witness {
        Witness::new(self.shared_path(&format!("{ticket}-{}.witness", MEMBER_NAMES[site])))
    }

    /// Indexed by site.
    pub fn witness_runs(&self, ticket: &str) -> [Vec<WitnessRun>; 2] {
        [0, 1].map(|site| self.witness(site, ticket).run_history())
    }

    /// The total time in which the ticket's witness ran at both sites at once.
    pub fn overlap_since(&self, ticket: &str, from: MonoTime) -> Duration {
        let [first, second] = self.witness_runs(ticket).map(|runs| {
            let clip = |l: WitnessRun| {
                (l.ended_at > from)
                    .then_some(WitnessRun { started_at: l.started_at.max(from), ..l })
            };
            runs.into_iter().filter_map(clip).collect::<Vec<_>>()
        });
        total_overlap(&first, &second)
    }

    /// Reports only starts and stops that the site logs after this call.
    pub fn watch_starts_and_stops(&self, site: usize) -> StartStopWatcher {
        StartStopWatcher::new(LineFollower::from_end(self.log_path(site)))
    }

    /// Counts connections by protocol version, from the logs. Each is counted at both ends.
    pub fn wire_version_counts(&self) -> BTreeMap<String, usize> {
        let mut counts = BTreeMap::new();
        for version in (0..3).flat_map(|index| log_lines::read_wire_versions(&self.log_path(index)))
        {
            *counts.entry(version).or_default() += 1;
        }
        counts
    }

    /// For each member, how often it logged that its journal lacks space.
    pub fn full_disk_error_counts(&self) -> [usize; 3] {
        [0, 1, 2].map(|index| log_lines::count_full_disk_errors(&self.log_path(index)))
    }

    /// Reports only grants to this site that it logs after this call.
    pub fn watch_grants(&self, site: usize) -> GrantWatcher {
        GrantWatcher::new(site, LineFollower::from_end(self.log_path(site)))
    }
}
