//! Parses the JSON output of FRR's `show` commands. A value of an unexpected type counts as absent.

use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value;

use crate::route::{PeerExportStatus, is_family_declined};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Neighbour {
    /// The neighbour's IP address, or the interface name for an unnumbered neighbour.
    pub name: String,
    pub is_established: bool,
    /// Whether bgpd asks this neighbour to keep its routes after bgpd fails.
    pub requests_graceful_restart: bool,
    /// Refers to the address family that was passed to `parse_bgp_neighbours`. False too if the
    /// session is established without that family.
    pub is_queried_family_active: bool,
    /// If true, bgpd sends this neighbour no routes, because RFC 8212 requires an outbound policy
    /// for eBGP.
    pub lacks_outbound_policy: bool,
    pub outbound_prefix_list: Option<String>,
    pub outbound_access_list: Option<String>,
    pub outbound_route_map: Option<String>,
    /// The `advertise-map` whose condition is not met, so that bgpd withholds what it permits.
    pub withholding_route_map: Option<String>,
    /// bgpd holds each update for this neighbour back by up to this time.
    pub advertisement_interval: Duration,
}

/// Expects the output of `show bgp neighbors json`.
pub fn parse_bgp_neighbours(json: &str, family: &str) -> Vec<Neighbour> {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let section = format!("{family}Unicast");
    let parse_entry = |(name, neighbour): (&String, &Value)| {
        let state = neighbour.get("bgpState")?.as_str()?;
        let family_info = &neighbour["addressFamilyInfo"][section.as_str()];
        let mode = neighbour["gracefulRestartInfo"]["localGrMode"].as_str().unwrap_or_default();
        let filter_name = |key| family_info.get(key)?.as_str().map(str::to_owned);
        let conditional = &family_info["advertiseMap"];
        let offers = &neighbour["neighborCapabilities"]["multiprotocolExtensions"];
        let is_received =
            |offer: &Value| offer["advertisedAndReceived"] == true || offer["received"] == true;
        let offers_any = offers.as_object().is_some_and(|all| all.values().any(is_received));
        let is_declined = state == "Established"
            && is_family_declined(
                family == "ipv4",
                offers[section.as_str()]["advertised"] != true,
                offers_any,
            );
        Some(Neighbour {
            name: name.clone(),
            is_established: state == "Established",
            requests_graceful_restart: mode.starts_with("Restart"),
            is_queried_family_active: !family_info.is_null() && !is_declined,
            lacks_outbound_policy: !family_info["outboundEbgpRequiresPolicy"].is_null(),
            outbound_prefix_list: filter_name("outgoingUpdatePrefixFilterList"),
            outbound_access_list: filter_name("outgoingUpdateNetworkFilterList"),
            outbound_route_map: filter_name("routeMapForOutgoingAdvertisements"),
            withholding_route_map: conditional["advertiseMap"]
                .as_str()
                .filter(|_| conditional["advertiseStatus"] == "Withdraw")
                .map(str::to_owned),
            advertisement_interval: Duration::from_millis(
                neighbour["minBtwnAdvertisementRunsTimerMsecs"].as_u64().unwrap_or(0),
            ),
        })
    };
    value.as_object().into_iter().flatten().filter_map(parse_entry).collect()
}

/// Returns the MED of `prefix` after all outbound policies. Expects the output of `show bgp …
/// advertised-routes json`.
pub fn parse_advertised_metric(json: &str, prefix: IpNet) -> Option<u32> {
    let value: Value = serde_json::from_str(json).ok()?;
    let route = value.get("advertisedRoutes")?.get(prefix.to_string())?;
    // The neighbour treats a missing MED as 0, the best value.
    let metric = route.get("metric").and_then(Value::as_u64).unwrap_or(0);
    u32::try_from(metric).ok()
}

/// Expects the output of `show bgp summary json`, which is empty without a neighbour.
pub fn parse_local_as(json: &str) -> Option<u64> {
    let value: Value = serde_json::from_str(json).ok()?;
    find_object(&value, &|family| family["as"].is_u64())?["as"].as_u64()
}

/// Returns true while `update-delay` keeps bgpd from sending. Expects `show bgp summary json`.
pub(super) fn is_update_delay_in_progress(json: &str) -> bool {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    find_object(&value, &|family| family["updateDelayInProgress"] == true).is_some()
}

/// Expects the output of `show ip ospf database … json`.
pub(super) fn parse_router_id(json: &str) -> Option<std::net::IpAddr> {
    let value: Value = serde_json::from_str(json).ok()?;
    find_object(&value, &|instance| instance["routerId"].is_string())?["routerId"]
        .as_str()?
        .parse()
        .ok()
}

