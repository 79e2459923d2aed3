//! The peer: Debian's corosync on the same machines, asked through its own libraries.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use tierce_rig::{Proc, directory};

use super::lab::{Daemon, LabPlace, Load, address};

const DAEMON: &str = "/usr/sbin/corosync";

/// `token: 150` is the least that was quiet beside load, and only with pings set by hand: by
/// default they follow the token, and links are then called down every nine seconds.
const TUNED: &str = "  token: 150\n  token_coefficient: 0\n  interface {\n    linknumber: 0\n    \
                     knet_ping_interval: 200\n    knet_ping_timeout: 1000\n  }\n";

/// Corosync, encrypted, and otherwise as it comes or tuned to the edge.
#[derive(Clone)]
pub(crate) struct Corosync {
    client: PathBuf,
    tuned: bool,
    _dir: Arc<TempDir>,
}

impl Corosync {
    pub(crate) fn installed() -> bool {
        std::path::Path::new(DAEMON).exists()
    }

    /// Builds its client.
    pub(crate) fn new() -> anyhow::Result<Self> {
        let dir = directory("corosync-")?;
        let (source, client) = (dir.path().join("client.c"), dir.path().join("client"));
        std::fs::write(&source, include_str!("client.c"))?;
        let mut gcc = Command::new("gcc");
        gcc.args(["-O2", "-o"]).arg(&client).arg(&source).args(["-lcpg", "-lquorum"]);
        let out = gcc.output().context("gcc (package gcc)")?;
        let said = String::from_utf8_lossy(&out.stderr);
        ensure!(out.status.success(), "the client (packages libcpg-dev, libquorum-dev): {said}");
        Ok(Self { client, tuned: false, _dir: Arc::new(dir) })
    }

    pub(crate) fn tuned(&self) -> Self {
        Self { tuned: true, ..self.clone() }
    }

    fn configuration(&self, place: &LabPlace<'_>) -> anyhow::Result<String> {
        let mut text = String::from("totem {\n  version: 2\n  cluster_name: bench\n");
        text += "  transport: knet\n  crypto_cipher: aes256\n  crypto_hash: sha256\n";
        writeln!(text, "  keyfile: {}", place.file("authkey").display())?;
        text += if self.tuned { TUNED } else { "" };
        text += "}\nnodelist {\n";
        for node in 1..=place.nodes {
            writeln!(text, "  node {{\n    nodeid: {node}\n    name: node{node}")?;
            for network in 0..place.networks {
                writeln!(text, "    ring{network}_addr: {}", address(network, node))?;
            }
            text += "  }\n";
        }
        text += "}\nquorum {\n  provider: corosync_votequorum\n}\nsystem {\n";
        text += "  move_to_root_cgroup: no\n}\n";
        text += "logging {\n  to_stderr: yes\n  to_syslog: no\n  to_logfile: no\n}\n";
        Ok(text)
    }
}

impl Daemon for Corosync {
    fn start(&self, place: &LabPlace<'_>) -> anyhow::Result<Vec<Proc>> {
        let configuration = place.file("conf");
        std::fs::write(&configuration, self.configuration(place)?)?;
        std::fs::write(place.file("authkey"), [7; 256])?;
        // Names in these folders are made of process numbers, which machines have in common.
        let mut own = Command::new("sh");
        let folders = "for d in /dev/shm /var/lib/corosync /var/log/corosync; do \
                       mountpoint -q $d || mount -t tmpfs tmpfs $d; done";
        own.arg("-c").arg(folders);
        place.machine.run(own)?;
        let mut daemon = Command::new(DAEMON);
        daemon.arg("-f").arg("-c").arg(&configuration).current_dir("/");
        let daemon = place.machine.start("corosync", daemon, &place.file("log"))?;
        let mut watch = Command::new(&self.client);
        watch.arg("watch");
        Ok(vec![daemon, place.machine.start("the client", watch, &place.views())?])
    }

    fn load(&self, place: &LabPlace<'_>, load: Load) -> anyhow::Result<String> {
        let mut client = Command::new(&self.client);
        client.args(load.words().split(' '));
        Ok(String::from_utf8_lossy(&place.machine.run(client)?.stdout).into_owned())
    }
}
