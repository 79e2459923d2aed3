//! Predicts whether FRR's outbound filters deny a prefix that it does not announce yet.
//!
//! This covers prefix lists, and access lists without wildcard bits. Any other clause of a route
//! map may match, so only a certain denial counts.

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
    access_list: Option<String>,
    has_other_matches: bool,
}

/// Expects the output of `show route-map NAME`. Returns `None` for an unknown format, and no entry
/// for a map that does not exist, which denies all routes.
fn parse_route_map(text: &str, prefix: IpNet) -> Option<Vec<RouteMapEntry>> {
    let family = ip_keyword(prefix);
    let (mut entries, mut is_in_matches) = (Vec::<RouteMapEntry>::new(), false);
    for line in text.lines() {
        if let Some((action @ (" permit" | " deny"), _)) = line.split_once(", sequence ") {
            entries.push(RouteMapEntry { is_permit: action == " permit", ..Default::default() });
        } else if !line.starts_with("    ") {
            is_in_matches = line.trim() == "Match clauses:";
        } else if is_in_matches {
            let entry = entries.last_mut()?;
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [ip, "address", "prefix-list", name] if ip == family => {
                    entry.prefix_list = Some(name.to_owned());
                }
                [ip, "address", name] if ip == family => entry.access_list = Some(name.to_owned()),
                _ => entry.has_other_matches = true,
            }
        }
    }
    (!entries.is_empty() || text.trim_end().ends_with("' not found")).then_some(entries)
}

/// Expects the output of `show ip access-list NAME`, which is only the daemon's name for a missing
/// list. Returns `None` if an unknown kind of line precedes the first match.
fn evaluate_access_list(text: &str, prefix: IpNet) -> Option<bool> {
    for line in text.lines() {
        let (action, is_match) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [] | ["BGP:" | "OSPF:"] | ["Zebra", ..] => continue,
            ["seq", _, action, "any"] => (action, true),
            ["seq", _, action, net] => (action, net.parse::<IpNet>().ok()?.contains(&prefix)),
            ["seq", _, action, net, "exact-match"] => {
                (action, net.parse::<IpNet>().ok()?.trunc() == prefix)
            }
            _ => return None,
        };
        if is_match {
            return Some(action == "permit");
        }
    }
    // Unlike bgpd, ospfd ignores a missing list.
    Some(text.trim() == "OSPF:")
}

fn has_aggregate(running_config: &str, prefix: IpNet) -> bool {
    let lines = running_config.lines();
    let arguments = lines.filter_map(|line| line.trim().strip_prefix("aggregate-address "));
    let mut aggregates = arguments.filter_map(|text| text.split(' ').next()?.parse::<IpNet>().ok());
    aggregates.any(|aggregate| aggregate.contains(&prefix))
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
            } else if let Some(list) = &neighbour.outbound_access_list
                && self.access_list_permits(list, prefix, deadline).await? == Some(false)
            {
                format!("access list {list}")
            } else if let Some(map) = &neighbour.outbound_route_map
                && self.route_map_permits(map, prefix, deadline).await? == Some(false)
            {
                format!("route map {map}")
            } else {
                return Ok(None);
            };
            first_filter.get_or_insert(filter);
        }
        // The filters may pass an aggregate around the prefix, which attracts the clients too.
        if first_filter.is_some()
            && has_aggregate(&self.run_command("show running-config", deadline).await?, prefix)
        {
            return Ok(None);
        }
        Ok(first_filter)
    }

    /// Returns the first `advertise-map` if such maps keep `prefix` from all `neighbours`.
    pub(super) async fn find_withholding_map<'a>(
        &mut self,
        neighbours: &'a [Neighbour],
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<&'a str>, RouterError> {
        let mut first_map = None;
        for neighbour in neighbours.iter().filter(|neighbour| neighbour.is_established) {
            let Some(map) = neighbour.withholding_route_map.as_deref() else { return Ok(None) };
            if self.route_map_permits(map, prefix, deadline).await? != Some(true) {
                return Ok(None);
            }
            first_map.get_or_insert(map);
        }
        Ok(first_map)
    }

    /// Returns `None` if a clause that may decide cannot be evaluated.
    async fn route_map_permits(
        &mut self,
        name: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<bool>, RouterError> {
        let text = self.query_despite_warning(&format!("show route-map {name}"), deadline).await?;
        let Some(entries) = parse_route_map(&text, prefix) else { return Ok(None) };
        let mut may_be_denied = false;
        for entry in entries {
            let mut clause_results = vec![(!entry.has_other_matches).then_some(true)];
            if let Some(list) = &entry.prefix_list {
                clause_results.push(self.prefix_list_permits(list, prefix, deadline).await?);
            }
            if let Some(list) = &entry.access_list {
                clause_results.push(self.access_list_permits(list, prefix, deadline).await?);
            }
            if clause_results.contains(&Some(false)) {
                continue;
            }
            match (entry.is_permit, clause_results.contains(&None)) {
                (true, is_uncertain) => {
                    return Ok((!is_uncertain && !may_be_denied).then_some(true));
                }
                (false, false) => break,
                (false, true) => may_be_denied = true,
            }
        }
        Ok(Some(false))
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

    pub(super) async fn access_list_permits(
        &mut self,
        name: &str,
        prefix: IpNet,
        deadline: Instant,
    ) -> Result<Option<bool>, RouterError> {
        let command = format!("show {} access-list {name}", ip_keyword(prefix));
        Ok(evaluate_access_list(&self.query_despite_warning(&command, deadline).await?, prefix))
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
    fn only_an_aggregate_around_the_prefix_counts() {
        let config = "router bgp 1\n  aggregate-address 192.0.2.0/24 summary-only\n";
        assert!(has_aggregate(config, "192.0.2.1/32".parse().unwrap()));
        assert!(!has_aggregate(config, "192.0.3.1/32".parse().unwrap()));
    }

    #[test]
    fn first_matching_line_of_an_access_list_decides() {
        let text = "BGP:\nZebra IP access list A\n    seq 5 permit 10.1.0.0/16 exact-match\n    \
            seq 6 deny   10.0.0.0/8\n    seq 7 permit 11.0.0.0, wildcard bits 0.0.0.255\n";
        let evaluate = |text, prefix: &str| evaluate_access_list(text, prefix.parse().unwrap());
        assert_eq!(evaluate(text, "10.1.0.0/16"), Some(true));
        assert_eq!(evaluate(text, "10.1.0.1/32"), Some(false));
        assert_eq!(evaluate(text, "11.0.0.1/32"), None);
        assert_eq!(evaluate("BGP:\n", "11.0.0.1/32"), Some(false));
    }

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
