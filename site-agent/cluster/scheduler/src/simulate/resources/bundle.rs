//! A bundle in `crm_simulate` output: one line per replica, with the inner resource's state and the
//! container's host.

use std::fmt::Write as _;

use super::{format_enabled_flags, indent, write_resource_line};
use crate::arena::RscIx;
use crate::unpack::UnpackedCluster;

pub(super) fn render_bundle(
    cluster: &UnpackedCluster<'_>,
    bundle: RscIx,
    depth: usize,
    out: &mut String,
) {
    let resource = &cluster.rscs[bundle];
    let image = resource.xml.children().find_map(|e| e.attr("image")).unwrap_or("");
    let set = if resource.replicas.len() > 1 { " set" } else { "" };
    let suffix = format_enabled_flags(&[
        (cluster.configured_replicas_per_host(bundle) > 1, "unique"),
        (resource.maintenance, "maintenance"),
        (!cluster.status[bundle].managed && !resource.maintenance, "unmanaged"),
    ]);
    let _ = writeln!(
        out,
        "{}* Container bundle{set}: {} [{image}]{suffix}:",
        indent(depth),
        resource.id
    );
    for replica in &resource.replicas {
        let displayed = replica.inner_instance.unwrap_or(replica.container);
        let mut name = cluster.rscs[replica.connection.unwrap_or(replica.container)].id.clone();
        if let Some(ip) = replica.ip
            && let Some(address) = cluster.agent_parameters(ip, None, None).get("ip")
        {
            let _ = write!(name, " ({address})");
        }
        let host = cluster.rscs[replica.container].running_on.first().copied();
        write_resource_line(cluster, displayed, &name, host, depth + 1, out);
    }
}
