//! Debian's pacemaker on corosync, as they come, on machines of a rig.

use std::fmt::Write as _;
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::cluster::Cluster;
use crate::error::{Result, RigError};
use crate::machine::Machine;

/// Places that they write to are each machine's own. What Pacemaker keeps is on its disk;
/// the rest is fresh.
const START: &str = "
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

/// Programs that must be installed.
pub const PROGRAMS: [&str; 3] = ["/usr/sbin/pacemakerd", "/usr/sbin/corosync", "/usr/sbin/crm_mon"];

/// Writes what corosync is told to a folder, for a cluster of these machines.
pub fn configure(folder: &Path, nodes: Range<usize>) -> Result<()> {
    let mut text = String::from(
        "totem {\n  version: 2\n  cluster_name: rig\n  transport: knet\n  crypto_cipher: aes256\n  \
         crypto_hash: sha256\n}\nnodelist {\n",
    );
    let two = u8::from(nodes.len() == 2);
    for n in nodes {
        let (name, id) = (Cluster::name(n), n + 1);
        let _ = write!(
            text,
            "  node {{\n    nodeid: {id}\n    name: {name}\n    ring0_addr: {name}\n  }}\n"
        );
    }
    let _ = write!(
        text,
        "}}\nquorum {{\n  provider: corosync_votequorum\n  two_node: {two}\n}}\nsystem {{\n  \
         move_to_root_cgroup: no\n}}\n\
         logging {{\n  to_stderr: yes\n  to_syslog: no\n  to_logfile: no\n}}\n"
    );
    let write = || {
        std::fs::create_dir_all(folder)?;
        std::fs::write(folder.join("corosync.conf"), text)?;
        std::fs::write(folder.join("authkey"), [7; 256])
    };
    write().map_err(RigError::system("writing what corosync is told"))
}

/// Has the agent `ocf:heartbeat:anything` be the rig's witness on these machines.
pub fn witness(folder: &Path, tool: &Path) -> Result<()> {
    let what = || RigError::system("the witness for Pacemaker");
    // A link's name says what the tool is.
    let link = folder.join("as").join("witness");
    let script = format!("#!/bin/sh\nexec '{}' \"$@\"\n", link.display());
    let make = || {
        std::fs::create_dir_all(folder.join("as"))?;
        std::os::unix::fs::symlink(tool, &link)?;
        std::fs::write(folder.join("witness"), script)?;
        std::fs::set_permissions(folder.join("witness"), std::fs::Permissions::from_mode(0o755))
    };
    make().map_err(what())
}

/// Delays later starts, as a real boot does. Pacemaker ends if it is back in time to hear of its
/// own fencing.
pub fn boot_slowly(folder: &Path) -> Result<()> {
    std::fs::write(folder.join("slow"), "").map_err(RigError::system("delaying Pacemaker"))
}

/// Starts both on a machine; its power ends them.
pub fn start(machine: &Machine, folder: &Path, log: &Path) {
    let mut start = Command::new("sh");
    let disk = log.with_extension("disk");
    start.args(["-c", START]).arg(folder).arg(disk);
    match machine.start("pacemaker", start, log) {
        Ok(daemon) => std::mem::forget(daemon),
        Err(e) => eprintln!("{e}"),
    }
}