/// Returns the ids of the areas that may have an interface. Expects `show ip ospf json`.
pub(super) fn parse_attached_areas(json: &str) -> Vec<std::net::Ipv4Addr> {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let instance = find_object(&value, &|instance| instance["areas"].is_object());
    let areas = instance.and_then(|instance| instance["areas"].as_object()).into_iter().flatten();
    let attached = areas.filter(|(_, area)| area["areaIfTotalCounter"] != 0);
    attached.filter_map(|(id, _)| super::commands::parse_area_id(id)).collect()
}

/// Returns true if a path starts at this router. Expects the output of `show bgp … PREFIX json`.
pub fn has_sourced_path(json: &str) -> bool {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let is_own_aggregate = |path: &Value| path["aggregated"] == true && path["local"] == true;
    find_object(&value, &|path| path["sourced"] == true || is_own_aggregate(path)).is_some()
}

/// Expects the output of zebra's `show ip route PREFIX json`.
pub(super) fn has_route_from(json: &str, accepts_protocol: impl Fn(&str) -> bool) -> bool {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    find_object(&value, &|route| route["protocol"].as_str().is_some_and(&accepts_protocol))
        .is_some()
}

/// Expects the output of `show ip ospf neighbor json` or `show ipv6 ospf6 neighbor json`. A peer
/// is up if its adjacency is Full.
pub fn parse_ospf_neighbours(json: &str) -> Vec<PeerExportStatus> {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let instance = find_object(&value, &|object| object.get("neighbors").is_some());
    let neighbours = instance.map_or(&value, |instance| &instance["neighbors"]);
    let peer = |name: &str, link: &Value| {
        let state = link.get("nbrState").or_else(|| link.get("state")).and_then(Value::as_str);
        let is_up = state.is_some_and(|state| state.starts_with("Full"));
        PeerExportStatus { name: name.to_owned(), is_up, advertised_metric: None }
    };
    // ospfd lists the links of each neighbour, and ospf6d has one flat list.
    let mut peers = Vec::new();
    for (name, links) in neighbours.as_object().into_iter().flatten() {
        peers.extend(links.as_array().into_iter().flatten().map(|link| peer(name, link)));
    }
    let links = neighbours.as_array().into_iter().flatten();
    peers.extend(links.filter_map(|link| Some(peer(link["neighborId"].as_str()?, link))));
    peers
}

/// Returns the metric in the external LSA for `prefix`. Expects the output of `show ip ospf
/// database external … json`, or of its OSPFv3 counterpart. The LSA is searched for at any depth,
/// because the enclosing JSON differs between FRR versions.
pub fn parse_external_metric(json: &str, prefix: IpNet) -> Option<u32> {
    let value: Value = serde_json::from_str(json).ok()?;
    let (network, length) = (prefix.network().to_string(), u64::from(prefix.prefix_len()));
    let matches_prefix = |lsa: &Value| {
        let is_for_prefix = lsa["linkStateId"] == network.as_str() && lsa["networkMask"] == length
            || lsa["prefix"] == prefix.to_string();
        let age = lsa["lsaAge"].as_u64().or(lsa["age"].as_u64());
        // Skip an LSA that has reached MaxAge (3,600 s), because it is being withdrawn.
        is_for_prefix && age.is_some_and(|age| age < 3_600)
    };
    let lsa = find_object(&value, &matches_prefix)?;
    u32::try_from(lsa.get("metric")?.as_u64()?).ok()
}

/// Returns true if the router also announces `prefix` as a stub link, which OSPF prefers to any
/// external route. Expects the output of `show ip ospf database router self-originate json`, or
/// the Intra-Prefix LSAs of OSPFv3.
pub fn has_stub_link(json: &str, prefix: IpNet) -> bool {
    let value: Value = serde_json::from_str(json).unwrap_or_default();
    let (network, mask) = (prefix.network().to_string(), prefix.netmask().to_string());
    let matches_prefix = |link: &Value| {
        link["networkAddress"] == network.as_str() && link["networkMask"] == mask.as_str()
            || link["prefix"] == prefix.to_string()
    };
    find_object(&value, &matches_prefix).is_some()
}

