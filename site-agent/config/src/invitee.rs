//! Derives an invited machine's `agent.toml` from the inviter's.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::types::{ClusterConfig, Config, MemberConfig};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InviteeConfig {
    pub toml: String,
    /// The inviter's tables that were dropped because they are site-specific.
    pub omitted_tables: Vec<String>,
}

impl Config {
    /// Builds the `agent.toml` for another node of this site. `text` is the inviter's file, and
    /// `self` must be the result of `parse_toml(text)`, which does not fill in derived defaults.
    ///
    /// # Errors
    ///
    /// Fails if the configuration cannot be serialized as TOML.
    pub fn into_invited_node_config(
        mut self,
        text: &str,
        node: &str,
    ) -> Result<InviteeConfig, toml::ser::Error> {
        (self.node, self.ca_dir) = (Some(node.to_owned()), None);
        self.listen = self.listen.map(|listen| wildcard_address(listen, listen.port()));
        Ok(InviteeConfig {
            toml: self.render_preserving_comments(text)?,
            omitted_tables: Vec::new(),
        })
    }

    /// Builds the `agent.toml` for another site, or for its first node. `text` is the inviter's
    /// file, and `self` must be the result of `parse_toml(text)`, which does not fill in derived
    /// defaults.
    ///
    /// # Errors
    ///
    /// Fails if the configuration cannot be serialized as TOML.
    pub fn into_invited_site_config(
        mut self,
        text: &str,
        site: &MemberConfig,
    ) -> Result<InviteeConfig, toml::ser::Error> {
        let mut omitted_tables = Vec::new();
        let has_nodes = !site.nodes.is_empty();
        // `[cluster]` is passed on only to a site with the same number of nodes, because its quorum
        // settings depend on that number.
        let is_same_size = site.nodes.len() == self.local_site_nodes().len();
        if self.cluster.is_some() && !is_same_size {
            omitted_tables.push("[cluster]".to_owned());
        }
        self.cluster =
            self.cluster.filter(|_| is_same_size).map(|c| ClusterConfig { is_follower: None, ..c });
        if self.sbd.take().is_some() {
            omitted_tables.push("[sbd]".to_owned());
        }
        if !std::mem::take(&mut self.fences).is_empty() {
            omitted_tables.push("[[fence]]".to_owned());
        }
        for ticket in &mut self.tickets {
            // DNS and route tables are never passed on, because their addresses, router ids and
            // next hops differ between sites. A site with nodes also keeps its service address and
            // resources in its CIB instead of this file.
            let removed = [
                ("[ticket.dns]", !std::mem::take(&mut ticket.dns).is_empty()),
                ("[ticket.bgp]", ticket.bgp.take().is_some()),
                ("[ticket.ospf]", ticket.ospf.take().is_some()),
                ("[ticket.router]", !std::mem::take(&mut ticket.routers).is_empty()),
                (
                    "[ticket.address]",
                    has_nodes && !std::mem::take(&mut ticket.addresses).is_empty(),
                ),
                (
                    "[[ticket.resource]]",
                    has_nodes && !std::mem::take(&mut ticket.resources).is_empty(),
                ),
            ];
            let removed = removed.into_iter().filter(|(_, was_there)| *was_there);
            omitted_tables.extend(removed.map(|(table, _)| format!("{table} of {}", ticket.name)));
        }
        let port = site.addresses.first().and_then(|a| a.rsplit_once(':')?.1.parse().ok());
        let listen = self.listen_address();
        if self.listen.is_some() || port.is_some_and(|port| port != listen.port()) {
            self.listen = Some(wildcard_address(listen, port.unwrap_or(listen.port())));
        }
        self.site.clone_from(&site.name);
        (self.node, self.ca_dir) = (site.nodes.first().map(|node| node.name.clone()), None);
        Ok(InviteeConfig { toml: self.render_preserving_comments(text)?, omitted_tables })
    }

