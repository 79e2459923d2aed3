//! The table `[ticket.data]`: its values, and what is wrong with it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Deserializer};
use tierce_ticket::configuration::Role;
use tierce_ticket::data::{MaxLoss, Unit, WhenAlone};
use tierce_ticket::ids::CopyName;
use tierce_ticket::limits::MAX_SITE_COPIES;
use tierce_ticket::timing::show;

use crate::drivers::{DataDriver, Shipped, Waits};
use crate::limits::{DEMOTE_TIMEOUT, LOSS_TIME_LONGEST, LOSS_TIME_MARGIN};
use crate::types::{Config, DataConfig, MemberConfig, TicketConfig};
use crate::values::LossLimit;

/// Reads `sites`. In TOML, the key `paris.n1` makes a table for `paris`.
pub(crate) fn copies<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "write SITE = \"ADDRESS\" or SITE.NODE = \"ADDRESS\"")]
    enum Site {
        Machine(String),
        Nodes(BTreeMap<String, String>),
    }
    let mut all = Vec::new();
    for (site, value) in BTreeMap::<String, Site>::deserialize(from)? {
        match value {
            Site::Machine(address) => all.push((site, address)),
            Site::Nodes(nodes) => {
                all.extend(nodes.into_iter().map(|(node, at)| (format!("{site}.{node}"), at)));
            }
        }
    }
    let (count, all) = (all.len(), BTreeMap::from_iter(all));
    if all.len() == count { Ok(all) } else { Err(serde::de::Error::custom("a copy appears twice")) }
}

impl DataConfig {
    /// The copies that the file names at a site. This machine's own site may go without a name.
    pub fn copies_at(&self, c: &Config, site: &str) -> Vec<CopyName> {
        let named = self.sites.keys().filter_map(|key| key.parse::<CopyName>().ok());
        let mut all: Vec<_> = named.filter(|copy| copy.site() == site).collect();
        if all.is_empty() && site == c.site && c.cluster.is_none() {
            all.extend(site.parse());
        }
        all
    }

    /// The copy on this machine. `None`: this node has none.
    pub fn own_copy(&self, c: &Config) -> Option<CopyName> {
        let node = c.node.as_deref().filter(|_| c.cluster.is_some());
        self.copies_at(c, &c.site).into_iter().find(|copy| copy.node() == node)
    }

