//! Makes a database large and busy, through `tests/stores/workload.sh`. All products get the same.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use tempfile::TempDir;
use tierce_rig::net::VirtualNetwork;
use tierce_rig::{ChildProcess, Machine, Programs, create_temp_dir};

use super::RECOVERY_TIMEOUT;
use super::downtime::DatabaseCluster;
use super::store::{Store, script_path};

/// The host outside the cluster that runs pgbench and the subscriber. No fault hits it.
pub(super) const CLIENT_HOST: usize = 3;
/// A slow seed copies this much through the rig's switch.
const MIN_SEED_MIB_PER_SECOND: u64 = 5;

/// Names and values for `postgresql.conf`.
pub(super) type Settings = Vec<(&'static str, String)>;

pub(super) fn format_settings(settings: &Settings) -> String {
    let lines: Vec<_> = settings.iter().map(|(name, value)| format!("{name}='{value}'")).collect();
    lines.join("\n")
}

/// Gives a site's tablespaces a path that is equal at all sites. A boot removes the link.
pub(super) fn link_tablespace_volume(machine: &Machine, data_dir: &Path) -> anyhow::Result<()> {
    let link = machine.path_seen_from_host("/run/volume").context("the machine is off")?;
    Ok(symlink(data_dir.with_extension("volume"), link)?)
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct WorkloadSize {
    /// Size of the database in the parts `large` and `soak`.
    #[arg(long, default_value_t = 2048)]
    pub(super) size_mib: u64,
    /// Transactions per second that pgbench adds in those parts.
    #[arg(long, default_value_t = 100)]
    rate: u32,
}

pub(super) struct Workload {
    client: Option<(ChildProcess, Machine)>,
    store: Store,
    size: WorkloadSize,
    /// Has the archive and the subscriber's data.
    pub(super) dir: TempDir,
}

impl Workload {
    pub(super) fn new(store: Store, size: WorkloadSize) -> anyhow::Result<Self> {
        // pgBackRest demands its name in `archive_command`.
        let dir = create_temp_dir("pgbackrest-")?;
        fs::set_permissions(&dir, Permissions::from_mode(0o777))?;
        // The server's user may not be able to read the source tree.
        fs::copy(script_path("archive.sh"), dir.path().join("archive"))?;
        let pgbackrest = std::env::var_os("TIERCE_PGBACKREST");
        symlink(pgbackrest.unwrap_or("/usr/bin/pgbackrest".into()), dir.path().join("pgbackrest"))?;
        Ok(Self { client: None, store, size, dir })
    }

    pub(super) fn settings(&self) -> Settings {
        let dir = self.dir.path().display();
        vec![
            ("shared_buffers", format!("{}MB", (self.size.size_mib / 4).max(16))),
            ("wal_level", "logical".to_owned()),
            ("archive_mode", "on".to_owned()),
            ("archive_command", format!("{dir}/archive archive-push %p")),
            ("restore_command", format!("{dir}/archive archive-get %f %p")),
        ]
    }

    /// Leaves time for a reseed.
    pub(super) fn recovery_timeout(&self) -> Duration {
        RECOVERY_TIMEOUT + Duration::from_secs(self.size.size_mib / MIN_SEED_MIB_PER_SECOND)
    }

    /// Leaves room for the two copies of a reseed, each with its log.
    pub(super) fn disk_size_mib(&self) -> u64 {
        3 * self.size.size_mib + 5 * 1024
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new(script_path("workload.sh"));
        command.arg(action).env("WORKLOAD", self.dir.path()).envs([
            ("STORE", self.store.name()),
            ("SIZE_MIB", self.size.size_mib.to_string()),
            ("RATE", self.size.rate.to_string()),
            ("HOSTS", [0, 1].map(|site| VirtualNetwork::address(site).to_string()).join(",")),
        ]);
        command
    }

    /// Fills the database, takes the first backup, and starts pgbench.
    pub(super) fn start(
        &mut self,
        cluster: &dyn DatabaseCluster,
        primary: usize,
    ) -> anyhow::Result<()> {
        eprintln!("  loading {} MiB", self.size.size_mib);
        for (site, action) in [(0, "prepare"), (1, "prepare"), (primary, "fill")] {
            let mut command = self.command(action);
            command.env("DATA", cluster.data_dir(site));
            cluster.machine(site).run(command).with_context(|| cluster.diagnostics())?;
        }
        let tool = Programs::locate()?.rig_tool_path()?;
        let machine = Machine::new("client", &tool, cluster.net().namespace(CLIENT_HOST))?;
        let log = self.dir.path().join("load.log");
        self.client = Some((machine.start_process("load", self.command("load"), &log)?, machine));
        Ok(())
    }

    /// Runs an action of the script at [`CLIENT_HOST`], and passes its output on as progress.
    pub(super) fn run_at_client(&self, action: &str) -> anyhow::Result<()> {
        let (_, machine) = self.client.as_ref().context("the workload has not started")?;
        eprint!("{}", String::from_utf8_lossy(&machine.run(self.command(action))?.stdout));
        Ok(())
    }
}
