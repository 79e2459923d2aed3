//! The table `[ticket.data]`: its values, and what is wrong with it.

use tierce_ticket::data::{Bytes, Rejoin, WhenAlone};

use super::types::{Config, DataConfig, TicketConfig};

/// The parameters of the driver `postgresql`.
const POSTGRESQL: [&str; 6] =
    ["directory", "user", "log", "config-file", "programs", "wal-keep-size"];

impl DataConfig {
    /// In bytes. A checked file has a valid size.
    pub fn max_loss(&self) -> u64 {
        self.max_loss.parse().map_or(0, |Bytes(bytes)| bytes)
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
        (&self.driver, &self.params)
    }

    /// The errors: for each, the key, what is wrong, and what to do.
    pub(super) fn errors(&self, c: &Config, t: &TicketConfig) -> Vec<(&str, String, String)> {
        let mut all = Vec::new();
        let mut error = |key, what: &str, next: &str| all.push((key, what.into(), next.into()));
        if self.driver == "postgresql" {
            if !self.params.get("directory").is_some_and(|path| path.starts_with('/')) {
                let next = "write params = { directory = \"/var/lib/postgresql/15/main\" }";
                error("params", "the absolute path of the data directory is missing", next);
            }
            for name in self.params.keys().filter(|name| !POSTGRESQL.contains(&name.as_str())) {
                let next = format!("its parameters are: {}", POSTGRESQL.join(", "));
                error("params", &format!("the driver has no parameter `{name}`"), &next);
            }
        } else if !self.driver.starts_with('/') {
            let next = "write \"postgresql\", or the absolute path of your own driver";
            error("driver", &format!("there is no driver `{}`", self.driver), next);
        }
        if let Err(why) = self.max_loss.parse::<Bytes>() {
            error("max-loss", &why, "for example: max-loss = \"16MiB\"");
        }
        if let Some(Err(why)) = self.rejoin.as_deref().map(str::parse::<Rejoin>) {
            error("rejoin", &why.to_string(), "correct it");
        }
        match self.when_alone.as_deref().map(str::parse::<WhenAlone>) {
            Some(Err(why)) => error("when-alone", &why.to_string(), "correct it"),
            Some(Ok(WhenAlone::Wait)) if self.max_loss() > 0 => {
                error("when-alone", "only a synchronous primary waits", "set max-loss = \"0\"");
            }
            _ => {}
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
        if t.max_lag.is_some() || t.lag_command.is_some() {
            error("max-loss", "it replaces max-lag and lag-command", "remove those two");
        }
        all
    }
}
