//! A peer: pg_auto_failover with its default times. Its monitor takes the arbitrator's place.

use std::process::Command;

use tierce_rig::net::VirtualNetwork;
use tierce_rig::tierce::{ARBITRATOR, MEMBER_NAMES};

use super::downtime::DatabaseCluster as _;
use super::peer::{PeerCluster, PeerProduct};
use super::store::script_path;
use super::workload::{Settings, format_settings};

pub(super) struct PgAutoFailover {
    pub(super) settings: Settings,
}

impl PgAutoFailover {
    fn command(&self, cluster: &PeerCluster, member: usize, action: &str) -> Command {
        let mut command = Command::new(script_path("pg-auto-failover.sh"));
        command.arg(action).env("DATA", cluster.data_dir(member)).envs([
            ("SITE", MEMBER_NAMES[member].to_owned()),
            ("ADDRESS", VirtualNetwork::address(member).to_string()),
            ("MONITOR", VirtualNetwork::address(ARBITRATOR).to_string()),
            ("SETTING", format_settings(&self.settings)),
        ]);
        command
    }

    fn run_at_monitor(&self, cluster: &PeerCluster, action: &str) -> anyhow::Result<String> {
        let output = cluster.machine(ARBITRATOR).run(self.command(cluster, ARBITRATOR, action))?;
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl PeerProduct for PgAutoFailover {
    fn daemons(
        &self,
        cluster: &PeerCluster,
        member: usize,
    ) -> anyhow::Result<Vec<(&'static str, Command)>> {
        Ok(vec![("log", self.command(cluster, member, "boot"))])
    }

    fn healthy_primary(&self, cluster: &PeerCluster) -> Option<usize> {
        let primary = self.run_at_monitor(cluster, "primary").ok()?;
        MEMBER_NAMES.iter().position(|name| *name == primary.trim())
    }

    fn switch_over_to(&self, cluster: &PeerCluster, _: usize) -> anyhow::Result<()> {
        self.run_at_monitor(cluster, "switchover").map(drop)
    }
}
