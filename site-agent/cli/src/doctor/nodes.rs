//! The fence devices of this site's own nodes.

use tierce_api::check::Check;
use tierce_cluster::control::try_devices;
use tierce_config::{Config, SiteKind};
use tierce_remedy::{Tierce, remedy};
use tierce_sbd::core::format::{SECTORS, Site};
use tierce_sbd::{Disk, admin};

use crate::limits::SBD_DISK;

/// Reads each disk of SBD. That needs no daemon, and a node does not start without its disks.
pub(super) fn sbd(config: &Config) -> Vec<Check> {
    let Some((sbd, times)) = config.sbd.as_ref().zip(crate::sbd::times(config)) else {
        return Vec::new();
    };
    let site = config.node_settings().and_then(|node| node.guard.sbd_site);
    let site = Site::named(&site.unwrap_or_default());
    let read = move |disk: &mut Disk| {
        let suits =
            disk.read(SECTORS).and_then(|all| all.admits(site).and(all.header.suits(times)));
        suits.map(|()| disk.path().display().to_string()).map_err(|fault| disk.error(fault))
    };
    let found = |read: Result<String, tierce_sbd::DiskError>| match read {
        Ok(path) => Check::good("sbd", format!("{path} has a header that suits this node")),
        Err(e) => Check::bad("sbd", e.to_string(), remedy!("repair it, then: {}", Tierce::SbdList)),
    };
    admin::on_each(&sbd.disks, SBD_DISK, read).into_iter().map(found).collect()
}

/// Tries them as `tierce fence test` does.
pub(super) fn fencing(config: &Config) -> Vec<Check> {
    let SiteKind::Nodes(socket) = config.site_kind() else { return Vec::new() };
    match try_devices(&socket) {
        Err(e) => {
            vec![Check::bad("fencing", e.to_string(), remedy!("systemctl restart tierce-agent"))]
        }
        Ok(trials) if trials.iter().all(|trial| trial.works) => {
            vec![Check::good("fencing", "all devices of this site answer, and each node has one")]
        }
        Ok(trials) => {
            let next = remedy!("repair it, then {}", Tierce::FenceTest);
            let bad = trials.into_iter().filter(|trial| !trial.works);
            bad.map(|t| Check::bad("fencing", format!("{}: {}", t.of, t.found), next.clone()))
                .collect()
        }
    }
}
