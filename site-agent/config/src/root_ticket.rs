//! Validates a configuration with a root ticket, which the machine must hold before it mounts its
//! root file system (docs/how-to/early-start.md).

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tierce_ticket::entry::{LossPolicy, RegrantCondition};

use crate::check::ConfigChecker;
use crate::types::{Config, TicketConfig};

/// The mount point of the machine's local disk in the initramfs.
pub const INITRAMFS_DATA_DIR: &str = "/var/lib/tierce";
/// A shorter lease gets a warning, because it may expire during the boot. The example
/// `early-start.toml` and the tests use this value.
const RECOMMENDED_ROOT_TICKET_LEASE: Duration = Duration::from_secs(30);
const INITRAMFS_FENCE_AGENTS: [&str; 2] = ["fence_tierce_ipmi", "fence_tierce_redfish"];

impl TicketConfig {
    /// Returns true if the machine needs this ticket to mount its root file system.
    pub fn is_root_fs_ticket(&self) -> bool {
        self.root == Some(true)
    }
}

impl Config {
    /// The ticket that this machine needs to mount its root file system.
    pub fn root_ticket(&self) -> Option<&TicketConfig> {
        self.tickets.iter().find(|ticket| ticket.is_root_fs_ticket())
    }
}

impl ConfigChecker {
    pub(crate) fn check_root_ticket(&mut self, config: &Config) {
        let Some(ticket) = config.root_ticket() else { return };
        let location = format!("[[ticket]] {}", ticket.name);
        let has_dependents = !ticket.resources.is_empty()
            || !ticket.gates.is_empty()
            || ticket.data.is_some()
            || ticket.has_endpoint();
        let mut addresses = config.members.iter().flat_map(|member| &member.addresses);
        let mut devices = config.fences.iter().flat_map(|fence| &fence.devices);
        let mut paths = [&config.pki, &config.ca_dir, &config.guard.socket].into_iter().flatten();
        let rules = [
            (
                config.guard.mode().watchdog_device().is_some(),
                "only a watchdog takes root away from a machine that hangs",
                "set last-resort = \"watchdog\" in [guard]",
            ),
            (
                self.timing.watchdog.as_secs() > 0,
                "a watchdog's timeout is at least one second",
                "choose a slower profile",
            ),
            (
                config.guard.spawn != Some(true) && config.guard.program.is_none(),
                "the initramfs starts the only guard",
                "remove spawn and program from [guard]",
            ),
            (
                ticket.loss_policy == LossPolicy::Fence,
                "a machine that loses this ticket must reset",
                "set loss-policy = \"fence\"",
            ),
            (
                config.members.len() >= 3,
                "the holder needs a majority while the other machine reboots",
                "add an arbitrator",
            ),
            (
                config.cluster.is_none(),
                "the site must be one machine",
                "remove nodes and [cluster]",
            ),
            (
                config.tickets.len() == 1 && !has_dependents,
                "the agent of the initramfs can start and stop nothing else",
                "remove other tickets and this ticket's tables; let init start the services",
            ),
            (
                config.data == Path::new(INITRAMFS_DATA_DIR)
                    && paths.all(|path| path.starts_with(INITRAMFS_DATA_DIR)),
                "the initramfs has only the machine's own disk, at /var/lib/tierce",
                "remove data, pki, ca and the guard's socket",
            ),
            (
                addresses.all(|address| address.parse::<SocketAddr>().is_ok()),
                "the agent of the initramfs resolves no host names",
                "give each member an IP address with a port",
            ),
            (
                devices.all(|device| INITRAMFS_FENCE_AGENTS.contains(&device.agent.as_str())),
                "the initramfs lacks this file's fence agent",
                "use fence_tierce_ipmi or fence_tierce_redfish",
            ),
        ];
        for (_, message, hint) in rules.into_iter().filter(|(holds, ..)| !holds) {
            self.report_error(&location, message, hint);
        }
        if ticket.regrant == RegrantCondition::Lapse {
            let message = "a paused virtual machine would write to root after its lease";
            let hint = "on virtual machines, set regrant = \"fenced\" and add fence devices";
            self.report_warning(&location, message, hint);
        }
        if self.timing.promise < RECOMMENDED_ROOT_TICKET_LEASE {
            let message = "a short lease can end during the boot, which resets the machine";
            self.report_warning(
                &location,
                message,
                "copy `timing` from the example early-start.toml",
            );
        }
        if !config.alerts.is_empty() {
            let message = "a machine that waits in its initramfs sends no alerts";
            self.report_warning(&location, message, "watch the arbitrator's metrics, too");
        }
    }
}
