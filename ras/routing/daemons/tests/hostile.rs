//! Fuzz targets: parsing any response of a daemon terminates and never panics.

use prost::Message as _;
use tierce_routing_daemons::bird::reply::{self, Reply};
use tierce_routing_daemons::exabgp::response;
use tierce_routing_daemons::frr::{commands::OspfRedistributionConfig, show_json, vty};
use tierce_routing_daemons::gobgp::api;
use tierce_routing_daemons::{IpNet, Route};
use tierce_tests::fuzz;

fn service_prefix() -> IpNet {
    "192.0.2.10/32".parse().unwrap()
}

fn byte_samples(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

#[test]
fn bird_parsers_survive_arbitrary_input() {
    let samples = byte_samples(&[
        "1002-up   BGP  ---  up  15:01:23.470  Established\n1006-  BGP state:  Established\n     \
         Local capabilities\n         AF supported: ipv4\n0000 \n",
        "1007-Table master4:\n 192.0.2.10/32 blackhole [tierce4]\n1012-\tBGP.med: 7\n0000 \n",
        "1016-\n \trouter 10.9.0.1\n \t\texternal 192.0.2.10/32 metric2 16777200\n0000 \n",
        "1013-o1:\n 10.9.0.2    \t  1\tFull/PtP  \t 3.224\teth0       10.9.0.2\n0000 \n",
    ]);
    bolero::check!().for_each(|octets: &[u8]| {
        for response in fuzz::raw_and_mutated(&samples, octets) {
            let parsed = Reply::parse(&response);
            assert!(!reply::is_reply_complete(&response) || !parsed.lines.is_empty());
            let protocols = parsed.protocols();
            assert!(
                protocols
                    .iter()
                    .filter_map(|p| p.graceful_restart_families())
                    .all(|f| !f.is_empty())
            );
            assert!(parsed.ospf_neighbours().len() <= parsed.lines.len());
            let _ = (
                parsed.ospf_external_metric("10.9.0.1", "192.0.2.10/32"),
                parsed.numeric_attribute("BGP.med"),
            );
        }
    });
}

#[test]
fn frr_parsers_survive_arbitrary_input() {
    let samples = byte_samples(&[
        "router ospf\n redistribute connected route-map tierce\nexit\n\
         route-map tierce permit 1234\n \
         match ip address prefix-list tierce-192.0.2.10/32\nexit\n\0\0\0\0",
        r#"{"10.9.0.2":{"bgpState":"Established","addressFamilyInfo":{"ipv4Unicast":{}}}}"#,
        r#"{"advertisedRoutes":{"192.0.2.10/32":{"metric":7}}}"#,
        r#"{"neighbors":{"10.9.0.2":[{"nbrState":"Full/-"}]}}"#,
        r#"{"a":[{"lsaAge":6,"linkStateId":"192.0.2.10","networkMask":32,"metric":7}]}"#,
    ]);
    bolero::check!().for_each(|octets: &[u8]| {
        for response in fuzz::raw_and_mutated(&samples, octets) {
            let parsed = vty::parse_responses(&response).pop().map(|response| response.text);
            let parsed = parsed.unwrap_or_else(|| String::from_utf8_lossy(&response).into_owned());
            // A new route map entry must never overwrite a foreign one.
            let redistribution = OspfRedistributionConfig::parse(&parsed, "tierce", "router ospf");
            if let Some(lines) = redistribution.announce_commands("tierce", service_prefix(), 7) {
                let reused_entry = redistribution.route_map_entries.iter().find(|(sequence, _)| {
                    lines.contains(&format!("route-map tierce permit {sequence}"))
                });
                let list = "tierce-192.0.2.10/32";
                assert!(reused_entry.is_none_or(|(_, matched)| matched.as_deref() == Some(list)));
            }
            let _ = (
                show_json::parse_bgp_neighbours(&parsed, "ipv4"),
                show_json::parse_ospf_neighbours(&parsed),
            );
            let _ = (
                show_json::parse_advertised_metric(&parsed, service_prefix()),
                show_json::parse_external_metric(&parsed, service_prefix()),
            );
            let _ = (show_json::parse_local_as(&parsed), show_json::has_sourced_path(&parsed));
            let _ = show_json::has_stub_link(&parsed, service_prefix());
        }
    });
}

#[test]
fn exabgp_parsers_survive_arbitrary_input() {
    let samples = byte_samples(&[
        "Neighbor 10.9.0.2\n   state    ESTABLISHED\n   graceful-restart:  enabled  disabled\n",
        "neighbor 10.9.0.2 ipv4 unicast 192.0.2.10/32 next-hop self med 7\n",
    ]);
    bolero::check!().for_each(|octets: &[u8]| {
        for response in fuzz::raw_and_mutated(&samples, octets) {
            let response = String::from_utf8_lossy(&response);
            let neighbours = response::parse_neighbours(&response);
            let peers = response::peers_with_metrics(&neighbours, &response, "192.0.2.10/32");
            assert!(peers.iter().all(|peer| peer.is_up || peer.advertised_metric.is_none()));
        }
    });
}

#[test]
fn gobgp_path_decoder_survives_arbitrary_input() {
    let route = Route { communities: vec![7], ..Route::new(service_prefix(), 7) };
    let samples = vec![api::build_path(&route).encode_to_vec()];
    bolero::check!().for_each(|octets: &[u8]| {
        for response in fuzz::raw_and_mutated(&samples, octets) {
            if let Ok(path) = api::Path::decode(response.as_slice()) {
                let _ = api::decode_med(&path);
            }
        }
    });
}
