//! A three-node site managed by Debian's pacemaker and corosync, with default settings.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use tempfile::TempDir;
use tierce_rig::cluster::BmcCluster;
use tierce_rig::{Machine, create_temp_dir, pacemaker};

use super::{ClusterManager, NODE_COUNT};

pub(super) struct PacemakerSite {
    cluster: BmcCluster,
    dir: TempDir,
}

impl PacemakerSite {
    pub(super) fn is_installed() -> bool {
        pacemaker::REQUIRED_PROGRAMS.iter().all(|program| Path::new(program).exists())
    }

    pub(super) fn start() -> anyhow::Result<Self> {
        let dir = create_temp_dir("pacemaker-")?;
        let etc = dir.path().join("etc");
        pacemaker::write_corosync_config(&etc, 0..NODE_COUNT)?;
        let root = dir.path().to_owned();
        let boot = move |n: usize, machine: &Machine| {
            pacemaker::start(machine, &root.join("etc"), &root.join(format!("log{n}")));
        };
        Ok(Self { cluster: BmcCluster::new(NODE_COUNT, boot)?, dir })
    }

    fn run_on_node(&self, node: usize, args: &[&str]) -> Option<String> {
        let mut command = Command::new(args[0]);
        command.args(&args[1..]);
        let out = self.cluster.nodes[node].lock_machine().run(command).ok()?;
        String::from_utf8(out.stdout).ok()
    }
}

impl ClusterManager for PacemakerSite {
    fn cluster(&self) -> &BmcCluster {
        &self.cluster
    }

    fn is_settled(&self) -> bool {
        let names: Vec<String> = (0..NODE_COUNT).map(BmcCluster::node_name).collect();
        let online = format!("Online: [ {} ]", names.join(" "));
        let sees_all_online =
            |n| self.run_on_node(n, &["crm_mon", "-1"]).is_some_and(|text| text.contains(&online));
        let idle = || {
            let state =
                self.run_on_node(0, &["crmadmin", "--quiet", "-S", &names[self.coordinator()?]]);
            Some(state?.contains("S_IDLE"))
        };
        (0..NODE_COUNT).all(sees_all_online) && idle() == Some(true)
    }

    fn coordinator(&self) -> Option<usize> {
        let text = self
            .run_on_node(0, &["crm_mon", "-1"])
            .or_else(|| self.run_on_node(1, &["crm_mon", "-1"]))?;
        let line = text.lines().find(|line| line.contains("Current DC:"))?;
        (0..NODE_COUNT).find(|n| line.contains(&format!("{} ", BmcCluster::node_name(*n))))
    }

    fn replace_resources(&self, xml: &str) -> anyhow::Result<()> {
        let file = self.dir.path().join("resources.xml");
        std::fs::write(&file, format!("<resources>{xml}</resources>"))?;
        let file = file.display().to_string();
        let args = ["cibadmin", "--replace", "--scope", "resources", "--xml-file", &file];
        self.run_on_node(0, &args).context("the resources were refused")?;
        Ok(())
    }
}
