//! Converts the parameters of `ocf:tierce:dns` resources, so that a standby can test their names.

use std::net::{IpAddr, SocketAddr};

use tierce_cluster::observation::dns::DnsParameters;
use tierce_config::DnsConfig;

use super::state::{NameSpec, NameWriter};

const DNS_PORT: u16 = 53;

/// Returns one entry for each name at each primary, or `None` if a parameter is missing or invalid.
/// The resource's own probe reports that.
pub(super) fn names_of_resource(parameters: &DnsParameters) -> Option<Vec<NameSpec>> {
    let list = |name: &str| {
        let value = parameters.get(name).map_or("", String::as_str);
        value.split([' ', ',', '\t', '\n']).filter(|item| !item.is_empty())
    };
    let parse_server = |text: &str| {
        let without_port = |_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, DNS_PORT));
        text.parse().or_else(without_port).ok()
    };
    let uses_ticket_term = parameters.contains_key("ticket") && !parameters.contains_key("term");
    let mut specs = Vec::new();
    for name in list("hostname") {
        for server in list("server") {
            let dns = DnsConfig {
                servers: vec![parse_server(server)?],
                route53: None,
                zone: parameters.get("zone")?.clone(),
                name: name.to_owned(),
                addresses: list("ip").map(|ip| ip.parse().ok()).collect::<Option<_>>()?,
                ttl: None,
                key_file: parameters.get("keyfile").map(Into::into),
                verify: Vec::new(),
            };
            let site = parameters.get("site")?.clone();
            specs.push(NameSpec { dns, site, writer: NameWriter::Resource { uses_ticket_term } });
        }
    }
    Some(specs)
}