    /// The driver, unless it is the user's own.
    pub fn shipped(&self) -> Option<&'static Shipped> {
        match self.driver {
            DataDriver::Shipped(_, driver) => Some(driver),
            DataDriver::Custom(_) => None,
        }
    }

    /// The time for a planned demotion.
    pub fn demote_timeout(&self) -> Duration {
        self.stop_timeout.map_or(DEMOTE_TIMEOUT, Duration::from)
    }

    /// What the driver's offsets count.
    fn unit(&self) -> Unit {
        self.shipped().map_or(self.unit.unwrap_or_default(), |driver| driver.unit)
    }

    /// The limit as the ledger takes it.
    pub fn max_loss(&self) -> MaxLoss {
        match self.max_loss {
            LossLimit::Zero => MaxLoss::Log(self.unit().of(0)),
            LossLimit::Amount(amount) => MaxLoss::Log(amount),
            LossLimit::Time(time) => MaxLoss::Time(time.0, self.unit()),
        }
    }

    /// The part that says which store this is. It must not change under a running primary.
    pub fn store(&self) -> impl PartialEq {
        (&self.driver, &self.params, self.unit())
    }

    /// The errors: for each, the key, what is wrong, and what to do.
    pub(crate) fn errors(&self, c: &Config, t: &TicketConfig) -> Vec<(&str, String, String)> {
        let mut all = Vec::new();
        let mut error = |key, what: &str, next: &str| all.push((key, what.into(), next.into()));
        self.check_driver(&mut error);
        self.check_loss(c, t, &mut error);
        self.check_copies(c, t, &mut error);
        if c.cluster.is_some() && c.own_nodes().is_empty() {
            let what = "[ticket.data] needs Tierce's own nodes, listed in this site's `nodes`";
            error("driver", what, "with Pacemaker, use a promotable clone with an rsc_ticket");
        }
        if self.demote_timeout().is_zero() {
            error("stop-timeout", "no demotion can succeed in no time", "raise or remove it");
        }
        if t.freezes() {
            let what = "with loss policy freeze, a primary would accept writes without the ticket";
            error("driver", what, "remove loss-policy");
        }
        all
    }

    fn check_copies(
        &self,
        c: &Config,
        t: &TicketConfig,
        error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        for (key, address) in &self.sites {
            if address.trim().is_empty() {
                error("sites", &format!("the address of {key} is empty"), "write it");
            } else if let Some((other, _)) = self.sites.iter().find(|c| c.0 < key && c.1 == address)
            {
                let what = format!("{other} and {key} have the same address");
                error("sites", &what, "give each copy the address of its own machine");
            }
            let copy = match key.parse::<CopyName>() {
                Ok(copy) => copy,
                Err(why) => {
                    error("sites", &why.to_string(), "correct it");
                    continue;
                }
            };
            let Some(site) =
                c.members.iter().find(|m| m.role == Role::Site && m.name == copy.site())
            else {
                error("sites", &format!("`{}` is not a site", copy.site()), "correct it");
                continue;
            };
            match (copy.node(), site.nodes.first()) {
                (None, Some(first)) => {
                    let next = format!("name each node with a copy, such as {key}.{}", first.name);
                    error("sites", &format!("{key} has many nodes"), &next);
                }
                (Some(node), _) if site.nodes.iter().all(|known| known.name != node) => {
                    let what = format!("`{node}` is not among the `nodes` of {}", site.name);
                    error("sites", &what, "correct it");
                }
                _ => {}
            }
        }
        for MemberConfig { name, .. } in holders(c, t) {
            let count = self.copies_at(c, name).len();
            if count == 0 {
                let next = "add it, or name the sites that have a copy in `prefer`";
                error("sites", &format!("the address of the copy at {name} is missing"), next);
            } else if count > MAX_SITE_COPIES {
                let next = format!("name at most {MAX_SITE_COPIES} of its nodes");
                error("sites", &format!("{name} has {count} copies"), &next);
            }
        }
    }

    fn check_driver(&self, error: &mut impl FnMut(&'static str, &str, &str)) {
        if let Some(driver) = self.shipped() {
            for (name, example) in driver.required {
                if !self.params.get(*name).is_some_and(|path| path.starts_with('/')) {
                    let next = format!("write params = {{ {name} = \"{example}\" }}");
                    error("params", &format!("`{name}` must be an absolute path"), &next);
                }
            }
            let required = driver.required.iter().map(|(name, _)| name);
            let known: Vec<&str> = required.chain(driver.optional).copied().collect();
            for name in self.params.keys().filter(|name| !known.contains(&name.as_str())) {
                let next = format!("its parameters are: {}", known.join(", "));
                error("params", &format!("the driver has no parameter `{name}`"), &next);
            }
            if self.unit.is_some() {
                error("unit", "only your own driver needs a unit", "remove it");
            }
        }
    }

    fn check_loss(
        &self,
        c: &Config,
        t: &TicketConfig,
        error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        let waits = self.shipped().map_or(Waits::ForAll, |driver| driver.waits);
        let copies: usize = holders(c, t).map(|site| self.copies_at(c, &site.name).len()).sum();
        let example = if self.unit() == Unit::Bytes { "16MiB" } else { "1000tx" };
        let least = c.timing().promise + LOSS_TIME_MARGIN;
        match self.max_loss() {
            loss if loss.unit() != self.unit() => {
                let what = format!("this driver counts {}, not {}", self.unit(), loss.unit());
                error("max-loss", &what, &format!("write \"{example}\", \"1m\" or \"0\""));
            }
            MaxLoss::Time(time, _) if time < least => {
                let what = "a primary that is cut off writes until its lease ends, which is longer";
                error("max-loss", what, &format!("write at least {}, or \"0\"", show(least)));
            }
            MaxLoss::Time(time, _) if time > LOSS_TIME_LONGEST => {
                let next = format!("write at most {}", show(LOSS_TIME_LONGEST));
                error("max-loss", "the time is too long", &next);
            }
            loss if loss.is_zero() && waits == Waits::Never => {
                let what = format!("the driver {} cannot promise to lose nothing", self.driver);
                error("max-loss", &what, &format!("write \"{example}\", or a time"));
            }
            loss if loss.is_zero() && waits == Waits::ForOne && copies > 2 => {
                let what = format!("the driver {} can wait for only one standby", self.driver);
                error("max-loss", &what, "keep only two copies, or allow a loss");
            }
            _ => {}
        }
        match self.when_alone {
            WhenAlone::Wait if !self.max_loss().is_zero() => {
                error("when-alone", "only a synchronous primary waits", "set max-loss = \"0\"");
            }
            WhenAlone::Wait if waits == Waits::ForOne => {
                let what = "this store's commits could wait for ever after the standby is back";
                error("when-alone", what, "remove it");
            }
            _ => {}
        }
    }
}

