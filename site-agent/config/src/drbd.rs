//! Refuses the uses of DRBD that can lose acknowledged writes. The driver checks DRBD's own files.

use tierce_executor::inventory::is_drbd_agent;
use tierce_executor::protection::USE_DRBD_DRIVER_HINT;
use tierce_ticket::data::{NoStandbyPolicy, RejoinPolicy};

use crate::check::ConfigChecker;
use crate::data::eligible_holder_sites;
use crate::drivers::{DRBD_DRIVER_NAME, DataDriver};
use crate::types::{Config, DataConfig, TicketConfig};

impl DataConfig {
    pub fn is_drbd(&self) -> bool {
        self.driver.as_str() == DRBD_DRIVER_NAME
    }

    /// Returns true for the DRBD driver, and for a driver of the user's own.
    pub fn may_manage_drbd(&self) -> bool {
        self.is_drbd() || matches!(self.driver, DataDriver::Custom(_))
    }

    pub(crate) fn check_drbd(
        &self,
        config: &Config,
        ticket: &TicketConfig,
        report_error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        let resource = self.params.get("resource");
        let uses_resource = |other: &&TicketConfig| {
            other.data.as_ref().is_some_and(|d| d.is_drbd() && d.params.get("resource") == resource)
        };
        let sites: Vec<_> = eligible_holder_sites(config, ticket).collect();
        for (is_wrong, key, message, hint) in [
            (
                resource.is_none(),
                "params",
                "the name of the DRBD resource is missing",
                "write params = { resource = \"r0\" }",
            ),
            (
                config.tickets.iter().filter(uses_resource).count() > 1,
                "params",
                "another ticket has the same DRBD resource",
                "give each ticket its own resource",
            ),
            (
                sites.len() != 2,
                "driver",
                "DRBD keeps exactly two copies",
                "name the two sites that have a disk in `prefer`",
            ),
            (
                config.cluster.is_some() || sites.iter().any(|site| !site.nodes.is_empty()),
                "driver",
                "the driver drbd works only between two sites of one machine each",
                "make each of the two machines a site of its own, without [cluster] and `nodes`",
            ),
            (
                !self.sites.is_empty(),
                "sites",
                "DRBD takes the addresses from its own file",
                "remove it",
            ),
            (
                self.when_alone == NoStandbyPolicy::Wait,
                "when-alone",
                "DRBD does not wait when its peer loses a disk",
                "remove it",
            ),
            (
                self.rejoin == RejoinPolicy::Rewind,
                "rejoin",
                "a disk has no log to rewind",
                "write \"ask\" or \"reseed\"",
            ),
            (
                sites.iter().any(|site| site.name == config.site)
                    && !config.effective_last_resort().resets_machine(),
                "driver",
                "a primary that is cut off cannot unmount, so only a reset ends it",
                "write last-resort = \"watchdog\" or \"sysrq\" into [guard]",
            ),
        ] {
            if is_wrong {
                report_error(key, message, hint);
            }
        }
    }
}

impl ConfigChecker {
    /// Without a driver, the ledger does not know which disk is stale.
    pub(crate) fn refuse_unmanaged_drbd(&mut self, ticket: &TicketConfig, location: &str) {
        let is_managed = ticket.data.as_deref().is_some_and(DataConfig::may_manage_drbd);
        for resource in &ticket.resources {
            let location = format!("{location}, resource {}", resource.id);
            let message = "as an ordinary resource, DRBD can take over with a stale disk";
            if is_drbd_agent(&resource.agent) {
                let hint = format!("remove this resource; {USE_DRBD_DRIVER_HINT}");
                self.report_error(&location, message, hint);
            } else if !is_managed && resource.params.values().any(|v| v.starts_with("/dev/drbd")) {
                self.report_error(&location, message, USE_DRBD_DRIVER_HINT);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const VALID: &str = "tenant = 't'\nsite = 'a'\nguard.last-resort = 'sysrq'\n\
        member = [{ name = 'a', role = 'site', addresses = ['10.0.0.1:1'] }, \
        { name = 'b', role = 'site', addresses = ['10.0.0.2:1'] }, \
        { name = 'c', role = 'arbitrator', addresses = ['10.0.0.3:1'] }]\n\
        [[ticket]]\nname = 'files'\n\
        resource = [{ id = 'fs', agent = 'ocf:x:Filesystem', params.device = '/dev/drbd0' }]\n\
        data = { driver = 'drbd', max-loss = '0', params.resource = 'r0' }";

    #[test]
    fn unsafe_uses_of_drbd_are_refused() {
        let parse = |text: &str| Config::parse(text, Path::new("/agent.toml"));
        let config = parse(VALID).unwrap();
        let copies = config.tickets[0].data.as_ref().unwrap().copy_addresses(&config, "files");
        assert_eq!(copies.keys().map(ToString::to_string).collect::<Vec<_>>(), ["a", "b"]);
        let nodes = "nodes = [{ name = 'n', id = 1, addresses = ['10.0.0.2'] }]";
        for (old, new, expected) in [
            ("data = ", "# ", "driver = \"drbd\""),
            ("ocf:x:Filesystem", "ocf:linbit:drbd", "remove this resource"),
            ("ocf:x:Filesystem", "systemd:drbd-promote@r0", "remove this resource"),
            ("'sysrq'", "'kill'", "only a reset"),
            ("'arbitrator'", "'site'", "exactly two copies"),
            ("addresses = ['10.0.0.2:1']", nodes, "one machine each"),
            ("[[ticket]]", "cluster.manager = 'pacemaker'\n[[ticket]]", "one machine each"),
            ("'0'", "'about 1m'", "cannot measure"),
            ("'0'", "'0', when-alone = 'wait'", "does not wait"),
            ("'0'", "'0', rejoin = 'rewind'", "no log"),
            ("'0'", "'0', sites.b = 'x'", "its own file"),
            (", params.resource = 'r0'", "", "is missing"),
        ] {
            let error = parse(&VALID.replace(old, new)).unwrap_err().to_string();
            assert!(error.contains(expected), "{new}: {error}");
        }
    }
}
