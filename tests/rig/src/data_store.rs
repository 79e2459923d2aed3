//! Runs a real data store, replicated between two sites, whose primary is at the ticket's holder.
//!
//! A client at each site writes continuously and logs each acknowledged write. The scripts in
//! `tests/stores` contain the store-specific code, and `postgresql.sh` documents their interface.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::builder::TicketBuilder;
use crate::disk::{Disk, IMAGE_SIZE_MIB};
use crate::error::{Result, RigError};
use crate::files::{create_temp_dir, log_tail};
use crate::net::VirtualNetwork;
use crate::proc::ChildProcess;
use crate::tierce::{MEMBER_NAMES, TwoSiteOptions, TwoSiteRig, other_site};

pub const DB_TICKET_NAME: &str = "db";
/// The site that has the database at the beginning.
pub const PARIS: usize = 0;
/// The site that begins without data.
pub const ROME: usize = 1;

#[derive(Clone, Debug)]
pub struct StoreScript {
    path: PathBuf,
    env: Vec<(&'static str, String)>,
    /// The size of each store's disk, in a cluster with private disks.
    pub disk_size_mib: u64,
}

impl StoreScript {
    /// The script `tests/stores/NAME.sh` of the repository at `root`.
    pub fn new(root: &Path, name: &str) -> Self {
        Self {
            path: root.join(format!("tests/stores/{name}.sh")),
            env: Vec::new(),
            disk_size_mib: IMAGE_SIZE_MIB,
        }
    }

    #[must_use]
    pub fn with_env(mut self, name: &'static str, value: &str) -> Self {
        self.env.push((name, value.to_owned()));
        self
    }

    /// Returns absolute paths, as printed by the script's `needs` action.
    pub fn required_programs(&self) -> Result<Vec<String>> {
        let output = Command::new(&self.path).arg("needs").output();
        let output = output.map_err(RigError::io(self.path.display().to_string()))?;
        Ok(String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect())
    }
}

#[derive(Clone, Debug, PartialEq)]
pub struct AckedWrite {
    /// Seconds since 1970.
    pub acked_at: f64,
    /// The timeline of the copy that accepted the write.
    pub timeline: u32,
    pub key: String,
}

impl AckedWrite {
    /// Parses the output of the script's `write` action. An incomplete last line is ignored.
    pub fn read_log(file: &Path) -> Vec<Self> {
        let text = fs::read_to_string(file).unwrap_or_default();
        let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.filter_map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split('|');
        let (at, timeline) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let key = fields.next()?.to_owned();
        fields.next().is_none().then_some(Self { acked_at: at, timeline, key })
    }
}

/// Two sites that each have a copy of the data, and an arbitrator.
#[derive(Debug)]
pub struct ReplicatedSites {
    processes: Vec<ChildProcess>,
    pub cluster: TwoSiteRig,
    script: StoreScript,
    disks: Vec<Disk>,
    dir: TempDir,
}

impl ReplicatedSites {
    /// Starts the members, creates the data stores, and adds the ticket by a reload, without
    /// granting it. `settings` holds extra keys of `[ticket.data]`, such as `max-loss`. If
    /// `options` gives the members private disks, each data store also gets one.
    pub fn start(store: StoreScript, settings: &str, options: TwoSiteOptions) -> Result<Self> {
        let dir = create_temp_dir("data-")?;
        let result = fs::set_permissions(&dir, Permissions::from_mode(0o777));
        result.map_err(RigError::io("making the store directory writable"))?;
        // Mount the disks first, because a machine inherits the mounts that exist when it boots.
        let disk = |site: usize| {
            let mount_point = dir.path().join(format!("{}.disk", MEMBER_NAMES[site]));
            let disk = Disk::with_size(&mount_point, store.disk_size_mib)?;
            let result = fs::set_permissions(mount_point, Permissions::from_mode(0o777));
            result.map(|()| disk).map_err(RigError::io("making a store's disk writable"))
        };
        let disks = [PARIS, ROME].into_iter().filter(|_| options.has_private_disks).map(disk);
        let disks = disks.collect::<Result<_>>()?;
        let cluster =
            TwoSiteRig::start(TwoSiteOptions { witnessed_tickets: Vec::new(), ..options })?;
        let mut sites = Self { processes: Vec::new(), cluster, script: store, disks, dir };
        for site in [PARIS, ROME] {
            sites.run_script_action(site, &["create"])?;
            sites.boot_store(site)?;
            let table = sites.run_script_action(site, &["table"])?;
            let ticket = format!(
                "{}[ticket.data]\n{settings}\n{table}",
                TicketBuilder::automatic(DB_TICKET_NAME)
            );
            let file = fs::OpenOptions::new().append(true).open(sites.cluster.config_path(site));
            let added = file.and_then(|mut file| file.write_all(ticket.as_bytes()));
            added.map_err(RigError::io("adding the ticket"))?;
        }
        for site in [PARIS, ROME] {
            let mut reload = sites.cluster.cli_command()?;
            reload
                .arg("--socket")
                .arg(sites.cluster.control_socket(site))
                .args(["config", "reload"]);
            sites.cluster.machine(site).run(reload)?;
        }
        Ok(sites)
    }

    pub fn data_dir(&self, site: usize) -> PathBuf {
        self.disk(site).map_or(self.dir.path(), Disk::mount_point).join(MEMBER_NAMES[site])
    }

