//! The defaults of `lend`, and what it cannot be combined with (L5 in
//! docs/explanation/protocol.md).

use std::time::Duration;

use tierce_lending::api::MAX_SEATS;
use tierce_ticket::remote_fencing::PowerOffPolicy;

use crate::check::ConfigChecker;
use crate::types::{Config, LendConfig, TicketConfig};
use crate::values::Manager;

const DEFAULT_START_TIMEOUT: Duration = Duration::from_mins(1);
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

impl LendConfig {
    pub fn seats(&self) -> u32 {
        self.seats.unwrap_or(1)
    }

    pub fn is_on_demand(&self) -> bool {
        self.on_demand == Some(true)
    }

    pub fn start_timeout(&self) -> Duration {
        self.start_timeout.map_or(DEFAULT_START_TIMEOUT, Duration::from)
    }

    pub fn stop_timeout(&self) -> Duration {
        self.stop_timeout.map_or(DEFAULT_STOP_TIMEOUT, Duration::from)
    }
}

impl Config {
    /// Returns `HOST:PORT` of the API for each address of this site. Empty without `api`.
    pub fn api_client_addresses(&self) -> Vec<String> {
        let Some(api) = self.api_address else { return Vec::new() };
        if !api.ip().is_unspecified() {
            return vec![api.to_string()];
        }
        let site = self.members.iter().filter(|member| member.name == self.site);
        let hosts =
            site.flat_map(|site| &site.addresses).filter_map(|a| Some(a.rsplit_once(':')?.0));
        let hosts = hosts.filter(|host| api.is_ipv6() || !host.starts_with('['));
        hosts.map(|host| format!("{host}:{}", api.port())).collect()
    }
}

impl ConfigChecker {
    pub(crate) fn check_api_address(&mut self, config: &Config) {
        let Some(api) = config.api_address else { return };
        let mut services = config.tickets.iter().flat_map(|ticket| &ticket.addresses);
        let problem = if api.port() == 0 {
            "port 0 selects a different port at each start"
        } else if config.metrics_address.is_some_and(|metrics| metrics.port() == api.port()) {
            "the metrics have the same port"
        } else if services.any(|service| service.ip == api.ip()) {
            "this is a service address, which moves with its ticket"
        } else if config.cluster.is_some() && !api.ip().is_unspecified() {
            "any node may come to act for the site, and must then be reached"
        } else if config.api_client_addresses().is_empty() {
            "this site has no address of that family"
        } else {
            return;
        };
        self.report_error(
            "api",
            problem,
            "write api = \"0.0.0.0:9935\", or \"[::]:9935\" for IPv6",
        );
    }

    pub(crate) fn check_lending(&mut self, config: &Config, ticket: &TicketConfig, location: &str) {
        let Some(lend) = &ticket.lend else { return };
        let mut refuse = |is_wrong: bool, message: &str, hint: &str| {
            if is_wrong {
                self.report_error(&format!("{location}, lend"), message, hint);
            }
        };
        refuse(
            config.api_address.is_none(),
            "borrowers cannot reach this agent",
            "add api = \"0.0.0.0:9935\" at the top of the file",
        );
        refuse(
            !(1..=MAX_SEATS).contains(&lend.seats()),
            "the number of seats is out of range",
            &format!("choose 1 to {MAX_SEATS}"),
        );
        refuse(
            lend.start_timeout().min(lend.stop_timeout()) < MIN_TIMEOUT,
            "a timeout is too short",
            "choose 1s or more",
        );
        refuse(
            ticket.has_freeze_policy(),
            "borrowers end with the lease, so loss-policy = \"freeze\" cannot apply",
            "choose another loss policy",
        );
        refuse(
            config.fences.iter().any(|fence| fence.when == PowerOffPolicy::Early),
            "when = \"early\" takes over after a power-off, but borrowers on other machines run on",
            "remove it from each [[fence]]",
        );
        refuse(
            ticket.is_root_fs_ticket(),
            "the root ticket ends with a reboot, which does not wait for borrowers",
            "lend another ticket",
        );
        refuse(
            config.cluster.as_ref().is_some_and(|cluster| cluster.manager == Manager::Pacemaker),
            "a site under Pacemaker does not lend tickets",
            "run the program as a resource with an rsc_ticket constraint",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DiagnosticLevel, check_config};

    const API: &str = "api = '0.0.0.0:9935'";

    fn config(keys: &str, ticket_keys: &str) -> Config {
        let text = format!(
            "tenant = 't'\nsite = 'a'\n{keys}\nmember = [\
             {{ name = 'a', role = 'site', addresses = ['10.0.0.1:9930', '[fd00::1]:9930'] }}, \
             {{ name = 'b', role = 'site', addresses = ['10.0.0.2:9930'] }}, \
             {{ name = 'c', role = 'arbitrator', addresses = ['10.0.0.3:9930'] }}]\n\
             [[ticket]]\nname = 'billing'\n{ticket_keys}"
        );
        toml::from_str(&text).unwrap()
    }

    #[test]
    fn lend_is_refused_where_it_cannot_be_safe() {
        let errors = |keys: &str, ticket_keys: &str| {
            let diagnostics = check_config(&config(keys, ticket_keys)).into_iter();
            let errors = diagnostics.filter(|d| d.level == DiagnosticLevel::Error);
            errors.map(|error| error.message).collect::<String>()
        };
        assert_eq!(errors(API, "lend = {}"), "");
        let dedicated = format!("{API}\nprofile = 'dedicated'");
        let pacemaker = format!("{API}\ncluster.manager = 'pacemaker'");
        for (keys, ticket_keys, expected) in [
            ("", "lend = {}", "cannot reach"),
            ("api = '0.0.0.0:0'", "", "port 0"),
            (API, "lend.seats = 0", "out of range"),
            (API, "lend.stop-timeout = '0s'", "too short"),
            (API, "lend = {}\nloss-policy = 'freeze'", "cannot apply"),
            (API, "lend = {}\nroot = true", "a reboot"),
            (API, "lend = {}\n[[fence]]\nsite = 'b'\nwhen = 'early'\ndevice = []", "power-off"),
            (&dedicated, "lend = {}", "a borrower"),
            (&pacemaker, "lend = {}", "Pacemaker"),
        ] {
            assert!(errors(keys, ticket_keys).contains(expected), "{keys} {ticket_keys}");
        }
    }

    #[test]
    fn borrowers_get_each_address_of_the_site() {
        assert_eq!(config(API, "").api_client_addresses(), ["10.0.0.1:9935"]);
        assert_eq!(
            config("api = '[::]:1'", "").api_client_addresses(),
            ["10.0.0.1:1", "[fd00::1]:1"]
        );
        assert_eq!(config("api = '127.0.0.1:1'", "").api_client_addresses(), ["127.0.0.1:1"]);
    }
}