/// Expects the output of `show ipv6 ospf6 spf tree json`. Returns `None` if that has no tree.
pub(super) fn is_in_spf_tree(json: &str, router_id: &str) -> Option<bool> {
    let value: Value = serde_json::from_str(json).ok()?;
    find_object(&value, &|vertex| vertex["cost"].is_u64())?;
    Some(find_object(&value, &|children| children.get(router_id).is_some()).is_some())
}

/// Returns whether two router-LSAs describe a common link (RFC 2328 section 16.1), or `None` if one
/// is unknown. Each is the output of `show ip ospf database router … json`.
pub(super) fn have_common_link(first: &str, second: &str) -> Option<bool> {
    let parse = |json| {
        let value: Value = serde_json::from_str(json).ok()?;
        let lsa = find_object(&value, &|lsa| lsa["routerLinks"].is_object())?;
        let links: Vec<_> = lsa["routerLinks"].as_object()?.values().cloned().collect();
        Some((lsa["advertisingRouter"].as_str()?.to_owned(), links))
    };
    let ((first_id, first), (second_id, second)) = (parse(first)?, parse(second)?);
    let leads_to = |links: &[Value], id: &str| links.iter().any(|l| l["neighborRouterId"] == id);
    let is_shared_network = |link: &Value| {
        let router = &link["designatedRouterAddress"];
        !router.is_null() && second.iter().any(|other| other["designatedRouterAddress"] == *router)
    };
    let is_point_to_point = leads_to(&first, &second_id) && leads_to(&second, &first_id);
    Some(is_point_to_point || first.iter().any(is_shared_network))
}

/// The recursion is bounded by the nesting limit of `serde_json`.
fn find_object<'a>(value: &'a Value, predicate: &impl Fn(&Value) -> bool) -> Option<&'a Value> {
    if value.is_object() && predicate(value) {
        return Some(value);
    }
    match value {
        Value::Object(fields) => fields.values().find_map(|field| find_object(field, predicate)),
        Value::Array(items) => items.iter().find_map(|item| find_object(item, predicate)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service_prefix() -> IpNet {
        "192.0.2.10/32".parse().unwrap()
    }

    #[test]
    fn external_metric_reads_both_layouts_and_skips_flushed_lsa() {
        let lsa = |age| {
            format!(r#"{{"lsaAge":{age},"linkStateId":"192.0.2.10","networkMask":32,"metric":77}}"#)
        };
        let list = format!(r#"{{"asExternalLinkStates":[{}]}}"#, lsa(6));
        let map = format!(r#"{{"AS External Link States":{{"192.0.2.10":{}}}}}"#, lsa(6));
        assert_eq!(parse_external_metric(&list, service_prefix()), Some(77));
        assert_eq!(parse_external_metric(&map, service_prefix()), Some(77));
        assert_eq!(parse_external_metric(&map.replace(":32", ":31"), service_prefix()), None);
        assert_eq!(
            parse_external_metric(&list.replace("lsaAge\":6", "lsaAge\":3600"), service_prefix()),
            None
        );
    }

    #[test]
    fn family_is_inactive_if_the_neighbour_offers_only_another() {
        for (ipv4, ipv6, expected) in [
            ("advertisedAndReceived", "received", true),
            ("advertised", "advertised", true),
            ("advertised", "received", false),
        ] {
            let json = format!(
                r#"{{"10.9.0.2":{{"bgpState":"Established",
                "addressFamilyInfo":{{"ipv4Unicast":{{}}}},
                "neighborCapabilities":{{"multiprotocolExtensions":
                {{"ipv4Unicast":{{"{ipv4}":true}},"ipv6Unicast":{{"{ipv6}":true}}}}}}}}}}"#
            );
            assert_eq!(parse_bgp_neighbours(&json, "ipv4")[0].is_queried_family_active, expected);
        }
    }

    #[test]
    fn detects_missing_policy_and_graceful_restart() {
        let json = r#"{"10.9.0.2":{"bgpState":"Established",
            "gracefulRestartInfo":{"localGrMode":"Restart*"},
            "addressFamilyInfo":{"ipv4Unicast":{"outboundEbgpRequiresPolicy":"discarded"}}},
            "warning":1}"#;
        let neighbours = parse_bgp_neighbours(json, "ipv4");
        assert_eq!(neighbours.len(), 1);
        assert!(
            neighbours[0].is_established
                && neighbours[0].requests_graceful_restart
                && neighbours[0].is_queried_family_active
                && neighbours[0].lacks_outbound_policy
        );
        assert!(!parse_bgp_neighbours(json, "ipv6")[0].is_queried_family_active);
        assert_eq!(parse_bgp_neighbours("% none", "ipv4"), vec![]);
    }
}