    /// Returns `None` for the arbitrator, and for all members unless the cluster was started with
    /// private disks.
    pub fn disk(&self, site: usize) -> Option<&Disk> {
        self.disks.get(site)
    }

    /// Powers the member's machine off, and discards the unsynced writes on its disks.
    pub fn power_cut(&mut self, member: usize) -> Result<()> {
        self.cluster.net().isolate(member);
        self.disk(member).map_or(Ok(()), Disk::cut_power)?;
        self.cluster.power_off_losing_unsynced_writes(member)?;
        self.disk(member).map_or(Ok(()), Disk::remount)
    }

    fn command_with_env(&self, site: usize, program: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(args).env("DATA", self.data_dir(site)).envs(self.script.env.clone());
        command.env("REPOSITORY", self.script.path.with_file_name("../.."));
        let driver = crate::programs::Programs::locate().and_then(|p| p.path("tierce-driver"));
        command.envs(driver.map(|path| ("TIERCE_DRIVER", path)));
        for (prefix, site) in [("", site), ("OTHER_", other_site(site))] {
            command.env(format!("{prefix}SITE"), MEMBER_NAMES[site]);
            command.env(format!("{prefix}ADDRESS"), VirtualNetwork::address(site).to_string());
        }
        command
    }

    fn run_program(&self, site: usize, program: &Path, args: &[&str]) -> Result<String> {
        let output = self.cluster.machine(site).run(self.command_with_env(site, program, args))?;
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Runs an action of the store's script on a site's machine, and returns its output.
    pub fn run_script_action(&self, site: usize, args: &[&str]) -> Result<String> {
        self.run_program(site, &self.script.path, args)
    }

    /// The command gets the same environment variables as the store's script.
    pub fn run_shell(&self, site: usize, line: &str) -> Result<String> {
        self.run_program(site, Path::new("sh"), &["-c", line])
    }

    fn spawn_script_action(
        &mut self,
        site: usize,
        action: &str,
        log_extension: &str,
    ) -> Result<()> {
        let command = self.command_with_env(site, &self.script.path, &[action]);
        let log_extension = self.data_dir(site).with_extension(log_extension);
        self.processes.push(self.cluster.machine(site).start_process(
            action,
            command,
            &log_extension,
        )?);
        Ok(())
    }

    pub fn boot_store(&mut self, site: usize) -> Result<()> {
        self.spawn_script_action(site, "boot", "boot.log")
    }

    pub fn start_writer(&mut self, site: usize) -> Result<()> {
        self.spawn_script_action(site, "write", "acknowledged")
    }

    /// Boots a site's machine and its data store, and starts the writing client, but not the agent.
    pub fn boot_without_agent(&mut self, site: usize) -> Result<()> {
        self.cluster.boot_without_daemon(site)?;
        self.boot_store(site)?;
        self.start_writer(site)
    }

    /// Boots a site's machine and its data store, and starts the writing client and the agent.
    pub fn power_on(&mut self, site: usize) -> Result<()> {
        self.boot_without_agent(site)?;
        self.cluster.start_daemon(site)
    }

    pub fn acked_writes(&self, site: usize) -> Vec<AckedWrite> {
        AckedWrite::read_log(&self.data_dir(site).with_extension("acknowledged"))
    }

    /// The writes of both sites, oldest first.
    pub fn all_acked_writes(&self) -> Vec<AckedWrite> {
        let mut writes = [self.acked_writes(PARIS), self.acked_writes(ROME)].concat();
        writes.sort_by(|a, b| a.acked_at.total_cmp(&b.acked_at));
        writes
    }

    /// Counts the writes that directly follow a write on a newer timeline. Any such write means
    /// that two primaries overlapped.
    pub fn count_stale_primary_writes(&self) -> usize {
        self.all_acked_writes().windows(2).filter(|w| w[0].timeline > w[1].timeline).count()
    }

    /// Returns the acknowledged writes that are missing from the copy at site `primary`.
    pub fn lost_writes(&self, primary: usize) -> Result<Vec<AckedWrite>> {
        let mut writes = self.all_acked_writes();
        let keys = self.run_script_action(primary, &["keys"])?;
        let keys: BTreeSet<&str> = keys.lines().collect();
        writes.retain(|write| !keys.contains(write.key.as_str()));
        Ok(writes)
    }

    /// Drops the traffic of one TCP port between the sites, and nothing else.
    pub fn cut_replication(&self, port: u16) -> Result<()> {
        let from = format!("add rule ip cut in ip saddr {}", VirtualNetwork::address(PARIS));
        let rules = format!(
            "add table ip cut; add chain ip cut in {{ type filter hook input priority 0; }}; \
             {from} tcp dport {port} drop; {from} tcp sport {port} drop"
        );
        self.run_shell(ROME, &format!("nft '{rules}'")).map(drop)
    }

    /// Undoes [`Self::cut_replication`].
    pub fn heal_replication(&self) -> Result<()> {
        self.run_shell(ROME, "nft delete table ip cut").map(drop)
    }

    pub fn log_tails(&self) -> String {
        let logs = [PARIS, ROME].into_iter().flat_map(|site| {
            ["log", "boot.log"].map(|extension| self.data_dir(site).with_extension(extension))
        });
        let stores: String = logs.filter(|log| log.exists()).map(|log| log_tail(&log)).collect();
        stores + &self.cluster.log_tails()
    }
}
