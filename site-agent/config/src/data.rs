//! Accessors and validation for the `[ticket.data]` table.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use tierce_ticket::configuration::Role;
use tierce_ticket::data::{MaxLoss, NoStandbyPolicy, Unit};
use tierce_ticket::ids::CopyName;
use tierce_ticket::limits::MAX_COPIES_PER_SITE;
use tierce_ticket::timing::format_exact_duration;

use crate::drivers::{BuiltinDriver, DataDriver, SyncCommitSupport};
use crate::limits::{
    DATA_LOSS_TIME_MARGIN, DEFAULT_DEMOTE_TIMEOUT, DEFAULT_STUCK_TIMEOUT, MAX_DATA_LOSS_TIME,
    MIN_STUCK_TIMEOUT,
};
use crate::types::{Config, DataConfig, MemberConfig, TicketConfig};
use crate::values::LossLimit;

/// Deserializes the `sites` table of `[ticket.data]` into a flat map with keys of the form `SITE`
/// or `SITE.NODE`. The flattening is needed because TOML parses the key `paris.n1` as a nested
/// table.
pub(crate) fn deserialize_copies<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "write SITE = \"ADDRESS\" or SITE.NODE = \"ADDRESS\"")]
    enum SiteCopyAddresses {
        SingleMachine(String),
        PerNode(BTreeMap<String, String>),
    }
    let mut all = Vec::new();
    for (site, value) in BTreeMap::<String, SiteCopyAddresses>::deserialize(deserializer)? {
        match value {
            SiteCopyAddresses::SingleMachine(address) => all.push((site, address)),
            SiteCopyAddresses::PerNode(nodes) => {
                all.extend(nodes.into_iter().map(|(node, at)| (format!("{site}.{node}"), at)));
            }
        }
    }
    let (count, all) = (all.len(), BTreeMap::from_iter(all));
    if all.len() == count { Ok(all) } else { Err(serde::de::Error::custom("a copy appears twice")) }
}

impl DataConfig {
    /// Returns the copies of the data at `site`. If that is the local site and a single machine, it
    /// has a copy even without an entry in `sites`.
    pub fn copies_at_site(&self, config: &Config, site: &str) -> Vec<CopyName> {
        let named = self.sites.keys().filter_map(|key| key.parse::<CopyName>().ok());
        let mut copies: Vec<_> = named.filter(|copy| copy.site() == site).collect();
        if copies.is_empty() && site == config.site && config.cluster.is_none() {
            copies.extend(site.parse());
        }
        copies
    }

    /// Returns the table `sites`. DRBD has its own addresses, so its copies get empty ones.
    pub fn copy_addresses(&self, config: &Config, ticket: &str) -> BTreeMap<CopyName, String> {
        let drbd_ticket = config.ticket(ticket).filter(|_| self.is_drbd());
        let drbd_sites = drbd_ticket.into_iter().flat_map(|t| eligible_holder_sites(config, t));
        let listed = self.sites.iter().map(|(copy, address)| (copy, address.clone()));
        let all = listed.chain(drbd_sites.map(|site| (&site.name, String::new())));
        all.filter_map(|(copy, address)| Some((copy.parse().ok()?, address))).collect()
    }

    /// Returns `None` on a node that holds no copy.
    pub fn local_copy_name(&self, config: &Config) -> Option<CopyName> {
        let node = config.node.as_deref().filter(|_| config.cluster.is_some());
        self.copies_at_site(config, &config.site).into_iter().find(|copy| copy.node() == node)
    }

