//! The defaults and checks of `[[ticket.probe]]` and `handover-after`.

use std::time::Duration;

use tierce_api::units::Span;
use tierce_probe::Probe;

use crate::check::ConfigChecker;
use crate::limits::{
    DEFAULT_HANDOVER_DELAY, DEFAULT_PROBE_INTERVAL, DEFAULT_PROBE_TIMEOUT, MAX_PROBES_PER_TICKET,
    MIN_HANDOVER_DELAY, MIN_PROBE_INTERVAL,
};
use crate::types::{ProbeConfig, TicketConfig};
use crate::values::ProbingSites;

impl TicketConfig {
    pub fn handover_delay(&self) -> Duration {
        self.handover_after.map_or(DEFAULT_HANDOVER_DELAY, Duration::from)
    }
}

impl ProbeConfig {
    pub fn interval(&self) -> Duration {
        self.interval.map_or(DEFAULT_PROBE_INTERVAL, Duration::from)
    }

    pub fn to_probe(&self) -> Probe {
        let default_timeout = DEFAULT_PROBE_TIMEOUT.min(self.interval());
        Probe {
            url: self.url.clone(),
            ca_file: self.ca_file.clone(),
            resolver: None,
            timeout: self.timeout.map_or(default_timeout, Duration::from),
        }
    }
}

impl ConfigChecker {
    pub(crate) fn check_probes(&mut self, ticket: &TicketConfig, location: &str) {
        let is_multi_node = self.is_multi_node;
        let mut require = |is_met: bool, key: &str, message: &str, hint: &str| {
            if !is_met {
                self.report_error(&format!("{location}, {key}"), message, hint);
            }
        };
        require(
            ticket.handover_delay() >= MIN_HANDOVER_DELAY,
            "handover-after",
            &format!("it is shorter than {}", Span(MIN_HANDOVER_DELAY)),
            "raise it: the other sites need this time to report a fault that they share",
        );
        require(
            ticket.probes.len() <= MAX_PROBES_PER_TICKET,
            "probe",
            "too many probes",
            &format!("the limit is {MAX_PROBES_PER_TICKET}"),
        );
        require(
            ticket.move_on_remote_probes != Some(true)
                || ticket.probes.iter().any(|probe| probe.from != ProbingSites::Holder),
            "move-on-remote-probes",
            "the ticket has no probe that standbys run",
            "add a [[ticket.probe]] at each site, or remove the key",
        );
        for probe in &ticket.probes {
            let (key, timeout) =
                (format!("probe {}", probe.url.origin()), probe.to_probe().timeout);
            require(
                probe.interval() >= MIN_PROBE_INTERVAL,
                &key,
                &format!("the interval is shorter than {}", Span(MIN_PROBE_INTERVAL)),
                "raise it",
            );
            require(
                !timeout.is_zero() && timeout <= probe.interval(),
                &key,
                "the timeout must be above 0 and at most the interval",
                "change the timeout, or raise the interval",
            );
            require(
                probe.ca_file.is_none() || probe.url.uses_tls(),
                &key,
                "ca-file applies only to https",
                "remove it",
            );
            let is_local = ["localhost", "127.0.0.1", "::1"].contains(&probe.url.host());
            require(
                !is_local || probe.from == ProbingSites::Holder,
                &key,
                "a standby would ask itself",
                "use the address that clients use, or add from = \"holder\"",
            );
            // The agent may run on another node than the service, where the probe would fail.
            require(
                !is_local || !is_multi_node,
                &key,
                "at a site with a [cluster], the service may run on another node than the agent",
                "use the address that clients use",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::Config;

    fn parse_with(tables: &str) -> Result<Config, String> {
        let text = format!("{}\n{tables}", include_str!("../tests/sound.toml"));
        Config::parse(&text, Path::new("x.toml")).map_err(|e| e.to_string())
    }

    #[test]
    fn examples_of_the_page_parse_and_survive_serialization() {
        let blocks = include_str!("../../../docs/how-to/probes.md").split("```toml\n").skip(1);
        for block in blocks.filter_map(|rest| rest.split("```").next()) {
            let config = parse_with(&block.replace("\"web\"", "\"shop\"")).unwrap();
            let copy: Config = toml::from_str(&toml::to_string(&config).unwrap()).unwrap();
            assert_eq!(copy.tickets, config.tickets);
        }
    }

    #[test]
    fn tcp_probe_of_the_mysql_port_is_refused_unless_host_blocking_is_off() {
        let parse = |url: &str| {
            parse_with(&format!("[[ticket]]\nname = 'shop'\nprobe = [{{ url = '{url}' }}]"))
        };
        assert!(parse("tcp://db:3306").unwrap_err().contains("error 1129"));
        assert!(parse("tcp://db:3306?host-blocking=on").is_err());
        for url in ["tcp://db:3306?host-blocking=off", "tcp://db:5432", "http://db:3306/"] {
            assert!(toml::to_string(&parse(url).unwrap()).unwrap().contains(url), "{url}");
        }
    }

    #[test]
    fn settings_without_an_effect_are_refused() {
        for (lines, expected) in [
            ("handover-after = '1s'", "shorter than 3s"),
            ("move-on-remote-probes = true", "no probe that standbys run"),
            ("probe = [{ url = 'ftp://web/' }]", "scheme is not supported"),
            ("probe = [{ url = 'http://localhost/' }]", "would ask itself"),
            ("probe = [{ url = 'tcp://web:1', timeout = '3s' }]", "at most the interval"),
            ("probe = [{ url = 'tcp://web:1', ca-file = '/a' }]", "only to https"),
        ] {
            let error = parse_with(&format!("[[ticket]]\nname = 'shop'\n{lines}")).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
