//! Shows pcs a `corosync.conf` that describes the site.
//!
//! pcs reads the names of the cluster and its nodes from that file. The real file belongs to
//! corosync's package, and may be the way back to Pacemaker. So it stays as it is, and pcs runs in
//! a mount namespace where another directory covers /etc/corosync.

use std::fmt::Write as _;
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use tierce_cluster::control::query_membership;
use tierce_cluster::view::NodeView;

use crate::node;

const COROSYNC_DIR: &str = "/etc/corosync";

/// Covers the directory for this process and its children, whether or not it has the file. The
/// process must have only one thread.
pub(super) fn overlay_for_this_process(socket: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let nodes = query_membership(socket)?.nodes;
    let name = node::run_pacemaker_command(socket, "crm_attribute", &["-qG", "-n", "cluster-name"]);
    let text = render(name.as_deref().unwrap_or("tierce").trim(), &nodes);
    let set_flags = |target, flags| mount(None::<&str>, target, None::<&str>, flags, None::<&str>);
    unshare(CloneFlags::CLONE_NEWNS)?;
    set_flags("/", MsFlags::MS_REC | MsFlags::MS_SLAVE)?;
    // Without corosync's package, the mount point is missing.
    std::fs::create_dir_all(COROSYNC_DIR)?;
    mount(Some("tierce"), COROSYNC_DIR, Some("tmpfs"), MsFlags::empty(), Some("mode=755"))?;
    std::fs::write(Path::new(COROSYNC_DIR).join("corosync.conf"), text)?;
    std::fs::create_dir(Path::new(COROSYNC_DIR).join("uidgid.d"))?; // `pcs config` lists it.
    // An edit through pcs must fail, because it would have no effect.
    set_flags(COROSYNC_DIR, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY)?;
    Ok(())
}

fn render(cluster_name: &str, nodes: &[NodeView]) -> String {
    let mut text =
        format!("totem {{\n  version: 2\n  cluster_name: {cluster_name}\n}}\nnodelist {{\n");
    for NodeView { name, id, .. } in nodes {
        let _ = writeln!(
            text,
            "  node {{\n    name: {name}\n    nodeid: {id}\n    ring0_addr: {name}\n  }}"
        );
    }
    text + "}\n"
}
