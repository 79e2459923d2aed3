//! Runs Debian's unmodified Pacemaker and corosync on rig machines.

use std::fmt::Write as _;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::cluster::BmcCluster;
use crate::error::{Result, RigError};
use crate::machine::Machine;

/// Mounts private writable directories for one machine, then starts corosync and Pacemaker. `$0` is
/// the config directory. `$1` holds Pacemaker's state, and is the only private directory that
/// survives a reboot.
const START_SCRIPT: &str = "
set -e
for place in /dev/shm /var/lib/corosync /var/log; do mount -t tmpfs own $place; done
mkdir -p /var/log/pacemaker /run/crm /run/resource-agents \"$1\"
mount --bind \"$1\" /var/lib/pacemaker
cd /var/lib/pacemaker
mkdir -p cib pengine blackbox cores
chown -R hacluster:haclient . /run/crm /var/log/pacemaker
mount --bind \"$0\" /etc/corosync
if [ -e \"$0/witness\" ]; \
    then mount --bind \"$0/witness\" /usr/lib/ocf/resource.d/heartbeat/anything; fi
if [ -e \"$0/slow\" ]; then sleep 10; fi
corosync -f &
until corosync-cmapctl totem.version >/dev/null 2>&1; do sleep 0.05; done
exec pacemakerd
";

pub const REQUIRED_PROGRAMS: [&str; 3] =
    ["/usr/sbin/pacemakerd", "/usr/sbin/corosync", "/usr/sbin/crm_mon"];

pub fn write_corosync_config(config_dir: &Path, nodes: Range<usize>) -> Result<()> {
    let mut text = String::from(
        "totem {\n  version: 2\n  cluster_name: rig\n  transport: knet\n  crypto_cipher: aes256\n  \
         crypto_hash: sha256\n}\nnodelist {\n",
    );
    let two_node = u8::from(nodes.len() == 2);
    for n in nodes {
        let (name, id) = (BmcCluster::node_name(n), n + 1);
        let _ = write!(
            text,
            "  node {{\n    nodeid: {id}\n    name: {name}\n    ring0_addr: {name}\n  }}\n"
        );
    }
    let _ = write!(
        text,
        "}}\nquorum {{\n  provider: corosync_votequorum\n  two_node: {two_node}\n}}\nsystem {{\n  \
         move_to_root_cgroup: no\n}}\n\
         logging {{\n  to_stderr: yes\n  to_syslog: no\n  to_logfile: no\n}}\n"
    );
    let write = || {
        std::fs::create_dir_all(config_dir)?;
        std::fs::write(config_dir.join("corosync.conf"), text)?;
        std::fs::write(config_dir.join("authkey"), [7; 256])
    };
    write().map_err(RigError::io("writing the corosync configuration"))
}

/// Replaces the resource agent `ocf:heartbeat:anything` with the rig's witness.
pub fn install_witness_agent(config_dir: &Path, tool: &Path) -> Result<()> {
    let map_error = || RigError::io("the witness for Pacemaker");
    // The tool selects its role by the name under which it is invoked.
    let link = config_dir.join("as").join("witness");
    let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", link.display());
    let install = || {
        std::fs::create_dir_all(config_dir.join("as"))?;
        std::os::unix::fs::symlink(tool, &link)?;
        std::fs::write(config_dir.join("witness"), script)?;
        std::fs::set_permissions(config_dir.join("witness"), std::fs::Permissions::from_mode(0o755))
    };
    install().map_err(map_error())
}

/// Makes later calls of `start` wait ten seconds before corosync starts, like a real boot. Without
/// the delay, a fenced node can rejoin early enough to be notified of its own fencing, which makes
/// Pacemaker exit.
pub fn enable_boot_delay(config_dir: &Path) -> Result<()> {
    std::fs::write(config_dir.join("slow"), "").map_err(RigError::io("delaying Pacemaker"))
}

/// Starts corosync and Pacemaker, which run until power-off. A failure is only printed.
pub fn start(machine: &Machine, config_dir: &Path, log: &Path) {
    let mut start = Command::new("sh");
    let disk = log.with_extension("disk");
    start.args(["-c", START_SCRIPT]).arg(config_dir).arg(disk);
    match machine.start_process("pacemaker", start, log) {
        Ok(daemon) => std::mem::forget(daemon),
        Err(e) => eprintln!("{e}"),
    }
}
