//! Predicts whether bgpd's outbound filters deny a prefix that it does not announce yet.
//!
//! bgpd evaluates the prefix lists itself. Any other clause of a route map may match, so only a
//! certain denial counts.

use ipnet::IpNet;
use tokio::time::Instant;

use super::FrrClient;
use super::commands::ip_keyword;
use super::show_json::Neighbour;
use crate::error::RouterError;

#[derive(Debug, Default, PartialEq, Eq)]
struct RouteMapEntry {
    is_permit: bool,
    prefix_list: Option<String>,
    has_other_matches: bool,
}

/// Expects the output of `show route-map NAME`. Returns `None` for an unknown format, and no entry
/// for a map that does not exist, which denies all routes.
fn parse_route_map(text: &str, prefix: IpNet) -> Option<Vec<RouteMapEntry>> {
    let list_clause = format!("{} address prefix-list ", ip_keyword(prefix));
    let (mut entries, mut is_in_matches) = (Vec::<RouteMapEntry>::new(), false);
    for line in text.lines() {
        if let Some((action @ (" permit" | " deny"), _)) = line.split_once(", sequence ") {
            entries.push(RouteMapEntry { is_permit: action == " permit", ..Default::default() });
        } else if !line.starts_with("    ") {
            is_in_matches = line.trim() == "Match clauses:";
        } else if is_in_matches {
            let entry = entries.last_mut()?;
            match line.trim().strip_prefix(&list_clause) {
                Some(name) => entry.prefix_list = Some(name.to_owned()),
                None => entry.has_other_matches = true,
            }
        }
    }
    (!entries.is_empty() || text.trim_end().ends_with("' not found")).then_some(entries)
}

impl FrrClient {
    /// Describes the first filter if the filters of all `neighbours` deny `prefix`.
    pub(super) async fn find_denying_filter(
        &mut self,
        neighbours: &[Neighbour],
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<String>, RouterError> {
        let mut first_filter = None;
        for neighbour in neighbours.iter().filter(|n| n.is_established && !n.lacks_outbound_policy)
        {
            let filter = if let Some(list) = &neighbour.outbound_prefix_list
                && self.prefix_list_permits(list, prefix, deadline).await? == Some(false)
            {
                format!("prefix list {list}")
            } else if let Some(map) = &neighbour.outbound_route_map
                && self.route_map_denies(map, prefix, deadline).await?
            {
                format!("route map {map}")
            } else {
                return Ok(None);
            };
            first_filter.get_or_insert(filter);
        }
        // The filters may pass an aggregate around the prefix, which attracts the clients too.
        if first_filter.is_some()
            && self
                .run_command("show running-config", deadline)
                .await?
                .contains("aggregate-address")
        {
            return Ok(None);
        }
        Ok(first_filter)
    }

    async fn route_map_denies(
        &mut self,
        name: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<bool, RouterError> {
        let text = self.query_despite_warning(&format!("show route-map {name}"), deadline).await?;
        let Some(entries) = parse_route_map(&text, prefix) else { return Ok(false) };
        for entry in entries {
            let matches_list = match &entry.prefix_list {
                Some(list) => self.prefix_list_permits(list, prefix, deadline).await?,
                None => Some(true),
            };
            match matches_list {
                Some(false) => {}
                _ if entry.is_permit => return Ok(false),
                Some(true) if !entry.has_other_matches => return Ok(true),
                _ => {}
            }
        }
        Ok(true)
    }

    /// Returns `None` if this version of FRR cannot tell. A missing list permits nothing.
    async fn prefix_list_permits(
        &mut self,
        name: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<bool>, RouterError> {
        let command = format!("debug prefix-list {name} match {prefix}");
        let text = self.query_despite_warning(&command, deadline).await?;
        let denies = text.contains(" yields DENY ") || text.contains("no prefix list named");
        Ok(if denies { Some(false) } else { text.contains(" yields PERMIT ").then_some(true) })
    }

    /// FRR gives a negative answer the status of a warning.
    async fn query_despite_warning(
        &mut self,
        command: &str,
        deadline: Instant,
    ) -> Result<String, RouterError> {
        match self.run_command(command, deadline).await {
            Err(RouterError::Refused { message, .. }) => Ok(message),
            result => result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_map_has_only_the_match_clauses_of_each_entry() {
        let text = "BGP:\nroute-map: OUT Invoked: 0\n permit, sequence 10 Invoked 0\n  \
            Match clauses:\n    ip address prefix-list A\n  Set clauses:\n    metric 4\n \
            deny, sequence 20 Invoked 0\n  Description:\n    text\n  Match clauses:\n    \
            ipv6 address prefix-list B\n  Action:\n    Exit routemap\n";
        let parse = |text| parse_route_map(text, "192.0.2.1/32".parse().unwrap());
        let expected = vec![
            RouteMapEntry { is_permit: true, prefix_list: Some("A".into()), ..Default::default() },
            RouteMapEntry { has_other_matches: true, ..Default::default() },
        ];
        assert_eq!(parse(text), Some(expected));
        assert_eq!(parse("BGP:\nBGP: 'route-map OUT' not found\n"), Some(Vec::new()));
        assert_eq!(parse("% Unknown command"), None);
    }
}