/// The sites that may hold the ticket.
fn holders<'a>(c: &'a Config, t: &'a TicketConfig) -> impl Iterator<Item = &'a MemberConfig> {
    let sites = c.members.iter().filter(|m| m.role == Role::Site);
    sites.filter(|site| t.prefer.is_empty() || t.prefer.contains(&site.name))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// The limit that a file gives, or its error. The profile's lease is one second.
    fn max_loss(table: &str) -> Result<String, String> {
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
    fn a_site_of_many_nodes_names_the_nodes_that_have_a_copy() {
        let own_copy = |driver: &str, sites: &str| {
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
            let c = Config::parse(&text, path).map_err(|e| e.to_string())?;
            let again = Config::parse(&toml::to_string(&c).unwrap(), path).unwrap();
            assert_eq!(again.tickets, c.tickets);
            Ok::<_, String>(format!("{:?}", c.tickets[0].data.as_ref().unwrap().own_copy(&c)))
        };
        for (driver, sites, said) in [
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
            let (Ok(got) | Err(got)) = own_copy(driver, sites);
            assert!(got.contains(said), "{sites}: {got}");
        }
    }

    #[test]
    fn max_loss_must_fit_the_driver_and_the_lease() {
        let counting = "driver = '/own', unit = 'transactions'";
        let postgresql = "driver = 'postgresql', params.directory = '/pg'";
        for (driver, limit, said) in [
            (postgresql, "0", Ok("nothing")),
            (postgresql, "16MiB", Ok("16MiB")),
            (postgresql, "5s", Ok("of writes")),
            (counting, "12tx", Ok("12 transactions")),
            (postgresql, "12tx", Err("counts bytes, not transactions")),
            (counting, "1MiB", Err("counts transactions, not bytes")),
            (postgresql, "4s", Err("write at least 5")),
            (postgresql, "0s", Err("write at least 5")),
            (postgresql, "2h", Err("too long")),
            (postgresql, "16MB", Err("neither an amount nor a time")),
            ("driver = 'postgresql'", "0", Err("`directory` must be an absolute path")),
            ("driver = 'mariadb', params.directory = '/m', when-alone = 'wait'", "0", Err("ever")),
            ("driver = 'redis', params.password-file = '/p'", "0", Err("cannot promise")),
            ("driver = 'oracle'", "0", Err("there is no driver")),
            ("driver = '/own', unit = 'rows'", "0", Err("transactions")),
        ] {
            match (max_loss(&format!("{driver}, max-loss = '{limit}'")), said) {
                (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => {}
                (got, _) => panic!("{driver}, {limit}: {got:?}"),
            }
        }
    }
}
