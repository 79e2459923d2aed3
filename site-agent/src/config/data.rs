//! The table `[ticket.data]`: its values, and what is wrong with it.

use tierce_ticket::data::{Amount, MaxLoss, Rejoin, Unit, WhenAlone};
use tierce_ticket::timing::show;

use super::Span;
use super::drivers::{SHIPPED, Shipped, Waits};
use super::types::{Config, DataConfig, TicketConfig};
use crate::limits::{LOSS_TIME_LONGEST, LOSS_TIME_MARGIN};

impl DataConfig {
    /// The driver, unless it is the user's own.
    pub(crate) fn shipped(&self) -> Option<&'static Shipped> {
        SHIPPED.iter().find(|driver| driver.names.contains(&self.driver.as_str()))
    }

    /// What the driver's offsets count.
    fn unit(&self) -> Unit {
        let own = || self.unit.as_deref().and_then(|word| word.parse().ok()).unwrap_or_default();
        self.shipped().map_or_else(own, |driver| driver.unit)
    }

    /// The limit of a checked file.
    pub fn max_loss(&self) -> MaxLoss {
        self.read_max_loss().unwrap_or_default()
    }

    fn read_max_loss(&self) -> Result<MaxLoss, String> {
        let (text, unit) = (&self.max_loss, self.unit());
        match (text.parse::<Amount>(), text.parse::<Span>()) {
            _ if text == "0" => Ok(MaxLoss::Log(unit.of(0))),
            (Ok(amount), _) if amount.unit == unit => Ok(MaxLoss::Log(amount)),
            (Ok(amount), _) => Err(format!("this driver counts {unit}, not {}", amount.unit)),
            (_, Ok(Span(time))) => Ok(MaxLoss::Time(time, unit)),
            _ => Err(format!("`{text}` is neither an amount nor a time")),
        }
    }

    /// The word of the file, or the default.
    pub fn when_alone(&self) -> WhenAlone {
        self.when_alone.as_deref().and_then(|word| word.parse().ok()).unwrap_or_default()
    }

    /// The word of the file, or the default.
    pub fn rejoin(&self) -> Rejoin {
        self.rejoin.as_deref().and_then(|word| word.parse().ok()).unwrap_or_default()
    }

    /// The part that says which store this is. It must not change under a running primary.
    pub(crate) fn store(&self) -> impl PartialEq {
        (&self.driver, &self.params, self.unit())
    }

    /// The errors: for each, the key, what is wrong, and what to do.
    pub(super) fn errors(&self, c: &Config, t: &TicketConfig) -> Vec<(&str, String, String)> {
        let mut all = Vec::new();
        let mut error = |key, what: &str, next: &str| all.push((key, what.into(), next.into()));
        self.check_driver(&mut error);
        self.check_loss(c, t, &mut error);
        if let Some(Err(why)) = self.rejoin.as_deref().map(str::parse::<Rejoin>) {
            error("rejoin", &why.to_string(), "correct it");
        }
        let sites = c.members.iter().filter(|m| m.role == "site").map(|m| &m.name);
        for site in sites.clone().filter(|site| t.prefer.is_empty() || t.prefer.contains(site)) {
            if *site != c.site && !self.sites.contains_key(site) {
                let next = "add it, or name the sites that have a copy in `prefer`";
                error("sites", &format!("the address of the copy at {site} is missing"), next);
            }
        }
        for site in self.sites.keys().filter(|site| !sites.clone().any(|s| s == *site)) {
            error("sites", &format!("`{site}` is not a site"), "correct it");
        }
        if c.cluster.is_some() {
            let next = "use a promotable clone with an rsc_ticket constraint";
            error("driver", "a site with a [cluster] cannot have [ticket.data] yet", next);
        }
        if t.freezes() {
            let what = "with loss policy freeze, a primary would accept writes without the ticket";
            error("driver", what, "remove loss-policy");
        }
        all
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
        } else if !self.driver.starts_with('/') {
            let names: Vec<&str> =
                SHIPPED.iter().flat_map(|driver| driver.names).copied().collect();
            let next = format!("write {}, or the absolute path of your own", names.join(", "));
            error("driver", &format!("there is no driver `{}`", self.driver), &next);
        } else if let Some(Err(why)) = self.unit.as_deref().map(str::parse::<Unit>) {
            error("unit", &why.to_string(), "correct it");
        }
    }

    fn check_loss(
        &self,
        c: &Config,
        t: &TicketConfig,
        error: &mut impl FnMut(&'static str, &str, &str),
    ) {
        let waits = self.shipped().map_or(Waits::ForAll, |driver| driver.waits);
        let sites = c.members.iter().filter(|m| m.role == "site").count();
        let copies = if t.prefer.is_empty() { sites } else { t.prefer.len() };
        let example = if self.unit() == Unit::Bytes { "16MiB" } else { "1000tx" };
        let least = c.timing().promise + LOSS_TIME_MARGIN;
        match self.read_max_loss() {
            Err(why) => error("max-loss", &why, &format!("write \"{example}\", \"1m\" or \"0\"")),
            Ok(MaxLoss::Time(time, _)) if time < least => {
                let what = "a primary that is cut off writes until its lease ends, which is longer";
                error("max-loss", what, &format!("write at least {}, or \"0\"", show(least)));
            }
            Ok(MaxLoss::Time(time, _)) if time > LOSS_TIME_LONGEST => {
                let next = format!("write at most {}", show(LOSS_TIME_LONGEST));
                error("max-loss", "the time is too long", &next);
            }
            Ok(loss) if loss.is_zero() && waits == Waits::Never => {
                let what = format!("the driver {} cannot promise to lose nothing", self.driver);
                error("max-loss", &what, &format!("write \"{example}\", or a time"));
            }
            Ok(loss) if loss.is_zero() && waits == Waits::ForOne && copies > 2 => {
                let what = format!("the driver {} can wait for only one standby", self.driver);
                error("max-loss", &what, "name two sites in `prefer`, or allow a loss");
            }
            Ok(_) => {}
        }
        match self.when_alone.as_deref().map(str::parse::<WhenAlone>) {
            Some(Err(why)) => error("when-alone", &why.to_string(), "correct it"),
            Some(Ok(WhenAlone::Wait)) if !self.max_loss().is_zero() => {
                error("when-alone", "only a synchronous primary waits", "set max-loss = \"0\"");
            }
            Some(Ok(WhenAlone::Wait)) if waits == Waits::ForOne => {
                let what = "this store's commits could wait for ever after the standby is back";
                error("when-alone", what, "remove it");
            }
            _ => {}
        }
    }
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
    fn the_keys_of_an_earlier_release_name_their_replacement() {
        let text = super::super::SOUND.replace("mode = \"auto\"", "max-lag = \"5s\"");
        let said = Config::parse(&text, Path::new("/agent.toml")).unwrap_err().to_string();
        assert!(said.contains("`max-loss` in [ticket.data] has replaced it"), "{said}");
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