    /// Returns the inviter's file `original` with the machine-specific keys taken from `self`, so
    /// that the files of all machines have the same layout and comments. Falls back to generated
    /// TOML if the patched text does not parse to `self`.
    fn render_preserving_comments(&self, original: &str) -> Result<String, toml::ser::Error> {
        let overrides = [
            ("site", Some(self.site.clone())),
            ("node", self.node.clone()),
            ("listen", self.listen.map(|listen| listen.to_string())),
            ("ca", None),
        ];
        let (mut text, mut at_top) = (String::new(), true);
        for line in original.lines() {
            at_top &= !line.starts_with('[');
            let key = line.split_once('=').map(|(key, _)| key.trim()).filter(|_| at_top);
            match overrides.iter().find(|(name, _)| key == Some(name)) {
                Some((name, Some(value))) => text += &(format!("{name} = {value:?}") + "\n"),
                Some((_, None)) => {}
                None => text = text + line + "\n",
            }
        }
        if toml::from_str::<Self>(&text).as_ref() == Ok(self) {
            Ok(text)
        } else {
            self.to_compact_toml()
        }
    }

    /// Omits empty tables and lists.
    fn to_compact_toml(&self) -> Result<String, toml::ser::Error> {
        let full = toml::to_string(self)?;
        let is_empty = |line: &&str| line.ends_with(" = []") || *line == "data = \"\"";
        let tables = full.split("\n\n").map(|table| {
            table.lines().filter(|line| !is_empty(line)).collect::<Vec<_>>().join("\n")
        });
        // An empty `[cluster]` is kept, because it marks a multi-node site.
        let is_bare = |table: &str| {
            table.starts_with('[') && table.ends_with(']') && !table.contains(['\n', '='])
        };
        let kept: Vec<_> = tables.filter(|table| !is_bare(table) || table == "[cluster]").collect();
        let short = kept.join("\n\n") + "\n";
        // Part of a multi-line string can look like an empty table and be dropped by mistake. So
        // the short text is used only if it parses to the same configuration.
        Ok(if toml::from_str::<Self>(&short).as_ref() == Ok(self) { short } else { full })
    }
}

/// Returns the unspecified address of `listen`'s family, with `port`. The invitee listens on it,
/// because it cannot bind the inviter's own IP address.
fn wildcard_address(listen: SocketAddr, port: u16) -> SocketAddr {
    match listen {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, port).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, port).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::nodes::MULTI_NODE_TOML;
    use crate::{VALID_TOML, parse_toml};

    fn parse_without_and_with_validation(text: &str) -> (Config, Config) {
        let path = Path::new("/none/agent.toml");
        (parse_toml(text, path).unwrap(), Config::parse(text, path).unwrap())
    }

    #[test]
    fn invitees_get_same_digest_and_own_names() {
        let text = format!("ca = \"/ca\"\n{MULTI_NODE_TOML}");
        let (raw, inviter) = parse_without_and_with_validation(&text);
        let p1 = raw.clone().into_invited_node_config(&text, "p1").unwrap();
        assert_eq!(p1.toml, MULTI_NODE_TOML.replacen("p2", "p1", 1));
        let r1 = raw.into_invited_site_config(&text, &inviter.members[1]).unwrap();
        for (file, site, node) in [(p1, "paris", "p1"), (r1, "rome", "r1")] {
            let invitee = parse_without_and_with_validation(&file.toml).1;
            assert_eq!(
                (invitee.shared_settings_digest(), &*invitee.site, &invitee.ca_dir),
                (inviter.shared_settings_digest(), site, &None)
            );
            let settings = invitee.node_settings().unwrap();
            assert_eq!((&*settings.node, settings.guard.last_resort.name()), (node, "sysrq"));
        }
    }

    #[test]
    fn invited_site_inherits_resources_but_not_routes() {
        let route = "[ticket.router]\ndaemon = \"bird\"\nprefix = \"192.0.2.10/32\"\n";
        let text = format!("{VALID_TOML}{route}");
        let (raw, inviter) = parse_without_and_with_validation(&text);
        let file = raw.into_invited_site_config(&text, &inviter.members[1]).unwrap();
        assert!(!file.toml.contains("[timing]") && !file.toml.contains("[]"), "{}", file.toml);
        assert_eq!(file.omitted_tables, ["[ticket.router] of web"]);
        let web = &parse_without_and_with_validation(&file.toml).1.tickets[0];
        assert_eq!((&web.resources, web.routers.len()), (&inviter.tickets[0].resources, 0));
    }
}
