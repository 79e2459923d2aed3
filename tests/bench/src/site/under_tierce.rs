//! A three-node site managed by Tierce.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context as _;
use serde_json::Value;
use tempfile::TempDir;
use tierce_cib::patch::diff;
use tierce_cib::version::{ChangeScope, Version};
use tierce_cib::xml::{Document, Element};
use tierce_rig::cluster::{BmcCluster, node_settings};
use tierce_rig::{Machine, Programs, create_temp_dir};

use super::{ClusterManager, NODE_COUNT};

pub(super) struct TierceSite {
    cluster: BmcCluster,
    node_binary: PathBuf,
    dir: TempDir,
}

fn config_path(dir: &Path, n: usize) -> PathBuf {
    dir.join(format!("n{n}/node.toml"))
}

impl TierceSite {
    pub(super) fn start() -> anyhow::Result<Self> {
        let dir = create_temp_dir("site-")?;
        let program = Programs::locate()?.path("tierce-site-node")?;
        let key = dir.path().join("key");
        tierce_rig::sites::write_secret_key(&key, [7; 32])?;
        // Offer both the distribution's IPMI fence agent and Tierce's own.
        let agents = dir.path().join("agents");
        std::fs::create_dir(&agents)?;
        symlink("/usr/sbin/fence_ipmilan", agents.join("fence_ipmilan"))?;
        let native_agent = Programs::locate()?.path("fence_tierce_ipmi")?;
        symlink(native_agent, agents.join("fence_tierce_ipmi"))?;
        for n in 0..NODE_COUNT {
            let file = config_path(dir.path(), n);
            let node_dir = file.parent().context("a folder")?;
            std::fs::create_dir(node_dir)?;
            let mut settings = node_settings(n, 0..NODE_COUNT, node_dir, &key);
            settings.fence_agent_dir = Some(agents.clone());
            settings.write(&file)?;
        }
        let (root, run) = (dir.path().to_owned(), program.clone());
        let boot = move |n: usize, machine: &Machine| {
            let file = config_path(&root, n);
            let mut start = Command::new("sh");
            start.args(["-c", "mkdir -p /run/tierce && exec \"$0\" run \"$1\""]);
            start.arg(&run).arg(&file).env("RUNTIME_DIRECTORY", "/run/tierce");
            match machine.start_process("the node", start, &file.with_file_name("log")) {
                // Dropping the handle would kill the daemon, which must keep running until the
                // machine is powered off.
                Ok(daemon) => std::mem::forget(daemon),
                Err(e) => eprintln!("{e}"),
            }
        };
        Ok(Self { cluster: BmcCluster::new(NODE_COUNT, boot)?, node_binary: program, dir })
    }

    fn send_node_request(&self, n: usize, args: &[&str]) -> Option<String> {
        let mut command = Command::new(&self.node_binary);
        command.arg("ask").arg(config_path(self.dir.path(), n)).args(args);
        let out = self.cluster.nodes[n].lock_machine().run(command).ok()?;
        String::from_utf8(out.stdout).ok()
    }

    fn node_states(&self) -> impl Iterator<Item = Value> + '_ {
        let state = |n| serde_json::from_str(&self.send_node_request(n, &["state"])?).ok();
        (0..NODE_COUNT).filter_map(state)
    }
}

impl ClusterManager for TierceSite {
    fn cluster(&self) -> &BmcCluster {
        &self.cluster
    }

    fn is_settled(&self) -> bool {
        let states: Vec<Value> = self.node_states().collect();
        let sees_all_nodes = |s: &Value| {
            s["quorate"] == true && s["members"].as_array().map(Vec::len) == Some(NODE_COUNT)
        };
        let settled = states.iter().any(|s| s["settled"] == true);
        states.len() == NODE_COUNT && states.iter().all(sees_all_nodes) && settled
    }

    fn coordinator(&self) -> Option<usize> {
        (0..NODE_COUNT).find(|n| {
            let state = self
                .send_node_request(*n, &["state"])
                .and_then(|text| serde_json::from_str(&text).ok());
            state.is_some_and(|state: Value| state["role"] == "coordinator")
        })
    }

    fn replace_resources(&self, xml: &str) -> anyhow::Result<()> {
        let old = Document::parse(self.send_node_request(0, &["cib"]).context("a CIB")?)?;
        let mut new = old.clone();
        let configuration = new.root().child("configuration").context("a configuration")?;
        let resources = configuration.child("resources").context("resources")?.node_id();
        let old_resources: Vec<_> =
            new.element(resources).children().map(Element::node_id).collect();
        for resource in old_resources {
            new.remove(resource);
        }
        for resource in Document::parse(format!("<all>{xml}</all>"))?.root().children() {
            new.insert_copy(resources, None, resource);
        }
        Version::from_element(old.root())?.bumped(ChangeScope::Configuration).write_to(&mut new);
        let patch = self.dir.path().join("patch");
        std::fs::write(&patch, diff(&old, &new)?.to_xml())?;
        self.send_node_request(0, &["patch", &patch.display().to_string()])
            .context("the change was refused")?;
        Ok(())
    }
}
