//! Checks the fence devices of this site's own nodes.

use tierce_api::check::Check;
use tierce_cluster::control::test_fence_devices;
use tierce_config::{Config, SiteKind};
use tierce_remedy::{Tierce, remedy};
use tierce_sbd::core::format::{SBD_AREA_SECTORS, SiteHash};
use tierce_sbd::{Disk, admin};

use crate::limits::SBD_DISK_TIMEOUT;

/// Checks the header of each SBD disk. It reads the disks directly instead of asking the node
/// process, because that process does not start if they are unusable.
pub(super) fn check_sbd_disks(config: &Config) -> Vec<Check> {
    let Some((sbd, times)) = config.sbd.as_ref().zip(crate::sbd::configured_sbd_timeouts(config))
    else {
        return Vec::new();
    };
    let site = config.node_settings().and_then(|node| node.guard.sbd_site);
    let site = SiteHash::from_name(&site.unwrap_or_default());
    let read = move |disk: &mut Disk| {
        let compatibility = disk.read_image(SBD_AREA_SECTORS).and_then(|contents| {
            contents.check_unused_by_other_site(site).and(contents.header.check_msgwait(times))
        });
        compatibility
            .map(|()| disk.path().display().to_string())
            .map_err(|fault| disk.error_with_path(fault))
    };
    let to_check = |read: Result<String, tierce_sbd::DiskError>| match read {
        Ok(path) => Check::good("sbd", format!("{path} has a header that suits this node")),
        Err(e) => Check::bad("sbd", e.to_string(), remedy!("repair it, then: {}", Tierce::SbdList)),
    };
    admin::run_on_each_disk(&sbd.disks, SBD_DISK_TIMEOUT, read).into_iter().map(to_check).collect()
}

/// Runs the same test as `tierce fence test`. Returns no checks unless Tierce itself manages the
/// site's nodes.
pub(super) fn check_fence_devices(config: &Config) -> Vec<Check> {
    let SiteKind::Nodes(socket) = config.site_kind() else { return Vec::new() };
    match test_fence_devices(&socket) {
        Err(e) => {
            vec![Check::bad("fencing", e.to_string(), remedy!("systemctl restart tierce-agent"))]
        }
        Ok(results) if results.iter().all(|result| result.passed) => {
            vec![Check::good("fencing", "all devices of this site answer, and each node has one")]
        }
        Ok(results) => {
            let next = remedy!("repair it, then {}", Tierce::FenceTest);
            let bad = results.into_iter().filter(|result| !result.passed);
            bad.map(|t| Check::bad("fencing", format!("{}: {}", t.subject, t.detail), next.clone()))
                .collect()
        }
    }
}