    /// Returns `None` for a custom driver.
    pub fn builtin_driver(&self) -> Option<&'static BuiltinDriver> {
        match self.driver {
            DataDriver::Builtin(_, driver) => Some(driver),
            DataDriver::Custom(_) => None,
        }
    }

    pub fn demote_timeout(&self) -> Duration {
        self.stop_timeout.map_or(DEFAULT_DEMOTE_TIMEOUT, Duration::from)
    }

    pub fn stuck_timeout(&self) -> Duration {
        self.stuck_timeout.map_or(DEFAULT_STUCK_TIMEOUT, Duration::from)
    }

    /// The unit of the driver's log offsets. The `unit` key applies only to custom drivers.
    fn offset_unit(&self) -> Unit {
        self.builtin_driver().map_or(self.unit.unwrap_or_default(), |driver| driver.offset_unit)
    }

    /// Combines `max-loss` with the driver's unit, in the form that the ledger stores.
    pub fn max_loss(&self) -> MaxLoss {
        match self.max_loss {
            LossLimit::Zero => MaxLoss::Log(self.offset_unit().amount(0)),
            LossLimit::Enforced(amount) | LossLimit::Estimated(amount) => MaxLoss::Log(amount),
            LossLimit::Time(time) => MaxLoss::Time(time.0, self.offset_unit()),
        }
    }

    /// The settings that identify the data store. They must not change while a primary runs.
    pub fn data_store_identity(&self) -> impl PartialEq {
        (&self.driver, &self.params, self.offset_unit())
    }

    /// Calls `report_error` with the key, the message and the hint of each mistake.
    pub(crate) fn validate(
        &self,
        config: &Config,
        ticket: &TicketConfig,
        mut report_error: impl FnMut(&'static str, &str, &str),
    ) {
        self.check_builtin_driver_params(&mut report_error);
        if self.offset_unit() == Unit::Time && self.max_loss != LossLimit::Zero {
            report_error("max-loss", "this store cannot measure a loss", "write \"0\"");
        } else if !self.is_drbd() {
            self.check_max_loss(config, ticket, &mut report_error);
        }
        if self.is_drbd() {
            self.check_drbd(config, ticket, &mut report_error);
        } else {
            self.check_copy_addresses(config, ticket, &mut report_error);
        }
        if config.cluster.is_some() && config.local_site_nodes().is_empty() && !self.is_drbd() {
            let message = "[ticket.data] needs Tierce's own nodes, listed in this site's `nodes`";
            report_error(
                "driver",
                message,
                "with Pacemaker, use a promotable clone with an rsc_ticket",
            );
        }
        if self.demote_timeout().is_zero() {
            report_error(
                "stop-timeout",
                "the timeout is zero, so every demotion would fail",
                "raise or remove it",
            );
        }
        if self.stuck_timeout.is_some() && self.builtin_driver().is_none() {
            report_error("stuck-timeout", "your own driver judges its store's health", "remove it");
        } else if self.stuck_timeout() < MIN_STUCK_TIMEOUT {
            let hint = format!("write at least {}", format_exact_duration(MIN_STUCK_TIMEOUT));
            report_error("stuck-timeout", "an ordinary write can take that long", &hint);
        }
        if ticket.has_freeze_policy() {
            let message =
                "with loss policy freeze, a primary would accept writes without the ticket";
            report_error("driver", message, "remove loss-policy");
        }
    }

    fn check_copy_addresses(
        &self,
        config: &Config,
        ticket: &TicketConfig,
        report_error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        for (key, address) in &self.sites {
            if address.trim().is_empty() {
                report_error("sites", &format!("the address of {key} is empty"), "set the address");
            } else if let Some((other, _)) =
                self.sites.iter().find(|(k, v)| *k < key && *v == address)
            {
                let message = format!("{other} and {key} have the same address");
                report_error("sites", &message, "give each copy the address of its own machine");
            }
            let copy = match key.parse::<CopyName>() {
                Ok(copy) => copy,
                Err(reason) => {
                    report_error("sites", &reason.to_string(), "correct it");
                    continue;
                }
            };
            let Some(site) =
                config.members.iter().find(|m| m.role == Role::Site && m.name == copy.site())
            else {
                report_error("sites", &format!("`{}` is not a site", copy.site()), "correct it");
                continue;
            };
            match (copy.node(), site.nodes.first()) {
                (None, Some(first)) => {
                    let hint = format!("name each node with a copy, such as {key}.{}", first.name);
                    report_error("sites", &format!("{key} is a multi-node site"), &hint);
                }
                (Some(node), _) if site.nodes.iter().all(|known| known.name != node) => {
                    let message = format!("`{node}` is not among the `nodes` of {}", site.name);
                    report_error("sites", &message, "correct it");
                }
                _ => {}
            }
        }
        for MemberConfig { name, .. } in eligible_holder_sites(config, ticket) {
            let count = self.copies_at_site(config, name).len();
            if count == 0 {
                let hint = "add it, or name the sites that have a copy in `prefer`";
                report_error(
                    "sites",
                    &format!("the address of the copy at {name} is missing"),
                    hint,
                );
            } else if count > MAX_COPIES_PER_SITE {
                let hint = format!("name at most {MAX_COPIES_PER_SITE} of its nodes");
                report_error("sites", &format!("{name} has {count} copies"), &hint);
            }
        }
    }

    fn check_builtin_driver_params(&self, report_error: &mut impl FnMut(&'static str, &str, &str)) {
        if let Some(driver) = self.builtin_driver() {
            for (name, example) in driver.required_path_params {
                if !self.params.get(*name).is_some_and(|path| path.starts_with('/')) {
                    let hint = format!("write params = {{ {name} = \"{example}\" }}");
                    report_error("params", &format!("`{name}` must be an absolute path"), &hint);
                }
            }
            let required = driver.required_path_params.iter().map(|(name, _)| name);
            let known: Vec<&str> = required.chain(driver.optional_params).copied().collect();
            for name in self.params.keys().filter(|name| !known.contains(&name.as_str())) {
                let hint = format!("its parameters are: {}", known.join(", "));
                report_error("params", &format!("the driver has no parameter `{name}`"), &hint);
            }
            if self.unit.is_some() {
                report_error("unit", "only your own driver needs a unit", "remove it");
            }
        }
    }

    fn check_max_loss(
        &self,
        config: &Config,
        ticket: &TicketConfig,
        report_error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        let sync_support = self
            .builtin_driver()
            .map_or(SyncCommitSupport::MultipleStandbys, |driver| driver.sync_commit_support);
        let copies: usize = eligible_holder_sites(config, ticket)
            .map(|site| self.copies_at_site(config, &site.name).len())
            .sum();
        let example =
            if self.offset_unit() == Unit::Bytes { "about 16MiB" } else { "about 1000tx" };
        let min_time = config.timing().promise + DATA_LOSS_TIME_MARGIN;
        match self.max_loss() {
            loss if loss.unit() != self.offset_unit() => {
                let message =
                    format!("this driver counts {}, not {}", self.offset_unit(), loss.unit());
                report_error(
                    "max-loss",
                    &message,
                    &format!("write \"{example}\", \"about 1m\" or \"0\""),
                );
            }
            MaxLoss::Log(amount)
                if matches!(self.max_loss, LossLimit::Enforced(_))
                    && self.builtin_driver().is_some() =>
            {
                let message = "this store cannot enforce a limit, so a burst of writes exceeds it";
                report_error("max-loss", message, &format!("write \"about {amount:#}\""));
            }
            MaxLoss::Time(time, _) if time < min_time => {
                let message =
                    "a primary that is cut off writes until its lease ends, which is longer";
                report_error(
                    "max-loss",
                    message,
                    &format!("write at least {}, or \"0\"", format_exact_duration(min_time)),
                );
            }
            MaxLoss::Time(time, _) if time > MAX_DATA_LOSS_TIME => {
                let hint = format!("write at most {}", format_exact_duration(MAX_DATA_LOSS_TIME));
                report_error("max-loss", "the time is too long", &hint);
            }
            loss if loss.is_zero() && sync_support == SyncCommitSupport::Unsupported => {
                let message = format!("the driver {} cannot promise to lose nothing", self.driver);
                report_error("max-loss", &message, &format!("write \"{example}\", or a time"));
            }
            loss if loss.is_zero()
                && sync_support == SyncCommitSupport::SingleStandby
                && copies > 2 =>
            {
                let message = format!("the driver {} can wait for only one standby", self.driver);
                report_error("max-loss", &message, "keep only two copies, or allow a loss");
            }
            _ => {}
        }
        match self.when_alone {
            NoStandbyPolicy::Wait if !self.max_loss().is_zero() => {
                report_error(
                    "when-alone",
                    "only a synchronous primary waits",
                    "set max-loss = \"0\"",
                );
            }
            NoStandbyPolicy::Wait if sync_support == SyncCommitSupport::SingleStandby => {
                let message = "this store's commits could wait for ever after the standby is back";
                report_error("when-alone", message, "remove it");
            }
            _ => {}
        }
    }
}

/// The sites in `prefer`, or all sites if that list is empty.
pub(crate) fn eligible_holder_sites<'a>(
    config: &'a Config,
    ticket: &'a TicketConfig,
) -> impl Iterator<Item = &'a MemberConfig> {
    let sites = config.members.iter().filter(|m| m.role == Role::Site);
    sites.filter(|site| ticket.prefer.is_empty() || ticket.prefer.contains(&site.name))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// Parses a config whose `[ticket.data]` has the keys in `table`, and returns the formatted
    /// `max-loss` or the error message. The config's lease is one second.
    fn parse_max_loss(table: &str) -> Result<String, String> {
        let member =
            |name, n| format!("{{ name = '{name}', role = 'site', addresses = ['10.0.0.{n}:1'] }}");
        let text = format!(
            "tenant = 't'\nsite = 'a'\nprofile = 'metro-fast'\nmember = [{}, {}]\n\
             [[ticket]]\nname = 'db'\ndata = {{ sites.b = 'there', {table} }}",
            member("a", 1),
            member("b", 2)
        );
        let config = Config::parse(&text, Path::new("/agent.toml")).map_err(|e| e.to_string())?;
        Ok(config.tickets[0].data.as_ref().unwrap().max_loss().to_string())
    }

    #[test]
    fn multi_node_site_must_list_copies_per_node() {
        let local_copy = |driver: &str, sites: &str| {
            let node = |n| format!("{{ name = 'n{n}', id = {n}, addresses = ['10.0.0.{n}'] }}");
            let text = format!(
                "tenant = 't'\nsite = 'a'\nnode = 'n1'\n\
                 member = [{{ name = 'a', role = 'site', nodes = [{}] }}, \
                 {{ name = 'b', role = 'site', addresses = ['10.0.1.1:1'] }}]\n\
                 [[ticket]]\nname = 'db'\n[ticket.data]\ndriver = '{driver}'\nmax-loss = '0'\n\
                 params.directory = '/d'\nsites = {{ b = 'z', {sites} }}",
                (1..=5).map(node).collect::<Vec<_>>().join(", ")
            );
            let path = Path::new("/agent.toml");
            let config = Config::parse(&text, path).map_err(|e| e.to_string())?;
            let round_tripped = Config::parse(&toml::to_string(&config).unwrap(), path).unwrap();
            assert_eq!(round_tripped.tickets, config.tickets);
            Ok::<_, String>(format!(
                "{:?}",
                config.tickets[0].data.as_ref().unwrap().local_copy_name(&config)
            ))
        };
        for (driver, sites, expected) in [
            ("postgresql", "a.n1 = 'x', 'a.n2' = 'y'", "Some(a.n1)"),
            ("postgresql", "a.n2 = 'x'", "None"),
            ("postgresql", "", "the copy at a is missing"),
            ("postgresql", "a = 'x'", "such as a.n1"),
            ("postgresql", "a.n9 = 'x'", "not among the `nodes` of a"),
            ("postgresql", "a.n1 = 'x', 'b.n1' = 'x'", "not among the `nodes` of b"),
            ("postgresql", "a.n1 = 'x', 'a.n1' = 'y'", "appears twice"),
            ("postgresql", "a.n1 = ''", "is empty"),
            ("postgresql", "a.n1 = 'z'", "a.n1 and b have the same address"),
            ("postgresql", "a.n1 = 1", "SITE.NODE"),
            ("postgresql", "a = { n1 = '1', n2 = '2', n3 = '3', n4 = '4', n5 = '5' }", "at most 4"),
            ("mariadb", "a.n1 = 'x', a.n2 = 'y'", "only one standby"),
        ] {
            let (Ok(actual) | Err(actual)) = local_copy(driver, sites);
            assert!(actual.contains(expected), "{sites}: {actual}");
        }
    }

    #[test]
    fn max_loss_must_fit_the_driver_and_the_lease() {
        let custom_driver = "driver = '/own', unit = 'transactions'";
        let postgresql = "driver = 'postgresql', params.directory = '/pg'";
        for (driver, limit, expected) in [
            (postgresql, "0", Ok("nothing")),
            (postgresql, "about 16MiB", Ok("16MiB")),
            (postgresql, "16MiB", Err("cannot enforce")),
            (postgresql, "30s", Err("no store enforces")),
            (postgresql, "about 5s", Ok("of writes")),
            (custom_driver, "12tx", Ok("12 transactions")),
            (postgresql, "12tx", Err("counts bytes, not transactions")),
            (custom_driver, "1MiB", Err("counts transactions, not bytes")),
            (postgresql, "about 4s", Err("write at least 5")),
            (postgresql, "about 0s", Err("write at least 5")),
            (postgresql, "about 2h", Err("too long")),
            (postgresql, "16MB", Err("neither an amount nor a time")),
            ("driver = 'postgresql'", "0", Err("`directory` must be an absolute path")),
            ("driver = 'mariadb', params.directory = '/m', when-alone = 'wait'", "0", Err("ever")),
            ("driver = 'redis', params.password-file = '/p'", "0", Err("cannot promise")),
            ("driver = 'oracle'", "0", Err("there is no driver")),
            ("driver = '/own', unit = 'rows'", "0", Err("transactions")),
        ] {
            match (parse_max_loss(&format!("{driver}, max-loss = '{limit}'")), expected) {
                (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => {}
                (actual, _) => panic!("{driver}, {limit}: {actual:?}"),
            }
        }
    }
}
