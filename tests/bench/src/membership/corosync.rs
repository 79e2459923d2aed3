//! The baseline: Debian's corosync, driven by a C client that uses libcpg and libquorum.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tierce_rig::{ChildProcess, create_temp_dir};

use super::lab::{Load, NodeContext, RingDaemon, node_address};

const DAEMON_PATH: &str = "/usr/sbin/corosync";

/// `token: 150` is the lowest timeout that was stable under load. The knet ping times are set
/// explicitly, because their defaults shrink with the token timeout and would mark links down every
/// nine seconds.
const TUNED_TOTEM_SETTINGS: &str = "  token: 150\n  token_coefficient: 0\n  interface {\n    \
     linknumber: 0\n    knet_ping_interval: 200\n    knet_ping_timeout: 1000\n  }\n";

/// Runs corosync with encryption. All timeouts are corosync's defaults unless `is_tuned` is set.
#[derive(Clone)]
pub(crate) struct Corosync {
    client_path: PathBuf,
    is_tuned: bool,
    _dir: Arc<TempDir>,
}

impl Corosync {
    pub(crate) fn is_installed() -> bool {
        std::path::Path::new(DAEMON_PATH).exists()
    }

    /// Compiles `client.c`, which needs gcc, libcpg-dev and libquorum-dev.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let dir = create_temp_dir("corosync-")?;
        let (source, client) = (dir.path().join("client.c"), dir.path().join("client"));
        std::fs::write(&source, include_str!("client.c"))?;
        let mut gcc = Command::new("gcc");
        gcc.args(["-O2", "-o"]).arg(&client).arg(&source).args(["-lcpg", "-lquorum"]);
        let out = gcc.output().context("gcc (package gcc)")?;
        let stderr = String::from_utf8_lossy(&out.stderr);
        ensure!(out.status.success(), "the client (packages libcpg-dev, libquorum-dev): {stderr}");
        Ok(Self { client_path: client, is_tuned: false, _dir: Arc::new(dir) })
    }

    pub(crate) fn with_tuned_timeouts(&self) -> Self {
        Self { is_tuned: true, ..self.clone() }
    }

    fn render_config(&self, context: &NodeContext<'_>) -> anyhow::Result<String> {
        let mut text = String::from("totem {\n  version: 2\n  cluster_name: bench\n");
        text += "  transport: knet\n  crypto_cipher: aes256\n  crypto_hash: sha256\n";
        writeln!(text, "  keyfile: {}", context.file_path("authkey").display())?;
        text += if self.is_tuned { TUNED_TOTEM_SETTINGS } else { "" };
        text += "}\nnodelist {\n";
        for node in 1..=context.node_count {
            writeln!(text, "  node {{\n    nodeid: {node}\n    name: node{node}")?;
            for network in 0..context.network_count {
                writeln!(text, "    ring{network}_addr: {}", node_address(network, node))?;
            }
            text += "  }\n";
        }
        text += "}\nquorum {\n  provider: corosync_votequorum\n}\nsystem {\n";
        text += "  move_to_root_cgroup: no\n}\n";
        text += "logging {\n  to_stderr: yes\n  to_syslog: no\n  to_logfile: no\n}\n";
        Ok(text)
    }
}

impl RingDaemon for Corosync {
    fn start(&self, context: &NodeContext<'_>) -> anyhow::Result<Vec<ChildProcess>> {
        let configuration = context.file_path("conf");
        std::fs::write(&configuration, self.render_config(context)?)?;
        std::fs::write(context.file_path("authkey"), [7; 256])?;
        // Each machine needs its own copy of these directories, because corosync puts PIDs into the
        // file names, and PIDs repeat across machines.
        let mut mount = Command::new("sh");
        let script = "for d in /dev/shm /var/lib/corosync /var/log/corosync; do \
                       mountpoint -q $d || mount -t tmpfs tmpfs $d; done";
        mount.arg("-c").arg(script);
        context.machine.run(mount)?;
        let mut daemon = Command::new(DAEMON_PATH);
        daemon.arg("-f").arg("-c").arg(&configuration).current_dir("/");
        let daemon =
            context.machine.start_process("corosync", daemon, &context.file_path("log"))?;
        let mut watch = Command::new(&self.client_path);
        watch.arg("watch");
        Ok(vec![
            daemon,
            context.machine.start_process("the client", watch, &context.view_log_path())?,
        ])
    }

    fn run_load(&self, context: &NodeContext<'_>, load: Load) -> anyhow::Result<String> {
        let mut client = Command::new(&self.client_path);
        client.args(load.to_request().split(' '));
        Ok(String::from_utf8_lossy(&context.machine.run(client)?.stdout).into_owned())
    }
}
